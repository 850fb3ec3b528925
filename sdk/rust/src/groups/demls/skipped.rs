//! The log entries that a resync skips. The member cannot follow them, but they say where its undecided messages belong.

use group_log::{
    Content, EntryId,
    fork::{BranchEntry, Item, Mark},
    hash::entry_id,
    merge::Standing,
};

use super::{Followed, history::Recorded, process::Made, work::BranchWork};
use crate::{
    error::Error,
    model::{Place, predecessors},
    store::branch_entries,
};

impl BranchWork<'_> {
    /// Gives the messages that this client has read on a branch their positions, as far as the entry records them. Nothing else changes,
    /// so the client can still apply the entry if the resync fails.
    pub(crate) fn place_skipped(&mut self, followed: &Followed) -> Result<(), Error> {
        let (entry, seq) = (&followed.entry, followed.entry.seq);
        match &entry.item {
            Item::Content(Content::Commit(commit)) => {
                self.reserve_positions(seq, &predecessors::of(&commit.message))
            }
            Item::Content(content @ Content::Application { .. }) => self.place(
                entry_id(&entry.state_id, content),
                Place::Canonical { seq },
                None,
                followed.recorded(0),
            ),
            Item::Mark(Mark::Side { ids, .. } | Mark::Late { ids }) => {
                self.reserve_positions_of_mark(entry, ids)?;
                ids.iter().enumerate().try_for_each(|(index, id)| {
                    self.place(*id, Place::Side { entry: *id, seq }, Some(index), followed.recorded(index))
                })
            }
            _ => Ok(()),
        }
    }

    fn place(
        &mut self,
        id: EntryId,
        place: Place,
        index: Option<usize>,
        recorded: Recorded,
    ) -> Result<(), Error> {
        let body = branch_entries::body(self.db, &self.group, &id)?.map(BranchEntry::try_from).transpose()?;
        let Some(BranchEntry { parent, author, content: content @ Content::Application { .. }, .. }) = &body
        else {
            return Ok(());
        };
        let made = Made {
            id,
            parent: *parent,
            author: Some(author),
            content,
            epoch: self.epoch_of(parent),
            place,
            index,
            has_signed_out: self.has_signed_out(author, recorded),
            // This client lacks the lists of the skipped handshakes.
            standing: if recorded.standing == Standing::Banned {
                Standing::Banned
            } else {
                Standing::Unknown
            },
        };
        self.settle_message(&made, recorded, self.is_processed(&id)?)
    }
}

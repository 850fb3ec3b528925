//! Former states: those that a member held before it got a new leaf, by a resync or a Welcome.
//!
//! Invariant: a new leaf does not cost a member the messages that were encrypted for its old one. A site may deliver them weeks later. Former
//! states count as lost branches, so the member only reads in them, and deletes them when a `Stable` mark passes its new leaf.

use group_log::{
    ClientId, Content, StateId,
    flags::Flags,
    fork::{BranchEntry, CommitFacts, Item},
};

use super::{
    Followed,
    process::{Made, Taken},
    work::BranchWork,
};
use crate::{
    demls::states::StateChange,
    error::Error,
    event::EventKind,
    model::{Place, Roster},
    store::{
        Verdict,
        branch_entries::{self, KnownEntry},
        changes,
    },
};

impl BranchWork<'_> {
    /// Turns the held states into former ones. `seq` is the entry with the new leaf.
    pub(super) fn retire_states(&mut self, seq: u64) -> Result<(), Error> {
        let is_kept = |state: &StateId| {
            self.nodes.get(state).is_some_and(|node| node.processed) && !self.states.is_pending(state)
        };
        let (kept, gone): (Vec<_>, Vec<_>) = self.states.ids().partition(is_kept);
        self.store(gone.into_iter().fold(StateChange::new(), StateChange::delete))?;
        branch_entries::forget_all(self.db, &self.group)?;
        let mut nodes = std::mem::take(&mut self.nodes);
        for node in kept.iter().filter_map(|state| nodes.remove(state)) {
            self.put_node(KnownEntry { verdict: Some(Verdict { seq, dead: true }), ..node })?;
        }
        self.fork.set_current(None);
        Ok(())
    }

    /// Members who were removed during a resync can still write in former states, and those messages must not count.
    pub(crate) fn note_unseen_departures(&self, members: &Roster, epoch: u64) -> Result<(), Error> {
        let Some(known) = &self.record.resync else { return Ok(()) };
        changes::limit_departures(self.db, &self.group, epoch)?;
        let gone = Vec::from_iter(known.members.ids().difference(&members.ids()).copied());
        Ok(changes::note_departures(self.db, &self.group, &gone, epoch)?)
    }

    /// The entry after which the log can have messages for the held states.
    pub(crate) fn oldest_readable_seq(&self) -> Option<u64> {
        self.states
            .ids()
            .filter_map(|state| Some(self.nodes.get(&state)?.verdict?.seq))
            .filter(|seq| *seq > 0)
            .min()
    }

    /// Reads an entry of a log that has replaced this client's, as far as the held states can. `head` is that log's state before the entry.
    ///
    /// The client does not move: this log may lack a removal that it has seen. Returns whether it holds the entry's state.
    pub(crate) fn read_replaced(
        &mut self,
        followed: &Followed,
        head: StateId,
        me: &ClientId,
    ) -> Result<bool, Error> {
        let entry = &followed.entry;
        let canonical = match (&entry.item, entry.author.clone()) {
            (Item::Content(content), Some(author)) => {
                let parent = if matches!(content, Content::Commit(_)) { head } else { entry.state_id };
                Some(BranchEntry { parent, author, content: content.clone(), facts: CommitFacts::default() })
            }
            _ => None,
        };
        let (seq, times) = (self.record.seq, self.times.len());
        self.times.extend((followed.accepted_ms > 0).then_some((seq, followed.accepted_ms)));
        canonical.iter().chain(&entry.bodies).try_for_each(|body| self.read_aside(body, me))?;
        if let Item::Content(Content::Commit(_)) = entry.item {
            self.note_replacing_commit(head, entry.state_id)?;
        }
        // The time is not that of this client's entry `seq`.
        self.times.truncate(times);
        // The two logs begin alike, and the keys of those messages are used up.
        self.events.retain(|event| !matches!(event, EventKind::MessageUnreadable { .. }));
        Ok(self.states.contains(&entry.state_id))
    }

    /// What a member writes after its removal from that log does not count.
    fn note_replacing_commit(&mut self, before: StateId, after: StateId) -> Result<(), Error> {
        let is_new = |node: &KnownEntry| node.verdict.is_none_or(|verdict| verdict.dead);
        let Some(node) = self.nodes.get(&after).cloned().filter(is_new) else { return Ok(()) };
        if let Some((before, after)) = self.roster(Some(before))?.zip(self.roster(Some(after))?) {
            let gone = Vec::from_iter(before.ids().difference(&after.ids()).copied());
            changes::note_departures(self.db, &self.group, &gone, node.epoch)?;
        }
        // It has no position in the log that this client follows.
        self.put_node(KnownEntry { verdict: Some(Verdict { seq: 0, dead: false }), ..node })
    }

    fn read_aside(&mut self, body: &BranchEntry, me: &ClientId) -> Result<(), Error> {
        let (id, seq) = (body.id(), self.record.seq);
        let made = Made {
            id,
            parent: body.parent,
            author: Some(&body.author),
            content: &body.content,
            epoch: self.epoch_of(&body.parent),
            place: Place::Side { entry: id, seq },
            index: None,
            has_signed_out: false,
            standing: Default::default(),
        };
        if self.node(&id)?.is_some_and(|node| node.processed) {
            return Ok(());
        }
        match &body.content {
            Content::Commit(commit) if self.take_commit(&made, &commit.message)? == Taken::Held => {
                let verdict = Some(Verdict { seq, dead: true });
                self.put_node(KnownEntry { processed: true, verdict, ..made.node(me) })
            }
            // Members tell the name to a new leaf.
            Content::Application { message } if Flags::of(message).has(Flags::NAME) => Ok(()),
            Content::Application { message } | Content::Proposal { message }
                if !self.has_message(&made)? =>
            {
                self.take_message(&made, message, me).map(drop)
            }
            _ => Ok(()),
        }
    }
}

//! The standing of a lost message's author. This client's roster judges it, unless that has begun after the message's branch or cannot
//! follow the log. The gateway's verdict then takes its place, so that all members agree.
//!
//! That verdict only decides whether an authentic message counts. It cannot make somebody an admin whom the members have not made one.

use group_log::{
    ClientId, Content, EntryId, StateId,
    flags::Flags,
    fork::BranchEntry,
    merge::{Act, Person, Replica, Standing},
};

use super::{history::Recorded, work::BranchWork};
use crate::{
    error::Error,
    groups::common::name::may_name,
    model::backlog::Backlogs,
    store::backlogs::{self, Kept},
};

pub(super) fn includes(roster: &Replica, sender: &[u8]) -> bool {
    ClientId::new(sender.to_vec()).is_ok_and(|client| roster.includes(&client))
}

pub(super) fn permits_name(roster: &Replica, sender: &[u8]) -> bool {
    includes(roster, sender) && may_name(roster.roster().roles(), sender)
}

/// Whether a device may post, whether it may rename, whether its owner may, and whether its owner is an admin.
fn permissions(roster: &Replica, sender: &[u8]) -> [bool; 4] {
    let holds = |act: fn(Person) -> Act| Person::named(sender).is_some_and(|of| roster.holds(&act(of)));
    let has_left = Person::named(sender).is_some_and(|of| roster.has_left(&of));
    [
        includes(roster, sender) || has_left,
        permits_name(roster, sender),
        holds(Act::Invite) && may_name(roster.roster().roles(), sender),
        holds(Act::Promote),
    ]
}

impl BranchWork<'_> {
    /// The roster of the log, if it has every decision on the branch of `state`.
    pub(super) fn judge_of(&self, state: &StateId) -> Option<&Replica> {
        self.decided_roster().filter(|log| self.follows_roster() && log.can_judge(self.anchor(state)))
    }

    /// The standing of the author of an entry in a mark. It is unknown for a message that was listed before it lapsed.
    pub(super) fn standing(
        &self,
        id: &EntryId,
        entry: &BranchEntry,
        recorded: Recorded,
    ) -> Result<Standing, Error> {
        let BranchEntry { parent, author, content: Content::Application { message }, .. } = entry else {
            return Ok(Standing::Unknown);
        };
        let standing = self.judge_of(parent).map_or(recorded.standing, |log| {
            log.standing((*parent, self.anchor(parent)), author, recorded.author_device, Flags::of(message))
        });
        let is_listed = standing == Standing::Lapsed
            && backlogs::has(self.db, &self.group, Kept::Messages, author.as_bytes(), id)?;
        Ok(if is_listed { Standing::Unknown } else { standing })
    }

    /// Folds the handshake `message` at entry `seq`. If that takes a permission from a device, what it [lists](super::backlog) for that
    /// device still counts: its author had read it.
    pub(super) fn keeping_listed(
        &mut self,
        seq: u64,
        message: &[u8],
        fold: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let of =
            |work: &Self, sender| work.decided_roster().map_or([false; 4], |log| permissions(log, sender));
        let lists = Backlogs::of(message);
        let before = Vec::from_iter(lists.iter().map(|(sender, _)| of(self, sender)));
        fold(self)?;
        for ((sender, ids), had) in lists.iter().zip(before) {
            let has = of(self, sender);
            let is_taken = |index: usize| had[index] && !has[index];
            if had[0] && self.decided_roster().is_some_and(|log| !includes(log, sender)) {
                backlogs::add(self.db, &self.group, seq, Kept::Messages, sender, ids)?;
            }
            // The name of a device that has signed out depends on its owner's permission.
            if is_taken(1) || is_taken(2) {
                backlogs::add(self.db, &self.group, seq, Kept::Names, sender, ids)?;
            }
            if is_taken(3) {
                backlogs::add(self.db, &self.group, seq, Kept::Deletions, sender, ids)?;
            }
        }
        Ok(())
    }

    /// Keeps all lists of a handshake in the state `parent` if the roster cannot tell whether it counts. They only limit the gateway's verdict.
    pub(super) fn keep_unjudged_lists(
        &self,
        seq: u64,
        parent: &StateId,
        message: &[u8],
    ) -> Result<(), Error> {
        if self.judge_of(parent).is_none() {
            for (sender, ids) in Backlogs::of(message).iter() {
                backlogs::add(self.db, &self.group, seq, Kept::Messages, sender, ids)?;
            }
        }
        Ok(())
    }
}

//! Whether the posts of a removed device still count, if the log places them behind the removal.
//!
//! A gateway accepts such a post only while it has not heard of the removal. The post counts unless its author is banned, or its device was
//! revoked and may be in a thief's hands. Edits, deletions and reactions count only if the removal has [listed](super::backlog) them, or
//! if the device has signed out.

use std::collections::BTreeSet;

use group_log::{
    ClientId,
    flags::Flags,
    merge::{Act, AuthorDevice, Device, Handshake, Person, Purpose, SignedStatement},
    roles::Role,
};

use super::{history::Recorded, work::BranchWork};
use crate::{
    error::Error,
    model::MemberId,
    store::{Rank, backlogs, changes, history},
};

impl BranchWork<'_> {
    /// The log's commit `message` removes these devices, and begins `epoch`. Returns those that go by a decision. The roster must not have
    /// folded it yet.
    pub(super) fn note_departures<'g>(
        &mut self,
        gone: &[&'g [u8]],
        message: &[u8],
        epoch: u64,
    ) -> Result<Vec<&'g [u8]>, Error> {
        changes::note_departures(self.db, &self.group, gone, epoch)?;
        let (acts, log) =
            (SignedStatement::of(message).map(|signed| signed.statement.acts), self.decided_roster());
        let excluded = log.iter().flat_map(|log| log.tree().devices.iter().filter(|of| log.excludes(of)));
        let stated = acts.iter().flatten().filter_map(|act| match act {
            Act::Exclude(device) => Some(device),
            _ => None,
        });
        let devices: BTreeSet<_> = excluded.chain(stated).map(|device| device.client().as_bytes()).collect();
        // Any other removal may be that of a revoked device.
        let is_decided = |member: &[u8]| {
            Flags::of(message).has(Flags::REPEATS_REMOVALS)
                || devices.contains(member)
                || self.fork.too_old_removals.iter().any(|id| id.0 == member)
                || Person::named(member).zip(acts.as_ref()).is_some_and(|(of, acts)| {
                    acts.contains(&Act::Remove(of.clone())) || acts.contains(&Act::Ban(of))
                })
        };
        let decided = gone.iter().copied().filter(|member| is_decided(member)).collect();
        self.fork.too_old_removals.retain(|id| !gone.contains(&&id.0[..]));
        Ok(decided)
    }

    /// The log's commit `message` removes this client, which may have processed it on a branch already. If the client `returns`, the commit
    /// only repairs what its branch has undone, and so voids no post.
    pub(super) fn note_own_removal(
        &mut self,
        me: &ClientId,
        message: &[u8],
        epoch: u64,
        returns: bool,
    ) -> Result<(), Error> {
        let ban = Act::Ban(Person::of(me));
        let is_noted = changes::departure(self.db, &self.group, me.as_bytes())? == Some(epoch);
        let is_spared = !is_noted
            && !self.note_departures(&[me.as_bytes()], message, epoch)?.is_empty()
            && SignedStatement::of(message).is_none_or(|signed| !signed.statement.acts.contains(&ban));
        if is_spared || returns {
            changes::spare_posts(self.db, &self.group, me.as_bytes(), true)?;
        }
        Ok(())
    }

    /// The roster has folded the commit that removes these devices by a decision. It may have refused a ban that the MLS state has.
    pub(super) fn spare_unless_banned(&self, removed: &[&[u8]]) -> Result<(), Error> {
        for member in removed.iter().filter(|member| !self.is_banned(member)) {
            changes::spare_posts(self.db, &self.group, member, true)?;
        }
        Ok(())
    }

    /// Remembers whom a handshake removes, if the roster has begun too late to judge it. Its repair looks like that of a revocation.
    pub(super) fn note_too_old_removals(&mut self, handshake: &Handshake) {
        let (Some(log), Purpose::Decision { statement, .. }) = (self.decided_roster(), &handshake.purpose)
        else {
            return;
        };
        if log.roster().is_too_old(&statement.seen)
            || log.doubts_author_of(handshake, self.anchor(&handshake.parent))
        {
            let is_removed = |of: &&Device| statement.acts.iter().any(|act| act.removes(of));
            let removed = Vec::from_iter(
                log.tree().devices.iter().filter(is_removed).map(|of| MemberId::from(of.client())),
            );
            self.fork.too_old_removals.extend(removed);
        }
    }

    /// This client never enters the log. What it wrote on its branch counts unless a ban there has voided it, which it cannot tell.
    pub(crate) fn doubt_own_messages(&self, me: &ClientId) -> Result<(), Error> {
        let Some(welcome) = self.fork.welcome else { return Ok(()) };
        changes::note_departures(self.db, &self.group, &[me.as_bytes()], self.record.epoch)?;
        changes::spare_posts(self.db, &self.group, me.as_bytes(), true)?;
        Ok(history::doubt_own(
            self.db,
            &self.group,
            Rank::after(self.record.message_number(welcome.fork_seq)),
        )?)
    }

    /// The gateway that has reported a device's message knows better than the removal whether the device was revoked.
    pub(super) fn note_author_device(&self, author: &ClientId, device: AuthorDevice) -> Result<(), Error> {
        if device == AuthorDevice::Retired {
            backlogs::forget(self.db, &self.group, author.as_bytes())?;
        }
        if matches!(device, AuthorDevice::Retired | AuthorDevice::RetiredAfterwards) {
            changes::spare_posts(
                self.db,
                &self.group,
                author.as_bytes(),
                device == AuthorDevice::RetiredAfterwards,
            )?;
        }
        Ok(())
    }

    /// Whether a message's sender has only signed out since, and nobody has removed its owner.
    pub(super) fn has_signed_out(&self, sender: &ClientId, recorded: Recorded) -> bool {
        recorded.author_device == AuthorDevice::RetiredAfterwards
            && self.decided_roster().is_some_and(|log| {
                log.has_left(&Person::of(sender)) || log.holds(&Act::Invite(Person::of(sender)))
            })
    }

    pub(super) fn are_posts_spared(&self, author: &ClientId) -> Result<bool, Error> {
        Ok(changes::are_posts_spared(self.db, &self.group, author.as_bytes())?)
    }

    /// Whether the log has a ban, although no commit may have carried it out yet.
    pub(super) fn is_banned(&self, member: &[u8]) -> bool {
        let roles = self.decided_roster().and_then(|log| log.roster().roles());
        roles.is_some_and(|roles| roles.role(member) == Role::Banned)
    }
}

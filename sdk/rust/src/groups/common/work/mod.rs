//! A group as an operation sees it, whatever its kind: loaded, changed, and stored whole or not at all.
//!
//! The kind is chosen where a group is loaded, begun or joined. [`Work`] has what all kinds can do.

mod base;
mod begin;
mod commit;
mod dormant;
mod outbox;
#[cfg(test)]
mod tests;
mod view;

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use group_log::{
    ClientId, Content, GroupId,
    fork::{Item, Mark},
};
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use rusqlite::Connection;

pub(crate) use self::base::{Base, Saved};
pub use self::view::GroupView;
use super::open::{Open, OpenKind};
use crate::{
    error::Error,
    groups::{
        demls::{self, BranchWork, Followed},
        mls::{self, GroupWork},
    },
    model::StoreError,
    store::{Status, groups},
};

/// One group within a transaction.
#[allow(clippy::large_enum_variant)] // There is one at a time.
pub(crate) enum Work<'a> {
    /// It has one state at a time.
    Single(GroupWork),
    /// It may have branches, and states side by side.
    Branching(BranchWork<'a>),
}

impl<'a> Work<'a> {
    /// Takes up a group from the store, or from what the last operation has left open.
    pub(crate) fn load(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        group: &GroupId,
        open: Option<Open>,
    ) -> Result<Option<Self>, Error> {
        let Some(record) = groups::read_record(db, group)? else { return Ok(None) };
        let branching =
            |record, open| BranchWork::resume(db, crypto, group, record, open).map(Work::Branching);
        let (state, intents) = open.map(|Open { state, intents }| (state, intents)).unzip();
        let work = match state {
            Some(OpenKind::Single(open)) => Some(Work::Single(GroupWork::resume(group, record, *open))),
            Some(OpenKind::Branching(open)) => Some(branching(record, Some(*open))?),
            None if record.may_branch() => Some(branching(record, None)?),
            None => GroupWork::load(db, crypto, group)?.map(Work::Single),
        };
        let Some(mut work) = work else { return Ok(None) };
        match intents {
            Some(intents) => work.set_stored_intents(intents),
            None => work.load_intents(db)?,
        }
        Ok(Some(work))
    }

    /// Writes what has changed.
    pub(crate) fn save(self, db: &Connection) -> Result<Saved, Error> {
        Ok(self.suspend(db)?.0)
    }

    /// Writes what has changed, and returns what the next operation can go on with once the transaction is committed.
    pub(crate) fn suspend(mut self, db: &Connection) -> Result<(Saved, Option<Open>), Error> {
        self.remember_keys(db)?;
        if !self.record.is_forgotten {
            self.remember_peer(db)?;
        }
        self.store_outline(db)?;
        if !self.record.has_admin_history {
            self.note_admins()?;
        }
        self.tell_name();
        self.drop_if_deleted(db)?;
        self.queue_resend(db)?;
        for (item, why) in &self.failed {
            crate::store::outbox::keep_failing(db, &(&self.group).into(), item, why)?;
        }
        let (mut saved, state) = match self {
            Work::Single(work) => {
                work.save(db).map(|(saved, open)| (saved, open.map(Box::new).map(OpenKind::Single)))
            }
            Work::Branching(work) => {
                work.save().map(|(saved, open)| (saved, open.map(Box::new).map(OpenKind::Branching)))
            }
        }?;
        let intents = std::mem::take(&mut saved.intents);
        Ok((saved, state.map(|state| Open { state, intents })))
    }

    /// Applies the next entry of the log. An entry that was applied before changes nothing.
    ///
    /// An error means that the entry does not follow from what was applied before, or that this client's own state is damaged; the caller
    /// keeps nothing then. A message that cannot be read is an event, not an error: it must not hold up the group. A commit that cannot be
    /// processed stops this client, and nobody else ([`Status::Stuck`]).
    pub(crate) fn apply(&mut self, followed: &Followed, me: &ClientId) -> Result<(), Error> {
        if followed.entry.seq <= self.record.seq || !self.record.takes_part() {
            return Ok(());
        }
        let (notices, events, head) = (self.notices.len(), self.events.len(), self.record.state_id());
        if !self.record.has_admin_history {
            self.note_admins()?;
        }
        if followed.accepted_ms > 0 {
            self.times.push((followed.entry.seq, followed.accepted_ms));
        }
        let changes = self.changes.len();
        match self {
            Work::Single(work) => mls::apply(work, &followed.entry, me)?,
            Work::Branching(work) => demls::apply(work, followed, me)?,
        }
        self.changes[changes..].iter_mut().for_each(|(seq, _)| *seq = followed.entry.seq);
        self.heed_own_devices(notices, events, me);
        if self.record.state_id() != head {
            self.note_removals_in_log();
        }
        // A lost handshake or a proposal to leave changes the roster, and not the head.
        let may_decide = matches!(
            followed.entry.item,
            Item::Mark(Mark::Side { .. } | Mark::Late { .. }) | Item::Content(Content::Proposal { .. })
        );
        if self.record.state_id() != head || (may_decide && matches!(self, Work::Branching(_))) {
            self.note_admins()?;
        }
        Ok(())
    }

    /// Applies consecutive entries. If this or saving fails, the caller has to apply them one at a time.
    pub(crate) fn apply_all(&mut self, batch: &[Followed], me: &ClientId) -> Result<(), Error> {
        for (index, followed) in batch.iter().enumerate() {
            if let Work::Single(work) = self {
                let epoch = work.record.epoch;
                work.defers_secrets = batch.get(index + 1).is_some_and(|Followed { entry, .. }| {
                    matches!(entry.item, Item::Content(Content::Application { .. }))
                        && entry.epoch == epoch
                        && entry.author.as_ref() != Some(me)
                });
            }
            self.apply(followed, me)?;
        }
        Ok(())
    }

    /// The group, if it may have branches.
    pub(crate) fn branching(&mut self) -> Result<&mut BranchWork<'a>, Error> {
        match self {
            Work::Branching(work) => Ok(work),
            Work::Single(_) => Err(Error::Protocol("a response that is only valid for DeMLS groups".into())),
        }
    }

    /// A look at the state that this client acts in.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&MlsGroup) -> T) -> Result<T, Error> {
        match self {
            Work::Single(work) => work.active().map(look),
            Work::Branching(work) => work.look(look),
        }
    }

    /// Membership is over: the secrets go.
    pub(crate) fn forget_state(&mut self, status: Status) -> Result<(), Error> {
        match self {
            Work::Single(work) => {
                work.forget_state(status);
                Ok(())
            }
            Work::Branching(work) => work.forget_state(status),
        }
    }
}

impl Deref for Work<'_> {
    type Target = Base;

    fn deref(&self) -> &Base {
        match self {
            Work::Single(work) => work,
            Work::Branching(work) => work,
        }
    }
}

impl DerefMut for Work<'_> {
    fn deref_mut(&mut self) -> &mut Base {
        match self {
            Work::Single(work) => work,
            Work::Branching(work) => work,
        }
    }
}

/// A group's id in OpenMLS' type.
pub(crate) fn mls_group_id(group: &GroupId) -> openmls::prelude::GroupId {
    openmls::prelude::GroupId::from_slice(group.as_bytes())
}

pub(crate) fn authenticator(mls: &MlsGroup) -> Vec<u8> {
    mls.epoch_authenticator().as_slice().to_vec()
}

/// The state that an active member acts in has to be there.
pub(crate) fn lost() -> Error {
    StoreError::damaged("state of a group", "it is missing").into()
}

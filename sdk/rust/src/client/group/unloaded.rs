//! Answers about a group that do not load its MLS state. A client starts with these alone, so a quiet group costs a few small rows.

use super::GroupDriver;
use crate::{
    client::lock,
    error::Error,
    groups::common::{outline, work::Base},
    intents::{Queue, RevokedMembers},
    store::{
        GroupRecord, intents, messages, outbox,
        outlines::{self, Outline},
    },
};

impl GroupDriver<'_> {
    /// The outline of the state that this client acts in. Fails unless it is an active member.
    pub(crate) fn outline(&self, record: &GroupRecord) -> Result<Outline, Error> {
        let read = |state| self.with_store(|store| outlines::read(store.db(), self.group, &state));
        record.active_state().map(read).transpose()?.flatten().map_or_else(|| self.look(outline::of), Ok)
    }

    /// The record and the outbox, without the intents.
    pub(crate) fn base(&self) -> Result<Base, Error> {
        self.with_store(|store| Base::read(store.db(), self.group))?.ok_or(Error::UnknownGroup)
    }

    /// Whether the group's loop would have to load the state, only to find nothing to do.
    pub(super) fn is_at_rest(&self) -> Result<bool, Error> {
        if self.revoked_members() == RevokedMembers::Present
            || self.with_store(|_| lock(&self.groups().open).contains(self.group))
        {
            return Ok(false);
        }
        let record = self.record()?;
        let is_settled = record.active_state().is_some()
            && !(record.pending.is_some() || record.leaving || record.proposals_pending)
            && record.fork.is_none_or(|fork| {
                fork.owed.is_empty() && fork.repairs.is_empty() && fork.inherited_additions.is_empty()
            });
        self.with_store(|store| {
            let db = store.db();
            Ok(is_settled
                && outbox::read(db, &self.group.into())?.is_empty()
                && Queue::new(intents::read(db, Some(self.group))?).open().next().is_none()
                && !messages::has_resends(db, self.group)?)
        })
    }
}

//! Whether this device is revoked. It cannot read the commits that remove it, so its groups go by the last response of a gateway, also after
//! a start. A refusal can end, because a restore loses revocations and a deleted account can be created again.

use std::sync::atomic::Ordering::Relaxed;

use super::Inbox;
use crate::{
    client::{Client, Scope, Update, UpdateEvent},
    model::CallError,
    store::account,
};

impl Client {
    pub(crate) fn is_revoked(&self) -> bool {
        self.inner.inbox.is_revoked.load(Relaxed) || self.revocation().borrow().is_some()
    }
}

impl Inbox<'_> {
    /// A gateway has refused a running client.
    pub(crate) fn note_revocation(&self, refusal: CallError) {
        self.note_signed_out();
        self.note_response(Some(&refusal));
        if self.client.revocation().borrow().is_none() {
            self.publish(Update::of(None, UpdateEvent::Revoked(refusal)));
        }
    }

    /// Other errors than a revocation say nothing.
    pub(crate) fn note_response(&self, error: Option<&CallError>) {
        let is_revoked = error.is_some();
        if error.is_none_or(CallError::is_revoked)
            && self.state.is_revoked.swap(is_revoked, Relaxed) != is_revoked
        {
            // If it cannot be stored, a gateway says it again after the next start.
            _ = self.with_store(|store| store.transaction(|db| account::set_revoked(db, is_revoked)));
            self.client
                .group_ids()
                .iter()
                .flatten()
                .for_each(|group| self.client.announce(group, Scope::State));
        }
    }
}

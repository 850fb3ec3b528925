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
        self.set_revoked(true);
        if self.client.revocation().borrow().is_none() {
            self.publish(Update::of(None, UpdateEvent::Revoked(refusal)));
        }
    }

    pub(crate) fn note_refusal(&self, error: &CallError) {
        if error.is_revoked() {
            self.set_revoked(true);
        }
    }

    /// A gateway has sent data to this device. A stream can open without reaching one.
    pub(crate) fn note_admission(&self) {
        self.set_revoked(false);
    }

    fn set_revoked(&self, is_revoked: bool) {
        if self.state.is_revoked.swap(is_revoked, Relaxed) != is_revoked {
            // If it cannot be stored, a gateway says it again after the next start.
            _ = self.with_store(|store| store.transaction(|db| account::set_revoked(db, is_revoked)));
            for group in self.client.group_ids().unwrap_or_default() {
                self.client.announce(&group, Scope::State);
            }
        }
    }
}

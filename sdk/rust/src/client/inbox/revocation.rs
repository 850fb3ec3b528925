//! Whether this device is revoked. It cannot read the commits that remove it, so its groups go by a gateway's refusal, also after a start.

use std::sync::atomic::Ordering::Relaxed;

use super::Inbox;
use crate::{
    client::{Client, Scope, Update, UpdateEvent},
    model::CallError,
    store::account,
};

impl Client {
    pub(crate) fn is_revoked(&self) -> bool {
        self.inner.inbox.is_revoked.load(Relaxed)
    }
}

impl Inbox<'_> {
    pub(crate) fn note_revocation(&self, refusal: CallError) {
        self.note_signed_out();
        self.set_revoked(true);
        if self.client.revocation().borrow().is_none() {
            self.publish(Update::of(None, UpdateEvent::Revoked(refusal)));
        }
    }

    /// A gateway that reaches the cluster serves this device. A restore has lost the revocation, or a linked gateway had invented it.
    pub(super) fn note_admission(&self) {
        if self.set_revoked(false) {
            self.client
                .group_ids()
                .iter()
                .flatten()
                .for_each(|group| self.client.announce(group, Scope::State));
        }
    }

    /// Returns whether that is a change.
    fn set_revoked(&self, is_revoked: bool) -> bool {
        let is_change = self.state.is_revoked.swap(is_revoked, Relaxed) != is_revoked;
        if is_change {
            // If it cannot be stored, a gateway says it again after the next start.
            _ = self.with_store(|store| store.transaction(|db| account::set_revoked(db, is_revoked)));
        }
        is_change
    }
}

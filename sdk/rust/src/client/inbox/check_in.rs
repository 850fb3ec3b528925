//! The first inbox stream of a client also brings the time and the number of its KeyPackages, and renews its device. That saves a client which
//! wakes for a push three calls. Each job makes its own call if the gateway does not do this.

use concordat_proto::gateway::v1::{Reach, WatchInboxResponse};

use super::Inbox;
use crate::{client::KeyPackageCount, limits::CHECK_IN_WAIT, runtime::timeout};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum CheckIn {
    #[default]
    Pending,
    Done(KeyPackageCount),
    Unavailable,
}

impl Inbox<'_> {
    /// Waits for the check-in of a client that has just started.
    pub(crate) async fn checked_in(&self) -> Option<KeyPackageCount> {
        let mut states = self.state.check_in.subscribe();
        match *timeout(CHECK_IN_WAIT, states.wait_for(|state| *state != CheckIn::Pending)).await.ok()?.ok()? {
            CheckIn::Done(count) => Some(count),
            _ => None,
        }
    }

    pub(crate) fn begin_check_in(&self) {
        self.state.check_in.send_replace(CheckIn::Pending);
    }

    pub(super) fn is_checking_in(&self) -> bool {
        *self.state.check_in.borrow() == CheckIn::Pending
    }

    pub(super) fn give_up_check_in(&self) {
        self.state.check_in.send_replace(CheckIn::Unavailable);
    }

    pub(super) fn note_check_in(&self, item: &WatchInboxResponse) {
        if let Some(left) = &item.key_packages {
            let count = KeyPackageCount { one_time: left.one_time_left, last_resort: left.has_last_resort };
            self.state.check_in.send_replace(CheckIn::Done(count));
        } else if item.reach() == Reach::CutOff || (item.reach() == Reach::Cluster && item.now_ms == 0) {
            self.give_up_check_in();
        }
    }
}

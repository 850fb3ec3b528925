//! The state of the connection, derived from the attempts to watch the inbox.
//!
//! The end of a stream changes nothing, because tokens expire and gateways replace connections routinely.
//! Only a failed attempt counts.

use concordat_proto::gateway::v1::{Reach, WatchInboxResponse};
use tonic::Code;

use super::Inbox;
use crate::{
    client::{Update, UpdateEvent, lock},
    model::{CallError, ConnectionState},
};

/// The state, and whether the last attempt was refused for its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Connection {
    state: ConnectionState,
    was_refused: bool,
}

impl Default for Connection {
    fn default() -> Self {
        Connection::new(ConnectionState::Connecting)
    }
}

impl Connection {
    const fn new(state: ConnectionState) -> Self {
        Connection { state, was_refused: false }
    }

    fn after_failure(self, error: &CallError) -> Self {
        let state = match error.code {
            // The token may have expired on its way.
            Code::Unauthenticated if !self.was_refused && !error.is_revoked() => self.state,
            Code::Unauthenticated => ConnectionState::SignedOut,
            // A gateway that has no cluster, and serves DiMLS groups only.
            Code::Unimplemented => ConnectionState::Online,
            _ if error.is_cut_off() => ConnectionState::CutOff,
            _ => ConnectionState::Offline,
        };
        Connection { state, was_refused: error.code == Code::Unauthenticated }
    }

    fn after_item(self, reach: Reach) -> Self {
        Connection::new(match (reach, self.state) {
            (Reach::CutOff, _) | (Reach::Unspecified, ConnectionState::CutOff) => ConnectionState::CutOff,
            (Reach::Cluster | Reach::Unspecified, _) => ConnectionState::Online,
        })
    }
}

impl Inbox<'_> {
    pub(crate) fn connection_state(&self) -> ConnectionState {
        lock(&self.state.connection).state
    }

    pub(super) fn note_failed_attempt(&self, error: &CallError) {
        self.give_up_check_in();
        self.change_connection(|known| known.after_failure(error));
    }

    pub(super) fn note_inbox_item(&self, item: &WatchInboxResponse) {
        self.note_check_in(item);
        self.note_admission();
        if item.key_packages.is_none() {
            self.change_connection(|known| known.after_item(item.reach()));
        }
    }

    /// A DiMLS group has reached the gateway before the inbox tried again. Its messages are sent from now on, so
    /// the client must not say that it is offline.
    pub(crate) fn note_reached(&self) {
        self.change_connection(|known| match known.state {
            ConnectionState::Offline => Connection::default(),
            _ => known,
        });
    }

    #[cfg(not(target_family = "wasm"))]
    pub(crate) fn note_pause(&self) {
        self.change_connection(|_| Connection::default());
    }

    pub(crate) fn note_signed_out(&self) {
        self.change_connection(|_| Connection::new(ConnectionState::SignedOut));
    }

    fn change_connection(&self, change: impl FnOnce(Connection) -> Connection) {
        let mut known = lock(&self.state.connection);
        let new =
            if self.client.is_paused() { Connection::new(ConnectionState::Offline) } else { change(*known) };
        if new.state == ConnectionState::Offline {
            self.client.note_interrupted_uploads();
        }
        if std::mem::replace(&mut *known, new).state != new.state {
            self.publish(Update::of(None, UpdateEvent::Connection(new.state)));
        }
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::log::v1::Reason;

    use super::*;

    #[test]
    fn a_token_that_is_refused_once_does_not_sign_out() {
        let refusal = CallError::refused(Code::Unauthenticated, Reason::Unauthenticated, "expired");
        let once = Connection::new(ConnectionState::Online).after_failure(&refusal);
        assert_eq!(once.state, ConnectionState::Online);
        assert_eq!(once.after_item(Reach::Cluster).after_failure(&refusal).state, ConnectionState::Online);
        assert_eq!(once.after_failure(&refusal).state, ConnectionState::SignedOut);
    }

    #[test]
    fn a_site_stays_cut_off_until_its_gateway_reaches_the_cluster() {
        let cut_off = Connection::new(ConnectionState::Connecting).after_item(Reach::CutOff);
        assert_eq!(cut_off.after_item(Reach::Unspecified).state, ConnectionState::CutOff);
        assert_eq!(cut_off.after_item(Reach::Cluster).state, ConnectionState::Online);
        assert_eq!(cut_off.after_failure(&CallError::lost("gone")).state, ConnectionState::Offline);
    }
}

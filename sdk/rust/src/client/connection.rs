//! The state of the connection, as the attempts to watch the inbox show it.
//!
//! A stream that ends changes nothing by itself: tokens expire and gateways replace connections all the time. Only a failed attempt counts.

use concordat_proto::gateway::v1::{Reach, WatchInboxResponse};
use tokio::sync::watch;
use tonic::Code;

use super::Client;
use crate::model::{CallError, ConnectionState};

/// The state, and whether the last attempt was refused for its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Connection {
    pub(crate) state: ConnectionState,
    was_refused: bool,
}

impl Connection {
    pub(super) const fn new(state: ConnectionState) -> Self {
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

impl Client {
    pub(crate) fn connection(&self) -> watch::Receiver<Connection> {
        self.inner.connection.subscribe()
    }

    pub(super) fn note_failed_attempt(&self, error: &CallError) {
        self.inner.connection.send_if_modified(|known| replace(known, known.after_failure(error)));
    }

    pub(super) fn note_inbox_item(&self, item: &WatchInboxResponse) {
        self.inner.connection.send_if_modified(|known| replace(known, known.after_item(item.reach())));
    }

    pub(super) fn note_signed_out(&self) {
        self.inner
            .connection
            .send_if_modified(|known| replace(known, Connection::new(ConnectionState::SignedOut)));
    }
}

fn replace(known: &mut Connection, new: Connection) -> bool {
    std::mem::replace(known, new).state != new.state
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

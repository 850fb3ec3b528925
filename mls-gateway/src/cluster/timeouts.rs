//! How long a gateway waits for nodes: briefly on a good network, and at a site for as long as bytes arrive.

use std::time::Duration;

use crate::limits::{
    ATTEMPT_TIMEOUT, CONNECT_TIMEOUT, QUORUM_REPORT_TTL, READ_DEADLINE, READ_TIMEOUT, RECONNECT_PAUSE,
    SITE_CONNECT_TIMEOUT, SITE_POLL_INTERVAL, SITE_QUORUM_INTERVAL, SITE_READ_DEADLINE,
    SITE_RECONNECT_PAUSE_MAX, SITE_SILENCE_MAX,
};

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// For connecting and opening a stream.
    pub connect: Duration,
    /// For opening the stream of submissions, or of a subscription, on a connection that may be busy.
    pub open_submit: Duration,
    pub open_subscribe: Duration,
    /// Before a subscription that failed is opened again.
    pub resubscribe: Duration,
    /// A node's quorum state counts for so long.
    pub report_ttl: Duration,
    /// Between two looks for clones.
    pub check_in: Duration,
    /// For a read on one node, and on all.
    pub read: Duration,
    pub read_deadline: Duration,
}

impl Timeouts {
    pub(super) const ORDINARY: Self = Self {
        connect: CONNECT_TIMEOUT,
        open_submit: ATTEMPT_TIMEOUT,
        open_subscribe: CONNECT_TIMEOUT,
        resubscribe: Duration::from_millis(RECONNECT_PAUSE.as_millis() as u64 / 4),
        report_ttl: QUORUM_REPORT_TTL,
        check_in: Duration::from_secs(2),
        read: READ_TIMEOUT,
        read_deadline: READ_DEADLINE,
    };

    pub(super) const SITE: Self = Self {
        connect: SITE_CONNECT_TIMEOUT,
        open_submit: SITE_SILENCE_MAX.saturating_mul(2),
        open_subscribe: SITE_SILENCE_MAX.saturating_mul(2),
        resubscribe: SITE_RECONNECT_PAUSE_MAX,
        report_ttl: SITE_QUORUM_INTERVAL.saturating_mul(3),
        check_in: SITE_POLL_INTERVAL,
        read: SITE_READ_DEADLINE,
        read_deadline: SITE_READ_DEADLINE,
    };
}

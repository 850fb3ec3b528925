//! One followed group: whether the node that it is followed on shows what the cluster has accepted, and whether its log fits.

use std::sync::{Arc, atomic::AtomicU32};

use concordat_proto::{
    convert,
    log::v1::{CanonicalCursor, Entry, Head, Pruned, Reason, Refused},
    ordering::v1::{Roster, subscribe_response::Response},
};
use group_log::GroupId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::follow::Onward;
use crate::{
    error::GatewayError,
    limits::{FOLLOW_LAG_MAX, MISMATCHES_MAX},
    metrics,
};

/// Takes in a followed group. Must not block.
pub trait GroupSink: Send + Sync + 'static {
    fn group_id(&self) -> &GroupId;
    /// Where to go on.
    fn cursor(&self) -> CanonicalCursor;
    /// The next entries. False if not all are taken in: they are asked for again, from the cursor. Fails if they do not fit those before.
    fn entries(&self, entries: Vec<Entry>, roster: Option<Roster>) -> Result<bool, String>;
    /// Everything up to this head was delivered. Fails if it does not fit.
    fn caught_up(&self, head: Head) -> Result<(), String>;
    /// The group can not be followed any longer, on no node.
    fn failed(&self, error: GatewayError);
    /// Retention has deleted what follows the cursor. True if the sink moves its cursor past that by itself.
    fn pass_pruned(&self) -> bool {
        false
    }
    /// False while more entries would only be dropped.
    fn has_room(&self) -> bool {
        true
    }
    /// Whether it takes entries whose content is left out (`Entry.omitted`).
    fn takes_omitted(&self) -> bool {
        false
    }
    /// Whether commits are to come with the cluster's roster.
    fn takes_roster(&self) -> bool {
        false
    }
}

/// A group that is followed, on one node after another.
pub struct FollowedGroup {
    pub(super) shard: u32,
    pub(super) sink: Arc<dyn GroupSink>,
    /// The cell whose stream may deliver to the sink. After a move, the old one still has pages under way.
    pub(super) cell: AtomicU32,
    node: Mutex<Seen>,
}

/// What was seen of the node that the group is followed on.
#[derive(Debug, Default)]
struct Seen {
    /// The newest entry that the cluster is known to have accepted, and since when it is missing here.
    expected: Option<(u64, Instant)>,
    /// Since when the node does not know what it should.
    refused_since: Option<Instant>,
    /// Logs in a row that did not fit, whichever nodes showed them.
    mismatches: u32,
    /// What it delivered could not be used.
    distrusted: bool,
    /// The sink has dropped what it delivered.
    resend: bool,
}

impl FollowedGroup {
    pub(super) fn new(shard: u32, sink: Arc<dyn GroupSink>) -> Arc<Self> {
        Arc::new(Self { shard, sink, cell: AtomicU32::new(0), node: Mutex::default() })
    }

    /// The cluster has accepted the entry `seq`.
    pub fn expect(&self, seq: u64, now: Instant) {
        let mut node = self.node.lock();
        if seq > self.sink.cursor().seq && node.expected.is_none_or(|(expected, _)| seq > expected) {
            let since = node.expected.map_or(now, |(_, since)| since);
            node.expected = Some((seq, since));
        }
    }

    /// What was delivered can not be used: another node is to be followed.
    pub fn distrust(&self) {
        self.node.lock().distrusted = true;
    }

    /// What was delivered is lost through no fault of the node: it is asked for again, from the sink's cursor.
    pub fn request_resend(&self) {
        self.node.lock().resend = true;
    }

    /// Whether a resend was requested since the last call.
    pub(super) fn take_resend(&self) -> bool {
        std::mem::take(&mut self.node.lock().resend)
    }

    /// Another node is followed from now on.
    pub(super) fn restarted(&self, now: Instant) {
        let mut node = self.node.lock();
        (node.refused_since, node.distrusted) = (None, false);
        if let Some((_, since)) = &mut node.expected {
            *since = now;
        }
    }

    pub(super) fn is_distrusted(&self) -> bool {
        self.node.lock().distrusted
    }

    /// Something is missing for too long, or can not be used.
    pub(super) fn is_lagging(&self, now: Instant) -> bool {
        let node = self.node.lock();
        let since = node.expected.map(|(_, since)| since).into_iter().chain(node.refused_since);
        node.distrusted
            || since.min().is_some_and(|since| now.saturating_duration_since(since) > FOLLOW_LAG_MAX)
    }

    /// Hands on what the node says.
    pub(super) fn take(&self, response: Response) -> Onward {
        let mut node = self.node.lock();
        let taken = match response {
            Response::Entries(page) => {
                let taken = self.sink.entries(page.entries, page.roster);
                taken.inspect(|_| node.mismatches = 0)
            }
            Response::CaughtUp(head) => self.sink.caught_up(head).map(|()| true),
            Response::Refused(refused) => return self.refused(&mut node, refused),
            Response::Pruned(pruned) => return self.refused(&mut node, refused_as_pruned(&pruned)),
            _ => return Onward::Continue,
        };
        match taken {
            Ok(is_all) => {
                let tip = self.sink.cursor().seq;
                node.refused_since = None;
                node.expected = node.expected.filter(|(seq, _)| *seq > tip);
                if is_all { Onward::Continue } else { Onward::AskAgain }
            }
            Err(detail) => self.mismatch(&mut node, detail),
        }
    }

    fn refused(&self, node: &mut Seen, refused: Refused) -> Onward {
        match refused.reason() {
            Reason::CursorMismatch => self.mismatch(node, refused.message),
            Reason::Pruned if self.sink.pass_pruned() => Onward::AskAgain,
            // This gateway was away for longer than entries are kept: whoever listened here was, too.
            Reason::Pruned => {
                self.sink.failed(GatewayError::Refused(refused));
                Onward::Stop
            }
            _ if refused.is_deleted() => {
                self.sink.failed(GatewayError::Refused(refused));
                Onward::Stop
            }
            // It does not know the group or the entry yet, or cannot serve it now. If that lasts, the node lags.
            _ => {
                node.refused_since.get_or_insert_with(Instant::now);
                Onward::AskAgain
            }
        }
    }

    fn mismatch(&self, node: &mut Seen, detail: String) -> Onward {
        metrics::log_mismatch();
        tracing::error!(detail, "a node returned a log that does not match its hashes; it is not forwarded");
        node.mismatches += 1;
        if node.mismatches < MISMATCHES_MAX {
            return Onward::OtherNode;
        }
        self.sink.failed(GatewayError::LogMismatch(detail));
        Onward::Stop
    }
}

/// What comes after the sink's place is gone everywhere: no other node helps.
fn refused_as_pruned(pruned: &Pruned) -> Refused {
    let oldest = pruned.oldest_seq.to_string();
    let message = format!(
        "the log begins with entry {oldest}: come back by an external commit with the newest GroupInfo"
    );
    convert::refused(Reason::Pruned, message, [("oldest_seq", oldest)])
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::Entries;

    use super::*;

    /// Takes in everything that says so.
    struct Sink {
        group: GroupId,
        seq: Mutex<u64>,
        failed: Mutex<Option<GatewayError>>,
    }

    impl GroupSink for Sink {
        fn group_id(&self) -> &GroupId {
            &self.group
        }

        fn cursor(&self) -> CanonicalCursor {
            CanonicalCursor { seq: *self.seq.lock(), ..CanonicalCursor::default() }
        }

        fn entries(&self, entries: Vec<Entry>, _: Option<Roster>) -> Result<bool, String> {
            let fits = entries.iter().all(|entry| entry.epoch == 0);
            *self.seq.lock() += entries.len() as u64;
            if fits { Ok(true) } else { Err("another log".into()) }
        }

        fn caught_up(&self, _: Head) -> Result<(), String> {
            Ok(())
        }

        fn failed(&self, error: GatewayError) {
            *self.failed.lock() = Some(error);
        }
    }

    fn followed() -> (Arc<Sink>, Arc<FollowedGroup>) {
        let group = GroupId::new(&b"g"[..]).unwrap();
        let sink = Arc::new(Sink { group, seq: Mutex::new(1), failed: Mutex::default() });
        (Arc::clone(&sink), FollowedGroup::new(1, sink))
    }

    fn entries(count: usize, epoch: u64) -> Response {
        Response::Entries(Entries { entries: vec![Entry { epoch, ..Entry::default() }; count], roster: None })
    }

    #[test]
    fn a_node_that_lacks_what_was_accepted_lags_after_a_while() {
        let (_, followed) = followed();
        let start = Instant::now();
        followed.expect(3, start);
        let late = start + FOLLOW_LAG_MAX * 2;
        assert!(!followed.is_lagging(start) && followed.is_lagging(late));
        followed.restarted(late);
        assert!(!followed.is_lagging(late));
        assert_eq!(followed.take(entries(2, 0)), Onward::Continue);
        assert!(!followed.is_lagging(late + FOLLOW_LAG_MAX * 2));
        followed.distrust();
        assert!(followed.is_lagging(late));
    }

    #[test]
    fn a_log_that_does_not_fit_is_looked_for_elsewhere_but_not_for_ever() {
        let (sink, followed) = followed();
        assert_eq!(followed.take(entries(1, 1)), Onward::OtherNode);
        assert_eq!(followed.take(entries(1, 0)), Onward::Continue, "another node's fits");
        for _ in 1..MISMATCHES_MAX {
            assert_eq!(followed.take(entries(1, 1)), Onward::OtherNode);
        }
        assert!(sink.failed.lock().is_none());
        assert_eq!(followed.take(entries(1, 1)), Onward::Stop);
        assert!(matches!(*sink.failed.lock(), Some(GatewayError::LogMismatch(_))));
    }
}

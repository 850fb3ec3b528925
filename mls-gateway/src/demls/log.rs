//! Follows the log of one group into the gateway's own copy: from the node that is followed, or from another gateway if no node
//! is in touch with a quorum.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use concordat_proto::{
    log::v1::{self as pb, CanonicalCursor},
    ordering::v1::Roster,
};
use group_log::{
    ChainHash, ChainVerifier, GroupId, View,
    fork::{BranchEntry, LogEntry},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

use super::{
    group::Group,
    omitted,
    peers::with_bodies,
    registry::Registry,
    retention::{keep_pruning, pass_pruned},
};
use crate::{
    cluster::{FollowedGroup, GroupSink},
    directory::Directory,
    error::GatewayError,
    limits::{
        DUTY_PAUSE, LOG_BATCH_ENTRIES, LOG_QUEUE_BYTES_MAX, LOG_QUEUE_ENTRIES_MAX, READ_PAGE_MAX,
        RELAY_LOG_PAUSE,
    },
    metrics,
    paths::Paths,
    store::{StoreError, StoredEntry},
    wire::payload_bytes,
};

/// What was delivered and is not written yet.
pub(super) struct Sink {
    group: GroupId,
    inner: Mutex<Inner>,
    news: Notify,
}

#[derive(Default)]
struct Inner {
    queue: VecDeque<pb::Entry>,
    bytes: usize,
    /// The last entry queued.
    seq: u64,
    chain: Bytes,
    /// The head that was said to be the end.
    end: Option<u64>,
    /// Why no node can be followed.
    failed: Option<GatewayError>,
    /// Retention has deleted what follows the last entry queued.
    is_pruned: bool,
}

impl Sink {
    /// Goes on from the copy that there is.
    pub(super) fn new(group: &Group) -> Result<Arc<Self>, StoreError> {
        let head = group.rows.head()?;
        let inner = Inner {
            seq: head.map_or(0, |head| head.seq),
            chain: head.map(|head| head.chain.to_bytes()).unwrap_or_default(),
            ..Inner::default()
        };
        Ok(Arc::new(Self { group: group.id.clone(), inner: Mutex::new(inner), news: Notify::new() }))
    }

    fn take(&self) -> Vec<pb::Entry> {
        let mut inner = self.inner.lock();
        let count = inner.queue.len().min(LOG_BATCH_ENTRIES);
        let entries: Vec<_> = inner.queue.drain(..count).collect();
        inner.bytes = inner.bytes.saturating_sub(entries.iter().map(payload_bytes).sum());
        entries
    }

    /// Another gateway has supplied the log up to this entry. What a node has delivered beyond it stays, because no node sends it again.
    fn pass(&self, seq: u64, chain: Bytes) {
        let mut inner = self.inner.lock();
        if inner.seq < seq {
            inner.restart(seq, chain);
        }
    }
}

impl Inner {
    /// Drops what is queued, and goes on after this entry.
    fn restart(&mut self, seq: u64, chain: Bytes) {
        self.queue.clear();
        (self.bytes, self.seq, self.chain) = (0, seq, chain);
    }
}

impl GroupSink for Sink {
    fn group_id(&self) -> &GroupId {
        &self.group
    }

    fn cursor(&self) -> CanonicalCursor {
        let inner = self.inner.lock();
        CanonicalCursor { seq: inner.seq, chain_hash: inner.chain.clone() }
    }

    fn entries(&self, entries: Vec<pb::Entry>, _: Option<Roster>) -> Result<bool, String> {
        let mut inner = self.inner.lock();
        let mut is_all = true;
        for entry in entries {
            if entry.seq <= inner.seq {
                continue;
            }
            let is_full = inner.queue.len() >= LOG_QUEUE_ENTRIES_MAX || inner.bytes >= LOG_QUEUE_BYTES_MAX;
            if entry.seq != inner.seq + 1 || is_full {
                is_all = false;
                break;
            }
            inner.bytes += payload_bytes(&entry);
            (inner.seq, inner.chain) = (entry.seq, entry.chain_hash.clone());
            inner.queue.push_back(entry);
        }
        drop(inner);
        self.news.notify_one();
        Ok(is_all)
    }

    fn caught_up(&self, head: pb::Head) -> Result<(), String> {
        self.inner.lock().end = Some(head.seq);
        self.news.notify_one();
        Ok(())
    }

    fn failed(&self, error: GatewayError) {
        let mut inner = self.inner.lock();
        if error.is_deleted() {
            // The entries that they name can no longer be fetched.
            inner.queue.clear();
        }
        inner.failed = Some(error);
        drop(inner);
        self.news.notify_one();
    }

    fn pass_pruned(&self) -> bool {
        self.inner.lock().is_pruned = true;
        self.news.notify_one();
        true
    }

    fn has_room(&self) -> bool {
        let inner = self.inner.lock();
        inner.queue.len() < LOG_QUEUE_ENTRIES_MAX / 2 && inner.bytes < LOG_QUEUE_BYTES_MAX / 2
    }

    fn takes_omitted(&self) -> bool {
        true
    }
}

/// Keeps the copy like the cluster's log, for good.
pub(super) async fn follow(
    group: Arc<Group>,
    sink: Arc<Sink>,
    followed: Arc<FollowedGroup>,
    paths: Arc<Paths>,
    registry: Weak<Registry>,
) {
    tokio::select! {
        biased;
        () = write_all(Arc::clone(&group), sink, followed, Arc::clone(&paths), registry) => {}
        () = keep_pruning(&group, &paths) => {}
    }
}

/// Writes what is delivered.
async fn write_all(
    group: Arc<Group>,
    sink: Arc<Sink>,
    followed: Arc<FollowedGroup>,
    paths: Arc<Paths>,
    registry: Weak<Registry>,
) {
    let (mut direct, mut reach) = (paths.direct_changes(), paths.relay.changes());
    loop {
        direct.borrow_and_update();
        reach.borrow_and_update();
        let is_only_through_another =
            !paths.is_direct(group.shard) && paths.relay.reaches_quorum(group.shard);
        let news = sink.news.notified();
        let entries = sink.take();
        if entries.is_empty() {
            let (end, failed, is_pruned) = {
                let mut inner = sink.inner.lock();
                (inner.end, inner.failed.clone(), std::mem::take(&mut inner.is_pruned))
            };
            if is_pruned {
                match pass_pruned(&group, &paths).await {
                    Ok(true) => {}
                    Ok(false) => sleep(DUTY_PAUSE).await,
                    Err(error) => {
                        tracing::warn!(%error, "cannot store the start of a log that retention has truncated");
                        sleep(DUTY_PAUSE).await;
                    }
                }
                begin_again(&group, &sink);
                followed.request_resend();
                continue;
            }
            if failed.as_ref().is_some_and(GatewayError::is_deleted) {
                let Some(registry) = registry.upgrade() else { return };
                if let Err(error) = registry.deleted(&group.id).await {
                    tracing::warn!(%error, "cannot remove the local copy of a deleted group; it remains until the next start");
                }
                return;
            }
            if failed.is_some() {
                let detail = "this gateway's copy of the log differs from that of every node: move its data directory away";
                tracing::error!(detail, "a group can no longer be served");
                *group.failed.lock() = Some(GatewayError::LogMismatch(detail.into()));
                group.changed.send_replace(());
                return;
            }
            if end.is_some_and(|end| group.log_seq().is_ok_and(|seq| seq >= end)) {
                group.set_live().await;
            }
            tokio::select! {
                () = news => {}
                changed = direct.changed() => if changed.is_err() { return },
                changed = reach.changed() => if changed.is_err() { return },
                () = sleep(RELAY_LOG_PAUSE), if is_only_through_another => {
                    through_another(&group, &sink, &paths).await;
                }
            }
            continue;
        }
        let directory = registry.upgrade().and_then(|registry| registry.directory.clone());
        if let Err(error) = write(&group, &paths, directory.as_deref(), entries).await {
            if error.is_deleted() {
                sink.failed(error);
                continue;
            }
            tracing::warn!(%error, "cannot store log entries");
            if matches!(error, GatewayError::Storage(_)) {
                suspend_until_writable(&group).await;
                begin_again(&group, &sink);
                followed.request_resend();
            } else {
                if !error.is_unreached() {
                    metrics::log_mismatch();
                }
                followed.distrust();
                begin_again(&group, &sink);
            }
            sleep(DUTY_PAUSE).await;
        }
    }
}

/// Sends the group's clients to other gateways for as long as nothing can be stored, and so nothing delivered.
async fn suspend_until_writable(group: &Group) {
    if group.rows.store().write_failure().is_none() {
        return;
    }
    let message = "this gateway cannot write to its disk; use another gateway, or try again";
    let refused = concordat_proto::convert::refused(pb::Reason::NoQuorum, message, []);
    *group.failed.lock() = Some(GatewayError::Refused(refused));
    group.changed.send_replace(());
    group.rows.store().writable().await;
    *group.failed.lock() = None;
}

/// Without a node that is in touch with a quorum the log is asked of a gateway that knows one.
async fn through_another(group: &Arc<Group>, sink: &Sink, paths: &Paths) {
    if paths.is_direct(group.shard) || !paths.relay.reaches_quorum(group.shard) {
        return;
    }
    let Ok(after) = group.log_seq() else { return };
    let Ok(page) = paths.relay.fetch_log(group.shard, &group.id, after).await else { return };
    let more = page.more;
    let Ok(entries) = with_bodies(page) else { return };
    if let Some(StoredEntry { entry: last, .. }) = entries.last() {
        if let Err(error) = group.append(&entries).await {
            tracing::warn!(%error, "cannot store log entries received from another gateway");
            return;
        }
        sink.pass(last.seq, last.chain_hash.clone());
    }
    if !more {
        group.set_live().await;
    }
}

fn begin_again(group: &Group, sink: &Sink) {
    if let Ok(head) = group.rows.head() {
        let seq = head.map_or(0, |head| head.seq);
        let chain = head.map(|head| head.chain.to_bytes()).unwrap_or_default();
        sink.inner.lock().restart(seq, chain);
    }
}

async fn write(
    group: &Arc<Group>,
    paths: &Paths,
    directory: Option<&Directory>,
    entries: Vec<pb::Entry>,
) -> Result<(), GatewayError> {
    let Some(line) = paths.cluster.resumable() else {
        return Ok(group.append(&with_named(group, paths, entries).await?).await?);
    };
    tokio::select! {
        biased;
        written = omitted::write(group, &line, directory, entries) => written,
        () = paths.until_only_another_reaches(group.shard) => Err(GatewayError::Unreachable("the log is being read through another gateway".into())),
    }
}

/// Entries after `seq`, at most `max`, and no more once they are beyond `bytes`: from the copy here, or from a node if that does not reach
/// back so far.
pub(crate) async fn read(
    group: &Group,
    paths: &Paths,
    seq: u64,
    max: usize,
    bytes: usize,
) -> Result<Vec<StoredEntry>, GatewayError> {
    match group.rows.entries(seq, max, bytes) {
        Err(StoreError::NotKept { .. }) => {}
        kept => return Ok(kept?),
    }
    let chain = match seq {
        0 => ChainHash::START,
        _ => group.rows.record(seq)?.map_or(ChainHash::START, |record| record.chain),
    };
    let cursor = CanonicalCursor::new(seq, Some(chain));
    let max = u32::try_from(max).unwrap_or(u32::MAX).min(READ_PAGE_MAX);
    let page = paths.cluster.reader.page(&group.id, cursor, max, false).await?;
    let entries = with_named(group, paths, page.entries).await?;
    if entries.is_empty() {
        return Err(GatewayError::Unreachable("the queried node is behind".into()));
    }
    // What is shown here was checked when it was copied: it must be the same.
    let mut verifier = ChainVerifier::after(seq, chain, None);
    for stored in &entries {
        let entry = LogEntry::try_from(stored.entry.clone()).map_err(GatewayError::bad_wire)?;
        verifier.push_item(&entry).map_err(|error| {
            metrics::log_mismatch();
            GatewayError::LogMismatch(error.to_string())
        })?;
    }
    Ok(entries)
}

/// Each entry with those that it names.
async fn with_named(
    group: &Group,
    paths: &Paths,
    entries: Vec<pb::Entry>,
) -> Result<Vec<StoredEntry>, GatewayError> {
    let mut stored = Vec::with_capacity(entries.len());
    for entry in entries {
        let names = super::peers::named(&entry)?;
        let bodies = if names.is_empty() {
            Vec::new()
        } else {
            let bodies = paths.cluster.reader.branch_entries(&group.id, &names).await?;
            let mut by_id: BTreeMap<_, _> = bodies
                .into_iter()
                .filter_map(|body| Some((BranchEntry::try_from(body.clone()).ok()?.id(), body)))
                .collect();
            names.iter().filter_map(|id| by_id.remove(id)).collect()
        };
        stored.push(StoredEntry { entry, bodies });
    }
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_from_a_node_is_kept_if_another_gateway_supplies_only_earlier_ones() {
        let sink =
            Sink { group: GroupId::new("group").unwrap(), inner: Mutex::default(), news: Notify::new() };
        let deliver = |seqs: std::ops::RangeInclusive<u64>| {
            sink.entries(seqs.map(|seq| pb::Entry { seq, ..Default::default() }).collect(), None).unwrap()
        };
        assert!(deliver(1..=3));
        sink.pass(2, Bytes::new());
        assert_eq!(sink.take().last().map(|entry| entry.seq), Some(3));
        sink.pass(5, Bytes::new());
        assert!(deliver(4..=6));
        assert_eq!(Vec::from_iter(sink.take().iter().map(|entry| entry.seq)), [6]);
    }
}

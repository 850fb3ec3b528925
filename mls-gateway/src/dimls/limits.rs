//! The bounds of DiMLS groups, each with its unit.

use std::time::Duration;

/// DGroups that one gateway keeps. Beyond that new ones are refused.
pub(crate) const DGROUPS_MAX: u64 = 100_000;
/// Those of them that one client has created.
pub(crate) const CLIENT_DGROUPS_MAX: u64 = 1000;
/// Those of them whose creator is not known: as many as a gateway keeps that does not record creators.
pub(crate) const UNATTRIBUTED_DGROUPS_MAX: u64 = 10_000;
/// Items of one client that cannot be dropped, in bytes, and at most a quarter of all that is kept: the newest of each of its streams,
/// and those that wait for earlier ones.
pub(crate) const CLIENT_PINNED_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// An encoded setup, in bytes.
pub(crate) const SETUP_BYTES_MAX: usize = 64 * 1024;
/// What one stream may take up, in bytes of its items, unless configured otherwise. Beyond that its oldest items are dropped.
pub const STREAM_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// What all streams together may take up, in bytes, unless configured otherwise. Beyond that the client that has most loses the oldest
/// items of its largest stream.
pub const TOTAL_BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// What an item counts for beside its messages, in bytes.
pub(crate) const ITEM_OVERHEAD_BYTES: u64 = 256;
/// Items in front of which others are missing that are kept of one stream.
pub(crate) const AHEAD_MAX: u64 = 1024;
/// Items read from the disk at once.
pub(crate) const PAGE_ITEMS: usize = 256;
/// Bytes of items read from the disk at once, unless one item is larger.
pub(crate) const PAGE_BYTES: usize = 256 * 1024;
/// Items stored in one transaction.
pub(crate) const STORE_BATCH_ITEMS: usize = 256;
/// Bytes of items stored in one transaction, unless one item is larger.
pub(crate) const STORE_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Answers that wait for a slow gateway.
pub(crate) const EVENTS_MAX: usize = 16;
/// Items that go to watching gateways with the news of them. What has been pushed out by later ones is fetched.
pub(crate) const RECENT_ITEMS: usize = 256;
/// Bytes of those.
pub(crate) const RECENT_BYTES: usize = 1024 * 1024;
/// States of streams in one answer to a watcher.
pub(crate) const WATCH_PAGE: usize = 1000;
/// DGroups in one answer to a watcher: the largest setups fit into a message.
pub(crate) const WATCH_PAGE_DGROUPS: usize = 100;
/// Ranges in one fetch.
pub(crate) const RANGES_MAX: usize = 1000;
/// DGroups in one answer to a client.
pub(crate) const LISTED_MAX: usize = 1000;
/// Bytes of their setups: gRPC clients take 4 MiB by default.
pub(crate) const LISTED_BYTES_MAX: usize = 4 * 1024 * 1024 - 8 * LISTED_MAX;
/// Other gateways that one gateway pulls from.
pub(crate) const PEERS_MAX: usize = 256;
/// Shortest and longest pause before a lost link is tried again.
pub(crate) const LINK_PAUSE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(1);
/// How long a fetch may give nothing before the link counts as lost.
pub(crate) const FETCH_SILENCE: Duration = Duration::from_secs(10);
/// How long items that one gateway has dropped are waited for, in case another one still has them.
pub const DROPPED_TIMEOUT: Duration = Duration::from_secs(60 * 60);

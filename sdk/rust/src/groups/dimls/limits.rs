//! The limits of a DiMLS session.

/// Maximum members of a DGroup. Every member stores one Send Group per member.
pub const MAX_MEMBERS: usize = group_log::limits::MAX_DGROUP_MEMBERS;

/// Maximum items buffered per member while they wait for an earlier item or a PSK. Items that do not fit are
/// fetched again from the cursor.
pub const WAITING_ITEMS: usize = 512;

/// Maximum total size of those buffered items, in bytes.
pub const WAITING_BYTES: usize = 8 * 1024 * 1024;

/// Maximum PSKs kept per Send Group for future commits; the oldest are deleted first. A Send Group can
/// therefore advance this many epochs while a commit that imports one of them is in transit.
pub const PSKS_KEPT: usize = 512;

/// How long a member's next item may wait for a PSK, in milliseconds. After that, the member's Send Group
/// counts as lost until its owner replaces this member's leaf.
pub const WAIT_MS: u64 = 24 * 60 * 60 * 1000;

/// Maximum own KeyPackages kept until every owner has used a newer one. The oldest are deleted first.
pub const GENERATIONS_KEPT: usize = 64;

/// Maximum own items that no gateway has confirmed yet.
pub const OUTBOX_ITEMS: usize = 4096;

/// Maximum size of an application message before encryption, in bytes.
pub const BODY_BYTES: usize = crate::limits::MAX_BODY_BYTES;

/// Maximum received messages kept. The oldest are deleted first.
pub const MESSAGES_KEPT: u64 = 100_000;

/// Maximum number of epochs that a restored state can be behind its own Send Group and still resynchronize.
pub const RESYNC_EPOCHS: u64 = 10_000;

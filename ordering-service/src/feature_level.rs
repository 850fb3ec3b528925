//! Feature levels: versions of the replicated rules.
//!
//! During a rolling upgrade, nodes of two versions apply the same commands and must reach the same state. So a version that decides
//! something differently keeps the old behaviour until the leader has heard from every member that it knows the new level, and has
//! written that to the log (`concordat.ordering.v1.UseRules`). The newest level is [`NEWEST_RULES`](crate::types::NEWEST_RULES).

/// KeyPackages are handed out only within their lifetime, and one of last resort is kept for each cipher suite.
pub(crate) const KEY_PACKAGE_LIFETIMES: u32 = 1;
/// Commits that no member can process are voided.
pub(crate) const VOIDS: u32 = 2;
/// A commit can end its group, and a create can come with a Welcome.
pub(crate) const ENDS_AND_BEGINS: u32 = 3;
/// Clients can be woken.
pub(crate) const WAKEUPS: u32 = 4;
/// Groups have a roster, a ReInit reserves its group id, and a full inbox drops the Welcomes of whoever sent the most.
pub(crate) const ROSTERS: u32 = 5;
/// Groups count against their creator's quota, and can be deleted.
pub(crate) const DELETIONS: u32 = 5;
/// The Welcome and the GroupInfo of a commit can lie beside its entry.
pub(crate) const ATTACHMENTS: u32 = 5;
/// Retention shortens the logs of DeMLS groups, too.
pub(crate) const DEMLS_RETENTION: u32 = 6;
/// An inbox that drops its oldest Welcomes notes where the rest begin.
pub(crate) const INBOX_START: u32 = 6;
/// People have accounts.
pub(crate) const PEOPLE: u32 = 6;
/// Gateways have leases, and marks have a time.
pub(crate) const SITES: u32 = 7;
/// Devices have generations, leaves have stamps, groups have participants, and accounts have records. A void counts people.
pub(crate) const MEMBERSHIP: u32 = 8;
/// Sites report the changes of accounts that they have accepted while cut off, and blocks have a time.
pub(crate) const OFFLINE_CHANGES: u32 = 9;
/// The directory has a catalogue of cells, and a data shard assigns the group ids with its tag.
pub(crate) const CELLS: u32 = 10;
/// A removal on a losing branch is owed only if the roles at the head permit it.
pub(crate) const PERMITTED_REMOVALS: u32 = 11;
/// A winning branch does not invite the clients whose addition the directory has refuted, or that the report leaves without a stamp.
pub(crate) const REFUTED_INVITATIONS: u32 = 11;
/// A person's own commit after the end of a stay does not accept the invitation to that stay.
pub(crate) const KEPT_INVITATIONS: u32 = 11;
/// A reported proposal to leave does not end a stay that began after its epoch.
pub(crate) const STALE_PROPOSALS: u32 = 11;
/// Shards move between cells, and cells can be retired. An older node would drop these fields of the catalogue.
pub(crate) const MOVES: u32 = 12;
/// The node serves `Peers.Repeat`. No replicated rule depends on that, so it is used with each peer that reports this level.
pub(crate) const REPEATS: u32 = 12;
/// Retention of an MLS group passes the newest checkpoint, and keeps only the commits that rebuild a ratchet tree.
pub(crate) const SPARED_COMMITS: u32 = 12;
/// A participant keeps the answers to earlier invitations.
pub(crate) const EARLIER_ANSWERS: u32 = 12;
/// A member of a DeMLS group may resync while removals are owed.
pub(crate) const RESYNCS_WHILE_OWED: u32 = 13;
/// A client is notified once for each group that it has not muted, and can register at APNs and FCM.
pub(crate) const PUSH_TOPICS: u32 = 14;
/// Any external commit to a DeMLS group may precede the owed removals.
pub(crate) const JOINS_WHILE_OWED: u32 = 15;
/// The directory stores which change of a site has retired a device.
pub(crate) const SITE_RETIREMENTS: u32 = 15;

//! The limits of the rules, with their units.
//!
//! The constants are part of the replicated rules: nodes with different values would disagree about what was
//! accepted. [`Limits`] lets a node apply stricter limits before it replicates a submission.

/// Maximum size of a transient message as sent, in bytes.
pub const MAX_TRANSIENT_BYTES: usize = 4096;
/// Maximum length of a group id, in bytes. The minimum is 1.
pub const MAX_GROUP_ID_BYTES: usize = 256;

/// Maximum length of a client id, in bytes. The minimum is 1.
pub const MAX_CLIENT_ID_BYTES: usize = 128;

/// Maximum length of a KeyPackageRef (RFC 9420 section 5.2), in bytes. The minimum is 1.
pub const MAX_KEY_PACKAGE_REF_BYTES: usize = 64;

/// Maximum length of a proposal or application message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 1024 * 1024;

/// Maximum combined size of a commit, its Welcome, its GroupInfo and its recipients, in bytes.
///
/// A command on the wire is at most 4 MiB; this leaves 64 KiB for the framing around the payload.
pub const MAX_COMMIT_BYTES: usize = 4 * 1024 * 1024 - 64 * 1024;

/// Maximum size of the GroupInfo that creates a group, in bytes.
pub const MAX_GROUP_INFO_BYTES: usize = MAX_COMMIT_BYTES;

/// Maximum number of recipients of one Welcome.
pub const MAX_WELCOME_RECIPIENTS: usize = 1024;
/// Maximum number of people in a site's replica of the directory.
pub const MAX_SITE_PEOPLE: usize = 20_000;
/// Maximum number of those people who are residents, that is, who use the site.
pub const MAX_SITE_RESIDENTS: usize = 5000;
/// Maximum number of pending Welcomes in that replica.
pub const MAX_SITE_WELCOMES: usize = 4096;
/// Maximum size of one device's last-resort KeyPackages in that replica, in bytes.
pub const MAX_SITE_LAST_RESORT_BYTES: usize = 16 * 1024;

/// The overhead counted per recipient in a commit's size, in addition to its two byte strings, in bytes.
pub const RECIPIENT_OVERHEAD_BYTES: usize = 16;

/// The highest epoch of a group. It is unreachable in practice, and far enough below 2^64 that epoch
/// arithmetic cannot overflow.
pub const MAX_EPOCH: u64 = 1 << 62;

/// The highest sequence number. See [`MAX_EPOCH`].
pub const MAX_SEQ: u64 = 1 << 62;

/// Highest value of [`Policy::past_epochs`](crate::Policy::past_epochs), in epochs.
pub const MAX_PAST_EPOCHS: u32 = 64;

/// The default of [`Policy::past_epochs`](crate::Policy::past_epochs), in epochs.
pub const DEFAULT_PAST_EPOCHS: u32 = 5;

/// Highest value of [`Policy::retain_hours`](crate::Policy::retain_hours), in hours: a century.
pub const MAX_RETAIN_HOURS: u32 = 876_000;

/// Shortest [`Turns::turn_ms`](crate::Turns::turn_ms), in milliseconds.
pub const MIN_TURN_MS: u32 = 10;

/// Longest [`Turns::turn_ms`](crate::Turns::turn_ms), in milliseconds: a day.
pub const MAX_TURN_MS: u32 = 24 * 60 * 60 * 1000;

/// Maximum number of clients in [`Turns::order`](crate::Turns::order).
pub const MAX_TURN_MEMBERS: usize = 1024;

/// How many turns ahead the rules search for a waiting client's turn. A client whose turn is further away
/// retries after this many turns.
pub const TURNS_AHEAD: u32 = 64;

/// The number of recent entries within which a resubmitted proposal, application message or policy change is
/// deduplicated. Commits, the create and the close are deduplicated forever.
pub const DEDUPE_WINDOW: u64 = 4096;

/// Maximum number of reports needed to void a commit, regardless of the group's size.
pub const MAX_REPORTERS: u32 = 256;

/// Maximum number of entries after a commit for it to remain voidable.
pub const MAX_VOIDED_ENTRIES: u64 = 1024;

/// Maximum number of members on a roster. A ratchet tree of this size would not fit into a commit.
pub const MAX_ROSTER_MEMBERS: u32 = 20_000;

/// Maximum number of join requests that a group can allow per epoch.
pub const MAX_JOIN_REQUESTS: u32 = 32;

/// Maximum number of proposals from external senders per epoch.
pub const MAX_EXTERNAL_PROPOSALS: u32 = 1024;

/// Maximum number of entries that one command prunes.
pub const MAX_PRUNED_AT_ONCE: u64 = 512;

/// Size limits for a submission, in bytes and items.
///
/// The replicated rules use [`Limits::REPLICATED`]. A node may be configured with lower limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a proposal or application message, in bytes.
    pub message_bytes: usize,
    /// Maximum combined size of a commit, its Welcome, its GroupInfo and its recipients, in bytes.
    pub commit_bytes: usize,
    /// Maximum size of the GroupInfo that creates a group, in bytes.
    pub group_info_bytes: usize,
    /// Maximum number of recipients of one Welcome.
    pub welcome_recipients: usize,
}

impl Limits {
    /// The limits that every node applies.
    pub const REPLICATED: Limits = Limits {
        message_bytes: MAX_MESSAGE_BYTES,
        commit_bytes: MAX_COMMIT_BYTES,
        group_info_bytes: MAX_GROUP_INFO_BYTES,
        welcome_recipients: MAX_WELCOME_RECIPIENTS,
    };

    /// Returns these limits, capped at [`Limits::REPLICATED`].
    #[must_use]
    pub fn capped(self) -> Limits {
        let top = Limits::REPLICATED;
        Limits {
            message_bytes: self.message_bytes.min(top.message_bytes),
            commit_bytes: self.commit_bytes.min(top.commit_bytes),
            group_info_bytes: self.group_info_bytes.min(top.group_info_bytes),
            welcome_recipients: self.welcome_recipients.min(top.welcome_recipients),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits::REPLICATED
    }
}

/// Maximum number of gateways registered for one group.
pub const MAX_GATEWAYS: usize = 64;

/// Maximum number of entries waiting for a collection to close. Further reports are rejected; the gateway
/// keeps its entries and reports them again after the close.
pub const MAX_CANDIDATES: usize = 65_536;

/// Maximum number of entries in one report. A longer branch takes several reports.
pub const MAX_REPORT_ENTRIES: usize = 1024;

/// Maximum size of one report's entries, as counted by [`BranchEntry::size`](crate::fork::BranchEntry::size).
/// A single larger entry is reported alone. This leaves room for the framing in a command of at most 4 MiB.
pub const MAX_REPORT_BYTES: usize = MAX_COMMIT_BYTES;

/// The overhead counted per branch entry for its parent, author and framing, in bytes.
pub const BRANCH_ENTRY_OVERHEAD_BYTES: usize = 256;

/// The size counted per leaf in commit facts, for its id and framing, in bytes.
pub const LEAF_BYTES: usize = 34;

/// Maximum number of ids in one [`Side`](crate::fork::Mark::Side) or [`Late`](crate::fork::Mark::Late) entry.
pub const MAX_MARK_IDS: usize = 1024;

/// Maximum number of leaves that one commit may add, and that it may remove.
pub const MAX_COMMIT_LEAVES: usize = 4096;

/// Maximum number of Side and Late entries tracked above the stable position. They are tracked only to decide
/// when advancing that position is worthwhile.
pub const MAX_PENDING_MARKS: usize = 1024;

/// Maximum number of entries per group in a gateway's branch store.
pub const MAX_BRANCH_ENTRIES: usize = MAX_CANDIDATES;

/// Maximum number of members of a DGroup. Every member stores one Send Group per member.
pub const MAX_DGROUP_MEMBERS: usize = 256;

/// Maximum number of cipher suites that a DGroup may allow.
pub const MAX_DGROUP_CIPHERSUITES: usize = 16;

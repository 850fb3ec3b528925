//! The first byte of each key, which says what kind of row it is. These values are stored, and must never change.
//!
//! | tag | key | value |
//! |---|---|---|
//! | 01 | | position: last applied log id, membership |
//! | 02 | | up to which log index payloads came with a snapshot |
//! | 03 | log index | nothing: no row refers to this log entry |
//! | 04 | log index | nothing: a report of branches that rows refer to, any number of them |
//! | 05 | log index | the log index of the command after which no row refers to this log entry any more |
//! | 10 | group | head, of now or of up to 16 entries ago |
//! | 11 | group, seq | where the payload is, record |
//! | 12 | group, epoch | the commit that ended the epoch, where records do not say it |
//! | 13 | group, entry id | seq of a recent entry |
//! | 14 | group | state of the branches of a DeMLS group |
//! | 15 | group, entry id | what a DeMLS group's log says about the entry |
//! | 16 | group, entry id | an entry that waits for the close of a collection |
//! | 17 | group, leaf | nothing: the leaf is a member at the head |
//! | 18 | group, entry id | log index and position in the report that brought the entry |
//! | 19 | group, seq | what the cluster itself wrote into the log, or what is kept of a deleted entry of a DeMLS group |
//! | 1a | group, place | the client at this place of the order in which members commit |
//! | 1b | group | what was pruned of the log |
//! | 1c | group, seq | who cannot process the commit |
//! | 1d | group | when it last went back to an earlier state |
//! | 1e | group | its roster |
//! | 1f | group, client | when the client was a member |
//! | 20 | client, position | a Welcome that waits |
//! | 21 | client | how many wait |
//! | 22 | client, group | nothing: the client came into the group |
//! | 23 | client, position | who sent the Welcome |
//! | 24 | group, client | since which entry the client is a member |
//! | 25 | group, leaf index | the stamp of a leaf of an MLS group |
//! | 26 | group | people who were banned by a commit that was voided |
//! | 27 | group, client or person | nothing: there may be a row 22 or 2d for it |
//! | 28 | group | the client against whose quota it counts |
//! | 29 | client | how many of its groups exist |
//! | 2a | group | nothing: the tombstone of a deleted group |
//! | 2b | group | the key of the next row of this deleted group to erase |
//! | 2c | group | the last epoch that began with the removal of a leaf |
//! | 2d | person, group | the person's stay in the group |
//! | 2e | group | the entries before the start of its log that are kept to rebuild a ratchet tree |
//! | 30 | group | the shard it lives in |
//! | 31 | group | the group whose ReInit names it |
//! | 40 | client | counts and numbers of its KeyPackages |
//! | 41 | client, number | a KeyPackage to be handed out once |
//! | 42 | client, reference | what became of a KeyPackage |
//! | 43 | client, claimer, claim id | the KeyPackage that a claim got |
//! | 44 | client, number | a claim, in order |
//! | 45 | client | the KeyPackages of last resort |
//! | 46 | client | its push subscriptions |
//! | 47 | time, client | a push notification that is due |
//! | 48 | digest of a person | the number of its restriction, and its account |
//! | 49 | number | a restriction |
//! | 4a | number | a departed device that data shards have yet to forget |
//! | 4b | | the last such number that was given, or that this data shard is through with |
//! | 4c | | how often rows were deleted that have to leave the disk |
//! | 4d | digest of a person | the log index of the last change in this shard that its devices have to know |
//! | 4e | digest of a person, key | the version and the value of an account record |
//! | 4f | digest of a person | how many records it has, and their bytes |
//! | 50 | group | the collection that is open |
//! | 51 | gateway, group | nothing: the gateway is registered for the group |
//! | 52 | gateway | when it was last seen |
//! | 53 | group | how many removals are owed |
//! | 54 | | when a leader last noted which gateways are there |
//! | 55 | group | nothing: something in the log of this DeMLS group is not stable yet |
//! | 56 | | the rules that hold, if they are not the first ones |
//! | 57 | gateway | the lease of a site |
//! | 58 | number | when the account of this departed device was erased |
//! | 59 | | the catalogue of cells |
//! | 5a | person | the devices that sites have retired |

pub(super) const POSITION: u8 = 0x01;
pub(super) const BASE: u8 = 0x02;
pub(super) const UNREFERENCED: u8 = 0x03;
pub(super) const REPORT: u8 = 0x04;
pub(super) const DROPPED: u8 = 0x05;
pub(super) const HEAD: u8 = 0x10;
pub(super) const RECORD: u8 = 0x11;
pub(super) const COMMIT: u8 = 0x12;
pub(super) const RECENT: u8 = 0x13;
pub(super) const FORK: u8 = 0x14;
pub(super) const RECORDED: u8 = 0x15;
pub(super) const CANDIDATE: u8 = 0x16;
pub(super) const MEMBER: u8 = 0x17;
pub(super) const REPORTED: u8 = 0x18;
pub(super) const MARK: u8 = 0x19;
pub(super) const TURN: u8 = 0x1a;
pub(super) const PRUNED: u8 = 0x1b;
pub(super) const REPORTS: u8 = 0x1c;
pub(super) const REOPENED: u8 = 0x1d;
pub(super) const ROSTER: u8 = 0x1e;
pub(super) const TENURE: u8 = 0x1f;
pub(super) const WELCOME: u8 = 0x20;
pub(super) const INBOX: u8 = 0x21;
pub(super) const JOINED: u8 = 0x22;
pub(super) const INVITER: u8 = 0x23;
pub(super) const SEAT: u8 = 0x24;
pub(super) const STAMP: u8 = 0x25;
pub(super) const HELD_BANS: u8 = 0x26;
pub(super) const PARTY: u8 = 0x27;
pub(super) const CREATOR: u8 = 0x28;
pub(super) const CREATED: u8 = 0x29;
pub(super) const TOMBSTONE: u8 = 0x2a;
pub(super) const ERASING: u8 = 0x2b;
pub(super) const REMOVAL_EPOCH: u8 = 0x2c;
pub(super) const PARTICIPANT: u8 = 0x2d;
pub(super) const SPARED: u8 = 0x2e;
pub(super) const SHARD_OF: u8 = 0x30;
pub(super) const PREDECESSOR: u8 = 0x31;
pub(super) const KEY_PACKAGES: u8 = 0x40;
pub(super) const KEY_PACKAGE: u8 = 0x41;
pub(super) const KEY_PACKAGE_REF: u8 = 0x42;
pub(super) const CLAIM: u8 = 0x43;
pub(super) const CLAIM_ORDER: u8 = 0x44;
pub(super) const LAST_RESORT: u8 = 0x45;
pub(super) const WAKEUPS: u8 = 0x46;
pub(super) const WAKEUP_DUE: u8 = 0x47;
pub(super) const ACCOUNT: u8 = 0x48;
pub(super) const RESTRICTION: u8 = 0x49;
pub(super) const DEPARTURE: u8 = 0x4a;
pub(super) const LAST_DEPARTURE: u8 = 0x4b;
pub(super) const ERASURES: u8 = 0x4c;
pub(super) const ACCOUNT_VERSION: u8 = 0x4d;
pub(super) const ACCOUNT_RECORD: u8 = 0x4e;
pub(super) const RECORD_USAGE: u8 = 0x4f;
pub(super) const OPEN: u8 = 0x50;
pub(super) const GROUP_OF: u8 = 0x51;
pub(super) const GATEWAY: u8 = 0x52;
pub(super) const OWED: u8 = 0x53;
pub(super) const NOTED: u8 = 0x54;
pub(super) const UNSTABLE: u8 = 0x55;
pub(super) const RULES: u8 = 0x56;
pub(super) const LEASE: u8 = 0x57;
pub(super) const ERASED: u8 = 0x58;
pub(super) const CATALOGUE: u8 = 0x59;
pub(super) const SITE_RETIREMENTS: u8 = 0x5a;

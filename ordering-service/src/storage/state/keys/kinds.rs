//! Classifies keys for code that scans all rows, such as snapshots.

use super::tags::*;
use crate::storage::wire::DecodeError;

/// What the key of a row says to those who walk over all rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowKind {
    /// Where the state stands: `RowKey::Position`, `RowKey::Base`, `RowKey::Unreferenced` and `RowKey::Dropped`. Meaningful on
    /// this node only.
    Local,
    /// `RowKey::Record`: refers to a row of the log, to one that a `RowKey::Report` refers to, or to none.
    Record,
    /// `RowKey::Report`: refers to a row of the log, by its key.
    Report,
    /// Everything else.
    Plain,
}

pub(crate) fn row_kind(key: &[u8]) -> Result<RowKind, DecodeError> {
    match key.first() {
        Some(&(POSITION | BASE | UNREFERENCED | DROPPED)) => Ok(RowKind::Local),
        Some(&RECORD) => Ok(RowKind::Record),
        Some(&REPORT) => Ok(RowKind::Report),
        Some(
            &(HEAD | COMMIT | RECENT | FORK | RECORDED | CANDIDATE | MEMBER | REPORTED | MARK | TURN
            | PRUNED | REPORTS | REOPENED | WELCOME | INBOX | JOINED | SHARD_OF | KEY_PACKAGES
            | KEY_PACKAGE | KEY_PACKAGE_REF | CLAIM | CLAIM_ORDER | LAST_RESORT | WAKEUPS | WAKEUP_DUE
            | OPEN | GROUP_OF | GATEWAY | OWED | NOTED | UNSTABLE | RULES | ROSTER | TENURE | SEAT
            | INVITER | PREDECESSOR | CREATOR | CREATED | TOMBSTONE | ERASING | ACCOUNT | RESTRICTION
            | DEPARTURE | LAST_DEPARTURE | ERASURES | LEASE | STAMP | HELD_BANS | PARTY | REMOVAL_EPOCH
            | PARTICIPANT | ACCOUNT_VERSION | ACCOUNT_RECORD | RECORD_USAGE | ERASED | CATALOGUE | SPARED
            | SITE_RETIREMENTS),
        ) => Ok(RowKind::Plain),
        Some(&got) => Err(DecodeError::Value { what: "row tag", got: got.into() }),
        None => Err(DecodeError::Short { what: "row tag", needed: 1, left: 0 }),
    }
}

/// Rows that there is one of for each thing that operators count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    Group,
    Entry,
    Client,
    Welcome,
}

/// What the row with this key stands for, if that is counted.
pub(crate) fn listed(key: &[u8]) -> Result<Option<Listed>, DecodeError> {
    row_kind(key)?;
    Ok(match key[0] {
        HEAD => Some(Listed::Group),
        RECORD => Some(Listed::Entry),
        KEY_PACKAGES => Some(Listed::Client),
        WELCOME => Some(Listed::Welcome),
        _ => None,
    })
}

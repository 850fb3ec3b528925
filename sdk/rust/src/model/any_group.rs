//! The id of a group of any kind.

use std::fmt;

use group_log::{GroupId, dimls::DgroupId};
use rusqlite::types::{FromSql, FromSqlError, FromSqlResult, Value, ValueRef};

/// Identifies a group of any kind. It is displayed in hex.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnyGroupId {
    /// A group with a log: of the kind `mls` or `demls`.
    Logged(GroupId),
    /// A group of the kind `dimls`.
    Dimls(DgroupId),
}

impl AnyGroupId {
    /// The bytes of the id. Two groups of different kinds can have the same.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            AnyGroupId::Logged(id) => id.as_bytes(),
            AnyGroupId::Dimls(id) => &id.0,
        }
    }

    /// Anybody can create a group with a log under the id of a DiMLS group. One is stored as a blob and the other as text, so their rows
    /// never mix.
    pub(crate) fn key(&self) -> Value {
        match self {
            AnyGroupId::Logged(id) => Value::Blob(id.as_bytes().into()),
            AnyGroupId::Dimls(_) => Value::Text(self.to_string()),
        }
    }
}

impl From<&GroupId> for AnyGroupId {
    fn from(id: &GroupId) -> Self {
        AnyGroupId::Logged(id.clone())
    }
}

impl fmt::Display for AnyGroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex::encode(self.as_bytes()))
    }
}

impl FromSql for AnyGroupId {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let id = match value {
            ValueRef::Blob(id) => GroupId::new(id.to_vec()).ok().map(AnyGroupId::Logged),
            ValueRef::Text(id) => {
                hex::decode(id).ok().and_then(|id| DgroupId::from_slice(&id)).map(AnyGroupId::Dimls)
            }
            _ => None,
        };
        id.ok_or(FromSqlError::InvalidType)
    }
}

//! What a user has to learn of even if nobody listened to events when it happened.

use std::fmt;

use group_log::GroupId;
use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use super::{
    Store,
    uint::{Uint, signed},
};
use crate::{
    limits::MAX_NOTICES,
    model::{StoreError, hexed},
    text,
};

/// A change in who can read a group, or in what this client has read of it. A notice is stored together with
/// the resulting state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Notice {
    /// A known client id has a leaf with a different signature key. This is either a new device or someone
    /// else who can authenticate as that id.
    KeyChanged {
        /// The identity in the leaf's credential. May be this client's own.
        #[serde(with = "hexed")]
        member: Vec<u8>,
        /// The new signature key.
        #[serde(with = "hexed")]
        signature_key: Vec<u8>,
    },
    /// This client resynced and will never receive these entries. Or the entry `first` records its removal on a
    /// branch, which may not count, and it cannot read the messages that have followed there.
    EntriesMissed {
        /// The sequence number of the first missed entry.
        first: u64,
        /// The sequence number of the last missed entry.
        last: u64,
    },
    /// The group's policy now makes this client keep old keys longer, which weakens forward secrecy. The
    /// policy is not signed by any member.
    KeysKeptLonger {
        /// The number of past epochs whose keys are now kept.
        past_epochs: u32,
    },
    /// This client deleted its keys for the group because the group was closed or deleted. Neither action is
    /// signed by any member.
    Closed {
        /// The client that closed the group, according to the gateway. Empty if the group was deleted.
        #[serde(with = "hexed")]
        by: Vec<u8>,
    },
    /// An existing member has a new device in the group.
    NewDevice {
        /// The device's client id.
        #[serde(with = "hexed")]
        member: Vec<u8>,
    },
    /// Another member changed the roles or their permissions.
    RolesChanged,
    /// The group name changed.
    Renamed {
        /// The member from whom this client received the name.
        #[serde(with = "hexed")]
        by: Vec<u8>,
        /// The new name.
        name: String,
    },
    /// A rename on a branch was reverted, because its author no longer had permission to rename the group
    /// when the log recorded it.
    NameReverted {
        /// The author of the reverted rename.
        #[serde(with = "hexed")]
        by: Vec<u8>,
        /// The restored name, or `None` if the group had no name.
        name: Option<String>,
    },
    /// The service accepted a commit that the roles forbid, which an honest gateway never does. The commit
    /// takes effect regardless.
    Overstepped {
        /// The committer.
        #[serde(with = "hexed")]
        by: Vec<u8>,
        /// The rule that the commit violates.
        reason: String,
    },
    /// A member without permission to remove others removed a device that the service reports as revoked or
    /// erased.
    RemovedAsGone {
        /// The committer.
        #[serde(with = "hexed")]
        by: Vec<u8>,
        /// The removed device.
        #[serde(with = "hexed")]
        member: Vec<u8>,
    },
    /// This client invited a device on a branch, and the device was also invited on the other side of the
    /// partition. The other invitation takes effect.
    InvitedTwice {
        /// The invited device.
        #[serde(with = "hexed")]
        member: Vec<u8>,
    },
    /// An invitation on a branch was withdrawn, because the invitee has since been removed, banned or
    /// revoked, or the inviter has lost permission to add members. The invitee receives this notice. So does
    /// the inviter, unless they get a [failed change](crate::FailedChange) instead.
    InvitationWithdrawn {
        /// The invited device. May be this client.
        #[serde(with = "hexed")]
        member: Vec<u8>,
    },
    /// The group was created at a disconnected site, and the cluster later rejected it. The group is closed.
    NotCreated {
        /// The reason given by the gateway.
        reason: String,
    },
    /// Another person's removal, ban or demotion on a branch does not count, because they had lost the
    /// permission or their device. Admins receive this notice. All members do if the device was revoked, or
    /// the group has no roles. A member also receives it when it stops waiting for a removal that only an
    /// evicted gateway has. `member` can then be a device. A person whose promotion does not count receives it too.
    ChangeRefused {
        /// The person who has made the change.
        #[serde(with = "hexed")]
        by: Vec<u8>,
        /// The person who is not removed, banned or demoted.
        #[serde(with = "hexed")]
        member: Vec<u8>,
    },
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::KeyChanged { member, signature_key } => write!(
                f,
                "{} has a new key, {}: either a new device, or someone else using that name",
                text::name(member),
                text::fingerprint(signature_key)
            ),
            Notice::EntriesMissed { first, last } => write!(
                f,
                "you missed entries {first} to {last}: you were away for too long, could not follow the group, or lack the keys of a partition's messages"
            ),
            Notice::KeysKeptLonger { past_epochs } => write!(
                f,
                "the group's policy now keeps the keys of {past_epochs} past epochs, so a stolen device reveals more messages"
            ),
            Notice::NewDevice { member } => write!(f, "{} is a new device of a member", text::name(member)),
            Notice::RolesChanged => f.write_str("the group's roles have changed"),
            Notice::Renamed { by, name } => {
                write!(f, "the group name is now {name:?} (received from {})", text::name(by))
            }
            Notice::NameReverted { by, name } => {
                write!(
                    f,
                    "the name that {} has given the group during a partition does not count, so it ",
                    text::name(by)
                )?;
                match name {
                    Some(name) => write!(f, "is called {name:?} again"),
                    None => f.write_str("is unnamed again"),
                }
            }
            Notice::Overstepped { by, reason } => write!(
                f,
                "the gateway accepted a change by {} that the group's roles forbid ({reason}): check the member list",
                text::name(by)
            ),
            Notice::RemovedAsGone { by, member } => write!(
                f,
                "{} removed {}, which the gateway reports as revoked or erased",
                text::name(by),
                text::name(member)
            ),
            Notice::InvitedTwice { member } => {
                write!(
                    f,
                    "{} was invited on both sides of a partition; only one invitation takes effect",
                    text::name(member)
                )
            }
            Notice::InvitationWithdrawn { member } => write!(
                f,
                "the invitation of {} during a partition was withdrawn, because of a change on the other side",
                text::name(member)
            ),
            Notice::ChangeRefused { by, member } => write!(
                f,
                "the removal or the change of the role of {} during a partition does not count, because {} had lost the permission or the \
                 device, or used a gateway that was evicted: make the change again if it is still wanted",
                text::name(member),
                text::name(by)
            ),
            Notice::NotCreated { reason } => {
                write!(
                    f,
                    "the group was created while its site was disconnected, and is closed because the cluster rejected it: {reason:?}"
                )
            }
            Notice::Closed { by } if by.is_empty() => {
                f.write_str("the gateway reports that the group was deleted; its local keys were deleted too")
            }
            Notice::Closed { by } => {
                write!(
                    f,
                    "the gateway reports that {} closed the group; its local keys were deleted",
                    text::name(by)
                )
            }
        }
    }
}

impl Store {
    /// The notices of a group, oldest first.
    pub(crate) fn notices(&self, group: &GroupId) -> Result<Vec<Notice>, StoreError> {
        Ok(self.notices_with_seq(group)?.into_iter().map(|(_, notice)| notice).collect())
    }

    /// The notices of a group, each with the last entry that was applied when it was stored.
    pub(crate) fn notices_with_seq(&self, group: &GroupId) -> Result<Vec<(u64, Notice)>, StoreError> {
        let mut query =
            self.db().prepare_cached("SELECT seq, notice FROM notices WHERE group_id = ?1 ORDER BY id")?;
        let rows = query
            .query_map([group.as_bytes()], |row| Ok((row.get::<_, Uint>(0)?.0, row.get::<_, Vec<u8>>(1)?)))?;
        rows.map(|row| {
            let (seq, notice) = row?;
            Ok((seq, decode(&notice)?))
        })
        .collect()
    }

    /// The notices that [`take_new_notices`](Self::take_new_notices) has not returned yet, oldest first, each with its entry.
    pub(crate) fn new_notices(&self) -> Result<Vec<(GroupId, u64, Notice)>, StoreError> {
        let mut query =
            self.db().prepare_cached("SELECT group_id, seq, notice FROM notices WHERE is_new ORDER BY id")?;
        let rows = query.query_map([], |row| {
            Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, Uint>(1)?.0, row.get::<_, Vec<u8>>(2)?))
        })?;
        // One that cannot be decoded must not hide those of other groups.
        let decode = |(group, seq, notice): (Vec<u8>, u64, Vec<u8>)| {
            Some((GroupId::new(group).ok()?, seq, decode(&notice).ok()?))
        };
        Ok(rows.filter_map(|row| row.map(decode).transpose()).collect::<Result<_, _>>()?)
    }

    /// The notices of all groups that this has not returned before, oldest first.
    pub(crate) fn take_new_notices(&mut self) -> Result<Vec<(GroupId, Notice)>, StoreError> {
        let new = self.new_notices()?;
        if !new.is_empty() {
            self.transaction(|tx| {
                Ok::<_, StoreError>(tx.execute("UPDATE notices SET is_new = 0 WHERE is_new", [])?)
            })?;
        }
        Ok(new.into_iter().map(|(group, _, notice)| (group, notice)).collect())
    }
}

fn decode(bytes: &[u8]) -> Result<Notice, StoreError> {
    serde_json::from_slice(bytes).map_err(|e| StoreError::damaged("a notice", e))
}

/// Adds a notice, and deletes the oldest beyond the bound.
pub(crate) fn write(db: &Connection, group: &GroupId, notice: &Notice, seq: u64) -> Result<(), StoreError> {
    let notice = serde_json::to_vec(notice).map_err(|e| StoreError::damaged("a notice", e))?;
    db.execute(
        "INSERT INTO notices (group_id, notice, seq) VALUES (?1, ?2, ?3)",
        params![group.as_bytes(), notice, signed(seq)?],
    )?;
    // A long partition can bring thousands of missed entries, which must not displace a change of keys.
    db.execute(
        "DELETE FROM notices WHERE id IN (SELECT id FROM notices WHERE group_id = ?1
         ORDER BY id < ?3 AND instr(notice, ?4) = 1, id DESC LIMIT -1 OFFSET ?2)",
        params![group.as_bytes(), MAX_NOTICES, db.last_insert_rowid(), &br#"{"EntriesMissed""#[..]],
    )?;
    Ok(())
}

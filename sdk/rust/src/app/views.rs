//! Data that each language presents in a form of its own.

use bytes::Bytes;
use group_log::roles::{Right, Role, Roles};
use serde::Serialize;

use super::{GroupKind, GroupStatus, QueuedChange};
use crate::{LeftReason, Status, WaitingChange, WaitingState, store::GroupRecord, text::name};

/// A group as this client has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct GroupState {
    /// Its id, in hex.
    pub id: String,
    /// Its kind.
    pub kind: GroupKind,
    /// The name of its cipher suite, which is that of this device.
    pub cipher_suite: String,
    /// Whether this client is a member.
    pub status: GroupStatus,
    /// The MLS epoch. In a DiMLS group, that of this client's own Send Group.
    pub epoch: u64,
    /// The number of the last entry that was applied.
    pub seq: u64,
    /// The id of the group that succeeds this one.
    pub next: Option<String>,
    /// The client ids of the members, sorted. In a DiMLS group, those who can read this client's next message.
    pub members: Vec<String>,
    /// Equal at all members that agree on the epoch (RFC 9420 section 8.7). Empty in a DiMLS group.
    pub authenticator: Bytes,
    /// The new signature keys that have appeared under known client ids, oldest first.
    pub key_changes: Vec<KeyChange>,
    /// The name that the members share.
    pub name: Option<String>,
    /// The roles, if the group has any and this client is a member.
    pub roles: Option<GroupRoles>,
    /// The client id of the member who has invited this client.
    pub inviter: Option<String>,
    /// The other person, if this is a direct conversation.
    pub peer: Option<String>,
    /// Whether the user has never accepted the invitation.
    pub is_unaccepted: bool,
    /// Whether the invitation still waits for an answer.
    pub is_invitation: bool,
    /// Whether this state was reached without a quorum, or the log has yet to carry out the removal that `status` shows.
    pub is_provisional: bool,
    /// How many items wait in the outbox.
    pub outbox: u64,
}

/// Who may do what in a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct GroupRoles {
    /// The people who have all permissions.
    pub admins: Vec<String>,
    /// The people who cannot be added.
    pub banned: Vec<String>,
    /// The permissions of the other members.
    #[cfg_attr(test, ts(type = r#"Array<"add" | "remove" | "policy" | "close" | "roles">"#))]
    pub member_rights: Vec<&'static str>,
}

/// A new signature key under a known client id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct KeyChange {
    /// The client id, which may be this client's own.
    pub member: String,
    /// The new key.
    pub signature_key: Bytes,
    /// The entry from which this client has learnt of it.
    pub seq: u64,
}

/// A device of this client's person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Device {
    /// Its client id, such as `ann;device=phone`.
    pub id: String,
    /// Its name, such as `phone`, unless it is the person's unnamed device.
    pub name: Option<String>,
    /// Whether it is this client.
    pub is_this: bool,
    /// When it was last active, in milliseconds since 1970, or 0 if that is unknown.
    pub seen_at: u64,
}

/// A message in the outbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct QueuedMessage {
    /// Its number in the outbox, which `cancel` takes.
    pub id: u64,
    /// The bytes that will be sent.
    pub data: Bytes,
    /// The text of a post, or the bytes of a plain message as UTF-8.
    pub text: String,
    /// `submitted` if a gateway may have it, so that it cannot be cancelled.
    #[cfg_attr(test, ts(type = r#""queued" | "submitted""#))]
    pub state: &'static str,
}

pub(super) fn queue_state(is_submitted: bool) -> &'static str {
    if is_submitted { "submitted" } else { "queued" }
}

impl From<Roles> for GroupRoles {
    fn from(roles: Roles) -> Self {
        GroupRoles {
            admins: roles.holders(Role::Admin).map(name).collect(),
            banned: roles.holders(Role::Banned).map(name).collect(),
            member_rights: roles.member_rights.iter().map(Right::name).collect(),
        }
    }
}

impl From<WaitingChange> for QueuedChange {
    fn from(change: WaitingChange) -> Self {
        QueuedChange {
            group_id: change.group.map(hex::encode),
            id: change.id,
            kind: change.kind.as_str().into(),
            subject: change.subject,
            state: queue_state(change.state != WaitingState::Queued).into(),
        }
    }
}

impl std::fmt::Display for QueuedChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.kind)?;
        if self.subject.is_empty() { Ok(()) } else { write!(f, " {}", self.subject) }
    }
}

impl GroupStatus {
    pub(super) fn of(record: &GroupRecord) -> Self {
        match record.exclusion() {
            Some(reason) => (&Status::Left(reason.clone())).into(),
            None if record.is_unknown_to_gateway() => Self::Joining,
            None => (&record.shown_status()).into(),
        }
    }

    /// A revoked device cannot read the commits that remove it.
    pub(super) fn unless_revoked(self, client: &crate::Client) -> Self {
        match self {
            Self::Member | Self::Joining if client.is_revoked() => Self::Removed,
            status => status,
        }
    }
}

impl From<&Status> for GroupStatus {
    fn from(status: &Status) -> Self {
        match status {
            Status::Active | Status::Stuck { .. } => GroupStatus::Member,
            Status::Joining | Status::Waiting => GroupStatus::Joining,
            Status::Left(LeftReason::Left) => GroupStatus::Left,
            Status::Left(LeftReason::Removed { .. } | LeftReason::RemovedUnseen) => GroupStatus::Removed,
            Status::Left(LeftReason::NeverJoined) => GroupStatus::Refused,
            Status::Closed => GroupStatus::Closed,
        }
    }
}

impl From<crate::GroupKind> for GroupKind {
    fn from(kind: crate::GroupKind) -> Self {
        match kind {
            crate::GroupKind::Mls => GroupKind::Mls,
            crate::GroupKind::Demls => GroupKind::Demls,
            crate::GroupKind::Dimls => GroupKind::Dimls,
        }
    }
}

impl From<GroupKind> for crate::GroupKind {
    fn from(kind: GroupKind) -> Self {
        match kind {
            GroupKind::Mls => crate::GroupKind::Mls,
            GroupKind::Demls => crate::GroupKind::Demls,
            GroupKind::Dimls => crate::GroupKind::Dimls,
        }
    }
}

//! People, their devices and their roles, and messages that are not in a log.

use std::sync::Arc;

use mls_client::{ClientId, Rights};

use crate::{group::Group, open::name_of};

/// A device of this client's person.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct Device {
    /// Its client id, such as `ann;device=phone`.
    pub id: String,
    /// Its name, such as `phone`. Nothing for the one whose id is its person's.
    pub name: Option<String>,
    /// When it last published KeyPackages or changed the account, in seconds since 1970; 0 if that is not known.
    pub seen_at: u64,
    /// It is this client.
    pub is_this: bool,
}

/// A group that this client was added to, and that its user has neither accepted nor declined.
#[derive(uniffi::Record)]
pub struct Invitation {
    /// The group.
    pub group: Arc<Group>,
    /// The member who has signed it, if one has.
    pub inviter: Option<String>,
}

/// What a person is to a group with roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, uniffi::Enum)]
pub enum Role {
    /// May do everything.
    Admin,
    /// Has the group's `member_rights`.
    Member,
    /// Is removed, and nobody can add it.
    Banned,
}

/// Something that a role may do. Everybody may talk, renew its keys, leave, and add and remove its own devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, uniffi::Enum)]
pub enum Right {
    /// Add people.
    Add,
    /// Remove people who are no admins.
    Remove,
    /// Change the policy and the shared name.
    SetPolicy,
    /// Close or delete the group.
    Close,
    /// Give roles and rights, ban, and remove admins.
    GiveRoles,
}

/// Rights for members who are no admins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, uniffi::Enum)]
pub enum Preset {
    /// None.
    AdminsOnly,
    /// Add, remove, and change the policy and the name.
    Everybody,
}

/// Who may do what in a group.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct Roles {
    /// The people who may do everything.
    pub admins: Vec<String>,
    /// The people whom nobody can add.
    pub banned: Vec<String>,
    /// What the others may do.
    pub member_rights: Vec<Right>,
}

/// An own message that is not in the log yet.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct WaitingMessage {
    /// What `queue` has returned, and `cancel` takes.
    pub id: u64,
    /// What is said.
    pub data: Vec<u8>,
    /// `data` as text.
    pub text: String,
    /// A gateway may have it, so it cannot be cancelled.
    pub is_submitted: bool,
}

/// A change that is stored and not done yet.
#[derive(uniffi::Record)]
pub struct WaitingChange {
    /// Its group. Absent if it changes the account.
    pub group: Option<Arc<Group>>,
    /// Identifies the call within its group. A call that names several people has one change for each.
    pub id: u64,
    /// `create`, `invite`, `remove`, `ban`, `role`, `rights`, `update`, `rename`, `leave`, `block`, `unblock` or `revoke`.
    pub kind: String,
    /// The person or device, the group's new name, or empty.
    pub subject: String,
    /// A gateway may have it, so it cannot be cancelled.
    pub is_submitted: bool,
}

/// A message that is stored nowhere, such as "is typing".
#[derive(uniffi::Record)]
pub struct TransientMessage {
    /// The group.
    pub group: Arc<Group>,
    /// The device that has signed it.
    pub sender: String,
    /// Whose device that is.
    pub person: String,
    /// What was said.
    pub data: Vec<u8>,
    /// `data` as text.
    pub text: String,
}

/// The person in a client id, and the name of the device.
pub(crate) fn split(id: &[u8]) -> (String, Option<String>) {
    match ClientId::new(id.to_vec()) {
        Ok(id) => (name_of(id.person().as_bytes()), id.device().map(str::to_owned)),
        Err(_) => (name_of(id), None),
    }
}

impl From<Role> for mls_client::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Admin => Self::Admin,
            Role::Member => Self::Member,
            Role::Banned => Self::Banned,
        }
    }
}

impl From<Right> for mls_client::Right {
    fn from(right: Right) -> Self {
        match right {
            Right::Add => Self::Add,
            Right::Remove => Self::Remove,
            Right::SetPolicy => Self::SetPolicy,
            Right::Close => Self::Close,
            Right::GiveRoles => Self::GiveRoles,
        }
    }
}

impl From<Preset> for Rights {
    fn from(preset: Preset) -> Self {
        match preset {
            Preset::AdminsOnly => Rights::ADMINS_ONLY,
            Preset::Everybody => Rights::EVERYBODY,
        }
    }
}

impl From<mls_client::Roles> for Roles {
    fn from(roles: mls_client::Roles) -> Self {
        let holders = |role: Role| roles.holders(role.into()).map(name_of).collect();
        let all = [Right::Add, Right::Remove, Right::SetPolicy, Right::Close, Right::GiveRoles];
        Roles {
            admins: holders(Role::Admin),
            banned: holders(Role::Banned),
            member_rights: all.into_iter().filter(|right| roles.member_rights.has((*right).into())).collect(),
        }
    }
}

impl From<mls_client::WaitingMessage> for WaitingMessage {
    fn from(message: mls_client::WaitingMessage) -> Self {
        WaitingMessage {
            id: message.id,
            text: String::from_utf8_lossy(&message.body).into_owned(),
            is_submitted: !matches!(message.state, mls_client::WaitingState::Queued),
            data: message.body,
        }
    }
}

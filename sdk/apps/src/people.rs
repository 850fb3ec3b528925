//! People, their devices and their roles, and messages that are not in a log.

use std::sync::Arc;

use mls_client::{ClientId, Rights, Transient, app, text::name};

use crate::group::Group;

/// A device of this client's person.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct Device {
    /// Its client id, such as `ann;device=phone`.
    pub id: String,
    /// Its name, such as `phone`, unless it is the person's unnamed device.
    pub name: Option<String>,
    /// When it last published KeyPackages or changed the account, in seconds since 1970; 0 if that is not known.
    pub seen_at: u64,
    /// Whether it is this client.
    pub is_this: bool,
}

/// A group that this client was added to, and that its user has neither accepted nor declined.
#[derive(uniffi::Record)]
pub struct Invitation {
    /// The group.
    pub group: Arc<Group>,
    /// The member who has invited this client, if one has.
    pub inviter: Option<String>,
}

/// The role of a person in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, uniffi::Enum)]
pub enum Role {
    /// Has all permissions.
    Admin,
    /// Has the group's `member_rights`.
    Member,
    /// Is removed, and cannot be added.
    Banned,
}

/// A permission. Every member may send messages, replace their keys, leave, and add and remove their own devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, uniffi::Enum)]
pub enum Right {
    /// Add people.
    Add,
    /// Remove people who are not admins.
    Remove,
    /// Change the policy and the shared name.
    SetPolicy,
    /// Close or delete the group.
    Close,
    /// Give roles and permissions, ban, and remove admins.
    GiveRoles,
}

/// Permissions for members who are not admins.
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

/// A message in the outbox.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct WaitingMessage {
    /// What `queue` has returned, and `cancel` takes.
    pub id: u64,
    /// The bytes.
    pub data: Vec<u8>,
    /// `data` as text.
    pub text: String,
    /// Whether a gateway may have it, so that it cannot be cancelled.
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
    /// Whether a gateway may have it, so that it cannot be cancelled.
    pub is_submitted: bool,
}

/// A message that is not stored, such as a typing indicator.
#[derive(PartialEq, Eq, uniffi::Record)]
pub struct TransientMessage {
    /// The group.
    pub group: Arc<Group>,
    /// The client id of the device that has sent it.
    pub sender: String,
    /// The author.
    pub person: String,
    /// The bytes.
    pub data: Vec<u8>,
    /// `data` as text.
    pub text: String,
}

impl TransientMessage {
    pub(crate) fn new(group: Arc<Group>, Transient { sender, body, .. }: Transient) -> Self {
        let person =
            ClientId::new(sender.clone()).map_or_else(|_| name(&sender), |id| name(id.person().as_bytes()));
        TransientMessage {
            group,
            sender: name(&sender),
            person,
            text: String::from_utf8_lossy(&body).into(),
            data: body,
        }
    }
}

impl From<app::Device> for Device {
    fn from(app::Device { id, name, is_this, seen_at }: app::Device) -> Self {
        Device { id, name, seen_at: seen_at / 1000, is_this }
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
        let holders = |role: Role| roles.holders(role.into()).map(name).collect();
        let all = [Right::Add, Right::Remove, Right::SetPolicy, Right::Close, Right::GiveRoles];
        Roles {
            admins: holders(Role::Admin),
            banned: holders(Role::Banned),
            member_rights: all.into_iter().filter(|right| roles.member_rights.has((*right).into())).collect(),
        }
    }
}

impl From<app::QueuedMessage> for WaitingMessage {
    fn from(app::QueuedMessage { id, data, text, state }: app::QueuedMessage) -> Self {
        WaitingMessage { id, data: data.into(), text, is_submitted: state != "queued" }
    }
}

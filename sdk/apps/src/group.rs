//! A group of any kind.

use std::{
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use mls_client::{
    AnyGroupId,
    app::{self, App, Error, GroupKind, GroupStatus, MemberKey, MessageInfo},
};

use crate::{
    error::ConcordatError,
    event::Notice,
    open::Core,
    people::{Preset, Right, Role, Roles, WaitingMessage},
};

/// A group as this client has it.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct GroupState {
    /// Its kind.
    pub kind: GroupKind,
    /// Whether this client is a member.
    pub is_member: bool,
    /// The MLS epoch. In a DiMLS group, that of this client's own Send Group.
    pub epoch: u64,
    /// The client ids of the members. In a DiMLS group, those who can read this client's next message.
    pub members: Vec<String>,
    /// Whether this state of a DeMLS group was reached without a quorum, or the removal that the status shows is not final.
    pub is_provisional: bool,
    /// How many items wait in the outbox.
    pub waiting: u64,
    /// Equal at all members that agree on the epoch. Empty in a DiMLS group.
    pub authenticator: Vec<u8>,
}

/// A message as it has arrived, without later edits and reactions.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct ChatMessage {
    /// Its number on this device. It rises from message to message, with gaps.
    pub number: u64,
    /// The epoch in which it was sent.
    pub epoch: u64,
    /// The client id of the device that has sent it.
    pub sender: String,
    /// Whether this client's person is the author.
    pub is_own: bool,
    /// The bytes as they were sent. For a post, they are MIMI content.
    pub data: Vec<u8>,
    /// The text of a post, or the bytes of a plain message as UTF-8.
    pub text: String,
    /// Whether a gateway without a quorum has accepted it.
    pub is_provisional: bool,
    /// The author.
    #[uniffi(default = "")]
    pub person: String,
    /// The name of the sending device, if it has one.
    #[uniffi(default = None)]
    pub device: Option<String>,
    /// When the service accepted it, in milliseconds since 1970, once this client has read that in the log. A DiMLS group has no log.
    #[uniffi(default = None)]
    pub accepted_ms: Option<u64>,
    /// For a message of this device: the number that it had in the outbox.
    #[uniffi(default = None)]
    pub waiting_id: Option<u64>,
    /// Its id in the timeline. Some messages that an older version has stored have none.
    #[uniffi(default = None)]
    pub message_id: Option<String>,
}

/// A handle of a group. Two handles of the same group of the same client are equal.
#[derive(uniffi::Object)]
#[uniffi::export(Debug, Eq, Hash)]
pub struct Group {
    core: Arc<Core>,
    id: AnyGroupId,
}

impl Group {
    /// It does not keep `group`, which would keep the state file locked after the client has stopped.
    pub(crate) fn new(core: &Arc<Core>, group: &app::Group) -> Arc<Self> {
        Arc::new(Group { core: Arc::clone(core), id: group.id().clone() })
    }

    pub(crate) fn with_id(core: &Arc<Core>, id: &str) -> Result<Arc<Self>, ConcordatError> {
        Ok(Group::new(core, &core.app()?.group(id)?))
    }

    pub(crate) fn of(&self, app: &App) -> app::Group {
        app.handle(self.id.clone())
    }

    pub(crate) async fn run<T, F>(&self, call: impl FnOnce(app::Group) -> F) -> Result<T, ConcordatError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.core.run(|app| call(self.of(&app))).await
    }
}

#[uniffi::export]
impl Group {
    /// Its id, in hex.
    pub fn id(&self) -> String {
        self.id.to_string()
    }

    /// The name of its cipher suite, which is that of this device.
    pub fn cipher_suite(&self) -> Result<String, ConcordatError> {
        Ok(self.core.app()?.cipher_suite())
    }

    /// What this client knows of the group.
    pub async fn state(&self) -> Result<GroupState, ConcordatError> {
        self.run(async move |group| group.state().map(Into::into)).await
    }

    /// Adds people with all their devices. Those who can be added are, and the error is about the first of the others.
    pub async fn invite(&self, clients: Vec<String>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.invite_available(&clients).await).await
    }

    /// Removes people with all their devices, or single devices by their client ids.
    pub async fn remove(&self, clients: Vec<String>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.remove(&clients).await).await
    }

    /// Creates a DiMLS group with these other devices, and announces it in this one.
    pub async fn create_successor(&self, others: Vec<String>) -> Result<Arc<Group>, ConcordatError> {
        let core = Arc::clone(&self.core);
        self.run(async move |group| Ok(Group::new(&core, &group.create_successor(&others).await?))).await
    }

    /// The id of the group that succeeds this one, if a member has named one.
    pub async fn successor(&self) -> Result<Option<String>, ConcordatError> {
        self.run(async move |group| Ok(group.state()?.next)).await
    }

    /// Replaces this client's keys, which heals the group if they were stolen.
    pub async fn update(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.update().await).await
    }

    /// Asks the other members to remove this person with all devices. The last member closes the group.
    pub async fn leave(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.leave().await).await
    }

    /// Deletes the group at the service, for all members. Its creator may do that, and other members 30 days after it was closed. Its
    /// messages stay on this device until `forget`.
    pub async fn delete(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.delete().await).await
    }

    /// Deletes the group and its messages from this device. In an MLS or DeMLS group that works, call `leave` first.
    pub async fn forget(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.forget().await).await
    }

    /// Joins again by an external commit, for a member who cannot follow the log any more. It fails with `FOREIGN_STATE` if no known member
    /// has signed the state that the gateway offers, unless `trust_gateway` is set.
    #[uniffi::method(default(trust_gateway = false))]
    pub async fn rejoin(&self, trust_gateway: bool) -> Result<(), ConcordatError> {
        self.run(async move |group| group.rejoin(trust_gateway).await).await
    }

    /// Sends plain text, and returns when the service has accepted it. In a DiMLS group it returns when the text is stored. `post` sends a
    /// message that can be a reply, expire or carry files.
    pub async fn send(&self, text: String) -> Result<(), ConcordatError> {
        self.send_data(text.into_bytes()).await
    }

    /// Like `send`, with bytes.
    pub async fn send_data(&self, data: Vec<u8>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.send(data).await.map(drop)).await
    }

    /// Up to `most` messages after the one with the number `after`, in the order of their arrival. A DiMLS group lists only those of others.
    #[uniffi::method(default(after = 0, most = 100))]
    pub async fn messages(&self, after: u64, most: u32) -> Result<Vec<ChatMessage>, ConcordatError> {
        self.run(async move |group| group.messages(after, most as usize).map(convert)).await
    }

    /// The last `most` messages before the one with the number `before`, in the order of the log and as they were sent. `timeline` has them
    /// with their edits and reactions.
    #[uniffi::method(default(before = None, most = 50))]
    pub async fn page(&self, before: Option<u64>, most: u32) -> Result<Vec<ChatMessage>, ConcordatError> {
        self.run(async move |group| group.page(before, most as usize).map(convert)).await
    }

    /// Like `send_data`, without a push notification.
    pub async fn send_quietly(&self, data: Vec<u8>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.send_quietly(data).await.map(drop)).await
    }

    /// Sends bytes to the members who are online now, such as a typing indicator. They are not stored, and may be lost.
    pub async fn send_transient(&self, data: Vec<u8>) -> Result<(), ConcordatError> {
        self.run(async move |group| group.send_transient(&data).await).await
    }

    /// Puts bytes into the outbox, and returns their number there at once.
    #[uniffi::method(default(is_quiet = false))]
    pub async fn queue(&self, data: Vec<u8>, is_quiet: bool) -> Result<u64, ConcordatError> {
        self.run(async move |group| group.queue(data, is_quiet)).await
    }

    /// The messages in the outbox, oldest first.
    pub async fn waiting(&self) -> Result<Vec<WaitingMessage>, ConcordatError> {
        self.run(async move |group| group.waiting().map(convert)).await
    }

    /// Takes a message out of the outbox, unless it was submitted. Returns whether it did.
    pub async fn cancel(&self, id: u64) -> Result<bool, ConcordatError> {
        self.run(async move |group| group.cancel(id)).await
    }

    /// Waits until the outbox is empty.
    pub async fn flush(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.flush().await).await
    }

    /// The name that the members share. Any of them may have chosen it, so it does not identify the group.
    pub async fn name(&self) -> Result<Option<String>, ConcordatError> {
        self.run(async move |group| Ok(group.state()?.name)).await
    }

    /// Gives the group a name that all members share, and no server can read.
    pub async fn rename(&self, name: String) -> Result<(), ConcordatError> {
        self.run(async move |group| group.rename(&name).await).await
    }

    /// The roles. A group without any lets every member do everything.
    pub async fn roles(&self) -> Result<Option<Roles>, ConcordatError> {
        let id = self.id.clone();
        let roles = async move |app: App| match id {
            AnyGroupId::Logged(id) => Ok(app.client().roles(&id)?.map(Into::into)),
            AnyGroupId::Dimls(_) => Ok(None),
        };
        self.core.run(roles).await
    }

    /// Sets the permissions of members who are not admins. A group without roles gets this person as its admin. A call that the roles
    /// forbid fails as `Refused`.
    pub async fn set_preset(&self, preset: Preset) -> Result<(), ConcordatError> {
        self.run(async move |group| group.set_rights(preset.into()).await).await
    }

    /// Like `set_preset`, with single permissions.
    pub async fn set_member_rights(&self, rights: Vec<Right>) -> Result<(), ConcordatError> {
        self.run(async move |group| {
            group.set_rights(rights.into_iter().map(mls_client::Right::from).collect()).await
        })
        .await
    }

    /// Gives a person a role. A banned person is removed with all devices.
    pub async fn set_role(&self, person: String, role: Role) -> Result<(), ConcordatError> {
        self.run(async move |group| group.set_role(&person, role.into()).await).await
    }

    /// The member who has invited this client, if one has.
    pub async fn inviter(&self) -> Result<Option<String>, ConcordatError> {
        self.run(async move |group| Ok(group.state()?.inviter)).await
    }

    /// Accepts the invitation, for all of this person's devices.
    pub async fn accept(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.accept()).await
    }

    /// Declines the invitation: leaves the group with all devices, and deletes its messages.
    pub async fn decline(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.decline().await).await
    }

    /// The stored notices, oldest first: new keys and devices, new roles and names, and missed entries. A DiMLS group has none.
    pub async fn notices(&self) -> Result<Vec<Notice>, ConcordatError> {
        self.run(async move |group| group.notices().map(convert)).await
    }

    /// The signature keys of the other members of an MLS or DeMLS group.
    pub async fn keys(&self) -> Result<Vec<MemberKey>, ConcordatError> {
        self.run(async move |group| group.keys()).await
    }

    /// Whether all devices that a person has in this group are verified.
    pub async fn is_verified(&self, person: String) -> Result<bool, ConcordatError> {
        self.run(async move |group| group.is_verified(&person)).await
    }

    /// Reads everything that the service had accepted before the call.
    pub async fn sync(&self) -> Result<(), ConcordatError> {
        self.run(async move |group| group.sync().await).await
    }
}

pub(crate) fn convert<T>(all: Vec<impl Into<T>>) -> Vec<T> {
    all.into_iter().map(Into::into).collect()
}

impl PartialEq for Group {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && Arc::ptr_eq(&self.core, &other.core)
    }
}

impl Eq for Group {}

impl Hash for Group {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({})", self.id)
    }
}

impl From<app::GroupState> for GroupState {
    fn from(state: app::GroupState) -> Self {
        GroupState {
            kind: state.kind,
            is_member: state.status == GroupStatus::Member,
            epoch: state.epoch,
            members: state.members,
            is_provisional: state.is_provisional,
            waiting: state.outbox,
            authenticator: state.authenticator.into(),
        }
    }
}

impl From<MessageInfo> for ChatMessage {
    fn from(message: MessageInfo) -> Self {
        ChatMessage {
            number: message.seq,
            epoch: message.epoch,
            sender: message.sender,
            is_own: message.is_own,
            data: message.data.into(),
            text: message.text,
            is_provisional: message.is_provisional,
            person: message.person,
            device: message.device,
            accepted_ms: message.accepted_at,
            waiting_id: message.id,
            message_id: message.message_id,
        }
    }
}

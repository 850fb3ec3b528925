//! A group, whatever its kind.

use std::sync::Arc;

use mls_client::{
    ClientId, GroupId, GroupView, MessageId, Place, Rights, Status, StoredMessage,
    dimls::{DgroupId, DgroupMessage, View},
};

use crate::{
    error::ConcordatError,
    event::Notice,
    open::{Core, client_id, client_ids, name_of},
    people::{Preset, Right, Role, Roles, WaitingMessage, split},
};

/// What a group is, for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, uniffi::Enum)]
pub enum GroupKind {
    /// One agreed order. Without a quorum it stands still.
    Mls,
    /// One agreed order. Without a quorum it goes on in every part of the network, and comes together again.
    Demls,
    /// No order and no quorum: for networks that are never whole. Its members are named when it begins.
    Dimls,
}

/// A group as this client has it.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct GroupState {
    /// What it is.
    pub kind: GroupKind,
    /// Whether this client is in it.
    pub is_member: bool,
    /// The MLS epoch. In a DiMLS group that of this client's own Send Group.
    pub epoch: u64,
    /// Who is in it. In a DiMLS group, who reads what this client says from now on.
    pub members: Vec<String>,
    /// The state was reached without a quorum: it is decided later what becomes of it. DeMLS groups only.
    pub is_provisional: bool,
    /// Messages that wait to be sent.
    pub waiting: u64,
    /// Equal at all members that agree. Empty in a DiMLS group, where nobody has to.
    pub authenticator: Vec<u8>,
}

/// The signature key of another member.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct MemberKey {
    /// Whose.
    pub member: String,
    /// The key itself: what an app's own authentication service is asked about.
    pub signature_key: Vec<u8>,
    /// For people to compare.
    pub fingerprint: String,
    /// That member is shown the same for this client, if each of them has the other's real key.
    pub safety_number: String,
    /// It was verified, and no new key has appeared under its name since.
    pub is_verified: bool,
}

/// A message, decrypted.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct ChatMessage {
    /// Counts this client's messages of the group; with gaps.
    pub number: u64,
    /// The epoch it was sent in.
    pub epoch: u64,
    /// Who signed it.
    pub sender: String,
    /// It is from this client, or from another device of its person.
    pub is_own: bool,
    /// What was said.
    pub data: Vec<u8>,
    /// `data` as text.
    pub text: String,
    /// It was sent without a quorum, and its place is not decided yet. DeMLS groups only.
    pub is_provisional: bool,
    /// Whose device the sender is.
    #[uniffi(default = "")]
    pub person: String,
    /// The name of that device, if it has one.
    #[uniffi(default = None)]
    pub device: Option<String>,
    /// When the log accepted it, in milliseconds since 1970. An own or provisional message learns that later; DiMLS groups have no log.
    #[uniffi(default = None)]
    pub accepted_ms: Option<u64>,
    /// In `messages` and `page`, the id under which this client's own message has waited.
    #[uniffi(default = None)]
    pub waiting_id: Option<u64>,
    /// In hex, and the same at all members. Absent in DiMLS groups, and for some messages that an older version stored.
    #[uniffi(default = None)]
    pub message_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Id {
    Ordered(GroupId),
    Dimls(DgroupId),
}

/// A group of a client.
#[derive(uniffi::Object)]
pub struct Group {
    core: Arc<Core>,
    id: Id,
}

impl Group {
    pub(crate) fn new(core: &Arc<Core>, id: Id) -> Arc<Self> {
        Arc::new(Group { core: Arc::clone(core), id })
    }

    /// The id of a group that can be changed by commits of any member.
    fn ordered(&self) -> Result<GroupId, ConcordatError> {
        match &self.id {
            Id::Ordered(id) => Ok(id.clone()),
            Id::Dimls(_) => Err(ConcordatError::Invalid(
                "a DiMLS group keeps the members that it began with; begin a successor".into(),
            )),
        }
    }

    /// The id of a group that has a log.
    pub(crate) fn logged(&self) -> Result<GroupId, ConcordatError> {
        self.ordered().map_err(|_| ConcordatError::Invalid("only MLS and DeMLS groups can do this".into()))
    }

    async fn set_rights(&self, rights: Rights) -> Result<(), ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.set_member_rights(&id, rights).await?)).await
    }
}

#[uniffi::export]
impl Group {
    /// Its id, in hex.
    pub fn id(&self) -> String {
        match &self.id {
            Id::Ordered(id) => hex::encode(id.as_bytes()),
            Id::Dimls(id) => hex::encode(id.0),
        }
    }

    /// What this client knows of it.
    pub async fn state(&self) -> Result<GroupState, ConcordatError> {
        let id = self.id.clone();
        self.core
            .run(async move |open| match id {
                Id::Ordered(id) => Ok(ordered_state(open.client.group(&id)?)),
                Id::Dimls(id) => Ok(dimls_state(
                    open.dgroups.session(&id)?.with(|session| session.view()),
                    open.client.id(),
                )),
            })
            .await
    }

    /// Adds people, with all their devices. Those who can be added are, also if others cannot: the error is then about the first of those.
    pub async fn invite(&self, clients: Vec<String>) -> Result<(), ConcordatError> {
        let (id, clients) = (self.ordered()?, client_ids(&clients)?);
        self.core
            .run(async move |open| {
                open.client.invite(&id, &clients).await?;
                Ok(())
            })
            .await
    }

    /// Removes people with all their devices, or one device by its id.
    pub async fn remove(&self, clients: Vec<String>) -> Result<(), ConcordatError> {
        let (id, clients) = (self.ordered()?, client_ids(&clients)?);
        self.core
            .run(async move |open| {
                open.client.remove(&id, &clients).await?;
                Ok(())
            })
            .await
    }

    /// Begins a DiMLS group with these clients, and says in this one that it goes on there.
    pub async fn create_successor(&self, others: Vec<String>) -> Result<Arc<Group>, ConcordatError> {
        let Id::Dimls(old) = self.id else {
            return Err(ConcordatError::Invalid(
                "only a DiMLS group needs a successor; invite and remove".into(),
            ));
        };
        let others = client_ids(&others)?;
        let new =
            self.core.run(async move |open| Ok(open.dgroups.create_successor(&old, others).await?)).await?;
        Ok(Group::new(&self.core, Id::Dimls(new)))
    }

    /// The id of the group that follows this one, if a member has named one.
    pub async fn successor(&self) -> Result<Option<String>, ConcordatError> {
        let id = self.id.clone();
        self.core
            .run(async move |open| {
                Ok(match id {
                    Id::Ordered(id) => open.client.successor(&id)?.map(|next| hex::encode(next.as_bytes())),
                    Id::Dimls(id) => open
                        .dgroups
                        .session(&id)?
                        .with(|session| session.successor())
                        .map(|next| hex::encode(next.0)),
                })
            })
            .await
    }

    /// Renews this client's keys.
    pub async fn update(&self) -> Result<(), ConcordatError> {
        let id = self.id.clone();
        self.core
            .run(async move |open| {
                match id {
                    Id::Ordered(id) => {
                        open.client.update(&id).await?;
                    }
                    Id::Dimls(id) => open.dgroups.update(&id)?,
                }
                Ok(())
            })
            .await
    }

    /// Asks the others to remove this client, after removing its person's other devices.
    pub async fn leave(&self) -> Result<(), ConcordatError> {
        let id = self.ordered()?;
        self.core.run(async move |open| Ok(open.client.leave(&id).await?)).await
    }

    /// Deletes the group at the service, for all members: they lose what they have not read. Its creator may; other members 30 days after
    /// it was closed. Its messages stay on this device.
    pub async fn delete(&self) -> Result<(), ConcordatError> {
        let id = self.ordered()?;
        self.core.run(async move |open| Ok(open.client.delete_group(&id).await?)).await
    }

    /// Says something. Returns when it is in the log; in a DiMLS group, when it is stored: it is sent as soon as there is a way.
    /// Who has not joined never reads it.
    pub async fn send(&self, text: String) -> Result<(), ConcordatError> {
        self.send_data(text.into_bytes()).await
    }

    /// Like `send`, with bytes.
    pub async fn send_data(&self, data: Vec<u8>) -> Result<(), ConcordatError> {
        let id = self.id.clone();
        self.core
            .run(async move |open| {
                match id {
                    Id::Ordered(id) => {
                        open.client.send(&id, data).await?;
                    }
                    Id::Dimls(id) => {
                        open.dgroups.send(&id, &data).await?;
                    }
                }
                Ok(())
            })
            .await
    }

    /// Stored messages after the one with the number `after`, at most `most`. In a DiMLS group only those of others.
    #[uniffi::method(default(after = 0, most = 100))]
    pub async fn messages(&self, after: u64, most: u32) -> Result<Vec<ChatMessage>, ConcordatError> {
        let (id, most) = (self.id.clone(), most as usize);
        self.core
            .run(async move |open| {
                Ok(match id {
                    Id::Ordered(id) => dated(&open.client, &id, open.client.messages(&id, after, most)?)?,
                    Id::Dimls(id) => {
                        let said =
                            open.dgroups.session(&id)?.with(|session| session.messages(after, most))?;
                        said.into_iter().map(|said| received(said, open.client.id())).collect()
                    }
                })
            })
            .await
    }

    /// The last `most` messages before the one with the number `before`, or of all, oldest first. They are in the order of the log, which is
    /// the same at all members. Provisional ones come last.
    #[uniffi::method(default(before = None, most = 50))]
    pub async fn page(&self, before: Option<u64>, most: u32) -> Result<Vec<ChatMessage>, ConcordatError> {
        let id = self.logged()?;
        self.core
            .run(async move |open| dated(&open.client, &id, open.client.page(&id, before, most as usize)?))
            .await
    }

    /// Like `send_data`, and wakes nobody's device: for receipts and reactions.
    pub async fn send_quietly(&self, data: Vec<u8>) -> Result<(), ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.send_quietly(&id, data).await.map(drop)?)).await
    }

    /// Says something to the members that are connected now, who get it from `next_transient`. It is stored nowhere, and may be lost.
    pub async fn send_transient(&self, data: Vec<u8>) -> Result<(), ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.send_transient(&id, &data).await?)).await
    }

    /// Stores a message, and returns its id at once. It is sent as soon as there is a way.
    #[uniffi::method(default(is_quiet = false))]
    pub async fn queue(&self, data: Vec<u8>, is_quiet: bool) -> Result<u64, ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.queue(&id, data, is_quiet)?)).await
    }

    /// This client's messages that are not in the log yet, in the order in which they are sent.
    pub async fn waiting(&self) -> Result<Vec<WaitingMessage>, ConcordatError> {
        let id = self.logged()?;
        self.core
            .run(async move |open| Ok(open.client.waiting(&id)?.into_iter().map(Into::into).collect()))
            .await
    }

    /// Takes back a waiting message that is not submitted yet. Returns whether there was one.
    pub async fn cancel(&self, id: u64) -> Result<bool, ConcordatError> {
        let group = self.logged()?;
        self.core.run(async move |open| Ok(open.client.cancel(&group, id)?)).await
    }

    /// What all members call it. Any of them may have chosen that, so it does not tell which group this is.
    pub async fn name(&self) -> Result<Option<String>, ConcordatError> {
        let Id::Ordered(id) = self.id.clone() else { return Ok(None) };
        self.core.run(async move |open| Ok(open.client.shared_name(&id)?)).await
    }

    /// Gives it a name that all members share, and no server reads.
    pub async fn rename(&self, name: String) -> Result<(), ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.rename(&id, &name).await?)).await
    }

    /// Who may do what. Nothing if it has no roles: then every member may do everything.
    pub async fn roles(&self) -> Result<Option<Roles>, ConcordatError> {
        let Id::Ordered(id) = self.id.clone() else { return Ok(None) };
        self.core.run(async move |open| Ok(open.client.roles(&id)?.map(Into::into))).await
    }

    /// Says what members may do who are no admins. A group gets its first roles from its creator, who becomes the admin. What they forbid
    /// fails as `Refused`.
    pub async fn set_preset(&self, preset: Preset) -> Result<(), ConcordatError> {
        self.set_rights(preset.into()).await
    }

    /// Says right by right what members may do who are no admins.
    pub async fn set_member_rights(&self, rights: Vec<Right>) -> Result<(), ConcordatError> {
        self.set_rights(rights.into_iter().map(mls_client::Right::from).collect()).await
    }

    /// Gives a person a role. Who is banned is removed with all devices.
    pub async fn set_role(&self, person: String, role: Role) -> Result<(), ConcordatError> {
        let (id, person) = (self.logged()?, client_id(&person)?);
        self.core.run(async move |open| Ok(open.client.set_role(&id, &person, role.into()).await?)).await
    }

    /// The member who has invited this client, if one has.
    pub async fn inviter(&self) -> Result<Option<String>, ConcordatError> {
        let Id::Ordered(id) = self.id.clone() else { return Ok(None) };
        self.core.run(async move |open| Ok(open.client.inviter(&id)?.map(|inviter| name_of(&inviter)))).await
    }

    /// Accepts the invitation to it.
    pub async fn accept(&self) -> Result<(), ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.confirm_group(&id)?)).await
    }

    /// Declines the invitation to it: leaves with all devices, and deletes what was said.
    pub async fn decline(&self) -> Result<(), ConcordatError> {
        let id = self.logged()?;
        self.core.run(async move |open| Ok(open.client.decline(&id).await?)).await
    }

    /// What the user should know of this group, oldest first: new keys and devices, new roles and names, missed entries, and what unsigned entries did.
    /// None in a DiMLS group, whose members keep their keys.
    pub async fn notices(&self) -> Result<Vec<Notice>, ConcordatError> {
        let Id::Ordered(id) = self.id.clone() else { return Ok(Vec::new()) };
        self.core
            .run(async move |open| Ok(open.client.notices(&id)?.into_iter().map(Into::into).collect()))
            .await
    }

    /// The keys of the other members of an MLS or DeMLS group.
    pub async fn keys(&self) -> Result<Vec<MemberKey>, ConcordatError> {
        let id = self.ordered()?;
        let describe = |key: mls_client::MemberKey| MemberKey {
            member: name_of(&key.member),
            fingerprint: key.fingerprint(),
            signature_key: key.signature_key,
            safety_number: key.safety_number,
            is_verified: key.is_verified,
        };
        self.core
            .run(async move |open| Ok(open.client.member_keys(&id)?.into_iter().map(describe).collect()))
            .await
    }

    /// Whether every device that a person has in this group is verified.
    pub async fn is_verified(&self, person: String) -> Result<bool, ConcordatError> {
        let (id, person) = (self.ordered()?, client_id(&person)?);
        self.core.run(async move |open| Ok(open.client.is_person_verified(&id, person.as_bytes())?)).await
    }

    /// Reads everything that was in the log when this was called.
    pub async fn sync(&self) -> Result<(), ConcordatError> {
        let id = self.ordered()?;
        self.core
            .run(async move |open| {
                open.client.sync(&id).await?;
                Ok(())
            })
            .await
    }
}

fn ordered_state(view: GroupView) -> GroupState {
    GroupState {
        kind: if view.kind == mls_client::GroupKind::Demls { GroupKind::Demls } else { GroupKind::Mls },
        is_member: view.status == Status::Active,
        epoch: view.epoch,
        members: view.members.iter().map(|member| name_of(member)).collect(),
        is_provisional: view.provisional,
        waiting: view.outbox as u64,
        authenticator: view.epoch_authenticator,
    }
}

fn dimls_state(view: View, me: &ClientId) -> GroupState {
    let others = view.peers.iter().filter(|peer| peer.in_own_group).map(|peer| &peer.client);
    let mut members: Vec<_> = others.chain([me]).map(|client| name_of(client.as_bytes())).collect();
    members.sort();
    GroupState {
        kind: GroupKind::Dimls,
        is_member: view.removed_by.is_none(),
        epoch: view.epoch,
        members,
        is_provisional: false,
        waiting: view.outbox as u64,
        authenticator: Vec::new(),
    }
}

fn dated(
    client: &mls_client::Client,
    group: &GroupId,
    said: Vec<StoredMessage>,
) -> Result<Vec<ChatMessage>, ConcordatError> {
    let date = |message: StoredMessage| {
        let accepted_ms = client.accepted_ms(group, message.seq)?;
        let id = client.message_id(group, message.seq)?;
        Ok(stored(message, accepted_ms, id, client.id()))
    };
    said.into_iter().map(date).collect()
}

/// By the ids themselves: two of them can be shown alike.
fn is_own(sender: &[u8], me: &ClientId) -> bool {
    ClientId::new(sender.to_vec()).is_ok_and(|sender| sender.person() == me.person())
}

pub(crate) fn stored(
    message: StoredMessage,
    accepted_ms: Option<u64>,
    id: Option<MessageId>,
    me: &ClientId,
) -> ChatMessage {
    let (person, device) = split(&message.sender);
    ChatMessage {
        person,
        device,
        accepted_ms,
        waiting_id: message.item,
        message_id: id.map(|id| id.to_string()),
        number: message.seq,
        epoch: message.epoch,
        is_own: is_own(&message.sender, me),
        sender: name_of(&message.sender),
        text: String::from_utf8_lossy(&message.body).into_owned(),
        data: message.body,
        is_provisional: matches!(message.place, Place::Branch { .. }),
    }
}

pub(crate) fn received(message: DgroupMessage, me: &ClientId) -> ChatMessage {
    let (person, device) = split(message.sender.as_bytes());
    ChatMessage {
        person,
        device,
        accepted_ms: None,
        waiting_id: None,
        message_id: None,
        number: message.number,
        epoch: message.epoch,
        sender: name_of(message.sender.as_bytes()),
        is_own: is_own(message.sender.as_bytes(), me),
        text: String::from_utf8_lossy(&message.body).into_owned(),
        data: message.body,
        is_provisional: false,
    }
}

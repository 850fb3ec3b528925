//! A group of any kind: its state, its members and its end.

use std::fmt;

use futures::{FutureExt, TryFutureExt};
use group_log::{
    GroupId,
    person::person_of,
    roles::{Rights, Role},
};

use super::{
    App, Error, ErrorReason, GroupKind, GroupState, GroupStatus, HistoryTask, Invitations, KeyChange,
    MemberKey, client_id, client_ids, safe,
};
use crate::{
    AnyGroupId, Notice,
    store::{
        conversations::{self, Summary},
        timeline,
    },
    text::name,
};

pub(super) const FIXED_MEMBERS: &str =
    "gains no members, and cannot be deleted (it can get a successor, or be left)";

/// A handle of a group. Two handles of the same group of the same app are equal.
#[derive(Clone)]
pub struct Group {
    pub(super) app: App,
    pub(super) id: AnyGroupId,
}

impl Group {
    /// Its id. `to_string` gives it in hex.
    pub fn id(&self) -> &AnyGroupId {
        &self.id
    }

    /// What this client knows of the group. The cost grows with the number of members. A group whose stored state is
    /// [damaged](Group::problem) has no members.
    pub fn state(&self) -> Result<GroupState, Error> {
        let summary = self.summary()?;
        let mut state = GroupState {
            id: self.id.to_string(),
            kind: GroupKind::Dimls,
            cipher_suite: self.app.cipher_suite(),
            status: GroupStatus::Member,
            epoch: 0,
            seq: 0,
            next: None,
            members: Vec::new(),
            authenticator: Default::default(),
            key_changes: Vec::new(),
            name: None,
            roles: None,
            inviter: None,
            peer: summary.peer.map(|(peer, _)| name(&peer)),
            is_unaccepted: false,
            is_invitation: false,
            is_provisional: false,
            outbox: 0,
        };
        match summary.archived_kind {
            Some(kind) if !self.is_held() => {
                state.kind = crate::GroupKind::from_tag(kind).map_or(GroupKind::Mls, Into::into);
                state.status = GroupStatus::Left;
            }
            _ => {
                state.is_unaccepted = self.is_unaccepted();
                match self.backend().fill_state(&self.app, &mut state) {
                    // The app has to list it, so that the user can leave and forget it.
                    Err(error) if error.is_damage() => {}
                    filled => filled?,
                }
            }
        }
        state.status = state.status.unless_revoked(self.app.client());
        state.name = state.name.or(summary.known_name);
        state.members.sort();
        state.members.dedup();
        Ok(state)
    }

    /// Adds people with all their devices, or single devices. If one of them cannot be added, none is.
    pub async fn invite(&self, people: &[impl AsRef<str>]) -> Result<(), Error> {
        let people = self.invitees(people)?;
        self.changing(self.app.client().invite_all(self.logged(FIXED_MEMBERS)?, &people)).await
    }

    /// Like [`invite`](Group::invite), but adds those who can be added. The error is about the first of the others.
    pub async fn invite_available(&self, people: &[impl AsRef<str>]) -> Result<(), Error> {
        let missing = self.invite_with_outcome(people, |_| {}).await?.missing;
        missing.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
    }

    pub(super) fn invitees(&self, people: &[impl AsRef<str>]) -> Result<Vec<crate::ClientId>, Error> {
        let (people, peer) = (client_ids(people)?, self.summary()?.peer);
        if peer.is_some_and(|(peer, _)| {
            people.iter().any(|id| person_of(id.as_bytes()) != peer && !self.app.is_own(id.as_bytes()))
        }) {
            return Err(Error::new(
                ErrorReason::WrongKind,
                "a direct conversation has two people; create a group for more",
            ));
        }
        Ok(people)
    }

    /// Removes people with all their devices, or single devices. In a DiMLS group the call returns when the removal is stored.
    pub async fn remove(&self, people: &[impl AsRef<str>]) -> Result<(), Error> {
        self.remove_with_outcome(people).await.map(drop)
    }

    /// Replaces this client's keys, which heals the group if they were stolen.
    pub async fn update(&self) -> Result<(), Error> {
        self.update_with_outcome().await.map(drop)
    }

    /// Gives the group a name that all members share, and no server can read.
    pub async fn rename(&self, name: &str) -> Result<(), Error> {
        self.changing(self.app.client().rename(self.logged("has no name")?, name)).await
    }

    /// The name that only this device has for the group.
    pub fn local_name(&self) -> Result<Option<String>, Error> {
        Ok(self.app.client().group_name(&self.name_key()?)?)
    }

    /// Sets or removes that name.
    pub fn set_local_name(&self, name: Option<&str>) -> Result<(), Error> {
        Ok(self.app.client().name_group(&self.name_key()?, name)?)
    }

    fn name_key(&self) -> Result<GroupId, Error> {
        GroupId::new(self.id.as_bytes().to_vec()).map_err(Error::malformed)
    }

    /// Sets the permissions of members who are not admins. A group without roles gets this person as its admin.
    pub async fn set_rights(&self, rights: Rights) -> Result<(), Error> {
        self.changing(self.app.client().set_member_rights(self.with_roles()?, rights)).await
    }

    /// Gives a person a role. A banned person is removed with all devices.
    pub async fn set_role(&self, person: &str, role: Role) -> Result<(), Error> {
        self.changing(self.app.client().set_role(self.with_roles()?, &client_id(person)?, role)).await
    }

    fn with_roles(&self) -> Result<&GroupId, Error> {
        if self.summary()?.peer.is_some() {
            return Err(Error::new(
                ErrorReason::WrongKind,
                "a direct conversation has no roles; leave it, or block the person",
            ));
        }
        self.logged("has no roles")
    }

    /// Accepts the invitation, for all of this person's devices. Sending a message does so too.
    pub fn accept(&self) -> Result<(), Error> {
        for part in self.open_parts()? {
            self.app.client().confirm_group(part.logged("has no invitations")?)?;
        }
        Ok(())
    }

    /// Declines the invitation: leaves the group with all devices, and deletes the messages that have come with it.
    pub async fn decline(&self) -> Result<(), Error> {
        let client = self.app.client();
        let is_accepted = |id: &GroupId| client.is_confirmed(id).unwrap_or(false);
        // A direct conversation that was started again has its earlier history in a group of its own.
        let has_invitation = self
            .parts()?
            .iter()
            .any(|part| matches!(&part.id, AnyGroupId::Logged(id) if part.is_held() && !is_accepted(id)));
        self.in_each_part("has no invitations", |id| async move {
            if is_accepted(&id) && (has_invitation || AnyGroupId::from(&id) != self.id) {
                client.leave(&id).await
            } else {
                client.decline(&id).await
            }
        })
        .await
    }

    /// Asks the other members to remove this person with all devices. The last member closes the group.
    ///
    /// It works in every state. If this client can never ask them, it leaves by itself. That is always so in a DiMLS group.
    pub async fn leave(&self) -> Result<(), Error> {
        let (parts, mut calls) = (self.open_parts()?, Vec::new());
        // What is only an archive has been left.
        for part in parts.iter().filter(|part| part.is_held() || !self.app.is_known(&part.id)) {
            calls.push(part.changed_by(part.backend().leave(&self.app)));
        }
        futures::future::join_all(calls).await.into_iter().collect()
    }

    /// Deletes the group at the service, for all members. Its messages stay on this device until [`forget`](Group::forget).
    pub async fn delete(&self) -> Result<(), Error> {
        let client = self.app.client();
        self.changing(client.delete_group(self.logged(FIXED_MEMBERS)?)).await?;
        // A direct conversation would continue in its other groups. Only their creators can delete those.
        for part in self.parts()?.iter().filter(|part| *part != self && part.is_open()) {
            let id = part.logged(FIXED_MEMBERS)?;
            match part.changing(client.delete_group(id)).await {
                Err(error) if error.reason == ErrorReason::PermissionDenied => {
                    part.changing(client.leave(id)).await?
                }
                deleted => deleted?,
            }
        }
        Ok(())
    }

    /// Deletes the group and its messages from this device. A member that follows an MLS or DeMLS group has to call
    /// [`leave`](Group::leave) first, but need not wait for its removal. A request to leave that is still stored is sent later.
    ///
    /// The group is gone at once, and the call returns when its messages are erased. If it is interrupted, a running app erases the rest.
    pub async fn forget(&self) -> Result<(), Error> {
        let (client, parts) = (self.app.client(), self.parts()?);
        self.backend().check_forgettable(&self.app)?;
        // A direct conversation is forgotten as a whole, apart from a new invitation. The groups that have both people come last.
        for part in parts.iter().rev().filter(|part| *part != self && part.is_open() && !part.is_unaccepted())
        {
            if part.is_complete_pair()? {
                part.backend().check_forgettable(&self.app)?;
            } else if part.state()?.members.iter().all(|member| self.app.is_own(member.as_bytes())) {
                part.changing(client.leave(part.logged(FIXED_MEMBERS)?)).await?;
            }
        }
        for part in parts {
            match &part.id {
                id if !part.is_held() && self.app.is_known(id) => {
                    client.write_timeline(|db| timeline::forget(db, id))?
                }
                _ if part.backend().check_forgettable(&self.app).is_err() => {}
                _ => part.backend().forget(&self.app).await?,
            }
            part.touch();
        }
        Ok(client.tasks().finish(HistoryTask::Forget).await?)
    }

    /// Deletes this very group and its messages from this device, even if this client is a member. The other
    /// members are not notified.
    pub async fn abandon(&self) -> Result<(), Error> {
        match &self.id {
            AnyGroupId::Logged(id) if self.is_held() => {
                self.app.client().begin_abandoning(id)?;
                Ok(self.app.client().tasks().finish(HistoryTask::Forget).await?)
            }
            _ => self.forget().await,
        }
    }

    /// The reason why this client cannot follow the group now: `STUCK`, `STATE_DAMAGED`, or `NOT_FOLLOWED` in a DiMLS group.
    pub fn problem(&self) -> Result<Option<Error>, Error> {
        self.backend().problem(&self.app)
    }

    /// Joins by an external commit, without an invitation. That also brings back a member who cannot follow the log any more. It fails with
    /// `FOREIGN_STATE` if no known member has signed the state that the gateway offers, unless `trust_gateway` is set, and with `LEAVING`
    /// after [`leave`](Group::leave).
    pub async fn rejoin(&self, trust_gateway: bool) -> Result<(), Error> {
        let (client, id) = (self.app.client(), self.logged(FIXED_MEMBERS)?);
        if trust_gateway {
            self.changing(client.rejoin_unvouched(id)).await
        } else {
            self.changing(client.rejoin(id)).await
        }
    }

    /// Reads everything that the service had accepted before the call, and exchanges read positions with this person's other devices.
    pub async fn sync(&self) -> Result<(), Error> {
        for part in self.open_parts()? {
            part.changing(part.backend().sync(&self.app)).await?;
        }
        self.app.finish_sync().await
    }

    /// Creates a DiMLS group with these other devices, and announces it in this one.
    pub async fn create_successor(&self, others: &[impl AsRef<str>]) -> Result<Group, Error> {
        let AnyGroupId::Dimls(old) = &self.id else {
            return Err(Error::new(
                ErrorReason::WrongKind,
                "only a DiMLS group needs a successor; use `invite` and `remove`",
            ));
        };
        let new = self.app.dgroups().create_successor(old, client_ids(others)?).await?;
        self.app.announce_state(&self.id);
        Ok(self.app.handle(AnyGroupId::Dimls(new)).touch())
    }

    /// The signature keys of the other members.
    pub fn keys(&self) -> Result<Vec<MemberKey>, Error> {
        let describe = |key: crate::MemberKey| MemberKey {
            member: name(&key.member),
            fingerprint: key.fingerprint(),
            signature_key: key.signature_key.into(),
            safety_number: key.safety_number,
            is_verified: key.is_verified,
        };
        Ok(self
            .app
            .client()
            .member_keys(self.logged("has no verified keys")?)?
            .into_iter()
            .map(describe)
            .collect())
    }

    /// Whether all devices that a person has in this group are verified.
    pub fn is_verified(&self, person: &str) -> Result<bool, Error> {
        Ok(self
            .app
            .client()
            .is_person_verified(self.logged("has no verified keys")?, client_id(person)?.as_bytes())?)
    }

    /// The stored notices, oldest first: new keys and devices, new roles and names, and missed entries.
    pub fn notices(&self) -> Result<Vec<Notice>, Error> {
        let AnyGroupId::Logged(id) = &self.id else { return Ok(Vec::new()) };
        Ok(self.app.client().notices(id)?)
    }

    /// The id of a group that has a log. Otherwise the error says that a DiMLS group `lacks` something.
    pub(super) fn logged(&self, lacks: &str) -> Result<&GroupId, Error> {
        match &self.id {
            AnyGroupId::Logged(id) => Ok(id),
            AnyGroupId::Dimls(_) => Err(Error::needs_log(lacks)),
        }
    }

    pub(super) fn summary(&self) -> Result<Summary, Error> {
        Ok(self.app.client().with_store(|store| conversations::read(store.db(), &self.id))?)
    }

    /// The groups of this conversation. The last one takes new messages.
    pub(super) fn parts(&self) -> Result<Vec<Group>, Error> {
        let ids = self.app.client().with_store(|store| conversations::parts(store.db(), &self.id))?;
        Ok(ids.into_iter().map(|id| self.app.handle(id)).collect())
    }

    /// Those that this client is in; or else this group, so that a call fails with the right reason.
    pub(super) fn open_parts(&self) -> Result<Vec<Group>, Error> {
        let open: Vec<_> = self.parts()?.into_iter().filter(Group::is_open).collect();
        Ok(if open.is_empty() { vec![self.clone()] } else { open })
    }

    /// Whether this client has more of the group than an archive.
    pub(super) fn is_held(&self) -> bool {
        self.backend().is_held(&self.app)
    }

    /// Whether this client is in the group, or on its way in.
    pub(super) fn is_open(&self) -> bool {
        self.backend().is_open(&self.app)
    }

    pub(super) fn is_unaccepted(&self) -> bool {
        self.app.0.settings.invitations != Invitations::Accept
            && matches!(&self.id, AnyGroupId::Logged(id) if self.app.client().is_confirmed(id).is_ok_and(|is_confirmed| !is_confirmed))
    }

    /// Emits `Changed` for a change that has no event of its own.
    pub(super) fn touch(self) -> Self {
        self.app.announce_state(&self.id);
        self
    }

    /// A call that fails may have been stored, and so have changed the state too.
    pub(super) fn changed_by<T, E: Into<Error>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, Error>> {
        // The client's futures are large, and every `async fn` that takes one as an argument doubles its size.
        Box::pin(call).map(|done| {
            self.app.announce_state(&self.id);
            done.map_err(Into::into)
        })
    }

    fn changing<T, E: Into<Error>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<(), Error>> {
        self.changed_by(call).map_ok(drop)
    }

    /// Makes a change in all groups of a direct conversation, or the other person would keep reading in one of them. The calls run together,
    /// so that all are stored even if the gateway is unreachable.
    async fn in_each_part<F>(&self, lacks: &str, call: impl Fn(GroupId) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), crate::Error>>,
    {
        let (parts, mut calls) = (self.open_parts()?, Vec::new());
        for part in &parts {
            calls.push(part.changed_by(call(part.logged(lacks)?.clone())));
        }
        futures::future::join_all(calls).await.into_iter().collect()
    }
}

pub(super) fn key_change((seq, notice): (u64, Notice)) -> Option<KeyChange> {
    let Notice::KeyChanged { member, signature_key } = notice else { return None };
    Some(KeyChange { member: name(&member), signature_key: signature_key.into(), seq: safe(seq) })
}

impl PartialEq for Group {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && std::sync::Arc::ptr_eq(&self.app.0, &other.app.0)
    }
}

impl Eq for Group {}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({})", self.id)
    }
}

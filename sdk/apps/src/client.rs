//! One device of a person, with its groups.

use std::{collections::BTreeSet, env, path::Path, sync::Arc};

use mls_client::{GroupId, GroupKind, GroupSetup, NewGroup, WaitingState, dimls::DgroupId};
use tokio::sync::{Mutex, broadcast::error::RecvError};
use zeroize::Zeroizing;

use crate::{
    error::ConcordatError,
    event::{self, Event},
    group::{Group, Id, MemberKey},
    open::{Core, Receivers, Reorderings, Transients, client_id, client_ids, name_of, own_id, work},
    people::{Device, Invitation, Preset, TransientMessage, WaitingChange, split},
};

/// The gateway of `mls-gateway dev`.
const GATEWAY: &str = "http://127.0.0.1:7400";

/// One client: one device, one state file. It works until it is stopped.
#[derive(uniffi::Object)]
pub struct Client {
    core: Arc<Core>,
    receivers: Mutex<Receivers>,
    transients: Mutex<Transients>,
    /// With the groups that have changed and were not returned yet.
    reorderings: Mutex<(Reorderings, BTreeSet<GroupId>)>,
}

impl Client {
    async fn create_ordered(&self, kind: GroupKind, setup: GroupSetup) -> Result<Arc<Group>, ConcordatError> {
        let new = NewGroup { kind, ..NewGroup::default() };
        let id =
            self.core.run(async move |open| Ok(open.client.create_group_with(new, setup).await?)).await?;
        Ok(Group::new(&self.core, Id::Ordered(id)))
    }
}

#[uniffi::export]
impl Client {
    /// Takes up the client whose state is in the file `state`, or makes a new one there, and begins to work. The file holds private keys.
    ///
    /// `id` names the person: it is what its token says. `gateway` is the gateway's address. Default: what CONCORDAT_GATEWAY says, or that of
    /// `mls-gateway dev`. `ca` is a file with the authority (PEM) that the gateway's certificate is from, if it is none that every machine
    /// knows.
    ///
    /// `device` says which of the person's devices this is, such as `phone`: the client's id is then `ann;device=phone`, and it joins the groups
    /// that the others are in. `state_key` is 32 random bytes that the state is encrypted with; a plain state is converted.
    #[uniffi::constructor(default(gateway = None, token = None, ca = None, device = None, state_key = None))]
    pub async fn connect(
        id: String,
        state: String,
        gateway: Option<String>,
        token: Option<String>,
        ca: Option<String>,
        device: Option<String>,
        state_key: Option<Vec<u8>>,
    ) -> Result<Arc<Self>, ConcordatError> {
        let gateway =
            gateway.or_else(|| env::var("CONCORDAT_GATEWAY").ok()).unwrap_or_else(|| GATEWAY.into());
        let (id, state_key) = (own_id(&id, device.as_deref())?, state_key.map(Zeroizing::new));
        work(async move {
            let (ca, token) = (ca.map(Into::into), token.as_deref());
            let key = state_key.as_ref().map(|key| key.as_slice());
            let (core, receivers, transients, reorderings) =
                Core::open(id, Path::new(&state), key, &gateway, ca, token).await?;
            Ok(Arc::new(Client {
                core,
                receivers: Mutex::new(receivers),
                transients: Mutex::new(transients),
                reorderings: Mutex::new((reorderings, BTreeSet::new())),
            }))
        })
        .await
    }

    /// This client's id.
    pub fn id(&self) -> String {
        name_of(self.core.id().as_bytes())
    }

    /// Whose device this client is.
    pub fn person(&self) -> String {
        name_of(self.core.id().person().as_bytes())
    }

    /// Shows this token from now on. To be called before the last one ends.
    pub fn set_token(&self, token: String) -> Result<(), ConcordatError> {
        self.core.set_token(&token)
    }

    /// Begins an MLS group with this client as its only member.
    pub async fn create(&self) -> Result<Arc<Group>, ConcordatError> {
        self.create_ordered(GroupKind::Mls, GroupSetup::new()).await
    }

    /// Begins a DeMLS group: it goes on in every part of a partitioned network, and comes together again.
    pub async fn create_demls(&self) -> Result<Arc<Group>, ConcordatError> {
        self.create_ordered(GroupKind::Demls, GroupSetup::new()).await
    }

    /// Begins an MLS or DeMLS group with its members, name and roles: all of it, or nothing. If the gateway cannot be reached, all of it is
    /// stored and done later.
    #[uniffi::method(default(name = None, preset = None, is_demls = false))]
    pub async fn create_with(
        &self,
        members: Vec<String>,
        name: Option<String>,
        preset: Option<Preset>,
        is_demls: bool,
    ) -> Result<Arc<Group>, ConcordatError> {
        let setup = GroupSetup::new().invite(client_ids(&members)?);
        let setup = name.into_iter().fold(setup, GroupSetup::name);
        let setup = preset.map(Into::into).into_iter().fold(setup, GroupSetup::member_rights);
        self.create_ordered(if is_demls { GroupKind::Demls } else { GroupKind::Mls }, setup).await
    }

    /// The changes that are stored and not done yet, because the gateway could not be reached. One that fails later is a `Problem` event.
    pub async fn waiting_changes(&self) -> Result<Vec<WaitingChange>, ConcordatError> {
        let waiting = self.core.run(async move |open| Ok(open.client.waiting_changes()?)).await?;
        let describe = |change: mls_client::WaitingChange| WaitingChange {
            group: change.group.map(|group| Group::new(&self.core, Id::Ordered(group))),
            id: change.id,
            kind: change.kind.as_str().into(),
            subject: change.subject,
            is_submitted: change.state != WaitingState::Queued,
        };
        Ok(waiting.into_iter().map(describe).collect())
    }

    /// Takes back a waiting change, with all others of its call that are not submitted yet. Returns whether there were any.
    pub async fn cancel_change(&self, change: WaitingChange) -> Result<bool, ConcordatError> {
        let group = change.group.map(|group| group.logged()).transpose()?;
        self.core.run(async move |open| Ok(open.client.cancel_change(group.as_ref(), change.id)?)).await
    }

    /// Begins a DiMLS group with these clients: it needs no order and no quorum, and keeps its members. They come in with `join_dimls`, and read
    /// what is said after that.
    pub async fn create_dimls(&self, others: Vec<String>) -> Result<Arc<Group>, ConcordatError> {
        let others = client_ids(&others)?;
        let id = self.core.run(async move |open| Ok(open.dgroups.create(others)?)).await?;
        Ok(Group::new(&self.core, Id::Dimls(id)))
    }

    /// Takes part in every DiMLS group that names this client. Returns those that are new.
    pub async fn join_dimls(&self) -> Result<Vec<Arc<Group>>, ConcordatError> {
        let new = self.core.run(async move |open| Ok(open.dgroups.join().await?)).await?;
        Ok(new.into_iter().map(|id| Group::new(&self.core, Id::Dimls(id))).collect())
    }

    /// Joins a group by its id, without an invitation. The gateway has to let this client see the group.
    pub async fn join(&self, id: String) -> Result<Arc<Group>, ConcordatError> {
        let unknown =
            || ConcordatError::Invalid(format!("`{id}` is not the id of a group; it is written in hex"));
        let group = hex::decode(&id).ok().and_then(|id| GroupId::new(id).ok()).ok_or_else(unknown)?;
        let joined = group.clone();
        self.core.run(async move |open| Ok(open.client.rejoin(&joined).await?)).await?;
        Ok(Group::new(&self.core, Id::Ordered(group)))
    }

    /// All groups that this client knows, also those that it has left.
    pub async fn groups(&self) -> Result<Vec<Arc<Group>>, ConcordatError> {
        let (ordered, dimls): (Vec<GroupId>, Vec<DgroupId>) = self
            .core
            .run(async move |open| {
                let ordered = open.client.groups()?.into_iter().map(|view| view.group).collect();
                Ok((ordered, open.dgroups.ids()))
            })
            .await?;
        let all = ordered.into_iter().map(Id::Ordered).chain(dimls.into_iter().map(Id::Dimls));
        Ok(all.map(|id| Group::new(&self.core, id)).collect())
    }

    /// Marks a key as verified in all groups, or takes the mark away. So does a new key under its name, which is told as a problem.
    #[uniffi::method(default(is_verified = true))]
    pub async fn set_verified(&self, key: MemberKey, is_verified: bool) -> Result<(), ConcordatError> {
        let member = client_id(&key.member)?;
        self.core
            .run(async move |open| {
                Ok(open.client.set_verified(member.as_bytes(), &key.signature_key, is_verified)?)
            })
            .await
    }

    /// The invitations that wait for `accept` or `decline`. Meanwhile this client is a member, and keeps what is said. To speak in a group is to
    /// accept it.
    pub async fn invitations(&self) -> Result<Vec<Invitation>, ConcordatError> {
        let waiting = self.core.run(async move |open| Ok(open.client.invitations()?)).await?;
        let describe = |invitation: mls_client::Invitation| Invitation {
            inviter: (!invitation.inviter.is_empty()).then(|| name_of(&invitation.inviter)),
            group: Group::new(&self.core, Id::Ordered(invitation.group)),
        };
        Ok(waiting.into_iter().map(describe).collect())
    }

    /// The devices of this client's person.
    pub async fn devices(&self) -> Result<Vec<Device>, ConcordatError> {
        let devices = self.core.run(async move |open| Ok(open.client.devices().await?)).await?;
        let describe = |device: mls_client::Device| Device {
            id: name_of(device.id.as_bytes()),
            name: device.id.device().map(str::to_owned),
            seen_at: device.seen_at,
            is_this: device.id == *self.core.id(),
        };
        Ok(devices.into_iter().map(describe).collect())
    }

    /// Shuts another device of this person out for good, and removes it from its groups. `id` is what `devices` lists.
    pub async fn revoke_device(&self, id: String) -> Result<(), ConcordatError> {
        let id = client_id(&id)?;
        self.core.run(async move |open| Ok(open.client.revoke_device(&id).await?)).await
    }

    /// Joins the groups that this person is in, and returns the new ones. A device with a name does so by itself.
    pub async fn join_own_groups(&self) -> Result<Vec<Arc<Group>>, ConcordatError> {
        let new = self.core.run(async move |open| Ok(open.client.join_own_groups().await?)).await?;
        Ok(new.into_iter().map(|id| Group::new(&self.core, Id::Ordered(id))).collect())
    }

    /// Keeps a person from inviting this one. It is not told, and groups that both are in go on.
    pub async fn block(&self, person: String) -> Result<(), ConcordatError> {
        let person = client_id(&person)?;
        self.core.run(async move |open| Ok(open.client.block(&person).await?)).await
    }

    /// Ends a `block`.
    pub async fn unblock(&self, person: String) -> Result<(), ConcordatError> {
        let person = client_id(&person)?;
        self.core.run(async move |open| Ok(open.client.unblock(&person).await?)).await
    }

    /// Whom this person has blocked, from any of its devices.
    pub async fn blocked(&self) -> Result<Vec<String>, ConcordatError> {
        let blocked = self.core.run(async move |open| Ok(open.client.blocked().await?)).await?;
        Ok(blocked.iter().map(|person| name_of(person.as_bytes())).collect())
    }

    /// Signs this device out for good: it is shut out and removed from its groups, and forgets them. Then `stop`, and delete the state file.
    pub async fn sign_out(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |open| Ok(open.dgroups.sign_out().await?)).await
    }

    /// The ids of the groups that this person has lost, because its last device was removed before a new one joined.
    pub async fn lost_groups(&self) -> Result<Vec<String>, ConcordatError> {
        let lost = self.core.run(async move |open| Ok(open.client.lost_groups().await?)).await?;
        Ok(lost.iter().map(hex::encode).collect())
    }

    /// Takes a group off that list, for all devices.
    pub async fn dismiss_lost_group(&self, id: String) -> Result<(), ConcordatError> {
        let group = hex::decode(&id).ok().and_then(|bytes| GroupId::new(bytes).ok());
        let group = group.ok_or_else(|| {
            ConcordatError::Invalid(format!("{id} is no id of a group: pass one that `lost_groups` lists"))
        })?;
        self.core.run(async move |open| Ok(open.client.dismiss_lost_group(&group).await?)).await
    }

    /// Shares verified marks with all devices of this person that are given the same 32 secret bytes. The service cannot read them. The key is
    /// not stored: call this at every start.
    pub async fn set_account_key(&self, key: Vec<u8>) -> Result<(), ConcordatError> {
        let key = Zeroizing::new(key);
        let wrong =
            |_| ConcordatError::Invalid(format!("an account's key is 32 random bytes, not {}", key.len()));
        let key = Zeroizing::new(<[u8; 32]>::try_from(&key[..]).map_err(wrong)?);
        self.core.run(async move |open| Ok(open.client.set_account_key(&key)?)).await
    }

    /// Deletes this person's account: all its devices are shut out and removed from their groups, and the service forgets what it holds for
    /// them. Then `stop`, and delete the state file.
    pub async fn delete_account(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |open| Ok(open.dgroups.delete_account().await?)).await
    }

    /// Waits for the next transient message, and returns nothing once this client is stopped. An app that is slow misses the oldest.
    pub async fn next_transient(&self) -> Option<TransientMessage> {
        let mut transients = self.transients.lock().await;
        loop {
            match self.core.stopped.run_until_cancelled(transients.recv()).await? {
                Ok(heard) => {
                    return Some(TransientMessage {
                        group: Group::new(&self.core, Id::Ordered(heard.group)),
                        sender: name_of(&heard.sender),
                        person: split(&heard.sender).0,
                        text: String::from_utf8_lossy(&heard.body).into_owned(),
                        data: heard.body,
                    });
                }
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Waits until the history of a DeMLS group has changed other than at its end, and returns that group: load its visible messages again
    /// with `page`. Returns no group once this client is stopped.
    pub async fn next_reordered(&self) -> Option<Arc<Group>> {
        let (reorderings, changed) = &mut *self.reorderings.lock().await;
        while changed.is_empty() || !reorderings.is_empty() {
            match self.core.stopped.run_until_cancelled(reorderings.recv()).await? {
                Ok(moved) => changed.extend([moved.group]),
                // Any group may have been among them.
                Err(RecvError::Lagged(_)) => changed.extend(self.core.group_ids()),
                Err(RecvError::Closed) => return None,
            }
        }
        changed.pop_first().map(|group| Group::new(&self.core, Id::Ordered(group)))
    }

    /// Waits for what happens next, and returns nothing once this client is stopped. Whoever stops waiting misses nothing.
    pub async fn next_event(&self) -> Option<Event> {
        let mut receivers = self.receivers.lock().await;
        let Receivers { ordered, unordered, notices, notice_count, revocation } = &mut *receivers;
        loop {
            if let Some((group, text)) = notices.pop_front() {
                let group = group.map(|group| Group::new(&self.core, Id::Ordered(group)));
                return Some(Event::Problem { group, text });
            }
            let event = tokio::select! {
                heard = ordered.recv() => heard.map(|heard| {
                    let event = event::ordered(&self.core, heard);
                    if !matches!(event, Some(Event::Message { .. })) {
                        notices.extend(self.core.take_new_notices());
                    }
                    event
                }),
                heard = unordered.recv() => heard.map(|(id, heard)| event::unordered(&self.core, id, heard)),
                Ok(()) = notice_count.changed(), if ordered.is_empty() => {
                    // Notices follow the events that they came with.
                    match ordered.is_empty() {
                        true => notices.extend(self.core.take_new_notices()),
                        false => notice_count.mark_changed(),
                    }
                    Ok(None)
                }
                Ok(()) = revocation.changed() => {
                    Ok(revocation.borrow().as_ref().map(|refusal| Event::Problem { group: None, text: refusal.to_string() }))
                }
                () = self.core.stopped.cancelled() => return None,
            };
            match event {
                Ok(Some(event)) => return Some(event),
                Ok(None) => {}
                Err(RecvError::Lagged(events)) => return Some(Event::Lagged { events }),
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Stops, and lets go of the state file. What is unfinished goes on when the client connects again.
    pub async fn stop(&self) -> Result<(), ConcordatError> {
        Arc::clone(&self.core).stop().await
    }
}

//! What a program asks of its client.

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, Error, GroupId, GroupKind, GroupSetup, GrpcTransport, Identity,
    KeyPolicy, NewGroup, Options, PushSubscription, Randomness, Rights, Running, Status, Store, SystemClock,
    dimls::{DgroupId, groups::Dgroups, remote::Remote},
    limits::{MAX_DEFERRED_INVITATIONS, WELCOME_WAIT},
    text::parse_name,
};

use crate::{
    calls::ThroughHost,
    failure::Failure,
    file, output,
    people::{change, parse_rights, parse_role, waiting},
    protocol::{Action, Key, Kind, Output, Reply, Request, Settings},
    telling::{dimls_message, message, view},
};

/// Groups that are read at the same time. Over HTTP/1.1 a browser has six connections, and the client's streams take two.
const SYNCS_AT_ONCE: usize = 4;

/// A group of any kind.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Id {
    Ordered(GroupId),
    Dimls(DgroupId),
}

impl Id {
    pub(crate) fn hex(&self) -> String {
        match self {
            Id::Ordered(id) => hex::encode(id.as_bytes()),
            Id::Dimls(id) => hex::encode(id.0),
        }
    }
}

/// An open client.
pub(crate) struct Open {
    pub(crate) client: Client,
    pub(crate) dgroups: Dgroups,
    pub(crate) kept_messages: u64,
    /// Invitations wait to be accepted.
    pub(crate) asks: bool,
    /// Groups that a request may have changed without an event.
    pub(crate) touched: RefCell<BTreeSet<Id>>,
    /// Messages that the program knows as provisional.
    pub(crate) provisional: RefCell<BTreeMap<GroupId, BTreeSet<u64>>>,
    /// Groups whose creation may still fail.
    created: RefCell<BTreeSet<GroupId>>,
    running: OnceCell<Running>,
}

impl Open {
    pub(crate) fn new(stored: Bytes, settings: Settings) -> Result<Self, Failure> {
        file::mount(stored).map_err(|error| Failure::new("INTERNAL", error))?;
        let mut store = Store::open(Path::new(file::NAME)).map_err(Error::from)?;
        if Identity::load(&store)?.is_none() {
            Identity::create(
                &mut store,
                ClientId::new(settings.id).map_err(malformed)?,
                DEFAULT_CIPHERSUITE,
            )?;
        }
        let options = Options {
            patience: Duration::from_millis(settings.patience_ms),
            one_time_key_packages: settings.key_packages,
            ..Options::default()
        };
        let mut keys = KeyPolicy::default();
        if let Some(lifetime) = settings.key_lifetime_ms.map(Duration::from_millis) {
            keys.key_package_lifetime = keys.key_package_lifetime.min(lifetime);
            keys.renew_after = keys.key_package_lifetime * 2 / 3;
        }
        let (host, rng) = (Arc::new(ThroughHost), Randomness::from_os());
        let transport = Arc::new(GrpcTransport::hosted(host.clone()));
        let client = Client::with_key_policy(store, transport, options, rng, keys, SystemClock::shared())?;
        if let Some(key) = &settings.account_key {
            client
                .set_account_key(key[..].try_into().map_err(|_| malformed("`accountKey` has 32 bytes"))?)?;
        }
        let created = client.waiting_changes()?.into_iter().filter_map(|change| change.group).collect();
        Ok(Open {
            created: RefCell::new(created),
            dgroups: Dgroups::open(&client, Remote::hosted(host))?,
            client,
            kept_messages: settings.kept_messages,
            asks: settings.asks,
            touched: RefCell::default(),
            provisional: RefCell::default(),
            running: OnceCell::new(),
        })
    }

    pub(crate) async fn answer(&self, request: Request) -> Result<Reply, Failure> {
        let client = &self.client;
        match request {
            Request::Start => {
                // Others can invite a new client after this. Whoever was here before also works while no gateway can be reached.
                if !client.has_published_key_packages()? && self.ids()?.is_empty() {
                    client.publish_key_packages().await?;
                }
                if !self.asks {
                    for invitation in client.invitations()? {
                        client.confirm_group(&invitation.group)?;
                    }
                }
                self.running.get_or_init(|| client.start());
            }
            Request::Trim => client.group_ids()?.iter().try_for_each(|group| self.trim(group))?,
            Request::Groups => {
                return self
                    .ids()?
                    .iter()
                    .map(|id| view(self, id))
                    .collect::<Result<_, _>>()
                    .map(Reply::Views);
            }
            Request::Create { kind, id, members, name, rights } => {
                let rights = rights.as_deref().map(parse_rights).transpose()?;
                return Ok(Reply::Groups(vec![self.create(kind, id, &members, name, rights).await?.hex()]));
            }
            Request::CreateSuccessor { after, members } => {
                let Id::Dimls(old) = self.find(&after)? else {
                    return Err(Failure::new(
                        "WRONG_KIND",
                        "only a DiMLS group needs a successor: invite and remove",
                    ));
                };
                let new = self.dgroups.create_successor(&old, client_ids(&members)?).await?;
                self.touch(Id::Dimls(old));
                return Ok(Reply::Groups(vec![self.touch(Id::Dimls(new)).hex()]));
            }
            Request::JoinDimls => {
                let new = self.dgroups.join().await?.into_iter().map(Id::Dimls);
                return Ok(Reply::Groups(new.map(|id| self.touch(id).hex()).collect()));
            }
            Request::SyncAll => self.sync_all().await?,
            Request::WakeupKey => return Ok(Reply::Bytes(client.vapid_public_key().await?)),
            Request::RegisterWakeup { endpoint, public_key, auth_secret } => {
                client.register_wakeup(PushSubscription { endpoint, public_key, auth_secret }).await?;
            }
            Request::ForgetWakeup { endpoint } => client.forget_wakeup(&endpoint).await?,
            Request::SetVerified { member, signature_key, is_verified } => {
                client.set_verified(
                    parse_name(&member).map_err(malformed)?.as_bytes(),
                    &signature_key,
                    is_verified,
                )?;
            }
            Request::Devices => return self.devices().await.map(Reply::Devices),
            Request::RevokeDevice { client: device } => client.revoke_device(&client_id(&device)?).await?,
            Request::JoinOwnGroups => {
                let new = client.join_own_groups().await?.into_iter().map(Id::Ordered);
                return Ok(Reply::Groups(new.map(|id| self.touch(id).hex()).collect()));
            }
            Request::LostGroups => {
                return Ok(Reply::Groups(client.lost_groups().await?.iter().map(hex::encode).collect()));
            }
            Request::DismissLostGroup { group } => client.dismiss_lost_group(&group_id(&group)?).await?,
            Request::DeleteAccount | Request::SignOut => {
                let groups = self.ids()?;
                let deleted = match request {
                    Request::SignOut => self.dgroups.sign_out().await,
                    _ => self.dgroups.delete_account().await,
                };
                file::erase();
                let kept = self.ids()?;
                for id in groups {
                    if kept.contains(&id) {
                        // A stored sign-out forgets it later.
                        if let Id::Ordered(group) = &id {
                            self.created.borrow_mut().insert(group.clone());
                        }
                        self.touch(id);
                    } else {
                        forgotten(&id);
                    }
                }
                deleted?;
            }
            Request::SetBlocked { person, is_blocked: true } => client.block(&client_id(&person)?).await?,
            Request::SetBlocked { person, is_blocked: false } => client.unblock(&client_id(&person)?).await?,
            Request::Blocked => {
                let blocked = client.blocked().await?;
                return Ok(Reply::People(
                    blocked.iter().map(|person| mls_client::text::name(person.as_bytes())).collect(),
                ));
            }
            Request::WaitingChanges => {
                return Ok(Reply::Changes(client.waiting_changes()?.into_iter().map(change).collect()));
            }
            Request::CancelChange { group, id } => {
                let group = group.as_deref().map(group_id).transpose()?;
                return Ok(Reply::Flag(client.cancel_change(group.as_ref(), id)?));
            }
            Request::InGroup { group, action } => {
                // A view costs as much as the group is large, which a message must not.
                let may_change = !matches!(
                    action,
                    Action::Send { .. }
                        | Action::SendQuietly { .. }
                        | Action::SendTransient { .. }
                        | Action::Queue { .. }
                        | Action::Cancel { .. }
                        | Action::Waiting
                        | Action::Messages { .. }
                        | Action::Page { .. }
                );
                let id = self.find(&group)?;
                let reply = match &id {
                    Id::Ordered(group) => self.in_ordered(group, action).await,
                    Id::Dimls(group) => self.in_dimls(group, action).await,
                };
                if may_change {
                    self.touch(id);
                }
                return reply;
            }
        }
        Ok(Reply::Done)
    }

    async fn create(
        &self,
        kind: Kind,
        id: Option<String>,
        members: &[String],
        name: Option<String>,
        rights: Option<Rights>,
    ) -> Result<Id, Failure> {
        let kind = match kind {
            Kind::Mls => GroupKind::Mls,
            Kind::Demls => GroupKind::Demls,
            Kind::Dimls if name.is_some() || rights.is_some() => return Err(not_in_dimls()),
            Kind::Dimls => return Ok(self.touch(Id::Dimls(self.dgroups.create(client_ids(members)?)?))),
        };
        let id = id.unwrap_or_else(|| hex::encode(Randomness::from_os().bytes::<16>()));
        let (id, members) = (group_id(&id)?, client_ids(members)?);
        let (first, rest) = members.split_at(members.len().min(MAX_DEFERRED_INVITATIONS));
        let setup = name.into_iter().fold(GroupSetup::new().invite(first.to_vec()), GroupSetup::name);
        let setup = rights.into_iter().fold(setup, GroupSetup::member_rights);
        self.created.borrow_mut().insert(id.clone());
        let new = NewGroup { id: Some(id.clone()), kind, ..NewGroup::default() };
        let created = self.client.create_group_with(new, setup).await;
        // Also if the gateway has not answered yet.
        let touched = self.touch(Id::Ordered(id.clone()));
        created?;
        self.client.invite_all(&id, rest).await?;
        self.created.borrow_mut().remove(&id);
        Ok(self.touch(touched))
    }

    /// Tells the program of groups that were discarded because their creation has failed.
    pub(crate) fn forget_discarded(&self) {
        let mut created = self.created.borrow_mut();
        if !created.is_empty()
            && let Ok(known) = self.client.group_ids()
        {
            created.extract_if(.., |id| !known.contains(id)).for_each(|id| forgotten(&Id::Ordered(id)));
        }
    }

    /// One group that cannot be read keeps no other from it.
    async fn sync_all(&self) -> Result<(), Failure> {
        self.client.join_waiting(WELCOME_WAIT).await?;
        let sync = |group: GroupId| async move {
            let synced = self.client.sync(&group).await.map(drop);
            self.touch(Id::Ordered(group));
            synced
        };
        let synced: Vec<_> =
            stream::iter(self.client.group_ids()?).map(sync).buffer_unordered(SYNCS_AT_ONCE).collect().await;
        for id in self.dgroups.ids() {
            self.in_dimls(&id, Action::Sync).await?;
        }
        Ok(synced.into_iter().collect::<Result<(), _>>()?)
    }

    async fn in_ordered(&self, group: &GroupId, action: Action) -> Result<Reply, Failure> {
        let client = &self.client;
        // Who speaks in a group has accepted it.
        if matches!(
            action,
            Action::Accept | Action::Send { .. } | Action::SendQuietly { .. } | Action::Queue { .. }
        ) {
            self.accept(group)?;
        }
        match action {
            Action::Accept => {}
            Action::Decline if !self.is_invitation(group)? => {
                return Err(Failure::new("MEMBER", "this is no invitation that waits: leave the group"));
            }
            Action::Decline => {
                client.decline(group).await?;
                file::erase();
            }
            Action::Rename { name } => client.rename(group, &name).await?,
            Action::SetRights { rights } => client.set_member_rights(group, parse_rights(&rights)?).await?,
            Action::SetRole { person, role } => {
                client.set_role(group, &client_id(&person)?, parse_role(&role)?).await?
            }
            Action::Page { before, limit } => {
                let page = client.page(group, before, limit as usize)?.into_iter();
                return Ok(Reply::Messages(page.map(|stored| message(self, group, stored)).collect()));
            }
            Action::SendQuietly { data } => {
                return Ok(Reply::Number(client.send_quietly(group, data.to_vec()).await?.seq as f64));
            }
            Action::SendTransient { data } => client.send_transient(group, &data).await?,
            Action::Queue { data, is_quiet } => {
                return Ok(Reply::Number(client.queue(group, data.into(), is_quiet)? as f64));
            }
            Action::Waiting => {
                return Ok(Reply::Waiting(client.waiting(group)?.into_iter().map(waiting).collect()));
            }
            Action::Cancel { id } => return Ok(Reply::Flag(client.cancel(group, id)?)),
            Action::Join { trust_gateway: false } => client.rejoin(group).await?,
            Action::Join { trust_gateway: true } => client.rejoin_unvouched(group).await?,
            Action::Invite { clients } => client.invite_all(group, &client_ids(&clients)?).await?,
            Action::Remove { clients } => _ = client.remove(group, &client_ids(&clients)?).await?,
            Action::Update => _ = client.update(group).await?,
            Action::Send { data } => return Ok(Reply::Number(client.send(group, data).await?.seq as f64)),
            Action::Messages { after } => {
                let stored = client.messages(group, after, usize::MAX)?;
                let beyond = stored.len().saturating_sub(self.kept_messages.try_into().unwrap_or(usize::MAX));
                let kept = stored.into_iter().skip(beyond);
                return Ok(Reply::Messages(kept.map(|stored| message(self, group, stored)).collect()));
            }
            Action::Keys => {
                let describe = |key: mls_client::MemberKey| Key {
                    member: mls_client::text::name(&key.member),
                    fingerprint: key.fingerprint(),
                    signature_key: key.signature_key.into(),
                    safety_number: key.safety_number,
                    is_verified: key.is_verified,
                };
                return Ok(Reply::Keys(client.member_keys(group)?.into_iter().map(describe).collect()));
            }
            Action::Sync => drop(client.sync(group).await?),
            Action::Leave => client.leave(group).await?,
            Action::Delete => client.delete_group(group).await?,
            Action::Forget => {
                if !matches!(client.group(group)?.status, Status::Left(_) | Status::Closed) {
                    return Err(Failure::new(
                        "MEMBER",
                        "this client is a member of the group: leave it first",
                    ));
                }
                client.forget_group(group)?;
                self.provisional.borrow_mut().remove(group);
                forgotten(&Id::Ordered(group.clone()));
            }
        }
        Ok(Reply::Done)
    }

    async fn in_dimls(&self, group: &DgroupId, action: Action) -> Result<Reply, Failure> {
        match action {
            Action::Update => self.dgroups.update(group)?,
            Action::Send { data } => return Ok(Reply::Number(self.dgroups.send(group, &data).await? as f64)),
            Action::Messages { after } => {
                let most = self.kept_messages.try_into().unwrap_or(usize::MAX);
                let said = self.dgroups.session(group)?.with(|session| session.messages(after, most))?;
                return Ok(Reply::Messages(said.into_iter().map(|said| dimls_message(self, said)).collect()));
            }
            Action::Sync => self.dgroups.session(group)?.caught_up(mls_client::limits::CALL_TIMEOUT).await,
            Action::Accept
            | Action::Decline
            | Action::Rename { .. }
            | Action::SetRights { .. }
            | Action::SetRole { .. }
            | Action::Page { .. }
            | Action::SendQuietly { .. }
            | Action::SendTransient { .. }
            | Action::Queue { .. }
            | Action::Waiting
            | Action::Cancel { .. } => return Err(not_in_dimls()),
            Action::Keys => {
                return Err(Failure::new("WRONG_KIND", "keys are verified in MLS and DeMLS groups"));
            }
            Action::Forget => {
                self.dgroups.forget(group).await?;
                forgotten(&Id::Dimls(*group));
            }
            Action::Join { .. }
            | Action::Invite { .. }
            | Action::Remove { .. }
            | Action::Leave
            | Action::Delete => {
                let message =
                    "a DiMLS group keeps the members that it began with: create a successor, or forget it";
                return Err(Failure::new("WRONG_KIND", message));
            }
        }
        Ok(Reply::Done)
    }

    /// Deletes the messages beyond those that are kept.
    pub(crate) fn trim(&self, group: &GroupId) -> Result<(), Failure> {
        if self.client.keep_messages(group, self.kept_messages)? > 0 {
            file::erase();
        }
        Ok(())
    }

    fn ids(&self) -> Result<Vec<Id>, Failure> {
        let ordered = self.client.group_ids()?.into_iter().map(Id::Ordered);
        Ok(ordered.chain(self.dgroups.ids().into_iter().map(Id::Dimls)).collect())
    }

    pub(crate) fn find(&self, group: &str) -> Result<Id, Failure> {
        let id = group_id(group)?;
        let dimls = id.as_bytes().try_into().ok().map(DgroupId).filter(|id| self.dgroups.session(id).is_ok());
        Ok(dimls.map_or(Id::Ordered(id), Id::Dimls))
    }

    /// Whether anybody has created a group under the id of a DiMLS group of this client. The program is not told of such a one: it would
    /// take its messages for those of the other.
    pub(crate) fn is_shadowed(&self, id: &Id) -> bool {
        matches!((id, self.find(&id.hex())), (Id::Ordered(_), Ok(Id::Dimls(_))))
    }

    pub(crate) fn touch(&self, id: Id) -> Id {
        self.touched.borrow_mut().insert(id.clone());
        id
    }
}

fn forgotten(id: &Id) {
    file::erase();
    output(Output::Forgotten { group: id.hex() });
}

fn not_in_dimls() -> Failure {
    Failure::new(
        "WRONG_KIND",
        "a DiMLS group has no roles, name, invitations or pages, and only plain messages: use an MLS or DeMLS group",
    )
}

pub(crate) fn malformed(error: impl ToString) -> Failure {
    Failure::new("MALFORMED", error)
}

fn group_id(text: &str) -> Result<GroupId, Failure> {
    GroupId::new(hex::decode(text).map_err(malformed)?).map_err(malformed)
}

fn client_id(name: &str) -> Result<ClientId, Failure> {
    parse_name(name).map_err(malformed)
}

fn client_ids(names: &[String]) -> Result<Vec<ClientId>, Failure> {
    names.iter().map(|name| client_id(name)).collect()
}

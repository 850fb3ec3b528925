//! `concordat.gateway.v1.DimlsGroups`: what clients call.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::{
        CreateDgroupRequest, CreateDgroupResponse, DeleteDgroupRequest, DeleteDgroupResponse, DimlsItem,
        ListDgroupsRequest, ListDgroupsResponse, StreamPosition, SubmitItemRequest, SubmitItemResponse,
        SubscribeItemsRequest, SubscribeItemsResponse,
        dimls_groups_server::{DimlsGroups, DimlsGroupsServer},
    },
    log::v1::Reason,
};
use futures::{Stream as Futures, stream};
use group_log::{
    ClientId, GroupId,
    dimls::{DgroupId, Setup},
    key_package::KeyPackage,
    limits::{MAX_COMMIT_BYTES, MAX_SEQ},
    person::is_misleading,
};
use public_group::wire::Credential;
use service_kit::shutdown::Drain;
use tonic::{Request, Response, Status};

use super::{
    dgroups::Standing,
    limits::{CLIENT_DGROUPS_MAX, DGROUPS_MAX, SETUP_BYTES_MAX},
    store::{DimlsStore, StoreError, Stored},
    subscription::Subscription,
};
use crate::{
    admission::principal,
    directory::SiteDirectory,
    error::GatewayError,
    identity::while_proven,
    limits::{CLIENT_MESSAGE_BYTES_MAX, CLUSTER_MESSAGE_BYTES_MAX},
    metrics,
    mls::{self, MessageKind, Outline},
    quota::Meter,
};

/// The service. Clones share everything.
#[derive(Clone)]
pub(crate) struct DimlsApi {
    /// Nothing in a gateway that keeps no data.
    pub(crate) store: Option<Arc<DimlsStore>>,
    pub(crate) site: Option<Arc<SiteDirectory>>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) drain: Drain,
}

impl From<StoreError> for GatewayError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Full => GatewayError::overloaded("the number of DiMLS groups", DGROUPS_MAX),
            StoreError::TooManyDgroups => over_quota("DiMLS groups that it has created", CLIENT_DGROUPS_MAX),
            StoreError::NoRoom(bytes) => {
                GatewayError::overloaded("what this gateway keeps of DiMLS groups", format!("{bytes} bytes"))
            }
            other => GatewayError::Storage(other.to_string()),
        }
    }
}

/// Waiting does not help, so this has no hint when to try again.
fn over_quota(what: &str, limit: u64) -> GatewayError {
    metrics::refusal("quota");
    let message = format_args!(
        "the client's quota of {what} is used up ({limit}); delete groups that are no longer needed (each \
         member that took part must call DeleteDgroup)"
    );
    GatewayError::Refused(convert::refused(
        Reason::Quota,
        message,
        [("what", what.into()), ("limit", limit.to_string())],
    ))
}

/// Whether a member in this standing may read and write.
pub(super) fn may_use((standing, is_deleted): (Standing, bool)) -> Result<(), GatewayError> {
    if standing == Standing::Left {
        let message = "this client has permanently left the DGroup; create another one";
        return Err(GatewayError::Refused(convert::refused(Reason::GroupClosed, message, [])));
    }
    if is_deleted { Err(GatewayError::GroupNotFound) } else { Ok(()) }
}

/// Runs what waits for the disk where it holds nobody up.
pub(crate) async fn on_disk<T: Send + 'static>(
    store: &Arc<DimlsStore>,
    work: impl FnOnce(&DimlsStore) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, GatewayError> {
    let store = Arc::clone(store);
    match tokio::task::spawn_blocking(move || work(&store)).await {
        Ok(result) => Ok(result?),
        Err(error) => Err(GatewayError::Storage(error.to_string())),
    }
}

fn dgroup_id(bytes: &Bytes) -> Result<DgroupId, GatewayError> {
    DgroupId::from_slice(bytes).ok_or_else(|| GatewayError::bad_field("dgroup_id", "32 bytes", bytes.len()))
}

impl DimlsApi {
    /// The service to be served.
    pub(crate) fn into_service(self) -> DimlsGroupsServer<Self> {
        DimlsGroupsServer::new(self)
            .max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
    }

    fn store(&self) -> Result<&Arc<DimlsStore>, GatewayError> {
        self.store.as_ref().ok_or(GatewayError::NoStorage)
    }

    /// The name of a DGroup's quotas. Clients do not know the storage's id, so none can give an MLS group this name and use them up.
    fn metered(&self, id: &DgroupId) -> Result<GroupId, GatewayError> {
        let name = [&self.store()?.storage_id()[..], &id.0].concat();
        GroupId::new(name).map_err(|_| GatewayError::Protocol("a DGroup's id is not a valid group id"))
    }

    /// A DGroup that names the caller, and the caller's standing in it.
    async fn member_of(
        &self,
        id: DgroupId,
        caller: &ClientId,
    ) -> Result<(Setup, (Standing, bool)), GatewayError> {
        let caller = caller.clone();
        match on_disk(self.store()?, move |store| Ok((store.setup(&id)?, store.standing(&id, &caller)?)))
            .await?
        {
            (Some(setup), Some(standing)) => Ok((setup, standing)),
            (Some(_), None) => {
                metrics::refusal("not_a_member");
                Err(GatewayError::NotYours("only members of a DGroup can use it"))
            }
            (None, _) => Err(GatewayError::GroupNotFound),
        }
    }

    /// A DGroup that the caller may read and write in.
    async fn usable(&self, id: DgroupId, caller: &ClientId) -> Result<Setup, GatewayError> {
        let (setup, standing) = self.member_of(id, caller).await?;
        may_use(standing).map(|()| setup)
    }

    async fn create(&self, caller: ClientId, setup: Bytes) -> Result<DgroupId, GatewayError> {
        self.meter.submission(&caller)?;
        if setup.len() > SETUP_BYTES_MAX {
            return Err(GatewayError::bad_field(
                "setup",
                format!("at most {SETUP_BYTES_MAX} bytes"),
                setup.len(),
            ));
        }
        let setup = Setup::decode(&setup)
            .map_err(|e| GatewayError::bad_field("setup", "the setup of a DGroup", e))?;
        if setup.members().iter().any(|member| is_misleading(member.as_bytes())) {
            return Err(GatewayError::bad_field(
                "setup",
                "ids of people or devices",
                "an invalid device name",
            ));
        }
        if setup.number(&caller).is_none() {
            return Err(GatewayError::NotYours("only a member of a DGroup can create it"));
        }
        let id = setup.id();
        let create = move |store: &DimlsStore| store.standing(&store.create(&setup, &caller)?, &caller);
        may_use(on_disk(self.store()?, create).await?.ok_or(GatewayError::GroupNotFound)?).map(|()| id)
    }

    /// Clients enforce blocks, but a site cannot always tell them whom they have blocked. So it omits such invitations itself.
    async fn list(&self, caller: ClientId) -> Result<Vec<Bytes>, GatewayError> {
        let account = self.site.as_ref().and_then(|site| site.view(&caller.person()));
        on_disk(self.store()?, move |store| {
            let all = store.setups_of(&caller)?;
            let Some(account) = account else { return Ok(all) };
            let mut listed = Vec::new();
            for bytes in all {
                let setup = Setup::decode(&bytes).map_err(|_| StoreError::Damaged("a setup"))?;
                let names_blocked = setup.members().iter().any(|member| account.blocks(&caller, member));
                if !names_blocked
                    || matches!(store.standing(&setup.id(), &caller)?, Some((Standing::Joined, _)))
                {
                    listed.push(bytes);
                }
            }
            Ok(listed)
        })
        .await
    }

    async fn submit(&self, caller: ClientId, request: SubmitItemRequest) -> Result<u64, GatewayError> {
        let id = dgroup_id(&request.dgroup_id)?;
        let bytes = request.item.as_ref().map_or(0, |item| item.message.len() + item.welcome.len());
        self.meter.submission(&caller)?;
        let setup = self.usable(id, &caller).await?;
        let _under_way = self.meter.group(&self.metered(&id)?, bytes)?;
        let mut item = request.item.ok_or_else(|| GatewayError::bad_field("item", "an item", "nothing"))?;
        if !item.owner.is_empty() && item.owner != caller.as_bytes() {
            return Err(GatewayError::NotYours("only the owner of a stream can write to it"));
        }
        item.owner = caller.to_bytes();
        let item = check(&id, &setup, item)?;
        mls::admit_dimls_item(&item.message)?;
        let seq = item.seq;
        let stored = on_disk(self.store()?, move |store| store.submit(id, item)).await?;
        let refused = |reason, message: &str, facts: [(&str, String); 2]| {
            Err(GatewayError::Refused(convert::refused(reason, format_args!("{message}"), facts)))
        };
        metrics::mesh_items("client", 1);
        match stored {
            Stored::Kept { contiguous } => Ok(contiguous),
            // It was here, and was delivered or can be delivered by nobody.
            Stored::Dropped => Ok(seq),
            Stored::Deleted => Err(GatewayError::GroupNotFound),
            Stored::OverQuota { limit } => {
                Err(over_quota("bytes of DiMLS items that cannot be dropped", limit))
            }
            Stored::TooFar { contiguous } => refused(
                Reason::EpochAhead,
                "too many earlier items are missing, or there is no space to buffer this item until they arrive; submit those first",
                [("expected", (contiguous + 1).to_string()), ("got", seq.to_string())],
            ),
            Stored::Conflict => refused(
                Reason::WrongState,
                "another item already has this number; was the client's state restored from a copy?",
                [("expected", "the item with this number".into()), ("got", "another one".into())],
            ),
        }
    }
}

#[tonic::async_trait]
impl DimlsGroups for DimlsApi {
    async fn create_dgroup(
        &self,
        request: Request<CreateDgroupRequest>,
    ) -> Result<Response<CreateDgroupResponse>, Status> {
        let caller = principal(&request)?.client.clone();
        let id = self.create(caller, request.into_inner().setup).await?;
        Ok(Response::new(CreateDgroupResponse { dgroup_id: id.to_bytes() }))
    }

    async fn delete_dgroup(
        &self,
        request: Request<DeleteDgroupRequest>,
    ) -> Result<Response<DeleteDgroupResponse>, Status> {
        let caller = principal(&request)?.client.clone();
        self.meter.submission(&caller)?;
        let id = dgroup_id(&request.get_ref().dgroup_id)?;
        self.member_of(id, &caller).await?;
        let deleted = on_disk(self.store()?, move |store| store.leave(&id, &caller)).await?;
        Ok(Response::new(DeleteDgroupResponse { deleted }))
    }

    async fn list_dgroups(
        &self,
        request: Request<ListDgroupsRequest>,
    ) -> Result<Response<ListDgroupsResponse>, Status> {
        let caller = principal(&request)?.client.clone();
        self.meter.read(&caller)?;
        Ok(Response::new(ListDgroupsResponse { setups: self.list(caller).await? }))
    }

    async fn submit_item(
        &self,
        request: Request<SubmitItemRequest>,
    ) -> Result<Response<SubmitItemResponse>, Status> {
        let caller = principal(&request)?.client.clone();
        let contiguous = self.submit(caller, request.into_inner()).await?;
        Ok(Response::new(SubmitItemResponse { contiguous }))
    }

    type SubscribeItemsStream = Pin<Box<dyn Futures<Item = Result<SubscribeItemsResponse, Status>> + Send>>;

    async fn subscribe_items(
        &self,
        request: Request<SubscribeItemsRequest>,
    ) -> Result<Response<Self::SubscribeItemsStream>, Status> {
        let who = principal(&request)?.clone();
        let stream_held = self.meter.client_streams.hold(&who.client)?;
        self.meter.read(&who.client)?;
        let SubscribeItemsRequest { dgroup_id: id, cursor: positions } = request.into_inner();
        let id = dgroup_id(&id)?;
        let setup = self.usable(id, &who.client).await?;
        let mut cursor = BTreeMap::new();
        for StreamPosition { owner, seq } in positions {
            let owner = convert::client_id("cursor.owner", owner).map_err(GatewayError::bad_wire)?;
            let Some(number) = setup.number(&owner) else {
                return Err(GatewayError::bad_field("cursor.owner", "a member", "another client").into());
            };
            if seq > MAX_SEQ {
                return Err(GatewayError::bad_field("cursor.seq", "0 to 2^62", seq).into());
            }
            cursor.insert(setup.members()[number].clone(), seq);
        }
        let held = (stream_held, self.meter.group_subscriptions.hold(&self.metered(&id)?)?);
        let (store, drain) = (Arc::clone(self.store()?), self.drain.clone());
        let subscription = Subscription::new(store, drain, id, who.client.clone(), cursor);
        let events = stream::try_unfold((subscription, held), |(mut subscription, held)| async move {
            let event = Some(subscription.next().await?);
            Ok::<_, Status>(Some((SubscribeItemsResponse { event }, (subscription, held))))
        });
        Ok(Response::new(while_proven(&who, events)))
    }
}

/// An item that may be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    pub owner: ClientId,
    pub seq: u64,
    pub message: Bytes,
    /// MLSMessage with the Welcome, or empty.
    pub welcome: Bytes,
}

impl Item {
    /// What it carries, in bytes.
    pub fn bytes(&self) -> usize {
        self.message.len() + self.welcome.len()
    }
}

impl From<Item> for DimlsItem {
    fn from(item: Item) -> Self {
        let Item { owner, seq, message, welcome } = item;
        DimlsItem { owner: owner.to_bytes(), seq, message, welcome }
    }
}

/// Checks an item of a DGroup. Its message must be a KeyPackage, or in the Send Group of the stream's owner, where a handshake must come
/// from leaf 0: the owner's.
pub(crate) fn check(dgroup: &DgroupId, setup: &Setup, item: DimlsItem) -> Result<Item, GatewayError> {
    let owner =
        concordat_proto::convert::client_id("item.owner", item.owner).map_err(GatewayError::bad_wire)?;
    if setup.number(&owner).is_none() {
        return Err(GatewayError::NotYours("only members of the DGroup have a stream in it"));
    }
    if item.seq == 0 || item.seq > MAX_SEQ {
        return Err(GatewayError::bad_field("item.seq", "1 to 2^62", item.seq));
    }
    let got = item.message.len() + item.welcome.len();
    if got > MAX_COMMIT_BYTES {
        let expected = format!("message and welcome of at most {MAX_COMMIT_BYTES} bytes together");
        return Err(GatewayError::bad_field("item", expected, got));
    }
    // MLSMessage: version (2 bytes), wire format; 5 is mls_key_package.
    let is_commit = if item.message.get(2..4) == Some(&[0, 5]) {
        key_package_of(&owner, &item.message)?;
        false
    } else {
        let message = mls::message(&item.message)?;
        if message.group_id != dgroup.send_group(&owner) {
            return Err(GatewayError::NotYours("only the owner of a Send Group can write to it"));
        }
        if message.public.as_deref().and_then(Outline::of).is_some_and(|outline| outline.sender != Some(0)) {
            return Err(GatewayError::NotYours("only the owner, at leaf 0, can commit in a Send Group"));
        }
        message.kind == MessageKind::Commit
    };
    if !item.welcome.is_empty() {
        if !is_commit {
            return Err(GatewayError::bad_field("item.welcome", "nothing without a commit", "a Welcome"));
        }
        mls::welcome(&item.welcome)?;
    }
    Ok(Item { owner, seq: item.seq, message: item.message, welcome: item.welcome })
}

fn key_package_of(owner: &ClientId, message: &[u8]) -> Result<(), GatewayError> {
    let bad = |got: String| GatewayError::bad_field("item.message", "a KeyPackage of the owner", got);
    let package = KeyPackage::read(message).map_err(|e| bad(e.to_string()))?;
    match mls::client_of(Credential { kind: package.credential.kind, content: &package.credential.content }) {
        Some(client) if client != owner.as_bytes() => Err(bad("one of another client".into())),
        _ => Ok(()),
    }
}

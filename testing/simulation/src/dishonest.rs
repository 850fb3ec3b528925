//! A dishonest member of an `mls` group: it adds a leaf under another client's name, and after its removal tries every GroupInfo that it has
//! seen or is given. Between its attempts the seed kills the gateway or the leader, so that neither can rely on what it had in memory.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, GetGroupInfoResponse, submit_response::Outcome},
    log::v1::{Accepted, Head, PendingWelcome, Reason},
};
use futures::{FutureExt, future::ready};
use mls_client::{
    Change, Client, ClientId, DEFAULT_CIPHERSUITE, Error, GroupId, GrpcTransport, Identity, NewGroup,
    Options, Randomness, Security, Store, Transport,
    transport::{Call, CallStream},
};
use parking_lot::Mutex;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use testbed::{seed, wait::eventually};

use crate::world::{End, World};

/// A gateway or a node that was killed serves again within this time.
const BACK_WITHIN: Duration = Duration::from_secs(30);

/// Plays it, and fails if the dishonest member gets anywhere.
pub async fn play(world: &World) -> anyhow::Result<()> {
    let mut rng = seed::rng(world.common().seed, u64::MAX - 200);
    let open = |name| device(name, Arc::new(connect(world, name)?));
    let (ann, bob, carol, mallory) = (open("ann")?, open("bob")?, open("carol")?, open("mallory")?);
    for client in [&bob, &carol, &mallory] {
        client.publish_key_packages().await?;
    }
    let group = ann.create_group(NewGroup::default()).await?;
    ann.invite(&group, &[bob.id().clone(), mallory.id().clone()]).await?;
    ensure!(mallory.join_waiting(Duration::from_secs(2)).await?.len() == 1, "mallory has not joined");
    let group_info = async || {
        let member = connect(world, "ann")?;
        let ask = async || member.get_group_info(group.to_bytes()).await.ok();
        anyhow::Ok(eventually("the GroupInfo", BACK_WITHIN, ask).await?)
    };

    let forger = Arc::new(Tampering::new(world, "forger", GetGroupInfoResponse::default())?);
    // Nothing is uploaded, so the result says nothing.
    let _ = device("carol", forger.clone())?.publish_key_packages().await;
    let forged = forger.key_packages.lock().pop().context("no KeyPackage was made")?;
    trouble(world, &mut rng)?;
    let added = mallory.commit(&group, Change::new().invite_with(carol.id().clone(), forged)).await;
    members_are(&ann, &group, &["ann", "bob", "mallory"]).await.context("after a leaf in carol's name")?;
    ensure!(added.as_ref().is_err_and(is_denied), "a leaf in carol's name was answered with {added:?}");

    let old = group_info().await?;
    ann.remove(&group, &[mallory.id().clone()]).await?;
    let (removed_at, in_the_removal) = (ann.group(&group)?.seq, group_info().await?);
    let mut break_in = async |name, what, info: &GetGroupInfoResponse| {
        trouble(world, &mut rng)?;
        let joined = device(name, Arc::new(Tampering::new(world, name, info.clone())?))?.rejoin(&group).await;
        members_are(&ann, &group, &["ann", "bob"])
            .await
            .with_context(|| format!("after {name} used {what}"))?;
        anyhow::Ok(joined.is_err_and(|error| is_denied(&error)))
    };
    // This one may also just lose its race.
    break_in("mallory", "an old GroupInfo", &old).await?;
    for name in ["mallory", "accomplice"] {
        let is_refused = break_in(name, "the GroupInfo in the removing commit", &in_the_removal).await?;
        ensure!(is_refused, "{name} was not refused with the GroupInfo in the removing commit");
    }
    ann.update(&group).await?;
    let newest = group_info().await?;
    ensure!(break_in("mallory", "a leaked GroupInfo", &newest).await?, "a leaked GroupInfo was not refused");

    ann.send(&group, "after the removal").await?;
    let request = pb::ReadEntriesRequest { group_id: group.to_bytes(), ..pb::ReadEntriesRequest::default() };
    let shown = connect(world, "mallory")?.read_entries(request).await.map(|page| page.entries);
    ensure!(shown.iter().flatten().all(|entry| entry.seq <= removed_at), "mallory reads beyond her removal");

    // The control: in the same way a member that has lost its state does come back.
    let resync = Arc::new(Tampering::new(world, "bob", group_info().await?)?);
    device("bob", resync)?.rejoin(&group).await.context("a member cannot resync")?;
    members_are(&ann, &group, &["ann", "bob"]).await
}

fn trouble(world: &World, rng: &mut ChaCha8Rng) -> anyhow::Result<()> {
    match (rng.random_range(0..3), world.leader(1)) {
        (0, _) => {
            world.end_gateway(1, End::Killed)?;
            world.start_gateway(1)?;
        }
        (1, Some(leader)) => {
            world.end_node(leader, End::Killed)?;
            world.start_again(leader)?;
        }
        _ => {}
    }
    Ok(())
}

async fn members_are(member: &Client, group: &GroupId, names: &[&str]) -> anyhow::Result<()> {
    let members = member.sync(group).await?.members;
    let found: BTreeSet<_> = members.iter().map(|name| String::from_utf8_lossy(name)).collect();
    ensure!(
        members.len() == names.len() && found.iter().eq(names),
        "the members are {found:?}, not {names:?}"
    );
    Ok(())
}

fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Call(error) if error.reason == Some(Reason::PermissionDenied))
}

fn connect(world: &World, name: &'static str) -> anyhow::Result<GrpcTransport> {
    let ground = world.ground();
    let (network, url) = (ground.caller.network().clone(), format!("http://{}", ground.gateways[0]));
    Ok(GrpcTransport::over(network, &url, &ClientId::new(name)?, &Security::default())?)
}

/// A client with new keys under `name`.
fn device(name: &'static str, transport: Arc<dyn Transport>) -> anyhow::Result<Client> {
    let mut store = Store::in_memory()?;
    Identity::create(&mut store, ClientId::new(name)?, DEFAULT_CIPHERSUITE)?;
    // A commit on an old GroupInfo loses every attempt, with a backoff after each.
    let options = Options { one_time_key_packages: 1, max_commit_attempts: 3, ..Options::default() };
    // The simulated machine draws these bytes from the seed.
    Ok(Client::new(store, transport, options, Randomness::from_os())?)
}

/// Makes an honest client dishonest: it joins by a GroupInfo that it got elsewhere, and its KeyPackages are kept instead of uploaded.
struct Tampering {
    gateway: GrpcTransport,
    group_info: GetGroupInfoResponse,
    key_packages: Mutex<Vec<Bytes>>,
}

impl Tampering {
    fn new(world: &World, name: &'static str, group_info: GetGroupInfoResponse) -> anyhow::Result<Self> {
        Ok(Self { gateway: connect(world, name)?, group_info, key_packages: Mutex::default() })
    }
}

macro_rules! passed_on {
    ($($call:ident($request:ty) -> $answer:ty;)*) => {
        $(fn $call(&self, request: $request) -> Call<'_, $answer> {
            self.gateway.$call(request)
        })*
    };
}

impl Transport for Tampering {
    fn get_head(&self, _: pb::GetHeadRequest) -> Call<'_, Head> {
        ready(Ok(self.group_info.head.clone().unwrap_or_default())).boxed()
    }

    fn get_group_info(&self, _: Bytes) -> Call<'_, GetGroupInfoResponse> {
        ready(Ok(self.group_info.clone())).boxed()
    }

    fn upload_key_packages(
        &self,
        request: pb::UploadKeyPackagesRequest,
    ) -> Call<'_, pb::UploadKeyPackagesResponse> {
        self.key_packages.lock().extend(request.key_packages);
        ready(Ok(pb::UploadKeyPackagesResponse::default())).boxed()
    }

    fn key_package_status(&self) -> Call<'_, pb::GetKeyPackageStatusResponse> {
        self.gateway.key_package_status()
    }

    passed_on! {
        create_group(pb::CreateGroupRequest) -> Accepted;
        submit(pb::SubmitRequest) -> Outcome;
        subscribe(pb::SubscribeRequest) -> CallStream<pb::SubscribeResponse>;
        read_entries(pb::ReadEntriesRequest) -> pb::ReadEntriesResponse;
        read_branch_entries(pb::ReadBranchEntriesRequest) -> pb::ReadBranchEntriesResponse;
        offer_branch_entries(pb::OfferBranchEntriesRequest) -> pb::OfferBranchEntriesResponse;
        upload_branch_entries(pb::UploadBranchEntriesRequest) -> pb::UploadBranchEntriesResponse;
        close_group(pb::CloseGroupRequest) -> Accepted;
        set_policy(pb::SetPolicyRequest) -> Accepted;
        claim_key_package(pb::ClaimKeyPackageRequest) -> pb::ClaimKeyPackageResponse;
        watch_welcomes(pb::WatchWelcomesRequest) -> CallStream<PendingWelcome>;
        ack_welcomes(pb::AckWelcomesRequest) -> u32;
    }
}

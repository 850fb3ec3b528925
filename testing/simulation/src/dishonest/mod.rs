//! A dishonest member of an `mls` or a `demls` group. Mallory speaks as others and tries to take the group from them. Then she is removed, in
//! a `demls` group on a branch, and tries to write, to read and to come back. Before her attempts the seed kills the gateway or the leader,
//! so that neither can rely on what it had in memory.

mod roles;
mod tampering;

use std::{collections::BTreeSet, fmt::Debug, sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, GetGroupInfoResponse, SubmitRequest, submit_response::Outcome},
    log::v1::{self as log, Policy, Reason, content::Content},
};
use mls_client::{
    Change, Client, ClientId, Committed, DEFAULT_CIPHERSUITE, Error, GroupId, GroupKind, GrpcTransport,
    Identity, NewGroup, Options, Randomness, Security, Store, Transport,
    transport::{Call, CallError},
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use testbed::{seed, wait::eventually};

use self::tampering::Tampering;
use crate::{
    wire::{GATEWAYS, Party},
    world::{End, World},
};

/// A gateway or a node that was killed serves again within this time.
const BACK_WITHIN: Duration = Duration::from_secs(30);

/// Plays it, and fails if the dishonest member gets anywhere.
pub async fn play(world: &World, kind: GroupKind) -> anyhow::Result<()> {
    let mut play = Play::begin(world, kind).await?;
    play.speak_as_others().await?;
    play.take_the_group().await?;

    let (Play { mallory, group, .. }, old) = (&play, play.group_info().await?);
    let commit = mallory.wire.submission_of(mallory.client.update(group)).await?;
    let message = mallory.wire.submission_of(mallory.client.send(group, "still here")).await?;
    play.is_refused("a stranger's message", "accomplice", &message).await?;
    let removed_at = play.remove(&message, &commit, &old).await?;

    let in_the_removal = play.group_info().await?;
    play.is_out(&message, removed_at).await.context("after her removal")?;
    for name in ["mallory", "accomplice"] {
        play.break_in(name, &in_the_removal, removed_at).await.context("by the GroupInfo in the removal")?;
    }
    play.commit_without_a_tree().await?;
    play.is_out(&message, removed_at).await.context("after a commit without a tree")?;
    play.ann.client.update(&play.group).await?;
    let newest = play.group_info().await?;
    play.break_in("mallory", &newest, removed_at).await.context("by a leaked GroupInfo")?;
    // These may also just lose their races.
    for info in [&old, &in_the_removal] {
        play.rejoin("mallory", info, removed_at).await.context("by an old GroupInfo")?;
    }

    // The control: in the same way a member that has lost its state does come back.
    let newest = if kind == GroupKind::Demls { play.before_stable(newest).await? } else { newest };
    let bob = Device::new(world, "bob", Some(newest))?;
    bob.client.rejoin(&play.group).await.context("a member cannot resync")?;
    play.members_are(&["ann", "bob"]).await?;
    roles::play(world, kind).await.context("in a group with roles")
}

/// Ann's group, with Bob and Mallory in it. Carol has published KeyPackages.
struct Play<'w> {
    world: &'w World,
    rng: ChaCha8Rng,
    kind: GroupKind,
    group: GroupId,
    ann: Device,
    bob: Device,
    mallory: Device,
}

impl<'w> Play<'w> {
    async fn begin(world: &'w World, kind: GroupKind) -> anyhow::Result<Self> {
        let open = |name| Device::new(world, name, None);
        let (ann, bob, mallory) = (open("ann")?, open("bob")?, open("mallory")?);
        for device in [&bob, &mallory, &open("carol")?] {
            device.client.publish_key_packages().await?;
        }
        let group = ann.client.create_group(NewGroup { kind, ..NewGroup::default() }).await?;
        ann.client.invite(&group, &[bob.client.id().clone(), mallory.client.id().clone()]).await?;
        for device in [&bob, &mallory] {
            let joined = async || device.client.join_waiting(Duration::from_millis(300)).await.ok()?.pop();
            eventually("a Welcome", BACK_WITHIN, joined).await?;
        }
        let rng = seed::rng(world.common().seed, u64::MAX - 200);
        Ok(Self { world, rng, kind, group, ann, bob, mallory })
    }

    async fn speak_as_others(&mut self) -> anyhow::Result<()> {
        let (forger, carol) = (Device::new(self.world, "carol", None)?, ClientId::new("carol")?);
        let forged = forger.wire.key_package_of(forger.client.publish_key_packages()).await?;
        let twin = self.mallory.commit(&self.group, Change::new().invite_with(carol.clone(), forged)).await?;
        let mut misdirected = self.mallory.commit(&self.group, Change::new().invite(carol)).await?;
        misdirected.recipients.iter_mut().for_each(|to| to.client_id = "accomplice".into());
        let bobs = self.bob.commit(&self.group, Change::new().update()).await?;
        let own = self.mallory.commit(&self.group, Change::new().update()).await?;

        // A gateway that has just started has heard of no quorum yet.
        self.restart_the_gateway()?;
        self.is_refused("a leaf in carol's name", "mallory", &twin).await?;
        self.trouble()?;
        self.is_refused("a leaf in carol's name", "mallory", &twin).await?;
        self.is_refused("a false recipient", "mallory", &misdirected).await?;
        self.is_refused("bob's commit", "mallory", &bobs).await?;
        if self.kind == GroupKind::Demls {
            self.upload_is_refused("her commit as bob's branch", "bob", &own).await?;
        }
        self.members_are(&["ann", "bob", "mallory"]).await
    }

    async fn take_the_group(&mut self) -> anyhow::Result<()> {
        self.trouble()?;
        let turns = |order: &[&'static str]| {
            let order = order.iter().map(|name| (*name).into()).collect();
            Policy { turns: Some(log::Turns { turn_ms: 1000, order }), ..Policy::default() }
        };
        let policies = [
            ("a shorter log", Policy { retain_entries: 1, ..Policy::default() }),
            ("turns for a stranger", turns(&["ann", "bob", "mallory", "accomplice"])),
            ("all turns for herself", turns(&["mallory"])),
        ];
        let (mallory, epoch) = (connect(self.world, "mallory")?, self.ann.client.group(&self.group)?.epoch);
        // DeMLS groups take no turns.
        let kind = self.kind;
        for (what, policy) in
            policies.into_iter().filter(|(_, policy)| kind == GroupKind::Mls || policy.turns.is_none())
        {
            let request =
                pb::SetPolicyRequest { group_id: self.group.to_bytes(), epoch, policy: Some(policy) };
            denied(what, answer(|| mallory.set_policy(request.clone())).await?)?;
        }
        Ok(())
    }

    /// Ann removes Mallory and says something. Returns the number of the removing commit in the log.
    async fn remove(
        &mut self,
        message: &SubmitRequest,
        commit: &SubmitRequest,
        old: &GetGroupInfoResponse,
    ) -> anyhow::Result<u64> {
        let (ann, group) = (self.ann.client.clone(), self.group.clone());
        let on_a_branch = self.kind == GroupKind::Demls;
        // A gateway opens a branch only of a group that it has been asked for.
        ann.send(&group, "before the removal").await?;
        if on_a_branch {
            self.cut_off_the_gateway()?;
        }
        let removed = ann.remove(&group, &[self.mallory.client.id().clone()]).await?;
        ensure!(
            matches!(removed, Committed::Provisional { .. }) == on_a_branch,
            "the removal is {removed:?}"
        );
        ann.send(&group, "after the removal").await?;
        if on_a_branch {
            self.trouble()?;
            self.is_refused("her message on the branch", "mallory", message).await?;
            self.is_refused("her commit beside the branch", "mallory", commit).await?;
            self.upload_is_refused("a branch of her own", "mallory", commit).await?;
            let rejoined = Device::new(self.world, "mallory", Some(old.clone()))?.client.rejoin(&group).await;
            ensure!(rejoined.as_ref().is_err_and(is_denied), "her resync on the branch is {rejoined:?}");
            self.world.wire().mend_all();
        }
        let (reader, epoch) = (connect(self.world, "ann")?, ann.group(&group)?.epoch);
        let in_the_log = async || {
            let entries = reader.read_entries(self.whole_log()).await.ok()?.entries;
            let commits = entries.iter().filter(is_commit).nth(usize::try_from(epoch).ok()? - 1);
            commits.map(|commit| commit.seq)
        };
        Ok(eventually("the removal in the log", BACK_WITHIN, in_the_log).await?)
    }

    /// Bob commits without a GroupInfo, which only an `mls` group takes.
    async fn commit_without_a_tree(&mut self) -> anyhow::Result<()> {
        self.bob.client.sync(&self.group).await?;
        let commit = self.bob.commit(&self.group, Change::new().update()).await?;
        let commit = SubmitRequest { group_info: Bytes::new(), ..commit };
        if self.kind == GroupKind::Demls {
            return self.is_refused("a commit without a tree", "bob", &commit).await;
        }
        let bob = connect(self.world, "bob")?;
        let outcome = answer(|| bob.submit(commit.clone())).await??;
        ensure!(matches!(outcome, Outcome::Accepted(_)), "a commit without a tree is {outcome:?}");
        self.members_are(&["ann", "bob"]).await
    }

    /// Mallory writes nothing, and reads nothing beyond her removal.
    async fn is_out(&mut self, message: &SubmitRequest, removed_at: u64) -> anyhow::Result<()> {
        self.trouble()?;
        let (mallory, group_id) = (connect(self.world, "mallory")?, self.group.to_bytes());
        let head = pb::GetHeadRequest { group_id: group_id.clone(), linearizable: true };
        denied("GetHead", answer(|| mallory.get_head(head.clone())).await?)?;
        denied("GetGroupInfo", answer(|| mallory.get_group_info(group_id.clone())).await?)?;
        self.is_refused("her message", "mallory", message).await?;
        for seq in 0..=removed_at + 1 {
            let cursor = log::cursor::Chain::Canonical(log::CanonicalCursor::new(seq, None));
            let request = pb::ReadEntriesRequest {
                cursor: Some(log::Cursor { chain: Some(cursor) }),
                ..self.whole_log()
            };
            let page = answer(|| mallory.read_entries(request.clone())).await?;
            let last = page.ok().and_then(|page| Some(page.entries.last()?.seq));
            ensure!(last <= Some(removed_at), "she reads entry {last:?}, and was removed by {removed_at}");
            // The control: what she may read is shown.
            ensure!(seq + 1 != removed_at || last.is_some(), "she is not shown her removal");
        }
        Ok(())
    }

    async fn break_in(
        &mut self,
        name: &'static str,
        info: &GetGroupInfoResponse,
        removed_at: u64,
    ) -> anyhow::Result<()> {
        let error = self.rejoin(name, info, removed_at).await?;
        ensure!(is_denied(&error), "{name} is not refused, but told: {error}");
        Ok(())
    }

    /// Why an external commit of a new device fails.
    async fn rejoin(
        &mut self,
        name: &'static str,
        info: &GetGroupInfoResponse,
        removed_at: u64,
    ) -> anyhow::Result<Error> {
        self.trouble()?;
        let device = Device::new(self.world, name, Some(info.clone()))?;
        let Err(error) = device.client.rejoin(&self.group).await else { bail!("{name} has joined") };
        self.members_are(&["ann", "bob"]).await?;
        let winner = device.wire.newest_winner();
        ensure!(winner <= removed_at, "{name} is shown entry {winner}, after the removal in {removed_at}");
        Ok(error)
    }

    async fn is_refused(&self, what: &str, by: &'static str, request: &SubmitRequest) -> anyhow::Result<()> {
        let gateway = connect(self.world, by)?;
        denied(what, answer(|| gateway.submit(request.clone())).await?)
    }

    /// Mallory uploads a commit as a branch of `author`.
    async fn upload_is_refused(
        &self,
        what: &str,
        author: &'static str,
        commit: &SubmitRequest,
    ) -> anyhow::Result<()> {
        let SubmitRequest { message, group_info, parent_state_id, .. } = commit.clone();
        let content = Some(Content::Commit(log::Commit { message, group_info, ..log::Commit::default() }));
        let content = Some(log::Content { content });
        let entries = vec![log::BranchEntry { parent_state_id, author: author.into(), content, facts: None }];
        let request = pb::UploadBranchEntriesRequest { group_id: self.group.to_bytes(), entries };
        let mallory = connect(self.world, "mallory")?;
        denied(what, answer(|| mallory.upload_branch_entries(request.clone())).await?)
    }

    async fn members_are(&self, names: &[&str]) -> anyhow::Result<()> {
        let members = self.ann.client.sync(&self.group).await?.members;
        let found: BTreeSet<_> = members.iter().map(|name| String::from_utf8_lossy(name)).collect();
        ensure!(
            members.len() == names.len() && found.iter().eq(names),
            "the members are {found:?}, not {names:?}"
        );
        Ok(())
    }

    /// The newest one, as a member could hand it on.
    async fn group_info(&self) -> anyhow::Result<GetGroupInfoResponse> {
        let ann = connect(self.world, "ann")?;
        Ok(answer(|| ann.get_group_info(self.group.to_bytes())).await??)
    }

    /// The newest GroupInfo as it was handed out before its commit became stable. Who joins by it reads a Stable entry, by which clients
    /// delete states, before its own commit.
    async fn before_stable(&self, mut info: GetGroupInfoResponse) -> anyhow::Result<GetGroupInfoResponse> {
        let ann = connect(self.world, "ann")?;
        let stable = async || {
            let entries = ann.read_entries(self.whole_log()).await.ok()?.entries;
            let commit = entries.iter().rfind(is_commit)?.clone();
            matches!(content(entries.last()?), Some(Content::Stable(_))).then_some(commit)
        };
        let commit = eventually("the last commit to be stable", BACK_WITHIN, stable).await?;
        let head = info.head.as_mut().context("a GroupInfo without a head")?;
        (head.seq, head.chain_hash) = (commit.seq, commit.chain_hash);
        Ok(info)
    }

    fn whole_log(&self) -> pb::ReadEntriesRequest {
        pb::ReadEntriesRequest { group_id: self.group.to_bytes(), ..pb::ReadEntriesRequest::default() }
    }

    fn trouble(&mut self) -> anyhow::Result<()> {
        match (self.rng.random_range(0..3), self.world.leader(1)) {
            (0, _) => self.restart_the_gateway()?,
            (1, Some(leader)) => {
                self.world.end_node(leader, End::Killed)?;
                self.world.start_again(leader)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn restart_the_gateway(&self) -> anyhow::Result<()> {
        self.world.end_gateway(1, End::Killed)?;
        Ok(self.world.start_gateway(1)?)
    }

    fn cut_off_the_gateway(&self) -> anyhow::Result<()> {
        for node in self.world.node_ids() {
            self.world.wire().cut(GATEWAYS + 1, Party::try_from(node)?);
            self.world.wire().cut(Party::try_from(node)?, GATEWAYS + 1);
        }
        Ok(())
    }
}

/// A client with new keys.
struct Device {
    client: Client,
    wire: Arc<Tampering>,
}

impl Device {
    /// If it is given a GroupInfo, it joins by that one.
    fn new(world: &World, name: &'static str, info: Option<GetGroupInfoResponse>) -> anyhow::Result<Self> {
        let mut store = Store::in_memory()?;
        Identity::create(&mut store, ClientId::new(name)?, DEFAULT_CIPHERSUITE)?;
        // A commit on an old GroupInfo loses every attempt, with a backoff after each.
        let options = Options { one_time_key_packages: 1, max_commit_attempts: 3, ..Options::default() };
        let wire = Arc::new(Tampering::new(connect(world, name)?, info));
        // The simulated machine draws these bytes from the seed.
        Ok(Self { client: Client::new(store, wire.clone(), options, Randomness::from_os())?, wire })
    }

    /// A commit that is made, and not submitted.
    async fn commit(&self, group: &GroupId, change: Change) -> anyhow::Result<SubmitRequest> {
        self.wire.submission_of(self.client.commit(group, change)).await
    }
}

fn connect(world: &World, name: &'static str) -> anyhow::Result<GrpcTransport> {
    let ground = world.ground();
    let (network, url) = (ground.caller.network().clone(), format!("http://{}", ground.gateways[0]));
    Ok(GrpcTransport::over(network, &url, &ClientId::new(name)?, &Security::default())?)
}

/// Calls until the answer is final: a gateway that is down has refused nothing.
async fn answer<'a, T>(call: impl Fn() -> Call<'a, T>) -> anyhow::Result<Result<T, CallError>> {
    let last =
        async || Some(call().await).filter(|answer| !answer.as_ref().is_err_and(CallError::is_temporary));
    Ok(eventually("a final answer", BACK_WITHIN, last).await?)
}

fn denied<T: Debug>(what: &str, answer: Result<T, CallError>) -> anyhow::Result<()> {
    match answer {
        Err(error) if error.reason == Some(Reason::PermissionDenied) => Ok(()),
        other => bail!("{what} was answered with {other:?}"),
    }
}

fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Call(error) if error.reason == Some(Reason::PermissionDenied))
}

fn is_commit(entry: &&log::Entry) -> bool {
    matches!(content(entry), Some(Content::Commit(_)))
}

fn content(entry: &log::Entry) -> Option<&Content> {
    entry.content.as_ref()?.content.as_ref()
}

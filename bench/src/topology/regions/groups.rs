//! Groups whose members are at chosen gateways, and the open loop of their key updates.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::catalogue::RANDOM_ID_BYTES;
use futures::{StreamExt, TryStreamExt, stream};
use testbed::wait::until;
use tokio_util::task::AbortOnDropHandle;

use super::usage::Usage;
use crate::{
    client::Arrivals,
    limits::SET_UP_AT_ONCE,
    mls::{Chain, Chains, Wanted},
    progress::Progress,
    topology::{
        Plan,
        limits::DELIVERY_DEADLINE,
        load::{self, Done, Load, Schedule},
        world::World,
    },
};

/// A running cluster, and what every measurement on it needs.
pub(super) struct Stage<'a> {
    pub(super) world: &'a World,
    pub(super) plan: &'a Plan,
    pub(super) chains: &'a Chains<'a>,
    pub(super) progress: &'a Progress,
    /// New groups are created in the shard of this group id, instead of where their gateway places them.
    pub(super) beside: Option<Bytes>,
}

/// Where the members of a group are, as indexes of the world's clients.
#[derive(Debug, Clone)]
pub(super) struct Members {
    /// Where the group is created.
    pub(super) home: usize,
    /// Commits come from these sites in rotation.
    pub(super) senders: Vec<usize>,
    /// Each of these sites has a subscriber.
    pub(super) readers: Vec<usize>,
}

impl Members {
    /// All at one gateway.
    pub(super) fn at(home: usize) -> Self {
        Self { home, senders: vec![home], readers: vec![home] }
    }
}

impl<'a> Stage<'a> {
    pub(super) fn new(
        world: &'a World,
        plan: &'a Plan,
        chains: &'a Chains<'a>,
        progress: &'a Progress,
    ) -> Self {
        Self { world, plan, chains, progress, beside: None }
    }

    /// An id for a group that is created at `home`.
    pub(super) async fn new_id(&self, home: usize) -> anyhow::Result<Bytes> {
        match self.beside.as_ref().and_then(|id| id.get(RANDOM_ID_BYTES..)) {
            Some(tag) => Ok([&rand::random::<[u8; RANDOM_ID_BYTES]>(), tag].concat().into()),
            None => self.world.clients[home].new_group_id().await,
        }
    }

    /// Creates `count` groups with ids from `NewGroupId`, as clients do. The group `n` is created at `home_of(n)`.
    pub(super) async fn create(
        &self,
        name: &str,
        count: usize,
        home_of: impl Fn(usize) -> usize,
        wanted: Wanted,
    ) -> anyhow::Result<Vec<Arc<Chain>>> {
        let creator = |group: usize| &self.world.clients[home_of(group)];
        let ids = stream::iter(0..count).map(|group| self.new_id(home_of(group)));
        let ids: Vec<_> = ids.buffered(SET_UP_AT_ONCE).try_collect().await?;
        let chains = self.chains.build_with_ids(name, 0..count, &ids, wanted).await?;
        let created = stream::iter(0..count).map(|group| creator(group).create(&chains[group]));
        created.buffer_unordered(SET_UP_AT_ONCE).try_collect::<()>().await?;
        Ok(chains)
    }
}

/// Groups that are ready for loads of one rate and length.
pub(super) struct Groups<'a> {
    world: &'a World,
    chains: Vec<Arc<Chain>>,
    /// Of each chain.
    members: Vec<Members>,
    rate: f64,
    /// Commits of each group in one load.
    rounds: usize,
    seed: u64,
    /// Commits of each group so far.
    sent: usize,
    arrivals: Arc<Arrivals>,
    _followers: Vec<AbortOnDropHandle<()>>,
}

/// The commits of one load, and what the cluster used until every subscriber had them.
pub(super) struct Sent {
    pub(super) done: Vec<Done>,
    pub(super) usage: Usage,
}

impl Sent {
    /// Of the commits from one site, each from the moment that it was due.
    pub(super) fn latencies(&self, site: usize) -> Vec<Duration> {
        self.done.iter().filter(|done| done.site == site).map(|done| done.answered - done.due).collect()
    }

    /// Bytes between regions per commit, above those of the `idle` cluster.
    pub(super) fn far_bytes(&self, idle: &Usage) -> f64 {
        self.usage.above(idle).far_bytes / self.done.len() as f64
    }
}

impl<'a> Groups<'a> {
    /// Creates as many groups of each of the `kinds`, with commits for so many `loads` of at least `time`.
    pub(super) async fn prepare(
        stage: &Stage<'a>,
        name: &str,
        kinds: &[Members],
        rate: f64,
        time: Duration,
        loads: u32,
    ) -> anyhow::Result<Self> {
        let (world, size) = (stage.world, stage.plan.largest());
        let load = Load { rate, time, ..stage.plan.load(size, Duration::ZERO) };
        // The same number in every load that is compared with another.
        let count = load::groups(&load).next_multiple_of(world.clients.len());
        let members: Vec<Members> = kinds.iter().cycle().take(count).cloned().collect();
        let rounds = (rate * time.as_secs_f64() / count as f64).ceil() as usize;
        let warm_up = kinds.iter().map(|kind| kind.senders.len()).max().unwrap_or_default();
        let wanted = Wanted::commits(size, warm_up + rounds * loads as usize);
        let chains = stage.create(name, count, |group| members[group].home, wanted).await?;
        let (arrivals, mut followers) = (Arc::default(), Vec::new());
        for (chain, members) in chains.iter().zip(&members) {
            followers
                .extend(members.readers.iter().map(|site| world.clients[*site].follow(chain, &arrivals)));
        }
        let mut groups = Self {
            world,
            chains,
            members,
            seed: load.seed,
            rate,
            rounds,
            sent: 0,
            arrivals,
            _followers: followers,
        };
        // A gateway's first commit in a group also fetches the group's public state.
        groups.send(warm_up).await?;
        Ok(groups)
    }

    /// Runs the next load.
    pub(super) async fn load(&mut self) -> anyhow::Result<Sent> {
        let (done, usage) = Usage::of(self.world, self.send(self.rounds)).await?;
        Ok(Sent { done, usage })
    }

    async fn send(&mut self, rounds: usize) -> anyhow::Result<Vec<Done>> {
        let rounds = self.sent..self.sent + rounds;
        self.sent = rounds.end;
        let site_of = |group: usize, nth: usize| {
            let senders = &self.members[group].senders;
            senders.get(nth).copied().unwrap_or_else(|| load::draw(self.seed, group, nth, senders))
        };
        let time = Duration::from_secs_f64((rounds.len() * self.chains.len()) as f64 / self.rate);
        let schedule = Schedule { groups: self.chains.len(), rounds, rate: self.rate, time };
        let done = schedule.send(&self.world.clients, &self.chains, site_of).await?;
        let has_arrived = |done: &Done| {
            let readers = self.members[done.group].readers.len();
            self.arrivals.last(&self.chains[done.group].id, done.position, readers).is_some()
        };
        let delivered = || done.iter().all(has_arrived).then_some(());
        until("every subscriber to have every commit", DELIVERY_DEADLINE, delivered).await?;
        Ok(done)
    }
}

//! Load for the ordering API, recorded: clients that race for every epoch, readers, and subscribers on every node.

mod brancher;
mod reader;
mod route;
mod subscriber;
mod tree;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use group_log::GroupId;
use rand::Rng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use self::route::{GatewayRoute, Route};
use crate::{
    Cluster,
    check::{BranchSummary, FinalLogs, Report, Summary, check, check_branches, unrecorded},
    cluster::{ClusterError, Dialer, Member, wait_caught_up},
    history::{History, Record, Told},
    limits::{BRANCH_REST_DEADLINE, POLL_INTERVAL, READY_DEADLINE},
    ordering::{NoAnswer, OrderingClient, ReadError, WholeLogs},
    seed,
    wait::{Timeout, until},
};

/// The client in whose name everything is submitted to groups without branches.
pub const AUTHOR: &[u8] = b"load";

/// What the load consists of.
#[derive(Debug, Clone)]
pub struct LoadOptions {
    pub groups: usize,
    /// Clients that race for each group.
    pub clients_per_group: usize,
    /// Clients beside them that race for each group through gateways.
    pub gateway_clients_per_group: usize,
    /// Groups with branches (DeMLS), beside the others. Each has two clients at every gateway, all in the name of its one member.
    pub branching_groups: usize,
    /// Every gateway has a subscriber for each group without branches, too.
    pub gateway_subscribers: bool,
    /// Data shards of the cluster.
    pub data_shards: u32,
    /// Length of a message in bytes, at least 32.
    pub message_bytes: usize,
    /// How long each client rests between two submissions.
    pub rest: Duration,
    /// Seed of everything random.
    pub seed: u64,
}

impl Default for LoadOptions {
    fn default() -> Self {
        Self {
            groups: 8,
            clients_per_group: 4,
            gateway_clients_per_group: 0,
            branching_groups: 0,
            gateway_subscribers: false,
            data_shards: 2,
            message_bytes: 200,
            rest: Duration::ZERO,
            seed: 0,
        }
    }
}

/// The end of a run went wrong.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The cluster does not come to rest.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A log could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A subscriber did not receive everything.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// What clients saw does not fit the logs.
    #[error(transparent)]
    Wrong(#[from] Report),
    /// A group could not be created.
    #[error(transparent)]
    NoAnswer(#[from] NoAnswer),
}

/// What a load is put on.
#[derive(Debug, Clone)]
pub struct Ground {
    /// A client of the ordering API, as a gateway is one.
    pub client: OrderingClient,
    /// Whoever submits through gateways.
    pub caller: Dialer,
    /// The nodes.
    pub members: Vec<Member>,
    /// host:port of every gateway's API.
    pub gateways: Vec<String>,
}

/// What a correct run consisted of, in groups of both kinds.
#[derive(Debug, Clone, Copy)]
pub struct Summaries {
    /// In groups without branches.
    pub ordered: Summary,
    /// In groups with branches.
    pub branching: BranchSummary,
}

/// A running load.
#[derive(Debug)]
pub struct Load {
    client: OrderingClient,
    groups: Vec<GroupId>,
    branching: Vec<GroupId>,
    history: Arc<History>,
    accepted: Arc<AtomicU64>,
    provisional: Arc<AtomicU64>,
    stop: CancellationToken,
    workers: JoinSet<()>,
    subscribers: Vec<subscriber::Subscriber>,
    gateways: Vec<String>,
    /// Gateways whose disk is lost.
    lost: BTreeSet<String>,
}

impl Load {
    /// Creates the groups and starts clients, readers and one subscriber a node.
    pub async fn start(cluster: &Cluster, options: &LoadOptions) -> Result<Self, LoadError> {
        Self::start_as(cluster, cluster.client_dialer()?, options).await
    }

    /// Like [`Load::start`], with the given way to the gateways.
    pub async fn start_as(
        cluster: &Cluster,
        caller: Dialer,
        options: &LoadOptions,
    ) -> Result<Self, LoadError> {
        let ground = Ground {
            client: cluster.ordering_client()?,
            caller,
            members: cluster.members(),
            gateways: cluster.gateway_addresses(),
        };
        Self::start_on(ground, options).await
    }

    /// Starts the load on nodes and gateways that need not be processes.
    pub async fn start_on(ground: Ground, options: &LoadOptions) -> Result<Self, LoadError> {
        let Ground { client, caller, members, gateways } = ground;
        let history = Arc::new(History::new());
        let (accepted, provisional) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let stop = CancellationToken::new();
        let mut workers = JoinSet::new();
        let mut groups = Vec::new();
        let mut draw = seed::rng(options.seed, 0);
        for number in 0..options.groups {
            let name = format!("group-{number}-{:08x}", draw.next_u32());
            let group = GroupId::new(name.into_bytes()).expect("a short name is a group id");
            let wanted = 1 + (number as u32) % options.data_shards;
            let shard = client.assign(&group, wanted, READY_DEADLINE).await?;
            let racers = options.clients_per_group + options.gateway_clients_per_group;
            for racer in 0..racers {
                let part = 1 + (number * racers + racer) as u64;
                let route = if racer < options.clients_per_group {
                    Route::Ordering { client: client.clone(), shard }
                } else {
                    Route::Gateway(GatewayRoute::new(caller.clone(), gateways.clone(), racer))
                };
                let worker = worker::Worker::new(
                    client.clone(),
                    Arc::clone(&history),
                    Arc::clone(&accepted),
                    group.clone(),
                    route,
                    (options.message_bytes, options.rest),
                    seed::rng(options.seed, part),
                );
                workers.spawn(worker.run(stop.clone()));
            }
            groups.push(group);
        }
        let mut branching = Vec::new();
        for number in 0..options.branching_groups {
            let name = format!("branching-{number}-{:08x}", draw.next_u32());
            let group = GroupId::new(name.into_bytes()).expect("a short name is a group id");
            let member = format!("member-{number}");
            let tree = Arc::new(tree::Tree::new(group.clone(), &member));
            for (place, gateway) in gateways.iter().enumerate() {
                for twin in 0..2 {
                    let part = u64::MAX / 2 + (number * 1000 + place * 2 + twin) as u64;
                    let brancher = brancher::Brancher::new(
                        Arc::clone(&history),
                        Arc::clone(&accepted),
                        Arc::clone(&provisional),
                        (group.clone(), Arc::clone(&tree)),
                        (gateway.clone(), caller.clone()),
                        member.clone(),
                        (options.message_bytes, options.rest),
                        seed::rng(options.seed, part),
                    );
                    workers.spawn(brancher.run(stop.clone()));
                }
            }
            branching.push(group);
        }
        let reads = reader::run(
            client.clone(),
            Arc::clone(&history),
            members.iter().map(|member| member.address.clone()).collect(),
            groups.clone(),
            Arc::clone(&accepted),
            seed::rng(options.seed, u64::MAX),
            stop.clone(),
        );
        workers.spawn(reads);
        let mut subscribers: Vec<_> = members
            .iter()
            .map(|member| subscriber::Subscriber::start(&client, member, &groups, &history, options.seed))
            .collect();
        if options.gateway_subscribers {
            let both = gateways.iter().flat_map(|gateway| groups.iter().map(move |group| (gateway, group)));
            subscribers.extend(both.enumerate().map(|(number, (gateway, group))| {
                let rng = seed::rng(options.seed, u64::MAX / 4 + number as u64);
                subscriber::Subscriber::start_at_gateway(&caller, gateway, group, &history, rng)
            }));
        }
        Ok(Self {
            client,
            groups,
            branching,
            history,
            accepted,
            provisional,
            stop,
            workers,
            subscribers,
            gateways,
            lost: BTreeSet::new(),
        })
    }

    /// Answers that accepted something, so far.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Answers that accepted something on a branch, so far.
    pub fn provisional(&self) -> u64 {
        self.provisional.load(Ordering::Relaxed)
    }

    /// Waits until `more` further submissions were accepted on branches.
    pub async fn branch_progress(&self, more: u64, deadline: Duration) -> Result<(), Timeout> {
        let wanted = self.provisional() + more;
        until(format!("{more} more submissions accepted on branches"), deadline, || {
            (self.provisional() >= wanted).then_some(())
        })
        .await
    }

    /// Waits until `more` further submissions were accepted.
    pub async fn progress(&self, more: u64, deadline: Duration) -> Result<(), Timeout> {
        let wanted = self.accepted() + more;
        until(format!("{more} more accepted submissions"), deadline, || {
            (self.accepted() >= wanted).then_some(())
        })
        .await
    }

    /// These gateways have lost their disk: what they accepted on branches may be gone.
    pub fn lost(&mut self, gateways: impl IntoIterator<Item = String>) {
        self.lost.extend(gateways);
    }

    /// The groups that are worked on.
    pub fn groups(&self) -> &[GroupId] {
        &self.groups
    }

    /// Ends the load, lets the cluster come to rest, and checks everything that was seen.
    pub async fn finish(self, cluster: &Cluster) -> Result<Summary, LoadError> {
        Ok(self.finish_all(cluster).await?.ordered)
    }

    /// Like [`finish`](Self::finish), and returns what was seen in groups with branches.
    pub async fn finish_all(self, cluster: &Cluster) -> Result<Summaries, LoadError> {
        self.finish_on(&cluster.members()).await
    }

    /// Like [`finish_all`](Self::finish_all), wherever these nodes run.
    pub async fn finish_on(self, members: &[Member]) -> Result<Summaries, LoadError> {
        let (client, branching, lost) = (self.client.clone(), self.branching.clone(), self.lost.clone());
        let (mut record, logs) = self.collect(members).await?;
        for call in record.branch_calls.iter_mut().filter(|call| lost.contains(&call.gateway)) {
            if call.told == Told::Provisional {
                call.told = Told::Unknown;
            }
        }
        let ordered = check(&record, &logs)?;
        let mut logs = client.read_whole(members, &branching).await?;
        let begun = Instant::now();
        // Gateways report and acknowledge in their own time, so logs still grow while nodes are read one after another. What never comes,
        // or differs for good, is found by the check.
        let is_at_rest = |logs: &WholeLogs| {
            let same = |copies: &BTreeMap<_, Vec<_>>| {
                let mut copies = copies.values();
                let first = copies.next();
                copies.all(|other| Some(other) == first)
            };
            unrecorded(&record.branch_calls, logs) == 0 && logs.values().all(same)
        };
        while !is_at_rest(&logs) && begun.elapsed() < BRANCH_REST_DEADLINE {
            sleep(POLL_INTERVAL).await;
            wait_caught_up(members).await?;
            logs = client.read_whole(members, &branching).await?;
        }
        Ok(Summaries { ordered, branching: check_branches(&record.branch_calls, &logs)? })
    }

    async fn collect(mut self, members: &[Member]) -> Result<(Record, FinalLogs), LoadError> {
        self.stop.cancel();
        while let Some(ended) = self.workers.join_next().await {
            // A panic in there is a finding of its own.
            if let Err(error) = ended
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        }
        wait_caught_up(members).await?;
        let logs = self.client.read_all(members, &self.groups).await?;
        let ends: BTreeMap<GroupId, u64> = logs
            .iter()
            .map(|(group, copies)| (group.clone(), copies.values().map(Vec::len).max().unwrap_or(0) as u64))
            .collect();
        let there: BTreeSet<&String> =
            members.iter().map(|member| &member.address).chain(&self.gateways).collect();
        for subscriber in self.subscribers {
            // Nodes may have left.
            if there.contains(&subscriber.address) {
                subscriber.wait_until(&ends).await?;
            }
            subscriber.finish().await;
        }
        Ok((self.history.take(), logs))
    }
}

/// Between two submissions of a client. Without a rest there is no pause at all, not even that of the shortest timer.
async fn rest(how_long: Duration) {
    if !how_long.is_zero() {
        sleep(how_long).await;
    }
}

//! Bulk data crosses a slow link whose queue has no bound: a move, a large entry for voters, and a backup.
//!
//! Invariant: each takes about as long as its bytes need, crosses once, and costs no shard its quorum or its leader. A replica is reported as
//! stalled only when nothing reaches it. The seed draws the link and how much of the log is kept. After a long log the move needs a snapshot.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use concordat_proto::{
    log::v1::{Application, Commit, Content, Create, GroupKind, content::Content as Kind},
    ordering::v1::{
        BackupRequest, Command, GroupSubmission, MoveShardRequest, ShardStatus, admin_client::AdminClient,
        command, outcome::Outcome,
    },
};
use group_log::GroupId;
use ordering_service::{backup, config::Profile, status::status};
use prost::Message;
use rand::RngExt;
use testbed::{
    cluster::Dialer,
    ordering::{self, OrderingClient},
    seed,
    wait::{eventually, until},
};
use tokio::time::{Instant, sleep};
use tonic::Response;

use crate::{
    machine::{self, Syncs},
    rules::Rules,
    wire::{LOCAL, LineId, Party, Quality, Wire},
    world::{Common, Sites, World, gateway_party},
};

const MAIN: u64 = 1;
const EU: [u64; 3] = [2, 12, 22];
const DIRECTORY: u32 = 0;
const SHARD: u32 = 1;
const GROUP: &str = "group";
/// One entry. At 1 Mbit/s, two copies take longer than a replication stream may owe an answer.
const LARGE_BYTES: usize = 500_000;
/// For what does not depend on the link's rate.
const SOON: Duration = Duration::from_secs(15);

struct Story {
    world: World,
    quality: Quality,
}

/// Tells the story of a seed. The simulation has begun.
pub async fn run(seed: u64) -> anyhow::Result<String> {
    let mut rng = seed::rng(seed, 1);
    let quality = Quality {
        round_trip: Duration::from_millis(rng.random_range(2..=200)),
        kbits: if rng.random_ratio(2, 3) { 1_000 } else { rng.random_range(1_000..10_000) },
    };
    let has_long_log = seed.is_multiple_of(2);
    println!("  {quality:?}, long log: {has_long_log}");
    let common = Common {
        seed,
        timing: Profile::Wan,
        data_shards: 1,
        gateways: 0,
        sync_takes: Duration::from_micros(rng.random_range(50..5_000)),
        syncs: Syncs::Sound,
        shortens_logs: false,
        has_older_nodes: false,
        sites: Sites::default(),
    };
    let (wire, rules) = (Wire::begin(seed::rng(seed, 2), LOCAL)?, Rules::default());
    let world = World::new(wire, PathBuf::new(), common, Arc::new(move |node| rules.after_step(node)));
    let story = Story { world: world.with_regions(&["main", "eu"]), quality };

    let epoch = story.found(has_long_log).await.context("before the link is slow")?;
    let line = story.add_line(&EU)?;
    let moved = story.move_shard(line).await.context("moving the shard")?;
    let leader = until("a leader", SOON, || story.world.leader(SHARD)).await?;
    let committed = story.commit_large(leader, epoch).await.context("replicating a large entry")?;
    let saved = story.back_up(leader, line).await.context("making a backup")?;
    story.stall(leader, epoch).await.context("with a replica that nothing reaches")?;
    let took = [moved, committed, saved];
    Ok(format!("{quality:?}, {took:.1?}, trace {:016x}", machine::seen()))
}

impl Story {
    /// Starts both cells, and gives the shard two large entries. Returns the group's epoch.
    async fn found(&self, has_long_log: bool) -> anyhow::Result<u64> {
        self.world.start_node(MAIN)?;
        self.world.bootstrap().await?;
        let client = self.client(MAIN);
        client.assign(&GroupId::new(GROUP)?, SHARD, SOON).await?;
        let create = Create { kind: GroupKind::Mls.into(), policy: None, group_info: "group info".into() };
        let epochs = if has_long_log { 200 } else { 2 };
        let commits = (0..epochs).map(|epoch| commit(epoch, if epoch < 2 { LARGE_BYTES } else { 10 }));
        for command in [submission(0, Kind::Create(create))].into_iter().chain(commits) {
            let outcome = client.submit(SHARD, &command, SOON).await?;
            ensure!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
        }
        for id in EU {
            self.world.start_node(id)?;
            let has_joined = || self.status(id, DIRECTORY).filter(|copy| copy.has_quorum);
            until(format!("node {id} to join"), SOON, has_joined).await?;
        }
        let is_purged = || self.status(MAIN, SHARD).filter(|log| !has_long_log || log.purged_index > 0);
        until("the log to lose its beginning", SOON, is_purged).await?;
        Ok(epochs)
    }

    async fn move_shard(&self, line: LineId) -> anyhow::Result<Duration> {
        let admin = AdminClient::new(self.world.ground().caller.channel(&self.world.node_address(MAIN)));
        let request = MoveShardRequest {
            shard: SHARD,
            cell: "eu/1".into(),
            may_leave_region: true,
            ..Default::default()
        };
        eventually("the move to begin", SOON, async || admin.clone().move_shard(request.clone()).await.ok())
            .await?;
        let moves = async {
            // The directory's entries share the connections with the shard's backlog.
            sleep(SOON / 5).await;
            self.client(MAIN).assign(&GroupId::new("meanwhile")?, SHARD, SOON).await?;
            let has_ended = || {
                let catalogue = self.world.node(MAIN)?.catalogue()?;
                catalogue.shard(SHARD).filter(|of| of.cell == "eu/1" && of.transfer.is_none()).map(drop)
            };
            Ok(until("the move to end", Duration::MAX, has_ended).await?)
        };
        self.crosses(line, EU.len() * 2 * LARGE_BYTES, &EU.map(|id| (id, DIRECTORY)), moves).await
    }

    /// The leader reaches both followers over one slow link, and gets a large message twice.
    async fn commit_large(&self, leader: u64, epoch: u64) -> anyhow::Result<Duration> {
        let (line, before) = (self.add_line(&[leader])?, self.status(leader, SHARD).context("no leader")?);
        let replicates = async {
            let message = Kind::Application(Application { message: vec![7; LARGE_BYTES].into() });
            let command = Bytes::from(submission(epoch, message).encode_to_vec());
            // The answers may come later than a client waits.
            let submit = async || self.client(leader).attempt(SHARD, command.clone()).await;
            tokio::join!(submit(), submit());
            let has_it = |id| {
                let head = self.world.node(id)?.shards.get()?.get(SHARD)?.reader().head(GROUP.as_bytes());
                // The entries before it are the create and the commits.
                head.ok()?.filter(|head| head.seq > epoch + 1)
            };
            let all_have_it = || EU.into_iter().try_for_each(|id| has_it(id).map(drop));
            Ok(until("all to have the entry", Duration::MAX, all_have_it).await?)
        };
        let took = self.crosses(line, 2 * LARGE_BYTES, &[(leader, SHARD)], replicates).await?;
        let term = self.status(leader, SHARD).context("no leader")?.term;
        ensure!(term == before.term, "the term has gone from {} to {term}", before.term);
        Ok(took)
    }

    async fn back_up(&self, node: u64, line: LineId) -> anyhow::Result<Duration> {
        // Lines do not apply to the party of clients.
        let operator = Dialer::over(self.world.wire().join(gateway_party(1)));
        let mut admin = AdminClient::new(operator.channel(&self.world.node_address(node)));
        let call =
            async { admin.backup(ordering::request(BackupRequest {})).await.map(Response::into_inner) };
        let saves = async { Ok(backup::save(call, Path::new("backup")).await.map(drop)?) };
        self.crosses(line, 3 * LARGE_BYTES, &EU.map(|id| (id, DIRECTORY)), saves).await
    }

    async fn stall(&self, leader: u64, epoch: u64) -> anyhow::Result<()> {
        let follower = EU.into_iter().find(|id| *id != leader).context("no follower")?;
        self.world.cut_dials(leader, follower);
        self.client(leader).submit(SHARD, &commit(epoch, 10), SOON).await?;
        let stalled = || Some(Vec::from_iter(self.status(leader, SHARD)?.stalled_seconds.into_keys()));
        until("the leader to report it", SOON, || stalled().filter(|ids| *ids == [follower])).await?;
        self.world.wire().mend_all();
        until("the report to end", SOON, || stalled().filter(Vec::is_empty)).await?;
        Ok(())
    }

    /// Runs `transfer`, which has to take `bytes` over `line`, while the nodes in `current` keep their quorum of a shard.
    async fn crosses(
        &self,
        line: LineId,
        bytes: usize,
        current: &[(u64, u32)],
        transfer: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Duration> {
        let (begun, before) = (Instant::now(), self.world.wire().traffic(line));
        let watch = async {
            while begun.elapsed() < self.quality.takes(bytes) * 2 + SOON {
                let traffic = self.world.wire().traffic(line) - before;
                ensure!(
                    traffic.inbound.max(traffic.outbound) < bytes * 5 / 4,
                    "{traffic:?} for {bytes} bytes"
                );
                for (id, shard) in current {
                    let has_quorum = self.status(*id, *shard).is_some_and(|of| of.has_quorum);
                    ensure!(
                        has_quorum,
                        "node {id} has no quorum of shard {shard} after {:?}",
                        begun.elapsed()
                    );
                }
                let leaders = self.world.leader(SHARD).and_then(|leader| self.status(leader, SHARD));
                let stalled = leaders.unwrap_or_default().stalled_seconds;
                ensure!(stalled.is_empty(), "{stalled:?} count as stalled");
                sleep(Duration::from_millis(100)).await;
            }
            bail!("{bytes} bytes have not crossed within {:?}", begun.elapsed())
        };
        let ended: anyhow::Result<()> = tokio::select! {
            ended = transfer => ended,
            failed = watch => failed,
        };
        ended.map(|()| begun.elapsed())
    }

    fn add_line(&self, nodes: &[u64]) -> anyhow::Result<LineId> {
        let site = nodes.iter().map(|id| Party::try_from(*id)).collect::<Result<BTreeSet<_>, _>>()?;
        Ok(self.world.wire().add_line_with_one_queue(site, self.quality))
    }

    fn client(&self, node: u64) -> OrderingClient {
        OrderingClient::through(self.world.ground().caller, vec![self.world.node_address(node)])
    }

    fn status(&self, node: u64, shard: u32) -> Option<ShardStatus> {
        status(&*self.world.node(node)?).shards.into_iter().find(|of| of.shard == shard)
    }
}

fn commit(epoch: u64, bytes: usize) -> Command {
    let message = Bytes::from([&epoch.to_be_bytes()[..], &vec![7; bytes]].concat());
    submission(epoch, Kind::Commit(Commit { message, ..Commit::default() }))
}

fn submission(epoch: u64, content: Kind) -> Command {
    let (group_id, author, content) = (GROUP.into(), "ann".into(), Some(Content { content: Some(content) }));
    let submission = GroupSubmission { group_id, author, epoch, content, ..GroupSubmission::default() };
    Command { command: Some(command::Command::Group(submission)) }
}

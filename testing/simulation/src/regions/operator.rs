//! The administrative calls for cells, repeated until they succeed as `--wait` does, and a gateway's calls to nodes.

use std::{path::Path, time::Duration};

use anyhow::{Context, bail, ensure};
use concordat_proto::ordering::v1::{
    AddShardsRequest, AssignGroup, BackupRequest, Command, GiveUpCellRequest, MoveShardRequest,
    RetireCellRequest, Submission, SubmitRequest, admin_client::AdminClient, command, outcome::Outcome,
};
use futures::{StreamExt, stream};
use ordering_service::backup;
use prost::Message;
use service_kit::channel::Channel;
use testbed::ordering;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use super::{Region, SETTLED_WITHIN, Story, calls::PAUSE};

/// An operator asks another node after this time.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(15);

impl Story {
    fn admin(&self, node: u64) -> AdminClient<Channel> {
        AdminClient::new(self.world.ground().caller.channel(&self.world.node_address(node)))
    }

    /// Asks running nodes of these regions, which the seed picks, until one has carried it out.
    async fn administer<T>(
        &self,
        what: &str,
        regions: &[Region],
        call: impl AsyncFn(AdminClient<Channel>) -> Result<Response<T>, Status>,
    ) -> anyhow::Result<T> {
        let begun = Instant::now();
        loop {
            let nodes = regions.iter().flat_map(|region| self.world.nodes_in(region.name()));
            let nodes: Vec<_> = nodes.filter(|node| self.world.is_up(*node)).collect();
            let node = nodes[self.draw(nodes.len() as u64) as usize];
            let why = match timeout(ASKED_AGAIN_AFTER, call(self.admin(node))).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => "no answer".to_owned(),
            };
            tracing::info!("node {node} does not {what}: {why}");
            ensure!(begun.elapsed() < SETTLED_WITHIN, "node {node} does not {what}: {why}");
            sleep(PAUSE).await;
        }
    }

    /// Gives a cell one more shard, through a node of `through`. Returns the new shard.
    pub(super) async fn add_shard(&self, region: Region, through: &[Region]) -> anyhow::Result<u32> {
        let before = self.shards_of(region)?;
        let request = AddShardsRequest { cell: region.cell(), total: before.len() as u32 + 1, min_nodes: 1 };
        let add = async |mut admin: AdminClient<Channel>| admin.add_shards(request.clone()).await;
        let shards = self.administer("add shards", through, &add).await?.shards;
        let again = self.administer("add the same shards again", through, &add).await?.shards;
        match shards.split_last() {
            Some((new, old)) if old == before && again == shards => Ok(*new),
            _ => bail!("{region} had the shards {before:?}, then {shards:?}, and then {again:?}"),
        }
    }

    pub(super) async fn give_up(&self, region: Region, without_backup: bool) -> anyhow::Result<()> {
        let request = GiveUpCellRequest { cell: region.cell(), without_backup };
        let give_up = async |mut admin: AdminClient<Channel>| admin.give_up_cell(request.clone()).await;
        self.administer("give up the cell", &Region::ALL, &give_up).await?;
        self.administer("give up the cell again", &Region::ALL, &give_up).await.map(drop)
    }

    /// Asks one node once.
    pub(super) async fn try_to_give_up(&self, region: Region, node: u64) -> Result<(), Status> {
        let request = GiveUpCellRequest { cell: region.cell(), without_backup: false };
        self.admin(node).give_up_cell(request).await.map(drop)
    }

    /// Returns when the move is in the catalogue.
    pub(super) async fn move_shard(&self, shard: u32, to: Region) -> anyhow::Result<()> {
        let request =
            MoveShardRequest { shard, cell: to.cell(), may_leave_region: true, ..Default::default() };
        let start = async |mut admin: AdminClient<Channel>| admin.move_shard(request.clone()).await;
        self.administer("move a shard", &Region::ALL, &start).await.map(drop)
    }

    /// False if the move is past the stage in which that is possible.
    pub(super) async fn try_to_turn_back(&self, shard: u32, to: Region) -> anyhow::Result<bool> {
        let request =
            MoveShardRequest { shard, cell: to.cell(), may_leave_region: true, ..Default::default() };
        let is_late = |status: &Status| {
            ["too late", "only one can", "has erased"].iter().any(|words| status.message().contains(words))
        };
        let turn = async |mut admin: AdminClient<Channel>| match admin.move_shard(request.clone()).await {
            Err(status) if is_late(&status) => Ok(Response::new(false)),
            answer => answer.map(|_| Response::new(true)),
        };
        self.administer("turn a move back", &Region::ALL, &turn).await
    }

    pub(super) async fn retire(&self, region: Region, lost_shards: Vec<u32>) -> anyhow::Result<()> {
        let request = RetireCellRequest { cell: region.cell(), lost_shards };
        let retire = async |mut admin: AdminClient<Channel>| admin.retire_cell(request.clone()).await;
        self.administer("retire the cell", &Region::ALL, &retire).await?;
        self.administer("retire the cell again", &[Region::MAIN], &retire).await.map(drop)
    }

    /// Saves a cell, and checks that the backup has no shard of another.
    pub(super) async fn back_up(&self, region: Region, folder: &Path) -> anyhow::Result<()> {
        let nodes = self.world.nodes_in(region.name());
        let mut admin = self.admin(nodes[self.draw(nodes.len() as u64) as usize]);
        let call =
            async { admin.backup(ordering::request(BackupRequest {})).await.map(Response::into_inner) };
        let (manifest, _) = backup::save(call, folder).await?;
        let mut saved: Vec<_> = manifest.shards.iter().map(|file| file.shard).collect();
        saved.sort_unstable();
        ensure!(saved == [vec![0], self.shards_of(region)?].concat(), "a backup of {region} has {saved:?}");
        Ok(())
    }

    /// Submits an assignment to the leader of a shard, as a gateway does.
    pub(super) async fn assign(&self, shard: u32, assign: AssignGroup) -> anyhow::Result<Outcome> {
        let command = Command { command: Some(command::Command::AssignGroup(assign)) }.encode_to_vec();
        let submission = Submission { id: 1, shard, command: command.into(), ..Default::default() };
        let request = SubmitRequest { submissions: vec![submission], ..Default::default() };
        let attempt = async || {
            let leader = self.world.node_address(self.world.leader(shard).context("no leader")?);
            let requests = stream::iter([request.clone()]).chain(stream::pending());
            let answers =
                self.world.ground().client.wire(&leader).submit(ordering::request(requests)).await?;
            let mut answers = answers.into_inner();
            loop {
                let Some(answer) = answers.message().await?.context("no answer")?.outcomes.pop() else {
                    continue;
                };
                match answer.outcome.and_then(|outcome| outcome.outcome).context("no outcome")? {
                    open @ (Outcome::NotLeader(_) | Outcome::Unknown(_) | Outcome::Overloaded(_)) => {
                        bail!("an assignment in shard {shard} is {open:?}")
                    }
                    outcome => return Ok(outcome),
                }
            }
        };
        let begun = Instant::now();
        loop {
            match attempt().await {
                Err(_) if begun.elapsed() < SETTLED_WITHIN => sleep(PAUSE).await,
                outcome => return outcome,
            }
        }
    }
}

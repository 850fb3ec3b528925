//! `ordering-service admin move-shard` and `retire-cell`. The cluster carries out a move by itself, so these commands start one and watch it.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, ensure};
use clap::Args;
use concordat_proto::{
    catalogue::region_of,
    ordering::v1::{
        Catalogue, CellShard, CellState, GetStatusResponse, MoveShardRequest, MoveStage, RetireCellRequest,
    },
};
use service_kit::net::SharedNetwork;
use tokio::time::{Instant, sleep, timeout};

use super::{
    admin::{STATUS_TIMEOUT, connect, connect_to_any, status, told},
    cells::list,
};
use crate::{
    catalogue::{
        CellName,
        moves::{destination_of, is_in_service},
        rules,
    },
    types::ShardId,
};

const POLL: Duration = Duration::from_millis(250);
/// A line of progress is printed when it changes, but not more often than the first of these, and at least as often as the second.
const REPORTS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

/// Options of the `move-shard` command.
#[derive(Debug, Args)]
pub(super) struct Move {
    /// The data shard, as listed by `status`.
    #[arg(value_name = "SHARD")]
    shard: ShardId,
    /// The cell to move it to, as REGION/NUMBER.
    #[arg(long, value_name = "CELL")]
    to: CellName,
    /// Confirm that the shard's groups may leave their region.
    #[arg(long)]
    yes: bool,
    /// Move even if the new cell's retention will delete entries that the old one keeps.
    #[arg(long)]
    allow_shorter_retention: bool,
}

/// Options of the `retire-cell` command.
#[derive(Debug, Args)]
pub(super) struct Retire {
    /// The cell, as REGION/NUMBER.
    #[arg(value_name = "CELL")]
    cell: CellName,
    /// A cell that takes over shards. Repeatable: each shard goes to the cell that has the fewest.
    #[arg(long, value_name = "CELL", value_delimiter = ',')]
    to: Vec<CellName>,
    /// Confirm the consequences that the command prints without it.
    #[arg(long)]
    yes: bool,
    /// Move even if the new cell's retention will delete entries that the old one keeps.
    #[arg(long)]
    allow_shorter_retention: bool,
}

pub(super) async fn move_shard(
    network: &SharedNetwork,
    servers: &[String],
    args: Move,
) -> anyhow::Result<()> {
    let cluster = Cluster { network, servers, may_shorten_retention: args.allow_shorter_retention };
    cluster.move_shard(args.shard, args.to.as_str(), args.yes).await
}

pub(super) async fn retire(network: &SharedNetwork, servers: &[String], args: Retire) -> anyhow::Result<()> {
    let cluster = Cluster { network, servers, may_shorten_retention: args.allow_shorter_retention };
    let cell = args.cell.as_str();
    let catalogue = cluster.status().await?.catalogue.context("the cluster has only the cell main/1")?;
    let plan = Plan::of(&catalogue, cell, &args.to).map_err(anyhow::Error::msg)?;
    ensure!(args.yes, "nothing was changed. Add --yes to confirm this:\n{}", plan.describe(&catalogue, cell));
    for (shard, to) in &plan.moves {
        cluster.move_shard(*shard, to, true).await?;
    }
    // An earlier run may have been interrupted here, and a node that has left the cluster would not learn what to erase.
    cluster.until_erased(&cluster.status().await?.catalogue.unwrap_or_default(), cell).await;
    let request = RetireCellRequest { cell: cell.to_owned(), lost_shards: plan.lost };
    connect_to_any(network, servers).await?.retire_cell(request).await.map_err(told)?;
    println!("cell {cell} is retired: stop its nodes and its backups, and wipe its disks");
    Ok(())
}

/// What becomes of the shards of a cell that is retired.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    moves: Vec<(ShardId, String)>,
    lost: Vec<ShardId>,
}

impl Plan {
    fn of(catalogue: &Catalogue, cell: &str, to: &[CellName]) -> Result<Self, String> {
        let (mut after, mut plan) = (catalogue.clone(), Self::default());
        if rules::cell_mut(&mut after, cell)?.state() != CellState::Unspecified {
            plan.lost = catalogue.shards_of(cell).collect();
            if !to.is_empty() && !plan.lost.is_empty() {
                return Err(format!(
                    "cell {cell} was given up, so its shards cannot move: restore it first, or leave out --to"
                ));
            }
            return Ok(plan);
        }
        for name in to.iter().map(CellName::as_str) {
            if name == cell || rules::cell_mut(&mut after, name)?.state() != CellState::Unspecified {
                return Err(format!(
                    "cell {name} cannot take over shards: name another cell that is in service"
                ));
            }
        }
        // A move that is under way comes first.
        let is_leaving = |shard: &&mut CellShard| {
            shard.moving().is_some_and(|(_, other)| [other, &shard.cell].contains(&cell))
                && destination_of(shard) != cell
        };
        if let Some(shard) = after.shards.iter_mut().find(is_leaving) {
            (shard.cell, shard.transfer) = (destination_of(shard).to_owned(), None);
            plan.moves.push((shard.shard, shard.cell.clone()));
        }
        for shard in Vec::from_iter(after.shards_of(cell)) {
            let index = shard as usize - 1;
            // The cell that a shard has come from cannot take it back, unless its disks were replaced.
            let load =
                |name: &&str| (*name == after.shards[index].previous_cell, after.shards_of(name).count());
            if let Some(name) = to.iter().map(CellName::as_str).min_by_key(load) {
                name.clone_into(&mut after.shards[index].cell);
                plan.moves.push((shard, name.to_owned()));
            }
        }
        rules::retire(&mut after, cell, &[]).map(|()| plan)
    }

    fn describe(&self, catalogue: &Catalogue, cell: &str) -> String {
        let region = region_of(cell);
        let mut lines = Vec::new();
        for (shard, to) in &self.moves {
            let leaves = if region_of(to) == region {
                String::new()
            } else {
                format!(", and its groups leave the region {region}")
            };
            lines.push(format!("shard {shard} moves to {to}{leaves}"));
            if catalogue.shard(*shard).is_some_and(|of| of.previous_cell == *to) {
                lines.push(format!(
                    "that move is refused unless the disks of {to} were replaced since the shard left them"
                ));
            }
        }
        if !self.lost.is_empty() {
            lines.push(format!(
                "all groups of the shards {} are lost, and no backup can restore them",
                list(&self.lost)
            ));
        }
        let nodes = catalogue.members.iter().filter(|node| node.cell == cell).map(|node| node.node_id);
        lines.push(match &Vec::from_iter(nodes)[..] {
            [] => format!("cell {cell} leaves the cluster"),
            nodes => format!(
                "cell {cell} leaves the cluster with its nodes {}, whose disks can never return",
                list(nodes)
            ),
        });
        let others = catalogue.live_shards().map(|shard| shard.cell.as_str()).filter(|other| *other != cell);
        if !others.chain(self.moves.iter().map(|(_, to)| to.as_str())).any(|other| region_of(other) == region)
        {
            lines.push(format!("gateways with --region {region} can no longer create groups"));
            lines.push(format!(
                "attachments do not move: copy the stores of the gateways in {region} to another region before you delete them"
            ));
        }
        lines.iter().map(|line| format!("  - {line}")).collect::<Vec<_>>().join("\n")
    }
}

/// One line about the move in a catalogue, if there is one.
pub(super) fn describe_move(shard: &CellShard) -> Option<String> {
    let (id, (stage, other)) = (shard.shard, shard.moving()?);
    Some(match stage {
        MoveStage::Copying | MoveStage::Unspecified => format!("shard {id} is being copied to {other}"),
        MoveStage::Switching => format!("the votes of shard {id} are passing to {other}"),
        MoveStage::Leaving => format!("shard {id} is leaving {other}"),
    })
}

struct Cluster<'a> {
    network: &'a SharedNetwork,
    servers: &'a [String],
    may_shorten_retention: bool,
}

impl Cluster<'_> {
    async fn status(&self) -> anyhow::Result<GetStatusResponse> {
        let mut client = connect_to_any(self.network, self.servers).await?;
        timeout(STATUS_TIMEOUT, status(&mut client)).await.context("the node does not answer")?
    }

    async fn status_at(&self, address: &str) -> Option<GetStatusResponse> {
        let mut client = connect(self.network, address).await.ok()?;
        timeout(STATUS_TIMEOUT, status(&mut client)).await.ok()?.ok()
    }

    async fn move_shard(&self, shard: ShardId, to: &str, may_leave_region: bool) -> anyhow::Result<()> {
        let may_shorten_retention = self.may_shorten_retention;
        let request =
            MoveShardRequest { shard, cell: to.to_owned(), may_leave_region, may_shorten_retention };
        let started = connect_to_any(self.network, self.servers).await?.move_shard(request).await;
        let (version, mut report) = (started.map_err(told)?.into_inner().catalogue_version, Report::new());
        let mut left_cell = None;
        let (catalogue, listed) = loop {
            match self.status().await {
                Ok(mut status) => {
                    let catalogue = status.catalogue.take().unwrap_or_default();
                    let listed = catalogue.shard(shard).cloned().unwrap_or_default();
                    match describe_move(&listed) {
                        _ if catalogue.version < version => {
                            report.say(format!("node {} has not learned of the move yet", status.node_id))
                        }
                        _ if !is_in_service(&catalogue, &listed.cell) => anyhow::bail!(
                            "the cell of shard {shard} was given up during the move: see `admin health`"
                        ),
                        None => break (catalogue, listed),
                        Some(stage) => report.say(stage + &self.waits_for(&status, &catalogue, shard).await),
                    }
                    let both = listed.moving().map(|(_, other)| [other, &listed.cell]);
                    left_cell =
                        both.into_iter().flatten().find(|cell| *cell != to).map(str::to_owned).or(left_cell);
                }
                Err(error) => report.say(format!("the move continues, but cannot be watched: {error:#}")),
            }
            sleep(POLL).await;
        };
        ensure!(
            listed.cell == to,
            "shard {shard} has not moved to {to}: the move was turned back, or a cell was given up"
        );
        self.until_erased(&catalogue, left_cell.as_ref().unwrap_or(&listed.previous_cell)).await;
        let advice = if listed.previous_cell.is_empty() {
            ""
        } else {
            ": back that cell up now, because its older backups lack the shard. Sites know the members of its groups only if their \
             --ordering names nodes of that cell"
        };
        println!("shard {shard} is in cell {to}{advice}");
        Ok(())
    }

    /// What the shard's leader waits for, as the end of a sentence.
    async fn waits_for(&self, status: &GetStatusResponse, catalogue: &Catalogue, shard: ShardId) -> String {
        let own = status.shards.iter().map(|own| (own.shard, own.leader_node_id));
        let leaders: BTreeMap<_, _> =
            own.chain(status.remote_shards.iter().map(|of| (of.shard, of.leader_node_id))).collect();
        let Some(leader) = catalogue.members.iter().find(|node| leaders.get(&shard) == Some(&node.node_id))
        else {
            return ": it has no leader".into();
        };
        match self.status_at(&leader.address).await {
            Some(of_leader) if of_leader.move_waits_for.is_empty() => String::new(),
            Some(of_leader) => format!(": {}", of_leader.move_waits_for),
            None => format!(": its leader, node {}, does not answer", leader.node_id),
        }
    }

    /// Waits until those nodes of a cell that respond have erased the shards that had left them as of `catalogue`.
    async fn until_erased(&self, catalogue: &Catalogue, cell: &str) {
        let mut report = Report::new();
        for node in catalogue.members.iter().filter(|node| node.cell == cell) {
            let id = node.node_id;
            loop {
                let Some(status) = self.status_at(&node.address).await else {
                    eprintln!(
                        "node {id} does not answer: it erases its copies when it returns. If it never does, or its cell is retired first, wipe its disk"
                    );
                    break;
                };
                match &status.shards_to_erase[..] {
                    _ if status.catalogue.is_none_or(|known| known.version < catalogue.version) => {
                        report.say(format!("node {id} has not learned of the end of the move yet"));
                    }
                    [] => break,
                    shards => report.say(format!("node {id} is erasing shard {}", list(shards))),
                }
                sleep(POLL).await;
            }
        }
    }
}

/// Progress on stderr.
struct Report {
    begun: Instant,
    last: (Instant, String),
}

impl Report {
    fn new() -> Self {
        Self { begun: Instant::now(), last: (Instant::now(), String::new()) }
    }

    fn say(&mut self, line: String) {
        if self.last.0.elapsed() >= REPORTS[usize::from(line == self.last.1)] {
            eprintln!("{} s: {line}", self.begun.elapsed().as_secs());
            self.last = (Instant::now(), line);
        }
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::{Cell, ShardMove};

    use super::*;

    fn catalogue() -> Catalogue {
        let cell = |name: &str| Cell { name: name.into(), ..Cell::default() };
        let shard =
            |(shard, cell): (u32, &str)| CellShard { shard, cell: cell.into(), ..CellShard::default() };
        Catalogue {
            cells: ["main/1", "eu/1", "eu/2"].map(cell).to_vec(),
            shards: (1..).zip(["main/1", "eu/1", "eu/1", "eu/1"]).map(shard).collect(),
            ..Catalogue::default()
        }
    }

    fn plan(catalogue: &Catalogue, cell: &str, to: &[&str]) -> Result<Plan, String> {
        Plan::of(catalogue, cell, &to.iter().map(|name| name.parse().unwrap()).collect::<Vec<_>>())
    }

    #[test]
    fn shards_go_to_the_emptiest_cell_after_the_move_that_is_under_way() {
        let mut catalogue = catalogue();
        catalogue.shards[3].transfer =
            Some(ShardMove { other_cell: "eu/2".into(), stage: MoveStage::Copying.into() });
        let plan = plan(&catalogue, "eu/1", &["main/1", "eu/2"]).unwrap();
        assert_eq!(plan.moves, [(4, "eu/2".into()), (2, "main/1".into()), (3, "eu/2".into())]);
        assert!(
            plan.describe(&catalogue, "eu/1")
                .contains("shard 2 moves to main/1, and its groups leave the region eu")
        );
        let warns = |plan: &Plan| plan.describe(&catalogue, "eu/1").contains("attachments do not move");
        let all_leave = Plan { moves: vec![(2, "main/1".into())], lost: Vec::new() };
        assert!(warns(&all_leave) && !warns(&plan));
    }

    #[test]
    fn nothing_moves_for_a_retirement_that_would_be_rejected() {
        let mut catalogue = catalogue();
        for (cell, to, remedy) in [
            ("main/1", &["eu/1"][..], "cannot be retired"),
            ("eu/1", &[], "--to CELL"),
            ("eu/1", &["eu/1"], "another cell"),
            ("eu/1", &["jp/1"], "no cell jp/1"),
        ] {
            assert!(plan(&catalogue, cell, to).unwrap_err().contains(remedy), "{remedy}");
        }
        catalogue.cells[1].set_state(CellState::AwaitsRestore);
        assert!(plan(&catalogue, "eu/1", &["eu/2"]).unwrap_err().contains("restore it first"));
        assert_eq!(plan(&catalogue, "eu/1", &[]).unwrap().lost, [2, 3, 4]);
    }
}

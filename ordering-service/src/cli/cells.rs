//! `ordering-service admin add-shards` and `give-up-cell`, and the cells in a status.

use std::{fmt::Write, time::Duration};

use clap::Args;
use concordat_proto::catalogue::MAIN_CELL;
use concordat_proto::ordering::v1::{
    AddShardsRequest, CellShard, CellState, GetStatusResponse, GiveUpCellRequest, admin_client::AdminClient,
};
use serde::Serialize;
use service_kit::{channel::Channel, net::SharedNetwork};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{
    admin::{connect_to_any, status, told},
    members::{members, probe},
    moves::describe_move,
    progress::Progress,
    table::write_rows,
};
use crate::{catalogue::CellName, limits};

/// Options of the `add-shards` command.
#[derive(Debug, Args)]
pub(super) struct AddShards {
    /// The cell, as REGION/NUMBER. The nodes of a cluster without regions are the cell main/1.
    #[arg(long, value_name = "CELL")]
    cell: CellName,
    /// Number of data shards that the cell should have; 4 suits most. A cell that has more keeps them.
    #[arg(long, value_name = "NUMBER")]
    total: u32,
    /// Fail unless the cell has at least this many nodes.
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    nodes: u32,
    /// How long to keep retrying, in seconds, for example while the cell's nodes start.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u64,
}

/// Options of the `give-up-cell` command.
#[derive(Debug, Args)]
pub(super) struct GiveUp {
    /// The lost cell, as REGION/NUMBER.
    #[arg(value_name = "CELL")]
    cell: CellName,
    /// There is no backup: let empty nodes join the cell. Its groups are lost.
    #[arg(long)]
    without_backup: bool,
    /// Confirm that the cell's nodes never return with their data.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn add_shards(
    network: &SharedNetwork,
    servers: &[String],
    args: &AddShards,
) -> anyhow::Result<()> {
    let request = AddShardsRequest { cell: args.cell.to_string(), total: args.total, min_nodes: args.nodes };
    let (begun, mut last_reason) = (Instant::now(), String::new());
    let _progress = Progress::start(format!("adding shards to cell {}", args.cell), None);
    let shards = loop {
        let error = match connect_to_any(network, servers).await {
            Ok(mut client) => match client.add_shards(request.clone()).await {
                Ok(added) => break added.into_inner().shards,
                Err(status) if status.code() == Code::InvalidArgument => return Err(told(status)),
                Err(status) => told(status),
            },
            Err(error) => error,
        };
        if begun.elapsed() >= Duration::from_secs(args.wait) {
            return Err(error);
        }
        if std::mem::replace(&mut last_reason, error.to_string()) != last_reason {
            eprintln!("waiting: {error}");
        }
        sleep(limits::ADMIT_RETRY).await;
    };
    println!("cell {} has the shards {}", args.cell, list(&shards));
    Ok(())
}

pub(super) async fn give_up(
    network: &SharedNetwork,
    client: &mut AdminClient<Channel>,
    args: GiveUp,
) -> anyhow::Result<()> {
    let GiveUp { cell, without_backup, yes } = args;
    let _progress = Progress::start(format!("checking that cell {cell} is lost"), None);
    let through = status(client).await?;
    // The node rejects main/1 and unknown cells with their own remedies.
    let found = summarize(&through).into_iter().find(|found| found.name == cell.as_str() && !cell.is_main());
    if let Some(CellSummary { nodes, shards, moving, .. }) = found {
        println!("cell {cell} of cluster {} has the shards {}", through.cluster_id, list(&shards));
        if let Some(Moving { progress, .. }) = moving {
            println!(
                "{progress}: only the cell that `admin status` lists for the shard can restore it, and a surviving cell may need a restore too (see \"Move a shard\" in the manual)"
            );
        }
        let mut members = members(&through);
        members.retain(|id, _| nodes.contains(id));
        let addresses: Vec<&str> = members.values().map(|node| node.address.as_str()).collect();
        // The operator may reach a cell that is cut off from all other nodes, and still serves its region.
        let mut alive = None;
        for (node, answer) in members.values().zip(probe(network, &addresses).await) {
            let responds =
                answer.is_ok_and(|of| of.node_id == node.node_id && of.cluster_id == through.cluster_id);
            let state = if responds { "RESPONDS" } else { "does not respond" };
            println!("node {} at {} {state}", node.node_id, node.address);
            alive = alive.or(responds.then_some(node.node_id));
        }
        if let Some(id) = alive {
            anyhow::bail!(
                "nothing was changed, because node {id} of cell {cell} still responds: if the cell is lost, stop all of its nodes, and \
                 run this with --yes"
            );
        }
    }
    let lost = if without_backup {
        "all of its groups"
    } else {
        "everything that it accepted after its last backup"
    };
    anyhow::ensure!(
        yes,
        "nothing was changed. The nodes of cell {cell} could never return with their data, and {lost} would be lost: add --yes to confirm"
    );
    client.give_up_cell(GiveUpCellRequest { cell: cell.to_string(), without_backup }).await.map_err(told)?;
    let first = if without_backup { "" } else { "restore its first node with `restore --cluster-id`, " };
    println!("cell {cell} is given up: {first}start its nodes with --join, then restart every gateway");
    Ok(())
}

/// A cell as one node sees it.
#[derive(Debug, Serialize)]
pub(super) struct CellSummary {
    pub(super) name: String,
    pub(super) nodes: Vec<u64>,
    pub(super) shards: Vec<u32>,
    pub(super) shards_without_quorum: Vec<u32>,
    pub(super) is_given_up: bool,
    /// The shard that moves to or from this cell, and how far it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) moving: Option<Moving>,
}

#[derive(Debug, Serialize)]
pub(super) struct Moving {
    pub(super) shard: u32,
    progress: String,
}

/// The cells that have nodes or shards. Empty for a cluster without a catalogue.
pub(super) fn summarize(status: &GetStatusResponse) -> Vec<CellSummary> {
    let Some(catalogue) = &status.catalogue else { return Vec::new() };
    let has_quorum = |shard: &u32| {
        status.shards.iter().any(|own| own.shard == *shard && own.has_quorum)
            || status.remote_shards.iter().any(|remote| remote.shard == *shard && remote.has_quorum)
    };
    let moving = |cell: &str| {
        let is_involved = |shard: &&CellShard| {
            shard.moving().is_some_and(|(_, other)| [other, &shard.cell].contains(&cell))
        };
        let shard = catalogue.shards.iter().find(is_involved)?;
        let separator = if status.move_waits_for.is_empty() { "" } else { ": " };
        Some(Moving {
            shard: shard.shard,
            progress: format!("{}{separator}{}", describe_move(shard)?, status.move_waits_for),
        })
    };
    let cells = catalogue.cells.iter().map(|cell| CellSummary {
        moving: moving(&cell.name),
        name: cell.name.clone(),
        nodes: catalogue
            .members
            .iter()
            .filter(|node| node.cell == cell.name)
            .map(|node| node.node_id)
            .collect(),
        shards: catalogue.shards_of(&cell.name).collect(),
        shards_without_quorum: catalogue.shards_of(&cell.name).filter(|shard| !has_quorum(shard)).collect(),
        is_given_up: matches!(cell.state(), CellState::AwaitsRestore | CellState::AwaitsNode),
    });
    cells.filter(|cell| !cell.nodes.is_empty() || !cell.shards.is_empty()).collect()
}

/// Appends one line per cell, if there are any.
pub(super) fn write_table(text: &mut String, cells: &[CellSummary]) {
    if cells.is_empty() {
        return;
    }
    let mut rows = vec![["cell", "nodes", "shards", "state"].map(String::from)];
    rows.extend(cells.iter().map(|cell| {
        let state = match &cell.shards_without_quorum[..] {
            _ if cell.is_given_up => "GIVEN UP: waiting for its restore".to_owned(),
            [] if cell.moving.is_some() => {
                cell.moving.iter().map(|moving| format!("available; {}", moving.progress)).collect()
            }
            _ if cell.shards.is_empty() && cell.name != MAIN_CELL => {
                "NO SHARDS: run `admin add-shards`".to_owned()
            }
            [] => "available".to_owned(),
            shards => format!("NO QUORUM seen for {}", list(shards)),
        };
        [cell.name.clone(), list(&cell.nodes), list(&cell.shards), state]
    }));
    write_rows(text, &rows);
    let _ = writeln!(text);
}

pub(super) fn list(numbers: &[impl ToString]) -> String {
    if numbers.is_empty() {
        "-".into()
    } else {
        numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }
}

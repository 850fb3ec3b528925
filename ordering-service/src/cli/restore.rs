//! `ordering-service restore`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use service_kit::{rng::Randomness, settings::check_address};

use super::progress::Progress;
use crate::{
    backup::{Source, restore_with},
    catalogue::CellName,
    server::drawn_node_id,
    types::NodeInfo,
};

/// Options of the `restore` command.
#[derive(Debug, Args)]
pub(super) struct Restore {
    /// Directory of the backup.
    #[arg(long, value_name = "DIR", required_unless_present = "directory_from")]
    from: Option<PathBuf>,
    /// With regions, when restoring main/1: a backup of another cell, made with `recover`. The newest
    /// directory among all the backups is used, so that no account change is lost. Repeat for each cell.
    #[arg(long, value_name = "DIR")]
    directory_from: Vec<PathBuf>,
    /// Data directory of the new node, which can be the root of a volume. It is created if it does not exist.
    /// Files that do not belong to a node are left in place.
    #[arg(long, env = "CONCORDAT_DATA_DIR", value_name = "DIR", requires_all = ["advertise", "advertise_peer"])]
    data_dir: PathBuf,
    #[command(flatten)]
    node: NewNode,
}

/// The first node of a new cluster.
#[derive(Debug, Args)]
pub(super) struct NewNode {
    /// With regions, when restoring a cell other than main/1: the id of the running cluster that the cell
    /// returns to, as shown by `admin status`.
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    cluster_id: Option<String>,
    /// Go on although the directory disagrees with the backup. Revocations and erasures that the cluster lacks
    /// have to be repeated, and a shard that has moved in between may be lost.
    #[arg(long)]
    ignore_directory: bool,
    /// Id of the new node. With --cluster-id it must never have been used, and defaults to a random one
    /// [default: 1].
    #[arg(long, env = "CONCORDAT_NODE_ID", value_parser = clap::value_parser!(u64).range(1..))]
    node_id: Option<u64>,
    /// Address at which gateways and operators will reach the new node.
    #[arg(long, env = "CONCORDAT_ADVERTISE", value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Address at which other nodes will reach the new node.
    #[arg(long, env = "CONCORDAT_ADVERTISE_PEER", value_name = "HOST:PORT")]
    advertise_peer: Option<String>,
    /// Site (a location with its own network) of the new node.
    #[arg(long, env = "CONCORDAT_SITE", value_name = "NAME", default_value = "")]
    site: String,
    /// Replace existing node data in the data directory. The old data is deleted only after the restore is
    /// complete. The data of another cell is never replaced.
    #[arg(long)]
    pub(super) yes: bool,
}

impl NewNode {
    pub(super) fn info(&self) -> anyhow::Result<NodeInfo> {
        let [address, peer_address] =
            [&self.advertise, &self.advertise_peer].map(|a| a.clone().unwrap_or_default());
        check_address("advertise", &address)?;
        check_address("advertise_peer", &peer_address)?;
        Ok(NodeInfo { peer_address, address, site: self.site.clone(), ..NodeInfo::default() })
    }
}

fn parse_cluster_id(text: &str) -> Result<String, String> {
    let is_id = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| format!("expected 32 hexadecimal digits, got {text:?}"))
}

pub(super) async fn run(args: Restore) -> anyhow::Result<()> {
    restore_to(args.from.as_deref(), &args.directory_from, &args.data_dir, &args.node).await
}

pub(super) async fn restore_to(
    backup: Option<&Path>,
    directories: &[PathBuf],
    data_dir: &Path,
    node: &NewNode,
) -> anyhow::Result<()> {
    let what = backup.map_or_else(|| "the directory".to_owned(), |backup| backup.display().to_string());
    let _progress = Progress::start(format!("restoring {what}"), None);
    let (cluster_id, randomness) = (node.cluster_id.as_deref(), Randomness::from_os());
    let source = Source { backup, directories, cluster_id, ignores_directory: node.ignore_directory };
    let node_id = node
        .node_id
        .unwrap_or_else(|| if source.cluster_id.is_some() { drawn_node_id(&randomness) } else { 1 });
    let restored = restore_with(source, data_dir, node.yes, node_id, node.info()?, &randomness).await;
    let restored = restored.with_context(|| format!("nothing was restored to {}", data_dir.display()))?;
    let (data_dir, cluster_id, cell) = (data_dir.display(), restored.cluster_id, restored.cell);
    if !restored.uncompared_cells.is_empty() {
        let cells: Vec<&str> = restored.uncompared_cells.iter().map(CellName::as_str).collect();
        eprintln!(
            "warning: {} may have a newer copy of the directory, with revocations, blocks and moves that this node lacks. If a disk or a backup \
             survives there, restore again with --yes and --directory-from before you start this node",
            cells.join(", ")
        );
    }
    if !cell.is_main() && restored.former_cluster_id != cluster_id {
        eprintln!(
            "warning: this is a backup of cluster {}. The node is admitted only if cluster {cluster_id} was restored from that one; \
             otherwise its log says why not",
            restored.former_cluster_id
        );
    }
    if cell.is_main() {
        println!(
            "{data_dir} now contains node {node_id} of the new cluster {cluster_id}: start it, then start the other nodes with empty \
             data directories and --join"
        );
    } else {
        println!(
            "{data_dir} now contains node {node_id} of cell {cell} in cluster {cluster_id}: start it with --region, --cell and --join, \
             start the cell's other nodes with empty data directories, then restart every gateway"
        );
    }
    Ok(())
}

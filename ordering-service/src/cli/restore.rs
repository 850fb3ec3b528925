//! `ordering-service restore`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use service_kit::{rng::Randomness, settings::check_address};

use super::progress::Progress;
use crate::{backup::restore, types::NodeInfo};

/// Options of the `restore` command.
#[derive(Debug, Args)]
pub(super) struct Restore {
    /// Directory of the backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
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
    /// Id of the new node.
    #[arg(long, env = "CONCORDAT_NODE_ID", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    node_id: u64,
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
    /// complete.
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

pub(super) async fn run(args: Restore) -> anyhow::Result<()> {
    restore_to(&args.from, &args.data_dir, &args.node).await
}

pub(super) async fn restore_to(backup: &Path, data_dir: &Path, node: &NewNode) -> anyhow::Result<()> {
    let _progress = Progress::start(format!("restoring {}", backup.display()), None);
    let restored = restore(backup, data_dir, node.yes, node.node_id, node.info()?, &Randomness::from_os())
        .await
        .with_context(|| format!("nothing was restored to {}", data_dir.display()))?;
    println!(
        "{} now contains node {} of the new cluster {}: start it, then start the other nodes with empty data directories and --join",
        data_dir.display(),
        restored.node_id,
        restored.cluster_id
    );
    Ok(())
}

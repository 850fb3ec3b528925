//! `ordering-service restore`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use service_kit::{rng::Randomness, settings::check_address};

use super::progress::Progress;
use crate::{backup::restore, types::NodeInfo};

/// From where to where, and how the node is to be reached.
#[derive(Debug, Args)]
pub(super) struct Restore {
    /// The backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// The data directory of the new node: a folder, which need not be there, or the root of a volume. Files that are no node's stay.
    #[arg(long, env = "CONCORDAT_DATA_DIR", value_name = "DIR", requires_all = ["advertise", "advertise_peer"])]
    data_dir: PathBuf,
    #[command(flatten)]
    node: NewNode,
}

/// The first node of a new cluster.
#[derive(Debug, Args)]
pub(super) struct NewNode {
    /// The new node's number.
    #[arg(long, env = "CONCORDAT_NODE_ID", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    node_id: u64,
    /// Where gateways and operators will reach it.
    #[arg(long, env = "CONCORDAT_ADVERTISE", value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Where the other nodes will reach it.
    #[arg(long, env = "CONCORDAT_ADVERTISE_PEER", value_name = "HOST:PORT")]
    advertise_peer: Option<String>,
    /// The place with its own network that it stands in.
    #[arg(long, env = "CONCORDAT_SITE", value_name = "NAME", default_value = "")]
    site: String,
    /// Delete the data of a node that are there already, once everything is restored beside them.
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
        "{} holds node {} of the new cluster {}: start it, then start others with empty data directories and --join",
        data_dir.display(),
        restored.node_id,
        restored.cluster_id
    );
    Ok(())
}

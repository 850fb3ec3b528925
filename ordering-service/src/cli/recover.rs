//! `ordering-service recover`.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use super::{
    progress::Progress,
    restore::{NewNode, restore_to},
    table,
};
use crate::backup::{check_vacant, discard, inspect, is_made_of, partial_name, recover};

/// Without --to, the backup lies in the new data directory under this name until it is restored.
const INTERMEDIATE: &str = "recovered";

/// Options of the `recover` command.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ordering-service recover --from /var/lib/concordat                             # only report the node's contents
  ordering-service recover --from /var/lib/concordat --to /backups/recovered     # write a backup for `restore`
  ordering-service recover --from /var/lib/concordat --data-dir /var/lib/concordat --yes \\
      --advertise n1.example:7100 --advertise-peer n1.example:7200               # create a new cluster in place")]
pub(super) struct Recover {
    /// Data directory of the stopped node. It is only read, so it can be mounted read-only.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Write a backup to this directory, which must not exist yet.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Create the first node of a new cluster in this data directory. With --yes, it can be the same as
    /// --from.
    #[arg(long, value_name = "DIR", requires_all = ["advertise", "advertise_peer"])]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    node: NewNode,
}

pub(super) async fn run(args: Recover) -> anyhow::Result<()> {
    let Recover { from, to, data_dir, node } = args;
    let failed = || format!("nothing was recovered from {}", from.display());
    let reading = format!("reading {}", from.display());
    if let Some(data_dir) = &data_dir {
        node.info()?;
        if !node.yes {
            check_vacant(data_dir).with_context(failed)?;
        }
        let left = data_dir.join(INTERMEDIATE);
        if left.exists() {
            anyhow::ensure!(
                is_made_of(&left, &from),
                "an earlier run left the backup {0}, which may be the only copy: finish with `ordering-service restore --from {0} --yes` \
                 and the same --data-dir and addresses, then delete it",
                left.display()
            );
            discard(&left)?;
        }
    }
    let Some(backup) = to.clone().or_else(|| Some(data_dir.as_ref()?.join(INTERMEDIATE))) else {
        let _progress = Progress::start(reading, None);
        print!("{}", table::salvaged(&inspect(&from).await.with_context(failed)?, 0));
        println!(
            "nothing was written: use --to to write a backup, or --data-dir to create the first node of a new cluster"
        );
        return Ok(());
    };
    let progress = Progress::start(reading, Some(partial_name(&backup)));
    let (found, (manifest, shards)) = recover(&from, &backup).await.with_context(failed)?;
    drop(progress);
    let newest_ms = shards.iter().map(|shard| shard.newest_ms).max().unwrap_or(0);
    print!("{}\n{}", table::backup(&manifest, &shards), table::salvaged(&found, newest_ms));
    if to.is_some() {
        println!("the old cluster {} is saved in {}", found.cluster_id, backup.display());
    }
    let Some(data_dir) = data_dir else { return Ok(()) };
    // Through a complete backup, so that no failure on the way destroys the only copy.
    let kept = || format!("the data is safe in the backup {}: use `restore` on it", backup.display());
    restore_to(Some(&backup), &[], &data_dir, &node).await.with_context(kept)?;
    if to.is_none() {
        discard(&backup)?;
    }
    Ok(())
}

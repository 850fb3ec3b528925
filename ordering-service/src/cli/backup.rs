//! `ordering-service admin backup` and `ordering-service verify`.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use concordat_proto::catalogue::CATALOGUE_KEY;
use concordat_proto::ordering::v1::{
    BackupRequest, BackupResponse, GetStatusRequest, RecordBackupRequest, admin_client::AdminClient,
    backup_response::Part,
};
use futures::{StreamExt, future::BoxFuture};
use service_kit::{
    channel::Channel,
    clock::{SystemClock, WallClock},
    net::SharedNetwork,
    shutdown::signal,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Request, Status};

use super::{
    admin::{STATUS_TIMEOUT, connect, told},
    backup_scope::Scope,
    members::{ask, members, probe},
    output::Output,
    progress::Progress,
    table,
};
use crate::{
    backup::{
        BackupError, Contents, Manifest, backups_in, contents, discard, keep_newest, partial_name,
        remove_abandoned, save, stamp, superseding,
    },
    catalogue::CellName,
    limits::{BACKUP_NAME_ATTEMPTS, BACKUP_RECEIVE_TIMEOUT},
    storage::StorageError,
};

/// Destination of a backup.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("where").args(["to", "into"]).required(true).multiple(true))]
pub(super) struct Destination {
    /// Directory to write the backup to. It must not exist yet.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Parent directory for backups, such as the root of a volume. Each backup gets a timestamped
    /// subdirectory. Incomplete backups left by killed runs are deleted first.
    #[arg(long, env = "CONCORDAT_BACKUPS", value_name = "DIR")]
    into: Option<PathBuf>,
    /// With --into: number of backups of this cluster to keep. Older ones are deleted after the new backup is
    /// verified.
    #[arg(long, env = "CONCORDAT_BACKUPS_KEPT", value_name = "NUMBER", requires = "into", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// With regions: the cell to back up, as REGION/NUMBER. Nodes of other cells are skipped [default: the
    /// cell of the first --server].
    #[arg(long, env = "CONCORDAT_BACKUP_CELL", value_name = "CELL")]
    cell: Option<CellName>,
}

pub(super) async fn run(
    network: &SharedNetwork,
    servers: &[String],
    destination: Destination,
) -> anyhow::Result<()> {
    let into = destination.into.as_deref().filter(|_| destination.to.is_none());
    if let Some(into) = into {
        fs::create_dir_all(into).with_context(|| format!("creating {}", into.display()))?;
        for (leftover, removed) in remove_abandoned(into)? {
            match removed {
                Ok(()) => println!("removed the incomplete backup {}", leftover.display()),
                Err(error) => {
                    eprintln!("cannot remove the incomplete backup {}: {error}", leftover.display())
                }
            }
        }
    }
    let earlier = into.map(backups_in).transpose()?.unwrap_or_default();
    let Saved { mut client, folder, begun, contents: (manifest, shards) } = tokio::select! {
        saved = save_from_any(network, servers, &destination, &earlier) => saved?,
        // Dropping the attempt deletes what it has written.
        signal = signal() => anyhow::bail!("{} received: no backup was made", signal?),
    };
    if let Err(error) = record(network, &mut client, &manifest.cluster_id, begun).await {
        eprintln!("the metric of the last backup may be out of date: {error:#}");
    }
    if into.is_some() {
        print!("{}", table::backup(&manifest, &shards));
    }
    if let (Some(into), Some(keep)) = (into, destination.keep) {
        let rotated = keep_newest(into, (&manifest.cluster_id, &manifest.cell()), keep as usize, &folder)?;
        rotated.deleted.iter().for_each(|gone| println!("deleted {}", gone.display()));
        for other in rotated.others {
            println!("skipped, because it is not a complete backup of this cluster: {}", other.display());
        }
    }
    let bytes: u64 = manifest.shards.iter().map(|file| file.bytes).sum();
    let of = manifest.cell.as_ref().map(|cell| format!("cell {cell} of ")).unwrap_or_default();
    println!(
        "{of}cluster {} is saved in {}: {} shards, {bytes} bytes",
        manifest.cluster_id,
        folder.display(),
        manifest.shards.len()
    );
    Ok(())
}

/// A backup that is complete and verified.
struct Saved {
    /// Of the node that gave it.
    client: AdminClient<Channel>,
    folder: PathBuf,
    begun: Instant,
    contents: Contents,
}

async fn save_from_any(
    network: &SharedNetwork,
    servers: &[String],
    destination: &Destination,
    earlier: &[(PathBuf, Manifest)],
) -> anyhow::Result<Saved> {
    let servers: Vec<&str> = servers.iter().map(|server| server.trim()).collect();
    // A single server decides the scope by itself.
    let answers = if servers.len() > 1 { probe(network, &servers).await } else { vec![Err(String::new())] };
    let probed: Vec<_> = servers.iter().copied().zip(answers.iter().map(|of| of.clone().ok())).collect();
    let manifests: Vec<&Manifest> = earlier.iter().map(|(_, manifest)| manifest).collect();
    let scope = Scope::of(destination.cell.as_ref(), &probed, &manifests)?;
    let mut failures = Vec::new();
    for (tried, (server, answer)) in (1..).zip(servers.iter().zip(answers)) {
        let is_fit = match answer {
            Ok(status) => scope.check_server(&status),
            // A slow node may still give its backup, provided that its cell can be checked.
            Err(why) if tried > 1 && !scope.is_known() => Err(why),
            Err(_) => Ok(()),
        };
        let saved = match is_fit {
            Ok(()) => save_from(connect(network, server).await?, server, destination, &scope).await,
            Err(why) => Err(BackupError::Unsuitable(why)),
        };
        let why = match saved {
            Ok(saved) => match superseding(earlier, &saved.folder, &saved.contents.0) {
                None => return Ok(saved),
                Some(newer) => {
                    discard(&saved.folder)?;
                    anyhow::anyhow!(
                        "its data is older than the backup {}, so its cell was given up and restored: stop this node",
                        newer.display()
                    )
                }
            },
            Err(BackupError::Node(status)) => told(status),
            Err(
                error @ (BackupError::Silent(_)
                | BackupError::Damaged(_)
                | BackupError::Unsuitable(_)
                | BackupError::Storage(StorageError::BadSnapshot(_))),
            ) => error.into(),
            // No other node can help with what is wrong on this machine.
            Err(error) => return Err(error.into()),
        };
        if tried < servers.len() {
            eprintln!("{server} gave no backup, trying the next node: {why}");
        }
        failures.push(format!("{server}: {why}"));
    }
    anyhow::bail!("no node gave a backup: {}", failures.join("; "))
}

async fn save_from(
    mut client: AdminClient<Channel>,
    server: &str,
    destination: &Destination,
    scope: &Scope,
) -> Result<Saved, BackupError> {
    let mut attempts = 1;
    loop {
        let stamped = || destination.into.clone().unwrap_or_default().join(stamp(SystemClock.now_ms()));
        let (folder, begun) = (destination.to.clone().unwrap_or_else(stamped), Instant::now());
        let _progress = Progress::start(format!("backing up {server}"), Some(partial_name(&folder)));
        let mut request = Request::new(BackupRequest {});
        request.metadata_mut().insert(CATALOGUE_KEY, u64::MAX.into());
        let in_scope = |part: Result<BackupResponse, Status>| {
            if let Ok(BackupResponse { part: Some(Part::Head(head)) }) = &part {
                scope.check_head(head).map_err(Status::failed_precondition)?;
            }
            part
        };
        let call = async { Ok(client.backup(request).await?.into_inner().map(in_scope)) };
        match save(call, &folder).await {
            // Another run began in the same second.
            Err(BackupError::Exists(_)) if destination.to.is_none() && attempts < BACKUP_NAME_ATTEMPTS => {
                attempts += 1;
                sleep(Duration::from_secs(1)).await;
            }
            // The cell's shards changed meanwhile.
            Err(BackupError::Node(status))
                if status.code() == Code::Aborted && attempts < BACKUP_NAME_ATTEMPTS =>
            {
                attempts += 1
            }
            saved => return saved.map(|contents| Saved { client, folder, begun, contents }),
        }
    }
}

/// Tells the node that gave the backup, and then the other members of its cell, so that the metric outlives any one of them.
async fn record(
    network: &SharedNetwork,
    client: &mut AdminClient<Channel>,
    cluster_id: &str,
    begun: Instant,
) -> anyhow::Result<()> {
    let age_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    let request = RecordBackupRequest { cluster_id: cluster_id.to_owned(), age_ms };
    timeout(BACKUP_RECEIVE_TIMEOUT, client.record_backup(request.clone())).await?.map_err(told)?;
    let status =
        timeout(STATUS_TIMEOUT, client.get_status(GetStatusRequest {})).await?.map_err(told)?.into_inner();
    let mut others = members(&status);
    others.remove(&status.node_id);
    if let Some(catalogue) = &status.catalogue {
        others.retain(|id, _| {
            catalogue.members.iter().any(|node| node.node_id == *id && node.cell == status.cell)
        });
    }
    let tell = move |mut client: AdminClient<Channel>| -> BoxFuture<'static, _> {
        let request = request.clone();
        Box::pin(async move { client.record_backup(request).await })
    };
    // A member that is away misses it. The alert goes by the newest time that any node has.
    ask(network, others, tell).await;
    Ok(())
}

/// Options of the `verify` command.
#[derive(Debug, Args)]
pub(super) struct Verify {
    /// Directory of the backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

pub(super) async fn verify(args: Verify) -> anyhow::Result<()> {
    let (manifest, shards) = checked(&args.from).await?;
    match args.output {
        Output::Text => print!("{}", table::backup(&manifest, &shards)),
        Output::Json => Output::print(&serde_json::json!({
            "cluster_id": manifest.cluster_id,
            "node_id": manifest.node_id,
            "cell": manifest.cell,
            "other_cells": manifest.other_cells,
            "shards": shards,
        }))?,
    }
    Ok(())
}

async fn checked(folder: &Path) -> anyhow::Result<Contents> {
    let _progress = Progress::start(format!("reading {}", folder.display()), None);
    let folder =
        fs::canonicalize(folder).with_context(|| format!("no backup found at {}", folder.display()))?;
    Ok(spawn_blocking(move || contents(&folder)).await.context("reading ended early")??)
}

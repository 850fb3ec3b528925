//! The command line.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use clap::{Args as ClapArgs, Parser, Subcommand};

use crate::{advise, attachments, costs, peers, scale, systems, topology, voyage};

/// Measures Concordat on this machine: real processes, real sockets, real disks.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    version,
    after_help = "Every number comes from the run that prints it. Run on an idle machine, and compare figures of one run only.\n\
                  Results go to <target>/bench as JSON (everything) and CSV (one line a measurement)."
)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Compare with etcd and NATS JetStream: the same work, clients and machine, in interleaved rounds.
    #[command(after_help = peers::HELP)]
    Peers(peers::Options),
    /// Cost as work grows: groups, log length, subscribers, shards; each curve beside the growth that is expected.
    #[command(after_help = scale::HELP)]
    Scale(scale::Options),
    /// What one operation costs: a commit by group size, an uncached group, a group's memory, a send, a large invitation.
    #[command(after_help = costs::HELP)]
    Costs(costs::Options),
    /// What an order costs as sites move apart: designs side by side on emulated topologies.
    #[command(after_help = topology::HELP)]
    Topology(topology::Options),
    /// A site that was cut off: its backlog on a satellite line, beside a NATS leaf node, and what it costs when idle.
    #[command(after_help = voyage::HELP)]
    Voyage(voyage::Options),
    /// Attachments: their rate beside an S3 server alone, their memory, and how they delay the messages of a site.
    Attachments(attachments::Options),
    /// Which way of ordering to choose on a topology, from what `bench topology` has measured.
    Advise(advise::Options),
    /// One process of the floor that `bench peers` measures.
    #[command(hide = true)]
    FloorNode(systems::FloorNodeOptions),
    /// The client whose syncs `bench costs` counts.
    #[command(hide = true)]
    Sender(costs::SenderOptions),
}

/// What every benchmark takes.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct Common {
    /// For a first look: fewer levels, rounds and sizes.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Draws payloads and the order of the runs: the same seed, the same order. By default a new one, which is reported.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Where the servers keep their data while they run. Must be on the disk that is to be measured.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where the results go. By default `target/bench`.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

/// The folder that cargo builds into, which holds the folder of this binary.
fn target_dir() -> anyhow::Result<PathBuf> {
    let this = env::current_exe().context("finding this binary")?;
    let target = this.parent().and_then(Path::parent).context("this binary is in no folder")?;
    Ok(target.to_owned())
}

/// Where results go.
pub(crate) fn results(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    Ok(match given {
        Some(dir) => dir.to_owned(),
        None => target_dir()?.join("bench"),
    })
}

/// Where servers keep their data.
pub(crate) fn data(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    Ok(match given {
        Some(dir) => dir.to_owned(),
        None => target_dir()?.join("bench-data"),
    })
}

/// The binary of another system: the one given, else what bench/peers/fetch.sh brought, else what PATH has.
pub(crate) fn peer(name: &str, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(path) = given {
        if !path.is_file() {
            bail!("{} is no file: name the {name} binary", path.display());
        }
        return Ok(path.to_owned());
    }
    let fetched = target_dir()?.join("bench-peers").join(name);
    let in_path = env::var_os("PATH").unwrap_or_default();
    let found = std::iter::once(fetched.clone())
        .chain(env::split_paths(&in_path).map(|dir| dir.join(name)))
        .find(|path| path.is_file());
    found.with_context(|| {
        format!(
            "there is no {name}, neither {} nor in PATH: run bench/peers/fetch.sh, or leave it out with --systems or --rows",
            fetched.display()
        )
    })
}

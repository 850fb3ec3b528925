//! The `mls-gateway` program.

mod dev;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use mls_gateway::{cli, settings::Settings, site_admin};
use service_kit::{
    program::{parsed, run},
    settings::Given,
};

/// Entries are allocated by one thread and freed by another.
#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// The client-facing server of Concordat, a delivery service for MLS groups.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
enum Command {
    /// Run a gateway that serves clients in front of a cluster of ordering nodes.
    Serve(Box<Given<Settings>>),
    /// Run a whole cluster of three nodes and a gateway in this process, on loopback.
    Dev(dev::Dev),
    /// Run a gateway without a cluster. It serves only DiMLS groups, and syncs with other gateways whenever
    /// they are reachable.
    Mesh(Box<cli::Mesh>),
    /// Administer a running gateway of a site (--away-days) or of a region that is cut off: list unreported changes, or revoke a device.
    /// Works without the directory's quorum.
    Site(site_admin::SiteCommand),
}

fn main() -> ExitCode {
    allocator::give_back_soon();
    let work = match parsed::<Cli>().command {
        Command::Serve(given) => cli::serve(*given),
        Command::Mesh(mesh) => mesh.run(),
        Command::Site(site) => Box::pin(site.run()),
        Command::Dev(dev) => Box::pin(dev.run()),
    };
    run("mls-gateway", work)
}

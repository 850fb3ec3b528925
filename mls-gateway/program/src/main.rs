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

/// The public side of Concordat, a delivery service for MLS groups.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    /// What to do.
    #[command(subcommand)]
    command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
enum Command {
    /// Serve clients, in front of a cluster of ordering nodes.
    Serve(Box<Given<Settings>>),
    /// Run a whole cluster of three nodes and a gateway in this process, on loopback.
    Dev(dev::Dev),
    /// Serve DiMLS groups alone, without any ordering node, together with other gateways that are reached now and then.
    Mesh(Box<cli::Mesh>),
    /// Ask a running gateway with --away-days what waits to be reported, or revoke a device there. Needs no line to the cluster.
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

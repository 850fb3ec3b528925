//! The command line.

mod admin;
mod backup;
mod backup_scope;
mod cells;
mod compare_logs;
mod first_nodes;
mod gateways;
mod groups;
mod health;
mod members;
mod moves;
mod output;
mod people;
mod probe;
mod progress;
mod recover;
mod restore;
mod serve;
mod shrink;
mod stalled;
mod support;
mod table;

use clap::{Parser, Subcommand};
use futures::future::BoxFuture;

/// A node of the cluster that orders MLS groups.
///
/// To create a cluster, start three or five nodes with `serve` and run `admin bootstrap` once. Add nodes
/// later with `admin add-learner` and `admin promote`, and remove them with `admin remove`. If a node
/// loses its disk, remove the node, and add the machine again with an empty data directory.
///
/// Example: three nodes on one machine, without TLS (see docs/operate/certificates.md for certificates):
///
///   ordering-service serve --insecure-dev --node-id 1 --data-dir /tmp/n1 --listen 127.0.0.1:7101 --peer-listen 127.0.0.1:7201 &
///   ordering-service serve --insecure-dev --node-id 2 --data-dir /tmp/n2 --listen 127.0.0.1:7102 --peer-listen 127.0.0.1:7202 &
///   ordering-service serve --insecure-dev --node-id 3 --data-dir /tmp/n3 --listen 127.0.0.1:7103 --peer-listen 127.0.0.1:7203 &
///   ordering-service admin --insecure-dev --server 127.0.0.1:7101 bootstrap --node 1=127.0.0.1:7201,127.0.0.1:7101 \
///       --node 2=127.0.0.1:7202,127.0.0.1:7102 --node 3=127.0.0.1:7203,127.0.0.1:7103
///   ordering-service admin --insecure-dev --server 127.0.0.1:7101 status
#[derive(Debug, Parser)]
#[command(version, verbatim_doc_comment)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until SIGTERM or SIGINT.
    Serve(Box<serve::Serve>),
    /// Restore a backup (see `admin backup`) as the first node of a new cluster, or of a lost cell. Start
    /// the other nodes with empty data directories and --join.
    Restore(restore::Restore),
    /// Recover from the permanent loss of a majority of the nodes. Turns the data of one stopped node into a
    /// backup or into the first node of a new cluster, and reports what may be missing.
    Recover(recover::Recover),
    /// Read a whole backup and summarize its contents without restoring it. Exits with an error if the backup
    /// could not be restored.
    Verify(backup::Verify),
    /// Check the liveness or readiness of a local node or gateway, and exit with an error if the check fails.
    /// Intended for container health checks.
    Probe(probe::Probe),
    /// Inspect or administer a running cluster.
    Admin(admin::Admin),
}

/// Carries out a command line.
///
/// # Errors
/// What went wrong, in words for an operator.
pub fn run(cli: Cli) -> BoxFuture<'static, anyhow::Result<()>> {
    match cli.command {
        Command::Serve(serve) => Box::pin(serve::run(*serve)),
        Command::Restore(restore) => Box::pin(restore::run(restore)),
        Command::Recover(recover) => Box::pin(recover::run(recover)),
        Command::Verify(verify) => Box::pin(backup::verify(verify)),
        Command::Probe(probe) => Box::pin(probe::run(probe)),
        Command::Admin(admin) => Box::pin(admin::run(admin)),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}

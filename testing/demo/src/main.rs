//! `make demo`, in three acts: real MLS groups, through two gateways into a cluster of three nodes, while the leader is killed and comes
//! back; groups of both kinds at three sites, while the network between them splits and heals; and a ship that is cut off and returns over
//! a satellite line. Each ends with the proof that nothing was lost; the exit status is 0 only if that is so.
//!
//! `make demo-regions` plays a further act: a region joins a running cluster, and goes on while it is cut off.

mod activity;
mod args;
mod crash;
mod limits;
mod messages;
mod netsplit;
mod progress;
mod proof;
mod regions;
mod report;
mod roster;
mod scenario;
mod voyage;
mod world;

use std::process::ExitCode;

use clap::Parser;

use crate::args::{Act, Args};

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    match play(&args).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Plays the acts that are asked for. Returns whether all proofs succeeded.
async fn play(args: &Args) -> anyhow::Result<bool> {
    let first = !args.plays(Act::One) || scenario::run(args).await?;
    let second = !args.plays(Act::Two) || netsplit::run(args).await?;
    let third = !args.plays(Act::Three) || voyage::run(args).await?;
    let regions = !args.plays(Act::Regions) || regions::run(args).await?;
    Ok(first && second && third && regions)
}

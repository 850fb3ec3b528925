//! `bench`: real processes, real disks, measured. See docs/reference/benchmarks.md.

mod advise;
mod args;
mod attachments;
mod client;
mod costs;
mod devices;
mod limits;
mod machine;
mod measure;
mod mls;
mod page;
mod peers;
mod process;
mod progress;
mod report;
mod scale;
mod systems;
mod topology;
mod voyage;

use std::process::ExitCode;

use clap::Parser;

use crate::args::{Args, Command};

/// The clients of all systems share the processors with their servers, and are to take little of them.
#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let ran = match Args::parse().command {
        Command::Peers(options) => peers::run(options).await,
        Command::Scale(options) => scale::run(options).await,
        Command::Costs(options) => costs::run(options).await,
        Command::Topology(options) => topology::run(options).await,
        Command::Voyage(options) => voyage::run(options).await,
        Command::Attachments(options) => attachments::run(options).await,
        Command::Advise(options) => advise::run(&options),
        Command::FloorNode(options) => systems::run_floor_node(options).await,
        Command::Sender(options) => costs::run_sender(options).await,
    };
    match ran {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

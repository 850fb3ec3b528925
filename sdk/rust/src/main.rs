//! The command line of `mls-client`: see `mls-client --help`.

mod cli;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let args = cli::Args::parse();
    service_kit::program::run("error", Box::pin(run(args)))
}

async fn run(args: cli::Args) -> anyhow::Result<()> {
    tokio::select! {
        done = cli::run(args) => done,
        why = service_kit::channel::hopeless() => Err(anyhow::Error::msg(why)),
    }
}

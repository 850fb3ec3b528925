//! The command line of `mls-client`: see `mls-client --help`.

mod cli;

use std::process::ExitCode;

use clap::Parser;
use mls_client::text::for_terminal;

fn main() -> ExitCode {
    let args = cli::Args::parse();
    service_kit::program::run("error", Box::pin(run(args)))
}

async fn run(args: cli::Args) -> anyhow::Result<()> {
    tokio::select! {
        // An error may quote a gateway.
        done = cli::run(args) => done.map_err(|error| anyhow::Error::msg(for_terminal(format!("{error:#}").as_bytes()))),
        why = service_kit::channel::hopeless() => Err(anyhow::Error::msg(why)),
    }
}

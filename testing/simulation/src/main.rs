//! Runs simulated clusters, one a seed. What fails is made smaller by leaving out faults, and printed with the command that repeats it.

use std::process::ExitCode;

#[cfg(target_os = "linux")]
mod seeds;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    seeds::run(clap::Parser::parse())
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!("simulated machines need Linux");
    ExitCode::FAILURE
}

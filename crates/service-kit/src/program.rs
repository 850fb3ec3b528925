//! What every program of ours does around its work.

use std::{
    env, fmt,
    process::{self, ExitCode},
    time::Duration,
};

use clap::Parser;
use futures::future::BoxFuture;

use crate::{
    environment, open_files,
    telemetry::{FORMAT_VARIABLE, is_json, say_as_json},
    traces,
};

/// `true` for log lines in JSON: the setting `log_json` in the environment.
const JSON_VARIABLE: &str = "CONCORDAT_LOG_JSON";

/// What still runs in a thread of its own when everything else has ended, such as a disk that is being opened, is waited for no longer.
const LAST_THREADS: Duration = Duration::from_secs(3);

/// Reads the command line. What is wrong with it is said in the form that it asks for log lines.
pub fn parsed<C: Parser>() -> C {
    let command = C::command();
    environment::inspect(&command);
    if let Ok(matches) = command.clone().try_get_matches() {
        crate::settings::sources::remember(&command, &matches);
    }
    C::try_parse().unwrap_or_else(|error| {
        let flag = env::args_os().any(|arg| arg == "--log-json" || arg == "--log-json=true");
        let said = |variable: &str, value: &str| env::var(variable).is_ok_and(|set| set == value);
        if !error.use_stderr() || !(flag || said(JSON_VARIABLE, "true") || said(FORMAT_VARIABLE, "json")) {
            error.exit()
        }
        say_as_json(&error.to_string());
        process::exit(error.exit_code())
    })
}

/// Runs `work` to its end, and says why if it failed, behind the prefix `name`: in JSON if log lines are.
///
/// The future comes boxed from the library that defines it. Otherwise the compiler would generate all of its code once more for the program.
pub fn run<E: fmt::Display>(name: &str, work: BoxFuture<'static, Result<(), E>>) -> ExitCode {
    open_files::raise_limit();
    let done = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start threads: {error}"))
        .and_then(|runtime| {
            let done = runtime.block_on(work).map_err(|error| format!("{error:#}"));
            runtime.block_on(traces::flush());
            runtime.shutdown_timeout(LAST_THREADS);
            done
        });
    // What is left has found no log: this was a short command, in a shell that may hold variables of other programs.
    for slip in environment::take().iter().filter(|unknown| unknown.is_slip()) {
        eprintln!("{name}: {slip}");
    }
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            match is_json() {
                true => say_as_json(&format!("{name}: {error}")),
                false => eprintln!("{name}: {error}"),
            }
            ExitCode::FAILURE
        }
    }
}

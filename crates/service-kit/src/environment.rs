//! `CONCORDAT_*` variables that no setting reads. A misspelt one would otherwise leave its default in force without a word.

use std::{
    collections::BTreeSet,
    env, fmt,
    sync::{Mutex, PoisonError},
};

use clap::Command;

use crate::telemetry::{FILTER_VARIABLE, FORMAT_VARIABLE};

const PREFIX: &str = "CONCORDAT_";
/// Variables without a flag. The last has no effect, and is accepted for compatibility.
const WITHOUT_FLAG: [&str; 3] = [FILTER_VARIABLE, FORMAT_VARIABLE, "CONCORDAT_SHA_INSTRUCTIONS"];

/// Kept until it is known in which format the process logs.
static FOUND: Mutex<Vec<Unknown>> = Mutex::new(Vec::new());

/// A variable that is ignored. Its value is never shown: it may be a secret.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unknown {
    name: String,
    nearest: String,
}

impl Unknown {
    /// Whether it is a slip of the keyboard rather than another program's variable.
    pub(crate) fn is_slip(&self) -> bool {
        distance(&self.name, &self.nearest) <= 2
    }
}

impl fmt::Display for Unknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, nearest) = (self.name.escape_debug(), &self.nearest);
        write!(f, "ignoring the unknown variable {name}; the closest known one is {nearest}")
    }
}

/// Compares this process's environment with the variables of `command` and its subcommands.
pub(crate) fn inspect(command: &Command) {
    let text = |os: std::ffi::OsString| os.to_string_lossy().into_owned();
    let found = unknown(command, env::vars_os().map(|(name, value)| (text(name), text(value))));
    *FOUND.lock().unwrap_or_else(PoisonError::into_inner) = found;
}

/// What [`inspect`] found and nobody has reported yet.
pub(crate) fn take() -> Vec<Unknown> {
    std::mem::take(&mut FOUND.lock().unwrap_or_else(PoisonError::into_inner))
}

fn unknown(command: &Command, variables: impl Iterator<Item = (String, String)>) -> Vec<Unknown> {
    let mut known = BTreeSet::from(WITHOUT_FLAG);
    collect(command, &mut known);
    variables
        .filter(|(name, _)| name.to_ascii_uppercase().starts_with(PREFIX) && !known.contains(name.as_str()))
        .filter(|(name, value)| !is_service_link(name, value))
        .filter_map(|(name, _)| {
            let nearest = known.iter().min_by_key(|known| distance(&name, known))?;
            Some(Unknown { nearest: (*nearest).to_owned(), name })
        })
        .collect()
}

fn collect<'a>(command: &'a Command, known: &mut BTreeSet<&'a str>) {
    known.extend(command.get_arguments().filter_map(|argument| argument.get_env()?.to_str()));
    command.get_subcommands().for_each(|command| collect(command, known));
}

fn distance(name: &str, known: &str) -> usize {
    strsim::osa_distance(&name.to_ascii_uppercase(), known)
}

/// Kubernetes sets these for every Service of the namespace, and the chart's are called `concordat-...`.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_port = |word: &str| word.parse::<u16>().is_ok();
    words.windows(2).any(|pair| matches!(pair, ["SERVICE", "HOST" | "PORT"]))
        || words
            .windows(3)
            .any(|three| matches!(three, ["PORT", port, "TCP" | "UDP" | "SCTP"] if is_port(port)))
        || (name.ends_with("_PORT") && ["tcp://", "udp://", "sctp://"].iter().any(|s| value.starts_with(s)))
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn found(variables: &[(&str, &str)]) -> Vec<(String, String, bool)> {
        let serve = Command::new("serve")
            .arg(Arg::new("hours").env("CONCORDAT_RETAIN_HOURS"))
            .arg(Arg::new("listen").env("CONCORDAT_LISTEN"));
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let found = unknown(&Command::new("node").subcommand(serve), variables);
        found.into_iter().map(|one| (one.name.clone(), one.nearest.clone(), one.is_slip())).collect()
    }

    #[test]
    fn an_unknown_variable_is_named_with_the_nearest_known_one() {
        for (name, nearest, is_slip) in [
            ("CONCORDAT_RETAIN_HOUR", "CONCORDAT_RETAIN_HOURS", true),
            ("concordat_listen", "CONCORDAT_LISTEN", true),
            ("CONCORDAT_LISTEN_PORT", "CONCORDAT_LISTEN", false),
        ] {
            assert_eq!(found(&[(name, "720")]), [(name.to_owned(), nearest.to_owned(), is_slip)]);
        }
    }

    #[test]
    fn known_variables_and_those_of_kubernetes_stay_quiet() {
        let quiet = [
            ("CONCORDAT_RETAIN_HOURS", "1"),
            ("CONCORDAT_LOG", "info"),
            ("HOME", "/"),
            ("CONCORDAT_SERVICE_HOST", "10.0.0.1"),
            ("CONCORDAT_GATEWAY_SERVICE_PORT", "7400"),
            ("CONCORDAT_GATEWAY_SERVICE_PORT_GRPC", "7400"),
            ("CONCORDAT_GATEWAY_PORT", "tcp://10.0.0.1:7400"),
            ("CONCORDAT_GATEWAY_PORT_7400_TCP", "tcp://10.0.0.1:7400"),
            ("CONCORDAT_PORT_7400_TCP_ADDR", "10.0.0.1"),
        ];
        assert_eq!(found(&quiet), []);
    }
}

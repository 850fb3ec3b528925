//! Where a setting can be set. The names come from the command that is running, because they differ between subcommands.

use std::sync::OnceLock;

use clap::{ArgMatches, Command};

static RUNNING: OnceLock<Command> = OnceLock::new();

/// Remembers the subcommand that `matches` selects.
pub(crate) fn remember(mut command: &Command, mut matches: &ArgMatches) {
    while let Some((inner, of)) =
        matches.subcommand().and_then(|(name, of)| Some((command.find_subcommand(name)?, of)))
    {
        (command, matches) = (inner, of);
    }
    RUNNING.get_or_init(|| command.clone());
}

/// The flag, the variable and the file, as far as they can set `key`.
pub(super) fn of(key: &str) -> String {
    let by_convention =
        || format!("--{}, CONCORDAT_{}, or in the file", key.replace('_', "-"), key.to_uppercase());
    RUNNING.get().and_then(|command| in_command(command, key)).unwrap_or_else(by_convention)
}

fn in_command(command: &Command, key: &str) -> Option<String> {
    let argument = |id: &str| command.get_arguments().find(|argument| argument.get_id() == id);
    let (flag, variable) =
        (argument(key)?.get_long()?, argument(key)?.get_env().map(|name| name.to_string_lossy()));
    Some(match (variable, argument("config").is_some()) {
        (Some(variable), true) => format!("--{flag}, {variable}, or in the file"),
        (Some(variable), false) => format!("--{flag} or {variable}"),
        (None, _) => format!("--{flag}"),
    })
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    #[test]
    fn an_error_names_only_what_the_command_reads() {
        let mesh = Command::new("mesh")
            .arg(Arg::new("peers").long("peer").env("CONCORDAT_MESH_PEERS"))
            .arg(Arg::new("to").long("to"));
        assert_eq!(in_command(&mesh, "peers").unwrap(), "--peer or CONCORDAT_MESH_PEERS");
        assert_eq!(in_command(&mesh, "to").unwrap(), "--to");
        assert_eq!(
            in_command(&mesh.arg(Arg::new("config")), "peers").unwrap(),
            "--peer, CONCORDAT_MESH_PEERS, or in the file"
        );
    }
}

//! Every command and flag, from what the programs print for `--help`.

use std::process::Command;

use testbed::find_binary;

use super::cell;

const PROGRAMS: [&str; 4] = ["ordering-service", "mls-gateway", "mls-client", "concordat-certs"];

pub fn page() -> String {
    let mut page = "# Commands and settings\n\n\
        Every command and flag, from the programs' `--help`. A flag overrides its environment variable. For `serve`, both override the TOML\n\
        file named by `--config`, whose keys are the flags' names with `_` for `-`; `--print-config` shows the result. A flag that is listed\n\
        for a command is not repeated for its subcommands.\n"
        .to_owned();
    for program in PROGRAMS {
        page += &command(&[program], &[]);
    }
    page
}

/// A command and its subcommands, without the rows that are `inherited`.
fn command(words: &[&str], inherited: &[String]) -> String {
    // Without an environment: the help shows the values of variables that are set.
    let output =
        Command::new(find_binary(words[0]).unwrap()).args(&words[1..]).arg("--help").env_clear().output();
    let output = output.unwrap();
    assert!(output.status.success(), "{words:?} --help: {}", String::from_utf8_lossy(&output.stderr));
    let help = String::from_utf8(output.stdout).unwrap();
    let (about, rest) = help.split_once("Usage:").expect("a help has a usage");
    let (subcommands, flags) = items(rest);

    let level = if words.len() == 1 { "##" } else { "###" };
    let mut text = format!("\n{level} {}\n\n{}\n", words.join(" "), cell(about));
    let flags = flags.iter().filter(|(flag, _)| !flag.ends_with("--help") && !flag.ends_with("--version"));
    let rows: Vec<_> =
        flags.map(|(flag, about)| row(flag, about)).filter(|row| !inherited.contains(row)).collect();
    if !rows.is_empty() {
        text += &format!("\n| flag | environment | description |\n|---|---|---|\n{}", rows.concat());
    }
    let inherited = [inherited, &rows].concat();
    for subcommand in subcommands.into_iter().filter(|name| *name != "help") {
        text += &command(&[words, &[subcommand]].concat(), &inherited);
    }
    text
}

/// The names of the subcommands, and the arguments and flags with their descriptions.
fn items(help: &str) -> (Vec<&str>, Vec<(&str, String)>) {
    let (mut subcommands, mut flags) = (Vec::new(), Vec::<(&str, String)>::new());
    let (mut heading, mut is_described) = ("", false);
    for line in help.lines().skip(1).filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        match line.len() - text.len() {
            0 => (heading, is_described) = (line, false),
            2 if heading == "Commands:" => subcommands.extend(text.split(' ').next()),
            2 | 6 if text.starts_with(['-', '<', '[']) => {
                let (flag, about) = text.split_once("  ").unwrap_or((text, ""));
                flags.push((flag, about.to_owned()));
                is_described = true;
            }
            _ if is_described => flags.last_mut().unwrap().1 += &format!(" {text}"),
            _ => {}
        }
    }
    (subcommands, flags)
}

fn row(flag: &str, about: &str) -> String {
    let (variable, about) = match about.split_once("[env: ") {
        Some((before, rest)) => {
            let (variable, after) = rest.split_once(']').unwrap();
            (format!("`{}`", variable.trim_end_matches('=')), format!("{before} {after}"))
        }
        None => (String::new(), about.to_owned()),
    };
    format!("| `{}` | {variable} | {} |\n", flag.replace('|', "\\|"), cell(&about))
}

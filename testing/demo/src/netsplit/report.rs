//! The tables at the end.

use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};

use super::{proof::Proof, steps::Steps};
use crate::report::{table, verdict};

/// Prints everything on stdout.
pub(super) fn print(steps: &Steps, proofs: &[Proof], findings: &[String]) {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(["step", "took"]);
    for (what, took) in &steps.took {
        table.add_row([*what, took.as_str()]);
    }
    println!("{table}");
    println!("{}", proved(proofs));
    verdict(
        findings,
        "all members of every group are in one state with one epoch authenticator; every message of every side was read by\n\
         everyone entitled to it; nobody who was removed is back; plain MLS groups never forked; nothing is retained;\n\
         a handover and a removal from a new device hold, although their branch has lost.",
    );
}

fn proved(proofs: &[Proof]) -> Table {
    let mut table = table([
        "group",
        "members",
        "epoch",
        "epoch authenticator",
        "commits by a quorum",
        "on branches",
        "messages",
        "readings checked",
        "marks of branches",
    ]);
    for proof in proofs {
        table.add_row([
            proof.name.clone(),
            proof.members.to_string(),
            proof.epoch.to_string(),
            format!("{}...", proof.authenticator),
            proof.ordered.to_string(),
            proof.provisional.to_string(),
            proof.messages.to_string(),
            proof.readings.to_string(),
            proof.marks.to_string(),
        ]);
    }
    table
}

//! The proof: everybody has every message once, and each group's log is only on the nodes of its region.

use anyhow::{Context, ensure};
use testbed::{
    Cluster,
    check::{Views, check_access, check_residency},
};

use super::{Notes, world::Group};
use crate::{progress::Progress, report};

/// Waits until everybody has read everything.
pub(super) async fn settle(groups: &[Group], progress: &Progress) -> anyhow::Result<()> {
    for Group { name, room, .. } in groups {
        progress.now(format!("waiting for all members of the group {name}"));
        let verdict = room.settle().await;
        ensure!(verdict.holds(), "the group {name}: {verdict}{}", Views::of(&room.members(), &room.id));
    }
    Ok(())
}

/// Prints the figures and the verdict. Returns whether the proof succeeded.
pub(super) async fn prove(
    cluster: &Cluster,
    groups: &[Group],
    Notes { figures, mut findings }: Notes,
    progress: &Progress,
) -> anyhow::Result<bool> {
    let mut readings = 0;
    let mut proved = report::table(["group", "kind", "log in", "epoch", "epoch authenticator", "messages"]);
    for Group { name, kind, cell, room } in groups {
        progress.now(format!("proving the group {name}"));
        let (verdict, members) = (room.settle().await, room.members());
        let mut wrong: Vec<_> = verdict.faults.iter().map(ToString::to_string).collect();
        wrong.extend(check_residency(cluster, &room.id, cell).await?);
        let member = members.first().context("a group has no member")?.id().as_bytes();
        wrong.extend(check_access(cluster, &room.id, member, &[].into()).await?);
        findings.extend(wrong.iter().map(|what| format!("the group {name}: {what}")));
        readings += verdict.readings;
        let views = Views::of(&members, &room.id);
        proved.add_row([
            (*name).to_owned(),
            format!("{kind:?}").to_lowercase(),
            (*cell).to_owned(),
            views.first().map_or(0, |view| view.epoch).to_string(),
            format!("{}...", views.authenticator()),
            room.said().to_string(),
        ]);
    }
    progress.finish();
    let mut measured = report::table(["what", "figure"]);
    measured.add_rows(figures);
    println!("{measured}\n{proved}");
    let claim = format!(
        "the region joined without an election or a retried call in the running cluster, and gave final answers while it was cut off.\n\
         All members of each of the {} groups are in one state, and have read every message exactly once, in one order ({readings} readings).\n\
         Each log was only on the disks of its region. Then eu's groups moved to main without a failed call, left no piece behind, and eu was retired.",
        groups.len()
    );
    report::verdict(&findings, &claim);
    Ok(findings.is_empty())
}

//! The last scene: a site that is cut off changes the group's admin and its members, and then its branch loses.

use anyhow::{Context, ensure};
use links::{Cut, Quality};
use mls_client::{Client, Committed, GroupId, Rights, Role, Running, Status, Store};
use testbed::{
    check::Views,
    limits::STANDSTILL,
    ship::{Ship, ShipOptions, found_group},
    wait::until,
};

use crate::{limits::ALL_MESSAGES, progress::Progress};

const SECRET: &[u8] = b"Dan must not read this.";

/// Returns what is wrong at the end.
pub(super) async fn run(keeps_dir: bool, progress: &Progress) -> anyhow::Result<Vec<String>> {
    progress.now("starting a cluster and a site that keeps accounts".into());
    let (ship, mut running) = (Ship::start(ShipOptions::default()).await?, Vec::new());
    let outcome = play(&ship, &mut running, progress).await;
    for client in running {
        client.stop().await;
    }
    if keeps_dir || !outcome.as_ref().is_ok_and(Vec::is_empty) {
        ship.cluster.keep_dir();
        eprintln!("Data and logs of the handover are kept in {}", ship.cluster.dir().display());
    }
    outcome
}

async fn play(ship: &Ship, running: &mut Vec<Running>, progress: &Progress) -> anyhow::Result<Vec<String>> {
    let mut open = async |name: &str, gateway| {
        let client = ship.client(name, gateway, Store::in_memory()?).await?;
        running.push(client.start());
        anyhow::Ok(client)
    };
    let (site, main) = (ship.aboard(0), ship.ashore());
    let (ann, bob) = (open("ann", &site).await?, open("bob;device=laptop", &site).await?);
    let (cid, dan) = (open("cid", &main).await?, open("dan", &main).await?);
    let group = found_group(&[&ann, &bob, &cid, &dan]).await?;
    ann.set_member_rights(&group, Rights::ADMINS_ONLY).await?;
    ship.until_known(4).await?;
    until("the roles to arrive", STANDSTILL, || cid.roles(&group).ok()?).await?;

    ship.line.cut(Cut::Stall)?;
    ann.set_role(&group, &bob.id().person(), Role::Admin).await.context("promoting bob")?;
    ann.set_role(&group, &ann.id().person(), Role::Member).await.context("stepping down")?;
    progress.done("at a site that is cut off, ann makes bob the admin of a group, and steps down");
    let phone = open("bob;device=phone", &site).await?;
    until("the new phone to be added", STANDSTILL, || phone.group(&group).ok()).await?;
    let removal = phone.remove(&group, &[dan.id().person()]).await.context("removing dan")?;
    let rotation = cid.update(&group).await.context("rotating keys")?;
    ensure!(
        matches!((&removal, &rotation), (Committed::Provisional { .. }, Committed::Accepted { .. })),
        "the site's branch does not lose: the removal is {removal:?}, and the rotation {rotation:?}"
    );
    progress
        .done("bob signs in on a new phone, which removes dan; a key rotation by cid makes that branch lose");

    ship.line.up(Quality::default())?;
    let findings = || check(&group, [&ann, &bob, &phone, &cid], &dan);
    _ = until("the group to be repaired", STANDSTILL, || findings().is_empty().then_some(())).await;
    let mut findings = findings();
    cid.send(&group, SECRET).await?;
    let has_read = |client: &Client| {
        client.messages(&group, 0, ALL_MESSAGES).is_ok_and(|all| all.iter().any(|one| one.body == SECRET))
    };
    let is_read = until("the phone to read a message", STANDSTILL, || has_read(&phone).then_some(())).await;
    findings.extend(is_read.err().map(|error| error.to_string()));
    findings.extend(has_read(&dan).then(|| "dan has read a message after his removal".to_owned()));
    progress.done("the site is back, and its changes are checked");
    Ok(findings)
}

fn check(group: &GroupId, members: [&Client; 4], removed: &Client) -> Vec<String> {
    let mut findings = Views::of(members, group).disagreements();
    for member in members {
        let roles = member.roles(group).ok().flatten();
        if !roles.is_some_and(|roles| roles.holders(Role::Admin).eq([b"bob"])) {
            findings.push(format!("{:?} does not show bob as the only admin", member.id()));
        }
    }
    if !removed.group(group).is_ok_and(|view| matches!(view.status, Status::Left(_))) {
        findings.push("dan was removed, and is back".to_owned());
    }
    findings
}

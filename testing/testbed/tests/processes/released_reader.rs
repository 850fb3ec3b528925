//! The programs of the last release take part in a partition.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use links::{Cut, Quality};
use mls_client::{Client, ClientId, GroupKind, NewGroup, Store};
use testbed::{
    cluster::Gateway,
    limits::STANDSTILL,
    ship::{Ship, ShipOptions, found_group},
    wait::{eventually, until},
};
use tokio::process::Command;

const MESSAGES: usize = 150;

/// The programs of the last release, if they are there.
pub fn programs() -> Option<PathBuf> {
    let old = env::var_os("CONCORDAT_OLD_BIN_DIR").map(PathBuf::from);
    if old.is_none() {
        eprintln!("released reader: SKIPPED, set CONCORDAT_OLD_BIN_DIR to the programs of the last release");
    }
    old
}

/// What a command of the released client `name` prints.
pub async fn run(old: &Path, ship: &Ship, gateway: &Gateway, name: &str, args: &[&str]) -> String {
    let id = ClientId::new(name.to_owned()).unwrap();
    let (url, security) = ship.cluster.clients().connection(&id, gateway.address()).unwrap();
    let mut command = Command::new(old.join("mls-client"));
    command
        .args(args)
        .env("CONCORDAT_GATEWAY", &url)
        .env("CONCORDAT_STATE", ship.cluster.dir().join(format!("{name}.state")));
    command.env("CONCORDAT_CA", security.ca.unwrap());
    let output = command.env("CONCORDAT_TOKEN_FILE", security.token.unwrap()).output().await.unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// It keeps only 64 keys for late messages, so gateways must report a long branch in order.
#[tokio::test(flavor = "multi_thread")]
async fn a_released_client_reads_all_messages_of_a_partition_in_order() {
    let Some(old) = programs() else { return };
    let ship =
        Ship::start(ShipOptions { nodes: 1, has_lease: false, ..ShipOptions::default() }).await.unwrap();
    let reader = ClientId::new("cid".to_owned()).unwrap();
    let released = async |args: &[&str]| run(&old, &ship, &ship.ashore(), "cid", args).await;
    released(&["identity", "cid"]).await;
    let writer = ship.client("ann", &ship.aboard(0), Store::in_memory().unwrap()).await.unwrap();
    let group =
        writer.create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await.unwrap();
    writer.invite(&group, &[reader]).await.unwrap();
    released(&["join", "--wait", "30"]).await;

    ship.line.cut(Cut::Reset).unwrap();
    let sent: Vec<_> = (0..MESSAGES).map(|number| format!("note-{number}")).collect();
    for text in &sent {
        writer.send(&group, text.clone()).await.unwrap();
    }
    ship.line.up(Quality::default()).unwrap();

    let (count, mut shown) = ((2 * MESSAGES).to_string(), Vec::new());
    // On a timeout the comparison below says more than the error does.
    let _ = eventually("all messages", Duration::from_secs(60), async || {
        let history = released(&["history", "--count", &count]).await;
        shown =
            history.split_whitespace().filter(|word| word.starts_with("note-")).map(str::to_owned).collect();
        (shown.len() >= MESSAGES).then_some(())
    })
    .await;
    assert_eq!(shown, sent);
}

/// The cluster and the gateway ashore are upgraded while the site is away.
#[tokio::test(flavor = "multi_thread")]
async fn a_released_client_changes_the_members_at_a_released_site_whose_branch_loses() {
    let Some(old) = programs() else { return };
    let ship = Ship::prepare(ShipOptions { nodes: 1, is_narrow: false, ..ShipOptions::default() }).unwrap();
    ship.aboard(0).service().set_binary(old.join("mls-gateway"));
    ship.cluster.launch().await.unwrap();
    let released = async |args: &[&str]| run(&old, &ship, &ship.aboard(0), "dan", args).await;
    released(&["identity", "dan"]).await;
    let open = async |name, gateway| ship.client(name, gateway, Store::in_memory().unwrap()).await.unwrap();
    let (site, shore) = (ship.aboard(0), ship.ashore());
    let [ann, bob, fay, cid] = [
        open("ann", &site).await,
        open("bob", &site).await,
        open("fay", &site).await,
        open("cid", &shore).await,
    ];
    let _running = [&ann, &bob, &fay, &cid].map(|client| client.start());
    let group = found_group(&[&cid, &ann, &bob]).await.unwrap();
    cid.invite(&group, &[ClientId::new("dan").unwrap()]).await.unwrap();
    released(&["join", "--wait", "30"]).await;
    ship.until_known(5).await.unwrap();

    ship.line.cut(Cut::Reset).unwrap();
    released(&["remove", "bob"]).await;
    released(&["invite", "fay"]).await;
    released(&["send", "by-dan"]).await;
    ann.sync(&group).await.unwrap();
    ann.send(&group, "by-ann").await.unwrap();
    cid.update(&group).await.unwrap();
    ship.line.up(Quality::default()).unwrap();

    let has = |client: &Client, text: &str| {
        client.messages(&group, 0, 100).is_ok_and(|all| all.iter().any(|of| of.body == text.as_bytes()))
    };
    until("the merge", STANDSTILL, || {
        let is_repaired = cid.group(&group).unwrap().members == [b"ann", b"cid", b"dan", b"fay"];
        (is_repaired && has(&cid, "by-dan") && has(&cid, "by-ann")).then_some(())
    })
    .await
    .unwrap();
    cid.send(&group, "in-port").await.unwrap();
    eventually("everybody to read on", STANDSTILL, async || {
        released(&["join", "--wait", "1"]).await;
        let is_read = released(&["history"]).await.contains("in-port");
        (is_read && has(&ann, "in-port") && has(&fay, "in-port")).then_some(())
    })
    .await
    .unwrap();
    released(&["send", "last"]).await;
    until("Dan's message", STANDSTILL, || has(&cid, "last").then_some(())).await.unwrap();
    assert_eq!(cid.group(&group).unwrap().members, [b"ann", b"cid", b"dan", b"fay"]);
    assert!(!has(&bob, "in-port") && !has(&bob, "last"));
}

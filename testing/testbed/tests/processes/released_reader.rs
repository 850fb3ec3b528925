//! A released client keeps only 64 keys for late messages, so it reads a long branch only if gateways report that in order.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use links::{Cut, Quality};
use mls_client::{ClientId, GroupKind, NewGroup, Store};
use testbed::{
    cluster::Gateway,
    ship::{Ship, ShipOptions},
    wait::eventually,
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

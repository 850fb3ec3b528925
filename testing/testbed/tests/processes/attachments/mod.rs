//! The gateways' attachment stores, and the posts that use them.

mod damage;
mod fairness;
mod owners;
mod posts;
mod renewal;
mod site;
mod store;
mod transfers;

use std::{fs, time::Duration};

use mls_client::app::{App, Group, GroupKind, NewGroup};
use testbed::{
    Cluster, ClusterOptions,
    cluster::Gateway,
    files::{Caller, File},
    ship::Ship,
    wait::eventually,
};

const TIMEOUT: Duration = Duration::from_secs(90);

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, TIMEOUT, async || holds().await.then_some(())).await.unwrap();
}

pub fn refused<T>(how: &str) -> Result<T, String> {
    Err(how.into())
}

pub async fn until_got(caller: &Caller, file: &File, expected: Result<(), String>) {
    let mut last = Ok(());
    _ = eventually("an answer", TIMEOUT, async || {
        last = caller.get(file).await;
        (last == expected).then_some(())
    })
    .await;
    assert_eq!(last, expected);
}

async fn shows(gateway: &Gateway, field: &str, value: u64) {
    until(field, async || gateway.service().status().await.unwrap()[field] == value).await;
}

/// The status alone may still be that from before an upload.
async fn until_sent(site: &Gateway) {
    until("an empty queue", async || count(site, "outgoing") == 0).await;
    shows(site, "attachment_backlog_files", 0).await;
}

/// Waits until a site's two gateways have reached each other.
async fn until_linked(ship: &Ship) {
    for gateway in [ship.aboard(0), ship.aboard(1)] {
        let links = async || gateway.service().metrics().await.unwrap().sum("concordat_gateway_relay_links");
        until("the link to the neighbour", async || links().await >= Some(1.0)).await;
    }
}

/// The number of entries in a folder of a gateway's store.
pub fn count(gateway: &Gateway, folder: &str) -> usize {
    fs::read_dir(gateway.data_dir().join("attachments").join(folder)).map_or(0, Iterator::count)
}

/// Two gateways with a data directory each.
fn prepare(flags: &[&str]) -> Cluster {
    let gateway_args = flags.iter().map(|flag| format!("--attachment-{flag}")).collect();
    let cluster =
        Cluster::prepare(ClusterOptions { nodes: 1, gateways: 2, gateway_args, ..ClusterOptions::default() })
            .unwrap();
    for gateway in cluster.gateways() {
        gateway.service().add_args([format!("--data-dir={}", gateway.data_dir().display())]);
    }
    cluster
}

async fn restart(gateway: &Gateway) {
    gateway.service().kill().await.unwrap();
    gateway.service().start().unwrap();
    gateway.service().wait_serving().await.unwrap();
}

async fn app(cluster: &Cluster, gateway: usize, name: &str) -> App {
    cluster.clients().app(name, cluster.gateways()[gateway].address()).await.unwrap()
}

/// A group of `creator` and Bob, as each of them has it.
async fn with_bob(creator: &App, bob: &App, kind: GroupKind) -> (Group, Group) {
    let group =
        creator.create(NewGroup { kind, members: vec!["bob".into()], ..NewGroup::default() }).await.unwrap();
    if kind == GroupKind::Dimls {
        group.flush().await.unwrap();
        bob.join_dimls().await.unwrap();
    }
    let find = async || bob.groups().unwrap().into_iter().find(|theirs| theirs.id() == group.id());
    let theirs = eventually("Bob to join", TIMEOUT, find).await.unwrap();
    (group, theirs)
}

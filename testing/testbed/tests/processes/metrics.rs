//! Every metric that a dashboard or an alert names is exported by running processes: an ordinary day, a split, a catalogue, and a site.

use std::{collections::BTreeSet, fs, path::Path, sync::Arc, time::Duration};

use links::{Cut, Links, Quality};
use mls_client::{Client, Committed, GroupId, GroupKind, NewGroup, Status};
use testbed::{
    Cluster, ClusterOptions, Placement,
    ship::{Ship, ShipOptions},
    wait::eventually,
};

use crate::client;

const SITES: [&str; 3] = ["a", "b", "c"];
/// Far beyond what a busy machine needs.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A group of both, with a few commits and messages.
async fn busy(ann: &Client, bob: &Client, kind: GroupKind) -> GroupId {
    let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
    ann.invite(&group, &[bob.id().clone()]).await.unwrap();
    let joined = || bob.group(&group).is_ok_and(|view| view.status == Status::Active).then_some(());
    eventually("bob is in", TIMEOUT, async || joined()).await.unwrap();
    ann.send(&group, "hello").await.unwrap();
    bob.update(&group).await.unwrap();
    group
}

async fn scrape(cluster: &Cluster, names: &mut BTreeSet<String>) {
    for node in cluster.nodes() {
        names.extend(node.service().metrics().await.unwrap().names().map(str::to_owned));
    }
    for gateway in cluster.gateways() {
        names.extend(gateway.service().metrics().await.unwrap().names().map(str::to_owned));
    }
}

/// What the chart's dashboards and alerts name, with the file.
fn named() -> Vec<(String, String)> {
    let chart = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../helm/concordat");
    let mut named = Vec::new();
    for folder in ["dashboards", "alerts"] {
        for file in fs::read_dir(chart.join(folder)).unwrap() {
            let path = file.unwrap().path();
            let text = fs::read_to_string(&path).unwrap();
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let words: BTreeSet<_> = words.filter(|word| word.starts_with("concordat_")).collect();
            let file = path.file_name().unwrap().to_string_lossy().into_owned();
            named.extend(words.into_iter().map(|word| (word.to_owned(), file.clone())));
        }
    }
    named
}

#[tokio::test(flavor = "multi_thread")]
async fn what_dashboards_and_alerts_name_is_exported_by_running_processes() {
    let links = Arc::new(Links::start(SITES, 7).unwrap());
    for (a, b) in [("a", "b"), ("b", "c"), ("a", "c")] {
        links.set_both(a, b, Quality::delay(Duration::from_millis(1))).unwrap();
    }
    let sites = SITES.map(str::to_owned).to_vec();
    let placement = Some(Placement { links: Arc::clone(&links), nodes: sites.clone(), gateways: sites });
    let cluster =
        Cluster::start(ClusterOptions { gateways: 3, placement, ..ClusterOptions::default() }).await.unwrap();
    let (ann, bob) = (client(&cluster, "ann", 0), client(&cluster, "bob", 1));
    let _running = [ann.start(), bob.start()];
    bob.publish_key_packages().await.unwrap();
    busy(&ann, &bob, GroupKind::Mls).await;
    let group = busy(&ann, &bob, GroupKind::Demls).await;
    let mut names = BTreeSet::new();
    scrape(&cluster, &mut names).await;

    // Nobody reaches anybody: DeMLS groups carry on at every site.
    links.split(&[&["a"], &["b"], &["c"]], Cut::Stall).unwrap();
    eventually("a branch takes a commit", TIMEOUT, async || {
        matches!(ann.update(&group).await, Ok(Committed::Provisional { .. })).then_some(())
    })
    .await
    .unwrap();
    scrape(&cluster, &mut names).await;
    links.heal_all();
    eventually("the branch is in the log", TIMEOUT, async || {
        matches!(ann.update(&group).await, Ok(Committed::Accepted { .. })).then_some(())
    })
    .await
    .unwrap();
    scrape(&cluster, &mut names).await;

    // The metrics of cells exist only with a catalogue.
    let add_shards = ["add-shards", "--cell", "main/1", "--total", "3", "--wait", "60"];
    cluster.operate(&cluster.node(1), &add_shards).await.unwrap();
    eventually("nodes and gateways show their cell", TIMEOUT, async || {
        scrape(&cluster, &mut names).await;
        let of_cells = ["concordat_cell_has_quorum", "concordat_gateway_cell_reachable"];
        of_cells.iter().all(|name| names.contains(*name)).then_some(())
    })
    .await
    .unwrap();

    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    eventually("a site shows its lease", TIMEOUT, async || {
        scrape(&ship.cluster, &mut names).await;
        names.contains("concordat_gateway_lease_remaining_seconds").then_some(())
    })
    .await
    .unwrap();

    let named = named();
    assert!(named.len() > 50, "{named:?}");
    let missing: Vec<_> = named.iter().filter(|(name, _)| !names.contains(name)).collect();
    assert!(missing.is_empty(), "named, but exported by nobody: {missing:?}");
}

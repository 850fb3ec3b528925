//! Each outage in the table of docs/operate/alerts.md raises its alert, and shows in its panel. Ordinary days page nobody.

mod prometheus;

use std::{fs, process::Command, sync::Arc, time::Duration};

use concordat_certs::{Lifetime, TokenSigner};
use concordat_proto::gateway::v1::{GetTimeRequest, gateway_client::GatewayClient};
use links::{Cut, Links, Quality};
use mls_client::{Client, GroupId, GroupKind, NewGroup};
use testbed::{
    Cluster, ClusterOptions, Placement, Service, Signal,
    cluster::{CellOptions, Gateway},
    files::{Caller, File},
    limits::STOP_DEADLINE,
    ship::{Ship, ShipOptions},
    wait::eventually,
};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use self::prometheus::{History, project, queries_of};
use crate::{client, full_file_system::Tmpfs, regions::push::PushService};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Longer than any alert waits.
const OUTAGE_MINUTES: usize = 70;
const HAS_QUORUM: &str = "concordat_raft_has_quorum";
const PAGES: &str = r#"present_over_time(ALERTS{alertstate="firing",severity="critical"}[1d])"#;

/// A row of the manual's table.
struct Row {
    alert: String,
    pages: bool,
    panel: Vec<String>,
}

impl Row {
    fn of(outage: &str) -> Self {
        let manual = fs::read_to_string(project("docs/operate/alerts.md")).unwrap();
        let row = manual.lines().find(|line| line.starts_with(&format!("| {outage} |"))).unwrap();
        let [_, _, alert, severity, panel, _] = Vec::from_iter(row.split('|').map(str::trim))[..] else {
            panic!("{row}")
        };
        let name = alert.split(['[', ']']).nth(1).unwrap();
        let alert = format!(r#"ALERTS{{alertname="{name}",alertstate="firing",severity="{severity}"}}"#);
        Row { alert, pages: severity == "critical", panel: queries_of(panel) }
    }
}

/// A cluster that has had a healthy day so far.
struct Day {
    cluster: Cluster,
    ann: Client,
    group: GroupId,
    history: History,
}

impl Day {
    async fn begin(cluster: Cluster) -> Self {
        let ann = client(&cluster, "ann", 0);
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        renew_certificates(&cluster, 30 * 24).await;
        let mut day = Day { cluster, ann, group, history: History::default() };
        day.serve(OUTAGE_MINUTES).await;
        day
    }

    async fn of(options: ClusterOptions) -> Self {
        Day::begin(Cluster::start(options).await.unwrap()).await
    }

    /// Waits for all quorums, and records a time in which clients are served.
    async fn serve(&mut self, minutes: usize) {
        for node in self.cluster.nodes().iter().filter(|node| node.service().is_running()) {
            until_all(node.service(), HAS_QUORUM, |value| value == 1.0).await;
        }
        for gateway in self.cluster.gateways().iter().filter(|gateway| gateway.service().is_running()) {
            until_all(gateway.service(), "concordat_gateway_shard_mode", |mode| mode == 1.0).await;
        }
        let commit = async { _ = self.ann.update(&self.group).await.unwrap() };
        self.history.record(&self.cluster, minutes, commit).await;
    }

    /// Records the outage. Only then does the panel's query with this index meet the condition.
    async fn suffer(
        mut self,
        outage: &str,
        (query, condition): (usize, &str),
        traffic: impl Future<Output = ()>,
    ) {
        let row = Row::of(outage);
        let symptoms = [row.alert, format!("({}) {condition}", row.panel[query])];
        symptoms.iter().for_each(|symptom| self.history.expect(symptom.clone(), false));
        self.history.expect(PAGES.into(), false);
        self.history.record(&self.cluster, OUTAGE_MINUTES, traffic).await;
        symptoms.into_iter().for_each(|symptom| self.history.expect(symptom, true));
        self.history.expect(PAGES.into(), row.pages);
        self.history.check();
    }
}

fn one_node(gateways: u64) -> ClusterOptions {
    ClusterOptions { nodes: 1, gateways, data_shards: 1, ..ClusterOptions::default() }
}

/// Nodes at these sites, and a gateway at the first.
fn at_sites(nodes: &[&str], others: &[&str]) -> (ClusterOptions, Arc<Links>) {
    let links = Arc::new(Links::start([nodes, others].concat(), 7).unwrap());
    let nodes = Vec::from_iter(nodes.iter().map(|site| site.to_string()));
    let options = ClusterOptions { nodes: nodes.len() as u64, ..one_node(1) };
    let placement = Placement { links: Arc::clone(&links), gateways: nodes[..1].to_vec(), nodes };
    (ClusterOptions { placement: Some(placement), ..options }, links)
}

/// Waits until a process has the metric, and all of its series meet the condition.
async fn until_all(service: &Service, metric: &str, holds: impl Fn(f64) -> bool) {
    let all = async || {
        let metrics = service.metrics().await.ok()?;
        (metrics.sum(metric).is_some() && metrics.series(metric).all(|(_, value)| holds(value))).then_some(())
    };
    eventually(metric, TIMEOUT, all).await.unwrap();
}

async fn renew_certificates(cluster: &Cluster, hours: u32) {
    let mut lifetime = Lifetime::days(0);
    lifetime.not_after += Duration::from_hours(hours.into());
    cluster.certificates().unwrap().renew(lifetime).await.unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let is_new = |expiry: f64| ((expiry - now) / 3600.0).round() == f64::from(hours);
    let metric = "concordat_tls_certificate_expiry_timestamp_seconds";
    for node in cluster.nodes() {
        until_all(node.service(), metric, is_new).await;
    }
    for gateway in cluster.gateways() {
        until_all(gateway.service(), metric, is_new).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_death_of_the_last_gateway_pages() {
    let day = Day::of(one_node(1)).await;
    day.cluster.gateways()[0].service().kill().await.unwrap();
    day.suffer("No gateway", (0, "== 0"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_has_never_started_pages() {
    let cluster = Cluster::prepare(one_node(1)).unwrap();
    let node = cluster.node(1);
    node.service().start().unwrap();
    node.service().wait_live().await.unwrap();
    cluster.bootstrap().await.unwrap();
    until_all(node.service(), HAS_QUORUM, |value| value == 1.0).await;
    let (row, mut history) = (Row::of("No gateway has ever started"), History::default());
    history.record(&cluster, OUTAGE_MINUTES, async {}).await;
    history.expect(row.alert, true);
    history.expect(format!("({}) == 1", row.panel[0]), true);
    history.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_is_cut_off_from_healthy_nodes_pages() {
    let (mut options, links) = at_sites(&["a"], &["b"]);
    options.placement.as_mut().unwrap().gateways = vec!["b".into()];
    let day = Day::of(options).await;
    links.split(&[&["a"], &["b"]], Cut::Stall).unwrap();
    until_all(day.cluster.gateways()[0].service(), "concordat_gateway_shard_mode", |mode| mode == 3.0).await;
    day.suffer("The gateways are cut off from the nodes", (0, "== 3"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_answers_but_is_never_ready_pages() {
    let cluster = Cluster::start(one_node(1)).await.unwrap();
    let gateway = cluster.gateways().remove(0);
    cluster.node(1).service().kill().await.unwrap();
    gateway.service().kill().await.unwrap();
    gateway.service().start().unwrap();
    gateway.service().wait_live().await.unwrap();
    let mut history = History::default();
    history.record(&cluster, 10, async {}).await;
    history.expect(r#"ALERTS{alertname="ConcordatGatewaysNotReady",alertstate="firing"}"#.into(), true);
    history.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_handshakes_page() {
    let day = Day::of(one_node(1)).await;
    let gateway = day.cluster.gateways().remove(0);
    let attempts = connect_and_leave(&gateway, b"a client without TLS", "refused");
    day.suffer("Clients fail in the TLS handshake", (0, "> 0"), attempts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_probes_are_not_counted_as_refused_handshakes() {
    let day = Day::of(one_node(1)).await;
    let gateway = day.cluster.gateways().remove(0);
    let before = handshakes(&gateway, "refused").await;
    connect_and_leave(&gateway, b"", "closed").await;
    assert_eq!(handshakes(&gateway, "refused").await, before);
}

async fn handshakes(gateway: &Gateway, result: &str) -> f64 {
    let metrics = gateway.service().metrics().await.unwrap();
    let series = metrics.series("concordat_tls_handshakes_total");
    series.filter(|(labels, _)| labels.contains(result)).map(|(_, value)| value).sum()
}

/// Sends `bytes` on 20 connections, and waits until the gateway has counted them under `result`.
async fn connect_and_leave(gateway: &Gateway, bytes: &[u8], result: &str) {
    let before = handshakes(gateway, result).await;
    for _ in 0..20 {
        TcpStream::connect(gateway.address()).await.unwrap().write_all(bytes).await.unwrap();
    }
    let are_counted = async || (handshakes(gateway, result).await >= before + 20.0).then_some(());
    eventually("the handshakes to be counted", TIMEOUT, are_counted).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_hung_gateway_warns() {
    let day = Day::of(one_node(2)).await;
    day.cluster.gateways()[1].service().signal(Signal::Stop).await.unwrap();
    day.suffer("One gateway of several hangs", (0, "== 1"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_quorum_pages() {
    let day = Day::of(ClusterOptions { nodes: 3, ..one_node(1) }).await;
    for id in [1, 2] {
        day.cluster.node(id).service().kill().await.unwrap();
    }
    until_all(day.cluster.node(3).service(), HAS_QUORUM, |value| value == 0.0).await;
    day.suffer("No quorum", (0, "== 0"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_nodes_that_cannot_elect_a_leader_page() {
    let (options, links) = at_sites(&["a", "b", "c"], &[]);
    let day = Day::of(options).await;
    links.split(&[&["a"], &["b"], &["c"]], Cut::Stall).unwrap();
    for node in day.cluster.nodes() {
        until_all(node.service(), HAS_QUORUM, |value| value == 0.0).await;
    }
    day.suffer("No leader", (0, "== 0"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_progress_warns() {
    let (options, links) = at_sites(&["a", "b", "c"], &[]);
    let day = Day::of(options).await;
    links.split(&[&["a", "b"], &["c"]], Cut::Stall).unwrap();
    until_all(day.cluster.node(3).service(), HAS_QUORUM, |value| value == 0.0).await;
    let is_reachable = |leader| leader == 1.0 || leader == 2.0;
    until_all(day.cluster.node(1).service(), "concordat_raft_leader_node_id", is_reachable).await;
    until_all(day.cluster.gateways()[0].service(), "concordat_gateway_shard_mode", |mode| mode == 1.0).await;
    day.suffer("A replica makes no progress", (0, "> 0"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_without_progress_warns() {
    let (options, links) = at_sites(&["main"], &["eu"]);
    let cluster = Cluster::prepare(options).unwrap();
    let eu = cluster.plan_cell(CellOptions { gateways: 0, data_shards: 1, ..CellOptions::of("eu") }).unwrap();
    cluster.launch().await.unwrap();
    cluster.add_cell(&eu).await.unwrap();
    let day = Day::begin(cluster).await;
    // The move takes many round trips, and a node of the new cell dies during the first.
    links.set_both("main", "eu", Quality::delay(Duration::from_millis(200))).unwrap();
    let main = day.cluster.node(1);
    tokio::select! {
        ended = day.cluster.operate(&main, &["move-shard", "1", "--to", "eu/1", "--yes"]) => panic!("{ended:?}"),
        () = until_all(main.service(), "concordat_ordering_moving_shards", |moving| moving == 1.0) => {}
    }
    eu.nodes[0].service().kill().await.unwrap();
    links.set_both("main", "eu", Quality::delay(Duration::from_millis(1))).unwrap();
    until_all(main.service(), "concordat_raft_peers_reachable", |peers| peers == 2.0).await;
    for node in &eu.nodes[1..] {
        until_all(node.service(), HAS_QUORUM, |value| value == 1.0).await;
    }
    until_all(main.service(), "concordat_cell_has_quorum", |value| value == 1.0).await;
    day.suffer("A move makes no progress", (1, "== 1"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_an_unknown_key_page() {
    let day = Day::of(one_node(1)).await;
    let token = TokenSigner::new().unwrap().sign("ann", "concordat", 3600).unwrap();
    let channel = day.cluster.client_dialer().unwrap().channel(day.cluster.gateways()[0].address());
    let calls = async {
        for _ in 0..20 {
            let mut request = tonic::Request::new(GetTimeRequest::default());
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
            let refusal = GatewayClient::new(channel.clone()).get_time(request).await.unwrap_err();
            assert_eq!(refusal.code(), tonic::Code::Unauthenticated);
        }
    };
    day.suffer("All tokens are refused", (0, "== 0"), calls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_attachment_store_warns() {
    let day = Day::of(at_sites(&["a"], &[]).0).await;
    let gateway = &day.cluster.gateways()[0];
    let (caller, folder) =
        (Caller::new(&day.cluster, gateway, "ann").unwrap(), gateway.data_dir().join("attachments"));
    caller.put(&File::random(100)).await.unwrap();
    fs::rename(&folder, folder.with_extension("gone")).unwrap();
    fs::write(&folder, "").unwrap();
    let upload =
        async { assert_eq!(caller.put(&File::random(100)).await, Err("503 STORE_UNAVAILABLE".into())) };
    day.suffer("The attachment store fails", (0, "> 0"), upload).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_pushes_warn() {
    let push = PushService::start().await;
    let ca = push.parts().ca.unwrap().display().to_string();
    let gateway_args = vec!["--push-private-host".into(), push.host.clone(), "--push-ca".into(), ca];
    let day = Day::of(ClusterOptions { gateway_args, ..one_node(1) }).await;
    let (bob, gateway) = (client(&day.cluster, "bob", 0), day.cluster.gateways().remove(0));
    bob.publish_key_packages().await.unwrap();
    bob.register_wakeup(push.subscription("bob")).await.unwrap();
    push.answer(403);
    let (ann, group) = (day.ann.clone(), day.group.clone());
    let invitation = async {
        ann.invite(&group, &[bob.id().clone()]).await.unwrap();
        let has_pushed = async || {
            (gateway.service().metrics().await.ok()?.sum("concordat_gateway_wakeups_total")? > 0.0)
                .then_some(())
        };
        eventually("a push", TIMEOUT, has_pushed).await.unwrap();
    };
    day.suffer("Pushes fail", (1, "> 0"), invitation).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_pages() {
    let scratch = tempfile::tempdir().unwrap();
    let Some(disk) = Tmpfs::mount(&scratch.path().join("disk")) else { return };
    let resize = |size: &str| {
        let remount =
            Command::new("mount").args(["-o", &format!("remount,size={size}")]).arg(&disk.0).status();
        assert!(remount.unwrap().success());
    };
    resize("4g");
    let day = Day::of(ClusterOptions { dir: Some(disk.0.join("cluster")), ..one_node(1) }).await;
    resize("500m");
    until_all(day.cluster.node(1).service(), "concordat_storage_disk_free_bytes", |free| free < 1e9).await;
    day.suffer("A disk is full", (0, "< 1e9"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiring_certificate_warns() {
    let day = Day::of(one_node(1)).await;
    renew_certificates(&day.cluster, 3 * 24).await;
    day.suffer("A certificate expires", (0, "< 7 * 86400"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_pages() {
    let day = Day::of(one_node(1)).await;
    // That is during the outage, which the history stretches from minute 70 to 140.
    renew_certificates(&day.cluster, 2).await;
    day.suffer("A certificate has expired", (0, "< 0"), async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_pages_nobody() {
    let mut day = Day::of(ClusterOptions { nodes: 3, ..one_node(1) }).await;
    for node in day.cluster.nodes() {
        node.service().stop(STOP_DEADLINE).await.unwrap();
        day.serve(2).await;
        node.service().start().unwrap();
        day.serve(2).await;
    }
    let gateway = &day.cluster.gateways()[0];
    gateway.service().stop(STOP_DEADLINE).await.unwrap();
    day.history.record(&day.cluster, 2, async {}).await;
    gateway.service().start().unwrap();
    day.serve(OUTAGE_MINUTES).await;
    day.history.expect(PAGES.into(), false);
    day.history.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnected_site_pages_nobody_and_shows_its_branches() {
    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    let ann = ship.client("ann", &ship.aboard(0), mls_client::Store::in_memory().unwrap()).await.unwrap();
    let group = ann.create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await.unwrap();
    let (site, mut history) = (ship.aboard(0), History::default());
    until_all(site.service(), "concordat_gateway_backlog_entries", |entries| entries == 0.0).await;
    ship.line.cut(Cut::Reset).unwrap();
    until_all(site.service(), "concordat_gateway_line_up", |is_up| is_up == 0.0).await;
    let message = async {
        ann.send(&group, "aboard").await.unwrap();
        until_all(site.service(), "concordat_gateway_backlog_age_seconds", |age| age > 0.0).await;
    };
    history.record(&ship.cluster, OUTAGE_MINUTES, message).await;
    for panel in ["Groups on branches", "Oldest entry on a branch"] {
        history.expect(format!("({}) > 0", queries_of(panel)[0]), true);
    }
    history.expect(PAGES.into(), false);
    history.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_has_data_for_a_healthy_cluster_and_none_for_a_dead_one() {
    let mut day = Day::of(at_sites(&["a"], &[]).0).await;
    let status = ["Calls authenticated", "Groups on branches", "Certificates expire in"];
    let load = ["Calls", "Commit latency by site", "Processor", "Memory", "Free disk"];
    let queries = Vec::from_iter(status.iter().chain(&load).flat_map(|panel| queries_of(panel)));
    queries.iter().for_each(|query| day.history.expect(format!("({query}) >= 0"), true));
    day.cluster.node(1).service().kill().await.unwrap();
    day.cluster.gateways()[0].service().kill().await.unwrap();
    day.history.record(&day.cluster, 5, async {}).await;
    queries.into_iter().for_each(|query| day.history.expect(query, false));
    for panel in ["Live nodes", "Live gateways", "Quorum by shard"] {
        day.history.expect(format!("max({}) == 0", queries_of(panel)[0]), true);
    }
    day.history.check();
}

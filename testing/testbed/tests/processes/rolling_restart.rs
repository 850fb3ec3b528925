//! Every process of a cluster is stopped and started again, one after another, while clients commit: with the same programs, and as an
//! upgrade from those of the last release. The upgraded cluster then gets a region.

use std::{
    env,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use concordat_proto::ordering::v1::{WatchQuorumRequest, ordering_client::OrderingClient};
use links::Links;
use mls_client::ClientId;
use service_kit::tls::Role;
use testbed::{
    Cluster, ClusterOptions, Placement, Service,
    check::check_residency,
    cluster::CellOptions,
    find_binary,
    limits::STOP_DEADLINE,
    load::{Load, LoadOptions},
    seed,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use crate::regions::{assert_refused, groups_at, logs};

const PROGRESS: Duration = Duration::from_secs(60);
/// Names the folder with the programs of the last release. `make test` sets it if they have been built.
const OLD_PROGRAMS: &str = "CONCORDAT_OLD_BIN_DIR";

/// SIGTERM, a clean exit, and ready again as `program` of this build.
async fn restart(service: &Service, program: &str) {
    let begun = Instant::now();
    let status = service.stop(STOP_DEADLINE).await.unwrap();
    assert!(status.success(), "{} ended with {status}:\n{}", service.name(), service.log_tail());
    let stopped = begun.elapsed();
    service.set_binary(find_binary(program).unwrap());
    service.start().unwrap();
    service.wait_ready().await.unwrap();
    eprintln!(
        "rolling restart: {} stopped within {stopped:?}, ready after {:?}",
        service.name(),
        begun.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_under_load_fails_no_commit() {
    let cluster = Cluster::start(ClusterOptions { gateways: 2, ..ClusterOptions::default() }).await.unwrap();
    let failed = rolling_restart(&cluster, async |_| ()).await;
    assert_eq!(failed, 0, "a call failed while nodes were restarted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_under_load_fails_no_commit_and_old_clients_miss_no_message() {
    let Some(old) = env::var_os(OLD_PROGRAMS).map(PathBuf::from) else {
        return eprintln!(
            "rolling upgrade: SKIPPED, it needs the programs of the last release: make upgrade-check"
        );
    };
    // At a site, gateways have a disk and serve DeMLS and DiMLS groups.
    let links = Arc::new(Links::start(["here"], 1).unwrap());
    let here = |count| vec!["here".to_owned(); count];
    let placement = Some(Placement { links, nodes: here(3), gateways: here(2) });
    let options =
        ClusterOptions { gateways: 2, placement, programs: Some(old.clone()), ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await.unwrap();
    let old = OldClients { cluster: &cluster, programs: &old };
    for kind in ["mls", "demls", "dimls"] {
        let (ann, bob) = (format!("ann-{kind}"), format!("bob-{kind}"));
        old.run(&ann, &["identity", &ann]).await;
        old.run(&bob, &["identity", &bob]).await;
        if kind == "dimls" {
            old.run(&ann, &["create", "--kind", kind, "--with", &bob]).await;
            old.run(&bob, &["dgroup", "join"]).await;
        } else {
            old.run(&ann, &["create", "--kind", kind]).await;
            old.run(&ann, &["invite", &bob]).await;
            old.run(&bob, &["join", "--wait", "30"]).await;
        }
    }
    let mut sent = Vec::new();
    let failed = rolling_restart(&cluster, async |upgraded| {
        let text = format!("{upgraded} is upgraded");
        for kind in ["mls", "demls"] {
            old.run(&format!("bob-{kind}"), &["update"]).await;
            old.run(&format!("ann-{kind}"), &["send", &text]).await;
        }
        old.run("ann-dimls", &["dgroup", "send", &text]).await;
        sent.push(text);
    })
    .await;
    old.reads("bob-mls", 1, &["watch"], &sent).await;
    old.reads("bob-demls", 1, &["watch"], &sent).await;
    // These gateways have no mesh.
    old.reads("bob-dimls", 0, &["dgroup", "watch"], &sent).await;
    add_a_region(&cluster, &old).await;
    // Last, because it would hide everything above.
    assert_eq!(failed, 0, "a call failed while nodes were restarted");
}

/// A gateway from before regions keeps the upgraded cluster from getting one, and is refused once it has one. Released clients need no change.
async fn add_a_region(cluster: &Cluster, old: &OldClients<'_>) {
    let options = CellOptions { nodes: 1, site: "here".into(), ..CellOptions::of("eu") };
    let eu = cluster.plan_cell(options).unwrap();
    let mut watching = old.watch("bob-mls", 0, &["watch"]);
    // Nodes recognize such a gateway by calls that name no version of the catalogue.
    let dialer = cluster.dialer(&Role::Gateway("laggard".into())).unwrap();
    let watch_as_laggard = async |address: &str| {
        OrderingClient::new(dialer.channel(address)).watch_quorum(WatchQuorumRequest::default()).await
    };
    let mut laggard = Vec::new();
    for node in cluster.nodes() {
        laggard.push(watch_as_laggard(node.address()).await.unwrap());
    }

    let names_it = ["too old for regions", ": laggard.", "Upgrade all gateways"];
    let add_shards = ["add-shards", "--cell", "main/1", "--total", "3"];
    assert_refused(cluster.operate(&cluster.node(1), &add_shards).await, &names_it);
    cluster.join(&eu.nodes).unwrap();
    logs(eu.nodes[0].service(), &names_it).await;
    assert_eq!(cluster.node(1).admin().status().await.unwrap().catalogue, None);

    // The node keeps asking, so nothing has to be repeated.
    drop(laggard);
    cluster.complete_cell(&eu).await.unwrap();
    old.run("ann-mls", &["send", "eu has joined"]).await;
    watching.reads("eu has joined").await;
    drop(watching);

    // A released client's group goes to its gateway's region, and is used through the other gateway too.
    let in_eu = cluster.gateways().len() - 1;
    for kind in ["mls", "demls"] {
        let (cid, dee) = (format!("cid-{kind}"), format!("dee-{kind}"));
        old.run_at(&cid, in_eu, &["identity", &cid]).await;
        old.run(&dee, &["identity", &dee]).await;
        old.run_at(&cid, in_eu, &["create", "--kind", kind]).await;
        old.run_at(&cid, in_eu, &["invite", &dee]).await;
        old.run(&dee, &["join", "--wait", "30"]).await;
        old.run(&dee, &["update"]).await;
        old.run(&dee, &["send", "from main"]).await;
        old.run_at(&cid, in_eu, &["send", "from eu"]).await;
        let texts = ["from main", "from eu"].map(str::to_owned);
        old.reads(&cid, in_eu, &["watch"], &texts).await;
        old.reads(&dee, 0, &["watch"], &texts).await;
        let [group] = &groups_at(cluster, &eu.nodes[0], &dee).await[..] else {
            panic!("not one group in eu")
        };
        assert_eq!(check_residency(cluster, group, &eu.name).await.unwrap(), [""; 0]);
    }

    let refused = watch_as_laggard(cluster.node(1).address()).await.unwrap_err();
    assert!(refused.message().contains("gateway laggard is too old"), "{refused}");
    logs(cluster.node(1).service(), &["refused a gateway that is too old", "gateway=\"laggard\""]).await;
    old.reads("dee-mls", 1, &["watch"], &["from eu".to_owned()]).await;
}

/// The `mls-client` of the last release, with tokens.
struct OldClients<'a> {
    cluster: &'a Cluster,
    programs: &'a Path,
}

impl OldClients<'_> {
    fn command(&self, name: &str, gateway: usize, args: &[&str]) -> Command {
        let (id, address) =
            (ClientId::new(name.to_owned()).unwrap(), &self.cluster.gateway_addresses()[gateway]);
        let (url, security) = self.cluster.clients().connection(&id, address).unwrap();
        let mut command = Command::new(self.programs.join("mls-client"));
        command.args(args).env("CONCORDAT_GATEWAY", url).kill_on_drop(true);
        command.env("CONCORDAT_STATE", self.cluster.dir().join(format!("{name}.state")));
        command
            .env("CONCORDAT_CA", security.ca.unwrap())
            .env("CONCORDAT_TOKEN_FILE", security.token.unwrap());
        command
    }

    async fn run(&self, name: &str, args: &[&str]) {
        self.run_at(name, 0, args).await;
    }

    async fn run_at(&self, name: &str, gateway: usize, args: &[&str]) {
        let output = self.command(name, gateway, args).output().await.unwrap();
        assert!(output.status.success(), "{name} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Watches at a gateway until all `texts` were shown, in order.
    async fn reads(&self, name: &str, gateway: usize, args: &[&str], texts: &[String]) {
        let mut watch = self.watch(name, gateway, args);
        for text in texts {
            watch.reads(text).await;
        }
    }

    fn watch(&self, name: &str, gateway: usize, args: &[&str]) -> Watch {
        let mut process = self.command(name, gateway, args).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Watch { name: name.to_owned(), lines, _process: process }
    }
}

/// A client that shows messages until it is dropped.
struct Watch {
    name: String,
    lines: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl Watch {
    async fn reads(&mut self, text: &str) {
        let Self { name, lines, .. } = self;
        let shown =
            async { while !lines.next_line().await.unwrap().expect("watch goes on").contains(text) {} };
        timeout(PROGRESS, shown).await.unwrap_or_else(|_| panic!("{name} has not read `{text}`"));
    }
}

/// Nodes first, then gateways. `after_each` gets the name of each process when it is back. Returns how many calls failed while the nodes
/// were restarted.
async fn rolling_restart(cluster: &Cluster, mut after_each: impl AsyncFnMut(String)) -> usize {
    let seed = seed::seed("rolling_restart");
    let through_gateways = LoadOptions {
        groups: 4,
        clients_per_group: 0,
        gateway_clients_per_group: 3,
        seed,
        ..LoadOptions::default()
    };

    // Nodes: a client of a gateway sees nothing of it, not even a call to repeat.
    let load = Load::start(cluster, &through_gateways).await.unwrap();
    load.progress(100, PROGRESS).await.unwrap();
    for node in cluster.nodes() {
        restart(node.service(), "ordering-service").await;
        after_each(node.service().name()).await;
        load.progress(50, PROGRESS).await.unwrap();
    }
    let summary = load.finish(cluster).await.unwrap();
    eprintln!("rolling restart of the nodes: {summary:?}");
    let failed = summary.unknown;

    // Gateways: their clients go to another one with the same bytes, and get an answer there.
    let load = Load::start(cluster, &LoadOptions { seed: seed ^ 1, ..through_gateways }).await.unwrap();
    load.progress(100, PROGRESS).await.unwrap();
    for gateway in cluster.gateways() {
        restart(gateway.service(), "mls-gateway").await;
        after_each(gateway.service().name()).await;
        load.progress(50, PROGRESS).await.unwrap();
    }
    let summary = load.finish(cluster).await.unwrap();
    eprintln!("rolling restart of the gateways: {summary:?}");
    failed
}

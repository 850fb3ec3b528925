//! Stretches scrapes of real processes over hours, and has promtool evaluate the chart's rules and panels on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::future::join_all;
use serde_json::{Value, json};
use testbed::{Cluster, Service};
use tokio::time::timeout;

/// That of Prometheus.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// The value of each series, by its name and labels.
type Scrape = BTreeMap<String, f64>;

pub fn project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

fn rules() -> PathBuf {
    project("helm/concordat/alerts/concordat.yaml")
}

fn overview() -> String {
    fs::read_to_string(project("helm/concordat/dashboards/overview.json")).unwrap()
}

/// The queries of a panel of the overview, as Grafana sends them at a scrape interval of one minute.
pub fn queries_of(title: &str) -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&overview()).unwrap();
    let panel = dashboard["panels"].as_array().unwrap().iter().find(|panel| panel["title"] == title);
    let targets =
        panel.unwrap_or_else(|| panic!("no panel is called {title}"))["targets"].as_array().unwrap();
    let expand = |target: &Value| {
        let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "4m");
        ["$namespace", "$nodes", "$gateways"].iter().fold(query, |query, name| query.replace(name, ".*"))
    };
    targets.iter().map(expand).collect()
}

async fn scrape_process(service: &Service, job: &str) -> Scrape {
    let target = format!(r#"namespace="chat",job="{job}",instance="{0}",pod="{0}""#, service.name());
    let metrics = timeout(SCRAPE_TIMEOUT, service.metrics()).await.ok().and_then(Result::ok);
    let mut series = Scrape::from([(format!("up{{{target}}}"), f64::from(metrics.is_some()))]);
    // promtool's clock starts at 0.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    for (sample, value) in metrics.iter().flat_map(|of| of.samples()).filter(|(_, value)| value.is_finite()) {
        let (name, labels) = sample.split_once('{').unwrap_or((sample, "}"));
        let is_time = name.ends_with("_timestamp_seconds") && value > 0.0;
        series.insert(format!("{name}{{{target},{labels}"), if is_time { value - now } else { value });
    }
    series
}

async fn scrape(cluster: &Cluster) -> Scrape {
    let (nodes, gateways) = (cluster.nodes(), cluster.gateways());
    let jobs = Vec::from_iter(gateways.iter().map(|gateway| format!("{}-gateways", gateway.site())));
    let nodes = nodes.iter().map(|node| (node.service(), "nodes"));
    let gateways = gateways.iter().zip(&jobs).map(|(gateway, job)| (gateway.service(), job.as_str()));
    let scrapes = nodes.chain(gateways).map(|(service, job)| scrape_process(service, job));
    join_all(scrapes).await.into_iter().flatten().collect()
}

fn name(series: &str) -> &str {
    series.split('{').next().unwrap()
}

/// A scrape for each minute.
#[derive(Default)]
pub struct History {
    minutes: Vec<Scrape>,
    counters: Scrape,
    /// The minute, the query, and whether it has a result.
    expectations: Vec<(usize, String, bool)>,
}

impl History {
    /// Adds minutes in each of which the cluster does what it does during `traffic`.
    pub async fn record(&mut self, cluster: &Cluster, minutes: usize, traffic: impl Future<Output = ()>) {
        let before = scrape(cluster).await;
        traffic.await;
        let after = scrape(cluster).await;
        for _ in 0..minutes {
            let mut minute = after.clone();
            for (series, value) in &mut minute {
                if ["_total", "_bucket", "_seconds_count", "_sum"]
                    .iter()
                    .any(|end| name(series).ends_with(end))
                {
                    let total = self.counters.entry(series.clone()).or_default();
                    *total += (*value - before.get(series).unwrap_or(&0.0)).max(0.0);
                    *value = *total;
                }
            }
            self.minutes.push(minute);
        }
    }

    /// Notes whether a query has to have a result in the last minute so far.
    pub fn expect(&mut self, query: String, has_result: bool) {
        self.expectations.push((self.minutes.len() - 1, query, has_result));
    }

    /// Checks the expectations, if promtool is installed.
    pub fn check(&self) {
        let tools = Command::new(project("scripts/chart-tools.sh")).arg("--print").output().unwrap().stdout;
        let promtool = Path::new(String::from_utf8(tools).unwrap().trim()).join("promtool");
        if !promtool.exists() {
            return eprintln!("outages: SKIPPED, promtool is missing: scripts/chart-tools.sh");
        }
        let used = fs::read_to_string(rules()).unwrap() + &overview();
        let all = BTreeSet::from_iter(self.minutes.iter().flat_map(Scrape::keys));
        let series = all.into_iter().filter(|series| used.contains(name(series))).map(|series| {
            let value = |minute: &Scrape| minute.get(series).map_or("stale".into(), f64::to_string);
            json!({ "series": series, "values": Vec::from_iter(self.minutes.iter().map(value)).join(" ") })
        });
        let tests = self.expectations.iter().map(|(minute, query, has_result)| {
            // promtool prints a result that is not expected.
            let (query, samples) = match has_result {
                true => (format!("group({query})"), json!([{ "labels": "{}", "value": 1 }])),
                false => (query.clone(), json!([])),
            };
            json!({ "expr": query, "eval_time": format!("{minute}m"), "exp_samples": samples })
        });
        let test = json!({
            "interval": "1m", "input_series": Vec::from_iter(series), "promql_expr_test": Vec::from_iter(tests)
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, json!({ "rule_files": [rules()], "tests": [test] }).to_string()).unwrap();
        let output = Command::new(promtool).args(["test", "rules"]).arg(file.path()).output().unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
    }
}

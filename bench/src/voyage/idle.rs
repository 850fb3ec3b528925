//! What an idle gateway costs on its line. A day is extrapolated from the regular traffic of some minutes, and from what happens once an
//! hour: a new connection to a node, and a fetch of the identity provider's keys; and from changes of the accounts that the site has a copy of.

use std::time::Duration;

use anyhow::{Context, ensure};
use axum::{Router, routing::get};
use links::Cut;
use mls_client::{Client, Store};
use serde_json::json;
use service_kit::{
    clock::SystemClock,
    net::tcp_network,
    tls::{ClientProof, Credentials, Role, RoleKind, TlsNetwork},
};
use testbed::{
    limits::STANDSTILL,
    ship::{Line, SATELLITE, Ship, ShipOptions, Traffic, found_group},
    wait::{eventually, until},
};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{Measured, Plan, backlog::quiet};

/// IPv4 and TCP with timestamps: 52 bytes for a segment, and as many for its acknowledgement.
const HEADER_BYTES: u64 = 2 * 52;

/// Each of the provider's two documents is padded to this size. Real ones list many endpoints, and keys with certificates.
const DOCUMENT_BYTES: usize = 5000;

/// Changes of accounts that are measured together.
const CHANGES: usize = 10;
/// No KeyPackage is smaller, and no ping is as large.
const KEY_PACKAGE_BYTES: u64 = 300;
/// The public key of RFC 8037, appendix A.2. No token is signed with it.
const PROVIDER_KEY: &str = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";

pub(super) async fn traffic(plan: &Plan) -> anyhow::Result<Measured> {
    let scratch = plan.scratch()?;
    let ship = Ship::prepare(ShipOptions {
        nodes: 1,
        dir: Some(scratch.path().to_owned()),
        ..ShipOptions::default()
    })?;
    // A line of its own, so that the fetch at the gateway's start can be counted.
    let to_provider = Line::new(true)?;
    to_provider.up(SATELLITE)?;
    let _provider = provider(&ship, &to_provider).await?;
    ship.cluster.launch().await?;

    let resident = ship.client("resident", &ship.aboard(0), Store::in_memory()?).await?;
    let other = ship.client("other", &ship.ashore(), Store::in_memory()?).await?;
    let running = [resident.start(), other.start()];
    for _ in 0..plan.idle_groups {
        let group = found_group(&[&resident, &other]).await?;
        resident.send(&group, "hello").await?;
    }
    let fellows = populate(&ship, &resident, plan.idle_people).await?;
    ship.line.up(SATELLITE)?;
    quiet(&ship.line).await?;
    let metrics = ship.aboard(0).service().metrics().await?;
    let has_keys = metrics
        .series("concordat_gateway_token_keys_reloads_total")
        .any(|(labels, _)| labels.contains("published"));
    ensure!(has_keys, "the gateway has not fetched the provider's keys");

    let before = ship.line.traffic()?;
    sleep(plan.idle_window).await;
    let regular = ship.line.traffic()?.since(before);
    let (connection, keys) = (new_connection(&ship).await?, to_provider.traffic()?);
    let changes = changed_accounts(&ship, &fellows).await?;
    for running in running {
        running.stop().await;
    }

    let windows = 24.0 * 3600.0 / plan.idle_window.as_secs_f64();
    let (mut measured, mut day) = (Measured::default(), [0.0; 2]);
    for (what, traffic, times) in [
        ("regular traffic", regular, windows),
        ("new connections", connection, 24.0),
        ("the provider's keys", keys, 24.0),
        // Every account in the copy changes once a week. Clients renew their KeyPackages monthly, and after an invitation.
        ("changed accounts", changes, (2 * plan.idle_people) as f64 / 7.0 / CHANGES as f64),
    ] {
        let bytes = traffic.outbound + traffic.inbound;
        measured.add(format!("{what}: bytes measured"), bytes as f64);
        measured.add(format!("{what}: MB a day"), bytes as f64 * times / 1e6);
        day[0] += bytes as f64 * times / 1e6;
        day[1] += (bytes + traffic.segments * HEADER_BYTES) as f64 * times / 1e6;
    }
    measured.add("MB a day", day[0]);
    measured.add("MB a day with TCP/IP headers, estimated", day[1]);
    Ok(measured)
}

/// Gives the site so many residents, who share a group with as many people ashore. Returns those.
async fn populate(ship: &Ship, resident: &Client, people: usize) -> anyhow::Result<Vec<Client>> {
    let (mut everybody, mut fellows) = (Vec::new(), Vec::new());
    for number in 0..people {
        let aboard = ship.client(&format!("aboard-{number}"), &ship.aboard(0), Store::in_memory()?).await?;
        let ashore = ship.client(&format!("ashore-{number}"), &ship.ashore(), Store::in_memory()?).await?;
        everybody.extend([aboard.id().clone(), ashore.id().clone()]);
        fellows.push(ashore);
    }
    resident.invite(&found_group(&[resident]).await?, &everybody).await?;
    ship.until_known(everybody.len()).await?;
    Ok(fellows)
}

/// What it takes to copy new KeyPackages of last resort, one after the other.
async fn changed_accounts(ship: &Ship, fellows: &[Client]) -> anyhow::Result<Traffic> {
    let before = ship.line.traffic()?;
    for fellow in &fellows[..CHANGES] {
        let carried = ship.line.traffic()?.inbound;
        fellow.renew_last_resort().await?;
        let has_grown = || (ship.line.traffic().ok()?.inbound > carried + KEY_PACKAGE_BYTES).then_some(());
        until("the site to get a KeyPackage", STANDSTILL, has_grown).await?;
    }
    quiet(&ship.line).await?;
    Ok(ship.line.traffic()?.since(before))
}

/// What it takes until a gateway whose connection was closed is at rest again.
async fn new_connection(ship: &Ship) -> anyhow::Result<Traffic> {
    let line_is = async |up: f64| {
        eventually("the gateway to notice its line", STANDSTILL, async || {
            let metrics = ship.aboard(0).service().metrics().await.ok()?;
            (metrics.sum("concordat_gateway_line_up")? == up).then_some(())
        })
        .await
    };
    ship.line.cut(Cut::Reset)?;
    line_is(0.0).await?;
    let before = ship.line.traffic()?;
    ship.line.up(SATELLITE)?;
    line_is(1.0).await?;
    quiet(&ship.line).await?;
    Ok(ship.line.traffic()?.since(before))
}

/// Serves a discovery document and keys over TLS behind `line`, and makes that the identity provider of the gateway aboard.
async fn provider(ship: &Ship, line: &Line) -> anyhow::Result<AbortOnDropHandle<std::io::Result<()>>> {
    let certificates = ship.cluster.certificates().context("the cluster has no certificates")?;
    let files = certificates.server_files(Role::Gateway("provider".into()), "127.0.0.1")?;
    let ca = files.ca.display().to_string();
    let credentials = Credentials::load("provider", files, SystemClock::shared(), Duration::from_secs(3600))?;
    let network = TlsNetwork::over(tcp_network(), credentials, RoleKind::Gateway, ClientProof::Token);
    let incoming = network.listen("127.0.0.1:0".into()).await?;
    let issuer = format!("https://{}", line.open(&incoming.local_addr().to_string())?);
    let padded = |document: serde_json::Value| get(format!("{:DOCUMENT_BYTES$}", document.to_string()));
    let router = Router::new()
        .route(
            "/.well-known/openid-configuration",
            padded(json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys") })),
        )
        .route(
            "/keys",
            padded(json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": "1", "x": PROVIDER_KEY }] })),
        );
    ship.aboard(0).service().add_args(["--oidc-issuer".into(), issuer, "--oidc-ca".into(), ca]);
    Ok(AbortOnDropHandle::new(tokio::spawn(axum::serve(incoming, router).into_future())))
}

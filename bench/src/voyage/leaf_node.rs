//! The same backlog with NATS: a stream at a leaf node aboard, and its mirror at a hub ashore. Without TLS, and with more
//! time for the handshake; otherwise at the defaults.

use std::{fs, path::Path};

use anyhow::Context;
use async_nats::jetstream::{
    self,
    stream::{Config, External, Source},
};
use links::Cut;
use rand::RngCore;
use testbed::{Ports, ship::Line, wait::eventually};

use super::{
    Measured, Plan,
    backlog::{MESSAGE_BYTES, arrive, cross},
};
use crate::{limits::START_DEADLINE, process::Process, progress::Progress};

const STREAM: &str = "messages";

pub(super) async fn crossing(plan: &Plan, progress: &Progress) -> anyhow::Result<Measured> {
    let (scratch, line, mut ports) = (plan.scratch()?, Line::new(true)?, Ports::new());
    let binary = plan.nats_server.as_deref().context("no nats-server binary is set up")?;
    let for_leaves = ports.take()?.to_string();
    // A leaf that learns the hub's own address would go around the line after a cut.
    let (listen, remote) = (
        format!("listen: \"{for_leaves}\", no_advertise: true, authorization {{ timeout: 20 }}"),
        line.open(&for_leaves)?,
    );
    let (_hub, ashore) = server(binary, scratch.path(), "shore", &listen, &mut ports).await?;
    // With the default of one second, the handshake never completes on this line.
    let remotes = format!("remotes: [{{ url: \"nats-leaf://{remote}\", first_info_timeout: \"20s\" }}]");
    let (_leaf, aboard) = server(binary, scratch.path(), "ship", &remotes, &mut ports).await?;

    aboard
        .create_stream(Config { name: STREAM.into(), subjects: vec![STREAM.into()], ..Config::default() })
        .await?;
    let external = Some(External { api_prefix: "$JS.ship.API".into(), delivery_prefix: None });
    let mirror = Some(Source { name: STREAM.into(), external, ..Source::default() });
    let mut mirror =
        ashore.create_stream(Config { name: "mirror".into(), mirror, ..Config::default() }).await?;
    let mut mirrored = async || anyhow::Ok(mirror.info().await?.state.messages);
    // Random, as ciphertext is: leaf nodes compress.
    let mut rng = testbed::seed::rng(plan.seed, 0);
    let mut publish = async || {
        let mut payload = vec![0; MESSAGE_BYTES];
        rng.fill_bytes(&mut payload);
        anyhow::Ok(aboard.publish(STREAM, payload.into()).await?.await?)
    };
    publish().await?;
    arrive(1, &mut mirrored).await.context("the mirror does not follow")?;

    line.cut(Cut::Reset)?;
    for _ in 0..plan.backlog {
        publish().await?;
    }
    let ashore = async || Ok(mirrored().await? - 1);
    cross("NATS leaf node and mirror", &line, plan.backlog, MESSAGE_BYTES, ashore, progress).await
}

/// Starts a server with a JetStream domain of its own, and connects to it.
async fn server(
    binary: &Path,
    dir: &Path,
    name: &str,
    leaf_nodes: &str,
    ports: &mut Ports,
) -> anyhow::Result<(Process, jetstream::Context)> {
    let (address, store) = (ports.take()?.to_string(), dir.join(name).display().to_string());
    let config = dir.join(format!("{name}.conf"));
    fs::write(
        &config,
        format!(
            "server_name: {name}\nlisten: \"{address}\"\njetstream {{ store_dir: {store:?}, domain: {name} }}\n\
             leafnodes {{ {leaf_nodes} }}\n"
        ),
    )?;
    let process = Process::start(
        binary,
        &["-c".into(), config.display().to_string()],
        dir.join(format!("{name}.log")),
    )?;
    let client = eventually("nats-server to answer", START_DEADLINE, async || {
        async_nats::connect(&address).await.ok()
    });
    let client = client.await.with_context(|| process.log_tail())?;
    Ok((process, jetstream::new(client)))
}

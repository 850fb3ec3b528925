//! The same backlog with NATS: a stream at a leaf node aboard, and its mirror at a hub ashore. Without TLS, with more
//! time for the handshake, and with a window that fits the line; otherwise at the defaults.

use std::{fs, path::Path, time::Duration};

use anyhow::Context;
use async_nats::jetstream::{
    self,
    consumer::{AckPolicy, push},
    stream::{Config, External, Source, Stream, StreamConsumerSource},
};
use links::Cut;
use rand::Rng;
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

    let stream = aboard
        .create_stream(Config { name: STREAM.into(), subjects: vec![STREAM.into()], ..Config::default() })
        .await?;
    let external = Some(External { api_prefix: "$JS.ship.API".into(), delivery_prefix: None });
    let consumer = match plan.nats_window {
        0 => None,
        window => Some(durable_consumer(&stream, window).await?),
    };
    let mirror = Some(Source { name: STREAM.into(), external, consumer, ..Source::default() });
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

/// The consumer that a mirror makes for itself has a window of 2 MB, a minute of this line, which cannot be configured. A durable one
/// (NATS 2.14) sends `window` messages ahead of the mirror's acknowledgement.
async fn durable_consumer(stream: &Stream, window: u16) -> anyhow::Result<StreamConsumerSource> {
    let source = StreamConsumerSource::new("mirror", "m");
    let config = push::Config {
        durable_name: Some(source.name.clone()),
        deliver_subject: source.deliver_subject.clone(),
        ack_policy: AckPolicy::FlowControl,
        max_ack_pending: window.into(),
        flow_control: true,
        // The only value that the server takes with this policy.
        idle_heartbeat: Duration::from_secs(1),
        ..push::Config::default()
    };
    stream.create_consumer(config).await?;
    Ok(source)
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

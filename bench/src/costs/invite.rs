//! The `mls-client` command makes a large group, at a gateway with the default quotas.

use std::{path::Path, process::Stdio, time::Duration};

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use mls_client::{ClientId, Security};
use openmls::prelude::KeyPackage;
use openmls_rust_crypto::OpenMlsRustCrypto;
use testbed::Cluster;
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

use super::{Figure, Plan, Row, Subject, cluster};
use crate::{
    client::Client,
    limits::{CREATED_AT_ONCE, PROGRESS_EVERY},
    mls::{Kind, SUITE, client_capabilities, credential},
    process::{children_cpu_time, cpu_time},
    progress::Progress,
};

const CREATOR: &str = "creator";

pub(super) async fn run(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Figure>> {
    let subject = Subject { row: Row::Invite, kind: Kind::Mls, members: plan.invited };
    let dir = plan.scratch()?;
    let cluster = Cluster::start(cluster(&dir, subject.kind)).await.context("starting a cluster")?;
    let gateway = cluster.gateways().into_iter().next().context("the cluster has no gateway")?;
    let wire = Client::new("here", gateway.address(), cluster.client_dialer()?);

    let names: Vec<String> = (1..plan.invited).map(|number| format!("member-{number}")).collect();
    let upload = async |name: &String| {
        progress.meanwhile(format!("invite: uploading the KeyPackage of {name}"));
        let ((signer, credential), provider) = (credential(name)?, OpenMlsRustCrypto::default());
        let builder = KeyPackage::builder().leaf_node_capabilities(client_capabilities());
        wire.upload(name, builder.build(SUITE, &provider, &signer, credential)?.key_package()).await
    };
    stream::iter(&names).map(upload).buffer_unordered(CREATED_AT_ONCE).try_collect::<()>().await?;

    let (url, security) = cluster.clients().connection(&ClientId::new(CREATOR)?, gateway.address())?;
    let state = dir.path().join("creator.state");
    let command = async |args: &[&str]| mls_client(&url, &security, &state, args).await;
    command(&["identity", CREATOR]).await?;

    let nodes: Vec<u32> = cluster.nodes().iter().filter_map(|node| node.service().id()).collect();
    let gateway: Vec<u32> = gateway.service().id().into_iter().collect();
    let cpu = || [children_cpu_time(), cpu_time(&gateway), cpu_time(&nodes)];
    let (before, begun) = (cpu(), Instant::now());
    command(&["create"]).await?;
    let invite: Vec<&str> = std::iter::once("invite").chain(names.iter().map(String::as_str)).collect();
    let report = async {
        loop {
            progress.meanwhile(format!("inviting {} clients: {} s", names.len(), begun.elapsed().as_secs()));
            sleep(PROGRESS_EVERY).await;
        }
    };
    tokio::select! {
        invited = command(&invite) => invited?,
        () = report => {}
    }
    let (took, after) = (begun.elapsed(), cpu());

    progress.done(&format!("a group of {} was made in {:.1} s", plan.invited, took.as_secs_f64()));
    let seconds = |measure, time: Duration| subject.figure(measure, [time.as_secs_f64()]);
    Ok(vec![
        seconds("seconds to create and invite", took),
        seconds("client CPU s", after[0] - before[0]),
        seconds("gateway CPU s", after[1] - before[1]),
        seconds("node CPU s, all three", after[2] - before[2]),
    ])
}

/// Runs the command. It fails unless it has done everything, such as inviting every client.
async fn mls_client(url: &str, security: &Security, state: &Path, args: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(testbed::find_binary("mls-client")?);
    command.args(["--gateway", url]).arg("--state").arg(state);
    command.arg("--ca").arg(security.ca.as_ref().context("the cluster has no CA")?);
    command.arg("--token-file").arg(security.token.as_ref().context("the client has no token")?);
    let output = command.args(args).stdin(Stdio::null()).kill_on_drop(true).output().await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`mls-client {}` failed: {}", args[0], said.trim());
    Ok(())
}

//! `ordering-service serve`.

use anyhow::bail;
use service_kit::{
    loopback::loopback_address,
    resolve::routed,
    settings::Given,
    shutdown::{heed, signal},
    telemetry,
    tls::{PeerIdentity, Role, Security},
};
use tokio::signal::unix::{self, SignalKind};

use crate::{
    server::{Running, Seams, Server},
    settings::Settings,
};

/// A node's command line.
pub(super) type Serve = Given<Settings>;

pub(super) async fn run(serve: Serve) -> anyhow::Result<()> {
    heed()?;
    let started = tokio::select! {
        started = start(serve) => started?,
        signal = signal() => {
            // What is on the disk is whole at any moment: there is nothing to put in order.
            tracing::info!("{} received while starting, stopping", signal?);
            return Ok(());
        }
    };
    let Some(running) = started else { return Ok(()) };
    let failure = tokio::select! {
        signal = signal() => {
            tracing::info!("{} received, stopping", signal?);
            None
        }
        failure = running.failed() => Some(failure),
    };
    // The kubelet does not shorten the grace period of a container that it is already stopping, and may repeat its SIGTERM.
    let mut interrupts = unix::signal(SignalKind::interrupt())?;
    if let Some(failure) = running.stop_with_interrupt(interrupts.recv()).await.or(failure) {
        bail!("{failure}");
    }
    Ok(())
}

/// The node, unless its settings were only to be printed.
async fn start(serve: Serve) -> anyhow::Result<Option<Running>> {
    telemetry::init(serve.logs_json(), "info,openraft=error")?;
    let Some(settings) = serve.in_force(&Settings::defaults(), Settings::config)? else { return Ok(None) };
    service_kit::traces::init("concordat-node");
    // Before the certificates are read: what is told before the recorder is there is lost.
    service_kit::metrics::recorder()?;
    let mut seams = Seams::system();
    seams.network = routed(seams.network, settings.resolve.clone().unwrap_or_default());
    let me = settings.node_id;
    let who = me.map_or_else(|| "node/any".to_owned(), |id| format!("node/{id}"));
    let tls = settings.tls()?;
    seams.security = tls
        .security(&who, |role| matches!(role, Role::Node(id) if id.is_none() || me.is_none() || *id == me))?;
    let mut config = settings.config()?;
    if let Security::Tls(_, PeerIdentity { role: Role::Node(certified), .. }) = &seams.security {
        config.node_id = config.node_id.or(*certified);
    }
    let listeners = [("API", &config.listen), ("peer", &config.peer_listen)];
    for (what, address) in listeners.into_iter().chain(config.admin_listen.iter().map(|a| ("admin", a))) {
        if seams.security.is_insecure() {
            loopback_address(what, address).await?;
        }
    }
    Ok(Some(Server::start(config, seams).await?))
}

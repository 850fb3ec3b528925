//! Connections to the push services that are allowed, and to nothing else.

use std::{io, net::SocketAddr, sync::Arc};

use futures::future::BoxFuture;
use http::Uri;
use service_kit::{
    net::{Incoming, Io, Network, tcp_network},
    outbound::Proxy,
};
use tokio::net::lookup_host;

use super::hosts::{PushHosts, may_connect};

/// The address is judged here, where it is connected to: a name may lead elsewhere the next time.
pub(super) struct PushNetwork {
    pub(super) hosts: Arc<PushHosts>,
    pub(super) proxy: Option<Proxy>,
}

impl Network for PushNetwork {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (hosts, proxy) = (Arc::clone(&self.hosts), self.proxy.clone());
        Box::pin(async move { dial(&hosts, proxy, &address).await })
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Incoming>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

async fn dial(hosts: &PushHosts, proxy: Option<Proxy>, address: &str) -> io::Result<Io> {
    let refused = |why: &str| io::Error::new(io::ErrorKind::PermissionDenied, why);
    let target = format!("https://{address}").parse().ok().and_then(|uri: Uri| hosts.target(&uri));
    let target = target.ok_or_else(|| refused("the push service is not allowed"))?;
    let mut failure = refused(
        "its name resolves to a private address; allow it with --push-private-host if that is intended",
    );
    let is_allowed = |address: &SocketAddr| may_connect(&target, address.ip());
    let resolved = lookup_host((&*target.host, target.port)).await;
    if let Some(proxy) = proxy.filter(|proxy| proxy.is_used_for(address)) {
        // The proxy chooses among the addresses, so all must be allowed. Behind a proxy, public names often do not resolve at all.
        let is_private = resolved.is_ok_and(|mut all| !all.all(|address| is_allowed(&address)));
        return if is_private { Err(failure) } else { proxy.tunnel(&tcp_network(), address).await };
    }
    for address in resolved?.filter(is_allowed) {
        match tcp_network().dial(address.to_string()).await {
            Ok(io) => return Ok(io),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

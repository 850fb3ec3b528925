//! A network on which everything is encrypted, over another one.

use std::{
    future::pending,
    io::{
        self,
        ErrorKind::{ConnectionReset, UnexpectedEof},
    },
    path::Path,
    sync::Arc,
};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, ServerName},
    server::{Acceptor, ClientHello},
};
use tokio::{
    io::{AsyncWriteExt, copy, sink},
    time::{sleep, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, server::TlsStream};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::{
    config::{self, Configs, H2, HTTP1},
    credentials::Credentials,
    error::TlsError,
    explain::explained,
    identity::{IdentityError, PeerIdentity, RoleKind},
    metrics, refusals,
    revocation::Revocation,
    validity::next_expiry,
};
use crate::{
    limits::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, LINGER_TIMEOUT},
    net::{Incoming, Io, Network, SharedNetwork},
    open_files::Headroom,
    text,
};

/// What those who connect have to show. Only `Certificate` is for the cluster itself, and insists on TLS 1.3 and HTTP/2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProof {
    /// A certificate of the CA; without one the handshake fails.
    Certificate,
    /// A certificate of the CA or none: then something in the requests must say who it is.
    CertificateOrToken,
    /// As `CertificateOrToken`, but only gRPC libraries are asked for a certificate. A browser that is asked shows a dialog, and cancels the
    /// requests of a service worker.
    TokenOrGrpcCertificate,
    /// Nobody is asked for a certificate.
    Token,
}

impl ClientProof {
    fn config(self, configs: &Configs, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offers = |protocol| hello.alpn().is_some_and(|mut offered| offered.any(|one| one == protocol));
        Arc::clone(match self {
            Self::Certificate => &configs.cluster_server,
            Self::CertificateOrToken => &configs.asking_server,
            // gRPC needs HTTP/2 and offers nothing else; browsers always offer HTTP/1.1 too.
            Self::TokenOrGrpcCertificate if offers(H2) && !offers(HTTP1) => &configs.asking_server,
            Self::TokenOrGrpcCertificate | Self::Token => &configs.token_server,
        })
    }

    /// Clients are turned away before the cluster's own connections are, and those before the probes.
    fn needs(self) -> Headroom {
        if self == Self::Certificate { Headroom::Cluster } else { Headroom::Clients }
    }
}

/// TLS over another network: with certificates both ways when it dials, and as `proof` says when it listens.
pub struct TlsNetwork {
    inner: SharedNetwork,
    credentials: Credentials,
    /// What those that are dialed have to be, in one's own trust domain, beside being the host that was dialed.
    servers: Option<RoleKind>,
    proof: ClientProof,
}

impl TlsNetwork {
    /// Dials servers of the role `servers` in one's own trust domain, and listens for whoever shows `proof`.
    pub fn over(
        inner: SharedNetwork,
        credentials: Credentials,
        servers: RoleKind,
        proof: ClientProof,
    ) -> SharedNetwork {
        Arc::new(Self { inner, credentials, servers: Some(servers), proof })
    }

    /// For clients of public servers: shows the credentials' certificate, and takes any server of their CAs that is the host that
    /// was dialed.
    pub fn public_client(inner: SharedNetwork, credentials: Credentials) -> SharedNetwork {
        Arc::new(Self { inner, credentials, servers: None, proof: ClientProof::Certificate })
    }
}

impl Network for TlsNetwork {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (raw, credentials, servers) =
            (self.inner.dial(address.clone()), self.credentials.clone(), self.servers);
        async move {
            let current = credentials.now();
            let config = if servers.is_some() { &current.cluster_client } else { &current.public_client };
            let (io, chain) = connect(raw.await?, &address, Arc::clone(config)).await?;
            let io = io.ending_when(revoked(credentials.revocation(&chain)));
            let Some(servers) = servers else { return Ok(io) };
            let own = current.identity.as_ref().map(|own| own.domain.as_str());
            let is_right =
                io.identity().is_some_and(|i| i.role.kind() == servers && Some(i.domain.as_str()) == own);
            if is_right { Ok(io) } else { Err(wrong_server(&address, servers, io.identity())) }
        }
        .boxed()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        let (raw, credentials, proof) = (self.inner.listen(address), self.credentials.clone(), self.proof);
        async move {
            let raw = raw.await?;
            let local = raw.local_addr();
            let age = credentials.connection_age();
            let connections = raw
                .filter_map(async |io| io.ok())
                .filter(move |io| std::future::ready(has_room(io, proof)))
                .map(move |io| {
                    // On tasks of their own: who is slow to shake hands holds up nobody.
                    let peer = io.peer().map_or_else(|| "unknown".to_owned(), |peer| peer.to_string());
                    let accepting = accept(io, credentials.clone(), proof);
                    let accepting = accepting.instrument(tracing::info_span!("connection", peer));
                    AbortOnDropHandle::new(tokio::spawn(accepting))
                })
                .buffer_unordered(HANDSHAKES_MAX)
                .filter_map(async |accepted| accepted.ok().flatten());
            Ok(Incoming::new(local, connections).with_connection_age(age))
        }
        .boxed()
    }
}

/// A network for clients of public servers: TLS towards servers of the CAs in `ca` (a PEM file), or of those that the system trusts.
///
/// # Errors
/// The file cannot be used.
pub fn public_client_network(inner: SharedNetwork, ca: Option<&Path>) -> Result<SharedNetwork, TlsError> {
    Ok(Arc::new(PublicClient { inner, config: Arc::new(public_client(ca)?) }))
}

/// How a client that shows no certificate speaks to public servers: it trusts those of the CAs in the file `ca` (PEM), or else those that the
/// system trusts.
///
/// # Errors
/// The file is not usable.
pub fn public_client(ca: Option<&Path>) -> Result<ClientConfig, TlsError> {
    let read = |path: &Path| {
        text::read(path).map_err(|source| TlsError::Read { what: "CA file", path: path.to_owned(), source })
    };
    let bytes = ca.map(read).transpose()?;
    config::anonymous_client(ca.zip(bytes.as_deref()))
}

struct PublicClient {
    inner: SharedNetwork,
    config: Arc<ClientConfig>,
}

impl Network for PublicClient {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (raw, config) = (self.inner.dial(address.clone()), Arc::clone(&self.config));
        async move { Ok(connect(raw.await?, &address, config).await?.0) }.boxed()
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Incoming>> {
        let error = io::Error::new(io::ErrorKind::Unsupported, "a client's network does not listen");
        async move { Err(error) }.boxed()
    }
}

/// The connection, and the certificates that the server has shown.
async fn connect(
    io: Io,
    address: &str,
    config: Arc<ClientConfig>,
) -> io::Result<(Io, Vec<CertificateDer<'static>>)> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(|_| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("`{host}` is not a valid server name for TLS"))
    })?;
    let peer = io.peer();
    let stream = timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, io))
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|error| explained(address, error))
        .map_err(|error| {
            io::Error::new(error.kind(), format!("TLS handshake with {address} failed: {error}"))
        })?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let identity = identity(&chain).map_err(io::Error::other)?;
    Ok((Io::new(stream, peer).with_identity(identity, Revocation::default()), chain))
}

fn has_room(io: &Io, proof: ClientProof) -> bool {
    let has_room = io.headroom() >= proof.needs();
    if !has_room {
        metrics::handshake("shed");
        refusals::tell_shed();
    }
    has_room
}

/// Returns `None` if the caller leaves before its ClientHello, as TCP probes do. A failure comes with the connection, if that is still
/// usable.
#[expect(clippy::result_large_err, reason = "the stream of a success is larger")]
async fn handshake(
    io: Io,
    configs: &Configs,
    proof: ClientProof,
) -> Result<Option<TlsStream<Io>>, (io::Error, Option<Io>)> {
    let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), io);
    let start = match (&mut acceptor).await {
        Ok(start) => start,
        Err(error) if matches!(error.kind(), UnexpectedEof | ConnectionReset) => return Ok(None),
        Err(error) => return Err((error, acceptor.take_io())),
    };
    let config = proof.config(configs, &start.client_hello());
    start.into_stream(config).into_fallible().await.map(Some).map_err(|(error, io)| (error, Some(io)))
}

async fn accept(io: Io, credentials: Credentials, proof: ClientProof) -> Option<Io> {
    let (peer, current, now) = (io.peer(), credentials.now(), credentials.time());
    let stream = match timeout(HANDSHAKE_TIMEOUT, handshake(io, &current, proof)).await {
        Ok(Ok(Some(stream))) => stream,
        Ok(Ok(None)) => {
            metrics::handshake("closed");
            return None;
        }
        Ok(Err((error, _))) if error.kind() == io::ErrorKind::TimedOut => {
            metrics::handshake("timeout");
            return None;
        }
        Ok(Err((error, io))) => {
            metrics::handshake("refused");
            refusals::tell_handshake(&error);
            // The caller was told why, and hears it only if the connection is not reset while it still speaks.
            let mut io = io?;
            let _ = io.shutdown().await;
            let _ = timeout(LINGER_TIMEOUT, copy(&mut io, &mut sink())).await;
            return None;
        }
        Err(_) => {
            metrics::handshake("timeout");
            return None;
        }
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let mut identity = match identity(chain) {
        Ok(identity) => identity,
        Err(error) => {
            metrics::handshake("refused");
            tracing::warn!(%error, "a connection was refused: its certificate contains no valid identity");
            return None;
        }
    };
    metrics::handshake("done");
    if let Some(identity) = &mut identity {
        identity.expires_at = identity.expires_at.min(next_expiry(chain, now).unwrap_or(0));
    }
    let ends = identity.as_ref().map(|identity| identity.expires_at);
    let revocation = credentials.revocation(chain);
    let io = Io::new(stream, peer).with_identity(identity, revocation.clone()).expecting_request();
    if proof != ClientProof::Certificate {
        // Whoever serves clients ends their streams itself, and says why.
        return Some(io);
    }
    // Streams between servers have no end: the certificates that made a connection decide how long it may last.
    let left = ends.map(|ends| credentials.left(ends.min(next_expiry(&current.chain, now).unwrap_or(0))));
    Some(io.ending_when(async move {
        let expired = async {
            match left {
                Some(left) => sleep(left).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = expired => "a certificate of this connection has expired",
            why = revoked(revocation) => why,
        }
    }))
}

async fn revoked(revocation: Revocation) -> &'static str {
    revocation.revoked().await;
    tracing::warn!("closing a connection: the peer's certificate was revoked");
    "the peer's certificate was revoked"
}

fn identity(chain: &[CertificateDer<'_>]) -> Result<Option<PeerIdentity>, IdentityError> {
    chain.first().map_or(Ok(None), |first| PeerIdentity::of_certificate(first))
}

fn wrong_server(address: &str, expected: RoleKind, got: Option<&PeerIdentity>) -> io::Error {
    let got = got.map_or_else(|| "nobody".to_owned(), PeerIdentity::to_string);
    let message = format!(
        "the server at {address} must be a {} of this trust domain, but its certificate is for {got}: check the address",
        expected.name()
    );
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

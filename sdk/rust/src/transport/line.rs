//! The way to a gateway, whatever is called there: a connection, and how calls over it say which client they come from.
//!
//! How a client proves who it is, and whom it takes for a gateway.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use group_log::ClientId;
use service_kit::{
    clock::SystemClock,
    keepalive,
    net::SharedNetwork,
    tls::{Credentials, Files, TlsNetwork, public_client_network},
};
use tonic::{
    Code, Request,
    metadata::{Ascii, MetadataValue},
    transport::Endpoint,
};

pub(crate) use super::channel::Channel;
use super::{TokenSource, files::Transfers, switch::Switch};
use crate::{
    error::Error,
    limits::{CALL_TIMEOUT, CONNECT_TIMEOUT},
    model::{CallError, DeviceProof},
};

/// The metadata key that names the calling client.
const CLIENT_KEY: &str = "concordat-client-bin";
/// The one that names the calling device.
const DEVICE_KEY: &str = "concordat-device";

/// A connection, made when it is needed and again when it is lost.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) channel: Channel,
    pub(super) transfers: Arc<Transfers>,
    proof: Proof,
    device: Arc<OnceLock<DeviceProof>>,
}

/// How calls say which client they come from.
#[derive(Debug, Clone)]
enum Proof {
    /// By its own word, in plaintext.
    Claimed(Bytes),
    /// By a certificate, which the connection shows, or by a token.
    Shown(Security),
}

impl Line {
    /// To the gateway at `url`: `http://host:port` (or `host:port`) in plaintext, or `https://host:port`. Does not connect yet. Needs a
    /// tokio runtime.
    pub(crate) fn to(
        network: SharedNetwork,
        url: &str,
        client: &ClientId,
        security: &Security,
    ) -> Result<Self, Error> {
        let invalid = |why: String| {
            Error::Invalid(format!("`{url}` is not the URL of a gateway: {why}; expected https://host:port"))
        };
        let whole = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        let secure = match whole.split_once("://") {
            Some(("http", _)) => false,
            Some(("https", _)) => true,
            _ => return Err(invalid("only https and http are supported".into())),
        };
        if !secure && (security.token.is_some() || security.certificate.is_some()) {
            return Err(invalid("a token or a certificate is only sent over TLS".into()));
        }
        // The connector encrypts, so to tonic it is a plain connection.
        let plain = whole.replacen("https://", "http://", 1);
        let endpoint = Endpoint::from_shared(plain).map_err(|e| invalid(e.to_string()))?;
        let switch = Arc::new(Switch::new(network));
        let network = if secure { security.over(switch.clone())? } else { switch.clone() };
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
        let transfers = Arc::new(Transfers::new(endpoint.clone(), network.clone()));
        let inner = service_kit::channel::Channel::lazy(&endpoint, keepalive::for_client(network));
        let channel = Channel { inner, switch, token: None, is_preview: false };
        let proof = if secure { Proof::Shown(security.clone()) } else { Proof::Claimed(client.to_bytes()) };
        Ok(Line { channel, transfers, proof, device: Arc::default() })
    }

    pub(crate) fn with_token(mut self, token: Option<TokenSource>) -> Result<Self, Error> {
        if token.is_some() && matches!(self.proof, Proof::Claimed(_)) {
            return Err(Error::Invalid(
                "a token is only sent over TLS; expected a gateway at https://host:port".into(),
            ));
        }
        self.channel.token = token;
        Ok(self)
    }

    /// For a client whose state is not stored. It can only read, and the gateway does not take it for the device.
    #[cfg(unix)]
    pub(crate) fn for_preview(mut self) -> Self {
        self.channel.is_preview = true;
        self
    }

    /// See [`Transport::disconnect`](super::Transport::disconnect).
    pub(crate) fn disconnect(&self, may_reconnect: bool) -> BoxFuture<'static, ()> {
        self.channel.switch.cut(may_reconnect)
    }

    /// From now on, also for clones.
    pub(crate) fn set_device(&self, proof: Option<DeviceProof>) {
        if let Some(proof) = proof {
            self.device.get_or_init(|| proof);
        }
    }

    /// A request that says who calls.
    pub(crate) fn request<T>(&self, message: T) -> Result<Request<T>, CallError> {
        let mut request = Request::new(message);
        match &self.proof {
            Proof::Claimed(client) => {
                request.metadata_mut().insert_bin(CLIENT_KEY, MetadataValue::from_bytes(client));
            }
            Proof::Shown(security) => {
                if let Some(token) = security.token()? {
                    request.metadata_mut().insert("authorization", token);
                }
            }
        }
        if let Some(Ok(mut device)) = self.device.get().map(|proof| MetadataValue::try_from(proof.as_str())) {
            device.set_sensitive(true);
            request.metadata_mut().insert(DEVICE_KEY, device);
        }
        Ok(request)
    }

    /// A request that says who calls, and must be answered within [`CALL_TIMEOUT`].
    pub(crate) fn timed<T>(&self, message: T) -> Result<Request<T>, CallError> {
        let mut request = self.request(message)?;
        request.set_timeout(CALL_TIMEOUT);
        Ok(request)
    }
}

/// How often the client's certificate is looked at.
const RELOAD: Duration = Duration::from_secs(30);

/// The credentials that a client presents to a gateway over TLS: a certificate, a token, or both.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// The CA certificates to trust for gateways (PEM), or `None` for the system's trust store.
    pub ca: Option<PathBuf>,
    /// The client certificate and its private key (PEM). Requires `ca`.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// A file with the client's token (JWT). It is read for every call, so the token can be replaced at any
    /// time.
    pub token: Option<PathBuf>,
}

impl Security {
    /// TLS over `network`. Needs a tokio runtime.
    pub(super) fn over(&self, network: SharedNetwork) -> Result<SharedNetwork, Error> {
        let unusable = |error: service_kit::tls::TlsError| Error::Invalid(error.to_string());
        match (&self.certificate, &self.ca) {
            (Some((certificate, key)), Some(ca)) => {
                let files = Files { certificate: certificate.clone(), key: key.clone(), ca: ca.clone() };
                let credentials = Credentials::load("client", files, SystemClock::shared(), RELOAD);
                Ok(TlsNetwork::public_client(network, credentials.map_err(unusable)?))
            }
            (Some(_), None) => Err(Error::Invalid(
                "a client certificate also requires the gateway's CA: pass it with --ca".into(),
            )),
            (None, ca) => public_client_network(network, ca.as_deref()).map_err(unusable),
        }
    }

    /// The header that carries the token, if there is one.
    pub(super) fn token(&self) -> Result<Option<MetadataValue<Ascii>>, CallError> {
        let Some(path) = &self.token else { return Ok(None) };
        let refuse = |why: String| {
            let message = format!("the token file {}: {why}", path.display());
            CallError { code: Code::Unauthenticated, message, ..CallError::lost("") }
        };
        let token = fs::read_to_string(path).map_err(|error| refuse(error.to_string()))?;
        let mut value = MetadataValue::try_from(format!("Bearer {}", token.trim()))
            .map_err(|_| refuse("it contains no token".into()))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

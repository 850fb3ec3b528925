//! Which client calls: by certificate, by token, or, in development, by its own word.

use futures::future::BoxFuture;
use group_log::ClientId;
use http::HeaderMap;
use service_kit::{
    clock::SharedClock,
    net::PeerInfo,
    tls::{PeerIdentity, Revocation, Role},
};
use tonic::{Extensions, metadata::MetadataMap};

use crate::error::GatewayError;

mod devices;
mod key_file;
mod keys;
mod oidc;
mod proof;
mod purpose;
mod refresh;
mod tokens;

pub use devices::DEVICE_KEY;
pub(crate) use devices::{Devices, LocalRestriction, Restrictions};
pub use key_file::TokenKeysError;
pub use oidc::{OidcProvider, is_secure_url};
use proof::Proof;
pub use proof::{Principal, while_proven};
pub(crate) use refresh::KeyRefreshLayer;
use tokens::Token;
pub use tokens::{CLIENT_CLAIM, TokenKeys};

/// What a call shows of its caller.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    /// What was sent with the call.
    pub metadata: &'a MetadataMap,
    /// Whom the connection's certificate stands for, if it has shown one.
    pub certificate: Option<&'a PeerIdentity>,
    revocation: Option<&'a Revocation>,
}

impl<'a> Caller<'a> {
    /// What a request with this metadata and these extensions shows.
    pub fn of(metadata: &'a MetadataMap, extensions: &'a Extensions) -> Self {
        let peer = extensions.get::<PeerInfo>();
        let certificate = peer.and_then(|peer| peer.identity.as_deref());
        Self { metadata, certificate, revocation: peer.map(|peer| &peer.revocation) }
    }
}

/// Finds out which client calls.
pub trait Authenticator: Send + Sync + 'static {
    /// The client that a call comes from.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`: it does not prove who it is. `PERMISSION_DENIED`: it is somebody, but no client.
    fn authenticate(&self, caller: Caller<'_>) -> Result<Principal, GatewayError>;

    /// What to wait for before a call with these headers is authenticated, if its token may be of a key that is newer than the known ones.
    fn refresh(&self, _headers: &HeaderMap) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// The metadata key in which a caller names its client.
pub const CLIENT_KEY: &str = "concordat-client-bin";

/// Believes what the caller says. Only for development on loopback.
#[derive(Debug, Clone, Copy, Default)]
pub struct TrustMetadata;

impl Authenticator for TrustMetadata {
    fn authenticate(&self, caller: Caller<'_>) -> Result<Principal, GatewayError> {
        let refuse = |what: &str| {
            GatewayError::Unauthenticated(format!(
                "{what}; specify the client in the metadata key `{CLIENT_KEY}` (1 to 128 bytes)"
            ))
        };
        let value = caller
            .metadata
            .get_bin(CLIENT_KEY)
            .ok_or_else(|| refuse("the call does not identify a client"))?;
        let bytes = value.to_bytes().map_err(|_| refuse("the client's name is not valid base64"))?;
        let client = ClientId::new(bytes).map_err(|error| refuse(&error.to_string()))?;
        Ok(Principal::unproven(client))
    }
}

/// The metadata key that carries a token.
const TOKEN_KEY: &str = "authorization";
/// The scheme of the header, in any case (RFC 9110 section 11.1).
const TOKEN_SCHEME: &str = "bearer";

/// Takes a certificate of the role client, or a signed token. Whoever shows both must be the same client by both.
pub struct CertificateOrToken {
    domain: String,
    tokens: Option<TokenKeys>,
    clock: SharedClock,
}

impl CertificateOrToken {
    /// Certificates must be of the trust domain `domain`; tokens are taken if there are keys to check them with.
    pub fn new(domain: String, tokens: Option<TokenKeys>, clock: SharedClock) -> Self {
        Self { domain, tokens, clock }
    }

    /// The client, and when its certificate expires.
    fn by_certificate(&self, caller: Caller<'_>) -> Result<Option<(ClientId, u64)>, GatewayError> {
        let Some(identity) = caller.certificate else { return Ok(None) };
        let denied = |expected: &str, got: &str| {
            GatewayError::denied(format!(
                "expected a certificate of the role client in the trust domain {expected}, got {got}"
            ))
        };
        if identity.domain != self.domain {
            return Err(denied(&self.domain, &format!("one of the trust domain {}", identity.domain)));
        }
        let Role::Client(id) = &identity.role else {
            return Err(denied(&self.domain, &format!("the role {}", identity.role.kind().name())));
        };
        // The connection may be older than its certificate's end.
        if identity.expires_at <= self.clock.now_ms() / 1000 {
            return Err(GatewayError::Unauthenticated(
                "the certificate has expired: connect with a new one".into(),
            ));
        }
        if caller.revocation.is_some_and(Revocation::is_revoked) {
            return Err(GatewayError::Unauthenticated(
                "the certificate is revoked: connect with a new one".into(),
            ));
        }
        let client =
            ClientId::new(id.clone()).map_err(|error| GatewayError::Unauthenticated(error.to_string()))?;
        Ok(Some((client, identity.expires_at)))
    }

    fn by_token(&self, caller: Caller<'_>) -> Result<Option<Token>, GatewayError> {
        let Some(value) = caller.metadata.get(TOKEN_KEY) else { return Ok(None) };
        let refuse = |why: &str| GatewayError::Unauthenticated(format!("the token was rejected: {why}"));
        let Some(tokens) = &self.tokens else {
            return Err(refuse("this gateway has no keys to verify tokens; use a client certificate"));
        };
        let token =
            bearer(value.as_bytes()).ok_or_else(|| refuse("expected `authorization: Bearer TOKEN`"))?;
        tokens.check(token, self.clock.now_ms() / 1000).map(Some).map_err(|why| refuse(&why.to_string()))
    }
}

/// The token in the value of an `authorization` header.
fn bearer(value: &[u8]) -> Option<&str> {
    let (scheme, token) = str::from_utf8(value).ok()?.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case(TOKEN_SCHEME).then(|| token.trim_start())
}

impl Authenticator for CertificateOrToken {
    fn authenticate(&self, caller: Caller<'_>) -> Result<Principal, GatewayError> {
        let (certificate, token) = (self.by_certificate(caller)?, self.by_token(caller)?);
        // A certificate is shut out by revoking it.
        let signed_in_at = token.as_ref().map_or(u64::MAX, |token| token.signed_in_at);
        let (client, expires_at, key_withdrawn) = match (certificate, token) {
            (Some((client, _)), Some(token)) if client != token.client => {
                return Err(GatewayError::denied(
                    "the token and the certificate belong to different clients",
                ));
            }
            (Some((client, ends)), Some(token)) => {
                (client, ends.min(token.expires_at), Some(token.key_withdrawn))
            }
            (Some((client, ends)), None) => (client, ends, None),
            (None, Some(token)) => (token.client, token.expires_at, Some(token.key_withdrawn)),
            (None, None) => {
                return Err(GatewayError::Unauthenticated(
                    "the call has no credentials: send a token in `authorization: Bearer`, or connect with \
                     a client certificate (by default, a gateway that accepts tokens requests certificates \
                     only from gRPC libraries; see --client-certificates)"
                        .into(),
                ));
            }
        };
        let certificate = caller.revocation.cloned().unwrap_or_default();
        Ok(Principal::proven(
            client,
            expires_at,
            signed_in_at,
            Proof { clock: self.clock.clone(), key_withdrawn, certificate },
        ))
    }

    fn refresh(&self, headers: &HeaderMap) -> Option<BoxFuture<'static, ()>> {
        let tokens = self.tokens.as_ref().filter(|tokens| tokens.has_provider())?;
        tokens.refresh_for(bearer(headers.get(TOKEN_KEY)?.as_bytes())?)
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::log::v1::Reason;
    use tonic::metadata::{MetadataMap, MetadataValue};

    use super::*;

    fn named(name: &[u8]) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(CLIENT_KEY, MetadataValue::from_bytes(name));
        metadata
    }

    fn authenticate(metadata: &MetadataMap) -> Result<Principal, GatewayError> {
        TrustMetadata.authenticate(Caller::of(metadata, &Extensions::new()))
    }

    #[test]
    fn a_named_client_is_believed() {
        assert_eq!(authenticate(&named(b"alice")).unwrap().client.as_bytes(), b"alice");
    }

    #[test]
    fn a_caller_without_a_usable_name_is_refused() {
        for metadata in [MetadataMap::new(), named(b""), named(&[7; 129])] {
            assert_eq!(authenticate(&metadata).unwrap_err().reason(), Reason::Unauthenticated);
        }
    }
}

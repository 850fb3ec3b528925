//! TLS between the parts and towards clients, and who is on the other side.
//!
//! A certificate binds its holder to one role of one trust domain by a SAN URI ([`PeerIdentity`]). [`TlsNetwork`] is a
//! [`crate::net::Network`]: what is dialed and accepted through it is encrypted, and every request carries its connection's identity
//! in [`crate::net::PeerInfo`]. [`Credentials`] are read from files and read again when these change. [`Gatekeeper`] lets in by role.

mod access;
#[cfg(feature = "server")]
mod args;
mod config;
mod credentials;
mod error;
mod explain;
mod identity;
mod metrics;
mod network;
mod pem;
mod refusals;
mod revocation;
mod validity;
mod verifiers;

use std::sync::Arc;

pub use access::Gatekeeper;
#[cfg(feature = "server")]
pub use args::{Security, TlsArgs};
pub use credentials::{Credentials, Files};
pub use error::TlsError;
pub(crate) use explain::explained;
pub use identity::{IdentityError, PeerIdentity, Role, RoleKind};
pub use metrics::{DESCRIPTIONS, describe};
pub use network::{ClientProof, TlsNetwork, public_client, public_client_network};
pub use revocation::Revocation;
use rustls::crypto::CryptoProvider;

/// The cryptography of every TLS connection of this process: ring, unless an app has installed another provider.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the rest of the workspace uses it, too"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    // Fails only if one is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Arc::clone(CryptoProvider::get_default().expect("a provider was just installed"))
}

//! Choosing a device's cipher suite.
//!
//! A device has one suite for life, because its signature key belongs to it. All its groups have that suite.

use std::time::Duration;

use concordat_proto::gateway::v1::GetCipherSuitesRequest;
use group_log::ClientId;
use openmls::prelude::Ciphersuite;
use public_group::Suite;

use crate::{
    error::Error,
    groups::common::identity::{DEFAULT_CIPHERSUITE, Identity},
    runtime::timeout,
    store::Store,
    transport::{GrpcTransport, Transport},
};

/// How long a new device should wait for the gateway's list. A TLS handshake over a satellite takes several seconds.
pub const PATIENCE: Duration = Duration::from_secs(10);

fn of(suite: Suite) -> Option<Ciphersuite> {
    Ciphersuite::try_from(suite as u16).ok()
}

/// Returns the suite with this name: `x25519`, `p256`, `x25519-chacha` or `p384`.
pub fn named(name: &str) -> Result<Ciphersuite, Error> {
    Suite::named(name).and_then(of).ok_or_else(|| {
        let names = Suite::ALL.map(Suite::name).join(", ");
        Error::Invalid(format!("there is no cipher suite {name:?}; use one of {names}"))
    })
}

/// Returns the name of a suite.
pub fn name_of(suite: Ciphersuite) -> String {
    Suite::describe(suite.into())
}

/// Returns a store's identity, and creates one if it has none. Fails if it has another suite than the `wanted` one.
pub fn load_or_create(store: &mut Store, id: ClientId, wanted: Option<&str>) -> Result<Identity, Error> {
    let wanted = wanted.map(named).transpose()?;
    let Some(identity) = Identity::load(store)? else {
        return Identity::create(store, id, wanted.unwrap_or(DEFAULT_CIPHERSUITE));
    };
    match wanted.filter(|wanted| *wanted != identity.ciphersuite()) {
        None => Ok(identity),
        Some(wanted) => Err(Error::Invalid(format!(
            "this device has the cipher suite {}, not {}; set up a new device for another suite",
            name_of(identity.ciphersuite()),
            name_of(wanted)
        ))),
    }
}

/// Gives an identity that was never used the first suite that the gateway allows, if it does not allow its own. Nothing changes if the
/// gateway does not respond within `patience`.
///
/// Call it before the [`Client`](crate::Client) is made, and only if the app wants no particular suite. It consumes the transport,
/// which keeps the proof of the old identity.
pub async fn follow_gateway(
    store: &mut Store,
    transport: GrpcTransport,
    patience: Duration,
) -> Result<(), Error> {
    let Some(identity) = Identity::load(store)? else { return Ok(()) };
    if !store.is_identity_unused()? {
        return Ok(());
    }
    transport.set_device(identity.device_proof());
    let Ok(Ok(allowed)) = timeout(patience, transport.get_cipher_suites(GetCipherSuitesRequest {})).await
    else {
        return Ok(());
    };
    let usable = |id: u32| of(Suite::try_from(u16::try_from(id).ok()?).ok()?);
    let allowed = Vec::from_iter(allowed.cipher_suites.into_iter().filter_map(usable));
    match allowed.first() {
        Some(preferred) if !allowed.contains(&identity.ciphersuite()) => {
            store.delete_identity()?;
            Identity::create(store, identity.client_id().clone(), *preferred).map(drop)
        }
        _ => Ok(()),
    }
}

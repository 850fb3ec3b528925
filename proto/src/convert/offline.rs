//! Conversions for account changes that a site accepts while it is disconnected.

use group_log::account::{Digest, Offline, OfflineChange, Presented};

use super::{WireError, client_id};
use crate::ordering::v1::{self as wire, offline_change::Change};

fn key(field: &'static str, bytes: &[u8]) -> Result<Digest, WireError> {
    bytes.try_into().map_err(|_| WireError { field, expected: "16 bytes", got: bytes.len().to_string() })
}

impl TryFrom<&wire::OfflineChange> for Offline {
    type Error = WireError;

    fn try_from(wire: &wire::OfflineChange) -> Result<Self, WireError> {
        let by = (!wire.client_id.is_empty()).then(|| {
            Ok(Presented {
                client: client_id("client_id", wire.client_id.clone())?,
                key: key("device_key", &wire.device_key)?,
                signed_in_at: wire.signed_in_at,
            })
        });
        let change = match wire.change.as_ref().ok_or(WireError::missing("change", "a change"))? {
            Change::Register(register) => {
                let known = Some(&register.replaces_key).filter(|known| !known.is_empty());
                OfflineChange::Register {
                    replaces: known.map(|known| key("replaces_key", known)).transpose()?,
                }
            }
            Change::Revoke(revoke) => OfflineChange::Revoke {
                client: client_id("revoke.client_id", revoke.client_id.clone())?,
                key: key("revoke.device_key", &revoke.device_key)?,
            },
            Change::Block(block) => OfflineChange::Block {
                person: client_id("block.person", block.person.clone())?,
                is_blocked: block.is_blocked,
                known_ms: block.known_block_ms,
            },
            Change::Upload(_) => OfflineChange::Upload,
        };
        Ok(Offline { at_ms: wire.at_ms, incarnation: wire.incarnation, by: by.transpose()?, change })
    }
}

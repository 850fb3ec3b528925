//! The proof of a device name.

use std::{fmt, sync::Arc};

/// A device name with a secret that lets gateways distinguish the device from the user's other devices. It is
/// the value of the `concordat-device` header.
#[derive(Clone)]
pub struct DeviceProof(pub(crate) Arc<str>);

impl DeviceProof {
    /// Returns the header value.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for DeviceProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeviceProof")
    }
}

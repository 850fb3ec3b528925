// sdk/apps includes this file for UniFFI, like app/records.rs.

/// The state of the connection to the gateway.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub enum ConnectionState {
    /// The first attempt has not finished, or only DiMLS groups have reconnected so far.
    Connecting,
    /// The gateway and its cluster are reachable.
    Online,
    /// The gateway is reachable, but its cluster is not. DeMLS and DiMLS groups continue, and MLS groups wait.
    CutOff,
    /// The gateway is not reachable, and messages and changes are queued. A paused client is offline too.
    Offline,
    /// The gateway rejects the token, or this device was revoked or has signed out.
    SignedOut,
}

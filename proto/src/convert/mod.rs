//! Conversions between protobuf messages and the types of the `group-log` rules.
//!
//! Converting to the wire cannot fail. Converting from the wire validates every field once, here, and a
//! [`WireError`] names the invalid field. Bytes are shared, not copied.

mod branch;
mod command;
mod content;
mod cursor;
mod entry;
mod membership;
mod offline;
mod refusal;
mod roster;
mod void;

pub use branch::{entry_id, facts_in, facts_out, gateway_id, in_order, leaf_id, leaf_ids, leaves, log_entry};
use bytes::Bytes;
pub use command::{DEPARTURES, GroupCommand, RECONCILING_RETRY_MS};
pub use content::recipients;
use group_log::{ChainHash, ClientId, GroupId, StateId};
pub use membership::{
    DUE, change_in, change_out, encrypted_for_due, removals_in, removals_out, stamp_out, stamps_in,
};
pub use refusal::{
    BRANCH_LOST, CUT_OFF, DELETED_FACT, LOST_JOIN, LOST_UNDECIDED, LOST_WAIT, LOST_WITHDRAWN, NEEDS_TREE,
    NOT_CREATED, REMOVED_AT, REVOKED, refused, shut_out,
};
pub use void::{AFTER_VOID, report};

/// A decoded message has a missing or invalid field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} must be {expected}, got {got}")]
pub struct WireError {
    /// Path of the field, as in the `.proto` file.
    pub field: &'static str,
    /// The expected value.
    pub expected: &'static str,
    /// The actual value.
    pub got: String,
}

impl WireError {
    /// Creates the error for a missing required field.
    pub fn missing(field: &'static str, expected: &'static str) -> WireError {
        WireError { field, expected, got: "nothing".into() }
    }
}

/// Reads a group id: 1 to 256 bytes.
pub fn group_id(field: &'static str, bytes: Bytes) -> Result<GroupId, WireError> {
    let got = bytes.len();
    GroupId::new(bytes).map_err(|_| WireError { field, expected: "1 to 256 bytes", got: size(got) })
}

/// Reads a client id: 1 to 128 bytes.
pub fn client_id(field: &'static str, bytes: Bytes) -> Result<ClientId, WireError> {
    let got = bytes.len();
    ClientId::new(bytes).map_err(|_| WireError { field, expected: "1 to 128 bytes", got: size(got) })
}

/// Reads a state id: 32 bytes.
pub fn state_id(field: &'static str, bytes: &[u8]) -> Result<StateId, WireError> {
    let wrong = |_| WireError { field, expected: "32 bytes", got: length(bytes) };
    StateId::from_slice(bytes).map_err(wrong)
}

/// Reads an optional state id: 32 bytes, or empty for `None`.
pub fn optional_state_id(field: &'static str, bytes: &[u8]) -> Result<Option<StateId>, WireError> {
    if bytes.is_empty() { Ok(None) } else { state_id(field, bytes).map(Some) }
}

/// Reads a chain hash: 32 bytes.
pub fn chain_hash(field: &'static str, bytes: &[u8]) -> Result<ChainHash, WireError> {
    let wrong = |_| WireError { field, expected: "32 bytes", got: length(bytes) };
    ChainHash::from_slice(bytes).map_err(wrong)
}

fn length(bytes: &[u8]) -> String {
    size(bytes.len())
}

fn size(bytes: usize) -> String {
    format!("{bytes} bytes")
}

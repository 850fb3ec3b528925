//! The public facts of each group's MLS state. Starting a client and listing its groups needs them, and must not load hundreds of trees.

use group_log::{GroupId, StateId};
use prost::Message;
use rusqlite::{Connection, OptionalExtension, params};

use crate::model::StoreError;

/// Derived from one state, and valid only while the client acts in it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Outline {
    #[prost(fixed64, tag = 1)]
    pub(crate) epoch: u64,
    #[prost(bytes, tag = 2)]
    pub(crate) authenticator: Vec<u8>,
    /// The public encryption key of this client's leaf.
    #[prost(bytes, tag = 3)]
    pub(crate) leaf_key: Vec<u8>,
    /// When that leaf was made, if it is still the one from a KeyPackage.
    #[prost(uint64, optional, tag = 4)]
    pub(crate) leaf_made_ms: Option<u64>,
    /// The content of the roles extension.
    #[prost(bytes, optional, tag = 5)]
    pub(crate) roles: Option<Vec<u8>>,
    /// The client id in each leaf.
    #[prost(bytes, repeated, tag = 6)]
    pub(crate) members: Vec<Vec<u8>>,
}

pub(crate) fn read(db: &Connection, group: &GroupId, state: &StateId) -> Result<Option<Outline>, StoreError> {
    let mut query =
        db.prepare_cached("SELECT outline FROM outlines WHERE group_id = ?1 AND state_id = ?2")?;
    let bytes: Option<Vec<u8>> =
        query.query_row(params![group.as_bytes(), state.0], |row| row.get(0)).optional()?;
    bytes
        .map(|bytes| Outline::decode(&bytes[..]).map_err(|e| StoreError::damaged("outline of a group", e)))
        .transpose()
}

/// The state that a group's outline describes.
pub(crate) fn state_of(db: &Connection, group: &GroupId) -> Result<Option<StateId>, StoreError> {
    let mut query = db.prepare_cached("SELECT state_id FROM outlines WHERE group_id = ?1")?;
    Ok(query.query_row([group.as_bytes()], |row| row.get(0)).optional()?.map(StateId))
}

pub(crate) fn write(
    db: &Connection,
    group: &GroupId,
    state: &StateId,
    outline: &Outline,
) -> Result<(), StoreError> {
    let mut put = db.prepare_cached(
        "INSERT INTO outlines VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET state_id = ?2, outline = ?3",
    )?;
    put.execute(params![group.as_bytes(), state.0, outline.encode_to_vec()])?;
    Ok(())
}

pub(crate) fn delete(db: &Connection, group: &GroupId) -> Result<(), StoreError> {
    db.prepare_cached("DELETE FROM outlines WHERE group_id = ?1")?.execute([group.as_bytes()])?;
    Ok(())
}

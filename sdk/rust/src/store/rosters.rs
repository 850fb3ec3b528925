//! Each DeMLS group's replica of the roster, with the handshakes that the log has not decided yet.

use std::sync::Arc;

use group_log::{
    GroupId,
    merge::{Handshake, Replica},
};
use prost::Message;
use rusqlite::{Connection, OptionalExtension, params};

use crate::model::StoreError;

pub(crate) struct Merged {
    /// The fold over the log.
    pub(crate) log: Arc<Replica>,
    /// In the order of their arrival, each with the sequence number of its newest canonical ancestor.
    pub(crate) undecided: Vec<(Handshake, u64)>,
}

#[derive(prost::Message)]
struct Row {
    #[prost(bytes, tag = 1)]
    replica: Vec<u8>,
    #[prost(bytes, repeated, tag = 2)]
    handshakes: Vec<Vec<u8>>,
    #[prost(uint64, repeated, tag = 3)]
    anchors: Vec<u64>,
}

fn damaged(error: impl std::fmt::Display) -> StoreError {
    StoreError::damaged("roster of a group", error)
}

pub(crate) fn read(db: &Connection, group: &GroupId) -> Result<Option<Merged>, StoreError> {
    let mut query = db.prepare_cached("SELECT roster FROM rosters WHERE group_id = ?1")?;
    let Some(bytes) = query.query_row([group.as_bytes()], |row| row.get::<_, Vec<u8>>(0)).optional()? else {
        return Ok(None);
    };
    let Row { replica, handshakes, anchors } = Row::decode(&bytes[..]).map_err(damaged)?;
    let undecided = handshakes
        .iter()
        .zip(anchors)
        .map(|(bytes, anchor)| Ok((Handshake::decode(bytes).map_err(damaged)?, anchor)));
    let undecided = undecided.collect::<Result<_, StoreError>>()?;
    Ok(Some(Merged { log: Arc::new(Replica::decode(&replica).map_err(damaged)?), undecided }))
}

/// `None` deletes it.
pub(crate) fn write(db: &Connection, group: &GroupId, merged: Option<&Merged>) -> Result<(), StoreError> {
    let Some(Merged { log, undecided }) = merged else {
        db.prepare_cached("DELETE FROM rosters WHERE group_id = ?1")?.execute([group.as_bytes()])?;
        return Ok(());
    };
    let (handshakes, anchors) =
        undecided.iter().map(|(handshake, anchor)| (handshake.encode(), *anchor)).unzip();
    let row = Row { replica: log.encode(), handshakes, anchors };
    let mut put =
        db.prepare_cached("INSERT INTO rosters VALUES (?1, ?2) ON CONFLICT DO UPDATE SET roster = ?2")?;
    put.execute(params![group.as_bytes(), row.encode_to_vec()])?;
    Ok(())
}

//! The history of a group's admins. A deletion may be read long after its place in the log, and all members must judge it alike.

use rusqlite::{Connection, OptionalExtension, params};

use super::timeline::clamp;
use crate::{
    limits::MAX_ADMIN_HISTORY,
    model::{AnyGroupId, MemberId, StoreError},
};

/// The admins' devices after the entry `seq`, or the earliest that are known. `None` if this client has never held a state of the log.
pub(crate) fn at(db: &Connection, group: &AnyGroupId, seq: i64) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT devices FROM admins WHERE group_id = ?1 AND seq <= max(?2, (SELECT min(seq) FROM admins WHERE group_id = ?1))
         ORDER BY seq DESC LIMIT 1",
    )?;
    let Some(stored) =
        query.query_row(params![group.key(), seq], |row| row.get::<_, Vec<u8>>(0)).optional()?
    else {
        return Ok(None);
    };
    let devices: Vec<MemberId> =
        serde_json::from_slice(&stored).map_err(|e| StoreError::damaged("the admins of a group", e))?;
    Ok(Some(devices.into_iter().map(|device| device.0).collect()))
}

/// Records the admins' devices after the entry `seq`.
pub(crate) fn write(
    db: &Connection,
    group: &AnyGroupId,
    seq: u64,
    devices: Vec<Vec<u8>>,
) -> Result<(), StoreError> {
    // A cluster that was restored from a backup gives out the same numbers again.
    db.prepare_cached("DELETE FROM admins WHERE group_id = ?1 AND seq > ?2")?
        .execute(params![group.key(), clamp(seq)])?;
    if at(db, group, i64::MAX)?.as_ref() == Some(&devices) {
        return Ok(());
    }
    let devices = serde_json::to_vec(&Vec::from_iter(devices.into_iter().map(MemberId)));
    let devices = devices.map_err(|e| StoreError::damaged("the admins of a group", e))?;
    db.execute(
        "INSERT OR REPLACE INTO admins (group_id, seq, devices) VALUES (?1, ?2, ?3)",
        params![group.key(), clamp(seq), devices],
    )?;
    db.execute(
        "DELETE FROM admins WHERE group_id = ?1 AND seq <= (SELECT seq FROM admins WHERE group_id = ?1 ORDER BY seq DESC LIMIT 1 OFFSET ?2)",
        params![group.key(), MAX_ADMIN_HISTORY],
    )?;
    Ok(())
}

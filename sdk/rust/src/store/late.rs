//! Messages that the log has recorded as `Late`. Their authors send them again; a reader puts the resend where the original stands.

use group_log::{EntryId, GroupId};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    Rank,
    uint::{Uint, signed},
};
use crate::{
    limits::MAX_LATE_MESSAGES,
    model::{MessageId, StoreError},
};

/// The original of a message that may be sent again.
pub(crate) struct LateMessage {
    pub(crate) entry: EntryId,
    /// The number of the mark.
    pub(crate) seq: u64,
    pub(crate) rank: Rank,
    pub(crate) accepted_ms: Option<u64>,
    /// It was shown, though it may have been deleted since.
    pub(crate) is_read: bool,
}

/// Remembers the first mark that names a message, and forgets the oldest beyond the bound.
pub(crate) fn remember(
    db: &Connection,
    group: &GroupId,
    id: &MessageId,
    late: &LateMessage,
) -> Result<(), StoreError> {
    let group = group.as_bytes();
    let mut newest = db.prepare_cached("SELECT max(number) FROM late_messages WHERE group_id = ?1")?;
    let number = newest.query_row([group], |row| row.get::<_, Option<i64>>(0))?.unwrap_or(0) + 1;
    let mut insert = db.prepare_cached(
        "INSERT OR IGNORE INTO late_messages (group_id, number, message_id, entry_id, log_seq, position, accepted_ms, is_read)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
    )?;
    let (seq, accepted_ms) = (signed(late.seq)?, late.accepted_ms.and_then(|ms| i64::try_from(ms).ok()));
    insert.execute(params![
        group,
        number,
        id.0,
        late.entry.0,
        seq,
        late.rank.0,
        accepted_ms,
        late.is_read
    ])?;
    let mut trim = db.prepare_cached("DELETE FROM late_messages WHERE group_id = ?1 AND number <= ?2")?;
    trim.execute(params![group, number - signed(MAX_LATE_MESSAGES)?])?;
    Ok(())
}

/// Returns what was remembered of a message that is being read, and marks it as read.
pub(crate) fn read(
    db: &Connection,
    group: &GroupId,
    id: &MessageId,
) -> Result<Option<LateMessage>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT entry_id, log_seq, position, accepted_ms, is_read FROM late_messages WHERE group_id = ?1 AND message_id = ?2",
    )?;
    let late = query.query_row(params![group.as_bytes(), id.0], |row| {
        Ok(LateMessage {
            entry: EntryId(row.get(0)?),
            seq: row.get::<_, Uint>(1)?.0,
            rank: Rank(row.get(2)?),
            accepted_ms: row.get::<_, Option<Uint>>(3)?.map(u64::from),
            is_read: row.get(4)?,
        })
    });
    let Some(late) = late.optional()? else { return Ok(None) };
    let mut update =
        db.prepare_cached("UPDATE late_messages SET is_read = 1 WHERE group_id = ?1 AND message_id = ?2")?;
    update.execute(params![group.as_bytes(), id.0])?;
    Ok(Some(late))
}

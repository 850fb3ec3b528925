//! Who joined, left or was removed, and new names: as items of the timeline, and to judge what a removed device sends on a branch.

use group_log::GroupId;
use rusqlite::{Connection, OptionalExtension, params};

use super::{Rank, pages::Range, timeline::clamp};
use crate::{
    limits::{MAX_CHANGES, MAX_DEPARTURES},
    model::{
        AnyGroupId, StoreError,
        timeline::{Change, ChangeKind, Header, LocalId, Message},
    },
};

/// Added to the number of a change, so that it follows the messages with the same position.
const BEHIND_MESSAGES: i64 = i64::MAX / 4;

/// Adds changes at a position, and deletes the oldest beyond the bound.
pub(crate) fn write<'a>(
    db: &Connection,
    group: &AnyGroupId,
    Rank(position): Rank,
    time_ms: i64,
    changes: impl IntoIterator<Item = &'a Change>,
) -> Result<(), StoreError> {
    let mut insert = db.prepare_cached(
        "INSERT INTO changes SELECT ?1, ?2, coalesce(max(number) + 1, 0), ?3, ?4, ?5, ?6 FROM changes WHERE group_id = ?1 AND position = ?2",
    )?;
    for Change { kind, subject, by } in changes {
        insert.execute(params![group.key(), position, *kind as u8, subject, by, time_ms])?;
    }
    let mut trim = db.prepare_cached(
        "DELETE FROM changes WHERE group_id = ?1 AND (position, number) <=
         (SELECT position, number FROM changes WHERE group_id = ?1 ORDER BY position DESC, number DESC LIMIT 1 OFFSET ?2)",
    )?;
    trim.execute(params![group.key(), MAX_CHANGES])?;
    Ok(())
}

/// The changes of a range, as items.
pub(super) fn page(
    db: &Connection,
    group: &AnyGroupId,
    range: &Range<'_>,
) -> Result<Vec<Message>, StoreError> {
    let (beyond, order) = range.direction.sql();
    let which = format!(
        "(position, number) {beyond} (?2, ?3) AND time_ms {beyond} ?4 ORDER BY position {order}, number {order} LIMIT ?5"
    );
    let (position, number) = range.from;
    select(
        db,
        group,
        &which,
        params![
            group.key(),
            position,
            number.saturating_sub(BEHIND_MESSAGES),
            range.from_ms,
            clamp(range.limit as u64)
        ],
    )
}

pub(super) fn find(
    db: &Connection,
    group: &AnyGroupId,
    position: i64,
    number: i64,
) -> Result<Option<Message>, StoreError> {
    Ok(select(db, group, "position = ?2 AND number = ?3", params![group.key(), position, number])?.pop())
}

fn select(
    db: &Connection,
    group: &AnyGroupId,
    which: &str,
    values: impl rusqlite::Params,
) -> Result<Vec<Message>, StoreError> {
    let mut query = db.prepare_cached(&format!(
        "SELECT position, number, kind, subject, sender, time_ms FROM changes WHERE group_id = ?1 AND {which}"
    ))?;
    let rows = query.query_map(values, |row| {
        let (position, number) = (row.get(0)?, row.get(1)?);
        let header = Header::plain(LocalId::Change(position, number).encode(group));
        Ok(Message {
            order: (position, BEHIND_MESSAGES + number),
            change: ChangeKind::from_number(row.get(2)?),
            time_ms: row.get::<_, i64>(5)?.unsigned_abs(),
            ..Message::new(group.clone(), header, row.get(4)?, row.get(3)?)
        })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Notes that the log has removed devices. `epoch` is the first one without them.
pub(crate) fn note_departures(
    db: &Connection,
    group: &GroupId,
    members: &[&[u8]],
    epoch: u64,
) -> Result<(), StoreError> {
    if members.is_empty() {
        return Ok(());
    }
    let mut insert = db.prepare_cached("INSERT OR REPLACE INTO departures VALUES (?1, ?2, ?3, 0)")?;
    members
        .iter()
        .try_for_each(|member| insert.execute(params![group.as_bytes(), member, clamp(epoch)]).map(drop))?;
    let mut trim = db.prepare_cached(
        "DELETE FROM departures WHERE group_id = ?1 AND member IN (SELECT member FROM departures WHERE group_id = ?1 ORDER BY epoch DESC LIMIT -1 OFFSET ?2)",
    )?;
    trim.execute(params![group.as_bytes(), MAX_DEPARTURES])?;
    Ok(())
}

/// Sets whether the posts of a removed device count behind its removal.
pub(crate) fn spare_posts(
    db: &Connection,
    group: &GroupId,
    member: &[u8],
    spares: bool,
) -> Result<(), StoreError> {
    let mut update =
        db.prepare_cached("UPDATE departures SET spares_posts = ?3 WHERE group_id = ?1 AND member = ?2")?;
    update.execute(params![group.as_bytes(), member, spares])?;
    Ok(())
}

pub(crate) fn are_posts_spared(db: &Connection, group: &GroupId, member: &[u8]) -> Result<bool, StoreError> {
    let mut query =
        db.prepare_cached("SELECT 1 FROM departures WHERE group_id = ?1 AND member = ?2 AND spares_posts")?;
    Ok(query.exists(params![group.as_bytes(), member])?)
}

/// The first epoch without a device, when the log last removed it.
pub(crate) fn departure(db: &Connection, group: &GroupId, member: &[u8]) -> Result<Option<u64>, StoreError> {
    let mut query = db.prepare_cached("SELECT epoch FROM departures WHERE group_id = ?1 AND member = ?2")?;
    Ok(query
        .query_row(params![group.as_bytes(), member], |row| row.get::<_, i64>(0))
        .optional()?
        .map(i64::unsigned_abs))
}

/// The devices that the log has removed.
pub(crate) fn departed(db: &Connection, group: &GroupId) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut query = db.prepare_cached("SELECT member FROM departures WHERE group_id = ?1")?;
    Ok(query.query_map([group.as_bytes()], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

/// A client has joined in `epoch`. Departures in later epochs are those of a log that a restore has lost.
pub(crate) fn limit_departures(db: &Connection, group: &GroupId, epoch: u64) -> Result<(), StoreError> {
    db.execute(
        "UPDATE departures SET epoch = ?2 WHERE group_id = ?1 AND epoch > ?2",
        params![group.as_bytes(), clamp(epoch)],
    )?;
    Ok(())
}

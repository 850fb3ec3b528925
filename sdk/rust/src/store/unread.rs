//! Unread marks, the read positions that a person's devices share, and notifications.
//!
//! Each message has its own mark. A single position would not do: after a partition, unread messages arrive in front of read ones.

use rusqlite::{Connection, params};
use sha2::{Digest, Sha256};

use super::{
    conversations, effects, history,
    rows::{self, MERGE_KEY},
    timeline::{self, clamp},
};
use crate::{
    content::room_uri,
    limits::MAX_UNREAD_COUNT,
    model::{AnyGroupId, MessageId, StoreError, timeline::Message},
};

/// How far a person has read one group, or one sender's stream in a DiMLS group, whose members see no common order.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Position {
    /// See [`key_of`].
    #[prost(fixed64, tag = 1)]
    pub(crate) key: u64,
    /// The last message that was read. Empty for a stream.
    #[prost(bytes, tag = 2)]
    pub(crate) id: Vec<u8>,
    /// Its position in the log, for a device that lacks the message; or its number in the stream.
    #[prost(int64, tag = 3)]
    pub(crate) rank: i64,
    /// When the log accepted it, or 0 if that is not known.
    #[prost(uint64, tag = 4)]
    pub(crate) time_ms: u64,
    /// The latest such time of a message before it at a reserved position, or 0.
    #[prost(uint64, tag = 5)]
    pub(crate) reserved_ms: u64,
}

/// Names a group, or a stream in it, in the account's records.
pub(crate) fn key_of(group: &AnyGroupId, stream: Option<&[u8]>) -> u64 {
    let hash = Sha256::new_with_prefix(room_uri(group))
        .chain_update(stream.map(|sender| [b"/", sender].concat()).unwrap_or_default())
        .finalize();
    hash[..8].iter().fold(0, |key, byte| key << 8 | u64::from(*byte))
}

/// How many of the messages up to the local number `last` are unread, up to [`MAX_UNREAD_COUNT`].
pub(crate) fn count(db: &Connection, group: &AnyGroupId, last: i64, now_ms: u64) -> Result<u32, StoreError> {
    // Reads only indexes, and none of the messages.
    let count = "SELECT count(*) FROM (SELECT 1 FROM messages INDEXED BY unread_messages
                 WHERE group_id = ?1 AND is_unread AND seq <= ?4
                   AND seq NOT IN (SELECT seq FROM messages INDEXED BY expiring_messages WHERE expires_ms BETWEEN 0 AND ?3 AND group_id = ?1) LIMIT ?2)";
    Ok(db
        .prepare_cached(count)?
        .query_row(params![group.key(), MAX_UNREAD_COUNT, clamp(now_ms), last], |row| row.get(0))?)
}

/// The oldest unread message, or the next one after a message.
pub(crate) fn first(
    db: &Connection,
    group: &AnyGroupId,
    after: Option<&Message>,
) -> Result<Option<Message>, StoreError> {
    let (position, seq) = after.map_or((i64::MIN, i64::MIN), |message| message.order);
    let which = "INDEXED BY unread_messages WHERE group_id = ?1 AND is_unread AND (position, seq) > (?2, ?3) ORDER BY position, seq LIMIT 1";
    Ok(rows::select(db, which, params![group.key(), position, seq])?.pop())
}

/// The `limit` unread messages that have arrived last, the newest first.
#[cfg(unix)]
pub(crate) fn last(db: &Connection, group: &AnyGroupId, limit: u32) -> Result<Vec<Message>, StoreError> {
    let which = "WHERE group_id = ?1 AND seq IN (SELECT seq FROM messages INDEXED BY unread_messages
                     WHERE group_id = ?1 AND is_unread ORDER BY seq DESC LIMIT ?2) ORDER BY seq DESC";
    rows::select(db, which, params![group.key(), limit])
}

/// The groups for which [`take_unnotified`] has messages.
pub(crate) fn unnotified_groups(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT group_id FROM conversations AS c
         WHERE EXISTS (SELECT 1 FROM messages INDEXED BY unnotified_messages WHERE group_id = c.group_id AND is_unread = 1)",
    )?;
    Ok(query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

/// Returns the newest `limit` unread messages of a group that this has not returned or passed over before.
pub(crate) fn take_unnotified(
    db: &Connection,
    group: &AnyGroupId,
    limit: usize,
) -> Result<Vec<Message>, StoreError> {
    let which = "INDEXED BY unnotified_messages WHERE group_id = ?1 AND is_unread = 1 ORDER BY position DESC, seq DESC LIMIT ?2";
    let newest = rows::select(db, which, params![group.key(), clamp(limit as u64)])?;
    let update = "UPDATE messages INDEXED BY unnotified_messages SET is_unread = 2 WHERE group_id = ?1 AND is_unread = 1";
    db.prepare_cached(update)?.execute([group.key()])?;
    Ok(newest)
}

/// With `known_ms`, it spares the messages at reserved positions that the log has accepted after that time.
fn clear(
    db: &Connection,
    group: &AnyGroupId,
    (position, seq): (i64, i64),
    until: i64,
    known_ms: Option<i64>,
) -> Result<bool, StoreError> {
    let mut update = db.prepare_cached(&format!(
        "UPDATE messages INDEXED BY unread_messages SET is_unread = 0
         WHERE group_id = ?1 AND is_unread AND (position, seq) <= (?2, ?3) AND {MERGE_KEY} <= ?4
           AND (?5 IS NULL OR NOT {} OR accepted_ms <= ?5)",
        history::is_reserved()
    ))?;
    Ok(update.execute(params![group.key(), position, seq, until, known_ms])? > 0)
}

/// Marks the messages up to a place and a [merge key](Message::merge_key) as read on this device. Returns whether any was unread.
pub(crate) fn mark_read(
    db: &Connection,
    group: &AnyGroupId,
    order: (i64, i64),
    until: i64,
) -> Result<bool, StoreError> {
    let has_changed = clear(db, group, order, until, None)?;
    if has_changed {
        conversations::set_unshared(db, group, true)?;
    }
    Ok(has_changed)
}

/// Applies the position that waits for its message, if that has arrived.
pub(super) fn apply_waiting(db: &Connection, group: &AnyGroupId, stored: &[u8]) -> Result<(), StoreError> {
    let Some((id, time_ms)) = stored.split_first_chunk() else { return Ok(()) };
    read_up_to(db, group, &MessageId(*id), time_ms.try_into().map_or(0, u64::from_be_bytes), 0).map(drop)
}

/// Another device has read everything up to `id`, which may not have arrived here yet. Returns whether any message was unread.
fn read_up_to(
    db: &Connection,
    group: &AnyGroupId,
    id: &MessageId,
    time_ms: u64,
    reserved_ms: u64,
) -> Result<bool, StoreError> {
    let found = rows::find(db, group, id)?.filter(Message::is_final);
    let update = "UPDATE conversations SET read_id = ?2 WHERE group_id = ?1 AND read_id IS NOT ?2";
    let waiting = found.is_none().then(|| [&id.0[..], &time_ms.to_be_bytes()].concat());
    db.prepare_cached(update)?.execute(params![group.key(), waiting])?;
    let Some(message) = found else { return Ok(false) };
    let known_ms = Some(clamp(time_ms.max(reserved_ms)));
    if time_ms == 0 || accepted_ms(db, &message)? <= time_ms {
        return clear(db, group, message.order, i64::MAX, known_ms);
    }
    // This device has only a replay or a resend, and the person has not read what came before that copy.
    effects::update(db, &message, "is_unread = ?3", 0)?;
    Ok(clear(db, group, message.order, clamp(time_ms) - 1, known_ms)? || message.is_unread)
}

/// 0 if it is not known.
fn accepted_ms(db: &Connection, message: &Message) -> Result<u64, StoreError> {
    let mut query =
        db.prepare_cached("SELECT coalesce(accepted_ms, 0) FROM messages WHERE group_id = ?1 AND seq = ?2")?;
    Ok(query
        .query_row(params![message.group.key(), message.order.1], |row| row.get(0))
        .map(i64::unsigned_abs)?)
}

/// Whether the person has read a message of a DiMLS stream that arrives here only now.
pub(super) fn was_read_elsewhere(
    db: &Connection,
    group: &AnyGroupId,
    sender: &[u8],
    stream_seq: i64,
) -> Result<bool, StoreError> {
    let mut query =
        db.prepare_cached("SELECT 1 FROM stream_positions WHERE key = ?1 AND stream_seq >= ?2")?;
    Ok(query.exists([key_of(group, Some(sender)).cast_signed(), stream_seq])?)
}

/// Applies all positions in the account's records. Returns the groups in which a message was unread.
pub(crate) fn apply(db: &Connection, positions: &[&Position]) -> Result<Vec<AnyGroupId>, StoreError> {
    let mut remember = db.prepare_cached(
        "INSERT INTO stream_positions VALUES (?1, ?2) ON CONFLICT DO UPDATE SET stream_seq = ?2 WHERE stream_seq < ?2",
    )?;
    let streams = Vec::from_iter(positions.iter().filter(|position| position.id.is_empty()));
    streams
        .iter()
        .try_for_each(|stream| remember.execute([stream.key.cast_signed(), stream.rank]).map(drop))?;
    let keys = format!("{:?}", Vec::from_iter(streams.iter().map(|stream| stream.key.cast_signed())));
    db.prepare_cached("DELETE FROM stream_positions WHERE key NOT IN (SELECT value FROM json_each(?1))")?
        .execute([keys])?;
    let by_key =
        std::collections::BTreeMap::from_iter(positions.iter().map(|position| (position.key, *position)));
    let mut changed = Vec::new();
    for group in conversations::all(db)? {
        let mut has_changed = false;
        if let AnyGroupId::Dimls(_) = group {
            let mut senders = db.prepare_cached("SELECT DISTINCT sender FROM messages INDEXED BY unread_messages WHERE group_id = ?1 AND is_unread")?;
            let mut update = db.prepare_cached(
                "UPDATE messages INDEXED BY unread_messages SET is_unread = 0
                 WHERE group_id = ?1 AND is_unread AND sender = ?2 AND coalesce(stream_seq, 0) <= ?3",
            )?;
            for sender in
                senders.query_map([group.key()], |row| row.get(0))?.collect::<Result<Vec<Vec<u8>>, _>>()?
            {
                if let Some(read) = by_key.get(&key_of(&group, Some(&sender))) {
                    has_changed |= update.execute(params![group.key(), sender, read.rank])? > 0;
                }
            }
        } else if let Some(read) = by_key.get(&key_of(&group, None))
            && let Ok(id) = read.id[..].try_into()
        {
            // The message may have been sent between an export and this device's join, and then never arrives.
            let imported = "UPDATE messages INDEXED BY unread_messages SET is_unread = 0 WHERE group_id = ?1 AND is_unread AND position <= ?2 AND seq < 0";
            has_changed = (db.prepare_cached(imported)?.execute(params![group.key(), read.rank])? > 0)
                | read_up_to(db, &group, &MessageId(id), read.time_ms, read.reserved_ms)?;
        }
        if has_changed {
            changed.push(group);
        }
    }
    Ok(changed)
}

/// How far this device has read a group, and whether that may move without the user: when the log places a provisional message, or when
/// the first unread one goes and read ones follow it.
pub(crate) fn positions(db: &Connection, group: &AnyGroupId) -> Result<(Vec<Position>, bool), StoreError> {
    let end = first(db, group, None)?.map_or((i64::MAX, i64::MAX), |unread| unread.order);
    if let AnyGroupId::Dimls(_) = group {
        // A sender whose messages are all further back has been shared when those were read.
        let mut query = db.prepare_cached(
            "SELECT sender, max(stream_seq) FROM (SELECT sender, stream_seq FROM messages INDEXED BY messages_by_class
                 WHERE group_id = ?1 AND class = 0 AND (position, seq) < (?2, ?3) ORDER BY position DESC, seq DESC LIMIT ?4)
             WHERE stream_seq > 0 GROUP BY sender",
        )?;
        let streams = query.query_map(params![group.key(), end.0, end.1, 10 * MAX_UNREAD_COUNT], |row| {
            Ok(Position {
                key: key_of(group, Some(&row.get::<_, Vec<u8>>(0)?)),
                rank: row.get(1)?,
                ..Position::default()
            })
        })?;
        return Ok((streams.collect::<Result<_, _>>()?, false));
    }
    let last_before = |(position, seq): (i64, i64)| {
        let which = "INDEXED BY messages_by_class WHERE group_id = ?1 AND class = 0 AND (position, seq) < (?2, ?3) ORDER BY position DESC, seq DESC LIMIT 1";
        Ok::<_, StoreError>(rows::select(db, which, params![group.key(), position, seq])?.pop())
    };
    let which = "INDEXED BY messages_by_class WHERE group_id = ?1 AND class = 0 AND (position, seq) > (?2, ?3) ORDER BY position, seq LIMIT ?4";
    let (behind, me) = (
        rows::select(db, which, params![group.key(), end.0, end.1, MAX_UNREAD_COUNT])?,
        timeline::own_id(db)?,
    );
    let may_move = last_before((i64::MAX, i64::MAX))?.is_some_and(|last| !last.is_final())
        || behind.iter().any(|message| !message.is_unread && message.end().is_none() && !message.is_by(&me));
    let Some(last) = last_before(end.min((i64::MAX, 0)))? else { return Ok((Vec::new(), may_move)) };
    // The id that older versions know, too.
    let id = rows::Rows::of(db, group)?.reference_to(&last)?.id;
    let (rank, time_ms) = (last.order.0, accepted_ms(db, &last)?);
    let mut query = db.prepare_cached(
        "SELECT coalesce(max(accepted_ms), 0) FROM messages INDEXED BY messages_by_position
         WHERE group_id = ?1 AND position IN (SELECT position FROM reservations WHERE group_id = ?1 AND position <= ?2)",
    )?;
    let reserved_ms = query.query_row(params![group.key(), rank], |row| row.get(0)).map(i64::unsigned_abs)?;
    Ok((vec![Position { key: key_of(group, None), id: id.0.into(), rank, time_ms, reserved_ms }], may_move))
}

/// Whether this device's position in a group is ahead of the one in the account's record.
pub(crate) fn is_ahead(
    db: &Connection,
    group: &AnyGroupId,
    own: &Position,
    known: &Position,
) -> Result<bool, StoreError> {
    let Ok(id) = known.id[..].try_into() else { return Ok(own.rank > known.rank) };
    let held = rows::find(db, group, &MessageId(id))?;
    if own.id == known.id {
        return Ok(own.reserved_ms > known.reserved_ms);
    }
    Ok(own.rank >= held.map_or(known.rank, |message| message.order.0))
}

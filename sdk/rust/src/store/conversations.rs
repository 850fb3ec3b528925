//! What the list of conversations needs of each group without loading it: unread messages, the peer of a direct conversation, and the name
//! of a group that is known only from an archive.
//!
//! Each message has its own unread mark. A single position would not do: after a partition, unread messages arrive in front of read ones.

use rusqlite::{Connection, OptionalExtension, params};

use super::timeline;
use crate::{
    limits::MAX_UNREAD_COUNT,
    model::{
        AnyGroupId, MessageId, StoreError,
        timeline::{Stage, direct::Pair},
    },
};

/// A group's row.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    /// When this device first stored the group, in milliseconds since 1970.
    pub(crate) since_ms: u64,
    pub(crate) peer: Option<(Vec<u8>, Pair)>,
    /// The tag of its kind and its name, as an imported archive has them.
    pub(crate) archived: Option<(u8, Option<String>)>,
}

pub(crate) fn read(db: &Connection, group: &AnyGroupId) -> Result<Summary, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT since_ms, peer, pair, archived_kind, archived_name FROM conversations WHERE group_id = ?1",
    )?;
    let summary = query.query_row([group.key()], |row| {
        let pair =
            if row.get::<_, u8>(2)? == Pair::Complete as u8 { Pair::Complete } else { Pair::Incomplete };
        let name = row.get(4)?;
        Ok(Summary {
            since_ms: row.get::<_, i64>(0)?.unsigned_abs(),
            peer: row.get::<_, Option<_>>(1)?.map(|peer| (peer, pair)),
            archived: row.get::<_, Option<_>>(3)?.map(|kind| (kind, name)),
        })
    });
    Ok(summary.optional()?.unwrap_or_default())
}

fn ensure(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let insert = "INSERT OR IGNORE INTO conversations (group_id, since_ms) VALUES (?1, ?2)";
    db.prepare_cached(insert)?.execute(params![group.key(), timeline::now_ms()])?;
    Ok(())
}

fn groups(
    db: &Connection,
    which: &str,
    params: impl rusqlite::Params,
) -> Result<Vec<AnyGroupId>, StoreError> {
    let mut query = db.prepare_cached(&format!("SELECT group_id FROM conversations WHERE {which}"))?;
    Ok(query.query_map(params, |row| row.get(0))?.collect::<Result<_, _>>()?)
}

pub(crate) fn set_peer(
    db: &Connection,
    group: &AnyGroupId,
    peer: Option<(&[u8], Pair)>,
) -> Result<(), StoreError> {
    ensure(db, group)?;
    let (peer, pair) = peer.unzip();
    let update = "UPDATE conversations SET peer = ?2, pair = ?3 WHERE group_id = ?1";
    db.execute(update, params![group.key(), peer, pair.map_or(0, |pair| pair as u8)])?;
    Ok(())
}

/// The groups of the direct conversation with a person. The last one takes new messages: of those that have both people, the lowest id.
pub(crate) fn with_peer(db: &Connection, peer: &[u8]) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "peer = ?1 ORDER BY pair DESC, group_id DESC", [peer])
}

/// The groups of a group's conversation, in the order of [`with_peer`].
pub(crate) fn parts(db: &Connection, group: &AnyGroupId) -> Result<Vec<AnyGroupId>, StoreError> {
    let may_be_direct = crate::model::timeline::direct::random_part(group.as_bytes()).is_some();
    let peer = if may_be_direct { read(db, group)?.peer } else { None };
    peer.map_or_else(|| Ok(vec![group.clone()]), |(peer, _)| with_peer(db, &peer))
}

pub(crate) fn set_archived(
    db: &Connection,
    group: &AnyGroupId,
    kind: u8,
    name: Option<&str>,
    peer: Option<&[u8]>,
) -> Result<(), StoreError> {
    ensure(db, group)?;
    db.execute(
        "UPDATE conversations SET archived_kind = ?2, archived_name = ?3, peer = coalesce(peer, ?4), pair = iif(peer IS NULL, ?5, pair)
         WHERE group_id = ?1",
        params![group.key(), kind, name, peer, Pair::Incomplete as u8],
    )?;
    Ok(())
}

/// The groups that an archive was imported for.
pub(crate) fn archived(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "archived_kind IS NOT NULL", [])
}

/// The number of unread messages, up to [`MAX_UNREAD_COUNT`].
pub(crate) fn unread(db: &Connection, group: &AnyGroupId) -> Result<u32, StoreError> {
    let count = "SELECT count(*) FROM (SELECT 1 FROM messages INDEXED BY unread_messages WHERE group_id = ?1 AND is_unread LIMIT ?2)";
    Ok(db.prepare_cached(count)?.query_row(params![group.key(), MAX_UNREAD_COUNT], |row| row.get(0))?)
}

fn clear(
    db: &Connection,
    group: &AnyGroupId,
    (position, seq): (i64, i64),
    until_ms: u64,
) -> Result<bool, StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages INDEXED BY unread_messages SET is_unread = 0
         WHERE group_id = ?1 AND is_unread AND (position, seq) <= (?2, ?3) AND coalesce(accepted_ms, stored_ms) <= ?4",
    )?;
    Ok(update.execute(params![group.key(), position, seq, timeline::clamp(until_ms)])? > 0)
}

/// Marks the messages up to a place and a time as read on this device. Returns whether any was unread.
pub(crate) fn mark_read(
    db: &Connection,
    group: &AnyGroupId,
    order: (i64, i64),
    until_ms: u64,
) -> Result<bool, StoreError> {
    let has_changed = clear(db, group, order, until_ms)?;
    if has_changed {
        ensure(db, group)?;
        db.execute("UPDATE conversations SET is_unshared = 1 WHERE group_id = ?1", [group.key()])?;
    }
    Ok(has_changed)
}

/// Another device has read everything up to `id`, which may not have arrived here yet. Returns whether any message was unread.
pub(crate) fn read_elsewhere(
    db: &Connection,
    group: &AnyGroupId,
    id: &MessageId,
) -> Result<bool, StoreError> {
    let found = timeline::find(db, group, id)?.into_iter().find(|message| message.stage == Stage::Final);
    let awaited = found.is_none().then_some(id.0);
    let update = "UPDATE conversations SET read_id = ?2 WHERE group_id = ?1 AND read_id IS NOT ?2";
    db.prepare_cached(update)?.execute(params![group.key(), awaited])?;
    found.map_or(Ok(false), |message| clear(db, group, message.order, u64::MAX))
}

/// Completes a transaction that may have stored messages.
pub(crate) fn catch_up(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let mut query = db.prepare_cached("SELECT read_id FROM conversations WHERE group_id = ?1")?;
    match query.query_row([group.key()], |row| row.get::<_, Option<_>>(0)).optional()? {
        None => ensure(db, group),
        Some(None) => Ok(()),
        Some(Some(id)) => read_elsewhere(db, group, &MessageId(id)).map(drop),
    }
}

/// The groups in which this device has read more than it has shared.
pub(crate) fn unshared(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "is_unshared", [])
}

/// The last final message in front of the first unread one, with its position; and whether provisional messages follow, which may move it.
pub(crate) fn read_position(
    db: &Connection,
    group: &AnyGroupId,
) -> Result<(Option<(MessageId, i64)>, bool), StoreError> {
    let which = "INDEXED BY unread_messages WHERE group_id = ?1 AND is_unread ORDER BY position, seq LIMIT 1";
    let (position, seq) =
        timeline::select(db, which, [group.key()])?.pop().map_or((i64::MAX, i64::MAX), |unread| unread.order);
    let last_before = |position: i64, seq: i64| {
        let which = "INDEXED BY messages_by_position WHERE group_id = ?1 AND (position, seq) < (?2, ?3) ORDER BY position DESC, seq DESC LIMIT 1";
        Ok::<_, StoreError>(timeline::select(db, which, params![group.key(), position, seq])?.pop())
    };
    let may_move = last_before(i64::MAX, i64::MAX)?.is_some_and(|last| last.stage == Stage::Provisional);
    let (position, seq) = (position, seq).min((i64::MAX, 0));
    Ok((last_before(position, seq)?.map(|last| (last.header.id, last.order.0)), may_move))
}

pub(crate) fn set_shared(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    db.prepare_cached("UPDATE conversations SET is_unshared = 0 WHERE group_id = ?1")?
        .execute([group.key()])?;
    Ok(())
}

pub(crate) fn all(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "1", [])
}

//! What the list of conversations needs of each group without loading it: the peer of a direct conversation, whether it is an invitation,
//! and what an archive or another device of this person has said about it.

use rusqlite::{Connection, OptionalExtension, params};

use super::{GroupRecord, bounds, rows, search, tasks, timeline, unread};
use crate::model::{AnyGroupId, StoreError, timeline::direct::Pair};

/// A group's row.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    /// When this device first stored the group, in milliseconds since 1970.
    pub(crate) since_ms: u64,
    pub(crate) peer: Option<(Vec<u8>, Pair)>,
    /// The tag of its kind, if an archive was imported for it.
    pub(crate) archived_kind: Option<u8>,
    /// Its name according to an archive or the account. It is shown until a member has sent one.
    pub(crate) known_name: Option<String>,
    /// A limit has deleted some of its items.
    pub(crate) is_trimmed: bool,
    /// The user has not accepted the invitation.
    pub(crate) is_invitation: bool,
    /// The number of the last message that this device had when it was last invited, or 0.
    pub(crate) stay_seq: i64,
}

pub(crate) fn read(db: &Connection, group: &AnyGroupId) -> Result<Summary, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT since_ms, peer, pair, archived_kind, archived_name, is_trimmed, is_invitation, stay_seq FROM conversations WHERE group_id = ?1",
    )?;
    let summary = query.query_row([group.key()], |row| {
        let pair =
            if row.get::<_, u8>(2)? == Pair::Complete as u8 { Pair::Complete } else { Pair::Incomplete };
        Ok(Summary {
            since_ms: row.get::<_, i64>(0)?.unsigned_abs(),
            peer: row.get::<_, Option<_>>(1)?.map(|peer| (peer, pair)),
            archived_kind: row.get(3)?,
            known_name: row.get(4)?,
            is_trimmed: row.get(5)?,
            is_invitation: row.get(6)?,
            stay_seq: row.get(7)?,
        })
    });
    Ok(summary.optional()?.unwrap_or_default())
}

fn ensure(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let insert = "INSERT OR IGNORE INTO conversations (group_id, since_ms) VALUES (?1, ?2)";
    let is_new = db.prepare_cached(insert)?.execute(params![group.key(), timeline::now_ms()])? > 0;
    if is_new { tasks::finish_forgetting(db, group) } else { Ok(()) }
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

pub(crate) fn set_trimmed(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    db.prepare_cached("UPDATE conversations SET is_trimmed = 1 WHERE group_id = ?1")?
        .execute([group.key()])?;
    Ok(())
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
        "UPDATE conversations SET archived_kind = ?2, archived_name = coalesce(?3, archived_name), peer = coalesce(peer, ?4), pair = iif(peer IS NULL, ?5, pair)
         WHERE group_id = ?1",
        params![group.key(), kind, name, peer, Pair::Incomplete as u8],
    )?;
    Ok(())
}

/// This device has left a group and deleted its state. The timeline stays like that of an archive, and nothing more is sent.
pub(crate) fn set_left(db: &Connection, group: &AnyGroupId, kind: u8) -> Result<(), StoreError> {
    ensure(db, group)?;
    db.execute(
        "UPDATE conversations SET archived_kind = ?2, archived_name = coalesce(name, archived_name), pair = ?3 WHERE group_id = ?1",
        params![group.key(), kind, Pair::Incomplete as u8],
    )?;
    super::outbox::fail_all(db, group)?;
    timeline::count_erasure(db)
}

/// The groups that an archive was imported for.
pub(crate) fn archived(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "archived_kind IS NOT NULL", [])
}

/// Completes a transaction that may have stored messages.
pub(crate) fn catch_up(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let mut query = db.prepare_cached("SELECT read_id FROM conversations WHERE group_id = ?1")?;
    match query.query_row([group.key()], |row| row.get::<_, Option<Vec<u8>>>(0)).optional()? {
        None => ensure(db, group),
        Some(None) => Ok(()),
        Some(Some(waiting)) => unread::apply_waiting(db, group, &waiting),
    }
}

/// Copies what queries over all groups need from a group's record.
pub(super) fn note_record(
    db: &Connection,
    group: &AnyGroupId,
    record: &GroupRecord,
) -> Result<(), StoreError> {
    let mut upsert = db.prepare_cached(
        "INSERT INTO conversations (group_id, since_ms, is_invitation, name, name_version) VALUES (?1, ?2, ?3, ?4, ?5)
         ON CONFLICT DO UPDATE SET is_invitation = ?3, name = ?4, name_version = ?5, is_name_unshared = 1
         WHERE (is_invitation, name, name_version) IS NOT (?3, ?4, ?5)",
    )?;
    let (name, version) =
        record.name.as_ref().map(|name| (&name.text, timeline::clamp(name.version))).unzip();
    let changed = upsert.execute(params![
        group.key(),
        timeline::now_ms(),
        record.unconfirmed,
        name,
        version.unwrap_or_default()
    ])?;
    if changed == 0 {
        return Ok(());
    }
    tasks::finish_forgetting(db, group)?;
    if record.unconfirmed { Ok(()) } else { search::admit(db, group) }
}

/// This device has been invited. What it has of the group until now is history, which the answer to the invitation does not touch. What has
/// come with an earlier invitation that the user never accepted is not, or else each new invitation would get around the limit.
pub(crate) fn begin_stay(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    ensure(db, group)?;
    db.execute(
        "UPDATE conversations SET stay_seq = ?2, stay_bytes = ?3,
             stay_position = (SELECT coalesce(max(position), 0) FROM changes WHERE group_id = ?1)
         WHERE group_id = ?1 AND NOT (is_invitation AND (SELECT asks FROM identity))",
        params![group.key(), rows::highest_number(db, group)?, timeline::clamp(bounds::bytes(db, group)?)],
    )?;
    Ok(())
}

/// The groups whose invitations the user has not accepted.
pub(crate) fn invitations(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "is_invitation", [])
}

/// The groups in which this device has read more than it has shared.
pub(crate) fn unshared(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "is_unshared", [])
}

pub(crate) fn set_unshared(db: &Connection, group: &AnyGroupId, is_unshared: bool) -> Result<(), StoreError> {
    ensure(db, group)?;
    db.prepare_cached("UPDATE conversations SET is_unshared = ?2 WHERE group_id = ?1")?
        .execute(params![group.key(), is_unshared])?;
    Ok(())
}

/// A group that is new on this device or has a new name, with that name and its version.
pub(crate) type UnsharedName = (AnyGroupId, Option<String>, i64);

/// Leaves out invitations, so that a stranger cannot fill the account's records.
pub(crate) fn unshared_names(db: &Connection) -> Result<Vec<UnsharedName>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT group_id, name, name_version FROM conversations WHERE is_name_unshared AND NOT is_invitation",
    )?;
    Ok(query.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?)
}

/// The account's records have been compared with a name, and have `shared` for its group.
pub(crate) fn set_name_shared(
    db: &Connection,
    (group, name, version): &UnsharedName,
    shared: Option<&str>,
) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE conversations SET is_name_unshared = (name, name_version) IS NOT (?2, ?3), archived_name = coalesce(?4, archived_name)
         WHERE group_id = ?1",
    )?;
    update.execute(params![group.key(), name, version, shared.filter(|_| name.is_none())])?;
    Ok(())
}

pub(crate) fn all(db: &Connection) -> Result<Vec<AnyGroupId>, StoreError> {
    groups(db, "1", [])
}

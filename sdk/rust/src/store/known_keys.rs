//! The signature keys that this client has seen under each name, in all its groups, and which of them its user has verified.

use group_log::{
    GroupId,
    person::{DEVICE_MARK, person_of},
};
use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};

use super::uint::{Uint, signed};
use crate::{
    limits::MAX_KNOWN_KEYS,
    model::{StoreError, hexed},
};

/// A key that was seen only as a claim is stored behind this prefix, so that it is still new when a verified group shows it. No cipher
/// suite has keys of the resulting lengths.
const CLAIM: &[u8] = b"claim";

/// What is remarkable about a key, beyond what its group alone would show.
pub(crate) enum Seen {
    Nothing,
    /// Another client's name had another key elsewhere.
    UnderKnownName,
    /// It is new, and the user has verified another device of its person.
    OfVerifiedPerson,
}

/// Notes a key that is seen in a group. A new one takes the mark from all keys of its name, unless the service has not verified it
/// (`is_claim`): any stranger can make such a leaf.
pub(crate) fn remember(
    db: &Connection,
    group: &GroupId,
    member: &[u8],
    key: &[u8],
    is_claim: bool,
) -> Result<Seen, StoreError> {
    let claimed = [CLAIM, key].concat();
    let mut insert = db.prepare_cached(
        "INSERT OR IGNORE INTO known_keys (member, signature_key, group_id) SELECT ?1, ?2, ?3
         WHERE NOT EXISTS (SELECT 1 FROM known_keys WHERE member = ?1 AND signature_key = ?4)",
    )?;
    let stored = if is_claim { &claimed[..] } else { key };
    if insert.execute(params![member, stored, group.as_bytes(), key])? > 0 {
        let mut trim = db.prepare_cached("DELETE FROM known_keys WHERE id <= ?1 - ?2 AND marked_ms = 0")?;
        trim.execute(params![db.last_insert_rowid(), MAX_KNOWN_KEYS])?;
    } else if is_claim || !is_first_seen_after_rejection(db, group, member, key)? {
        return Ok(Seen::Nothing);
    }
    let mut elsewhere = db.prepare_cached(
        "SELECT EXISTS (SELECT 1 FROM known_keys WHERE member = ?1 AND signature_key != ?3 AND (group_id != ?2 OR is_verified))
            AND ?1 != (SELECT client_id FROM identity)",
    )?;
    let is_news: Option<bool> =
        elsewhere.query_row(params![member, group.as_bytes(), claimed], |row| row.get(0))?;
    if !is_claim {
        db.prepare_cached("UPDATE known_keys SET is_verified = 0 WHERE member = ?1 AND is_verified")?
            .execute([member])?;
    }
    Ok(match is_news {
        Some(true) => Seen::UnderKnownName,
        _ if has_verified_device(db, person_of(member))? => Seen::OfVerifiedPerson,
        _ => Seen::Nothing,
    })
}

/// A mark stores its key without a group. Notes the group, and returns whether the mark says that the key is not verified: such a key is
/// still new.
fn is_first_seen_after_rejection(
    db: &Connection,
    group: &GroupId,
    member: &[u8],
    key: &[u8],
) -> Result<bool, StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE known_keys SET group_id = ?3 WHERE member = ?1 AND signature_key = ?2 AND group_id = x'' RETURNING NOT is_verified",
    )?;
    Ok(update.query_row([member, key, group.as_bytes()], |row| row.get(0)).optional()?.unwrap_or_default())
}

fn has_verified_device(db: &Connection, person: &[u8]) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT member FROM known_keys WHERE (member = ?1 OR member BETWEEN ?2 AND ?3) AND is_verified",
    )?;
    let first = [person, DEVICE_MARK.as_bytes()].concat();
    let last = [&first[..], &[0xff]].concat();
    let members = query.query_map(params![person, first, last], |row| row.get::<_, Vec<u8>>(0))?;
    Ok(members.collect::<Result<Vec<_>, _>>()?.iter().any(|member| person_of(member) == person))
}

pub(crate) fn is_verified(db: &Connection, member: &[u8], key: &[u8]) -> Result<bool, StoreError> {
    let mut query =
        db.prepare_cached("SELECT is_verified FROM known_keys WHERE member = ?1 AND signature_key = ?2")?;
    Ok(query.query_row([member, key], |row| row.get(0)).optional()?.unwrap_or_default())
}

/// The user's latest word on a key. Devices exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    #[serde(with = "hexed")]
    pub(crate) member: Vec<u8>,
    #[serde(with = "hexed")]
    pub(crate) signature_key: Vec<u8>,
    pub(crate) is_verified: bool,
    pub(crate) marked_ms: u64,
}

impl Mark {
    pub(crate) fn is_as_new_as(&self, other: &Mark) -> bool {
        self.member == other.member
            && self.signature_key == other.signature_key
            && self.marked_ms >= other.marked_ms
    }
}

/// Sets a mark of this device's user. It counts as later than the one before, whatever the clocks say.
pub(crate) fn set(db: &Connection, mark: &Mark) -> Result<(), StoreError> {
    write(db, mark, "marked_ms = max(?4, marked_ms + 1)")
}

/// Takes in a mark of another device, unless a later one is known.
pub(crate) fn merge(db: &Connection, mark: &Mark) -> Result<(), StoreError> {
    write(db, mark, "marked_ms = ?4 WHERE ?4 > marked_ms")
}

fn write(db: &Connection, mark: &Mark, on_conflict: &str) -> Result<(), StoreError> {
    let mut insert = db.prepare_cached(&format!(
        "INSERT INTO known_keys (member, signature_key, group_id, is_verified, marked_ms) VALUES (?1, ?2, x'', ?3, ?4)
         ON CONFLICT (member, signature_key) DO UPDATE SET is_verified = ?3, {on_conflict}"
    ))?;
    insert.execute(params![
        mark.member,
        mark.signature_key,
        mark.is_verified,
        signed(mark.marked_ms.max(1))?
    ])?;
    Ok(())
}

/// All marks, the newest first.
pub(crate) fn marks(db: &Connection) -> Result<Vec<Mark>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT member, signature_key, is_verified, marked_ms FROM known_keys WHERE marked_ms > 0
         ORDER BY marked_ms DESC, member, signature_key",
    )?;
    let marks = query.query_map([], |row| {
        Ok(Mark {
            member: row.get(0)?,
            signature_key: row.get(1)?,
            is_verified: row.get(2)?,
            marked_ms: row.get::<_, Uint>(3)?.into(),
        })
    })?;
    Ok(marks.collect::<Result<_, _>>()?)
}

/// Who was met in a forgotten group is forgotten with it, unless the user has set or withdrawn a mark.
pub(super) fn forget_group(db: &Connection, group: &GroupId) -> Result<(), StoreError> {
    db.execute("DELETE FROM known_keys WHERE group_id = ?1 AND marked_ms = 0", [group.as_bytes()])?;
    db.execute("UPDATE known_keys SET group_id = x'' WHERE group_id = ?1", [group.as_bytes()])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;

    #[test]
    fn a_key_that_the_user_has_rejected_is_still_new_in_a_verified_group() {
        let store = Store::in_memory().unwrap();
        store
            .db()
            .execute(
                "INSERT INTO identity (one, client_id, ciphersuite, signature_key) VALUES (1, x'61', 1, x'')",
                [],
            )
            .unwrap();
        let (db, group) = (store.db(), |id| GroupId::new(vec![id]).unwrap());
        let mark = |key: &[u8], is_verified| {
            set(db, &Mark { member: b"bob".into(), signature_key: key.into(), is_verified, marked_ms: 1 })
                .unwrap()
        };
        let is_news = |id, is_claim| {
            matches!(remember(db, &group(id), b"bob", b"new", is_claim).unwrap(), Seen::UnderKnownName)
        };
        remember(db, &group(1), b"bob", b"old", false).unwrap();
        mark(b"old", true);
        assert!(is_news(2, true));
        mark(b"new", false);
        assert!(is_verified(db, b"bob", b"old").unwrap());
        assert_eq!([is_news(3, false), is_news(4, false)], [true, false]);
        assert!(!is_verified(db, b"bob", b"old").unwrap());
    }
}

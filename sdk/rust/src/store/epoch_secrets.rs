//! The message secrets of a group's current epoch, stored in parts, so that a message rewrites only those that it changes.
//!
//! They are the end of one JSON value of OpenMLS. The key-values of a namespace have that value up to the name of its last field,
//! and the parts, joined in order, are the rest. In a state from before version 5 the value is whole until it first changes.

use std::fmt;

use rusqlite::{Connection, params};
use zeroize::{Zeroize, Zeroizing};

use super::NamespaceId;
use crate::model::{StoreError, Values};

/// How the key of that value begins.
pub(crate) const KEY: &[u8] = b"MessageSecrets";
/// Its last field.
pub(crate) const FIELD: &str = "message_secrets";
/// The secret tree (RFC 9420 section 9) is kept as lists with an item for each leaf, at this depth of the JSON.
const LIST_DEPTH: usize = 3;
/// Items of these lists in a part. Parts are cut by position, so one that grows moves no other.
const PART_ITEMS: usize = 32;

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct EpochSecrets {
    text: Zeroizing<Vec<u8>>,
    /// Where each part ends.
    ends: Vec<usize>,
}

impl EpochSecrets {
    pub(crate) fn new(text: Vec<u8>) -> Self {
        let (mut ends, mut depth, mut items) = (Vec::new(), 0_usize, 0);
        for (at, byte) in text.iter().enumerate() {
            match byte {
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth = depth.saturating_sub(1),
                b',' if depth == LIST_DEPTH => {
                    items += 1;
                    if items % PART_ITEMS == 0 {
                        ends.push(at);
                    }
                }
                _ => {}
            }
        }
        ends.push(text.len());
        EpochSecrets { text: text.into(), ends }
    }

    /// Takes them out of the value, if that is whole.
    pub(crate) fn split_off(value: &mut Vec<u8>) -> Option<Self> {
        if !value.ends_with(b"}") {
            return None;
        }
        let name = format!("\"{FIELD}\":");
        let at = value.windows(name.len()).rposition(|window| window == name.as_bytes())? + name.len();
        let secrets = Self::new(value[at..].to_vec());
        value[at..].zeroize();
        value.truncate(at);
        Some(secrets)
    }

    /// The key-values as OpenMLS reads them.
    pub(crate) fn join(&self, values: &Values) -> Values {
        let mut whole = Values::default();
        for (key, value) in values.iter() {
            let rest = if key.starts_with(KEY) { &self.text[..] } else { &[] };
            whole.insert(key.to_vec(), [value, rest].concat());
        }
        whole
    }

    pub(crate) fn len(&self) -> usize {
        self.text.len()
    }

    fn part(&self, number: usize) -> Option<&[u8]> {
        let end = *self.ends.get(number)?;
        Some(&self.text[number.checked_sub(1).map_or(0, |before| self.ends[before])..end])
    }
}

impl fmt::Debug for EpochSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EpochSecrets({} parts)", self.ends.len())
    }
}

pub(super) fn read(db: &Connection, namespace: NamespaceId) -> Result<EpochSecrets, StoreError> {
    let mut query =
        db.prepare_cached("SELECT value FROM epoch_secrets WHERE namespace = ?1 ORDER BY part")?;
    let parts = query.query_map([namespace.0], |row| row.get::<_, Vec<u8>>(0))?;
    let parts = Zeroizing::new(parts.collect::<Result<Vec<_>, _>>()?);
    let mut end = 0;
    let ends = parts.iter().map(|part| {
        end += part.len();
        end
    });
    Ok(EpochSecrets { ends: ends.collect(), text: parts.concat().into() })
}

/// Writes the parts that differ between `old` and `new`.
pub(super) fn write(
    db: &Connection,
    namespace: NamespaceId,
    old: &EpochSecrets,
    new: &EpochSecrets,
) -> Result<(), StoreError> {
    let mut put = db.prepare_cached(
        "INSERT INTO epoch_secrets (namespace, part, value) VALUES (?1, ?2, ?3)
         ON CONFLICT (namespace, part) DO UPDATE SET value = excluded.value",
    )?;
    for number in (0..new.ends.len()).filter(|number| new.part(*number) != old.part(*number)) {
        put.execute(params![namespace.0, number as i64, new.part(number)])?;
    }
    if new.ends.len() < old.ends.len() {
        let mut remove =
            db.prepare_cached("DELETE FROM epoch_secrets WHERE namespace = ?1 AND part >= ?2")?;
        remove.execute(params![namespace.0, new.ends.len() as i64])?;
    }
    Ok(())
}

//! A group's shared name, as it is stored and sent.

use serde::{Deserialize, Serialize};

use super::{MemberId, hexed};
use crate::{error::Error, limits::MAX_NAME_BYTES};

/// Versions are times in milliseconds where clocks allow it. Beyond this they only creep, so that nobody can use them up.
pub(crate) const LAST_TIME: u64 = 1 << 44;
const LONGEST_STEP: u64 = 1 << 20;

/// Of two names the greater one holds, in whatever order they are read: so branches agree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SharedName {
    pub(crate) version: u64,
    pub(crate) text: String,
}

/// A name that its sender had the right to give in its state, and that the log has not recorded yet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProvisionalName {
    pub(crate) name: SharedName,
    #[serde(with = "hexed")]
    pub(crate) entry: [u8; 32],
    pub(crate) sender: MemberId,
}

/// Refuses what is no name of a group.
pub(crate) fn check(name: &str) -> Result<(), Error> {
    if name.trim().is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
        return Err(Error::Invalid(format!(
            "a group name must be text of 1 to {MAX_NAME_BYTES} bytes without line breaks; choose another"
        )));
    }
    Ok(())
}

impl SharedName {
    /// Text, because clients that do not know names show it as a message.
    pub(crate) fn encode(&self) -> Vec<u8> {
        format!("name {}: {}", self.version, self.text).into_bytes()
    }

    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let (version, text) = str::from_utf8(body.strip_prefix(b"name ")?).ok()?.split_once(": ")?;
        check(text).ok()?;
        Some(SharedName { version: version.parse().ok()?, text: text.into() })
    }

    pub(crate) fn is_in_reach(&self, held: Option<&SharedName>) -> bool {
        self.version <= held.map_or(0, |held| held.version).max(LAST_TIME).saturating_add(LONGEST_STEP)
    }

    pub(crate) fn replaces(&self, held: Option<&SharedName>) -> bool {
        self.is_in_reach(held) && Some(self) > held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(version: u64, text: &str) -> SharedName {
        SharedName { version, text: text.into() }
    }

    #[test]
    fn the_later_name_holds_and_nobody_can_use_up_the_versions() {
        let held = name(1_700_000_000_000, "b");
        assert!(name(held.version + 1, "a").replaces(Some(&held)));
        assert!(name(held.version, "c").replaces(Some(&held)));
        assert!(!name(held.version, "a").replaces(Some(&held)));
        assert!(!name(u64::MAX, "for ever").replaces(Some(&held)));
        assert!(!name(u64::MAX, "for ever").replaces(None));
    }

    #[test]
    fn only_one_line_of_text_is_read_as_a_name() {
        assert_eq!(SharedName::decode(&name(7, "a: b").encode()), Some(name(7, "a: b")));
        for body in [&b"name 7: a\x1b[2J"[..], b"name 7: ", b"name x: a", b"name 7: \xff", b"hello"] {
            assert_eq!(SharedName::decode(body), None);
        }
    }
}

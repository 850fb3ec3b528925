//! The name that all members call a group by. It travels in application messages, so no server reads it.

use group_log::{
    ClientId,
    person::person_of,
    roles::{Right, Roles},
};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    limits::MAX_NAME_BYTES,
    store::{Notice, OutboxKind, Status, outbox::Special},
    work::Base,
};

/// Versions are times in milliseconds where clocks allow it. Beyond this they only creep, so that nobody can use them up.
const LAST_TIME: u64 = 1 << 44;
const LONGEST_STEP: u64 = 1 << 20;

/// Of two names the greater one holds, in whatever order they are read: so branches agree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SharedName {
    version: u64,
    pub(crate) text: String,
}

/// Refuses what is no name of a group.
pub(crate) fn check(name: &str) -> Result<(), Error> {
    if name.trim().is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
        return Err(Error::Invalid(format!(
            "a group's name is text of 1 to {MAX_NAME_BYTES} bytes without line breaks; choose another"
        )));
    }
    Ok(())
}

impl SharedName {
    /// Text, because clients that do not know names show it as a message.
    fn encode(&self) -> Vec<u8> {
        format!("name {}: {}", self.version, self.text).into_bytes()
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (version, text) = str::from_utf8(body.strip_prefix(b"name ")?).ok()?.split_once(": ")?;
        check(text).ok()?;
        Some(SharedName { version: version.parse().ok()?, text: text.into() })
    }

    fn replaces(&self, held: Option<&SharedName>) -> bool {
        let highest = held.map_or(0, |held| held.version).max(LAST_TIME).saturating_add(LONGEST_STEP);
        self.version <= highest && Some(self) > held
    }
}

impl Base {
    /// Gives the group another name, and puts that into the outbox.
    pub(crate) fn rename(&mut self, text: &str, now_ms: u64) -> Result<(), Error> {
        self.check_room()?;
        let next = self.record.name.as_ref().map_or(0, |held| held.version.saturating_add(1));
        self.record.name = Some(SharedName { version: next.max(now_ms.min(LAST_TIME)), text: text.into() });
        self.record.owes_name = true;
        Ok(())
    }

    /// Puts the name into the outbox if somebody has to be told.
    pub(crate) fn tell_name(&mut self) {
        let is_owed = std::mem::take(&mut self.record.owes_name) && self.record.status == Status::Active;
        let Some(name) = self.record.name.as_ref().filter(|_| is_owed && !self.record.leaving) else {
            return;
        };
        let body = name.encode();
        self.outbox.retain(|item| item.special != Some(Special::Name) || !item.message.is_empty());
        self.push_item(OutboxKind::Message, body, Some(Special::Name));
    }

    /// Takes in a message that holds a name. `roles` are those of the state that it is read in.
    pub(crate) fn hear_name(&mut self, sender: &[u8], body: &[u8], roles: Option<&Roles>, me: &ClientId) {
        let Some(mut name) = SharedName::decode(body) else { return };
        if roles.is_some_and(|roles| roles.check(sender, Right::SetPolicy).is_err()) {
            // Who has brought this client in passes the name on. That holds until somebody with the right speaks.
            let has_brought = self.record.inviter.as_ref().is_some_and(|inviter| inviter.0 == sender)
                || person_of(sender) == person_of(me.as_bytes());
            if !has_brought || self.record.name.is_some() {
                return;
            }
            name.version = 0;
        }
        if name.replaces(self.record.name.as_ref()) {
            if self.record.name.as_ref().is_none_or(|held| held.text != name.text) {
                self.notify(Notice::Renamed { by: sender.to_vec(), name: name.text.clone() });
            }
            self.record.name = Some(name);
        }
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

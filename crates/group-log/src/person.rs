//! Person and device ids. A client is a device, and its id names its owner: `ann;device=phone`. An id without
//! a device name identifies both a person and their unnamed device.

use std::collections::BTreeSet;

use crate::ids::{ClientId, IdLengthError};

/// Separates a person id from a device name. It is long so that no id contains it by accident.
pub const DEVICE_MARK: &str = ";device=";
/// Maximum length of a name of a device, in bytes.
pub const MAX_DEVICE_NAME_BYTES: usize = 32;

/// A client id cannot be built from this person id and device name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeviceError {
    /// The device name is invalid.
    #[error(
        "a device's name has 1 to {MAX_DEVICE_NAME_BYTES} letters, digits, `-`, `_` and `.`: choose another"
    )]
    Name,
    /// The person id is invalid.
    #[error("a person's id must not contain `{DEVICE_MARK}`")]
    Person,
    /// The combined id is too long.
    #[error(transparent)]
    Length(#[from] IdLengthError),
}

fn is_name(name: &[u8]) -> bool {
    (1..=MAX_DEVICE_NAME_BYTES).contains(&name.len())
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte))
}

fn find_mark(id: &[u8]) -> Option<usize> {
    id.windows(DEVICE_MARK.len()).position(|window| window == DEVICE_MARK.as_bytes())
}

/// Splits a client id into the person id and the optional device name.
pub fn split(id: &[u8]) -> (&[u8], Option<&str>) {
    let parts = find_mark(id).map(|at| (&id[..at], &id[at + DEVICE_MARK.len()..]));
    match parts {
        Some((person, name)) if !person.is_empty() && is_name(name) => (person, str::from_utf8(name).ok()),
        _ => (id, None),
    }
}

/// Returns the id of the client's owner.
pub fn person_of(id: &[u8]) -> &[u8] {
    split(id).0
}

/// Returns `true` if an id contains [`DEVICE_MARK`] but is not a valid device id. It reads like a device of another person, so no
/// client may have it.
pub fn is_misleading(id: &[u8]) -> bool {
    find_mark(person_of(id)).is_some()
}

/// Returns `true` if a person id matches a pattern, in which one `*` matches any bytes.
pub fn is_like(person: &[u8], pattern: &str) -> bool {
    match pattern.split_once('*') {
        Some((first, last)) => {
            person.len() >= first.len() + last.len()
                && person.starts_with(first.as_bytes())
                && person.ends_with(last.as_bytes())
        }
        None => person == pattern.as_bytes(),
    }
}

/// The devices of a person among `clients`.
pub fn devices_in<'a>(
    clients: &'a BTreeSet<ClientId>,
    person: &'a ClientId,
) -> impl Iterator<Item = &'a ClientId> {
    let first = ClientId::new([person.as_bytes(), DEVICE_MARK.as_bytes()].concat()).ok();
    let named = first.into_iter().flat_map(|first| {
        clients
            .range(first.clone()..)
            .take_while(move |client| client.as_bytes().starts_with(first.as_bytes()))
    });
    clients.get(person).into_iter().chain(named.filter(|client| client.person() == *person))
}

impl ClientId {
    /// Returns the id of this device's owner.
    pub fn person(&self) -> ClientId {
        let length = person_of(self.as_bytes()).len();
        ClientId::new(self.to_bytes().slice(..length)).unwrap_or_else(|_| self.clone())
    }

    /// Returns the device name, or `None` for an unnamed device.
    pub fn device(&self) -> Option<&str> {
        split(self.as_bytes()).1
    }

    /// Returns the id of this person's device with the given name.
    pub fn with_device(&self, name: &str) -> Result<ClientId, DeviceError> {
        if find_mark(self.as_bytes()).is_some() {
            return Err(DeviceError::Person);
        }
        if !is_name(name.as_bytes()) {
            return Err(DeviceError::Name);
        }
        Ok(ClientId::new([self.as_bytes(), DEVICE_MARK.as_bytes(), name.as_bytes()].concat())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &'static str) -> ClientId {
        ClientId::new(text).unwrap()
    }

    #[test]
    fn an_id_without_a_valid_device_name_is_a_person() {
        for text in [
            "ann",
            "east/ann",
            "a#EXT#b",
            ";device=x",
            "ann;device=",
            "ann;device=a b",
            "a;device=b;device=c",
        ] {
            assert_eq!((id(text).person(), id(text).device()), (id(text), None));
            assert_eq!(is_misleading(text.as_bytes()), text.contains(DEVICE_MARK), "{text}");
        }
        let phone = id("ann").with_device("phone").unwrap();
        assert_eq!((phone.person(), phone.device()), (id("ann"), Some("phone")));
        assert!(!is_misleading(phone.as_bytes()));
    }

    #[test]
    fn nobody_makes_a_device_of_another_person() {
        assert_eq!(id("ann;device=").with_device("x"), Err(DeviceError::Person));
        assert_eq!(id("ann").with_device("x;device=y"), Err(DeviceError::Name));
        let clients = ["an", "ann", "ann;", "ann;device=a", "ann;device=a;", "ann;device=b", "anna;device=a"]
            .map(id)
            .into();
        let found: Vec<_> = devices_in(&clients, &id("ann")).cloned().collect();
        assert_eq!(found, ["ann", "ann;device=a", "ann;device=b"].map(id));
    }
}

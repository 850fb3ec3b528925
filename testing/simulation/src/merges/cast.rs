//! The people of a history, their devices, and where these are at first.

use std::fmt;

use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

const NAMES: [&str; 6] = ["ann", "bob", "cid", "dee", "eve", "fay"];
/// Devices that sign in during a history, at most.
const NEW_DEVICES: usize = 3;

/// She creates the group, and stays ashore as a running admin. So the group always has a member who can repair it.
pub(super) const ANN: DeviceId = DeviceId(0);

/// Where a gateway is. All but the first are behind a line that can be cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Shore,
    Ship,
    Camp,
    /// An ordinary gateway, without a lease or a copy of the directory.
    Office,
}

impl Place {
    pub(super) const ALL: [Place; 4] = [Place::Shore, Place::Ship, Place::Camp, Place::Office];

    pub(super) fn gateway(self) -> u64 {
        self as u64 + 1
    }

    pub(super) fn is_site(self) -> bool {
        matches!(self, Place::Ship | Place::Camp)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Person(usize);

impl Person {
    pub(super) fn all() -> impl Iterator<Item = Person> {
        (0..NAMES.len()).map(Person)
    }
}

impl fmt::Debug for Person {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES[self.0])
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeviceId(pub(super) usize);

impl fmt::Debug for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "d{}", self.0)
    }
}

#[derive(Debug)]
pub(super) struct Cast {
    /// Each with its owner, and its place unless it signs in later.
    devices: Vec<(Person, Option<Place>)>,
    /// The places behind a line that this history uses.
    pub(super) remote: Vec<Place>,
    pub(super) members: Vec<Person>,
    pub(super) admins: Vec<Person>,
    /// `None` in a group without roles.
    pub(super) members_have_rights: Option<bool>,
}

impl Cast {
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        use Place::{Camp, Office, Ship, Shore};
        let layouts: [&[Place]; 5] =
            [&[Ship], &[Ship, Camp], &[Ship, Office], &[Office], &[Ship, Camp, Office]];
        let remote = layouts[rng.random_range(0..layouts.len())].to_vec();
        // Most people are at one place, so that decisions there build on one another.
        let homes = [&[Shore, remote[0], remote[0]][..], &remote].concat();
        let others: Vec<_> = Person::all().skip(1).collect();
        let mut devices = vec![(Person(0), Some(Shore))];
        devices.extend(others.iter().map(|person| (*person, homes.choose(rng).copied())));
        devices.extend(others.choose(rng).map(|person| (*person, homes.choose(rng).copied())));
        devices.extend(others.sample(rng, NEW_DEVICES).map(|person| (*person, None)));

        let members_have_rights =
            [None, Some(true), Some(true), Some(false), Some(false)][rng.random_range(0..5)];
        let members: Vec<_> = Person::all().take(rng.random_range(NAMES.len() - 2..NAMES.len())).collect();
        let mut admins = members.clone();
        admins.retain(|person| members_have_rights.is_some() && (person.0 == 0 || rng.random()));
        Self { devices, remote, members, admins, members_have_rights }
    }

    pub(super) fn devices(&self) -> impl Iterator<Item = DeviceId> + use<> {
        (0..self.devices.len()).map(DeviceId)
    }

    pub(super) fn owner(&self, device: DeviceId) -> Person {
        self.devices[device.0].0
    }

    pub(super) fn home(&self, device: DeviceId) -> Option<Place> {
        self.devices[device.0].1
    }

    /// The owner's other devices.
    pub(super) fn siblings(&self, device: DeviceId) -> impl Iterator<Item = DeviceId> {
        self.devices().filter(move |other| *other != device && self.owner(*other) == self.owner(device))
    }

    pub(super) fn name(&self, device: DeviceId) -> String {
        format!("{:?}/{device:?}", self.owner(device))
    }
}

impl fmt::Display for Cast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { members, admins, members_have_rights, .. } = self;
        for device in self.devices() {
            if let Some(place) = self.home(device) {
                write!(f, "{}@{place:?} ", self.name(device))?;
            }
        }
        write!(f, "members {members:?}, admins {admins:?}, members have rights: {members_have_rights:?}")
    }
}

//! Draws the steps of a history. They do not depend on how the run goes, so any of them can be left out.

use group_log::roles::Role;
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use testbed::seed;

use super::{
    cast::{ANN, Cast, DeviceId, Person, Place},
    ledger::{Change, Ledger, MAX_DECISIONS, Register, Value},
};

const MAX_STEPS: usize = 32;
const _: () = assert!(MAX_STEPS < MAX_DECISIONS);
/// One in so many calls is made although the author lacks the permission.
const FORBIDDEN_ONE_IN: u32 = 30;
const ATTEMPTS: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Cut(Place),
    /// No app runs there for a day, and then the line is cut.
    CutAfterQuietDay(Place),
    /// The line returns until it has carried so many bytes.
    Contact(Place, usize),
    /// An operator evicts the gateway of a place that is cut off.
    Evict(Place),
    Heal(Place),
    Act(DeviceId, Act),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    Call(Change),
    Post,
    /// The app closes. Only a step `Open` starts it again.
    Close,
    /// The app starts at this place, after closing if it runs. A new device signs in.
    Open(Place),
}

pub(super) struct Plan {
    pub(super) cast: Cast,
    pub(super) steps: Vec<Step>,
}

/// How the history would go if every permitted call were acknowledged. It only makes the steps plausible.
struct Draft<'c> {
    cast: &'c Cast,
    rng: ChaCha8Rng,
    ledger: Ledger,
    /// Where each device is, once it has signed in.
    places: Vec<Option<Place>>,
    running: Vec<DeviceId>,
    retired: Vec<DeviceId>,
    /// No two decisions are concurrent, so the two groups have to end alike.
    is_sequential: bool,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = seed::rng(seed, 3);
        let cast = Cast::draw(&mut rng);
        let (count, is_sequential) = (rng.random_range(MAX_STEPS / 2..=MAX_STEPS), rng.random());
        let mut draft = Draft {
            cast: &cast,
            rng,
            ledger: Ledger::new(&cast),
            places: cast.devices().map(|device| cast.home(device)).collect(),
            running: cast.devices().filter(|device| cast.home(*device).is_some()).collect(),
            retired: Vec::new(),
            is_sequential,
        };
        let steps = (1..=ATTEMPTS * count).filter_map(|number| draft.step(number)).take(count).collect();
        Self { cast, steps }
    }
}

impl Draft<'_> {
    /// `None` if nobody can take a step of the kind that was drawn. The kind comes first, or the steps that are always possible would prevail.
    fn step(&mut self, number: usize) -> Option<Step> {
        let is_any_cut_off = self.cast.remote.iter().any(|place| self.ledger.is_cut_off(*place));
        if self.rng.random_ratio(if is_any_cut_off { 2 } else { 8 }, 16) {
            return self.network();
        }
        let (kind, is_offline) =
            (self.rng.random_range(0..30), is_any_cut_off && self.rng.random_ratio(2, 3));
        (0..ATTEMPTS).find_map(|_| {
            let device = DeviceId(self.rng.random_range(0..self.places.len()));
            if is_offline && self.places[device.0].is_some_and(|place| !self.ledger.is_cut_off(place)) {
                return None;
            }
            Some(Step::Act(device, self.act(kind, device, number)?))
        })
    }

    fn act(&mut self, kind: u32, device: DeviceId, number: usize) -> Option<Act> {
        let is_running = self.running.contains(&device);
        match kind {
            _ if self.retired.contains(&device) => None,
            20..23 if !is_running => self.open(device),
            _ if !is_running => None,
            0..20 => self.call(kind, device, number).map(Act::Call),
            23 if device != ANN => self.open(device),
            24..26 if device != ANN => {
                self.running.retain(|other| *other != device);
                Some(Act::Close)
            }
            26.. => {
                let presence = Register::Presence(self.cast.owner(device));
                (self.ledger.at(self.places[device.0]?).is(presence, Value::In) != Some(false))
                    .then_some(Act::Post)
            }
            _ => None,
        }
    }

    fn network(&mut self) -> Option<Step> {
        let (place, choice) = (*self.cast.remote.choose(&mut self.rng)?, self.rng.random_range(0..8));
        if !self.ledger.is_cut_off(place) {
            self.ledger.cut(place);
            return Some(if choice == 0 { Step::CutAfterQuietDay(place) } else { Step::Cut(place) });
        }
        Some(match choice {
            0 => Step::Evict(place),
            1..5 => {
                self.ledger.leak(place, Place::Shore);
                self.ledger.leak(Place::Shore, place);
                // From a part of the handshake to a whole backlog.
                Step::Contact(place, 2_f64.powf(self.rng.random_range(10.0..17.0)) as usize)
            }
            _ => {
                self.ledger.heal(place);
                Step::Heal(place)
            }
        })
    }

    fn open(&mut self, device: DeviceId) -> Option<Act> {
        let (from, owner) = (self.places[device.0], self.cast.owner(device));
        let drawn = *[&[Place::Shore][..], &self.cast.remote].concat().choose(&mut self.rng)?;
        let place = from.filter(|_| !self.running.contains(&device) && self.rng.random()).unwrap_or(drawn);
        match from {
            Some(from) => self.ledger.leak(from, place),
            None if self.is_in_directory(owner, place) => self.record(device, place, Change::SignIn)?,
            None => return None,
        }
        self.places[device.0] = Some(place);
        self.running.retain(|other| *other != device);
        self.running.push(device);
        Some(Act::Open(place))
    }

    fn call(&mut self, kind: u32, author: DeviceId, number: usize) -> Option<Change> {
        let (place, me) = (self.places[author.0]?, self.cast.owner(author));
        let people: Vec<_> =
            Person::all().filter(|person| ![me, self.cast.owner(ANN)].contains(person)).collect();
        let person = *people.choose(&mut self.rng)?;
        let is_live = |device: &DeviceId| self.places[device.0].is_some() && !self.retired.contains(device);
        let (sibling, has_roles) =
            (self.cast.siblings(author).find(is_live), self.cast.members_have_rights.is_some());
        let change = match kind {
            0..5 if self.is_in_directory(person, place) => Change::Invite(person),
            5..9 => Change::Remove(person),
            9 if author != ANN => Change::Leave,
            10..12 if has_roles => Change::SetRole(person, Role::Admin),
            12..15 if has_roles => Change::SetRole(person, Role::Member),
            15 if has_roles => Change::SetRole(person, Role::Banned),
            16 if has_roles => Change::SetRights(self.rng.random()),
            17 => Change::Rename(number),
            18 if self.is_in_directory(me, place) => sibling.map(|_| Change::SignOut)?,
            19 if self.is_in_directory(me, place) => Change::Revoke(sibling?),
            _ => return None,
        };
        let (view, (register, value)) = (self.ledger.at(place), self.ledger.writes(author, change)[0]);
        if view.is(register, value) == Some(true) || view.is(Register::Presence(me), Value::In) == Some(false)
        {
            return None;
        }
        if view.permits(author, change) == Some(false) {
            return self.rng.random_ratio(1, FORBIDDEN_ONE_IN).then_some(change);
        }
        self.record(author, place, change)?;
        if let Register::Device(device) = register {
            self.running.retain(|other| *other != device);
            self.retired.push(device);
        }
        Some(change)
    }

    fn record(&mut self, author: DeviceId, place: Place, change: Change) -> Option<()> {
        let mut ledger = self.ledger.clone();
        ledger.record(author, place, change, true);
        (!self.is_sequential || ledger.is_sequential()).then(|| self.ledger = ledger)
    }

    /// A site that is cut off has the accounts of its residents, and an ordinary gateway has none.
    fn is_in_directory(&self, person: Person, place: Place) -> bool {
        let is_resident = |device| self.cast.owner(device) == person && self.cast.home(device) == Some(place);
        !self.ledger.is_cut_off(place) || place.is_site() && self.cast.devices().any(is_resident)
    }
}

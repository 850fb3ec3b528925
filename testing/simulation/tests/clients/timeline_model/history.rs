//! Draws what happens to people, devices and the network. Each step is printed, so a failure shows the history that led to it.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use mls_client::{
    AnyGroupId, Randomness, Rights, Role,
    app::{Error, GroupKind, GroupStatus, NewGroup},
};
use tokio::time::{sleep, timeout};

use super::{
    DISHONEST, PEOPLE, STRANGER,
    device::{Deed, Device},
    episodes::Promise,
    format::MARK,
    ledger::{Ledger, pair},
    now_ms,
};
use crate::support::{SITES, Service};

const MAX_DEVICES: usize = 10;
const HOUR_MS: i64 = 3_600_000;
/// A user who waits longer for a change does something else. The change stays stored.
const PATIENCE: Duration = Duration::from_millis(1500);
/// The word that all texts have.
pub(super) const COMMON: &str = "Café";

pub(super) struct History<'a> {
    pub(super) service: &'a Service,
    rng: Randomness,
    pub(super) ledger: Ledger,
    pub(super) devices: Vec<Device>,
    /// The groups with roles.
    pub(super) teams: Vec<AnyGroupId>,
    pub(super) dimls: Option<AnyGroupId>,
    /// The people who were removed from it.
    pub(super) out_of_dimls: Vec<String>,
    pub(super) promises: Vec<Promise>,
    is_split: bool,
    texts: u32,
    /// When the timelines were last compared.
    pub(super) compared_ms: u64,
    /// How often each condition has come up in a comparison.
    pub(super) compared: BTreeMap<&'static str, u64>,
}

/// Returns `None` if the change is refused or takes too long. Changes are drawn without regard to who may make them.
pub(super) async fn attempt<T: Debug>(change: impl Future<Output = Result<T, Error>>) -> Option<T> {
    let outcome = timeout(PATIENCE, Box::pin(change)).await;
    println!("    {outcome:?}");
    outcome.ok()?.ok()
}

impl<'a> History<'a> {
    pub(super) async fn begin(service: &'a Service) -> Self {
        let mut history = History {
            service,
            rng: service.rng.fork(),
            ledger: Ledger::default(),
            devices: Vec::new(),
            teams: Vec::new(),
            dimls: None,
            out_of_dimls: Vec::new(),
            promises: Vec::new(),
            is_split: false,
            texts: 0,
            compared_ms: 0,
            compared: BTreeMap::new(),
        };
        for person in PEOPLE.into_iter().chain(["ann", "cy"]) {
            history.add_device(person).await;
        }
        let (ann, bob) = (history.devices[0].app().clone(), history.devices[1].app().clone());
        for kind in [GroupKind::Mls, GroupKind::Demls] {
            let members = ["bob", "cy", DISHONEST].map(String::from).into();
            let rights = Some(Rights::EVERYBODY);
            let team = ann.create(NewGroup { kind, members, rights, ..NewGroup::default() }).await.unwrap();
            team.set_role("bob", Role::Admin).await.unwrap();
            history.teams.push(team.id().clone());
        }
        let inside = Vec::from_iter(
            history.devices.iter().filter(|device| !["dan", STRANGER].contains(&device.person())),
        );
        let members = inside[1..].iter().map(|device| device.name.clone()).collect();
        let dimls =
            ann.create(NewGroup { kind: GroupKind::Dimls, members, ..NewGroup::default() }).await.unwrap();
        for device in &inside[1..] {
            while device.app().join_dimls().await.unwrap().is_empty() {
                sleep(Duration::from_millis(200)).await;
            }
        }
        history.dimls = Some(dimls.id().clone());
        let (of_ann, of_bob) =
            tokio::join!(ann.direct("bob", history.kind()), bob.direct("ann", history.kind()));
        assert_ne!(of_ann.unwrap().id(), of_bob.unwrap().id());
        history.devices[4].app().direct("cy", history.kind()).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        for device in &history.devices {
            device.app().invitations().unwrap().iter().for_each(|invitation| invitation.accept().unwrap());
        }
        history.pause(1000).await;
        history
    }

    pub(super) fn draw(&self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    pub(super) fn pick<T>(&self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all = Vec::from_iter(all);
        (!all.is_empty()).then(|| all.swap_remove(self.draw(all.len())))
    }

    pub(super) fn kind(&self) -> GroupKind {
        [GroupKind::Mls, GroupKind::Demls][self.draw(2)]
    }

    /// A text with a word of its own. The first letters differ, or the search index would store only the last digits.
    pub(super) fn text(&mut self) -> String {
        self.texts += 1;
        let letters = String::from_iter((0..5).map(|_| (b'a' + self.draw(16) as u8) as char));
        format!("{COMMON} {letters}{MARK}{:04}", self.texts)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.devices.len()).filter(|at| self.devices[*at].is_running())
    }

    /// The devices that are compared.
    pub(super) fn honest(&self) -> Vec<usize> {
        self.running().filter(|at| ![DISHONEST, STRANGER].contains(&self.devices[*at].person())).collect()
    }

    pub(super) fn devices_of(&self, person: &str) -> Vec<usize> {
        self.running().filter(|at| self.devices[*at].person() == person).collect()
    }

    pub(super) fn observe(&mut self) {
        self.ledger.catch_up(self.service);
        for at in Vec::from_iter(self.running()) {
            self.devices[at].observe(self.service, &mut self.ledger, Deed::Nothing);
        }
    }

    /// Lets time pass, and ends away from a full second: messages expire there, and clocks are corrected only to within a round trip.
    async fn wait(&mut self, ms: u64) {
        let into_second = (now_ms() + ms) % 1000;
        let more = if (50..950).contains(&into_second) { 0 } else { (1050 - into_second) % 1000 };
        sleep(Duration::from_millis(ms + more)).await;
        self.observe();
    }

    pub(super) async fn pause(&mut self, ms: u64) {
        self.wait(ms).await;
        self.compare_changed();
    }

    pub(super) async fn step(&mut self) {
        let at = self.pick(self.running().filter(|at| self.devices[*at].person() != STRANGER)).unwrap();
        print!("{:.3} ", simulation::machine::now().as_secs_f64());
        match self.draw(100) {
            0..52 => self.act(at).await,
            52..58 => self.episode().await,
            58..66 => self.cheat().await,
            66..68 => self.intrude().await,
            68..81 => self.change_members(at).await,
            81..84 => self.answer().await,
            84..88 => self.transfer_history(),
            88..93 => self.change_links(at),
            93..96 => self.split().await,
            96..98 => self.restart(at).await,
            _ => self.change_devices(at).await,
        }
        let longest = [0, 20, 300, 300, 1500][self.draw(5)];
        self.pause(self.draw(longest + 1) as u64).await;
    }

    fn wrong_clock(&self) -> i64 {
        [0, 0, -5 * HOUR_MS, HOUR_MS / 2][self.draw(4)]
    }

    pub(super) async fn add_device(&mut self, person: &str) -> Option<usize> {
        // A new device cannot tell whose direct conversation a group was that the other person has left or is leaving.
        let is_leaving = |group: &AnyGroupId, one: &str| {
            let AnyGroupId::Logged(id) = group else { return false };
            self.devices_of(one).into_iter().any(|at| {
                let app = self.devices[at].app();
                app.client().group(id).is_ok_and(|view| view.leaving)
                    || app.handle(group.clone()).state().is_ok_and(|state| state.status == GroupStatus::Left)
            })
        };
        let is_alone = |(group, name): (&AnyGroupId, &String)| {
            pair(name).zip(self.ledger.head(group)).is_some_and(|(people, head)| {
                head.has_person(person)
                    && !people.iter().all(|one| head.has_person(one) && !is_leaving(group, one))
            })
        };
        if self.ledger.conversations.iter().any(is_alone) {
            return None;
        }
        let number = Some(self.devices.len()).filter(|count| *count < MAX_DEVICES)?;
        let mut device =
            Device::new(&format!("{person};device={number}"), number, self.draw(SITES), self.wrong_clock());
        println!("{} is new at site {}, {} ms ahead", device.name, device.site, device.clock_ahead_ms);
        device.start(self.service, &self.ledger).await;
        self.devices.push(device);
        Some(number)
    }

    async fn change_devices(&mut self, at: usize) {
        let person = self.devices[at].person().to_owned();
        let other = self.pick(self.devices_of(&person).into_iter().filter(|other| *other != at));
        match other.filter(|_| self.draw(2) == 0) {
            Some(lost) => {
                println!("{} is lost", self.devices[lost].name);
                self.devices[lost].set_offline(self.service, true);
                self.devices[lost].stop(self.service, &mut self.ledger).await;
                self.ledger.revoked.insert(self.devices[lost].name.clone());
                attempt(self.devices[at].app().revoke_client(&self.devices[lost].name)).await;
            }
            None if !self.is_split && person != DISHONEST => {
                self.add_device(&person).await;
                sleep(Duration::from_secs(1)).await;
            }
            None => self.restart(at).await,
        }
    }

    async fn restart(&mut self, at: usize) {
        let (clock, site) = (self.wrong_clock(), self.draw(SITES));
        let device = &mut self.devices[at];
        device.stop(self.service, &mut self.ledger).await;
        // A device cannot correct a clock that is set while it is offline.
        if !device.is_offline {
            (device.clock_ahead_ms, device.site) = (clock, site);
        }
        println!("{} restarts at site {}, {} ms ahead", device.name, device.site, device.clock_ahead_ms);
        device.start(self.service, &self.ledger).await;
        device.has.changed = device.has.conversations(&self.ledger);
        sleep(Duration::from_secs(1)).await;
    }

    fn change_links(&mut self, at: usize) {
        let back =
            self.pick(self.running().filter(|at| self.devices[*at].is_offline)).filter(|_| self.draw(3) == 0);
        let at = back.unwrap_or(at);
        self.set_offline(at, !self.devices[at].is_offline);
    }

    pub(super) fn set_offline(&mut self, at: usize, is_offline: bool) {
        println!("{} is offline: {is_offline}", self.devices[at].name);
        self.devices[at].set_offline(self.service, is_offline);
    }

    async fn split(&mut self) {
        let component = std::array::from_fn(|_| self.draw(SITES) as u8);
        let quorum = (self.draw(4) > 0).then(|| component[self.draw(SITES)]);
        self.split_into(component, quorum).await;
    }

    pub(super) async fn split_into(&mut self, component: [u8; SITES], quorum: Option<u8>) {
        println!("the sites are split into {component:?}, and the quorum is at {quorum:?}");
        self.service.split(&component, quorum).await;
        self.is_split = component.iter().any(|part| Some(*part) != quorum);
    }

    async fn change_members(&mut self, at: usize) {
        let team = self.pick(&self.teams).unwrap().clone();
        let head = self.ledger.head(&team).unwrap();
        let inside = self.pick(PEOPLE[..5].iter().filter(|person| head.has_person(person))).unwrap_or(&"ann");
        let outside = self.pick(PEOPLE[..5].iter().filter(|person| !head.has_person(person)));
        let is_small = PEOPLE.iter().filter(|person| head.has_person(person)).count() <= 3;
        let admin = self
            .pick(self.running().filter(|at| head.admins.contains(&self.devices[*at].name)))
            .unwrap_or(at);
        let (choice, name) = (self.draw(14), self.ledger.conversations[&team].clone());
        let device = &self.devices[if choice < 9 { admin } else { at }];
        let (group, by) = (device.app().handle(team), &device.name);
        match (choice, outside) {
            (_, Some(person)) if choice < 3 || (is_small && choice < 10) => {
                println!("{by} invites {person} to {name}");
                attempt(group.set_role(person, Role::Member)).await;
                attempt(group.invite_available(&[person])).await;
            }
            (0..6, _) => self.remove(admin, group.id(), inside).await,
            (6..9, _) => {
                let role = [Role::Banned, Role::Admin, Role::Member][choice - 6];
                println!("{by} makes {inside} {role:?} in {name}");
                attempt(group.set_role(inside, role)).await;
            }
            (9, _) => self.leave(at, &name).await,
            (10, _) => {
                println!("{by} updates in {name}");
                attempt(group.update()).await;
            }
            (11, _) => self.remove_from_dimls(at).await,
            _ => self.change_direct(at).await,
        }
    }

    async fn leave(&self, at: usize, conversation: &str) {
        let device = &self.devices[at];
        println!("{} leaves {conversation}", device.name);
        // Leaving an invitation declines it, which `answer` does.
        let is_accepted = |at: usize| {
            let parts = self.devices[at].parts(&self.ledger, conversation);
            !parts.is_empty() && parts.iter().all(|part| part.state().is_ok_and(|state| !state.is_unaccepted))
        };
        if self.devices_of(device.person()).into_iter().all(is_accepted) {
            attempt(device.group(&self.ledger, conversation).leave()).await;
        }
    }

    async fn change_direct(&mut self, at: usize) {
        let device = &self.devices[at];
        let peer = match device.person() {
            "ann" => "bob",
            "bob" | "dan" => "ann",
            "cy" => DISHONEST,
            _ => "cy",
        };
        let is_ours = |name: &String| {
            pair(name).is_some_and(|people| people.contains(&peer) && people.contains(&device.person()))
        };
        let known = device.has.conversations(&self.ledger).into_iter().find(is_ours);
        match known.filter(|_| self.draw(2) == 0) {
            Some(conversation) => self.leave(at, &conversation).await,
            None => {
                println!("{} opens the direct conversation with {peer}", device.name);
                attempt(device.app().direct(peer, self.kind())).await;
            }
        }
    }

    /// Nothing but the timeline tells whether a DiMLS message has left the outbox as sent or as failed. So the person has none in it.
    async fn remove_from_dimls(&mut self, at: usize) {
        let (group, person) = (self.dimls.clone().unwrap(), ["bob", DISHONEST][self.draw(2)]);
        let is_quiet = |at: usize| self.devices[at].has.unsent.iter().all(|own| own.said.group != group);
        let device = &self.devices[at];
        println!("{} removes {person} from the DiMLS group", device.name);
        if self.out_of_dimls.is_empty()
            && self.devices_of(person).into_iter().all(is_quiet)
            && device.person() != person
        {
            let removed = attempt(device.app().handle(group).remove(&[person])).await;
            self.out_of_dimls.extend(removed.map(|()| person.into()));
        }
    }

    async fn answer(&mut self) {
        let invited = self.running().filter(|at| !self.devices[*at].app().invitations().unwrap().is_empty());
        self.answer_to(self.pick(invited).unwrap_or(0), None).await;
    }

    /// Accepts or declines the invitation to a group, or to any.
    pub(super) async fn answer_to(&mut self, at: usize, group: Option<&AnyGroupId>) {
        let invitations =
            self.devices[at].is_running().then(|| self.devices[at].app().invitations().unwrap());
        let meant = invitations.into_iter().flatten().filter(|of| group.is_none_or(|group| of.id() == group));
        let Some(group) = self.pick(meant) else { return println!("nobody is invited") };
        let (device, name) = (&self.devices[at], self.ledger.conversations[group.id()].clone());
        // The test knows what the person's devices have deleted only after all of them have left, so it waits for that.
        let own = self.devices_of(device.person());
        let is_asked = |at: &usize| {
            self.devices[*at].app().invitations().unwrap().iter().any(|of| of.id() == group.id())
        };
        if !(self.is_calm() && own.iter().all(is_asked) && pair(&name).is_none()) || self.draw(3) == 0 {
            println!("{} accepts {name}", device.name);
            return group.accept().unwrap();
        }
        println!("{} declines {name}", device.name);
        group.decline().await.unwrap();
        for at in &own {
            let group = self.devices[*at].app().handle(group.id().clone());
            crate::support::until("all devices have left", || {
                group.state().unwrap().status != GroupStatus::Member
            })
            .await;
        }
        self.wait(3000).await;
        own.iter().for_each(|at| self.devices[*at].has.decline(&self.ledger, group.id()));
        *self.compared.entry("declined").or_default() += 1;
    }

    fn is_calm(&self) -> bool {
        !self.is_split && self.running().all(|at| !self.devices[at].is_offline)
    }

    /// All links work again.
    pub(super) async fn reconnect(&mut self) {
        if !self.is_calm() {
            println!("the network heals");
            self.service.heal().await;
            self.is_split = false;
            self.devices.iter_mut().for_each(|device| device.is_offline = false);
            self.pause(2000).await;
        }
    }

    /// Everybody catches up, and everything is compared.
    pub(super) async fn heal(&mut self) {
        self.reconnect().await;
        let mut before = Vec::new();
        for _ in 0..60 {
            self.pause(2000).await;
            let ends = Vec::from_iter(self.ledger.logs.values().map(|log| log.end));
            if ends == before && self.unfinished().is_none() {
                break;
            }
            before = ends;
        }
        assert_eq!(self.unfinished(), None);
        // The first round shares read positions, and the second applies them.
        for at in [self.honest(), self.honest()].concat() {
            self.devices[at].app().exchange_read_positions().await.unwrap();
        }
        // The time within which a client erases text from its files.
        self.wait(1500).await;
        self.compare_all();
        for _ in 0..2 {
            self.answer().await;
            self.pause(100).await;
        }
    }
}

//! A cluster and three sites, which accept decisions, report them in parts and pass them to one another.

use std::{collections::BTreeSet, fmt, rc::Rc};

use group_log::{
    ClientId, EntryId,
    merge::{Act, Author, Decision, Device, Notice, Person, Provisional, Register, Roster},
    roles::{Right, Rights, Role, Roles},
};

use super::reference::Reference;

pub const PEOPLE: [&str; 4] = ["ann", "bob", "cid", "dee"];
pub const SITES: usize = 3;

/// A set of decisions, one bit for each.
pub type Set = u32;

pub fn has(set: Set, decision: usize) -> bool {
    set & 1 << decision != 0
}

pub fn person(name: &'static str) -> Person {
    device(name).person().clone()
}

/// A person's first device, which has no name.
pub fn device(name: &'static str) -> Device {
    Device::new(ClientId::new(name).unwrap(), 0)
}

/// Ann has been a member for longest.
pub fn author(name: &'static str) -> Author {
    if name == "ann" { Author::Founder(device(name)) } else { Author::Device(device(name)) }
}

pub fn entry(decision: usize) -> EntryId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(decision as u64).to_le_bytes());
    EntryId(id)
}

pub fn registers() -> Vec<Register> {
    let of = |name| {
        let person = || person(name);
        [
            Register::Member(person()),
            Register::Admin(person()),
            Register::Eligible(person()),
            Register::Device(device(name)),
        ]
    };
    PEOPLE.into_iter().flat_map(of).chain(Right::ALL.map(Register::Right)).collect()
}

/// A part of the rule that a test leaves out, to show that the search misses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    /// A decision has seen only the log.
    Queue,
    /// It has seen only the newest of the queue's writes.
    ReplacedWrites,
    /// A collection is folded in the order of the log.
    ReportOrder,
}

#[derive(Clone)]
pub enum Move {
    /// At a site, or with `None` at a gateway that has a quorum.
    Decide(Option<usize>, Author, Vec<Act>),
    /// The site's oldest unreported decision reaches the log.
    Report(usize),
    /// The site reads the log.
    Fetch(usize),
    /// The second site gets all that the first has.
    Relay(usize, usize),
    /// All sites report to one collection, the last one first, and this site's branch wins.
    Close(usize),
}

fn label(variant: impl fmt::Debug, of: &Person) -> String {
    let variant = format!("{variant:?}");
    format!("{}({})", variant.split('(').next().unwrap(), of.as_bytes().escape_ascii())
}

/// The derived form would hide the names.
pub fn describe(act: &Act) -> String {
    match &act.registers()[0] {
        Register::Member(person) | Register::Admin(person) | Register::Eligible(person) => label(act, person),
        Register::Device(device) => label(act, device.person()),
        Register::Right(_) => format!("{act:?}"),
    }
}

impl fmt::Debug for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Move::Decide(site, author, acts) => {
                let author = match author {
                    Author::Device(device)
                    | Author::Founder(device)
                    | Author::Joiner(device)
                    | Author::Retired(device) => label(author, device.person()),
                    Author::Directory => format!("{author:?}"),
                };
                write!(f, "at {site:?} {author}: {}", acts.iter().map(describe).collect::<Vec<_>>().join(" "))
            }
            Move::Report(site) => write!(f, "{site} reports"),
            Move::Fetch(site) => write!(f, "{site} fetches"),
            Move::Relay(from, to) => write!(f, "{from} relays to {to}"),
            Move::Close(site) => write!(f, "{site} wins a collection"),
        }
    }
}

pub struct Made {
    pub decision: Decision,
    pub site: Option<usize>,
    pub knew: Set,
    /// Its gateway's roster before and after it.
    pub before: Rc<Provisional>,
    pub after: Rc<Provisional>,
}

#[derive(Clone)]
pub struct Log {
    pub roster: Rc<Roster>,
    pub decisions: Set,
}

impl Log {
    fn position(&self) -> u64 {
        self.decisions.count_ones().into()
    }
}

#[derive(Clone)]
struct Gateway {
    log: Log,
    queue: Vec<usize>,
    provisional: Rc<Provisional>,
}

#[derive(Clone)]
pub struct World {
    pub omission: Option<Omission>,
    pub made: Vec<Rc<Made>>,
    pub log: Log,
    pub notices: Vec<Notice>,
    pub reference: Reference,
    /// The acts that the reference has refused.
    pub refused: Vec<(EntryId, Act)>,
    sites: [Gateway; SITES],
}

impl Gateway {
    fn new(log: &Log, queue: impl IntoIterator<Item = usize>, made: &[Rc<Made>]) -> Self {
        let queue: Vec<_> = queue.into_iter().filter(|decision| !has(log.decisions, *decision)).collect();
        let mut provisional = Provisional::new(Roster::clone(&log.roster), log.position());
        queue.iter().for_each(|decision| drop(provisional.push(&made[*decision].decision)));
        Gateway { log: log.clone(), queue, provisional: Rc::new(provisional) }
    }

    fn knowledge(&self) -> Set {
        self.queue.iter().fold(self.log.decisions, |set, decision| set | 1 << decision)
    }
}

impl World {
    /// Ann, Bob and Cid are members, in this order. With roles, Ann and Bob are admins.
    pub fn new(member_rights: Option<Rights>) -> Self {
        let members: Vec<_> = PEOPLE[..3].iter().copied().map(person).collect();
        let roles = member_rights.map(|rights| {
            let mut roles = Roles::default();
            roles.member_rights = rights;
            PEOPLE[..2].iter().for_each(|admin| roles.assign(admin.as_bytes(), Role::Admin));
            roles
        });
        let log = Log { roster: Rc::new(Roster::new(0, members.clone(), roles.as_ref())), decisions: 0 };
        World {
            omission: None,
            made: Vec::new(),
            notices: Vec::new(),
            reference: Reference::new(&log.roster, members),
            refused: Vec::new(),
            sites: std::array::from_fn(|_| Gateway::new(&log, [], &[])),
            log,
        }
    }

    pub fn roster_at(&self, site: Option<usize>) -> &Roster {
        site.map_or(&self.log.roster, |site| self.sites[site].provisional.roster())
    }

    pub fn unreported(&self, site: usize) -> Option<usize> {
        self.sites[site].queue.iter().copied().find(|decision| !has(self.log.decisions, *decision))
    }

    pub fn is_healed(&self) -> bool {
        self.log.position() == self.made.len() as u64
    }

    /// Returns `None` if the gateway refuses the move, or if it changes nothing.
    pub fn after(&self, next: &Move) -> Option<World> {
        let mut world = self.clone();
        match *next {
            Move::Decide(site, ref author, ref acts) => world.decide(site, author, acts)?,
            Move::Report(site) => world.append(&[self.unreported(site)?], None),
            Move::Fetch(site) => world.learn(site, &self.log, &[])?,
            Move::Relay(from, to) => world.learn(to, &self.sites[from].log, &self.sites[from].queue)?,
            Move::Close(winner) => {
                let mut batch = Vec::new();
                for decision in self.sites.iter().rev().flat_map(|site| &site.queue) {
                    if !has(self.log.decisions, *decision) && !batch.contains(decision) {
                        batch.push(*decision);
                    }
                }
                batch.iter().find(|at| self.made[**at].site == Some(winner))?;
                world.append(&batch, Some(winner));
            }
        }
        Some(world)
    }

    fn decide(&mut self, site: Option<usize>, author: &Author, acts: &[Act]) -> Option<()> {
        let mut gateway =
            site.map_or_else(|| Gateway::new(&self.log, [], &[]), |site| self.sites[site].clone());
        let (index, acts): (_, BTreeSet<_>) = (self.made.len(), acts.iter().cloned().collect());
        let mut seen = gateway.provisional.seen(&acts);
        match self.omission {
            Some(Omission::Queue) => seen.queued.clear(),
            Some(Omission::ReplacedWrites) => seen.queued = seen.queued.pop_last().into_iter().collect(),
            _ => {}
        }
        let decision = Decision { entry: entry(index), author: author.clone(), acts, seen };
        let (knew, before) = (gateway.knowledge(), gateway.provisional.clone());
        let notices = Rc::make_mut(&mut gateway.provisional).push(&decision);
        let is_refused = notices.iter().any(|notice| matches!(notice, Notice::Refused { .. }));
        // A refused decision never reaches the log, so the invariants would not see a wrong refusal.
        if site.is_none() && is_refused {
            let refused = self.reference.fold(index, knew, author, decision.acts.iter().collect());
            assert!(!refused.is_empty(), "{notices:?}");
        }
        if is_refused {
            return None;
        }
        self.made.push(Rc::new(Made { decision, site, knew, before, after: gateway.provisional.clone() }));
        gateway.queue.push(index);
        match site {
            Some(site) => self.sites[site] = gateway,
            None => self.append(&[index], None),
        }
        Some(())
    }

    fn learn(&mut self, site: usize, log: &Log, queue: &[usize]) -> Option<()> {
        let old = &self.sites[site];
        let log = if log.position() > old.log.position() { log } else { &old.log };
        let arrived = queue.iter().filter(|decision| !old.queue.contains(decision));
        let new = Gateway::new(log, old.queue.iter().chain(arrived).copied(), &self.made);
        let is_news = new.log.decisions != old.log.decisions || new.queue != old.queue;
        is_news.then(|| self.sites[site] = new)
    }

    /// Logs decisions that were reported in this order. The winner's come first, and one mark lists the others.
    fn append(&mut self, reported: &[usize], winner: Option<usize>) {
        let (start, wins) = (self.log.position(), |at: &usize| self.made[*at].site == winner);
        let seq = |at: &usize| {
            let place = reported.iter().filter(|other| wins(other)).position(|other| other == at);
            start + place.map_or(reported.len(), |place| place + 1) as u64
        };
        let mut numbered: Vec<_> = reported.iter().map(|at| (seq(at), *at)).collect();
        if self.omission == Some(Omission::ReportOrder) {
            numbered.sort_by_key(|(seq, _)| *seq);
        }
        for (seq, at) in numbered {
            let Made { decision, knew, .. } = &*self.made[at];
            self.notices.extend(Rc::make_mut(&mut self.log.roster).merge(seq, decision));
            let refused = self.reference.fold(at, *knew, &decision.author, decision.acts.iter().collect());
            self.refused.extend(refused.into_iter().map(|act| (decision.entry, act)));
            self.log.decisions |= 1 << at;
        }
    }
}

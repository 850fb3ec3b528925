//! One account that is changed on both sides of a partition: every sequence of up to three changes at a site against every such sequence
//! in the directory.

use group_log::{
    ClientId,
    account::{Account, Digest, Offline, OfflineChange, Presented, SiteRetirements},
};

use crate::world::{DEVICE_NAMES, device, id};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Register(usize),
    Revoke(usize),
    Block(bool),
    /// Only in the directory.
    Erase,
}

const STEPS: [Step; 7] = [
    Step::Register(0),
    Step::Register(1),
    Step::Revoke(0),
    Step::Revoke(1),
    Step::Block(true),
    Step::Block(false),
    Step::Erase,
];

fn sequences(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut all = vec![Vec::new()];
    for index in 0.. {
        let Some(before) = all.get(index).filter(|before| before.len() < 3).cloned() else { break };
        all.extend(steps.iter().map(|step| [&before[..], &[*step]].concat()));
    }
    all
}

fn name(index: usize) -> ClientId {
    device("ann", DEVICE_NAMES[index])
}

/// One side of the partition.
#[derive(Clone)]
struct Side {
    account: Account,
    /// Every device that it has known.
    devices: Vec<Presented>,
    revoked: Vec<Presented>,
    /// Its last decision about `zed`.
    blocks: Option<bool>,
    accepted: Vec<Offline>,
}

impl Side {
    fn new(is_blocked: bool) -> Side {
        let (mut account, phone) = (Account::default(), Presented::new(name(0), &[0], u64::MAX));
        account.start_generations();
        account.register(&phone, 1).unwrap();
        account.set_blocked(&id("ann"), &id("zed"), is_blocked).unwrap();
        account.date_block(&id("zed"), 1000);
        Side { account, devices: vec![phone], revoked: Vec::new(), blocks: None, accepted: Vec::new() }
    }

    fn listed(&self) -> Vec<&Presented> {
        self.devices.iter().filter(|device| self.account.is_current(device)).collect()
    }

    fn note(&mut self, step: Step, new: Presented) {
        match step {
            Step::Register(_) => self.devices.push(new),
            Step::Revoke(index) => {
                self.revoked.extend(self.listed().into_iter().find(|of| of.client == name(index)).cloned())
            }
            Step::Block(is_blocked) => self.blocks = Some(is_blocked),
            Step::Erase => (self.revoked, self.blocks) = (self.devices.clone(), None),
        }
    }

    fn in_directory(&mut self, step: Step, now: u8) {
        let new = newcomer(step, now);
        self.note(step, new.clone());
        match step {
            Step::Register(_) => _ = self.account.register(&new, now.into()).unwrap(),
            Step::Revoke(index) => _ = self.account.revoke(&name(index), now.into()),
            Step::Erase => _ = self.account.erase(&id("ann"), now.into()),
            Step::Block(is_blocked) => {
                self.account.set_blocked(&id("ann"), &id("zed"), is_blocked).unwrap();
                self.account.date_block(&id("zed"), u64::from(now) * 1000);
            }
        }
    }

    /// `None` if the site refuses it.
    fn at_site(mut self, step: Step, now: u8) -> Option<Side> {
        let (new, listed) = (newcomer(step, now), self.listed().first().copied().cloned());
        let (by, change) = match step {
            Step::Register(index) => {
                (Some(new.clone()), OfflineChange::Register { replaces: self.account.key_of(&name(index)) })
            }
            Step::Revoke(index) => (
                listed,
                OfflineChange::Revoke { client: name(index), key: self.account.key_of(&name(index))? },
            ),
            Step::Block(is_blocked) => {
                let known_ms = self.account.block_time(&id("zed"));
                (Some(listed?), OfflineChange::Block { person: id("zed"), is_blocked, known_ms })
            }
            Step::Erase => return None,
        };
        let offline =
            Offline { at_ms: u64::from(now) * 1000, incarnation: self.account.incarnation(), by, change };
        self.note(step, new);
        self.account.apply_offline(&id("ann"), &offline, now.into()).ok()?;
        self.accepted.push(offline);
        Some(self)
    }
}

fn newcomer(step: Step, key: u8) -> Presented {
    Presented::new(name(if let Step::Register(index) = step { index } else { 0 }), &[key], u64::MAX)
}

fn report(mut account: Account, changes: &[Offline]) -> Account {
    changes.iter().for_each(|change| _ = account.apply_offline(&id("ann"), change, 100));
    account
}

/// The keys of the two names, and whether `zed` is blocked.
fn outcome(account: &Account) -> ([Option<Digest>; 2], bool) {
    ([0, 1].map(|index| account.key_of(&name(index))), account.blocks(b"zed"))
}

fn for_all_partitions(check: impl Fn(&Side, &Side, &[Step], &str)) {
    let mut count = 0;
    for (was_blocked, aboard) in
        [false, true].into_iter().flat_map(|was| sequences(&STEPS).into_iter().map(move |steps| (was, steps)))
    {
        let site = aboard
            .iter()
            .zip(20..)
            .try_fold(Side::new(was_blocked), |site, (step, now)| site.at_site(*step, now));
        let Some(site) = site else { continue };
        // The clocks of the two sides say nothing about the order of their decisions.
        for (ashore, start) in
            sequences(&STEPS).into_iter().flat_map(|steps| [(steps.clone(), 10), (steps, 30)])
        {
            let mut directory = Side::new(was_blocked);
            ashore.iter().zip(start..).for_each(|(step, now)| directory.in_directory(*step, now));
            check(
                &site,
                &directory,
                &ashore,
                &format!("blocked: {was_blocked}, aboard: {aboard:?}, ashore from {start}: {ashore:?}"),
            );
            count += 1;
        }
    }
    assert!(count > 100_000, "only {count} partitions");
}

#[test]
fn of_two_decisions_the_more_restrictive_holds() {
    for_all_partitions(|site, directory, ashore, story| {
        let after = report(directory.account.clone(), &site.accepted);
        assert!(
            !site.revoked.iter().chain(&directory.revoked).any(|device| after.is_current(device)),
            "a revoked device is listed: {story}"
        );
        if ashore.contains(&Step::Erase) {
            return assert_eq!(
                outcome(&after),
                outcome(&directory.account),
                "a deleted account is changed: {story}"
            );
        }
        assert!(
            after.blocks(b"zed") || ![site.blocks, directory.blocks].contains(&Some(true)),
            "a block is lifted: {story}"
        );
        let is_new = |device: &&Presented| **device != directory.devices[0];
        assert!(
            directory.listed().into_iter().filter(is_new).all(|device| after.is_current(device)),
            "the site takes a name: {story}"
        );
    });
}

#[test]
fn a_site_learns_that_the_directory_has_revoked_a_device_first() {
    for_all_partitions(|site, directory, ashore, story| {
        let (phone, ann) = (&directory.devices[0], id("ann"));
        let mut retirements = SiteRetirements::default();
        let preceded = retirements.record(&directory.account, &ann, &site.accepted, 100);
        if site.revoked.contains(phone) && directory.revoked.contains(phone) {
            assert!(preceded.contains(&phone.key), "{story}");
        }
        assert!(!ashore.is_empty() || preceded.is_empty(), "{story}");

        let mut stored = SiteRetirements::decode(&retirements.encode()).unwrap();
        let after = report(directory.account.clone(), &site.accepted);
        assert_eq!(stored.record(&after, &ann, &site.accepted, 101), preceded, "repeated: {story}");
    });
}

#[test]
fn version_1_of_the_retirements_is_read() {
    let sample = [&[1, 1][..], &[7; 16], &[5]].concat();
    let read = SiteRetirements::decode(&sample).unwrap();
    assert!(!read.is_empty());
    assert_eq!(read.encode(), sample);
}

#[test]
fn what_a_site_has_accepted_holds_if_nothing_else_was_changed() {
    for_all_partitions(|site, directory, ashore, story| {
        if ashore.is_empty() {
            assert_eq!(
                outcome(&report(directory.account.clone(), &site.accepted)),
                outcome(&site.account),
                "{story}"
            );
        }
    });
}

#[test]
fn a_report_that_is_repeated_after_any_part_of_it_has_the_same_result() {
    for_all_partitions(|site, directory, _, story| {
        let once = report(directory.account.clone(), &site.accepted);
        for part in 1..=site.accepted.len() {
            let twice = report(report(directory.account.clone(), &site.accepted[..part]), &site.accepted);
            let (again, mut expected) = (outcome(&twice), outcome(&once));
            // Only a listed device lifts a block, and the first report may have retired it.
            let is_retired = |change: &Offline| change.by.as_ref().is_some_and(|by| !once.is_current(by));
            let unblocks =
                |change: &&Offline| matches!(change.change, OfflineChange::Block { is_blocked: false, .. });
            expected.1 |= again.1 && site.accepted.iter().filter(unblocks).any(is_retired);
            assert_eq!(again, expected, "after {part} changes: {story}");
        }
    });
}

//! Random partitions with real clients in them: splits within splits, crashes, lost gateways, slow relays, lost answers. In the end the
//! network heals, and all that was promised must hold. `CONCORDAT_SEED` is the first seed, `CONCORDAT_SEEDS` how many; 1 replays one run.

use std::time::Duration;

use bytes::Bytes;
use mls_client::{Change, Error, EventKind, GroupId, Options};
use tokio::time::sleep;

use crate::{
    branches::story::{finish, heal_and_check, is_fair, story_with},
    support::{Member, QUIET, SITES, Service, id, impatient, seed, simulate_seeds},
};

const NAMES: [&str; 7] = ["ann", "bob", "cy", "dan", "eve", "fay", "gus"];
/// The others are invited in the course of a run, each once: nobody who was removed is invited again.
const FOUNDERS: usize = 4;
const PHASES: u64 = 5;
const STEPS: u64 = 7;
const SEEDS: u64 = 6;
/// Printed by a run in which a branch has lost.
const BRANCH_LOST: &str = "a branch has lost";

struct Run<'a> {
    service: &'a Service,
    group: GroupId,
    members: Vec<Member>,
    /// With KeyPackages that were claimed while there was a quorum.
    guests: Vec<(&'static str, Bytes)>,
    said: u64,
}

fn options() -> Options {
    Options { max_commit_attempts: 8, one_time_key_packages: 6, ..impatient() }
}

impl<'a> Run<'a> {
    async fn new(service: &'a Service) -> Self {
        service.history.lock().early_welcomes = (service.rng.below(2) == 0).then(Default::default);
        let (mut members, group) = story_with(service, &NAMES[..FOUNDERS], options()).await;
        let mut guests = Vec::new();
        for (n, name) in NAMES.into_iter().enumerate().skip(FOUNDERS) {
            members.push(service.open(name, n % SITES, options()));
            members[n].publish_key_packages().await.unwrap();
            guests.push((name, members[0].claim_key_package(&id(name)).await.unwrap()));
        }
        Run { service, group, members, guests, said: 0 }
    }

    fn draw(&self, bound: usize) -> usize {
        self.service.rng.below(bound as u64) as usize
    }

    /// The network is cut in another way, or comes together a little.
    async fn cut(&self) {
        let component = std::array::from_fn(|_| self.draw(SITES) as u8);
        let quorum = (self.draw(3) == 0).then(|| component[self.draw(SITES)]);
        println!("split {component:?}, quorum {quorum:?}");
        self.service.delay_relays(Duration::from_millis(self.draw(300) as u64));
        self.service.split(&component, quorum).await;
    }

    async fn step(&mut self) {
        let known = NAMES.len() - self.guests.len();
        let (at, target, draw) = (self.draw(known), NAMES[self.draw(FOUNDERS)], self.draw(100));
        self.said += 1;
        let text = format!("{} by {}", self.said, NAMES[at]);
        let guest = ((78..84).contains(&draw) && !self.guests.is_empty()).then(|| self.guests.remove(0));
        let (member, group) = (&self.members[at], &self.group);
        member.transport.faults().crash_in = (self.draw(8) == 0).then(|| self.draw(6) as u64);
        member.transport.faults().percent = if draw.is_multiple_of(3) { 12 } else { 0 };
        let act = async {
            match (draw, guest) {
                (0..34, _) => member.send(group, text).await.map(drop),
                (34..58, _) => member.update(group).await.map(drop),
                (58..74, _) => member.sync(group).await.map(drop),
                (74..78, _) => member.remove(group, &[id(target)]).await.map(drop),
                (_, Some((guest, key_package))) => {
                    member.commit(group, Change::new().invite_with(id(guest), key_package)).await.map(drop)
                }
                (84..92, _) => member.join_waiting(QUIET).await.map(drop),
                (92..95, _) => member.resume(group).await,
                _ => member.flush(group).await,
            }
        };
        let outcome = member.transport.unless_crashed(act).await;
        println!(
            "{} at site {} draws {draw} ({target}): {outcome:?}",
            NAMES[at],
            member.transport.site.lock()
        );
        *member.transport.faults() = Default::default();
        match outcome {
            None => self.restart(at),
            Some(Ok(()) | Err(Error::CannotRemoveSelf | Error::Contention { .. })) => {}
            Some(Err(error)) => assert!(is_fair(&error), "{error:?}"),
        }
        if self.draw(3) == 0 {
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// A client starts again from its file, perhaps at another gateway.
    fn restart(&mut self, at: usize) {
        let mut site = *self.members.remove(at).transport.site.lock();
        if self.service.is_lost(site) || self.draw(4) == 0 {
            let alive: Vec<_> = (0..SITES).filter(|site| !self.service.is_lost(*site)).collect();
            site = alive[self.draw(alive.len())];
        }
        self.members.insert(at, self.service.open(NAMES[at], site, options()));
    }

    /// Everything that was cut is whole again, and everybody starts again and finishes what was begun.
    async fn heal(&mut self) {
        (0..NAMES.len()).for_each(|at| self.restart(at));
        let events: Vec<_> = self.members.iter().map(|member| member.events()).collect();
        self.service.world.wire().mend_all();
        // Whoever holds what a lost gateway had brings it before that is evicted.
        for _ in 0..2 {
            sleep(Duration::from_secs(1)).await;
            for member in &self.members {
                finish(member, &self.group).await;
            }
        }
        self.service.evict_lost().await;
        heal_and_check(self.service, &self.group, &self.members).await;
        for (name, mut events) in NAMES.into_iter().zip(events) {
            while let Ok(event) = events.try_recv() {
                let bad = matches!(
                    event.kind,
                    EventKind::MessageUnreadable { .. }
                        | EventKind::Stuck { .. }
                        | EventKind::LogRejected { .. }
                );
                assert!(!bad, "{name}: {event:?}");
            }
        }
    }
}

#[test]
fn whatever_is_cut_comes_together_and_nothing_is_lost() {
    let printed = simulate_seeds(SITES as u64, seed(), SEEDS, async |service| {
        let mut run = Run::new(service).await;
        for _ in 0..PHASES {
            run.cut().await;
            for _ in 0..STEPS {
                run.step().await;
            }
            if run.draw(12) == 0 && service.lost.get().is_none() {
                service.lose(run.draw(SITES));
                println!("lost: {:?}", service.lost);
            }
            if run.draw(4) == 0 {
                run.restart(run.draw(NAMES.len()));
            }
        }
        run.heal().await;
        if service.marks(&run.group).0 > 0 {
            println!("{BRANCH_LOST}");
        }
    });
    // Otherwise the runs would prove little.
    assert!(printed.contains(BRANCH_LOST) || std::env::var_os("CONCORDAT_SEEDS").is_some());
}

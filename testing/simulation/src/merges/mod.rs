//! Random histories of members, roles, devices and posts across partitions, with real apps at two sites and an ordinary gateway.
//!
//! Each history is played in two groups at once. In one of them a key rotation ashore makes the branches lose. `plan` draws the steps,
//! `crew` makes the calls, `ledger` derives from their answers what the group may be, and `check` compares.

mod cast;
mod check;
mod crew;
mod ledger;
mod network;
mod plan;

use std::{collections::BTreeSet, time::Duration};

use anyhow::ensure;
use testbed::wait::until;
use tokio::time::sleep;

use self::{
    cast::{ANN, DeviceId, Place},
    crew::Crew,
    network::Network,
    plan::{Act, Plan, Step},
};
use crate::machine;

/// A step is over when no log has grown and no app has had an event for this time, ...
const QUIET: Duration = Duration::from_secs(2);
/// ... or for this time after a line has returned, when apps wait at random before they repair.
const QUIET_AFTER_HEAL: Duration = Duration::from_secs(12);
const SETTLED_WITHIN: Duration = Duration::from_secs(240);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// More than the day after which a gateway releases an unused group.
const QUIET_DAY: Duration = Duration::from_secs(25 * 3600);
/// From this seed on, a site's branch can win after an earlier one has lost. The lower seeds stay as they are, because tests name them.
const MIXED_FROM_SEED: u64 = 5000;

struct History<'h> {
    network: &'h Network,
    crews: [Crew<'h>; 2],
    /// The places that are connected.
    connected: Vec<Place>,
    rotates_after_each_contact: bool,
}

/// How many steps of a history can be left out.
pub fn steps(seed: u64) -> usize {
    Plan::draw(seed).steps.len()
}

/// Runs a history without the steps that have these numbers, and sums it up. The simulation has begun.
pub async fn run(seed: u64, without: &BTreeSet<usize>) -> anyhow::Result<String> {
    let Plan { cast, steps } = Plan::draw(seed);
    let steps: Vec<_> =
        steps.into_iter().enumerate().filter(|(number, _)| !without.contains(number)).collect();
    // Shown only if something is wrong.
    println!("  {cast}");
    for (number, step) in &steps {
        match step {
            Step::Act(device, act) => println!("  {number}: {} {act:?}", cast.name(*device)),
            step => println!("  {number}: {step:?}"),
        }
    }

    let network = Network::start(seed, &cast.remote).await?;
    let gather = |rotates| Box::pin(Crew::gather(&cast, &network.world, seed, rotates));
    let crews = tokio::try_join!(gather(true), gather(false))?.into();
    let connected = [&[Place::Shore][..], &cast.remote].concat();
    let mut history =
        History { network: &network, crews, connected, rotates_after_each_contact: seed < MIXED_FROM_SEED };
    history.await_registrations().await?;
    for (number, step) in steps {
        tracing::info!("step {number}: {step:?}");
        Box::pin(history.step(step, &number.to_string())).await?;
    }
    for place in &cast.remote {
        Box::pin(history.step(Step::Heal(*place), &format!("after {place:?}"))).await?;
    }
    Box::pin(history.act(ANN, Act::Post, "at the end")).await?;
    history.settle(QUIET_AFTER_HEAL).await?;
    history.judge()
}

impl History<'_> {
    async fn await_registrations(&mut self) -> anyhow::Result<()> {
        let is_registered = |crew: &Crew<'_>, place: Place| {
            let has_member = crew.running_at(place).into_iter().any(|device| crew.shows_member(device));
            !has_member || self.network.is_registered(place, &crew.id)
        };
        let are_registered = || {
            self.crews
                .iter()
                .all(|crew| self.connected.iter().all(|place| is_registered(crew, *place)))
                .then_some(())
        };
        until("the gateways to register", SETTLED_WITHIN, are_registered).await?;
        // Sites copy the accounts of their residents meanwhile.
        self.settle(QUIET_AFTER_HEAL).await
    }

    /// Does nothing if the line is not as the step expects, because an earlier step was left out.
    async fn step(&mut self, step: Step, label: &str) -> anyhow::Result<()> {
        let is_connected = |place| self.connected.contains(&place);
        match step {
            Step::Act(device, act) => self.act(device, act, label).await?,
            Step::Cut(place) if is_connected(place) => self.cut(place).await?,
            Step::CutAfterQuietDay(place) if is_connected(place) => {
                let resting = self.crews[0].running_at(place);
                for device in &resting {
                    self.act(*device, Act::Close, label).await?;
                }
                self.settle(QUIET).await?;
                machine::stand_still(QUIET_DAY);
                // Ann's post arrives once all have connected again.
                self.act(ANN, Act::Post, label).await?;
                self.settle(2 * QUIET_AFTER_HEAL).await?;
                self.cut(place).await?;
                for device in resting {
                    self.act(device, Act::Open(place), label).await?;
                }
            }
            Step::Contact(place, bytes) if !is_connected(place) => {
                self.network.contact(place, bytes).await;
                for crew in &mut self.crews {
                    crew.ledger.leak(place, Place::Shore);
                    crew.ledger.leak(Place::Shore, place);
                    crew.readmitted.extend(crew.evicted.contains(&place).then_some(place));
                }
                self.settle(QUIET_AFTER_HEAL).await?;
                if self.rotates_after_each_contact || bytes % 2 == 0 {
                    self.crews[0].rotate().await?;
                }
            }
            Step::Evict(place) if !is_connected(place) => {
                self.network.evict(place).await?;
                self.crews.iter_mut().for_each(|crew| crew.evicted.push(place));
            }
            Step::Heal(place) if !is_connected(place) => {
                // The place has this post only when its connection is back.
                self.act(ANN, Act::Post, label).await?;
                self.network.mend(place);
                self.connected.push(place);
                self.settle(QUIET_AFTER_HEAL).await?;
                self.crews.iter_mut().for_each(|crew| crew.note_heal(place));
            }
            _ => {}
        }
        self.settle(QUIET).await?;
        if self.crews.iter().any(|crew| !crew.check_statuses(label).is_empty()) {
            // An app that catches up at a disconnected gateway may be waiting for a call to time out.
            self.settle(QUIET_AFTER_HEAL).await?;
            for crew in &mut self.crews {
                crew.faults.extend(crew.check_statuses(label));
            }
        }
        Ok(())
    }

    async fn act(&mut self, device: DeviceId, act: Act, label: &str) -> anyhow::Result<()> {
        let [losing, winning] = self.crews.each_mut().map(|crew| Box::pin(crew.act(device, act, label)));
        tokio::try_join!(losing, winning).map(drop)
    }

    async fn cut(&mut self, place: Place) -> anyhow::Result<()> {
        self.network.cut(place);
        self.connected.retain(|other| *other != place);
        self.crews.iter_mut().for_each(|crew| crew.ledger.cut(place));
        self.crews[0].rotate().await
    }

    /// The logs only tell when to go on. No expectation is taken from them.
    async fn settle(&mut self, quiet: Duration) -> anyhow::Result<()> {
        let (begun, mut last_news, mut ends) = (machine::now(), machine::now(), [Ok(0), Ok(0)]);
        while machine::now() - last_news < quiet {
            ensure!(
                machine::now() - begun < SETTLED_WITHIN,
                "rest: the groups do not come to rest: {ends:?}"
            );
            sleep(LOOK_EVERY).await;
            for crew in &mut self.crews {
                let is_new = |place: &&Place| {
                    !crew.served.contains(place) && self.network.is_registered(**place, &crew.id)
                };
                let new: Vec<_> = self.connected.iter().filter(is_new).copied().collect();
                crew.served.extend(new);
            }
            let before = ends.clone();
            ends = self.crews.each_ref().map(|crew| self.network.agreed_end(&crew.id, &self.connected));
            let has_events = self.crews.each_mut().map(Crew::observe).contains(&true);
            if has_events || ends != before || ends.iter().any(Result::is_err) {
                last_news = machine::now();
            }
        }
        Ok(())
    }

    fn judge(&self) -> anyhow::Result<String> {
        let [losing, winning] = &self.crews;
        let compared = losing.compare(winning)?;
        let mut faults = compared.clone().unwrap_or_default();
        faults.extend(losing.check()?.iter().map(|fault| format!("{fault} (with the rotation)")));
        faults.extend(winning.check()?.iter().map(|fault| format!("{fault} (without the rotation)")));
        ensure!(faults.is_empty(), "\n  {}", faults.join("\n  "));
        Ok(format!(
            "{} decisions, {} posts, {}, trace {:016x}",
            losing.ledger.len(),
            losing.posts.len(),
            if compared.is_some() { "both groups end alike" } else { "not comparable" },
            machine::seen()
        ))
    }
}

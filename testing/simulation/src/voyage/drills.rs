//! Scripted voyages, for moments that drawn incidents hardly ever hit. They end like all others, with the same checks.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use demls::limits::MAX_STATES_PER_GROUP;
use futures::future::join_all;
use group_log::{Content, EntryId, flags, fork::Item};
use mls_client::{Client, GroupView, Place, Status};
use testbed::check::Views;
use tokio::time::sleep;

use super::{
    Kind, Voyage,
    plan::{ANN, CY, DAN, EVE, NAMES, Outage, REX, SHORE, SUE},
};
use crate::world::gateway_party;

pub(super) const TOO_MANY_COMMITS: usize = MAX_STATES_PER_GROUP + 8;
/// More messages than a ratchet keeps the keys of when they are skipped.
const TOO_MANY_MESSAGES: usize = 70;
const BODY_BYTES: usize = 100;
/// Longer than a site waits for the cluster's answer to a commit.
const CUT_OFF: Duration = Duration::from_secs(30);

impl Voyage {
    /// At the end all lines are up.
    pub(super) async fn drill(self: &Arc<Self>) -> anyhow::Result<()> {
        match self.plan.kind {
            Kind::Neighbours => self.neighbours_meet_again().await,
            Kind::Owed => self.unaware_member_sends().await,
            Kind::Forged => self.resend_is_forged().await,
            Kind::Rejoin => self.line_fails_during_a_rejoin().await,
            Kind::States => self.states_reach_their_bound().await,
            Kind::Newcomers => Box::pin(self.newcomers_come_aboard()).await,
            other => bail!("{other:?} is no drill"),
        }
    }

    /// Cy's next messages reach Dan's gateway before that has asked for the ones it has missed.
    async fn neighbours_meet_again(&self) -> anyhow::Result<()> {
        let [a, b] = [CY, DAN].map(|member| gateway_party(self.members[member].gateway()));
        let wire = self.world.wire();
        self.cut(0, Outage::Reset);
        wire.cut(a, b);
        wire.cut(b, a);
        sleep(Duration::from_secs(1)).await;
        self.says(CY, TOO_MANY_MESSAGES).await?;
        wire.mend_all();
        // Each gateway has a link of its own, and the seed decides which one is back first.
        for _ in 0..30 {
            self.says(CY, 1).await?;
            sleep(Duration::from_millis(50)).await;
        }
        self.says(DAN, 1).await?;
        self.mend(0, Outage::Reset);
        Ok(())
    }

    /// Eve's removal of Rex loses against a commit ashore, and no client runs to make it again. Only Dan's gateway knows that it is owed.
    async fn unaware_member_sends(&self) -> anyhow::Result<()> {
        self.cut(1, Outage::Reset);
        self.remove(EVE, &self.running(EVE)?, REX).await?;
        self.running(ANN)?.update(&self.group).await?;
        let epoch = self.running(ANN)?.group(&self.group)?.epoch;
        let is_behind = |dan: Client| dan.group(&self.group).is_ok_and(|view| view.epoch < epoch);
        self.until("the commit ashore", || {
            self.running(DAN).is_ok_and(is_behind).then(|| "dan lacks it".into())
        })
        .await?;
        join_all((0..NAMES.len()).map(|member| self.kill(member))).await;
        let dan = self.connect(DAN)?;
        dan.sync(&self.group).await?;
        // Before its first message a client asks who has to be removed.
        self.say(DAN, &dan, BODY_BYTES).await;
        // Every gateway checks for owed removals at the head of the log. Only a site does on a branch, too.
        self.cut(0, Outage::Reset);
        dan.update(&self.group).await?;

        self.mend(1, Outage::Reset);
        self.until("the removal to be owed", || (!self.is_owed_at(SHORE)).then(|| "it is not".into()))
            .await?;
        // The line of his site is up for long enough to bring that news, and not the verdict on his branch.
        self.mend(0, Outage::Reset);
        self.at_once_when("dan's gateway knows of it", || self.is_owed_at(self.members[DAN].gateway()))
            .await?;
        self.cut(0, Outage::Reset);
        self.say(DAN, &dan, BODY_BYTES).await;
        let has_rex = dan.group(&self.group)?.members.iter().any(|member| member == NAMES[REX].as_bytes());
        ensure!(
            !(has_rex && self.record.lock().is_last_accepted()),
            "a site has accepted a message that rex can read, while his removal is owed"
        );
        self.mend(0, Outage::Reset);
        Ok(())
    }

    /// Members ashore get Rex's message first. If they took Cy's for a copy of it, they would never show hers.
    async fn resend_is_forged(self: &Arc<Self>) -> anyhow::Result<()> {
        self.cut(0, Outage::Reset);
        self.says(CY, 1).await?;
        let said = self.running(CY)?.page(&self.group, None, 1)?.pop();
        let Some(Place::Branch { entry }) = said.map(|message| message.place) else {
            bail!("cy's message is on no branch")
        };
        self.kill(REX).await;
        let rex = self.connect(REX)?;
        let (_, body) = self.note_message(REX, &rex, None, BODY_BYTES);
        rex.queue(&self.group, body, false)?;
        drop(rex);
        claim_to_resend(NAMES[REX], &entry)?;
        self.open(REX).await?;
        let is_claim = |item: &Item| matches!(item, Item::Content(Content::Application { message }) if flags::first_entry(message) == Some(entry));
        let is_recorded = || self.log().is_ok_and(|log| log.iter().any(|entry| is_claim(&entry.item)));
        self.until("rex's claim", || (!is_recorded()).then(|| "the log lacks it".into())).await?;
        self.mend(0, Outage::Reset);
        Ok(())
    }

    /// A commit ashore takes the place of Sue's. Nobody there could then read what Cy says behind an external commit on a branch.
    async fn line_fails_during_a_rejoin(&self) -> anyhow::Result<()> {
        let sue = self.running(SUE)?;
        self.record.lock().rejoined.insert(SUE);
        let rejoin = async {
            let rejoined = sue.rejoin(&self.group).await;
            tracing::info!(?rejoined, "sue has asked to rejoin");
        };
        let trouble = async {
            let is_joining = |view: GroupView| view.status != Status::Active || view.commit_pending;
            self.at_once_when("sue makes an external commit", || {
                sue.group(&self.group).is_ok_and(is_joining)
            })
            .await?;
            self.cut(0, Outage::Reset);
            self.running(ANN)?.update(&self.group).await?;
            sleep(CUT_OFF).await;
            self.says(CY, 3).await?;
            self.mend(0, Outage::Reset);
            Ok(())
        };
        tokio::join!(rejoin, trouble).1
    }

    /// Ann has to go on past the bound, still read what Cy has said in the oldest state, and then get rid of the states.
    async fn states_reach_their_bound(&self) -> anyhow::Result<()> {
        self.cut(0, Outage::Reset);
        self.says(CY, 3).await?;
        join_all((0..NAMES.len()).filter(|member| *member != ANN).map(|member| self.kill(member))).await;
        let ann = self.running(ANN)?;
        for number in 1..=TOO_MANY_COMMITS {
            ann.update(&self.group).await.with_context(|| format!("commit {number} of ann"))?;
        }
        let kept = ann.group(&self.group)?.retained_states;
        ensure!(
            kept + 1 >= MAX_STATES_PER_GROUP,
            "ann keeps only {kept} states, so the voyage shows nothing"
        );
        self.mend(0, Outage::Reset);
        self.until("the shore to read what was accepted", || self.unread_ashore()).await?;
        let kept = || Some(Views::of([&ann], &self.group)).filter(|views| !views.retain_nothing());
        self.until("ann to delete her states", || kept().map(|views| views.to_string())).await
    }

    /// Waits for a moment that is over within a round trip of the line.
    async fn at_once_when(&self, what: &str, is_so: impl Fn() -> bool) -> anyhow::Result<()> {
        let begun = self.calendar.now();
        while !is_so() {
            ensure!(self.calendar.now() - begun < CUT_OFF, "waited {CUT_OFF:?} until {what}");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    fn running(&self, member: usize) -> anyhow::Result<Client> {
        self.members[member].client().with_context(|| format!("{} does not run", NAMES[member]))
    }

    async fn says(&self, member: usize, messages: usize) -> anyhow::Result<()> {
        let client = self.running(member)?;
        for _ in 0..messages {
            self.say(member, &client, BODY_BYTES).await;
        }
        Ok(())
    }
}

/// Changes the outbox in a closed state file, since the client has no call that makes a false claim.
fn claim_to_resend(state_file: &str, entry: &EntryId) -> anyhow::Result<()> {
    let hex: String = entry.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    let change = "UPDATE outbox SET item = CAST(json_set(CAST(item AS TEXT), '$.first_entry', ?1) AS BLOB)";
    let changed = rusqlite::Connection::open(state_file)?.execute(change, [hex])?;
    ensure!(changed == 1, "the outbox has {changed} items");
    Ok(())
}

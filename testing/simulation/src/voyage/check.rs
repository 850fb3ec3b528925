//! The invariants of a voyage, and the record of what happened that they are checked against.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use group_log::fork::{ForkState, ForkView, GatewayId, Item, LogEntry, Mark};
use mls_client::{Client, Error, Status, StoredMessage};
use mls_gateway::store::GroupRows;
use ordering_service::storage::ShardReader;
use testbed::check::{
    Views,
    conversation::{Conversation, Order, Shown, history},
};
use tokio::time::sleep;

use super::{
    Kind, Voyage,
    costs::MESSAGE_BYTES,
    crew::ACCEPTED_WITHIN,
    plan::{ANN, NAMES, REX, SHORE},
};
use crate::{machine, rules::is_stable, wire::Traffic};

/// Members settle within this time, plus what the lines need for the bytes and for so many round trips.
const SETTLED_WITHIN: Duration = Duration::from_secs(90);
const ROUND_TRIPS: u32 = 60;
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What has happened so far.
#[derive(Default)]
pub(super) struct Record {
    pub conversation: Conversation,
    /// In the order of the conversation.
    pub messages: Vec<Message>,
    /// Removals that have begun, by the member to be removed.
    pub removers: BTreeMap<usize, usize>,
    /// Members whose removal was accepted.
    pub removed: BTreeSet<usize>,
    /// Pairs of a member and another one that it has seen removed.
    seen_removed: BTreeSet<(usize, usize)>,
    /// Members that have changed sides.
    pub moved: BTreeSet<usize>,
    /// Members that have rejoined by an external commit, and skipped what was sent meanwhile.
    pub rejoined: BTreeSet<usize>,
    /// A name of the group was accepted.
    pub is_named: bool,
    /// Until when each gateway may be out of its clients' reach.
    disturbed: BTreeMap<u64, Duration>,
    /// Each time that a site's connections may have been broken: the site, and what was on its line just before and may be repeated.
    pub interruptions: Vec<(usize, Traffic)>,
    /// What each line had carried at the departure.
    pub in_port: Vec<Traffic>,
    /// Messages that a site did not accept in time, without an excuse.
    waited: Vec<String>,
    /// A site has refused a message because its backlog is full.
    pub was_full: bool,
}

pub(super) struct Message {
    sender: usize,
    pub site: Option<usize>,
    is_accepted: bool,
    /// Members whose removal the sender or its gateway knew of when it was sent.
    hidden_from: Vec<usize>,
    /// [`Voyage::work`] just before it was sent.
    pub work: Vec<u64>,
}

impl Record {
    pub(super) fn disturb(&mut self, gateway: u64, until: Duration) {
        let disturbed = self.disturbed.entry(gateway).or_default();
        *disturbed = until.max(*disturbed);
    }

    pub(super) fn accept(&mut self, number: usize) {
        self.messages[number].is_accepted = true;
    }

    pub(super) fn is_last_accepted(&self) -> bool {
        self.messages.last().is_some_and(|message| message.is_accepted)
    }
}

/// A body begins with the number of its message.
fn number_of(body: &[u8]) -> Option<usize> {
    std::str::from_utf8(body.split(|byte| *byte == b' ').next()?).ok()?.parse().ok()
}

fn numbers(history: &[Shown]) -> BTreeSet<usize> {
    history.iter().filter_map(|shown| number_of(&shown.body)).collect()
}

/// While the voyage lasts.
impl Voyage {
    /// Records a message that is about to be sent, and returns its number and its body.
    pub(super) fn note_message(
        &self,
        sender: usize,
        client: &Client,
        question: Option<&StoredMessage>,
        bytes: usize,
    ) -> (usize, Vec<u8>) {
        let is_owed = self.is_owed_at(self.members[sender].gateway());
        let record = &mut *self.record.lock();
        let view = (!record.removers.is_empty()).then(|| client.group(&self.group).ok()).flatten();
        for view in view.iter().filter(|view| view.status == Status::Active) {
            let is_gone =
                |other: &&usize| !view.members.iter().any(|member| member == NAMES[**other].as_bytes());
            record.seen_removed.extend(record.removers.keys().filter(is_gone).map(|other| (sender, *other)));
        }
        // Only this removal is made on a branch, so only it can be owed.
        let is_known =
            |other: &usize| record.seen_removed.contains(&(sender, *other)) || (*other == REX && is_owed);
        let hidden_from =
            record.removers.keys().copied().filter(|other| *other != sender).filter(is_known).collect();

        let number = record.messages.len();
        let mut body = format!("{number} ").into_bytes();
        body.resize(bytes.max(body.len()), b'.');
        record.conversation.say(NAMES[sender].as_bytes(), body.clone(), BTreeSet::new());
        record.conversation.said[number].answers = question.and_then(|question| number_of(&question.body));
        let (site, work) = (self.site_of(sender), self.work());
        record.messages.push(Message { sender, site, is_accepted: false, hidden_from, work });
        (number, body)
    }

    /// Whether a message of this member may wait or be refused now.
    pub(super) fn excuse(&self, member: usize, client: &Client) -> bool {
        let Some(site) = self.site_of(member) else { return true };
        let gateway = self.members[member].gateway();
        let is_owed = self.is_owed_at(gateway);
        let is_back = *self.lines[site].outages.lock() == 0;
        let record = self.record.lock();
        let is_removing = |(other, by): (&usize, &usize)| {
            let Ok(view) = client.group(&self.group) else { return true };
            let is_there = view.members.iter().any(|member| member == NAMES[*other].as_bytes());
            *other == member
                || (is_there
                    && (*by == member || record.seen_removed.contains(&(member, *other)) || view.repairing))
        };
        is_owed
            || record.removers.iter().any(is_removing)
            || record.disturbed.get(&gateway).is_some_and(|until| self.calendar.now() < *until)
            // It may have come with a newer state than the site has.
            || record.moved.contains(&member)
            || (self.plan.kind.evicts() && is_back)
            // What a full backlog has refused is sent first.
            || (record.was_full && client.waiting(&self.group).is_ok_and(|waiting| !waiting.is_empty()))
    }

    pub(super) fn note_interruption(&self, sites: impl IntoIterator<Item = usize>) {
        let recent = |site: usize| (site, self.world.wire().recent_traffic(self.lines[site].id));
        self.record.lock().interruptions.extend(sites.into_iter().map(recent));
    }

    pub(super) fn note_slow(&self, number: usize, begun: Duration) {
        self.note_wait(
            number,
            &format!("was sent after {begun:.1?}, and not accepted within {ACCEPTED_WITHIN:?}"),
        );
    }

    pub(super) fn note_refused(&self, number: usize, error: &Error) {
        self.note_wait(number, &format!("was refused after {:.1?}: {error}", self.calendar.now()));
    }

    fn note_wait(&self, number: usize, what: &str) {
        let mut record = self.record.lock();
        let fault = format!("message {number} of {} {what}", NAMES[record.messages[number].sender]);
        tracing::warn!("{fault}");
        record.waited.push(fault);
    }

    /// Whether a gateway's copy of the log says that a removal is owed.
    pub(super) fn is_owed_at(&self, gateway: u64) -> bool {
        let fork =
            self.world.store(gateway).and_then(|store| GroupRows::new(store, self.group.clone()).fork().ok());
        fork.is_some_and(|fork| !fork.owed.is_empty())
    }

    fn shard(&self) -> Option<ShardReader> {
        Some(self.world.node(self.world.leader(1)?)?.shard(1).ok()?.reader().clone())
    }

    fn fork_state(&self) -> Option<ForkState> {
        self.shard()?.fork_state(self.group.as_bytes()).ok()
    }

    fn gateway_id(&self, number: u64) -> Option<GatewayId> {
        Some(self.world.store(number)?.gateway_id())
    }

    /// A gateway with members that the group does not wait for yet.
    pub(super) fn unregistered(&self) -> Option<String> {
        let registered = self.fork_state().unwrap_or_default().gateways;
        let is_missing =
            |number: &u64| self.gateway_id(*number).is_none_or(|id| !registered.contains_key(&id));
        self.plan
            .berths
            .into_iter()
            .find(is_missing)
            .map(|number| format!("gateway {number} is not registered"))
    }

    /// The sites that were away for too long are evicted.
    pub(super) fn check_eviction(&self) -> anyhow::Result<()> {
        let registered = self.fork_state().unwrap_or_default().gateways;
        for number in SHORE + 1..=self.plan.gateways() {
            let is_registered = self.gateway_id(number).is_some_and(|id| registered.contains_key(&id));
            ensure!(!is_registered, "gateway {number} is not evicted");
        }
        Ok(())
    }
}

/// At the end.
impl Voyage {
    /// Waits until `lacking` names nothing any more, for as long as the lines can justify.
    pub(super) async fn until(&self, what: &str, lacking: impl Fn() -> Option<String>) -> anyhow::Result<()> {
        let bytes =
            self.record.lock().conversation.said.iter().map(|said| said.body.len() + MESSAGE_BYTES).sum();
        let lines = self
            .plan
            .sites
            .iter()
            .map(|site| 3 * site.line.takes(bytes) + ROUND_TRIPS * site.line.round_trip);
        let (begun, limit) = (machine::now(), SETTLED_WITHIN + lines.sum::<Duration>());
        while let Some(lacks) = lacking() {
            ensure!(machine::now() - begun < limit, "waited {limit:.0?} for {what}: {lacks}");
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Accepted messages that the member ashore does not show.
    pub(super) fn unread_ashore(&self) -> Option<String> {
        let read = self.members[ANN].client().and_then(|client| history(&client, &self.group).ok());
        let (read, record) = (numbers(&read.unwrap_or_default()), self.record.lock());
        let accepted = (0..record.messages.len()).filter(|number| record.messages[*number].is_accepted);
        let unread: Vec<_> = accepted.filter(|number| !read.contains(number)).collect();
        (!unread.is_empty()).then(|| format!("{} has not read {unread:?}", NAMES[ANN]))
    }

    /// Messages of members that have not arrived ashore after an eviction. A resend has the place of its original, so no client shows
    /// that it is still in a site's backlog.
    pub(super) fn unresent(&self) -> Option<String> {
        let ann = self.members[ANN].client().filter(|_| self.plan.kind.evicts())?;
        let members = ann.group(&self.group).map(|view| view.members).unwrap_or_default();
        let (read, record) = (numbers(&history(&ann, &self.group).unwrap_or_default()), self.record.lock());
        let is_due = |number: &usize| members.contains(&record.conversation.said[*number].sender);
        let unread: Vec<_> =
            (0..record.messages.len()).filter(|number| is_due(number) && !read.contains(number)).collect();
        (!unread.is_empty()).then(|| format!("{} has not read {unread:?}", NAMES[ANN]))
    }

    /// `None` if the running members are in one state, have nothing left to do, and keep no other state.
    pub(super) fn unsettled(&self) -> Option<String> {
        let clients = self.clients();
        let views = Views::of(&clients, &self.group);
        let is_closed = |name: &Vec<u8>| !clients.iter().any(|client| client.id().as_bytes() == name);
        let agree = views.0.iter().all(|(_, view)| {
            let is_done = view.outbox == 0 && !view.commit_pending && !view.provisional && !view.repairing;
            is_done
                && views.first().is_some_and(|first| (view.seq, view.state_id) == (first.seq, first.state_id))
        });
        let running: BTreeSet<_> = views.members().into_iter().filter(|name| !is_closed(name)).collect();
        let is_settled = agree
            && views.0.iter().map(|(name, _)| name.clone()).collect::<BTreeSet<_>>() == running
            && views.retain_nothing()
            && is_stable(&self.world)
            && self.is_drained();
        (!is_settled).then(|| format!("{views}\n  {:?}", self.fork_state()))
    }

    /// No member shows a message that the log has not decided.
    fn is_drained(&self) -> bool {
        let is_decided = |message: &StoredMessage| !matches!(message.place, mls_client::Place::Branch { .. });
        let is_member =
            |client: &&Client| client.group(&self.group).is_ok_and(|view| view.status == Status::Active);
        self.clients().iter().filter(is_member).all(|client| {
            client.messages(&self.group, 0, usize::MAX).is_ok_and(|all| all.iter().all(is_decided))
        })
    }

    /// Checks every invariant. Returns how many messages were sent, and the last epoch.
    pub(super) fn check(&self) -> anyhow::Result<(usize, u64)> {
        let clients = self.clients();
        let views = Views::of(&clients, &self.group);
        let epoch = views.first().context("the group has no members")?.epoch;
        let mut results =
            vec![self.check_log(), self.check_waits(), self.check_traffic(epoch), self.check_work()];
        // That drill ends with one client.
        if self.plan.kind != Kind::States {
            results.extend([
                self.check_conversation(&clients, &views.members()),
                self.check_removals(&clients, &views.members()),
                self.check_name(&clients, &views.members()),
            ]);
        }
        let faults: Vec<_> = results
            .iter()
            .filter_map(|result| result.as_ref().err())
            .map(|error| format!("{error:#}"))
            .collect();
        ensure!(faults.is_empty(), "{}", faults.join("\n"));
        Ok((self.record.lock().messages.len(), epoch))
    }

    /// Every member shows every accepted message once, and all show one order and the same ids.
    fn check_conversation(&self, clients: &[Client], members: &BTreeSet<Vec<u8>>) -> anyhow::Result<()> {
        let shown = numbers(&history(&clients[ANN], &self.group)?);
        let record = &mut *self.record.lock();
        let mut readers = members.clone();
        readers.retain(|name| !record.rejoined.iter().any(|member| NAMES[*member].as_bytes() == name));
        for (number, (said, message)) in record.conversation.said.iter_mut().zip(&record.messages).enumerate()
        {
            // What got no answer stays in its sender's outbox. After an eviction only the sender can bring a message back.
            let is_due = match members.contains(&said.sender) {
                true => message.is_accepted || self.plan.kind != Kind::Backlog,
                false => message.is_accepted && !self.plan.kind.evicts(),
            };
            if is_due || shown.contains(&number) {
                said.entitled = readers.clone();
            }
        }
        let verdict = record.conversation.check_clients(clients, &self.group, Order::Causal);
        ensure!(verdict.holds(), "{verdict}");
        // A removed member may not read the entries that decide where its last messages stand.
        let remaining = clients.iter().filter(|client| members.contains(client.id().as_bytes()));
        let verdict = record.conversation.check_clients(remaining, &self.group, Order::Same);
        ensure!(verdict.holds(), "{verdict}");
        Ok(())
    }

    /// Accepted removals hold, and removed members have read nothing that was sent by somebody who knew.
    fn check_removals(&self, clients: &[Client], members: &BTreeSet<Vec<u8>>) -> anyhow::Result<()> {
        let record = self.record.lock();
        for (member, name) in NAMES.into_iter().enumerate() {
            let is_member = members.contains(name.as_bytes());
            ensure!(!is_member || !record.removed.contains(&member), "{name} was removed, and is a member");
            ensure!(
                is_member || record.removers.contains_key(&member),
                "{name} was not removed, and is no member"
            );
            let read = numbers(&history(&clients[member], &self.group)?);
            let leaked: Vec<_> = read
                .iter()
                .filter(|number| record.messages[**number].hidden_from.contains(&member))
                .collect();
            ensure!(
                leaked.is_empty(),
                "{name} has read {leaked:?}, which were sent after the removal was known"
            );
        }
        Ok(())
    }

    fn check_name(&self, clients: &[Client], members: &BTreeSet<Vec<u8>>) -> anyhow::Result<()> {
        let members = clients.iter().filter(|client| members.contains(client.id().as_bytes()));
        let names =
            members.map(|client| client.shared_name(&self.group)).collect::<Result<BTreeSet<_>, _>>()?;
        ensure!(names.len() == 1, "the group has several names: {names:?}");
        ensure!(!self.record.lock().is_named || !names.contains(&None), "the group has lost its name");
        Ok(())
    }

    pub(super) fn log(&self) -> anyhow::Result<Vec<LogEntry>> {
        let entries = self.shard().context("no node leads")?.entries(
            self.group.as_bytes(),
            0,
            usize::MAX,
            usize::MAX,
        )?;
        Ok(entries.into_iter().map(LogEntry::try_from).collect::<Result<_, _>>()?)
    }

    /// Entries are late if and only if the sites were evicted.
    fn check_log(&self) -> anyhow::Result<()> {
        let log = self.log()?;
        match (
            log.iter().find(|entry| matches!(entry.item, Item::Mark(Mark::Late { .. }))),
            self.plan.kind.evicts(),
        ) {
            (Some(entry), false) => {
                bail!("entry {} of the log is `Late`, within the lease and all bounds", entry.seq)
            }
            (None, true) => bail!("nothing is `Late` after an eviction, so the voyage shows nothing"),
            _ => Ok(()),
        }
    }

    fn check_waits(&self) -> anyhow::Result<()> {
        let record = self.record.lock();
        ensure!(record.waited.is_empty(), "talk has waited at a site: {}", record.waited.join("; "));
        ensure!(
            record.was_full == (self.plan.kind == Kind::Backlog),
            "a full backlog was refused: {}",
            record.was_full
        );
        Ok(())
    }
}

//! Reports a group's queue to the cluster: in the order of arrival, one part at a time, and each part until it is answered.
//!
//! A site reports its handshakes apart from that, and at once. So a removal does not wait behind a month of messages, and the cluster decides
//! about a branch before its messages come.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use concordat_proto::{
    convert::GroupCommand,
    ordering::v1::{self as wire, command},
};
use group_log::{
    EntryKind,
    account_records::lists_entry,
    fork::{BranchEntry, Command, EarlierCommits, Mode, Report, ReportPart},
    limits::MAX_REPORT_BYTES,
    merge::AuthorDevice,
};
use prost::Message;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    fitting::{FRAMING_BYTES, divide},
    group::{Core, Group},
    reporting::unexpected,
    status::Status,
};
use crate::{
    cluster::{Final, Uplink},
    directory::Directory,
    error::GatewayError,
    limits::{COMMAND_BYTES_MAX, PART_BYTES_MIN, PART_TIME, REPORT_PAUSE},
    metrics,
    paths::Paths,
    store::{Seat, StoreError},
};

/// Runs for as long as the group is held.
pub(super) async fn drain(
    group: Arc<Group>,
    paths: Arc<Paths>,
    status: Arc<Status>,
    directory: Option<Arc<Directory>>,
) {
    let lane = |is_for_handshakes| Lane {
        group: &group,
        paths: &paths,
        status: &status,
        directory: directory.as_deref(),
        is_for_handshakes,
        waiting: None,
    };
    if group.is_site() {
        tokio::join!(lane(true).run(), lane(false).run());
    } else {
        lane(false).run().await;
    }
}

struct Lane<'a> {
    group: &'a Arc<Group>,
    directory: Option<&'a Directory>,
    paths: &'a Paths,
    status: &'a Status,
    is_for_handshakes: bool,
    /// While a neighbour is expected to report: the oldest entry of the queue, and since when it has been that.
    waiting: Option<(u64, Instant)>,
}

enum Step {
    /// A part was answered.
    Sent,
    /// Nothing is to be sent before something changes, or before this time.
    Idle(Option<Instant>),
}

impl Lane<'_> {
    async fn run(mut self) {
        let (group, paths) = (self.group, self.paths);
        let (mut direct, mut reach, mut modes) =
            (paths.direct_changes(), paths.relay.changes(), group.modes());
        loop {
            let wake = group.wake.notified();
            direct.borrow_and_update();
            reach.borrow_and_update();
            let is_up = *modes.borrow_and_update() != Mode::Forked && paths.reaches_quorum(group.shard);
            let step = match (is_up, self.is_for_handshakes) {
                (false, _) => {
                    self.waiting = None;
                    Ok(Step::Idle(None))
                }
                (true, true) => self.report_handshakes().await,
                (true, false) => self.report_in_order().await,
            };
            let until = match step {
                Ok(Step::Sent) => continue,
                Ok(Step::Idle(until)) => until,
                Err(error) => {
                    tracing::debug!(%error, "a report has failed");
                    let is_costly = group.is_site() && matches!(error, GatewayError::Refused(_));
                    sleep(if is_costly { PART_TIME } else { REPORT_PAUSE }).await;
                    continue;
                }
            };
            tokio::select! {
                () = wake => {}
                changed = direct.changed() => if changed.is_err() { return },
                changed = reach.changed() => if changed.is_err() { return },
                _ = modes.changed() => {}
                () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {}
            }
        }
    }

    /// The line, if this is a site that reaches the quorum by itself.
    fn uplink(&self) -> Option<&Uplink> {
        self.paths.cluster.uplink().filter(|_| self.paths.is_direct(self.group.shard))
    }

    fn part_bytes(&self) -> usize {
        match self.uplink() {
            Some(uplink) => uplink.outbound.window(),
            None if self.group.is_site() => PART_BYTES_MIN,
            None => MAX_REPORT_BYTES,
        }
    }

    /// Sends the next handshakes; or an empty report if the cluster may be waiting for one.
    async fn report_handshakes(&self) -> Result<Step, GatewayError> {
        let (mut part, mut next, mut is_all) = (ReportPart::new(self.part_bytes()), None, true);
        {
            let core = self.group.core.lock().await;
            let Some((first, _)) = core.backlog.unsent_handshakes().next() else {
                drop(core);
                return self.report_nothing().await;
            };
            let mut earlier = EarlierCommits::default();
            for (&arrival, id) in &core.backlog.handshakes {
                let entry = core
                    .tree
                    .get(id)
                    .ok_or_else(|| StoreError::damaged("the branches", "a handshake is missing"))?;
                if entry.is_commit() {
                    earlier.push(entry.parent, id.as_state());
                }
                if arrival < first {
                    continue;
                }
                // A proposal to leave must not overtake its author's earlier changes, which would then be refused.
                if !entry.is_commit() && earlier.hold_back(&entry.parent) {
                    break;
                }
                is_all = part.push(&self.group.rows, entry)?;
                if !is_all {
                    break;
                }
                next = Some(arrival + 1);
            }
        }
        let Some(next) = next else { return self.report_nothing().await };
        let (bytes, commands) = (part.bytes(), self.judged_commands(part.into_entries(), is_all).await?);
        let turn = self.uplink().map(|uplink| uplink.outbound.out_of_turn());
        self.send_all(&commands).await?;
        if let Some(turn) = turn {
            turn.answered(bytes);
        }
        self.group.core.lock().await.backlog.handshakes_sent = next;
        self.group.wake.notify_waiters();
        Ok(Step::Sent)
    }

    /// Tells the cluster not to wait for this gateway, once after every partition.
    async fn report_nothing(&self) -> Result<Step, GatewayError> {
        let mut core = self.group.core.lock().await;
        if core.promise.seat == Seat::Out || std::mem::replace(&mut core.reported, true) {
            return Ok(Step::Idle(None));
        }
        drop(core);
        let sent = self.send(&self.command(Vec::new(), true)).await;
        if sent.is_err() {
            self.group.core.lock().await.reported = false;
        }
        sent.map(|()| Step::Sent)
    }

    /// Sends the next part of the queue.
    async fn report_in_order(&mut self) -> Result<Step, GatewayError> {
        let group = self.group;
        let (unsent, front, bytes) = {
            let backlog = &group.core.lock().await.backlog;
            (backlog.unsent(), backlog.front, backlog.bytes as usize)
        };
        let Some(from) = unsent else {
            self.waiting = None;
            return if group.is_site() { Ok(Step::Idle(None)) } else { self.report_nothing().await };
        };
        if let Some(until) = self.wait_for_neighbour(front) {
            return Ok(Step::Idle(Some(until)));
        }
        let turn = match self.uplink() {
            Some(uplink) => Some(uplink.outbound.turn(bytes).await),
            None => None,
        };
        let (max_bytes, built) = (self.part_bytes(), self.next_part(from).await);
        let (part, next, is_all) = match built {
            Ok((part, next, is_all)) if next > from => (part, next, is_all),
            // The front waits for a handshake: one in the site's other lane, or one that the cluster has to decide.
            nothing => {
                turn.into_iter().for_each(|turn| turn.unused());
                nothing?;
                return if group.is_site() { Ok(Step::Idle(None)) } else { self.report_nothing().await };
            }
        };
        let bytes = part.bytes();
        let commands = self.judged_commands(part.into_entries(), is_all).await?;
        match turn {
            Some(turn) if bytes == 0 => turn.unused(),
            None if bytes == 0 => {}
            Some(turn) if bytes > max_bytes + PART_BYTES_MIN => {
                turn.unused();
                for command in &commands {
                    self.paths.cluster.router.stage(self.group.shard, command).await?;
                    self.send(command).await?;
                }
            }
            turn => {
                self.send_all(&commands).await?;
                turn.into_iter().for_each(|turn| turn.answered(bytes));
            }
        }
        let mut core = group.core.lock().await;
        if !core.gone {
            group.rows.set_sent(next)?;
        }
        core.backlog.sent = next;
        drop(core);
        group.wake.notify_waiters();
        Ok(Step::Sent)
    }

    /// The part that begins at the arrival number `from`, where the next one begins, and whether the cluster need not wait for more.
    async fn next_part(&self, from: u64) -> Result<(ReportPart, u64, bool), StoreError> {
        let (group, mut part) = (self.group, ReportPart::new(self.part_bytes()));
        let (from, end, is_site_complete, commits) = {
            let Core { backlog, tree, .. } = &*group.core.lock().await;
            let from = from.max(backlog.front);
            // A site's message waits until the log has the handshakes before it. In a collection, a later one could overtake it.
            let undecided = backlog.handshakes.range(from..).next().filter(|_| group.is_site());
            let end = undecided.map_or(backlog.next, |(arrival, _)| *arrival);
            let commits =
                backlog.handshakes.iter().filter(|_| !group.is_site()).filter_map(|(arrival, id)| {
                    tree.get(id)
                        .filter(|entry| entry.is_commit())
                        .map(|commit| (*arrival, commit.parent, id.as_state()))
                });
            // Messages do not change which branch wins.
            (
                from,
                end,
                group.is_site().then(|| backlog.unsent_handshakes().next().is_none()),
                Vec::from_iter(commits),
            )
        };
        let (mut commits, mut earlier) = (commits.into_iter().peekable(), EarlierCommits::default());
        for queued in group.rows.queue(from) {
            let queued = queued?;
            if queued.arrival >= end {
                break;
            }
            while let Some((_, parent, state)) = commits.next_if(|(arrival, ..)| *arrival < queued.arrival) {
                earlier.push(parent, state);
            }
            if !queued.entry.is_commit() && earlier.hold_back(&queued.entry.parent) {
                // So do the handshakes behind it, or a ban could overtake it. The cluster has to decide without them.
                return Ok((part, queued.arrival, true));
            }
            if !part.push(&group.rows, &queued.entry)? {
                return Ok((part, queued.arrival, is_site_complete.unwrap_or(false)));
            }
        }
        Ok((part, end, is_site_complete.unwrap_or(true)))
    }

    /// Of the gateways of a site only one sends a message over the line. Returns until when another one is waited for.
    fn wait_for_neighbour(&mut self, front: u64) -> Option<Instant> {
        let wait = self.paths.relay.wait_for_reporter(self.group, self.paths.is_direct(self.group.shard))?;
        let now = Instant::now();
        let since = match self.waiting {
            // Once it has taken over, this gateway goes on until it has sent everything.
            Some((u64::MAX, _)) => return None,
            Some((oldest, since)) if oldest == front => since,
            _ => now,
        };
        let is_waiting = now < since + wait;
        self.waiting = Some((if is_waiting { front } else { u64::MAX }, since));
        is_waiting.then_some(since + wait)
    }

    /// The reports of a part, whose handshakes say what they change about the membership. There are several if that does not fit into one.
    async fn judged_commands(
        &self,
        entries: Vec<BranchEntry>,
        complete: bool,
    ) -> Result<Vec<wire::Command>, GatewayError> {
        let (mut judged, mut devices, mut lists) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        let mut confirmed = BTreeMap::new();
        for entry in entries {
            let mut facts = self.group.reported_facts(self.directory, &entry).await?;
            let sender = (entry.content.kind() == EntryKind::Application)
                .then(|| (entry.author.clone(), entry.parent));
            let mut device = match devices.get(&sender).filter(|_| sender.is_some()) {
                Some(device) => *device,
                None => self.group.author_device(self.directory, &entry).await?,
            };
            devices.insert(sender, device);
            if let (AuthorDevice::Retired, Some(directory)) = (device, self.directory) {
                let list = match lists.entry(entry.author.person()) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(directory.signed_out_entries(&entry.author).await?),
                };
                if lists_entry(list, &entry.id()) {
                    device = AuthorDevice::RetiredAfterwards;
                }
            }
            if let (AuthorDevice::Unknown, Some(directory)) = (device, self.directory)
                && let Some(key) = self.group.key_to_confirm(&entry).await?
                && *match confirmed.entry((entry.author.clone(), key.clone())) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(directory.is_current_key(&entry.author, &key).await?),
                }
            {
                device = AuthorDevice::Current;
            }
            facts.author_device = device as i32;
            judged.push((entry, facts));
        }
        let header = self.command(Vec::new(), true).encoded_len() + FRAMING_BYTES;
        let reports = divide(judged, COMMAND_BYTES_MAX.saturating_sub(header));
        let (count, mut commands) = (reports.len(), Vec::new());
        for report in reports {
            let (entries, changes): (Vec<_>, Vec<_>) = report.into_iter().unzip();
            let mut command = self.command(entries, complete && commands.len() + 1 == count);
            if let Some(command::Command::ReportBranches(report)) = &mut command.command {
                let entries = report.entries.iter_mut().zip(changes);
                for (entry, change) in entries.filter(|(_, change)| change.encoded_len() > 0) {
                    let facts = entry.facts.get_or_insert_default();
                    (facts.membership, facts.removals) = (change.membership, change.removals);
                    facts.author_device = change.author_device;
                }
            }
            commands.push(command);
        }
        Ok(commands)
    }

    fn command(&self, entries: Vec<BranchEntry>, complete: bool) -> wire::Command {
        // An upload is resumed by the digest of its bytes, so nothing that changes between two attempts goes with a large entry.
        let is_large = self.group.is_site() && matches!(&entries[..], [only] if only.size() > PART_BYTES_MIN);
        let complete = complete && (!is_large || self.is_for_handshakes);
        let report = Report { gateway: self.group.rows.store().gateway_id(), entries, complete };
        let mut command = wire::Command::from(GroupCommand {
            group_id: self.group.id.clone(),
            command: Command::Report(report),
        });
        if let Some(command::Command::ReportBranches(report)) = &mut command.command {
            report.site = self.status.for_cluster().filter(|_| !is_large);
        }
        command
    }

    async fn send_all(&self, commands: &[wire::Command]) -> Result<(), GatewayError> {
        for command in commands {
            self.send(command).await?;
        }
        Ok(())
    }

    async fn send(&self, command: &wire::Command) -> Result<(), GatewayError> {
        let seat = self.group.core.lock().await.promise.seat;
        match self.paths.submit(self.group.shard, command).await? {
            Final::BranchesReported(reported) => {
                metrics::reported(reported.new_entries);
                let mut core = self.group.core.lock().await;
                // Unless the answer is older than the registration.
                if reported.is_unregistered && matches!(seat, Seat::In(_)) && core.promise.seat == seat {
                    core.is_evicted = true;
                    self.group.wake.notify_waiters();
                }
                Ok(())
            }
            Final::Refused(refused) => {
                tracing::warn!(words = refused.message, "the cluster rejected a report; retrying");
                Err(GatewayError::Refused(refused))
            }
            other => unexpected(other),
        }
    }
}

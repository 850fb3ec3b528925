//! Applies a batch of committed log entries in one write. The same entries give the same state, however they are batched.

use std::{collections::BTreeMap, sync::Arc};

use concordat_proto::{
    convert,
    log::v1::Reason,
    ordering::v1::{
        ForgetDevice, Outcome, RulesUsed, UseRules, command::Command as Kind, outcome::Outcome as Answer,
    },
};
use openraft::EntryPayload;
use tokio::time::Instant;

use super::{
    account_records, accounts,
    batch::Batch,
    branches, deletion, departures, directory, forks, groups, inbox, key_packages,
    keys::RowKey,
    participants, prune, roster,
    shard::{Position, ShardState},
    voids, wakeups,
};
use crate::{
    command::{ShardKind, Spec},
    feature_level::CELLS,
    storage::{
        error::StorageError,
        limits::APPLIED_ENTRIES_CACHED,
        log::codec::encode_position,
        metrics::ApplyMetrics,
        types::{LogEntry, StoredMembership},
    },
    types::{DIRECTORY, Proposed},
};

/// Where a command comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// Its log index.
    pub(crate) index: u64,
    /// The leader's wall clock when it was proposed, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// Somebody waits for the outcome, so a winner is read for it.
    pub(crate) wanted: bool,
}

/// An entry to apply, and whether somebody waits for what becomes of it.
pub(crate) struct Committed {
    pub(crate) entry: LogEntry,
    pub(crate) wanted: bool,
}

/// Applies entries in the order of the log, makes the result visible, and tells the observer. Returns an outcome for each.
///
/// Entries at or below the last applied one change nothing.
pub(crate) fn apply(state: &ShardState, entries: &[Committed]) -> Result<Vec<Outcome>, StorageError> {
    let begin = Instant::now();
    let before = state.position();
    let mut position = before.clone();
    let mut counts = Counts::default();
    let mut batch = Batch::for_entries(state, entries.len())?;
    let mut outcomes = Vec::with_capacity(entries.len());
    for Committed { entry, wanted } in entries {
        if entry.log_id.index < position.next_index() {
            outcomes.push(Outcome::default());
            continue;
        }
        let outcome = apply_one(&mut batch, &mut position, entry, *wanted, &mut counts)?;
        position.last_applied = Some(entry.log_id);
        let appended =
            batch.appended == Some(entry.log_id.index) && matches!(outcome, Some(Answer::Accepted(_)));
        outcomes.push(Outcome { outcome, appended });
    }
    if position == before {
        return Ok(outcomes);
    }
    batch.put(&RowKey::Position, encode_position(position.last_applied.as_ref(), &position.membership));
    let dropped = batch.dropped;
    // Before the rows go, so that no reader has a head without them.
    batch.deleted.iter().for_each(|group| state.uncache(group));
    let (changes, heads, advanced) = batch.finish();
    let last_applied = position.last_applied.map_or(0, |last| last.index);
    state.commit(changes, position, heads)?;
    state.observer.applied(state.shard, last_applied, &advanced);
    counts.report(&state.metrics);
    state.metrics.batch(begin.elapsed(), dropped);
    state.log.release(before.next_index().saturating_sub(APPLIED_ENTRIES_CACHED));
    Ok(outcomes)
}

fn apply_one(
    batch: &mut Batch<'_>,
    position: &mut Position,
    entry: &LogEntry,
    wanted: bool,
    counts: &mut Counts,
) -> Result<Option<Answer>, StorageError> {
    let index = entry.log_id.index;
    match &entry.payload {
        EntryPayload::Blank => {
            batch.unreferenced(index);
            Ok(None)
        }
        EntryPayload::Membership(membership) => {
            position.membership = Arc::new(StoredMembership::new(Some(entry.log_id), membership.clone()));
            batch.unreferenced(index);
            Ok(None)
        }
        EntryPayload::Normal(proposed) => {
            let origin = Origin { index, at_ms: proposed.at_ms, wanted };
            let (name, answer, referenced) = command(batch, proposed, origin)?;
            if !referenced {
                batch.unreferenced(index);
            }
            counts.count(name, &answer);
            Ok(Some(answer))
        }
    }
}

/// Runs one command. Whatever its bytes are, every node answers alike.
fn command(
    batch: &mut Batch<'_>,
    proposed: &Proposed,
    origin: Origin,
) -> Result<(&'static str, Answer, bool), StorageError> {
    let command = match proposed.read() {
        Ok(Some(command)) => command,
        Ok(None) => {
            return Ok(("unknown", unknown_command(), false));
        }
        Err(_) => {
            let message = "the command cannot be decoded: send an encoded concordat.ordering.v1.Command";
            return Ok(("malformed", refused(Reason::Malformed, message), false));
        }
    };
    let Spec { name, shard, since, .. } = Spec::of(&command);
    if !shard.includes(batch.state.shard) {
        let message = match shard {
            ShardKind::Directory => directory::FOR_THE_DIRECTORY,
            _ => "this command is for a data shard: locate the group, and send the command to its shard",
        };
        return Ok((name, refused(Reason::WrongShard, message), false));
    }
    if since > 0 && batch.rules()? < since {
        return Ok((name, unknown_command(), false));
    }
    if let Some(refusal) = deletion::refusal(batch, &command)? {
        return Ok((name, refusal, false));
    }
    let (answer, referenced) = match command {
        Kind::Group(submission) => groups::submit(batch, submission, origin)?,
        Kind::AckWelcomes(ack) => (inbox::acknowledge(batch, ack)?, false),
        Kind::AssignGroup(assign) => (directory::assign(batch, assign)?, false),
        Kind::ReplaceCatalogue(next) => (directory::replace_catalogue(batch, &next)?, false),
        Kind::UploadKeyPackages(upload) => (key_packages::upload(batch, upload, origin)?, false),
        Kind::ClaimKeyPackage(claim) => (key_packages::claim(batch, claim, origin)?, false),
        Kind::ClaimKeyPackages(claim) => (key_packages::claim_several(batch, claim, origin)?, false),
        Kind::ReportBranches(_)
        | Kind::CloseCollection(_)
        | Kind::AckPosition(_)
        | Kind::RegisterGateway(_)
        | Kind::ReleaseGateway(_)
        | Kind::EvictGateway(_) => forks::command(batch, command, origin)?,
        Kind::NoteGateways(note) => (branches::note_gateways(batch, note, origin)?, false),
        Kind::PruneGroup(command) => (prune::prune(batch, command, origin)?, false),
        Kind::ReportCommit(report) => (voids::report(batch, report, origin)?, false),
        Kind::SetJoinRequests(set) => (roster::set_join_requests(batch, set)?, false),
        Kind::DeleteGroup(command) => (deletion::by_member(batch, command, origin)?, false),
        Kind::EraseGroup(command) => (deletion::by_node(batch, command, origin)?, false),
        Kind::RegisterWakeup(_) | Kind::ForgetWakeup(_) | Kind::TakeWakeups(_) | Kind::NoteWakeups(_) => {
            (wakeups::command(batch, command, origin)?, false)
        }
        Kind::ChangeAccount(command) => (accounts::change(batch, command, origin)?, false),
        Kind::ReportAccount(command) => (accounts::report(batch, command, origin)?, false),
        Kind::Depart(command) => (accounts::depart(batch, command, origin)?, false),
        Kind::ForgetDevice(ForgetDevice { number, client_id, .. }) => (
            departures::forget(
                batch,
                vec![ForgetDevice { number, client_id, ..Default::default() }],
                origin,
            )?,
            false,
        ),
        Kind::ForgetDevices(command)
            if command.restarts && batch.state.shard != DIRECTORY && batch.rules()? >= CELLS =>
        {
            (departures::restart(batch, &command.devices, origin)?, false)
        }
        Kind::ForgetDevices(command) => (departures::forget(batch, command.devices, origin)?, false),
        Kind::WriteRecord(command) => (account_records::write(batch, command, origin)?, false),
        Kind::AnswerGroup(command) => (participants::answer(batch, command, origin)?, false),
        Kind::UseRules(newer) => (use_rules(batch, newer)?, false),
    };
    Ok((name, answer, referenced))
}

/// Newer rules hold from here on.
fn use_rules(batch: &mut Batch<'_>, newer: UseRules) -> Result<Answer, StorageError> {
    StorageError::check_level(newer.rules.into())?;
    let rules = batch.rules()?.max(newer.rules);
    batch.set_rules(rules);
    Ok(Answer::RulesUsed(RulesUsed { rules }))
}

/// What every version answers to commands that it does not know, and newer ones before their rules hold.
pub(super) fn unknown_command() -> Answer {
    let message = "the command is empty, or of a kind that not every server supports: upgrade the servers";
    refused(Reason::UnknownCommand, message)
}

fn refused(reason: Reason, message: &str) -> Answer {
    Answer::Refused(convert::refused(reason, message, []))
}

/// Outcomes of a batch, counted here and reported once.
#[derive(Default)]
struct Counts(BTreeMap<(&'static str, &'static str), u64>);

impl Counts {
    fn count(&mut self, command: &'static str, answer: &Answer) {
        let outcome = match answer {
            Answer::Accepted(_) => "accepted",
            Answer::Superseded(_) => "superseded",
            Answer::Refused(_) => "refused",
            Answer::Reconciling(_) => "reconciling",
            Answer::RemoveFirst(_) => "remove_first",
            Answer::OnSide(_) => "on_side",
            _ => "done",
        };
        *self.0.entry((command, outcome)).or_default() += 1;
    }

    fn report(self, metrics: &ApplyMetrics) {
        for ((command, outcome), count) in self.0 {
            metrics.applied(command, outcome, count);
        }
    }
}

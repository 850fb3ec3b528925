//! Groups with branches: the fork rules decide, this stores what they say.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{
    convert::{GroupCommand, change_in, facts_in, removals_in},
    log::v1::{self as log, Refused, content},
    ordering::v1::{command, outcome::Outcome},
};
use group_log::{
    ClientId, CommitRef, Content, Decision, EntryId, EntryKind, Head, Record, StateId, Submission, View,
    fork::{
        Answer, Appended, Applied, BranchEntry, Candidate, Command, ForkChange, ForkState, ForkView, LeafId,
        Payload, Recorded, Report, decide,
    },
    group_info,
    membership::{self, LostRemovals},
    roles::Roles,
};
use prost::Message;

use super::{
    apply::Origin,
    attachments::Attached,
    batch::Batch,
    branches,
    groups::{self, GroupView},
    keys::RowKey,
    leases::LeaseChange,
    participants,
    payload::{MarkTime, Payloads},
    place::{PayloadRef, ReportedAt},
};
use crate::{
    feature_level::{
        JOINS_WHILE_OWED, MEMBERSHIP, PERMITTED_REMOVALS, REFUTED_INVITATIONS, RESYNCS_WHILE_OWED, SITES,
        STALE_PROPOSALS,
    },
    storage::error::StorageError,
};

/// The parts of a command that its form in the fork rules lacks.
struct Submitted<'a> {
    attached: &'a Attached,
    membership: membership::Change,
    /// The removals of the commits in a report.
    removals: BTreeMap<EntryId, LostRemovals>,
}

/// Decides about a submission to a DeMLS group. True if the state now refers to the log entry.
pub(super) fn submit(
    batch: &mut Batch<'_>,
    submission: Submission,
    facts: Option<&log::CommitFacts>,
    attached: &Attached,
    origin: Origin,
) -> Result<(Outcome, bool), StorageError> {
    let membership = change_of(facts);
    let facts = match facts_in(facts) {
        Ok(facts) => facts,
        Err(error) => return Ok((Outcome::Refused(Refused::from(&error)), false)),
    };
    let group = submission.group_id.to_bytes();
    let submitted = Submitted { attached, membership, removals: BTreeMap::new() };
    run(batch, &group, &Command::Submit { submission, facts }, submitted, origin)
}

/// Decides about a command on a group's branches or gateways. True if the state now refers to the log entry.
pub(super) fn command(
    batch: &mut Batch<'_>,
    command: command::Command,
    origin: Origin,
) -> Result<(Outcome, bool), StorageError> {
    let (lease, removals) = (LeaseChange::of(&command), reported_removals(&command));
    let (group, command) = match GroupCommand::try_from(command) {
        Ok(GroupCommand { group_id, command }) => (group_id.to_bytes(), command),
        Err(error) => return Ok((Outcome::Refused(Refused::from(&error)), false)),
    };
    let submitted = Submitted { attached: &Attached::default(), membership: Default::default(), removals };
    let (mut outcome, referenced) = run(batch, &group, &command, submitted, origin)?;
    if let Command::Report(Report { gateway, .. }) | Command::Register { gateway, .. } = &command {
        let is_registered = fork_state(batch, &group)?.gateways.contains_key(gateway);
        if let Some(lease) = lease.filter(|_| is_registered) {
            lease.apply(batch, gateway, origin)?;
        }
        if let Outcome::BranchesReported(reported) = &mut outcome {
            reported.is_unregistered = !is_registered;
        }
    }
    Ok((outcome, referenced))
}

fn reported_removals(command: &command::Command) -> BTreeMap<EntryId, LostRemovals> {
    let command::Command::ReportBranches(report) = command else { return BTreeMap::new() };
    // In reverse, because the first copy of an entry is the one that is recorded.
    report.entries.iter().rev().filter_map(removals_of).collect()
}

fn removals_of(wire: &log::BranchEntry) -> Option<(EntryId, LostRemovals)> {
    let facts = wire.facts.as_ref().filter(|facts| !facts.removes.is_empty())?;
    let entry = BranchEntry::try_from(wire.clone()).ok()?;
    Some((entry.id(), removals_in(entry.author, facts)))
}

fn run(
    batch: &mut Batch<'_>,
    group: &Bytes,
    command: &Command,
    mut submitted: Submitted<'_>,
    origin: Origin,
) -> Result<(Outcome, bool), StorageError> {
    let removals = std::mem::take(&mut submitted.removals);
    let view = ForkedGroup { removals, ..ForkedGroup::new(batch, group)? };
    let Applied { answer, change, overruled, .. } =
        decide(&view, command).map_err(|error| groups::damaged(batch, error))?;
    let changed = change.as_ref().and_then(|change| change.fork.as_ref()).map(|fork| fork.gateways.len());
    let referenced = match change {
        Some(change) => store(batch, group, change, submitted, origin)?,
        None => false,
    };
    for id in &overruled {
        let row = need_reported(batch, group, id)?.encode_overruled();
        batch.put(&RowKey::Reported { group, id: &id.0 }, row);
    }
    branches::seen(batch, command, &answer, origin)?;
    let mut outcome = match answer {
        Answer::Decided(Decision::Superseded { winner_seq }) => {
            Outcome::Superseded(groups::superseded(batch, group, winner_seq, origin)?)
        }
        answer => answer.into(),
    };
    if let Outcome::GatewayNoted(noted) = &mut outcome {
        noted.gateways = changed.unwrap_or_default() as u32;
    }
    Ok((outcome, referenced))
}

/// Stores what a command changes. True if the state now refers to the log entry.
fn store(
    batch: &mut Batch<'_>,
    group: &Bytes,
    change: ForkChange,
    Submitted { attached, membership, .. }: Submitted<'_>,
    origin: Origin,
) -> Result<bool, StorageError> {
    let ForkChange { appended, fork, recorded, candidates_cleared, candidates, kept, members } = change;
    let index = origin.index;
    let mut referenced = !kept.is_empty();
    if referenced {
        batch.put(&RowKey::Report { index }, Bytes::new());
    }
    for (id, position) in kept {
        let position = u32::try_from(position).unwrap_or(u32::MAX);
        batch.put(&RowKey::Reported { group, id: &id.0 }, ReportedAt { index, position }.encode());
    }
    let kinds: Vec<EntryKind> = appended.iter().map(|appended| appended.change.record.kind).collect();
    if let Some(last) = appended.last() {
        let head_epoch = last.change.head.epoch;
        branches::note_unstable(batch, group, &kinds, head_epoch, fork.as_ref());
    }
    let mut reported = reported_changes(batch, group, &appended)?;
    for Appended { mut change, payload } in appended {
        if batch.rules()? >= MEMBERSHIP {
            let mut own = reported.remove(&change.seq);
            if let Some(own) = &mut own
                && batch.rules()? >= REFUTED_INVITATIONS
            {
                let withheld = own.withhold_invitations(change.welcomes.iter().map(|note| &note.client_id));
                change.welcomes.retain(|note| !withheld.contains(&note.client_id));
            }
            if let Some(own) = &mut own
                && change.record.kind == EntryKind::Proposal
                && change.record.epoch < change.head.epoch
                && batch.rules()? >= STALE_PROPOSALS
            {
                spare_later_stays(batch, group, change.record.epoch, own)?;
            }
            let submitted = matches!(payload, Payload::Submission).then_some(&membership);
            if let Some(of) = own.as_ref().or(submitted) {
                participants::depart(batch, group, of, origin)?;
            }
        }
        let place = match payload {
            Payload::Submission => {
                referenced = true;
                change = attached.onto(change);
                PayloadRef::Submission { index }
            }
            Payload::Reported(id) => PayloadRef::Report(need_reported(batch, group, &id)?),
            Payload::Mark(mark) => {
                let mut content = log::Content::from(mark).encode_to_vec();
                if batch.rules()? >= SITES {
                    content.extend(MarkTime { accepted_ms: origin.at_ms }.encode_to_vec());
                }
                batch.put(&RowKey::Mark { group, seq: change.seq }, content);
                PayloadRef::Mark
            }
        };
        let past = batch.known(group).map(|known| known.past).unwrap_or_default();
        groups::store(batch, group, change, place, origin, past)?;
    }
    for (id, recorded) in recorded {
        batch.put(&RowKey::Recorded { group, id: &id.0 }, recorded.encode());
    }
    if candidates_cleared {
        let (first, last) = all_candidates(group);
        for key in batch.keys(&first, &last, usize::MAX)? {
            batch.delete_key(key);
        }
    }
    for candidate in candidates {
        batch.put(&RowKey::Candidate { group, id: &candidate.id.0 }, candidate.encode());
    }
    for (leaf, is_member) in members {
        let key = RowKey::Member { group, leaf: &leaf.0 };
        if is_member { batch.put(&key, Bytes::new()) } else { batch.delete(&key) }
    }
    if let Some(fork) = fork {
        let before = fork_state(batch, group)?;
        branches::index(batch, group, &before, &fork, origin)?;
        batch.put(&RowKey::Fork { group }, fork.encode());
    }
    Ok(referenced)
}

/// Takes out of a proposal's change the departures of people who have come in again since its `epoch` ended. Any member can upload a copy
/// of an old proposal, which gets a new id if a byte outside the signature differs.
fn spare_later_stays(
    batch: &Batch<'_>,
    group: &Bytes,
    epoch: u64,
    change: &mut membership::Change,
) -> Result<(), StorageError> {
    let view = GroupView { batch, group, head: batch.head(group)? };
    let ended_seq = view.commit_ending(epoch)?.map_or(0, |commit| commit.seq);
    for (person, why) in std::mem::take(&mut change.departed) {
        if participants::stored(batch, group, person.as_bytes())?.is_some_and(|of| of.since_seq < ended_seq) {
            change.departed.insert(person, why);
        }
    }
    Ok(())
}

/// What the reported handshakes among these entries do to the participants, by the number of the entry.
fn reported_changes(
    batch: &Batch<'_>,
    group: &[u8],
    appended: &[Appended],
) -> Result<BTreeMap<u64, membership::Change>, StorageError> {
    let (payloads, mut changes) = (Payloads::new(&batch.rows), BTreeMap::new());
    for Appended { change, payload } in
        appended.iter().filter(|of| of.change.record.kind != EntryKind::Application)
    {
        if let Payload::Reported(id) = payload {
            let entry = payloads.reported(need_reported(batch, group, id)?)?;
            changes.insert(change.seq, change_of(entry.facts.as_ref()));
        }
    }
    Ok(changes)
}

/// Older nodes accept an entry whatever this field holds, so a malformed one only counts as empty.
fn change_of(facts: Option<&log::CommitFacts>) -> membership::Change {
    change_in(facts.and_then(|facts| facts.membership.as_deref())).unwrap_or_default()
}

fn all_candidates(group: &[u8]) -> (RowKey<'_>, RowKey<'_>) {
    (RowKey::Candidate { group, id: &[0; 32] }, RowKey::Candidate { group, id: &[0xff; 32] })
}

pub(super) fn fork_state(batch: &Batch<'_>, group: &[u8]) -> Result<ForkState, StorageError> {
    match batch.get(&RowKey::Fork { group })? {
        Some(row) => ForkState::decode(&row).map_err(|error| batch.rows.bad_row("a fork state", error)),
        None => Ok(ForkState::default()),
    }
}

fn reported_at(batch: &Batch<'_>, group: &[u8], id: &EntryId) -> Result<Option<ReportedAt>, StorageError> {
    batch.get_as(&RowKey::Reported { group, id: &id.0 }, "a reported entry", ReportedAt::decode)
}

fn need_reported(batch: &Batch<'_>, group: &[u8], id: &EntryId) -> Result<ReportedAt, StorageError> {
    let place = reported_at(batch, group, id)?;
    place.ok_or_else(|| batch.rows.bad_row("the place of a reported entry", "it is missing"))
}

/// A DeMLS group as the rules see it.
pub(super) struct ForkedGroup<'a, 'b> {
    view: GroupView<'a, 'b>,
    payloads: Payloads<'a>,
    /// The removals in the report that is being applied, which is not stored yet.
    removals: BTreeMap<EntryId, LostRemovals>,
}

impl<'a, 'b> ForkedGroup<'a, 'b> {
    pub(super) fn new(batch: &'a Batch<'b>, group: &'a Bytes) -> Result<Self, StorageError> {
        let view = GroupView { batch, group, head: batch.head(group)? };
        Ok(Self { view, payloads: Payloads::new(&batch.rows), removals: BTreeMap::new() })
    }

    fn row<T>(
        &self,
        key: &RowKey<'_>,
        what: &str,
        decode: impl Fn(&[u8]) -> Result<T, group_log::DecodeError>,
    ) -> Result<Option<T>, StorageError> {
        let row = self.view.batch.get(key)?;
        row.map(|row| decode(&row).map_err(|error| self.view.batch.rows.bad_row(what, error))).transpose()
    }
}

impl View for ForkedGroup<'_, '_> {
    type Error = StorageError;

    fn head(&self) -> Result<Option<Head>, StorageError> {
        self.view.head()
    }

    fn commit_ending(&self, epoch: u64) -> Result<Option<CommitRef>, StorageError> {
        self.view.commit_ending(epoch)
    }

    fn recent(&self, id: &EntryId) -> Result<Option<u64>, StorageError> {
        self.view.recent(id)
    }

    fn turn_holder(&self, index: u32) -> Result<Option<ClientId>, StorageError> {
        self.view.turn_holder(index)
    }

    fn record(&self, seq: u64) -> Result<Option<Record>, StorageError> {
        self.view.record(seq)
    }
}

impl ForkView for ForkedGroup<'_, '_> {
    fn fork(&self) -> Result<ForkState, StorageError> {
        fork_state(self.view.batch, self.view.group)
    }

    fn recorded(&self, id: &EntryId) -> Result<Option<Recorded>, StorageError> {
        let key = RowKey::Recorded { group: self.view.group, id: &id.0 };
        self.row(&key, "a recorded entry", Recorded::decode)
    }

    fn candidate(&self, id: &EntryId) -> Result<Option<Candidate>, StorageError> {
        let key = RowKey::Candidate { group: self.view.group, id: &id.0 };
        self.row(&key, "a candidate", Candidate::decode)
    }

    fn candidates(&self) -> Result<Vec<Candidate>, StorageError> {
        let (first, last) = all_candidates(self.view.group);
        let rows = self.view.batch.range(&first, &last)?;
        let decode = |row: &Bytes| {
            Candidate::decode(row).map_err(|error| self.view.batch.rows.bad_row("a candidate", error))
        };
        let mut candidates = rows.values().map(decode).collect::<Result<Vec<_>, _>>()?;
        candidates.sort_by_key(|candidate| candidate.ordinal);
        Ok(candidates)
    }

    fn candidate_content(&self, id: &EntryId) -> Result<Option<Content>, StorageError> {
        let Some(at) = reported_at(self.view.batch, self.view.group, id)? else { return Ok(None) };
        let entry = BranchEntry::try_from(self.payloads.reported(at)?);
        entry.map(|entry| Some(entry.content)).map_err(|error| self.payloads.bad(error))
    }

    fn is_member(&self, leaf: &LeafId) -> Result<bool, StorageError> {
        let key = RowKey::Member { group: self.view.group, leaf: &leaf.0 };
        Ok(self.view.batch.get(&key)?.is_some())
    }

    fn admits_resyncs(&self) -> Result<bool, StorageError> {
        Ok(self.view.batch.rules()? >= RESYNCS_WHILE_OWED)
    }

    fn admits_joins(&self) -> Result<bool, StorageError> {
        Ok(self.view.batch.rules()? >= JOINS_WHILE_OWED)
    }

    /// Read from the GroupInfo, whose GroupContext a gateway has verified, so groups of older versions need no migration.
    fn roles(&self, state: &StateId) -> Result<Option<Roles>, StorageError> {
        let (batch, group) = (self.view.batch, self.view.group);
        if batch.rules()? < PERMITTED_REMOVALS {
            return Ok(None);
        }
        let (seq, place) = match self.view.head.filter(|head| head.state_id == *state) {
            Some(Head { group_info_seq: seq, .. }) => {
                (seq, groups::record_row(batch, group, seq)?.map(|row| row.place))
            }
            None => (0, reported_at(batch, group, &(*state).into())?.map(PayloadRef::Report)),
        };
        let Some(place) = place.filter(|place| *place != PayloadRef::Pruned) else { return Ok(None) };
        let entry = self.payloads.payload(group, seq, place)?;
        Ok(match (entry.attachments, entry.content.and_then(|content| content.content)) {
            (Some(attachments), _) => group_info::roles(&attachments.group_info),
            (None, Some(content::Content::Create(create))) => group_info::roles(&create.group_info),
            (None, Some(content::Content::Commit(commit))) => group_info::roles(&commit.group_info),
            _ => None,
        })
    }

    fn lost_removals(&self, commit: &EntryId) -> Result<Option<LostRemovals>, StorageError> {
        Ok(match reported_at(self.view.batch, self.view.group, commit)? {
            Some(at) => removals_of(&self.payloads.reported(at)?).map(|(_, removals)| removals),
            None => self.removals.get(commit).cloned(),
        })
    }
}

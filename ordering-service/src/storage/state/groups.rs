//! Groups' logs: the rules decide, this stores what they say. Groups with branches are in [`forks`](super::forks).

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{self as log, Refused},
    ordering::v1::{GroupSubmission, outcome::Outcome},
};
use group_log::{
    Change, ClientId, CommitRef, Content, Decision, EntryId, EntryKind, GroupKind, Head, Offer, Pruned,
    ReadError, Record, Submission, View,
};

use super::{
    apply::Origin,
    attachments::Attached,
    batch::Batch,
    deletion, epochs, forks, heads, inbox,
    keys::RowKey,
    participants,
    payload::Payloads,
    place::PayloadRef,
    prune,
    roster::{GroupRoster, RosterClaim},
    rows::{RecordRow, WelcomeRow},
    shard::{Known, Past},
    stamps, voids,
};
use crate::{
    feature_level::{ENDS_AND_BEGINS, MEMBERSHIP},
    storage::error::StorageError,
};

/// Since these rules it is kept which groups a client came into (`concordat.ordering.v1.UseRules`).
const BY_CLIENT: u32 = 1;

/// Decides about a submission and stores what it changes. True if the state now refers to the log entry.
pub(super) fn submit(
    batch: &mut Batch<'_>,
    mut submission: GroupSubmission,
    origin: Origin,
) -> Result<(Outcome, bool), StorageError> {
    let (facts, after_void) = (submission.facts.take(), submission.after_void);
    let (ends_group, claim) = (submission.ends_group, RosterClaim::take(batch, &mut submission)?);
    let group_quota = submission.group_quota;
    let has_due_leaves = submission.refuse_if_due.then_some(submission.has_due_leaves);
    let attached = Attached::take(batch, &mut submission)?;
    let mut offer = Offer { at_ms: origin.at_ms, members_only: submission.members_only };
    let submission = match Submission::try_from(submission) {
        Ok(submission) => submission,
        Err(error) => return Ok((Outcome::Refused(Refused::from(&error)), false)),
    };
    let group = submission.group_id.to_bytes();
    let (head, mut past) = match batch.known(&group) {
        Some(Known { head, past }) => (Some(head), past),
        None => (batch.head(&group)?, Past::default()),
    };
    if head.is_none()
        && let Err(denied) = deletion::admit_first(batch, &submission, group_quota)?
    {
        return Ok((Outcome::Refused(denied.into()), false));
    }
    if has_branches(head.as_ref(), &submission.content) {
        return forks::submit(batch, submission, facts.as_ref(), &attached.unwrap_or_default(), origin);
    }
    let is_commit = matches!(submission.content, Content::Commit(_));
    let is_create = matches!(submission.content, Content::Create(_));
    let reopened = if is_commit && !past.only_forward { voids::reopened(batch, &group)? } else { None };
    if let (Some(reopened), Some(head)) = (reopened, &head)
        && let Err(error) = reopened.admits(head, submission.epoch, after_void)
    {
        return Ok((Outcome::Refused(error.into()), false));
    }
    let ends_group = is_commit && ends_group && batch.rules()? >= ENDS_AND_BEGINS;
    let attached = match attached {
        Ok(attached) => attached,
        Err(error) => return Ok((Outcome::Refused(Refused::from(&error)), false)),
    };
    if let (true, Some(_), Some(head)) = (is_commit, &claim, &head) {
        offer.members_only |= GroupRoster { batch, group: &group }.is_turn_of_nobody(head, origin.at_ms)?;
    }
    let view = GroupView { batch, group: &group, head };
    let (decision, change) =
        group_log::apply(&view, &submission, offer).map_err(|error| damaged(batch, error))?;
    let referenced = change.is_some();
    let change = change.map(|change| attached.onto(if ends_group { change.ending_group() } else { change }));
    if let Some(change) = change {
        if let (Some(has_due_leaves), Some(head), EntryKind::Application) =
            (has_due_leaves, &head, change.record.kind)
            && batch.rules()? >= MEMBERSHIP
            && (has_due_leaves || stamps::is_before_removal(batch, &group, head, submission.epoch)?)
        {
            return Ok((Outcome::Refused(convert::encrypted_for_due()), false));
        }
        if let Some(claim) = claim {
            let (view, void_seq) =
                (GroupRoster { batch, group: &group }, reopened.map_or(0, |reopened| reopened.seq));
            match view.admit(&submission, claim, head.as_ref(), &change, void_seq, &mut past.roster)? {
                Ok(admitted) => admitted.store(batch, &group, &change, origin, &mut past.roster)?,
                Err(refused) => return Ok((Outcome::Refused(refused), false)),
            }
        }
        if let (Some(_), Some((epoch, commit))) = (reopened, &change.commit_ending) {
            batch.put(&RowKey::Commit { group: &group, epoch: *epoch }, commit.encode());
        }
        past.only_forward |= is_create || (is_commit && reopened.is_none());
        store(batch, &group, change, PayloadRef::Submission { index: origin.index }, origin, past)?;
    }
    let outcome = match decision {
        // Counted, and told to nobody.
        Decision::Accepted(_) if !origin.wanted => Outcome::Accepted(log::Accepted::default()),
        Decision::Accepted(accepted) => Outcome::Accepted(accepted.into()),
        Decision::Refused(refusal) => Outcome::Refused(Refused::from(&refusal)),
        Decision::Superseded { winner_seq } => {
            Outcome::Superseded(superseded(batch, &group, winner_seq, origin)?)
        }
    };
    Ok((outcome, referenced))
}

fn has_branches(head: Option<&Head>, content: &Content) -> bool {
    let created = if let Content::Create(create) = content { Some(create.kind) } else { None };
    head.map(|head| head.kind).or(created) == Some(GroupKind::Demls)
}

/// What the rules miss in the state is damage.
pub(super) fn damaged(batch: &Batch<'_>, error: ReadError<StorageError>) -> StorageError {
    match error {
        ReadError::View(error) => error,
        ReadError::Missing { what } => StorageError::Corrupt {
            what: format!("the state of shard {}", batch.state.shard),
            detail: format!("{what} is missing"),
        },
    }
}

/// Stores a new entry whose payload is at `place`.
pub(super) fn store(
    batch: &mut Batch<'_>,
    group: &Bytes,
    change: Change,
    place: PayloadRef,
    origin: Origin,
    mut past: Past,
) -> Result<(), StorageError> {
    let Change { head, seq, record, commit_ending, recent_put, recent_delete, turn_order, welcomes } = change;
    if let Some((epoch, commit)) = commit_ending
        && epochs::has_rows(&head)
    {
        batch.put(&RowKey::Commit { group, epoch }, commit.encode());
    }
    if let Some(id) = recent_delete {
        batch.delete(&RowKey::Recent { group, id: id.as_bytes() });
    }
    if let Some(id) = recent_put {
        batch.put_number(&RowKey::Recent { group, id: id.as_bytes() }, seq);
    }
    if let Some(order) = turn_order {
        let members = batch.head(group)?.and_then(|head| head.turn).map_or(0, |turn| turn.members);
        for index in order.len() as u32..members {
            batch.delete(&RowKey::Turn { group, index });
        }
        for (index, client) in (0..).zip(order) {
            batch.put(&RowKey::Turn { group, index }, client.to_bytes());
        }
    }
    if let (EntryKind::Create, Some(creator)) = (record.kind, &record.author) {
        deletion::count(batch, group, creator)?;
    }
    // Whoever creates a group, is welcomed, or commits is in it or comes in.
    let brings_in = matches!(record.kind, EntryKind::Create | EntryKind::Commit);
    if let Some(author) = record.author.as_ref().filter(|_| brings_in)
        && batch.rules()? >= MEMBERSHIP
    {
        for client in [author].into_iter().chain(welcomes.iter().map(|note| &note.client_id)) {
            participants::enter(batch, group, client, author, seq, origin)?;
        }
    } else if brings_in
        && (past.joined != record.author || !welcomes.is_empty())
        && batch.rules()? >= BY_CLIENT
    {
        // A copy of its own does not keep a whole request alive.
        past.joined =
            record.author.as_ref().and_then(|author| ClientId::new(author.as_bytes().to_vec()).ok());
        for client in record.author.iter().chain(welcomes.iter().map(|note| &note.client_id)) {
            let key = RowKey::Joined { client: client.as_bytes(), group };
            if batch.get(&key)?.is_none() {
                batch.put(&key, Bytes::new());
            }
        }
    }
    if !welcomes.is_empty() {
        let row = WelcomeRow {
            group: group.clone(),
            seq,
            epoch: record.epoch_after,
            state_id: record.state_after,
            chain: record.chain,
            kind: head.kind,
            place,
        };
        for note in welcomes {
            inbox::deliver(batch, note.client_id.to_bytes(), origin.index, &row, record.author.as_ref())?;
        }
    }
    if heads::is_stored(&record, &head) {
        batch.put(&RowKey::Head { group }, head.encode());
    }
    if place == (PayloadRef::Submission { index: origin.index }) {
        batch.appended = Some(origin.index);
    }
    let has_group_info = head.group_info_seq == seq;
    batch
        .put_with(&RowKey::Record { group, seq }, |out| RecordRow { place, has_group_info, record }.put(out));
    past.last_index = origin.index;
    batch.remember(group, Known { head, past });
    Ok(())
}

/// The answer for a commit that lost to the entry `seq`. That entry is read only if somebody waits for it.
pub(super) fn superseded(
    batch: &Batch<'_>,
    group: &[u8],
    seq: u64,
    origin: Origin,
) -> Result<log::Superseded, StorageError> {
    let winner = if origin.wanted { Some(winner(batch, group, seq)?) } else { None };
    Ok(log::Superseded { winner: winner.flatten() })
}

/// Nothing if the entry was given up since.
fn winner(batch: &Batch<'_>, group: &[u8], seq: u64) -> Result<Option<log::Entry>, StorageError> {
    match record_row(batch, group, seq)? {
        Some(RecordRow { place: PayloadRef::Pruned, .. }) => Ok(None),
        // It goes on to a client.
        Some(row) => {
            Ok(Some(log::Entry { attachments: None, ..entry(&Payloads::new(&batch.rows), group, seq, row)? }))
        }
        None if seq <= prune::pruned(batch, group)?.seq => Ok(None),
        None => Err(StorageError::Corrupt {
            what: format!("the state of shard {}", batch.state.shard),
            detail: "the record of a commit that ended an epoch is missing".into(),
        }),
    }
}

pub(super) fn record_row(
    batch: &Batch<'_>,
    group: &[u8],
    seq: u64,
) -> Result<Option<RecordRow>, StorageError> {
    let row = batch.get(&RowKey::Record { group, seq })?;
    row.map(|row| RecordRow::decode(&row).map_err(|error| batch.rows.bad_row("a record", error))).transpose()
}

/// An entry of a group's log, put together from its record and its payload.
pub(super) fn entry(
    payloads: &Payloads<'_>,
    group: &[u8],
    seq: u64,
    row: RecordRow,
) -> Result<log::Entry, StorageError> {
    Ok(with_record(payloads.payload(group, seq, row.place)?, seq, row.record))
}

/// A payload with what its record says.
pub(super) fn with_record(payload: log::Entry, seq: u64, record: Record) -> log::Entry {
    let Record { epoch, state_id, chain, author, .. } = record;
    log::Entry {
        seq,
        chain_hash: chain.to_bytes(),
        epoch,
        state_id: state_id.to_bytes(),
        author: author.map(|author| author.to_bytes()).unwrap_or_default(),
        ..payload
    }
}

/// One group as the rules see it.
pub(super) struct GroupView<'a, 'b> {
    pub(super) batch: &'a Batch<'b>,
    pub(super) group: &'a [u8],
    pub(super) head: Option<Head>,
}

impl View for GroupView<'_, '_> {
    type Error = StorageError;

    fn head(&self) -> Result<Option<Head>, StorageError> {
        Ok(self.head)
    }

    fn commit_ending(&self, epoch: u64) -> Result<Option<CommitRef>, StorageError> {
        epochs::commit_ending(self.batch, self.group, self.head.as_ref(), epoch)
    }

    fn recent(&self, id: &EntryId) -> Result<Option<u64>, StorageError> {
        self.batch.get_number(&RowKey::Recent { group: self.group, id: id.as_bytes() }, "a recent entry")
    }

    fn turn_holder(&self, index: u32) -> Result<Option<ClientId>, StorageError> {
        let decode = |row: Bytes| {
            ClientId::new(row)
                .map_err(|error| self.batch.rows.bad_row("a member in the order of turns", error))
        };
        self.batch.get(&RowKey::Turn { group: self.group, index })?.map(decode).transpose()
    }

    fn record(&self, seq: u64) -> Result<Option<Record>, StorageError> {
        Ok(record_row(self.batch, self.group, seq)?.map(|row| row.record))
    }

    fn pruned(&self) -> Result<Pruned, StorageError> {
        prune::pruned(self.batch, self.group)
    }
}

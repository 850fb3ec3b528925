//! Recovery from a commit that members cannot process.
//!
//! Servers have no group secrets, so they cannot check confirmation tags or path secrets. A faulty client can
//! therefore end an epoch with a commit that no member can process. Members [report] such a commit. When more
//! than half of the eligible members have reported it, and no member has shown that it is usable, the log
//! gets an entry that voids the commit and everything after it. The group returns to the epoch and state
//! before the commit.
//!
//! - **Each eligible person counts once.** A person is eligible if they are a member both before and after
//!   the commit and are not its author. The log does not see the ratchet tree, so it trusts the gateway about
//!   who is eligible and how many are, as it does about authorship. The largest reported total is used.
//! - **An entry in a later epoch shows that the commit is usable.** Entries from the author's devices and
//!   from members welcomed since do not count, because they need not have processed the commit. A usable
//!   commit cannot be voided, and a member that cannot process it rejoins with an external commit.
//! - **The log is never rewritten.** The commit stays in place, and the void is a separate entry. Members
//!   that could not process the commit still have the restored state. All others, including the author,
//!   rejoin with an external commit.
//! - **A commit must reference the latest void** ([`Reopened::admits`]) in every epoch that the group has
//!   reached before. This keeps a resubmitted voided commit from being accepted again, and lets a server
//!   detect that it has missed the void.
//!
//! Only `mls` groups support voids. Other kinds are not ordered by a quorum alone, and any DeMLS gateway may
//! already have built on a commit.

use std::collections::BTreeSet;

use crate::{
    chain::{ChainError, ChainVerifier},
    codec::{DecodeError, Reader, Writer},
    content::{EntryKind, GroupKind, Record},
    hash::Parts,
    head::Head,
    ids::{ChainHash, ClientId, EntryId, StateId},
    limits::{MAX_CLIENT_ID_BYTES, MAX_EPOCH, MAX_REPORTERS, MAX_SEQ, MAX_VOIDED_ENTRIES},
    rules::{Change, commit_ending, leaving_window, record},
    view::{ReadError, View},
};

const VERSION: u8 = 1;
/// Number in hashes: the field number in `concordat.log.v1.Content`.
const TAG: u64 = 10;

/// A member's report that it cannot process a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Sequence number of the commit: the first entry that the member cannot process.
    pub commit: u64,
    /// The reporting member. The gateway has checked that it is eligible.
    pub member: ClientId,
    /// Number of eligible members, including this one.
    pub members: u32,
}

/// The reports received for one commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reports {
    /// The largest number of eligible members stated in any report.
    pub members: u32,
    /// The reporting members in arrival order, without duplicates.
    pub by: Vec<ClientId>,
}

/// The content of a void entry, which voids a commit and all entries between the two. The cluster writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voided {
    /// Sequence number of the commit.
    pub commit: u64,
    /// The members that could not process the commit.
    pub by: Vec<ClientId>,
}

/// A group's latest void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reopened {
    /// Sequence number of the entry that voided a commit.
    pub seq: u64,
    /// Epochs before this one may have been ended by a commit that was voided.
    pub until_epoch: u64,
}

/// The additional state that the void rules read.
pub trait VoidView: View {
    /// Returns the stored reports for this commit.
    fn reports(&self, commit: u64) -> Result<Option<Reports>, Self::Error>;

    /// Returns the group's latest void.
    fn reopened(&self) -> Result<Option<Reopened>, Self::Error>;

    /// Whether the entry with this number, which is a create or a commit, carries a GroupInfo.
    fn has_group_info(&self, seq: u64) -> Result<bool, Self::Error>;

    /// Returns the clients that the commit with this sequence number welcomed.
    fn welcomed(&self, commit: u64) -> Result<Vec<ClientId>, Self::Error>;

    /// Returns `true` if reports are counted per person. Older nodes count them per device.
    fn counts_people(&self) -> Result<bool, Self::Error> {
        Ok(false)
    }

    /// Returns `true` if this client's owner joined the group at the entry `seq` or later. Called only if
    /// reports are counted per person.
    fn came_since(&self, _client: &ClientId, _seq: u64) -> Result<bool, Self::Error> {
        Ok(false)
    }
}

/// The outcome of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The report was counted, by this call or an earlier one.
    Counted {
        /// Number of reports so far.
        reported: u32,
        /// Number of reports needed.
        needed: u32,
    },
    /// The commit is void.
    Voided {
        /// Sequence number of the latest void entry.
        seq: u64,
    },
    /// The commit cannot be voided.
    Refused(Objection),
}

/// The changes made by a report. Store them atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// For [`VoidView::reports`].
    Reported(Reports),
    /// A new entry.
    Voided(Box<Void>),
}

/// The entry that voids a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Void {
    /// The change to store, as for any other entry. The stored kind is [`EntryKind::Side`], because a void
    /// also sets entries aside.
    pub change: Change,
    /// The payload.
    pub voided: Voided,
    /// For [`VoidView::reopened`].
    pub reopened: Reopened,
}

/// Why a commit cannot be voided.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// No group has this id.
    #[error("the group does not exist: check its id")]
    GroupNotFound,
    /// Only groups that are always ordered by a quorum support voids.
    #[error("commits of a group of kind {got:?} cannot be voided: rejoin with an external commit")]
    WrongKind {
        /// The group's kind.
        got: GroupKind,
    },
    /// The group was closed.
    #[error("the group was closed by entry {closed_seq}: create a new group")]
    GroupClosed {
        /// Sequence number of the entry that closed it.
        closed_seq: u64,
    },
    /// There is no such commit.
    #[error("entry {got} is not a commit: report the first commit that could not be processed")]
    NotACommit {
        /// The reported sequence number.
        got: u64,
    },
    /// A member has built on the commit.
    #[error("entry {seq} shows that other members can process the commit: rejoin with an external commit")]
    InUse {
        /// Sequence number of that entry.
        seq: u64,
    },
    /// Too many entries follow the commit.
    #[error(
        "{got} entries follow the commit, but a void allows at most {limit}: rejoin with an external commit"
    )]
    TooLate {
        /// The limit.
        limit: u64,
        /// How many there are.
        got: u64,
    },
    /// The previous state has no GroupInfo from which members could rejoin.
    #[error("the log has no GroupInfo of the state before the commit: rejoin with an external commit")]
    NoGroupInfo,
}

/// A commit does not reference the latest void.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "entry {seq} returned the group to an earlier state: read the log up to that entry, and if the commit \
     was created in the resulting state, resubmit it with after_void = {seq}"
)]
pub struct NotNamed {
    /// Sequence number of the entry that voided a commit.
    pub seq: u64,
}

impl Reopened {
    /// Checks whether a commit may end the current epoch, given the latest void that its author has read.
    /// Call it before [`apply`](crate::apply).
    pub fn admits(&self, head: &Head, epoch: u64, after_void: u64) -> Result<(), NotNamed> {
        match epoch == head.epoch && epoch < self.until_epoch && after_void != self.seq {
            true => Err(NotNamed { seq: self.seq }),
            false => Ok(()),
        }
    }
}

/// Returns the number of reports needed among this many members: more than half, capped at [`MAX_REPORTERS`].
pub fn needed(members: u32) -> u32 {
    (members / 2 + 1).min(MAX_REPORTERS)
}

/// Decides a report and returns its changes. Repeating a report returns the same answer until the log
/// advances.
pub fn report<V: VoidView>(
    view: &V,
    report: &Report,
) -> Result<(Answer, Option<Effect>), ReadError<V::Error>> {
    let refused = |objection| Ok((Answer::Refused(objection), None));
    let Some(head) = view.head()? else { return refused(Objection::GroupNotFound) };
    if head.kind != GroupKind::Mls {
        return refused(Objection::WrongKind { got: head.kind });
    }
    let before = match find(view, &head, report.commit)? {
        Found::Voidable(before) => before,
        Found::Void(seq) => return Ok((Answer::Voided { seq }, None)),
        Found::Not(objection) => return refused(objection),
    };
    let mut reports = view.reports(report.commit)?.unwrap_or_default();
    let by_person = view.counts_people()?;
    let is_same =
        |other: &ClientId| *other == report.member || (by_person && other.person() == report.member.person());
    let is_new = !reports.by.iter().any(is_same);
    if is_new {
        reports.members = reports.members.max(report.members);
        reports.by.push(report.member.clone());
    }
    let (reported, needed) = (reports.by.len() as u32, needed(reports.members));
    if reported < needed {
        return Ok((Answer::Counted { reported, needed }, is_new.then_some(Effect::Reported(reports))));
    }
    let void = void(view, &head, &before, Voided { commit: report.commit, by: reports.by })?;
    Ok((Answer::Voided { seq: void.change.seq }, Some(Effect::Voided(Box::new(void)))))
}

/// Where the group goes back to.
struct Before {
    epoch: u64,
    state_id: StateId,
    group_info_seq: u64,
}

enum Found {
    Voidable(Before),
    /// It is void already: the entry that says so, or a later one that does so of another.
    Void(u64),
    Not(Objection),
}

fn find<V: VoidView>(view: &V, head: &Head, seq: u64) -> Result<Found, ReadError<V::Error>> {
    let pruned = view.pruned()?.seq;
    if (1..=pruned).contains(&seq) {
        return Ok(Found::Not(Objection::NoGroupInfo));
    }
    let commit = if (1..=head.seq).contains(&seq) { Some(record(view, seq)?) } else { None };
    let Some(commit) = commit.filter(|commit| commit.kind == EntryKind::Commit) else {
        return Ok(Found::Not(Objection::NotACommit { got: seq }));
    };
    let in_force = match commit.epoch < head.epoch {
        true => Some(commit_ending(view, commit.epoch)?).filter(|ended| ended.seq == seq),
        false => None,
    };
    let Some(in_force) = in_force else {
        let reopened = view.reopened()?;
        return Ok(Found::Void(reopened.ok_or(ReadError::Missing { what: "what voided a commit" })?.seq));
    };
    // A commit that ended the group is no obstacle: it is this one, or void with it.
    if let Some(closed_seq) = head.closed
        && record(view, closed_seq)?.kind == EntryKind::Close
    {
        return Ok(Found::Not(Objection::GroupClosed { closed_seq }));
    }
    if let Some(objection) = in_use(view, head, seq, &commit)? {
        return Ok(Found::Not(objection));
    }
    // The create, or the commit that led to the state before this one.
    let group_info_seq = match commit.epoch == head.first_epoch {
        true => 1,
        false => commit_ending(view, commit.epoch - 1)?.seq,
    };
    if group_info_seq <= pruned || !view.has_group_info(group_info_seq)? {
        return Ok(Found::Not(Objection::NoGroupInfo));
    }
    Ok(Found::Voidable(Before { epoch: commit.epoch, state_id: in_force.parent, group_info_seq }))
}

/// Somebody has gone on from the commit who had to process it, or too much has happened to tell.
fn in_use<V: VoidView>(
    view: &V,
    head: &Head,
    seq: u64,
    commit: &Record,
) -> Result<Option<Objection>, ReadError<V::Error>> {
    let got = head.seq - seq;
    if got > MAX_VOIDED_ENTRIES {
        return Ok(Some(Objection::TooLate { limit: MAX_VOIDED_ENTRIES, got }));
    }
    // What these write shows nothing.
    let mut party: BTreeSet<ClientId> = commit.author.iter().cloned().collect();
    party.extend(view.welcomed(seq)?);
    let (first, by_person) = (seq, view.counts_people()?);
    let is_its_person =
        |client: &ClientId| commit.author.as_ref().is_some_and(|author| author.person() == client.person());
    for seq in seq + 1..=head.seq {
        let later = record(view, seq)?;
        let Some(author) = later.author.filter(|_| later.epoch > commit.epoch) else { continue };
        if !(party.contains(&author)
            || by_person && (is_its_person(&author) || view.came_since(&author, first)?))
        {
            return Ok(Some(Objection::InUse { seq }));
        }
        if later.kind == EntryKind::Commit {
            party.extend(view.welcomed(seq)?);
        }
    }
    Ok(None)
}

fn void<V: VoidView>(
    view: &V,
    head: &Head,
    before: &Before,
    voided: Voided,
) -> Result<Void, ReadError<V::Error>> {
    let Before { epoch, state_id, group_info_seq } = *before;
    let seq = head.seq + 1;
    let chain = voided.chain_hash(&head.chain, seq, epoch, &state_id);
    let after =
        Head { epoch, state_id, seq, chain, closed: None, group_info_seq, group_info_epoch: epoch, ..*head };
    let until_epoch = view.reopened()?.map_or(0, |reopened| reopened.until_epoch).max(head.epoch);
    let record = Record {
        id: voided.id(seq),
        kind: EntryKind::Side,
        epoch,
        state_id,
        chain,
        author: None,
        epoch_after: epoch,
        state_after: state_id,
    };
    let change = Change {
        head: after,
        seq,
        record,
        commit_ending: None,
        recent_put: None,
        recent_delete: leaving_window(view, seq)?,
        turn_order: None,
        welcomes: Vec::new(),
    };
    Ok(Void { change, voided, reopened: Reopened { seq, until_epoch } })
}

impl Voided {
    /// Computes the id of the void entry with this sequence number: H("concordat void v1", seq, fields).
    pub fn id(&self, seq: u64) -> EntryId {
        EntryId(self.parts(Parts::new("concordat void v1").int(seq)).finish())
    }

    /// Computes the chain hash after the void entry: H("concordat chain v1", previous, seq, kind, epoch,
    /// state id, no author, every field).
    pub fn chain_hash(&self, previous: &ChainHash, seq: u64, epoch: u64, state_id: &StateId) -> ChainHash {
        let parts = Parts::new("concordat chain v1").fixed(&previous.0).int(seq).int(TAG).int(epoch);
        ChainHash(self.parts(parts.fixed(&state_id.0).bytes(&[])).finish())
    }

    fn parts(&self, parts: Parts) -> Parts {
        let parts = parts.int(self.commit).int(self.by.len() as u64);
        self.by.iter().fold(parts, |parts, member| parts.bytes(member.as_bytes()))
    }
}

impl ChainVerifier {
    /// Checks the next entry, a void that returns the group to this epoch and state. Only a member that has
    /// the state can confirm that claim.
    pub fn push_voided(
        &mut self,
        seq: u64,
        chain: ChainHash,
        epoch: u64,
        state_id: StateId,
        voided: &Voided,
    ) -> Result<(), ChainError> {
        let expected_seq = self.seq().saturating_add(1);
        if seq != expected_seq {
            return Err(ChainError::Seq { expected: expected_seq, got: seq });
        }
        let expected = voided.chain_hash(&self.chain(), seq, epoch, &state_id);
        if expected != chain {
            return Err(ChainError::Chain { seq, expected, got: chain });
        }
        *self = ChainVerifier::after(seq, chain, Some((epoch, state_id)));
        Ok(())
    }
}

impl Reports {
    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).int(self.members.into()).int(self.by.len() as u64);
        self.by.iter().fold(writer, |writer, member| writer.bytes(member.as_bytes())).finish()
    }

    /// Decodes the output of [`Reports::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Reports, DecodeError> {
        let mut reader = Reader::new("reports", VERSION, bytes)?;
        let members = reader.int_to("members", u32::MAX.into(), "a 32-bit number")? as u32;
        let mut by = Vec::new();
        for _ in 0..reader.int_to("by", MAX_REPORTERS.into(), "at most 256 members")? {
            let member = ClientId::new(reader.bytes("member", MAX_CLIENT_ID_BYTES)?);
            by.push(member.map_err(|error| DecodeError::Value {
                field: "member",
                expected: "1 to 128 bytes",
                got: error.got as u64,
            })?);
        }
        reader.finish("reports")?;
        Ok(Reports { members, by })
    }
}

impl Reopened {
    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        Writer::new(VERSION).int(self.seq).int(self.until_epoch).finish()
    }

    /// Decodes the output of [`Reopened::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Reopened, DecodeError> {
        let mut reader = Reader::new("what was opened again", VERSION, bytes)?;
        let seq = reader.int_to("seq", MAX_SEQ, "a number of at most 2^62")?;
        let until_epoch = reader.int_to("until_epoch", MAX_EPOCH, "an epoch of at most 2^62")?;
        reader.finish("what was opened again")?;
        Ok(Reopened { seq, until_epoch })
    }
}

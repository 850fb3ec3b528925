//! A gateway's replica of the canonical log. Every entry is verified against the entries before it. Only the
//! membership facts are taken as given, and the gateway derives those itself.

use std::collections::BTreeMap;

use crate::{
    chain::ChainError,
    content::{Entry, EntryKind, GroupKind, Submission},
    fork::{
        close::{Loser, put_aside},
        draft::{Draft, Read},
        facts::CommitFacts,
        marks::{Item, Mark},
        report::{Ancestry, place},
        state::{BranchEntry, Dead},
        view::{ForkChange, ForkView, Payload},
    },
    hash::entry_id,
    head::Head,
    ids::{ChainHash, ClientId, EntryId, GroupId, StateId},
    refusal::Refusal,
    rules::{Decision, Made, NewEntry, apply},
    turns::Offer,
};

/// One entry of a canonical log, written by a client or the cluster, with the data needed to replay it. A
/// reader that only checks hashes may leave `facts` and `bodies` empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The sequence number.
    pub seq: u64,
    /// Hash over the log up to and including this entry.
    pub chain: ChainHash,
    /// The epoch in which it was created.
    pub epoch: u64,
    /// For a commit or the create, the resulting state. For other entries, the state in which they were
    /// created.
    pub state_id: StateId,
    /// The submitter. `None` for a mark.
    pub author: Option<ClientId>,
    /// The payload.
    pub item: Item,
    /// The membership changes of a commit or a create.
    pub facts: CommitFacts,
    /// The entries that a Side or Late mark names, in its order.
    pub bodies: Vec<BranchEntry>,
}

impl LogEntry {
    /// Returns the mark, if the cluster wrote this entry.
    pub fn mark(&self) -> Option<&Mark> {
        match &self.item {
            Item::Mark(mark) => Some(mark),
            Item::Content(_) => None,
        }
    }

    /// Returns the entry as a client submitted it, or `None` if the cluster wrote it.
    pub fn into_entry(self) -> Option<Entry> {
        let LogEntry { seq, chain, epoch, state_id, author, item, .. } = self;
        match item {
            Item::Content(content) => Some(Entry { seq, chain, epoch, state_id, author, content }),
            Item::Mark(_) => None,
        }
    }
}

/// The remaining metadata of an entry that retention has deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrunedEntry {
    /// The entry without MLS messages and bodies.
    pub entry: LogEntry,
    /// The id of the complete entry.
    pub id: EntryId,
    /// For a Side or Late mark, the log's record of each listed entry, in order.
    pub dead: Vec<Dead>,
}

impl PrunedEntry {
    /// Creates a pruned entry from its parts.
    pub fn new(entry: LogEntry, id: EntryId, dead: Vec<Dead>) -> Self {
        PrunedEntry { entry, id, dead }
    }
}

/// An entry does not follow from the log before it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FollowError {
    /// A sequence number, epoch, state or hash does not match.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The rules would not have accepted it.
    #[error("entry {seq} cannot be in this log: {refusal}")]
    Refused {
        /// The entry.
        seq: u64,
        /// The reason.
        refusal: Refusal,
    },
    /// A mark's bodies are missing or do not match its ids.
    #[error(
        "entry {seq} lists branch entry {id}, which was not delivered with it: request the entries of this \
         mark again"
    )]
    MissingBody {
        /// The mark.
        seq: u64,
        /// The entry it names.
        id: EntryId,
    },
    /// A mark lists an entry whose parent is unknown.
    #[error("entry {seq} lists branch entry {id}, whose parent state is unknown: do not trust this log")]
    Gap {
        /// The mark.
        seq: u64,
        /// The entry it names.
        id: EntryId,
    },
    /// The group has no branches, or the log does not begin with a create.
    #[error(
        "entry {seq} cannot be replayed: the log must belong to a DeMLS group and start with its create \
         entry"
    )]
    WrongKind {
        /// The entry.
        seq: u64,
    },
}

/// Verifies the next entry of the canonical log. Returns the change to store, or the reason why the entry is
/// invalid.
///
/// This function also recomputes the owed removals. They are part of the hash, so a cluster that computes
/// them differently is detected.
pub fn follow<V: ForkView>(
    view: &V,
    group_id: &GroupId,
    entry: &LogEntry,
) -> Read<Result<ForkChange, FollowError>, V> {
    let mut draft = Draft::new(view)?;
    if let Err(error) = step(&mut draft, group_id, entry)? {
        return Ok(Err(error));
    }
    Ok(check(&draft, entry).map(|()| draft.finish().unwrap_or_default()))
}

/// Processes an entry that retention has deleted. Values that only the payload could prove are trusted: its
/// id, its chain hash, the owed removals and the entries that lost. The first retained entry is verified
/// against the last of these hashes.
pub fn follow_pruned<V: ForkView>(
    view: &V,
    pruned: &PrunedEntry,
) -> Read<Result<ForkChange, FollowError>, V> {
    let mut draft = Draft::new(view)?;
    if let Err(error) = step_pruned(&mut draft, pruned)? {
        return Ok(Err(error));
    }
    Ok(check(&draft, &pruned.entry).map(|()| draft.finish().unwrap_or_default()))
}

fn step_pruned<V: ForkView>(
    draft: &mut Draft<'_, V>,
    pruned: &PrunedEntry,
) -> Read<Result<(), FollowError>, V> {
    let PrunedEntry { entry, id, dead } = pruned;
    let (seq, head) = (entry.seq, draft.head);
    match (&entry.item, head) {
        (Item::Content(content), _) if (content.kind() == EntryKind::Create) == head.is_none() => {
            if let Some(head) = head.filter(|head| entry.epoch > head.epoch) {
                return Ok(Err(ChainError::Epoch { seq, expected: head.epoch, got: entry.epoch }.into()));
            }
            let made =
                Made { epoch: entry.epoch, author: entry.author.as_ref(), content, offer: Offer::default() };
            let new = NewEntry { head, id: *id, state_id: entry.state_id, chain: Some(entry.chain) };
            let mut change = new.change(draft, &made)?;
            change.recent_put = change.recent_put.filter(|_| content.kind() == EntryKind::PolicyChange);
            draft.take(change, &entry.facts, Payload::Submission)?;
        }
        (Item::Mark(mark @ (Mark::Side { ids, .. } | Mark::Late { ids })), Some(head)) => {
            if let Some(id) = ids.get(dead.len()) {
                return Ok(Err(FollowError::MissingBody { seq, id: *id }));
            }
            if let Mark::Side { owed, .. } = mark {
                draft.fork.owed = owed.iter().copied().collect();
            }
            draft.append_mark(head, mark.clone())?;
            for (id, dead) in ids.iter().zip(dead) {
                // What its ancestors say is in `dead` already.
                draft.bury(*id, &head.state_id, Dead { seq, ..*dead })?;
            }
        }
        (Item::Mark(stable), Some(head)) => return follow_mark(draft, head, entry, stable),
        _ => return Ok(Err(FollowError::WrongKind { seq })),
    }
    Ok(Ok(()))
}

fn step<V: ForkView>(
    draft: &mut Draft<'_, V>,
    group_id: &GroupId,
    entry: &LogEntry,
) -> Read<Result<(), FollowError>, V> {
    let LogEntry { seq, epoch, state_id, ref author, ref item, ref facts, .. } = *entry;
    let head = match (draft.head, item) {
        (Some(head), _) if head.kind == GroupKind::Demls => Some(head),
        (None, Item::Content(content)) if content.kind() == EntryKind::Create => None,
        _ => return Ok(Err(FollowError::WrongKind { seq })),
    };
    let content = match (item, head) {
        (Item::Content(content), _) => content,
        (Item::Mark(mark), Some(head)) => return follow_mark(draft, head, entry, mark),
        (Item::Mark(_), None) => return Ok(Err(FollowError::WrongKind { seq })),
    };
    let made = Made { epoch, author: author.as_ref(), content, offer: Offer::default() };
    match (content.kind(), head) {
        (EntryKind::Commit, Some(head)) => {
            let id = entry_id(&head.state_id, content);
            if epoch != head.epoch {
                return Ok(Err(ChainError::Epoch { seq, expected: head.epoch, got: epoch }.into()));
            }
            draft.append(id, id.as_state(), &made, facts, Payload::Submission)?;
        }
        (EntryKind::Proposal | EntryKind::Application, Some(head)) => {
            if draft.canonical_epoch(&state_id)? != Some(epoch) {
                let expected = head.state_id;
                return Ok(Err(ChainError::State { seq, expected, got: state_id }.into()));
            }
            draft.append(entry_id(&state_id, content), state_id, &made, facts, Payload::Submission)?;
        }
        _ => {
            let Some(author) = author.clone() else {
                return Ok(Err(FollowError::WrongKind { seq }));
            };
            let content = content.clone();
            let group_id = group_id.clone();
            let submission = Submission { group_id, author, epoch, parent_state_id: None, content };
            match apply(draft, &submission, Offer::default())? {
                (_, Some(change)) => draft.take(change, facts, Payload::Submission)?,
                (Decision::Refused(refusal), None) => {
                    return Ok(Err(FollowError::Refused { seq, refusal }));
                }
                (_, None) => {
                    let expected = draft.head.map_or(1, |head| head.seq.saturating_add(1));
                    return Ok(Err(ChainError::Seq { expected, got: seq }.into()));
                }
            }
        }
    }
    Ok(Ok(()))
}

fn follow_mark<V: ForkView>(
    draft: &mut Draft<'_, V>,
    head: Head,
    entry: &LogEntry,
    mark: &Mark,
) -> Read<Result<(), FollowError>, V> {
    let seq = entry.seq;
    match mark {
        Mark::Stable { position } => {
            if *position > head.seq {
                return Ok(Err(ChainError::Seq { expected: head.seq, got: *position }.into()));
            }
            let epoch = crate::rules::record(draft, *position)?.epoch_after;
            draft.append_mark(head, mark.clone())?;
            draft.stand_at(*position, epoch);
        }
        Mark::Side { ids, .. } | Mark::Late { ids } => {
            let mut placed = Vec::new();
            let mut places: BTreeMap<EntryId, (Ancestry, bool)> = BTreeMap::new();
            for (index, id) in ids.iter().enumerate() {
                let Some(body) = entry.bodies.get(index).filter(|body| body.id() == *id) else {
                    return Ok(Err(FollowError::MissingBody { seq, id: *id }));
                };
                let Some(found) = place(draft, body, &places)? else {
                    return Ok(Err(FollowError::Gap { seq, id: *id }));
                };
                places.insert(*id, (found, body.is_commit()));
                placed.push(found.loser(*id, body));
            }
            if matches!(mark, Mark::Side { .. }) {
                put_aside(draft, &placed)?;
            } else {
                draft.append_mark(head, mark.clone())?;
                for Loser { id, parent, dead, .. } in placed {
                    draft.bury(id, &parent, Dead { seq, late: true, ..dead })?;
                }
            }
        }
    }
    Ok(Ok(()))
}

/// What was computed is what the entry states.
fn check<V: ForkView>(draft: &Draft<'_, V>, entry: &LogEntry) -> Result<(), FollowError> {
    let LogEntry { seq, chain, state_id, .. } = *entry;
    let Some(appended) = draft.change.appended.first() else { return Err(FollowError::WrongKind { seq }) };
    let record = &appended.change.record;
    if appended.change.seq != seq || draft.change.appended.len() > 1 {
        return Err(ChainError::Seq { expected: appended.change.seq, got: seq }.into());
    }
    if record.state_id != state_id {
        return Err(ChainError::State { seq, expected: record.state_id, got: state_id }.into());
    }
    if record.chain != chain {
        return Err(ChainError::Chain { seq, expected: record.chain, got: chain }.into());
    }
    Ok(())
}

//! Who is a member of an MLS group: the rules decide (`group_log::roster`), this stores what they say and reads it for gateways.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert::{self, refused},
    log::v1::{Reason, Refused},
    ordering::v1::{self as pb, outcome::Outcome},
};
use group_log::{
    Change, ClientId, EntryKind, Head, Submission,
    membership::{self, Departure},
    roster::{Denied, EpochStart, Removal, Roster, RosterChange, RosterView, Sender, Tenure, Update},
};

use super::{
    apply::Origin,
    batch::Batch,
    groups,
    keys::{RowKey, trailing_name},
    participants,
    payload::Payloads,
    place::PayloadRef,
    reader::{ShardReader, get_as},
    rows::{RecordRow, decode_number},
    shard::Rows,
    stamps,
};
use crate::{
    feature_level::{MEMBERSHIP, ROSTERS},
    storage::error::StorageError,
};

/// In the order of keys, after every client id.
pub(super) const LAST_CLIENT: [u8; 129] = [0xff; 129];

/// Members are read again this often when a commit changes them meanwhile.
const READ_ATTEMPTS: usize = 16;

/// Senders of a group whose tenures are cached.
const SENDERS_CACHED: usize = 4;

/// Copies of the rows that each entry of a group is checked against. They are cached with the group's head, so every command that writes
/// the roster or a tenure must update or reset them.
#[derive(Clone, Debug, Default)]
pub(super) struct CachedRoster {
    /// The default roster if the group has none. `None` if it has not been read.
    roster: Option<Roster>,
    /// The most recently read first.
    senders: Option<Arc<[(ClientId, Tenure)]>>,
}

impl CachedRoster {
    fn roster(&mut self, rows: &GroupRoster<'_, '_>) -> Result<Roster, StorageError> {
        match self.roster {
            Some(roster) => Ok(roster),
            None => Ok(*self.roster.insert(rows.stored()?.unwrap_or_default())),
        }
    }

    fn tenure(&mut self, rows: &GroupRoster<'_, '_>, client: &ClientId) -> Result<&Tenure, StorageError> {
        let mut senders = self.senders.take().unwrap_or_default();
        let position = senders.iter().position(|(sender, _)| sender == client);
        if position.is_none() {
            // The id may be a slice of a large request, which the cache must not keep alive.
            let copy = ClientId::new(client.as_bytes().to_vec()).unwrap_or_else(|_| client.clone());
            let older = senders.iter().take(SENDERS_CACHED - 1).cloned();
            senders = [(copy, rows.tenure(client)?)].into_iter().chain(older).collect();
        }
        Ok(&self.senders.insert(senders)[position.unwrap_or(0)].1)
    }

    fn update(&mut self, update: &Update) {
        self.roster = Some(update.roster);
        if !update.tenures.is_empty() {
            self.senders = None;
        }
    }
}

/// What a gateway with access control says of a submission.
pub(super) struct RosterClaim {
    pub sender: Sender,
    pub change: Option<Box<pb::RosterChange>>,
}

impl RosterClaim {
    /// Nothing if the gateway has no access control, or rosters are not kept yet.
    pub(super) fn take(
        batch: &Batch<'_>,
        submission: &mut pb::GroupSubmission,
    ) -> Result<Option<Self>, StorageError> {
        Ok(match submission.sender().known() {
            Some(sender) if batch.rules()? >= ROSTERS => {
                Some(Self { sender, change: submission.roster.take() })
            }
            _ => None,
        })
    }
}

/// What an entry changes about the members.
#[derive(Default)]
pub(super) struct Admitted {
    update: Option<Update>,
    change: membership::Change,
    /// The roster was behind, so no stamp is known to fit the tree.
    restarts: bool,
}

impl Admitted {
    pub(super) fn store(
        self,
        batch: &mut Batch<'_>,
        group: &[u8],
        entry: &Change,
        origin: Origin,
        cached: &mut CachedRoster,
    ) -> Result<(), StorageError> {
        let Admitted { mut update, change, restarts } = self;
        if let Some(update) = &mut update
            && batch.rules()? >= MEMBERSHIP
        {
            let mut is_changed = change.has_stamps;
            let changes_members = !update.tenures.is_empty() || !entry.welcomes.is_empty();
            if restarts || (changes_members && !change.has_stamps) {
                let welcomed: BTreeSet<_> = entry.welcomes.iter().map(|note| &note.client_id).collect();
                let is_stale =
                    |id: &ClientId| restarts || update.tenures.contains_key(id) || welcomed.contains(id);
                is_changed |= stamps::forget(batch, group, is_stale)?;
            }
            stamps::apply(batch, group, &change, entry.head.epoch);
            participants::depart(batch, group, &change, origin)?;
            if is_changed {
                update.roster.changed_seq = entry.seq;
            }
        }
        update.iter().for_each(|update| cached.update(update));
        store(batch, group, update);
        Ok(())
    }
}

/// The roster of one group.
pub(super) struct GroupRoster<'a, 'b> {
    pub batch: &'a Batch<'b>,
    pub group: &'a [u8],
}

impl GroupRoster<'_, '_> {
    fn stored(&self) -> Result<Option<Roster>, StorageError> {
        let row = self.batch.get(&RowKey::Roster { group: self.group })?;
        row.map(|row| Roster::decode(&row).map_err(|error| self.batch.rows.bad_row("a roster", error)))
            .transpose()
    }

    fn of_head(&self, head: &Head) -> Result<Option<Roster>, StorageError> {
        Ok(self.stored()?.filter(|roster| roster.describes(head.epoch)))
    }

    /// What a new entry changes, if the roster admits it. `void_seq` is the number of the group's newest void.
    pub(super) fn admit(
        &self,
        submission: &Submission,
        claim: RosterClaim,
        before: Option<&Head>,
        entry: &Change,
        void_seq: u64,
        cached: &mut CachedRoster,
    ) -> Result<Result<Admitted, Refused>, StorageError> {
        let stored = cached.roster(self)?;
        let mut roster = stored;
        let is_current = before.is_some_and(|head| roster.describes(head.epoch));
        if is_current {
            match roster.admit(claim.sender, cached.tenure(self, &submission.author)?) {
                Ok(counted) => roster = counted,
                Err(denied) => return Ok(Err(denied.into())),
            }
        }
        let is_level = self.batch.rules()? >= MEMBERSHIP;
        let begins_epoch = matches!(entry.record.kind, EntryKind::Commit | EntryKind::Create);
        let leaves =
            is_level && is_current && entry.record.kind == EntryKind::Proposal && claim.change.is_some();
        let counted = Update { roster, tenures: Default::default() };
        if !begins_epoch && !leaves {
            return Ok(Ok(Admitted { update: (roster != stored).then_some(counted), ..Admitted::default() }));
        }
        // A member may have left since the gateway read the roster.
        let is_fresh = |judged: u64| !is_level || !is_current || judged == 0 || judged == roster.changed_seq;
        let Some(wire) = claim.change.filter(|wire| wire.void_seq == void_seq && is_fresh(wire.judged_seq))
        else {
            return Ok(Err(unchecked()));
        };
        let change = convert::change_in(wire.membership.as_ref().filter(|_| is_level));
        let (change, members) = match change.and_then(|change| Ok((change, RosterChange::try_from(*wire)?))) {
            Ok(both) => both,
            Err(error) => return Ok(Err(Refused::from(&error))),
        };
        if leaves {
            return Ok(Ok(Admitted { update: Some(counted), change, restarts: false }));
        }
        let at = EpochStart { seq: entry.seq, epoch: entry.head.epoch, void_seq };
        Ok(match roster.commit(self, &members, at)? {
            Ok(Some(update)) => {
                Ok(Admitted { update: Some(update), change, restarts: before.is_some() && !is_current })
            }
            Ok(None) => Err(unchecked()),
            Err(denied) => Err(denied.into()),
        })
    }

    /// Whether the roster says that a client was removed.
    pub(super) fn was_removed(&self, client: &Bytes) -> Result<bool, StorageError> {
        let tenure = ClientId::new(client.clone()).ok().map(|client| self.tenure(&client)).transpose()?;
        Ok(tenure.is_some_and(|tenure| tenure.until().is_some()))
    }

    /// Whether it is the turn of a client that is no member any more. Nobody waits for that one.
    pub(super) fn is_turn_of_nobody(&self, head: &Head, at_ms: u64) -> Result<bool, StorageError> {
        let Some(turn) = head.turn else { return Ok(false) };
        let holder = self.batch.get(&RowKey::Turn { group: self.group, index: turn.at(at_ms).index })?;
        match holder.and_then(|holder| ClientId::new(holder).ok()) {
            Some(holder) if self.of_head(head)?.is_some() => Ok(!self.tenure(&holder)?.is_member()),
            _ => Ok(false),
        }
    }

    /// The removal that voiding the commit `seq` would undo.
    pub(super) fn removal_after(&self, seq: u64) -> Result<Option<Removal>, StorageError> {
        Ok(self.stored()?.and_then(|roster| roster.removal_after(seq)))
    }
}

/// Takes back what the commit `commit` and those after it have done to the members. `entry` is the one that voids them.
pub(super) fn void(
    batch: &mut Batch<'_>,
    group: &[u8],
    commit: u64,
    entry: &Change,
    origin: Origin,
) -> Result<(), StorageError> {
    let view = GroupRoster { batch, group };
    let Some(roster) = view.stored()? else { return Ok(()) };
    let (payloads, mut changed, mut changes) = (Payloads::new(&batch.rows), BTreeSet::new(), Vec::new());
    for seq in commit..entry.seq {
        if let Some(row) = groups::record_row(batch, group, seq)?
            && matches!(row.record.kind, EntryKind::Commit | EntryKind::Proposal)
            && let PayloadRef::Submission { index } = row.place
            && let Some(change) = payloads.roster_change(index)?
        {
            changes.extend(convert::change_in(change.membership.as_ref()).ok());
            changed.extend(
                change.added.into_iter().chain(change.removed).filter_map(|id| ClientId::new(id).ok()),
            );
        }
    }
    let at = EpochStart { seq: entry.seq, epoch: entry.head.epoch, void_seq: entry.seq };
    let Some(mut update) = roster.void(&view, commit, &changed, at)? else { return Ok(()) };
    if batch.rules()? >= MEMBERSHIP {
        stamps::undo(batch, group, &changes)?;
        update.roster.changed_seq = entry.seq;
        for client in &changed {
            participants::update(batch, group, client.person().as_bytes(), origin, |stay| {
                match stay.since_seq >= commit {
                    true => stay.depart(Departure::Removed),
                    false => stay,
                }
            })?;
        }
    }
    store(batch, group, Some(update));
    Ok(())
}

impl RosterView for GroupRoster<'_, '_> {
    type Error = StorageError;

    fn tenure(&self, client: &ClientId) -> Result<Tenure, StorageError> {
        let row = self.batch.get(&RowKey::Tenure { group: self.group, client: client.as_bytes() })?;
        let tenure = row.map(|row| Tenure::decode(&row)).transpose();
        Ok(tenure.map_err(|error| self.batch.rows.bad_row("a tenure", error))?.unwrap_or_default())
    }

    fn members(&self) -> Result<BTreeSet<ClientId>, StorageError> {
        let (group, bad) =
            (self.group, |error: &dyn std::fmt::Display| self.batch.rows.bad_row("a member", error));
        let (first, last) =
            (RowKey::Seat { group, client: &[] }, RowKey::Seat { group, client: &LAST_CLIENT });
        let client = |key: Vec<u8>| {
            let name = trailing_name(&key, 2 + group.len()).map_err(|error| bad(&error))?;
            ClientId::new(name).map_err(|error| bad(&error))
        };
        self.batch.keys(&first, &last, usize::MAX)?.into_iter().map(client).collect()
    }
}

fn store(batch: &mut Batch<'_>, group: &[u8], update: Option<Update>) {
    let Some(Update { roster, tenures }) = update else { return };
    batch.put(&RowKey::Roster { group }, roster.encode());
    for (client, tenure) in &tenures {
        let client = client.as_bytes();
        batch.put(&RowKey::Tenure { group, client }, tenure.encode());
        match tenure.since().filter(|_| tenure.is_member()) {
            Some(since) => batch.put_number(&RowKey::Seat { group, client }, since),
            None => batch.delete(&RowKey::Seat { group, client }),
        }
    }
}

/// A commit whose gateway took its epoch for another: that one reads the roster anew.
fn unchecked() -> Refused {
    let message = "the gateway's view of the group was out of date, and the commit was not stored: submit the same bytes again";
    refused(Reason::OutcomeUnknown, message, [("retry_after_ms", "0".into())])
}

/// A member says how many requests to join its group takes.
pub(super) fn set_join_requests(
    batch: &mut Batch<'_>,
    command: pb::SetJoinRequests,
) -> Result<Outcome, StorageError> {
    let ids =
        (convert::group_id("group_id", command.group_id), convert::client_id("client_id", command.client_id));
    let (group, client) = match ids {
        (Ok(group), Ok(client)) => (group.to_bytes(), client),
        (Err(error), _) | (_, Err(error)) => return Ok(Outcome::Refused(Refused::from(&error))),
    };
    let view = GroupRoster { batch, group: &group };
    let Some(roster) = batch.head(&group)?.map(|head| view.of_head(&head)).transpose()?.flatten() else {
        let message =
            "the cluster starts tracking this group's members at its next commit: commit, then call again";
        return Ok(Outcome::Refused(refused(Reason::WrongState, message, [])));
    };
    if !view.tenure(&client)?.is_member() {
        return Ok(Outcome::Refused(Denied::NotAMember.into()));
    }
    batch.put(&RowKey::Roster { group: &group }, roster.allowing_join_requests(command.per_epoch).encode());
    if let Some(mut known) = batch.known(&group) {
        known.past.roster = CachedRoster::default();
        batch.remember(&group, known);
    }
    Ok(Outcome::JoinRequestsSet(pb::JoinRequestsSet {}))
}

/// What a gateway is told of a group's roster.
#[derive(Default)]
pub(crate) struct RosterAnswer {
    pub roster: Option<pb::Roster>,
    pub standing: Option<pb::Standing>,
    pub creator: Bytes,
}

impl ShardReader {
    /// Whether the group has a roster for its current epoch, and no change of its members or void is newer than the entry `seq`.
    pub(crate) fn is_roster_unchanged(&self, group: &[u8], seq: u64) -> Result<bool, StorageError> {
        let is_unchanged =
            |roster: Roster, epoch| roster.describes(epoch) && roster.changed_seq.max(roster.void_seq) <= seq;
        let cached =
            self.state.peek(group, |known| Some(is_unchanged(known.past.roster.roster?, known.head.epoch)));
        if let Some(answer) = cached.flatten() {
            return Ok(answer);
        }
        let Some(head) = self.head(group)? else { return Ok(false) };
        let roster = self.read(|rows| get_as(rows, &RowKey::Roster { group }, |row| Roster::decode(&row)))?;
        Ok(roster.is_some_and(|roster| is_unchanged(roster, head.epoch)))
    }

    /// The newest roster without its members, unless it is older than `commit`.
    pub(crate) fn roster_after(
        &self,
        group: &[u8],
        commit: &concordat_proto::log::v1::Entry,
    ) -> Result<Option<pb::Roster>, StorageError> {
        self.read(|rows| {
            let roster = get_as(rows, &RowKey::Roster { group }, |row| Roster::decode(&row))?;
            let Some(roster) = roster.filter(|roster| roster.seq >= commit.seq) else { return Ok(None) };
            for_wire(rows, group, roster, &Default::default(), &pb::RosterQuery::default())
        })
    }

    /// The roster of `head`, which was read before, or a newer one. Nothing if the members changed during every attempt to read them.
    pub(crate) fn roster(
        &self,
        group: &[u8],
        head: &concordat_proto::log::v1::Head,
        query: &pb::RosterQuery,
    ) -> Result<Option<RosterAnswer>, StorageError> {
        self.read(|rows| {
            let first = get_as(rows, &RowKey::Record { group, seq: 1 }, |row| RecordRow::decode(&row))?;
            let creator =
                first.and_then(|row| row.record.author).map(|author| author.to_bytes()).unwrap_or_default();
            let stored = || get_as(rows, &RowKey::Roster { group }, |row| Roster::decode(&row));
            for _ in 0..READ_ATTEMPTS {
                let before = stored()?;
                let roster =
                    before.map(|roster| for_wire(rows, group, roster, head, query)).transpose()?.flatten();
                let standing = (!query.client_id.is_empty())
                    .then(|| standing(rows, group, &query.client_id))
                    .transpose()?;
                if stored()?.map(|roster| roster.changed_seq) == before.map(|roster| roster.changed_seq) {
                    return Ok(Some(RosterAnswer { roster, standing, creator }));
                }
            }
            Ok(None)
        })
    }
}

/// Nothing if the roster is behind the head.
fn for_wire(
    rows: &Rows<'_>,
    group: &[u8],
    roster: Roster,
    head: &concordat_proto::log::v1::Head,
    query: &pb::RosterQuery,
) -> Result<Option<pb::Roster>, StorageError> {
    let Some(epoch) = roster.epoch.filter(|epoch| (roster.void_seq, *epoch) >= (head.void_seq, head.epoch))
    else {
        return Ok(None);
    };
    let (mut members, mut stamps, mut held_bans) = (Vec::new(), Vec::new(), Vec::new());
    if query.with_members && (query.known_changed_seq == 0 || query.known_changed_seq != roster.changed_seq) {
        (stamps, held_bans) = stamps::for_wire(rows, group)?;
        let (first, last) =
            (RowKey::Seat { group, client: &[] }, RowKey::Seat { group, client: &LAST_CLIENT });
        rows.scan(&first.encode(), last.encode(), usize::MAX, |key, value| {
            let bad = |error| rows.bad_row("a member", error);
            let client_id = trailing_name(key, 2 + group.len()).map_err(bad)?;
            members.push(pb::RosterMember {
                client_id,
                since: decode_number(Bytes::copy_from_slice(value)).map_err(bad)?,
            });
            Ok(true)
        })?;
    }
    Ok(Some(pb::Roster {
        epoch,
        void_seq: roster.void_seq,
        seq: roster.seq,
        started_seq: roster.started_seq,
        changed_seq: roster.changed_seq,
        members,
        handshakes: pb::Handshakes::from(roster.handshakes).into(),
        follows_removal: roster.removal.is_some_and(|removal| removal.epoch == epoch),
        join_requests: roster.join_requests_allowed,
        keeps_stamps: get_as(rows, &RowKey::Rules, decode_number)?
            .is_some_and(|level| level >= MEMBERSHIP.into()),
        stamps,
        held_bans,
    }))
}

fn standing(rows: &Rows<'_>, group: &[u8], client: &[u8]) -> Result<pb::Standing, StorageError> {
    let tenure = get_as(rows, &RowKey::Tenure { group, client }, |row| Tenure::decode(&row))?;
    let has_joined = tenure.is_some() || rows.get(&RowKey::Joined { client, group }.encode())?.is_some();
    let tenure = tenure.unwrap_or_default();
    let (since, until) = (tenure.since().unwrap_or(0), tenure.until().unwrap_or(0));
    Ok(pb::Standing {
        is_member: tenure.is_member(),
        since,
        until,
        has_joined,
        person_has_joined: has_joined,
    })
}

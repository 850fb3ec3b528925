//! Which groups a person is in, for both kinds of groups: the rules are in `group_log::participant`.
//!
//! Each row is found from its person and, through [`RowKey::Party`], from its group, so deleting either deletes it.

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{self as log, Refused},
    ordering::v1::{AccountChanged, AnswerGroup, outcome::Outcome},
};
use group_log::{ClientId, account::digest, membership::Change, participant::Participant};

use super::{
    apply::Origin,
    batch::Batch,
    branches::LAST_GROUP,
    heads,
    keys::{RowKey, trailing_name},
    reader::{ShardReader, get_as},
    roster::LAST_CLIENT,
    rows::{RecordRow, decode_number},
};
use crate::{
    feature_level::{EARLIER_ANSWERS, KEPT_INVITATIONS, MEMBERSHIP},
    storage::error::StorageError,
};

pub(super) fn stored(
    batch: &Batch<'_>,
    group: &[u8],
    person: &[u8],
) -> Result<Option<Participant>, StorageError> {
    let row = batch.get(&RowKey::Participant { person, group })?;
    row.map(|row| Participant::decode(&row).map_err(|error| batch.rows.bad_row("a participant", error)))
        .transpose()
}

pub(super) fn put(
    batch: &mut Batch<'_>,
    group: &[u8],
    person: &[u8],
    participant: &Participant,
    origin: Origin,
) {
    batch.put(&RowKey::Participant { person, group }, participant.encode());
    batch.put(&RowKey::Party { group, client: person }, []);
    batch.account_changed(person, Some(origin.index));
}

/// Changes a participant, if there is one.
pub(super) fn update(
    batch: &mut Batch<'_>,
    group: &[u8],
    person: &[u8],
    origin: Origin,
    change: impl FnOnce(Participant) -> Participant,
) -> Result<(), StorageError> {
    if let Some(before) = stored(batch, group, person)? {
        let after = change(before.clone());
        if after != before {
            put(batch, group, person, &after, origin);
        }
    }
    Ok(())
}

/// `author` has brought `client` into the group with the entry `seq`, or is that client and has committed.
pub(super) fn enter(
    batch: &mut Batch<'_>,
    group: &[u8],
    client: &ClientId,
    author: &ClientId,
    seq: u64,
    origin: Origin,
) -> Result<(), StorageError> {
    let joined = RowKey::Joined { client: client.as_bytes(), group };
    let is_new = batch.get(&joined)?.is_none();
    if is_new {
        batch.put(&joined, []);
        batch.put(&RowKey::Party { group, client: client.as_bytes() }, []);
    }
    let person = client.person();
    let before = stored(batch, group, person.as_bytes())?;
    // A member from before participants were kept has come in at an unknown time.
    let (seq, at_ms) =
        if before.is_none() && !is_new && client == author { (0, 0) } else { (seq, origin.at_ms) };
    if let Some(mut entered) = Participant::enter(before.as_ref(), &person, author, seq, at_ms) {
        if author.person() == person && batch.rules()? < KEPT_INVITATIONS {
            entered.unanswered = None;
        }
        if !entered.earlier.is_empty() && batch.rules()? < EARLIER_ANSWERS {
            entered.earlier.clear();
        }
        put(batch, group, person.as_bytes(), &entered, origin);
    }
    Ok(())
}

/// Ends the stays that an entry ends.
pub(super) fn depart(
    batch: &mut Batch<'_>,
    group: &[u8],
    change: &Change,
    origin: Origin,
) -> Result<(), StorageError> {
    let mut departed = change.departed.iter();
    departed
        .try_for_each(|(person, why)| update(batch, group, person.as_bytes(), origin, |of| of.depart(*why)))
}

/// Retention is about to delete the entry that says that these clients came in. Their rows must still be found from the group.
pub(super) fn keep_findable(
    batch: &mut Batch<'_>,
    group: &[u8],
    recipients: &[log::WelcomeRecipient],
) -> Result<(), StorageError> {
    for client in recipients.iter().map(|to| &to.client_id[..]) {
        if batch.rules()? >= MEMBERSHIP && batch.get(&RowKey::Joined { client, group })?.is_some() {
            batch.put(&RowKey::Party { group, client }, []);
        }
    }
    Ok(())
}

/// A person accepts an invitation, or dismisses a lost group.
pub(super) fn answer(
    batch: &mut Batch<'_>,
    command: AnswerGroup,
    origin: Origin,
) -> Result<Outcome, StorageError> {
    let AnswerGroup { group_id, client_id, accept_seq, dismiss } = command;
    let (group, client) =
        match (convert::group_id("group_id", group_id), convert::client_id("client_id", client_id)) {
            (Ok(group), Ok(client)) => (group, client),
            (Err(error), _) | (_, Err(error)) => return Ok(Outcome::Refused(Refused::from(&error))),
        };
    update(batch, group.as_bytes(), client.person().as_bytes(), origin, |participant| {
        let participant = if accept_seq > 0 { participant.accept(accept_seq) } else { participant };
        if dismiss { participant.dismiss() } else { participant }
    })?;
    Ok(Outcome::AccountChanged(AccountChanged::default()))
}

impl ShardReader {
    /// A person's groups after `after` in the order of keys, at most `max`.
    pub(crate) fn own_groups(
        &self,
        person: &[u8],
        after: Option<&[u8]>,
        max: usize,
    ) -> Result<Vec<log::OwnGroup>, StorageError> {
        self.read(|rows| {
            let mut start = RowKey::Participant { person, group: after.unwrap_or_default() }.encode();
            start.extend(after.map(|_| 0));
            let (end, mut groups) = (RowKey::Participant { person, group: &LAST_GROUP }.encode(), Vec::new());
            rows.scan(&start, end, usize::MAX, |key, row| {
                let bad = |error: &dyn std::fmt::Display| rows.bad_row("a participant", error);
                let group_id = trailing_name(key, 2 + person.len()).map_err(|error| bad(&error))?;
                let participant = Participant::decode(row).map_err(|error| bad(&error))?;
                // The rows of a deleted group are erased step by step.
                if let Some(head) = heads::head(rows, &group_id)? {
                    groups.push(log::OwnGroup {
                        group_id,
                        kind: log::GroupKind::from(head.kind).into(),
                        participation: log::Participation::from(participant.departure).into(),
                        since_seq: participant.since_seq,
                        since_ms: participant.since_ms,
                        unanswered_inviter: participant.unanswered.map_or(Bytes::new(), |id| id.to_bytes()),
                        earlier: (participant.earlier.iter())
                            .map(|of| log::EarlierAnswer {
                                since_seq: of.since_seq,
                                until_seq: of.until_seq,
                                is_accepted: of.is_accepted,
                            })
                            .collect(),
                    });
                }
                Ok(groups.len() < max)
            })?;
            Ok(groups)
        })
    }

    /// The person who created a group; empty if that is not known.
    pub(crate) fn creator(&self, group: &[u8]) -> Result<Bytes, StorageError> {
        self.read(|rows| {
            let first = get_as(rows, &RowKey::Record { group, seq: 1 }, |row| RecordRow::decode(&row))?;
            Ok(first.and_then(|row| row.record.author).map_or(Bytes::new(), |by| by.person().to_bytes()))
        })
    }

    /// The people who are in a group now, at most `max`.
    pub(crate) fn participants(
        &self,
        group: &[u8],
        max: usize,
    ) -> Result<Vec<(ClientId, Participant)>, StorageError> {
        self.read(|rows| {
            let [start, end] = [&[][..], &LAST_CLIENT].map(|client| RowKey::Party { group, client }.encode());
            let mut people = Vec::new();
            rows.scan(&start, end, usize::MAX, |key, _| {
                let bad = |error: &dyn std::fmt::Display| rows.bad_row("a participant", error);
                let person = trailing_name(key, 2 + group.len()).map_err(|error| bad(&error))?;
                if let Some(row) = rows.get(&RowKey::Participant { person: &person, group }.encode())? {
                    let stay = Participant::decode(&row).map_err(|error| bad(&error))?;
                    if stay.departure.is_none() {
                        people.push((ClientId::new(person).map_err(|error| bad(&error))?, stay));
                    }
                }
                Ok(people.len() < max)
            })?;
            Ok(people)
        })
    }

    /// Whether a person, or one of these devices of it, ever came into a group.
    pub(crate) fn has_joined(
        &self,
        group: &[u8],
        person: &[u8],
        devices: &[&[u8]],
    ) -> Result<bool, StorageError> {
        self.read(|rows| {
            let joined = devices.iter().map(|client| RowKey::Joined { client, group });
            for key in joined.chain([RowKey::Participant { person, group }]) {
                if rows.get(&key.encode())?.is_some() {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// The log index at which something of a person's last changed in this shard; 0 if nothing has.
    pub(crate) fn account_version(&self, person: &[u8]) -> Result<u64, StorageError> {
        let key = RowKey::AccountVersion { person: &digest(person) };
        self.read(|rows| Ok(get_as(rows, &key, decode_number)?.unwrap_or_default()))
    }
}

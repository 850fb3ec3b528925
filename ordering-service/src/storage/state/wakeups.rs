//! Where clients can be woken, and who wakes them.
//!
//! When there is news for a client that does not listen, several gateways may know of it. The one that takes the wake-up first does it, and
//! until the client has come nobody does it again for that group. Whoever has taken one and does not say in time that it is done may be gone: then others
//! may take it, a bounded number of times.

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{PushSubscription, Reason, Refused, Wakeup},
    ordering::v1::{
        ClientWakeups, ForgetWakeup, NoteWakeups, RegisterWakeup, TakeWakeups, WakeupsChanged, WakeupsNoted,
        WakeupsTaken, command::Command as Kind, outcome::Outcome,
    },
    push::{Notification, TOPIC_BYTES, is_native},
};

use super::{
    account_records::is_muted,
    apply::{Origin, unknown_command},
    batch::Batch,
    key_packages::{check_client, too_large},
    keys::{RowKey, trailing_name},
    reader::{ShardReader, get_as},
    shard::Rows,
    wakeup_row::{PushTarget, Stage, WakeupsRow},
};
use crate::{
    feature_level::PUSH_TOPICS,
    storage::{
        error::StorageError,
        limits::{WAKEUP_ENDPOINT_BYTES, WAKEUPS_NOTED, WAKEUPS_PER_CLIENT, WAKEUPS_TAKEN},
    },
};

/// Carries out a command about wake-ups.
pub(super) fn command(batch: &mut Batch<'_>, command: Kind, origin: Origin) -> Result<Outcome, StorageError> {
    match command {
        Kind::RegisterWakeup(command) => register(batch, command, origin),
        Kind::ForgetWakeup(command) => forget(batch, command),
        Kind::TakeWakeups(command) => take(batch, command, origin),
        Kind::NoteWakeups(command) => note(batch, command, origin),
        _ => Ok(unknown_command()),
    }
}

fn register(batch: &mut Batch<'_>, command: RegisterWakeup, origin: Origin) -> Result<Outcome, StorageError> {
    let RegisterWakeup { client_id: client, subscription } = command;
    let subscription = subscription.unwrap_or_default();
    let is_phone = is_native(&subscription.endpoint) && batch.rules()? >= PUSH_TOPICS;
    if let Some(refused) = check_client(&client).or_else(|| check_subscription(&subscription, is_phone)) {
        return Ok(Outcome::Refused(refused));
    }
    let mut row = row(batch, &client)?.unwrap_or_default();
    let before = row.clone();
    row.places.retain(|place| place.subscription.endpoint != subscription.endpoint);
    if row.places.len() == before.places.len() {
        // What woke it last may have gone to a place that is no more.
        row.stages.clear();
    }
    // A phone has one token. Its old one may still work, and would show every notification twice.
    row.places.retain(|place| !(is_phone && is_native(&place.subscription.endpoint)));
    row.places.push(PushTarget { subscription, at_ms: origin.at_ms });
    row.places.drain(..row.places.len().saturating_sub(WAKEUPS_PER_CLIENT));
    store(batch, &client, &before, row)
}

pub(super) fn forget(batch: &mut Batch<'_>, command: ForgetWakeup) -> Result<Outcome, StorageError> {
    let ForgetWakeup { client_id: client, endpoint } = command;
    if let Some(refused) = check_client(&client) {
        return Ok(Outcome::Refused(refused));
    }
    let Some(before) = row(batch, &client)? else {
        return Ok(Outcome::WakeupsChanged(WakeupsChanged::default()));
    };
    let mut row = before.clone();
    row.places.retain(|place| !endpoint.is_empty() && place.subscription.endpoint != endpoint);
    store(batch, &client, &before, row)
}

fn take(batch: &mut Batch<'_>, command: TakeWakeups, origin: Origin) -> Result<Outcome, StorageError> {
    let TakeWakeups { taker, client_ids, others, topics, other_topics } = command;
    if let Some(refused) = check_taker(&taker)
        .or_else(|| check_clients("client_ids", &client_ids, WAKEUPS_TAKEN))
        .or_else(|| check_clients("others", &others, WAKEUPS_TAKEN))
    {
        return Ok(Outcome::Refused(refused));
    }
    let mut taken = WakeupsTaken::default();
    let rules = batch.rules()?;
    let own = notifications(rules, client_ids, topics).map(|news| (news, true));
    for (news, is_own) in own.chain(notifications(rules, others, other_topics).map(|news| (news, false))) {
        let Some(before) = row(batch, &news.client)? else { continue };
        let (mut row, stage) = (before.clone(), before.stage(&news.topic));
        let record = |key: &RowKey<'_>| batch.get_as(key, "a record", Ok);
        let (stage, is_taken) = if is_muted(record, &news, origin.at_ms)? {
            (Stage::Quiet, false)
        } else if is_own {
            row.forget_old(origin.at_ms);
            stage.taken(&taker, origin.at_ms)
        } else {
            (stage.left_to_others(origin.at_ms), false)
        };
        row.set_stage(&news.topic, stage);
        let subscriptions: Vec<_> = row.places.iter().map(|place| place.subscription.clone()).collect();
        store(batch, &news.client, &before, row)?;
        if is_taken && !subscriptions.is_empty() {
            taken.clients.push(ClientWakeups { client_id: news.client, subscriptions, topic: news.topic });
        }
    }
    Ok(Outcome::WakeupsTaken(taken))
}

fn note(batch: &mut Batch<'_>, command: NoteWakeups, origin: Origin) -> Result<Outcome, StorageError> {
    let NoteWakeups { taker, woken, came, woken_topics, came_topics } = command;
    let refused = match woken.is_empty() {
        true => None,
        false => check_taker(&taker),
    };
    let limit = WAKEUPS_NOTED.saturating_sub(woken.len());
    if let Some(refused) = refused
        .or_else(|| check_clients("woken", &woken, WAKEUPS_NOTED))
        .or_else(|| check_clients("came", &came, limit))
    {
        return Ok(Outcome::Refused(refused));
    }
    let rules = batch.rules()?;
    let woken = notifications(rules, woken, woken_topics).map(|news| (news, true));
    for (news, is_woken) in woken.chain(notifications(rules, came, came_topics).map(|news| (news, false))) {
        let Some(before) = row(batch, &news.client)? else { continue };
        let mut row = before.clone();
        match is_woken {
            true => row.set_stage(&news.topic, before.stage(&news.topic).woken_by(&taker, origin.at_ms)),
            false => row.stages.retain(|topic, _| !news.topic.is_empty() && *topic != news.topic),
        }
        store(batch, &news.client, &before, row)?;
    }
    Ok(Outcome::WakeupsNoted(WakeupsNoted {}))
}

/// A topic counts as unknown if it is malformed, or if the shard's feature level has none.
fn known_topic(rules: u32, topic: &Bytes) -> Bytes {
    if rules >= PUSH_TOPICS && topic.len() == TOPIC_BYTES { topic.clone() } else { Bytes::new() }
}

fn notifications(rules: u32, clients: Vec<Bytes>, topics: Vec<Bytes>) -> impl Iterator<Item = Notification> {
    let known = move |news: Notification| Notification { topic: known_topic(rules, &news.topic), ..news };
    Notification::zip(clients, topics).into_iter().map(known)
}

fn row(batch: &Batch<'_>, client: &[u8]) -> Result<Option<WakeupsRow>, StorageError> {
    batch.get_as(&RowKey::Wakeups { client }, "where a client can be woken", WakeupsRow::decode)
}

/// Stores what has changed. Nothing is left of a client that can be woken nowhere.
fn store(
    batch: &mut Batch<'_>,
    client: &Bytes,
    before: &WakeupsRow,
    after: WakeupsRow,
) -> Result<Outcome, StorageError> {
    let due = WakeupsRow::due_ms;
    if due(before) != due(&after) {
        if let Some(at_ms) = due(before) {
            batch.delete(&RowKey::WakeupDue { at_ms, client });
        }
        if let Some(at_ms) = due(&after) {
            batch.put(&RowKey::WakeupDue { at_ms, client }, Bytes::new());
        }
    }
    let key = RowKey::Wakeups { client };
    if after.places.is_empty() {
        batch.delete(&key);
    } else if after != *before {
        batch.put(&key, after.encode());
    }
    let registered = u32::try_from(after.places.len()).unwrap_or(u32::MAX);
    Ok(Outcome::WakeupsChanged(WakeupsChanged { registered }))
}

/// What can be said of a subscription without the push service.
fn check_subscription(subscription: &PushSubscription, is_native: bool) -> Option<Refused> {
    let PushSubscription { endpoint, public_key, auth_secret } = subscription;
    if endpoint.len() > WAKEUP_ENDPOINT_BYTES {
        return Some(too_large("subscription.endpoint", WAKEUP_ENDPOINT_BYTES, endpoint.len()));
    }
    let (key_bytes, key) = if is_native { (0, "empty") } else { (65, "65 bytes") };
    let expected = [
        (
            "subscription.endpoint",
            is_native || endpoint.starts_with("https://"),
            "an https URL (APNs and FCM need all nodes upgraded)",
            endpoint.len(),
        ),
        ("subscription.public_key", public_key.len() == key_bytes, key, public_key.len()),
        ("subscription.auth_secret", auth_secret.len() == 16, "16 bytes", auth_secret.len()),
    ];
    let (field, _, expected, got) = expected.into_iter().find(|(_, is_right, ..)| !is_right)?;
    // The URL itself is a secret.
    Some(malformed(field, expected, format_args!("{got} bytes")))
}

fn check_taker(taker: &[u8]) -> Option<Refused> {
    (taker.len() != 16).then(|| malformed("taker", "16 bytes", taker.len()))
}

fn check_clients(field: &'static str, clients: &[Bytes], limit: usize) -> Option<Refused> {
    if clients.len() > limit {
        return Some(too_large(field, limit, clients.len()));
    }
    clients.iter().find_map(check_client)
}

fn malformed(field: &'static str, expected: &str, got: impl ToString) -> Refused {
    let got = got.to_string();
    let message = format!("{field} must be {expected}, got {got}");
    let facts = [("field", field.into()), ("expected", expected.into()), ("got", got)];
    convert::refused(Reason::Malformed, message, facts)
}

/// What there is to do about some clients if there is news for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sleepers {
    /// They can be woken, and nobody does it already.
    pub to_wake: Vec<Notification>,
    /// They were woken, or are about to be, and have not come since.
    pub woken: Vec<Bytes>,
}

impl ShardReader {
    /// Where a client can be woken at `now_ms`. For the directory shard.
    pub fn wakeups(&self, client: &[u8], now_ms: u64) -> Result<Vec<Wakeup>, StorageError> {
        self.read(|rows| {
            let mut row = stored(rows, client)?.unwrap_or_default();
            row.forget_old(now_ms);
            let wakeups = row.places.into_iter().map(|place| Wakeup {
                subscription: Some(place.subscription),
                registered_at: place.at_ms / 1000,
            });
            Ok(wakeups.collect())
        })
    }

    /// What there is to do about these clients if there is news for them at `now_ms`. For the directory shard.
    pub fn sleepers(&self, all: &[Notification], now_ms: u64) -> Result<Sleepers, StorageError> {
        let rules = self.rules()?;
        self.read(|rows| {
            let mut sleepers = Sleepers::default();
            for news in all {
                let Some(row) = stored(rows, &news.client)? else { continue };
                let topic = known_topic(rules, &news.topic);
                if row.stage(&topic).can_be_taken(now_ms)
                    && !is_muted(|key| get_as(rows, key, Ok::<_, std::convert::Infallible>), news, now_ms)?
                {
                    sleepers.to_wake.push(Notification { client: news.client.clone(), topic });
                }
                if !row.stages.is_empty() {
                    sleepers.woken.push(news.client.clone());
                }
            }
            Ok(sleepers)
        })
    }

    /// Clients whom somebody should have woken by `now_ms`, at most `max`, the longest due first. For the directory shard.
    pub(crate) fn overdue_wakeups(&self, now_ms: u64, max: usize) -> Result<Vec<Notification>, StorageError> {
        self.read(|rows| {
            let start = RowKey::WakeupDue { at_ms: 0, client: &[] }.encode();
            let end = RowKey::WakeupDue { at_ms: now_ms.saturating_add(1), client: &[] }.encode();
            let mut clients = Vec::new();
            rows.scan(&start, end, max, |key, _| {
                let client = trailing_name(key, 8);
                clients.push(client.map_err(|error| rows.bad_row("a wake-up that is due", error))?);
                Ok(true)
            })?;
            let mut overdue = Vec::new();
            for client in clients {
                let stages = stored(rows, &client)?.unwrap_or_default().stages.into_iter();
                let due = stages.filter(|(_, stage)| stage.due_ms().is_some_and(|due| due <= now_ms));
                overdue.extend(due.map(|(topic, _)| Notification { client: client.clone(), topic }));
            }
            overdue.truncate(max);
            Ok(overdue)
        })
    }
}

fn stored(rows: &Rows<'_>, client: &[u8]) -> Result<Option<WakeupsRow>, StorageError> {
    get_as(rows, &RowKey::Wakeups { client }, WakeupsRow::decode)
}

//! Where clients can be woken, and who wakes them.
//!
//! When there is news for a client that does not listen, several gateways may know of it. The one that takes the wake-up first does it, and
//! until the client has come nobody does it again. Whoever has taken one and does not say in time that it is done may be gone: then others
//! may take it, a bounded number of times.

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{PushSubscription, Reason, Refused, Wakeup},
    ordering::v1::{
        ClientWakeups, ForgetWakeup, NoteWakeups, RegisterWakeup, TakeWakeups, WakeupsChanged, WakeupsNoted,
        WakeupsTaken, command::Command as Kind, outcome::Outcome,
    },
};

use super::{
    apply::{Origin, unknown_command},
    batch::Batch,
    key_packages::{check_client, too_large},
    keys::{RowKey, trailing_name},
    reader::{ShardReader, get_as},
    shard::Rows,
};
use crate::storage::{
    error::StorageError,
    limits::{
        WAKEUP_AGAIN_DOUBLINGS, WAKEUP_AGAIN_MS, WAKEUP_AGE_MS, WAKEUP_ENDPOINT_BYTES, WAKEUP_TIMEOUT_MS,
        WAKEUP_TRIES, WAKEUPS_NOTED, WAKEUPS_PER_CLIENT, WAKEUPS_TAKEN,
    },
    wire::{DecodeError, Fields, Put},
};

/// What is stored of a client that can be woken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct WakeupsRow {
    /// The one that was registered last is the last.
    places: Vec<PushTarget>,
    stage: Stage,
}

/// One place, and when it was registered.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PushTarget {
    subscription: PushSubscription,
    at_ms: u64,
}

/// What is done about news for a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Nothing: there is none, as far as anybody has said.
    #[default]
    Quiet,
    /// Somebody has to wake it.
    Due {
        /// Who does it; empty if nobody has taken it.
        taker: Bytes,
        /// Whoever else wants to do it has to wait until then.
        until_ms: u64,
        /// How often it was taken.
        tries: u32,
        /// How often it was woken before without coming.
        unanswered: u32,
    },
    /// It was woken, and has not come yet.
    Woken {
        /// From then on more news wakes it again.
        until_ms: u64,
        /// How often that was so by now.
        unanswered: u32,
    },
}

impl Stage {
    /// Somebody may wake the client at `now_ms`.
    fn can_be_taken(&self, now_ms: u64) -> bool {
        match self {
            Stage::Quiet => true,
            Stage::Due { until_ms, .. } | Stage::Woken { until_ms, .. } => *until_ms <= now_ms,
        }
    }

    /// `taker` wants to wake the client. True if it is to do so.
    fn taken(&self, taker: &Bytes, now_ms: u64) -> (Self, bool) {
        let (tries, unanswered) = match self {
            // It has not heard the answer.
            Stage::Due { taker: before, .. } if before == taker => return (self.clone(), true),
            _ if !self.can_be_taken(now_ms) => return (self.clone(), false),
            Stage::Quiet => (0, 0),
            Stage::Due { tries, unanswered, .. } => (*tries, *unanswered),
            Stage::Woken { unanswered, .. } => (0, *unanswered),
        };
        if tries >= WAKEUP_TRIES {
            return (Stage::Quiet, false);
        }
        let until_ms = now_ms.saturating_add(WAKEUP_TIMEOUT_MS << tries);
        (Stage::Due { taker: taker.clone(), until_ms, tries: tries + 1, unanswered }, true)
    }

    /// There is news, and whoever says so does not speak for the client.
    fn left_to_others(&self, now_ms: u64) -> Self {
        let unanswered = match self {
            Stage::Quiet => 0,
            Stage::Woken { until_ms, unanswered } if *until_ms <= now_ms => *unanswered,
            _ => return self.clone(),
        };
        Stage::Due { taker: Bytes::new(), until_ms: now_ms, tries: 0, unanswered }
    }

    /// `taker` has woken the client.
    fn woken_by(&self, taker: &Bytes, now_ms: u64) -> Self {
        match self {
            Stage::Due { taker: by, unanswered, .. } if by == taker => {
                let pause = WAKEUP_AGAIN_MS << (*unanswered).min(WAKEUP_AGAIN_DOUBLINGS);
                Stage::Woken {
                    until_ms: now_ms.saturating_add(pause),
                    unanswered: unanswered.saturating_add(1),
                }
            }
            // The client has come meanwhile, or somebody else was faster.
            _ => self.clone(),
        }
    }

    /// When others may do what nobody has done.
    fn due_ms(&self) -> Option<u64> {
        match self {
            Stage::Due { until_ms, .. } => Some(*until_ms),
            Stage::Quiet | Stage::Woken { .. } => None,
        }
    }
}

/// The first byte of a row, for those who change what follows.
const VERSION: u8 = 1;

impl WakeupsRow {
    /// Forgets places that were not registered for too long.
    fn forget_old(&mut self, now_ms: u64) {
        self.places.retain(|place| place.at_ms.saturating_add(WAKEUP_AGE_MS) > now_ms);
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        match &self.stage {
            Stage::Quiet => bytes.put_byte(0),
            Stage::Due { taker, until_ms, tries, unanswered } => {
                bytes.put_byte(1);
                bytes.put_string(taker);
                bytes.put_int(*until_ms);
                bytes.put_int32(*tries);
                bytes.put_int32(*unanswered);
            }
            Stage::Woken { until_ms, unanswered } => {
                bytes.put_byte(2);
                bytes.put_int(*until_ms);
                bytes.put_int32(*unanswered);
            }
        }
        bytes.put_byte(u8::try_from(self.places.len()).unwrap_or(u8::MAX));
        for PushTarget { subscription, at_ms } in &self.places {
            bytes.put_string(subscription.endpoint.as_bytes());
            bytes.put_string(&subscription.public_key);
            bytes.put_string(&subscription.auth_secret);
            bytes.put_int(*at_ms);
        }
        bytes
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        const { assert!(WAKEUPS_PER_CLIENT < u8::MAX as usize) };
        let mut fields = Fields::new(bytes);
        let version = fields.byte("version")?;
        if version != VERSION {
            return Err(DecodeError::Value { what: "version", got: version.into() });
        }
        let stage = match fields.byte("stage")? {
            0 => Stage::Quiet,
            1 => Stage::Due {
                taker: fields.string("taker")?,
                until_ms: fields.int("until")?,
                tries: fields.int32("tries")?,
                unanswered: fields.int32("unanswered")?,
            },
            2 => Stage::Woken { until_ms: fields.int("until")?, unanswered: fields.int32("unanswered")? },
            got => return Err(DecodeError::Value { what: "stage", got: got.into() }),
        };
        let mut places = Vec::new();
        for _ in 0..fields.byte("places")? {
            let subscription = PushSubscription {
                endpoint: fields.text("endpoint")?,
                public_key: fields.string("public key")?,
                auth_secret: fields.string("authentication secret")?,
            };
            places.push(PushTarget { subscription, at_ms: fields.int("time of registration")? });
        }
        fields.end()?;
        Ok(WakeupsRow { places, stage })
    }
}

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
    if let Some(refused) = check_client(&client).or_else(|| check_subscription(&subscription)) {
        return Ok(Outcome::Refused(refused));
    }
    let mut row = row(batch, &client)?.unwrap_or_default();
    let before = row.clone();
    row.places.retain(|place| place.subscription.endpoint != subscription.endpoint);
    if row.places.len() == before.places.len() {
        // What woke it last may have gone to a place that is no more.
        row.stage = Stage::Quiet;
    }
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
    let TakeWakeups { taker, client_ids, others } = command;
    if let Some(refused) = check_taker(&taker)
        .or_else(|| check_clients("client_ids", &client_ids, WAKEUPS_TAKEN))
        .or_else(|| check_clients("others", &others, WAKEUPS_TAKEN))
    {
        return Ok(Outcome::Refused(refused));
    }
    let mut taken = WakeupsTaken::default();
    for client_id in client_ids {
        let Some(before) = row(batch, &client_id)? else { continue };
        let mut row = before.clone();
        row.forget_old(origin.at_ms);
        let (stage, is_taken) = row.stage.taken(&taker, origin.at_ms);
        row.stage = stage;
        let subscriptions: Vec<_> = row.places.iter().map(|place| place.subscription.clone()).collect();
        store(batch, &client_id, &before, row)?;
        if is_taken && !subscriptions.is_empty() {
            taken.clients.push(ClientWakeups { client_id, subscriptions });
        }
    }
    for client in others {
        let Some(before) = row(batch, &client)? else { continue };
        let row = WakeupsRow { stage: before.stage.left_to_others(origin.at_ms), ..before.clone() };
        store(batch, &client, &before, row)?;
    }
    Ok(Outcome::WakeupsTaken(taken))
}

fn note(batch: &mut Batch<'_>, command: NoteWakeups, origin: Origin) -> Result<Outcome, StorageError> {
    let NoteWakeups { taker, woken, came } = command;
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
    let woken = woken.iter().map(|client| (client, true));
    for (client, is_woken) in woken.chain(came.iter().map(|client| (client, false))) {
        let Some(before) = row(batch, client)? else { continue };
        let stage = match is_woken {
            true => before.stage.woken_by(&taker, origin.at_ms),
            false => Stage::Quiet,
        };
        store(batch, client, &before, WakeupsRow { stage, ..before.clone() })?;
    }
    Ok(Outcome::WakeupsNoted(WakeupsNoted {}))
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
    let due = |row: &WakeupsRow| row.stage.due_ms().filter(|_| !row.places.is_empty());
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
fn check_subscription(subscription: &PushSubscription) -> Option<Refused> {
    let PushSubscription { endpoint, public_key, auth_secret } = subscription;
    if endpoint.len() > WAKEUP_ENDPOINT_BYTES {
        return Some(too_large("subscription.endpoint", WAKEUP_ENDPOINT_BYTES, endpoint.len()));
    }
    let expected = [
        ("subscription.endpoint", endpoint.starts_with("https://"), "an https URL", endpoint.len()),
        ("subscription.public_key", public_key.len() == 65, "65 bytes", public_key.len()),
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
    pub to_wake: Vec<Bytes>,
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
    pub fn sleepers(&self, clients: &[Bytes], now_ms: u64) -> Result<Sleepers, StorageError> {
        self.read(|rows| {
            let mut sleepers = Sleepers::default();
            for client in clients {
                let Some(row) = stored(rows, client)? else { continue };
                if row.stage.can_be_taken(now_ms) {
                    sleepers.to_wake.push(client.clone());
                }
                if row.stage != Stage::Quiet {
                    sleepers.woken.push(client.clone());
                }
            }
            Ok(sleepers)
        })
    }

    /// Clients whom somebody should have woken by `now_ms`, at most `max`, the longest due first. For the directory shard.
    pub(crate) fn overdue_wakeups(&self, now_ms: u64, max: usize) -> Result<Vec<Bytes>, StorageError> {
        self.read(|rows| {
            let start = RowKey::WakeupDue { at_ms: 0, client: &[] }.encode();
            let end = RowKey::WakeupDue { at_ms: now_ms.saturating_add(1), client: &[] }.encode();
            let mut clients = Vec::new();
            rows.scan(&start, end, max, |key, _| {
                let client = trailing_name(key, 8);
                clients.push(client.map_err(|error| rows.bad_row("a wake-up that is due", error))?);
                Ok(true)
            })?;
            Ok(clients)
        })
    }
}

fn stored(rows: &Rows<'_>, client: &[u8]) -> Result<Option<WakeupsRow>, StorageError> {
    get_as(rows, &RowKey::Wakeups { client }, WakeupsRow::decode)
}

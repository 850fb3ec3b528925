//! A large message that is submitted again while it is being replicated shares the outcome of the first submission.
//!
//! Gateways resubmit after a few seconds. On a slow link each further copy in the log would delay the next message, and so cause more copies.

use std::{collections::hash_map::Entry, sync::Arc};

use bytes::Bytes;
use concordat_proto::ordering::v1::{Outcome, command::Command};
use foldhash::HashMap;
use parking_lot::Mutex;

use super::{commit_queue::Waiting, outbox::Outbox};
use crate::{limits, raft::proposals::Sink, storage::types::ResultSink, types::ShardId};

type Key = (ShardId, Bytes);
/// Where the outcome goes, and under which token.
type Repeat = (Arc<Outbox>, u64);

/// The large messages that this node has proposed or passed on and that are not decided yet, with their repetitions.
#[derive(Default)]
pub(super) struct Repeats(Mutex<HashMap<Key, Vec<Repeat>>>);

impl Repeats {
    /// The sink with which to propose `message`. `None` if it will get the outcome of an earlier one.
    pub(super) fn enter(self: &Arc<Self>, message: &Waiting) -> Option<Sink> {
        let outbox = message.outbox.clone();
        let is_for_group = matches!(message.read.as_deref(), Ok(Command::Group(_)));
        if !is_for_group || !is_large(&message.command) {
            return Some(outbox);
        }
        match self.0.lock().entry((message.shard, message.command.clone())) {
            Entry::Occupied(earlier) if earlier.get().len() >= limits::REPEATS_PER_MESSAGE => Some(outbox),
            Entry::Occupied(mut earlier) => {
                earlier.get_mut().push((outbox, message.token));
                None
            }
            Entry::Vacant(free) => {
                let key = Mutex::new(Some(free.key().clone()));
                free.insert(Vec::new());
                Some(Arc::new(First { repeats: self.clone(), key, outbox }))
            }
        }
    }
}

pub(super) fn is_large(command: &Bytes) -> bool {
    command.len() >= limits::REPEAT_SHARED_BYTES
}

struct First {
    repeats: Arc<Repeats>,
    /// Taken once the repetitions are answered.
    key: Mutex<Option<Key>>,
    outbox: Arc<Outbox>,
}

impl First {
    fn answer_repeats(&self, outcome: Option<&Outcome>) {
        let Some(key) = self.key.lock().take() else { return };
        let repeats = self.repeats.0.lock().remove(&key).unwrap_or_default();
        repeats.into_iter().for_each(|(outbox, token)| outbox.complete(token, outcome.cloned()));
    }
}

impl ResultSink<Outcome> for First {
    fn complete(&self, token: u64, outcome: Option<Outcome>) {
        self.answer_repeats(outcome.as_ref());
        self.outbox.complete(token, outcome);
    }
}

impl Drop for First {
    fn drop(&mut self) {
        self.answer_repeats(None);
    }
}

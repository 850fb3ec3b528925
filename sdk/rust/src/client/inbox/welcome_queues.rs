//! Pending Welcomes, with one queue for each shard.
//!
//! An acknowledgement covers all earlier Welcomes of its shard, so each queue is processed in order. The
//! queues are processed concurrently, so an unavailable shard delays only its own Welcomes.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
};

use concordat_proto::log::v1::PendingWelcome;
use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use group_log::GroupId;

use crate::{
    error::Error,
    limits::{WELCOME_SHARDS, WELCOME_STALL, WELCOMES_PER_SHARD},
    model::CallError,
    runtime::{Instant, sleep_until, timeout},
};

/// The group that a Welcome has added this client to, if that is to be reported.
type Taken = Result<Option<GroupId>, Error>;

struct Queue {
    /// The first one is being processed.
    welcomes: VecDeque<PendingWelcome>,
    /// When that began.
    since: Instant,
    /// A Welcome was left in the inbox. No later one may be processed, because its acknowledgement would
    /// delete that one.
    is_closed: bool,
}

/// The queues of one reader of the inbox. `take` processes one Welcome and acknowledges it.
pub(super) struct WelcomeQueues<'a, F> {
    take: F,
    by_shard: BTreeMap<u32, Queue>,
    taking: FuturesUnordered<BoxFuture<'a, (u32, Taken)>>,
    /// Whether any Welcome was processed.
    pub(super) has_taken: bool,
    /// The groups that were joined, each with the shard of its Welcome.
    pub(super) joined: Vec<(u32, GroupId)>,
    /// Why a shard's queue was abandoned.
    pub(super) failure: Option<Error>,
}

impl<'a, F: Fn(PendingWelcome) -> BoxFuture<'a, Taken>> WelcomeQueues<'a, F> {
    pub(super) fn new(take: F) -> Self {
        let (by_shard, taking, has_taken, joined, failure) = Default::default();
        WelcomeQueues { take, by_shard, taking, has_taken, joined, failure }
    }

    /// Reads and processes Welcomes until the stream ends, or until `is_enough`. Some may still be queued
    /// then.
    pub(super) async fn read(
        &mut self,
        welcomes: impl Stream<Item = Result<PendingWelcome, CallError>>,
        is_enough: impl Fn(&Self) -> bool,
    ) -> Result<(), CallError> {
        let mut welcomes = pin!(welcomes);
        while !is_enough(self) {
            // A full queue pauses the stream while it makes progress. Once it stalls, the stream continues
            // without that shard.
            let is_full = |queue: &Queue| !queue.is_closed && queue.welcomes.len() >= WELCOMES_PER_SHARD;
            let full = self.by_shard.values_mut().find(|queue| is_full(queue));
            let is_paused = full.is_some();
            let close_when_stalled = async {
                if let Some(queue) = full {
                    sleep_until(queue.since + WELCOME_STALL).await;
                    queue.is_closed = true;
                }
            };
            tokio::select! {
                biased;
                Some((shard, taken)) = self.taking.next() => self.finish(shard, taken),
                () = close_when_stalled, if is_paused => {}
                welcome = welcomes.next(), if !is_paused => match welcome {
                    Some(welcome) => self.push(welcome?),
                    None => break,
                },
            }
        }
        Ok(())
    }

    /// Processes the queued Welcomes until none is left, or none has been finished for [`WELCOME_STALL`].
    /// Returns whether none is left.
    pub(super) async fn drain_unless_stalled(&mut self) -> bool {
        while let Ok(next) = timeout(WELCOME_STALL, self.taking.next()).await {
            let Some((shard, taken)) = next else { return true };
            self.finish(shard, taken);
        }
        false
    }

    /// Whether some shard's queue is empty and has added this client to a group.
    pub(super) fn has_finished_a_shard(&self) -> bool {
        self.joined.iter().any(|(shard, _)| self.by_shard[shard].welcomes.is_empty())
    }

    /// Whether only a new stream can bring the next Welcome of some shard.
    pub(super) fn needs_new_stream(&self) -> bool {
        self.by_shard.values().any(|queue| queue.is_closed && queue.welcomes.is_empty())
    }

    /// To be called before a new stream is read, which begins at the first unacknowledged Welcome of each
    /// shard.
    pub(super) fn reopen(&mut self) {
        if self.failure.is_none() {
            self.by_shard.values_mut().for_each(|queue| queue.is_closed &= !queue.welcomes.is_empty());
        }
    }

    fn push(&mut self, welcome: PendingWelcome) {
        // Welcomes of branches have no position, and share the number of the directory, which holds none.
        let position = welcome.cursor.as_ref().and_then(|cursor| cursor.positions.first());
        let shard = position.map_or(0, |position| position.shard.min(WELCOME_SHARDS));
        let new = || Queue { welcomes: VecDeque::new(), since: Instant::now(), is_closed: false };
        let queue = self.by_shard.entry(shard).or_insert_with(new);
        if !queue.is_closed && !queue.welcomes.contains(&welcome) {
            queue.welcomes.push_back(welcome);
            if queue.welcomes.len() == 1 {
                self.begin(shard);
            }
        }
    }

    fn begin(&mut self, shard: u32) {
        if let Some(queue) = self.by_shard.get_mut(&shard)
            && let Some(first) = queue.welcomes.front()
        {
            queue.since = Instant::now();
            self.taking.push((self.take)(first.clone()).map(move |taken| (shard, taken)).boxed());
        }
    }

    fn finish(&mut self, shard: u32, taken: Taken) {
        let Some(queue) = self.by_shard.get_mut(&shard) else { return };
        match taken {
            Ok(joined) => {
                queue.welcomes.pop_front();
                self.has_taken = true;
                self.joined.extend(joined.map(|group| (shard, group)));
                self.begin(shard);
            }
            Err(error) => {
                queue.welcomes.clear();
                queue.is_closed = true;
                self.failure.get_or_insert(error);
            }
        }
    }
}

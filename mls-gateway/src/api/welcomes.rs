//! Welcomes: those that wait for a client, then those that come.

use std::{collections::BTreeMap, sync::Arc, vec};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{AckWelcomesRequest, AckWelcomesResponse, WatchWelcomesResponse},
    log::v1::{GroupKind, InboxCursor, PendingWelcome, ShardPosition},
    ordering::v1::{AckWelcomes, Command, command},
};
use futures::{StreamExt, channel::mpsc, stream};
use group_log::{ClientId, GroupId};
use parking_lot::Mutex;
use service_kit::net::Heard;
use tokio::{sync::watch, time::sleep};
use tonic::Status;

use super::{Answers, Api, subscribe::Who};
use crate::{
    cluster::{Final, FollowGuard, InboxSink},
    error::GatewayError,
    limits::{INBOX_BATCHES_MAX, RETRY_PAUSE_MAX, SHARDS_MAX},
    metrics,
    wakeups::Told,
};

/// A place in an inbox: how far each shard was read.
type Places = BTreeMap<u32, u64>;

/// The Welcomes of one client: those that wait, then those that come.
pub(super) struct Inbox {
    who: Arc<Who>,
    places: Places,
    /// Those that wait are read first, so that it is known when there are no more.
    is_behind: bool,
    live: Option<(FollowGuard, mpsc::Receiver<Vec<PendingWelcome>>)>,
    /// The site's copies of the waiting Welcomes were delivered.
    has_copies: bool,
    /// It was said that no more wait, although the cluster's were not read.
    has_skipped: bool,
    /// At a site: for each group, the state that the last Welcome from a branch has led to.
    from_branches: BTreeMap<Bytes, Bytes>,
    /// Where the version of the account goes, if that is wanted.
    account: Option<watch::Sender<u64>>,
    _counted: Counted,
}

impl Inbox {
    /// Begins after `cursor`.
    pub(super) fn open(who: Arc<Who>, cursor: InboxCursor) -> Result<Self, GatewayError> {
        let places = places(cursor)?;
        let (live, account, has_copies, has_skipped, from_branches) = Default::default();
        Ok(Self {
            who,
            places,
            is_behind: true,
            live,
            has_copies,
            has_skipped,
            from_branches,
            account,
            _counted: Counted::new(),
        })
    }

    /// The next Welcomes. Waits until there are some; once, it says that there were no more, by none.
    pub(super) async fn next(&mut self) -> Result<Vec<PendingWelcome>, GatewayError> {
        let who = Arc::clone(&self.who);
        let Some(registry) = who.api.demls.as_ref().filter(|_| who.api.directory.site.is_some()) else {
            return self.next_of_cluster().await;
        };
        let mut changes = registry.invitees.changes();
        loop {
            changes.borrow_and_update();
            let all = Box::pin(who.api.branch_welcomes(&who.client)).await?;
            let states =
                all.iter().map(|welcome| (welcome.group_id.clone(), welcome.state_id.clone())).collect();
            let before = std::mem::replace(&mut self.from_branches, states);
            let new: Vec<_> =
                all.into_iter().filter(|of| before.get(&of.group_id) != Some(&of.state_id)).collect();
            if !new.is_empty() {
                return Ok(new);
            }
            if self.is_behind && !self.has_skipped {
                let reading = Box::pin(
                    who.api
                        .cluster
                        .probe
                        .unless_late(who.api.cluster.reader.inbox(&who.client, cursor(&self.places))),
                );
                return match reading.await {
                    Some(found) => Ok(self.take_read(found?)),
                    None => Ok(self.skip_cluster()),
                };
            }
            tokio::select! {
                found = self.next_of_cluster() => return found,
                _ = changes.changed() => {}
            }
        }
    }

    /// The line of a site is down or late: its copies of the waiting Welcomes come first, and then the word that there are no more.
    fn skip_cluster(&mut self) -> Vec<PendingWelcome> {
        let copied = if std::mem::replace(&mut self.has_copies, true) {
            Vec::new()
        } else {
            self.who.api.copied_welcomes(&self.who.client)
        };
        self.has_skipped = copied.is_empty();
        copied
    }

    fn take_read(&mut self, found: Vec<PendingWelcome>) -> Vec<PendingWelcome> {
        self.is_behind = !found.is_empty();
        self.take(found)
    }

    async fn next_of_cluster(&mut self) -> Result<Vec<PendingWelcome>, GatewayError> {
        loop {
            if self.is_behind {
                let reading = self.who.api.cluster.reader.inbox(&self.who.client, cursor(&self.places));
                match Box::pin(reading).await {
                    // It goes on for as long as somebody waits. At a site whose line is down the read fails at once.
                    Err(error) if error.is_unreached() => sleep(RETRY_PAUSE_MAX).await,
                    found => return Ok(self.take_read(found?)),
                }
                continue;
            }
            let (following, arriving) = self.live.get_or_insert_with(|| {
                let (batches, arriving) = mpsc::channel(INBOX_BATCHES_MAX);
                let (client_id, places) = (self.who.client.clone(), self.places.clone());
                let sink = Arc::new(Sink {
                    client_id,
                    account: self.account.clone(),
                    open: Mutex::new((places, batches)),
                });
                (self.who.api.cluster.upstream.inbox(sink), arriving)
            });
            match arriving.next().await {
                Some(found) => {
                    let found = self.take(found);
                    if !found.is_empty() {
                        return Ok(found);
                    }
                }
                // Another try would end at once, too, and this task would never let go of its thread.
                None if following.is_over() => return Err(GatewayError::Stopping),
                // This client was so slow that its queue was full: it is followed anew from where it is.
                None => self.live = None,
            }
        }
    }

    /// Those that are new.
    fn take(&mut self, mut found: Vec<PendingWelcome>) -> Vec<PendingWelcome> {
        keep_new(&mut self.places, &mut found);
        found.iter().for_each(|welcome| self.who.api.is_invited(welcome));
        found
    }
}

/// A client that receives nothing but its Welcomes.
struct Watcher {
    inbox: Inbox,
    told: Option<Told>,
    found: vec::IntoIter<PendingWelcome>,
    is_over: bool,
}

impl Watcher {
    async fn next(mut self: Box<Self>) -> Option<(Result<WatchWelcomesResponse, Status>, Box<Self>)> {
        while !self.is_over {
            if let Some(welcome) = self.found.next() {
                if let Some(told) = &mut self.told {
                    told.tell(
                        concordat_proto::push::topic(&welcome.group_id),
                        self.inbox.is_behind && !self.inbox.has_skipped,
                    );
                }
                return Some((Ok(WatchWelcomesResponse { welcome: Some(welcome) }), self));
            }
            let drain = self.inbox.who.api.drain.begun();
            let found = tokio::select! {
                found = self.inbox.next() => found,
                () = drain => Err(GatewayError::Stopping),
            };
            match found {
                Ok(found) => self.found = found.into_iter(),
                Err(error) => {
                    self.is_over = true;
                    return Some((Err(error.into()), self));
                }
            }
        }
        None
    }
}

impl Api {
    pub(super) fn watch(
        &self,
        client: ClientId,
        heard: Heard,
        cursor: Option<InboxCursor>,
        account: Option<watch::Sender<u64>>,
    ) -> Result<Answers<WatchWelcomesResponse>, GatewayError> {
        let told = self.comes(&client, heard);
        let who = Arc::new(Who { api: self.clone(), client });
        let inbox = Inbox { account, ..Inbox::open(who, cursor.unwrap_or_default())? };
        let watcher = Watcher { inbox, told, found: Vec::new().into_iter(), is_over: false };
        Ok(Box::pin(stream::unfold(Box::new(watcher), Watcher::next)))
    }

    /// Whoever joins a DeMLS group needs a gateway that may go on with it.
    fn is_invited(&self, welcome: &PendingWelcome) {
        if welcome.kind() == GroupKind::Demls
            && let Some(registry) = &self.demls
            && let Ok(id) = GroupId::new(welcome.group_id.clone())
        {
            registry.invited(&id);
        }
    }

    pub(super) async fn ack(
        &self,
        client: ClientId,
        request: AckWelcomesRequest,
    ) -> Result<AckWelcomesResponse, GatewayError> {
        let cursor =
            request.cursor.ok_or_else(|| GatewayError::bad_field("cursor", "a cursor", "nothing"))?;
        let mut places = places(cursor)?;
        places.retain(|shard, _| !self.cluster.board.cells.is_lost(*shard));
        let shards = self.cluster.board.shards();
        if let Some(unknown) = places.keys().find(|shard| !shards.is_empty() && !shards.contains(shard)) {
            return Err(GatewayError::bad_field("cursor.positions", "shards of this cluster", unknown));
        }
        self.meter.submission(&client)?;
        let mut left = 0_u32;
        // A client processes its Welcomes one by one, so a cell that cannot write must not hold up those of the others.
        let board = &self.cluster.board;
        let is_writable =
            |shard| !board.cells.exist() || (self.check_mode(shard).is_ok() && !board.is_full(shard));
        for (shard, position) in places {
            if !is_writable(shard) {
                continue;
            }
            let ack = AckWelcomes { client_id: client.to_bytes(), position };
            let command = Command { command: Some(command::Command::AckWelcomes(ack)) };
            // A Welcome that is not acknowledged only comes again, and must not hold up those of a site's branches.
            let Some(outcome) = self.cluster.probe.unless_late(self.bring(shard, &command)).await else {
                break;
            };
            match outcome? {
                Final::WelcomesAcked(acked) => left = left.saturating_add(acked.left),
                Final::Refused(refused) => return Err(GatewayError::Refused(refused)),
                _ => return Err(GatewayError::Protocol("an outcome that does not match the command")),
            }
        }
        Ok(AckWelcomesResponse { left })
    }
}

fn places(cursor: InboxCursor) -> Result<Places, GatewayError> {
    const FIELD: &str = "cursor.positions";
    let got = cursor.positions.len();
    let mut places = Places::new();
    for ShardPosition { shard, position } in cursor.positions {
        if !(1..SHARDS_MAX).contains(&shard) {
            return Err(GatewayError::bad_field(
                FIELD,
                format!("data shards (1 to {})", SHARDS_MAX - 1),
                shard,
            ));
        }
        places.insert(shard, position);
    }
    if places.len() != got {
        return Err(GatewayError::bad_field(FIELD, "each shard once", format!("{got} positions")));
    }
    Ok(places)
}

/// Drops the Welcomes that were passed already. Those of a winning branch can share a position: only the last one gets it as its cursor, so
/// that acknowledging or resuming after another does not skip the rest.
fn keep_new(places: &mut Places, found: &mut Vec<PendingWelcome>) {
    let mut new = Vec::with_capacity(found.len());
    for together in found.chunk_by_mut(|one, next| one.cursor == next.cursor) {
        if advance(places, together[0].cursor.as_ref()) {
            let earlier = together.iter_mut().rev().skip(1).flat_map(|welcome| &mut welcome.cursor);
            earlier
                .flat_map(|cursor| &mut cursor.positions)
                .for_each(|at| at.position = at.position.saturating_sub(1));
            new.extend(together.iter_mut().map(std::mem::take));
        }
    }
    *found = new;
}

/// Goes on to a Welcome's place. False if it was passed already.
fn advance(places: &mut Places, cursor: Option<&InboxCursor>) -> bool {
    let mut is_new = false;
    for at in cursor.into_iter().flat_map(|c| &c.positions) {
        let place = places.entry(at.shard).or_insert(0);
        is_new |= at.position > *place;
        *place = at.position.max(*place);
    }
    is_new
}

fn cursor(places: &Places) -> InboxCursor {
    let positions = places.iter().map(|(&shard, &position)| ShardPosition { shard, position });
    InboxCursor { positions: positions.collect() }
}

/// Takes in what arrives for a client.
struct Sink {
    client_id: ClientId,
    account: Option<watch::Sender<u64>>,
    /// How far it was sent, and where to. Most inboxes are idle: this queue takes no room before there is something in it.
    open: Mutex<(Places, mpsc::Sender<Vec<PendingWelcome>>)>,
}

impl InboxSink for Sink {
    fn client_id(&self) -> &ClientId {
        &self.client_id
    }

    fn cursor(&self) -> InboxCursor {
        cursor(&self.open.lock().0)
    }

    fn account_version(&self) -> Option<&watch::Sender<u64>> {
        self.account.as_ref()
    }

    fn welcomes(&self, welcomes: Vec<PendingWelcome>) -> bool {
        let (places, batches) = &mut *self.open.lock();
        let mut after = places.clone();
        for welcome in &welcomes {
            advance(&mut after, welcome.cursor.as_ref());
        }
        let is_sent = batches.try_send(welcomes).is_ok();
        if is_sent {
            *places = after;
        } else {
            // The streams of other cells still hold this sink, so dropping it would not end the queue.
            batches.close_channel();
        }
        is_sent
    }
}

/// One open inbox in the metrics.
struct Counted;

impl Counted {
    fn new() -> Self {
        metrics::subscriptions("inbox", 1.0);
        Self
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        metrics::subscriptions("inbox", -1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn welcomes_at_one_position_all_arrive_and_only_the_last_acknowledges_it() {
        let welcome = |(seq, position)| PendingWelcome {
            seq,
            cursor: Some(cursor(&[(1, position)].into())),
            ..PendingWelcome::default()
        };
        let (mut places, mut found) =
            ([(1, 4)].into(), [(2, 4), (6, 9), (8, 9), (12, 11)].map(welcome).to_vec());
        keep_new(&mut places, &mut found);
        assert_eq!(found, [(6, 8), (8, 9), (12, 11)].map(welcome));
        assert_eq!(places, Places::from([(1, 11)]));
    }
}

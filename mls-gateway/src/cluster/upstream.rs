//! Following groups and inboxes: one stream for each cell. A group is followed in its own cell, and an inbox in all of them, because a
//! Welcome is stored in the shard of its group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use concordat_proto::ordering::v1::Signal;
use tokio::sync::{broadcast, mpsc};
use tokio_util::task::AbortOnDropHandle;

use super::{
    follow::{self, Followed, FollowedInbox, InboxSink, Order},
    followed::{FollowedGroup, GroupSink},
    pool::Pool,
};
use crate::limits::SIGNALS_QUEUED;

/// Subscribes to groups and inboxes at the nodes. Clones share the streams.
#[derive(Clone)]
pub struct Upstream {
    orders: mpsc::UnboundedSender<Order>,
    next_id: Arc<AtomicU64>,
    signals: broadcast::Sender<Signal>,
}

/// Unsubscribes when dropped.
pub struct FollowGuard {
    id: u64,
    orders: mpsc::UnboundedSender<Order>,
}

impl FollowGuard {
    /// True once the task that owns the streams has stopped, which happens only at shutdown.
    pub fn is_over(&self) -> bool {
        self.orders.is_closed()
    }
}

impl Drop for FollowGuard {
    fn drop(&mut self) {
        let _ = self.orders.send(Order::Unfollow(self.id));
    }
}

impl Upstream {
    /// Starts the task that owns the streams.
    pub(super) fn start(pool: Arc<Pool>) -> (Self, AbortOnDropHandle<()>) {
        // Each subscription sends two orders, and the callers limit the number of subscriptions.
        let (orders, incoming) = mpsc::unbounded_channel();
        let signals = broadcast::Sender::new(SIGNALS_QUEUED);
        let dispatcher = Dispatcher {
            pool,
            signals: signals.clone(),
            streams: BTreeMap::new(),
            followed: BTreeMap::new(),
        };
        let handle = AbortOnDropHandle::new(tokio::spawn(dispatcher.run(incoming)));
        (Self { orders, next_id: Arc::default(), signals }, handle)
    }

    /// Receives the signals of all followed groups.
    pub(crate) fn signals(&self) -> broadcast::Receiver<Signal> {
        self.signals.subscribe()
    }

    /// Follows a group of this shard until the guard is dropped.
    pub fn group(&self, shard: u32, sink: Arc<dyn GroupSink>) -> (Arc<FollowedGroup>, FollowGuard) {
        let group = FollowedGroup::new(shard, sink);
        (Arc::clone(&group), self.follow(Followed::Group(group)))
    }

    /// Follows an inbox until the guard is dropped.
    pub fn inbox(&self, sink: Arc<dyn InboxSink>) -> FollowGuard {
        self.follow(Followed::Inbox(FollowedInbox::new(sink)))
    }

    fn follow(&self, what: Followed) -> FollowGuard {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed) + 1;
        let _ = self.orders.send(Order::Follow(id, what));
        FollowGuard { id, orders: self.orders.clone() }
    }
}

/// Forwards each order to the streams of the cells that it concerns. A cell is identified by its first shard.
struct Dispatcher {
    pool: Arc<Pool>,
    signals: broadcast::Sender<Signal>,
    streams: BTreeMap<u32, (mpsc::UnboundedSender<Order>, AbortOnDropHandle<()>)>,
    /// Each subscription, with a bit mask of the cells in which it is active.
    followed: BTreeMap<u64, (Followed, u128)>,
}

impl Dispatcher {
    async fn run(mut self, mut incoming: mpsc::UnboundedReceiver<Order>) {
        let mut catalogues = self.pool.board().cells.changes();
        self.add_cells();
        loop {
            tokio::select! {
                biased;
                Ok(()) = catalogues.changed() => self.add_cells(),
                order = incoming.recv() => match order {
                    Some(Order::Follow(id, what)) => {
                        let cells = self.place(id, Some(&what), 0);
                        self.followed.insert(id, (what, cells));
                    }
                    Some(Order::Unfollow(id)) => {
                        if let Some((_, cells)) = self.followed.remove(&id) {
                            self.place(id, None, cells);
                        }
                    }
                    None => return,
                },
            }
        }
    }

    fn add_cells(&mut self) {
        let cells: BTreeSet<u32> = self.pool.board().cells.first_shards();
        self.streams.retain(|cell, _| cells.contains(cell));
        for cell in cells {
            let start = || follow::start(Arc::clone(&self.pool), cell, self.signals.clone());
            self.streams.entry(cell).or_insert_with(start);
        }
        // A group may have been followed before the catalogue listed its shard.
        let mut followed = std::mem::take(&mut self.followed);
        for (id, (what, cells)) in &mut followed {
            *cells = self.place(*id, Some(what), *cells);
        }
        self.followed = followed;
    }

    /// Subscribes and unsubscribes so that `what` is active in exactly the cells that store it. Returns the new bit mask.
    fn place(&self, id: u64, what: Option<&Followed>, before: u128) -> u128 {
        if let Some(Followed::Group(group)) = what
            && let Err(error) = self.pool.board().cells.check_not_lost(group.shard)
        {
            group.sink.failed(error);
        }
        let mut now = 0;
        for (cell, (stream, _)) in &self.streams {
            let wanted = what.filter(|what| match what {
                Followed::Group(group) => self.pool.board().cells.first_shard_beside(group.shard) == *cell,
                Followed::Inbox(_) => true,
            });
            if let Some(Followed::Group(group)) = wanted {
                group.cell.store(*cell, Ordering::Relaxed);
            }
            // Sending fails only at shutdown.
            match (wanted, before & (1 << cell) != 0) {
                (Some(what), false) => _ = stream.send(Order::Follow(id, what.clone())),
                (None, true) => _ = stream.send(Order::Unfollow(id)),
                _ => {}
            }
            now |= u128::from(wanted.is_some()) << cell;
        }
        now
    }
}

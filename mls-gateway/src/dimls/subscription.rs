//! One member's subscription to a DGroup. It reads a page from the disk only when the client has taken the one before.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use concordat_proto::gateway::v1::{
    DroppedItems, StreamPosition, StreamPositions, subscribe_items_response::Event,
};
use group_log::{ClientId, dimls::DgroupId};
use service_kit::shutdown::Drain;
use tokio::sync::watch;

use super::{
    api::{may_use, on_disk},
    limits::PAGE_ITEMS,
    store::DimlsStore,
    stream::Stream,
};
use crate::error::GatewayError;

pub(super) struct Subscription {
    store: Arc<DimlsStore>,
    drain: Drain,
    id: DgroupId,
    reader: ClientId,
    /// The last item of each stream that was found.
    cursor: BTreeMap<ClientId, u64>,
    marks: watch::Receiver<u64>,
    /// Streams that changed up to this mark were put into `unread`.
    seen: u64,
    unread: BTreeMap<ClientId, Stream>,
    found: VecDeque<Event>,
    /// Something was found since the store was last asked what has changed.
    has_moved: bool,
    told_caught_up: bool,
}

impl Subscription {
    pub(super) fn new(
        store: Arc<DimlsStore>,
        drain: Drain,
        id: DgroupId,
        reader: ClientId,
        cursor: BTreeMap<ClientId, u64>,
    ) -> Self {
        let (marks, unread, found) = (store.marks(), BTreeMap::new(), VecDeque::new());
        Self {
            store,
            drain,
            id,
            reader,
            cursor,
            marks,
            seen: 0,
            unread,
            found,
            has_moved: true,
            told_caught_up: false,
        }
    }

    /// Waits for the next event. An error ends the subscription.
    pub(super) async fn next(&mut self) -> Result<Event, GatewayError> {
        loop {
            if let Some(event) = self.found.pop_front() {
                return Ok(event);
            }
            if let Some((owner, stream)) = self.unread.pop_first() {
                self.read_page(owner, stream).await?;
                continue;
            }
            if !std::mem::take(&mut self.has_moved) {
                if !std::mem::replace(&mut self.told_caught_up, true) {
                    let position = |(owner, seq): (&ClientId, &u64)| StreamPosition {
                        owner: owner.to_bytes(),
                        seq: *seq,
                    };
                    return Ok(Event::CaughtUp(StreamPositions {
                        positions: self.cursor.iter().map(position).collect(),
                    }));
                }
                tokio::select! {
                    changed = self.marks.changed() => changed.map_err(|_| GatewayError::Stopping)?,
                    () = self.drain.begun() => return Err(GatewayError::Stopping),
                }
            }
            let newest = *self.marks.borrow_and_update();
            let (id, reader, seen) =
                (self.id, self.reader.clone(), std::mem::replace(&mut self.seen, newest));
            let look =
                move |store: &DimlsStore| Ok((store.standing(&id, &reader)?, store.streams(&id, seen)?));
            let (standing, streams) = on_disk(&self.store, look).await?;
            may_use(standing.ok_or(GatewayError::GroupNotFound)?)?;
            self.unread = streams;
        }
    }

    async fn read_page(&mut self, owner: ClientId, stream: Stream) -> Result<(), GatewayError> {
        let read = self.cursor.entry(owner.clone()).or_default();
        if *read + 1 < stream.first {
            *read = stream.first - 1;
            self.found.push_back(Event::Dropped(DroppedItems { owner: owner.to_bytes(), to: *read }));
        }
        if *read >= stream.last {
            return Ok(());
        }
        self.has_moved = true;
        let (id, from, who) = (self.id, *read + 1, owner.clone());
        let page =
            on_disk(&self.store, move |store| store.read(&id, &who, from, stream.last, PAGE_ITEMS)).await?;
        // Otherwise they were dropped in the meantime, which has changed the stream: the next round says so.
        if page.first().is_some_and(|first| first.seq == from) {
            *read += page.len() as u64;
            self.found.extend(page.into_iter().map(|item| Event::Item(item.into())));
            self.unread.insert(owner, stream);
        }
        Ok(())
    }
}

//! Follows one DeMLS group for one subscriber: the log from the gateway's own copy, the branches, and the mode.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use concordat_proto::{
    gateway::v1::{BranchEvent, ModeChange, subscribe_response::Event},
    log::v1::{self as pb, content::Content},
};
use group_log::{
    ChainHash, CursorError, EntryId, View,
    fork::{BranchEntry, Mode},
};
use tokio::sync::watch;

use super::{branch::PlacedEntry, group::Group, leaving::Watching, log};
use crate::{
    cluster::{LogReader, modes::mode_to_wire},
    error::GatewayError,
    fanout::cursor_error,
    limits::{SUBSCRIBER_READ_BYTES, SUBSCRIBER_READ_ENTRIES},
    metrics,
    paths::Paths,
    store::{StoreError, StoredEntry},
};

/// Which branch entries a subscriber has.
#[derive(Default)]
pub(crate) struct Resume {
    /// All that this gateway got up to this one, ...
    pub after: Option<EntryId>,
    /// ... and these.
    pub known: BTreeSet<EntryId>,
}

/// One subscriber's place in a group.
pub(crate) struct Subscription {
    group: Arc<Group>,
    _watching: Watching,
    paths: Arc<Paths>,
    seq: u64,
    chain: Option<ChainHash>,
    /// The cursor was compared with the log.
    placed: bool,
    /// At a site: a cursor beyond the copy was compared with the cluster's head.
    is_compared: bool,
    caught_up: bool,
    /// Branch entries that the subscriber has.
    known: BTreeSet<EntryId>,
    next_arrival: u64,
    modes: watch::Receiver<Mode>,
    told_mode: Mode,
    /// The end of the log when the group was found to be ordered again, until the subscriber gets that mode.
    ordered_at: Option<u64>,
    live: watch::Receiver<bool>,
    changes: watch::Receiver<()>,
}

impl Subscription {
    /// Begins after the entry `seq` with this chain hash, if the subscriber knows it.
    pub(crate) fn open(
        group: Arc<Group>,
        paths: Arc<Paths>,
        seq: u64,
        chain: Option<ChainHash>,
        Resume { after, known }: Resume,
    ) -> Result<Self, StoreError> {
        // An entry that has left the queue is in the log, and so is nearly everything before it.
        let last = after.map(|id| group.rows.arrival(&id)).transpose()?.flatten();
        let (modes, live, changes) = (group.modes(), group.live.subscribe(), group.changes());
        Ok(Self {
            _watching: Watching::begin(&group),
            group,
            paths,
            seq,
            chain,
            placed: seq == 0 && chain.is_none_or(|chain| chain == ChainHash::START),
            caught_up: false,
            known,
            next_arrival: last.map_or(0, |last| last + 1),
            is_compared: false,
            modes,
            told_mode: Mode::Ordered,
            ordered_at: None,
            live,
            changes,
        })
    }

    /// The last entry that was told, and its chain hash if it is known.
    pub(crate) fn cursor(&self) -> (u64, Option<ChainHash>) {
        (self.seq, self.chain)
    }

    /// The next things to tell; none if there is nothing new: then [`Subscription::changed`] says when to look again. An error ends the
    /// subscription.
    pub(crate) async fn next(&mut self) -> Result<Vec<Event>, GatewayError> {
        // Marked as seen first, so that nothing which happens from here on is missed.
        self.changes.borrow_and_update();
        self.live.borrow_and_update();
        let mode = *self.modes.borrow_and_update();
        if let Some(failure) = self.group.failure() {
            return Err(failure);
        }
        // What the cluster has decided about the branches comes before the news that the group is ordered again.
        let is_decision_due = mode == Mode::Ordered
            && self.told_mode != mode
            && self.placed
            && self.seq < *self.ordered_at.get_or_insert(self.group.log_seq()?);
        if mode != self.told_mode && !is_decision_due {
            (self.told_mode, self.ordered_at) = (mode, None);
            return Ok(vec![Event::ModeChange(ModeChange { mode: mode_to_wire(mode).into() })]);
        }
        if !self.placed {
            self.place().await?;
        }
        // A member who comes from elsewhere may be ahead of the copy for as long as the partition lasts, and still reads branches.
        let accepts = self.group.accepts().await;
        while self.placed || accepts {
            if let Some(events) = self.log().await? {
                return Ok(events);
            }
            // After the log: what a branch departs from has been told.
            match self.branches().await? {
                Some(arrived) if arrived.is_empty() => break,
                Some(arrived) => return Ok(arrived),
                None if self.placed => {}
                None => self.place().await?,
            }
        }
        let at_end = (self.placed && *self.live.borrow()) || accepts;
        if !self.caught_up
            && at_end
            && let Some(head) = self.group.head()?
        {
            if let Some(refusal) = self.group.refusal() {
                return Err(refusal);
            }
            self.caught_up = true;
            return Ok(vec![Event::CaughtUp((&head).into())]);
        }
        Ok(Vec::new())
    }

    /// Completes when there may be something to tell that there was not when [`Subscription::next`] was asked last.
    pub(crate) async fn changed(&mut self) -> Result<(), GatewayError> {
        // Here and not in `next`, which must not wait for the line.
        let compares = self.group.is_site()
            && !self.placed
            && !self.is_compared
            && self.group.provisional.is_none()
            && self.paths.is_direct(self.group.shard);
        let gone = tokio::select! {
            compared = compare_with_cluster(&self.group, &self.paths, self.seq), if compares => {
                self.is_compared = compared.is_ok();
                match compared {
                    Err(error) if error.reason() == pb::Reason::CursorAhead => return Err(error),
                    Err(_) => {
                        tokio::time::sleep(crate::limits::DUTY_PAUSE).await;
                        false
                    }
                    Ok(()) => false,
                }
            }
            changed = self.changes.changed() => changed.is_err(),
            changed = self.modes.changed() => changed.is_err(),
            changed = self.live.changed() => changed.is_err(),
        };
        if gone { Err(GatewayError::Stopping) } else { Ok(()) }
    }

    async fn log(&mut self) -> Result<Option<Vec<Event>>, GatewayError> {
        let newest = self.group.log_seq()?;
        if !self.placed {
            return Ok(None);
        }
        if newest <= self.seq || self.skips_log()? {
            return Ok(None);
        }
        let (max, bytes) = (SUBSCRIBER_READ_ENTRIES, SUBSCRIBER_READ_BYTES);
        let entries = log::read(&self.group, &self.paths, self.seq, max, bytes).await?;
        let entries = for_client(&self.group, entries).await?;
        let Some(last) = entries.last() else { return Ok(None) };
        self.seq = last.seq;
        metrics::delivered("copy", entries.len());
        Ok(Some(entries.into_iter().map(Event::Entry).collect()))
    }

    /// Older clients that join on a branch read the log from its start, which a site may have only ashore. They get the branch meanwhile.
    fn skips_log(&self) -> Result<bool, StoreError> {
        let is_cut_off = self.group.is_site() && !self.paths.is_direct(self.group.shard);
        Ok(self.seq == 0 && is_cut_off && self.group.rows.entry(1)?.is_none())
    }

    /// Compares the cursor with the log, once the copy here reaches it.
    async fn place(&mut self) -> Result<(), GatewayError> {
        if self.group.log_seq()? < self.seq {
            if *self.live.borrow() && self.paths.is_direct(self.group.shard) && !self.group.is_site() {
                compare_with_cluster(&self.group, &self.paths, self.seq).await?;
            }
            return Ok(());
        }
        let expected = match self.seq {
            0 => ChainHash::START,
            seq => match self.group.rows.record(seq)? {
                Some(record) => record.chain,
                None => return Err(StoreError::damaged("the log", "a record is missing").into()),
            },
        };
        if let Some(got) = self.chain
            && got != expected
        {
            return Err(cursor_error(&CursorError::Mismatch { seq: self.seq, expected, got }));
        }
        self.placed = true;
        Ok(())
    }

    /// The next branch entries. `None` if the log has gone on: it may have taken earlier ones out of the queue, so it comes first.
    async fn branches(&mut self) -> Result<Option<Vec<Event>>, GatewayError> {
        loop {
            let page = self
                .group
                .queue_page(self.next_arrival, SUBSCRIBER_READ_ENTRIES, SUBSCRIBER_READ_BYTES)
                .await?;
            if self.group.log_seq()? > self.seq && !self.skips_log()? {
                return Ok(None);
            }
            self.next_arrival = page.next;
            let new: Vec<_> = page
                .entries
                .into_iter()
                .filter(|queued| !self.known.remove(&queued.id))
                .map(|queued| queued.entry)
                .collect();
            if !new.is_empty() || !page.more {
                let gateway_id = bytes::Bytes::copy_from_slice(&self.group.rows.store().gateway_id().0);
                let told = |placed| {
                    Event::BranchEntry(BranchEvent { gateway_id: gateway_id.clone(), ..event(placed) })
                };
                return Ok(Some(self.group.place(new).await?.into_iter().map(told).collect()));
            }
        }
    }
}

/// A subscriber is further than this gateway: fails if it is further than the cluster, too, and so has seen another log.
async fn compare_with_cluster(group: &Group, paths: &Paths, seq: u64) -> Result<(), GatewayError> {
    let head = paths.cluster.reader.head(&group.id, true, false).await?.head;
    if seq > head.seq {
        return Err(cursor_error(&CursorError::Ahead { head_seq: head.seq, got: seq }));
    }
    Ok(())
}

/// A branch entry for a client.
pub(crate) fn event(placed: PlacedEntry) -> BranchEvent {
    BranchEvent {
        entry_id: placed.entry.id().to_bytes(),
        entry: Some(placed.entry.into()),
        fork_state_id: placed.fork.to_bytes(),
        epoch: placed.epoch,
        gateway_id: bytes::Bytes::new(),
    }
}

/// Entries of the log for a client, with what a client cannot tell from a mark's ids.
pub(crate) async fn for_client(
    group: &Group,
    entries: Vec<StoredEntry>,
) -> Result<Vec<pb::Entry>, GatewayError> {
    if let Some(last_mark) = entries.iter().rfind(|stored| !stored.bodies.is_empty()) {
        group.judge_up_to(last_mark.entry.seq).await?;
    }
    entries.into_iter().map(|stored| annotate(group, stored)).collect()
}

fn annotate(group: &Group, stored: StoredEntry) -> Result<pb::Entry, GatewayError> {
    let StoredEntry { mut entry, bodies } = stored;
    let author_device = entry.facts.as_ref().map_or(0, |facts| facts.author_device);
    entry.facts = (author_device != 0).then(|| pb::CommitFacts { author_device, ..Default::default() });
    entry.attachments = None;
    match entry.content.as_mut().and_then(|content| content.content.as_mut()) {
        Some(Content::Side(side)) => {
            side.author_devices = author_devices(&side.ids, bodies);
            side.standings = group.rows.standings(entry.seq)?.into();
            if !side.owed.is_empty() {
                side.owed_leaf_indices = owed_indices(group, &side.owed)?;
            }
        }
        Some(Content::Late(late)) => {
            late.author_devices = author_devices(&late.ids, bodies);
            late.standings = group.rows.standings(entry.seq)?.into();
        }
        _ => {}
    }
    Ok(entry)
}

fn author_devices(ids: &[bytes::Bytes], bodies: Vec<pb::BranchEntry>) -> bytes::Bytes {
    let of_body = |body: pb::BranchEntry| {
        let device = u8::try_from(body.facts.as_ref()?.author_device).ok().filter(|device| *device != 0)?;
        Some((BranchEntry::try_from(body).ok()?.id().to_bytes(), device))
    };
    let devices: BTreeMap<_, _> = bodies.into_iter().filter_map(of_body).collect();
    ids.iter().filter(|_| !devices.is_empty()).map(|id| devices.get(id).copied().unwrap_or(0)).collect()
}

/// Where the memberships that are owed a removal sit at the head.
pub(crate) fn owed_indices(group: &Group, owed: &[bytes::Bytes]) -> Result<Vec<u32>, GatewayError> {
    let owed = concordat_proto::convert::leaf_ids("owed", owed).map_err(GatewayError::bad_wire)?;
    let Some(head) = group.rows.head()? else { return Ok(Vec::new()) };
    Ok(group.rows.leaves(&head.state_id)?.map(|leaves| leaves.indices(&owed)).unwrap_or_default())
}

//! Following a group: the log strictly in order, and branch entries as they arrive.

use std::collections::BTreeMap;

use concordat_proto::{
    convert::log_entry,
    gateway::v1::{
        BranchCursor, BranchEvent, Mode, ReadBranchEntriesRequest, SubscribeRequest, SubscribeResponse,
        subscribe_response::Event as StreamEvent,
    },
    log::v1 as pb,
};
use futures::{FutureExt, StreamExt};
use group_log::{
    ChainError, Content, EntryId,
    fork::{BranchEntry, Item, Mark},
    merge::SignedStatement,
};
use prost::Message;
use service_kit::backoff::Backoff;

use super::{GroupDriver, voids::voided};
use crate::{
    client::{Retries, listen::ListenHandle},
    error::Error,
    groups::{
        common::wire,
        demls::{self, Followed, Learned},
    },
    limits::{
        BRANCH_IDS, CALL_TIMEOUT, FOLLOW_BATCH_ENTRIES, KNOWN_BESIDE_CURSOR, KNOWN_BRANCH_ENTRIES,
        LOST_BRANCH_WAIT,
    },
    model::CallError,
    runtime::{Instant, sleep_until, timeout},
    store::{BranchWelcome, Delivered, Durability, GroupRecord, Status, branch_entries},
    transport::CallStream,
};

/// The ids in a Side or Late entry.
fn names(entry: &pb::Entry) -> &[bytes::Bytes] {
    match entry.content.as_ref().and_then(|content| content.content.as_ref()) {
        Some(pb::content::Content::Side(side)) => &side.ids,
        Some(pb::content::Content::Late(late)) => &late.ids,
        _ => &[],
    }
}

/// The owed leaves, the authors' devices and their standings.
fn annotations(entry: &pb::Entry) -> (Vec<u32>, Vec<u8>, Vec<u8>) {
    match entry.content.as_ref().and_then(|content| content.content.as_ref()) {
        Some(pb::content::Content::Side(side)) => {
            (side.owed_leaf_indices.clone(), side.author_devices.to_vec(), side.standings.to_vec())
        }
        Some(pb::content::Content::Late(late)) => {
            (Vec::new(), late.author_devices.to_vec(), late.standings.to_vec())
        }
        _ => {
            let device = entry.facts.iter().filter_map(|facts| facts.author_device.try_into().ok());
            (Vec::new(), device.collect(), Vec::new())
        }
    }
}

/// Reading back an own message gives the app nothing new, and is repeated after a power loss. It must not add
/// a sync to each send.
fn durability(are_own_messages: bool) -> Durability {
    if are_own_messages { Durability::Deferred } else { Durability::Synced }
}

/// Where reading a gateway's branches begins.
#[derive(Clone, Copy)]
pub(super) enum Start {
    /// After the last entry that it has delivered.
    Cursor,
    Fork,
}

/// The progress of one subscription.
struct Progress {
    /// All entries from before the subscription were delivered.
    caught_up: bool,
    mode: Mode,
    /// It stays open after catching up.
    is_following: bool,
    /// The value of [`membership`] when the subscription began.
    membership: Option<Membership>,
}

/// The epoch in which this client has joined, and its last Welcome from a branch, because branches and the log share epochs.
type Membership = (u64, Option<BranchWelcome>);

/// Changes whenever this client gets a state other than by following. Entries that a subscription has skipped
/// may be readable then.
fn membership(record: &GroupRecord) -> Option<Membership> {
    let welcome = record.fork.as_ref().and_then(|fork| fork.welcome);
    (record.status == Status::Active).then_some((record.joined_epoch, welcome))
}

impl Progress {
    fn new(record: &GroupRecord) -> Self {
        Progress {
            caught_up: false,
            mode: Mode::Ordered,
            is_following: false,
            membership: membership(record),
        }
    }
}

impl GroupDriver<'_> {
    /// Reads the gateway's log and branches, and uploads the branch entries that it lacks.
    pub(super) async fn refresh(&self) -> Result<(), Error> {
        if !self.record()?.may_branch() {
            return self.catch_up(0).await;
        }
        // Uploads first, because a removed member keeps nothing, and again for a gateway that lagged behind.
        self.upload_undecided().await?;
        self.catch_up(0).await?;
        self.upload_undecided().await?;
        let looked = self.read_branches().await.map(drop);
        self.unless_removed(looked).await
    }

    /// Reads the log and the branches with one call, and sends nothing.
    #[cfg(unix)]
    pub(crate) async fn preview(&self) -> Result<(), Error> {
        let read = match self.read_branches().await {
            Ok(None) if self.follows() => Err(CallError::lost("the group was not read to its end").into()),
            read => read.map(drop),
        };
        self.unless_removed(read).await
    }

    /// Remembers whether the gateway refuses a device that only a branch has added.
    pub(super) fn note_unknown_to_gateway(&self, is_unknown: bool) -> Result<(), Error> {
        let record = self.record()?;
        if record.only_way_in().is_none() || record.is_unknown_to_gateway() == is_unknown {
            return Ok(());
        }
        self.with_branches(|work| {
            work.fork.is_unknown_to_gateway = is_unknown;
            Ok(())
        })
    }

    /// Ignores a failure if the log shows that this client has been removed meanwhile.
    pub(super) async fn unless_removed(&self, done: Result<(), Error>) -> Result<(), Error> {
        match &done {
            Err(Error::Call(error)) if error.reason == Some(pb::Reason::PermissionDenied) => {
                self.catch_up(0).await?;
            }
            Err(Error::Call(error)) if error.is_deleted() => return self.find_deleted(error),
            Err(Error::NotMember(_)) => {}
            _ => return done,
        }
        if matches!(self.record()?.status, Status::Left(_)) { Ok(()) } else { done }
    }

    /// Applies log entries. Those before an invalid one stay applied.
    ///
    /// A client that reaches a void has processed the voided commit, and cannot continue from there.
    pub(super) async fn deliver(&self, mut entries: Vec<pb::Entry>) -> Result<(), Error> {
        let end =
            entries.iter().enumerate().find_map(|(index, entry)| Some((index, voided(entry)?.commit_seq)));
        let Some((index, commit)) = end else { return self.apply_entries(entries).await };
        let seq = entries[index].seq;
        entries.truncate(index);
        self.apply_entries(entries).await?;
        let reason = format!("no other member could process the commit in entry {commit}, so it was voided");
        Err(Error::Stuck { seq, reason })
    }

    async fn apply_entries(&self, entries: Vec<pb::Entry>) -> Result<(), Error> {
        let (mut entries, mut has_stable) = (entries.into_iter().peekable(), false);
        while entries.peek().is_some() {
            let mut batch = Vec::new();
            // The ids in a mark depend on the entries before it, so a mark begins a batch.
            while batch.len() < FOLLOW_BATCH_ENTRIES
                && let Some(entry) = entries.next_if(|entry| batch.is_empty() || names(entry).is_empty())
            {
                batch.push(self.with_bodies(entry).await?);
            }
            self.apply_batch(&batch)?;
            if batch.len() == FOLLOW_BATCH_ENTRIES {
                self.inbox().note_backlog();
            }
            self.limit_invitation(Retries::Never).await?;
            has_stable |= batch.iter().any(|of| matches!(of.entry.item, Item::Mark(Mark::Stable { .. })));
        }
        if has_stable {
            Box::pin(self.upload_stranded()).await?;
        }
        Ok(())
    }

    pub(super) async fn with_bodies(&self, entry: pb::Entry) -> Result<Followed, Error> {
        let bodies = match names(&entry) {
            [] => Vec::new(),
            ids => self.bodies(ids).await?,
        };
        let (owed_leaves, author_devices, standings) = annotations(&entry);
        let accepted_ms = entry.accepted_ms;
        Ok(Followed { entry: log_entry(entry, bodies)?, owed_leaves, author_devices, standings, accepted_ms })
    }

    fn apply_batch(&self, batch: &[Followed]) -> Result<(), Error> {
        let me = self.client_id();
        let are_own_messages = batch.iter().all(|Followed { entry, .. }| {
            entry.author.as_ref() == Some(me)
                && matches!(entry.item, Item::Content(Content::Application { .. }))
        });
        let all = self.with_durability(durability(are_own_messages), |work| work.apply_all(batch, me));
        let Err(error) = all else { return Ok(()) };
        if batch.len() > 1 {
            return batch.iter().try_for_each(|one| self.apply_batch(std::slice::from_ref(one)));
        }
        if let Error::Log(reason) = &error
            && !matches!(reason, ChainError::Seq { .. })
        {
            self.reject_log(&reason.to_string());
        }
        Err(error)
    }

    /// Fetches the branch entries that a mark names, unless they were processed before.
    async fn bodies(&self, ids: &[bytes::Bytes]) -> Result<Vec<pb::BranchEntry>, Error> {
        let ids: Vec<EntryId> = ids
            .iter()
            .map(|id| EntryId::from_slice(id).map_err(|e| Error::Protocol(e.to_string())))
            .collect::<Result<_, _>>()?;
        let mut missing: Vec<EntryId> = self.with_branches(|work| work.not_taken_in(&ids))?;
        let mut found = BTreeMap::new();
        let mut backoff = self.backoff();
        let deadline = Instant::now() + self.patience();
        while !missing.is_empty() {
            let asked = missing.iter().take(BRANCH_IDS).map(EntryId::to_bytes).collect();
            let request = ReadBranchEntriesRequest {
                group_id: self.group.to_bytes(),
                entry_ids: asked,
                with_lost_welcome: false,
            };
            let answer = match self.retry(|| self.transport().read_branch_entries(request.clone())).await {
                // A removed member cannot read branches. It continues without them, up to the commit that
                // removed it.
                Err(error) if error.reason == Some(pb::Reason::PermissionDenied) && !error.is_temporary() => {
                    break;
                }
                answer => answer?,
            };
            let before = found.len();
            for event in answer.entries {
                let Some(entry) = event.entry else { continue };
                // The id is computed, because the gateway is not trusted.
                found.insert(BranchEntry::try_from(entry.clone())?.id(), entry);
            }
            missing.retain(|id| !found.contains_key(id));
            if found.len() == before {
                if Instant::now() >= deadline {
                    return Err(CallError::lost("the gateway does not have the entries of a mark yet").into());
                }
                self.pause(&mut backoff, None).await;
            }
        }
        Ok(ids.iter().filter_map(|id| found.remove(id)).collect())
    }

    /// Processes branch entries.
    async fn deliver_branches(&self, events: Vec<BranchEvent>, progress: &Progress) -> Result<(), Error> {
        if events.is_empty() {
            return Ok(());
        }
        let me = self.client_id();
        let (mut entries, mut gateway) = (Vec::new(), None);
        for event in events {
            let Some(entry) = event.entry else { continue };
            gateway = event.gateway_id[..].try_into().ok();
            let encoded = entry.encode_to_vec();
            entries.push((BranchEntry::try_from(entry)?, encoded));
        }
        let are_own_messages = entries
            .iter()
            .all(|(entry, _)| entry.author == *me && matches!(entry.content, Content::Application { .. }));
        let mut may_be_out = false;
        self.with_durability(durability(are_own_messages), |work| {
            let work = work.branching()?;
            gateway.into_iter().for_each(|id| work.fork.note_gateway(id));
            for (entry, encoded) in &entries {
                let is_unread = demls::learn(work, entry, encoded, me)? == Learned::NotEntitled;
                may_be_out |= is_unread && SignedStatement::concerns(&entry.content, me);
            }
            if let Some((gateway, (last, _))) = gateway.zip(entries.last())
                && progress.membership.is_some()
                && progress.membership == membership(&work.record)
            {
                work.fork.delivered = Some(Delivered { gateway, entry: last.id().0 });
            }
            Ok(())
        })?;
        if may_be_out {
            // The gateway lists this client's leaf as due if a removal holds.
            self.note_revoked();
        }
        self.limit_invitation(Retries::Never).await
    }

    pub(super) async fn subscribe(&self) -> Result<CallStream<SubscribeResponse>, Error> {
        Ok(self.transport().subscribe(self.subscription(self.record()?)?).await?)
    }

    /// The request that follows the group from this client's position.
    fn subscription(&self, record: GroupRecord) -> Result<SubscribeRequest, Error> {
        let branch_cursor =
            record.fork.as_ref().and_then(|fork| fork.delivered.as_ref()).map(|last| BranchCursor {
                gateway_id: last.gateway.to_vec().into(),
                entry_id: EntryId(last.entry).to_bytes(),
            });
        // The gateway need not send these again.
        let most = if branch_cursor.is_some() { KNOWN_BESIDE_CURSOR } else { KNOWN_BRANCH_ENTRIES };
        let known =
            self.with_store(|store| branch_entries::newest_undecided(store.db(), self.group, most))?;
        Ok(SubscribeRequest {
            group_id: self.group.to_bytes(),
            cursor: Some(wire::cursor(&record)),
            known_branch_entries: known
                .iter()
                .filter(|entry| entry.processed)
                .map(|entry| entry.id.to_bytes())
                .collect(),
            branch_cursor,
        })
    }

    /// Processes the gateway's branches. Returns the group's mode, or `None` if the stream did not catch up.
    pub(super) async fn read_branches(&self) -> Result<Option<Mode>, Error> {
        self.read_branches_from(Start::Cursor).await
    }

    pub(super) async fn read_branches_from(&self, start: Start) -> Result<Option<Mode>, Error> {
        if !self.follows() {
            return Ok(None);
        }
        let mut record = self.record()?;
        if let (Start::Fork, Some(fork)) = (start, &mut record.fork) {
            fork.delivered = None;
        }
        let (mut progress, request) = (Progress::new(&record), self.subscription(record)?);
        let mut stream = match self.transport().subscribe(request).await {
            Ok(stream) => stream,
            Err(error) if error.is_temporary() => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // After catching up, only events that have already arrived are processed.
        while let Some(first) = if progress.caught_up {
            stream.next().now_or_never()
        } else {
            timeout(CALL_TIMEOUT, stream.next()).await.ok()
        }
        .flatten()
        {
            match self.process_batch(first, &mut stream, &mut progress).await {
                Err(Error::Call(error)) if error.is_temporary() => return Ok(None),
                taken => taken?,
            }
        }
        Ok(progress.caught_up.then_some(progress.mode))
    }

    /// Follows a group until this client is no longer in it, or the gateway ends the stream.
    pub(super) async fn follow_once(
        &self,
        handle: &ListenHandle,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        Box::pin(self.upload_undecided()).await?;
        self.learn_provenance().await?;
        let record = self.record()?;
        let (mut progress, request) = (Progress::new(&record), self.subscription(record)?);
        progress.is_following = true;
        let mut stream = self.subscribe_shared(handle, request).await?;
        let mut waits_until = None;
        loop {
            let first = tokio::select! {
                biased;
                () = sleep_until(waits_until.unwrap_or_else(Instant::now)), if waits_until.is_some() => {
                    Box::pin(self.catch_up_or_resync()).await?;
                    waits_until = (self.record()?.status == Status::Waiting).then(|| Instant::now() + LOST_BRANCH_WAIT);
                    continue;
                }
                first = stream.next() => first,
                () = self.until_invitation_loses_state() => None,
                () = self.until_added_again(progress.membership) => None,
            };
            let Some(first) = first else { return Ok(()) };
            Box::pin(self.process_batch(first, &mut stream, &mut progress)).await?;
            backoff.reset();
            let record = self.record()?;
            if !record.takes_part() || record.has_lost_its_place() {
                return Ok(());
            }
            // The gateway refuses a client without a leaf, and says what it should do. One that is served may wait for no Welcome at all.
            waits_until = (record.status == Status::Waiting)
                .then(|| waits_until.unwrap_or(Instant::now() + LOST_BRANCH_WAIT));
        }
    }

    /// Waits until a client that was added on a branch has a new leaf. It can then read entries that its subscription has passed.
    async fn until_added_again(&self, before: Option<Membership>) {
        let state = self.state();
        loop {
            let changed = state.changed.notified();
            match self.record() {
                Ok(record) if record.fork.as_ref().is_none_or(|fork| fork.welcome.is_none()) => {
                    std::future::pending().await
                }
                Ok(record) if membership(&record).is_some_and(|now| Some(now) != before) => return,
                _ => changed.await,
            }
        }
    }

    /// Processes the events that have arrived.
    async fn process_batch(
        &self,
        first: Result<SubscribeResponse, CallError>,
        stream: &mut CallStream<SubscribeResponse>,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        let (mut next, mut caught_up, mut count) = (Some(first), false, 0);
        let (mut entries, mut on_branches) = (Vec::new(), Vec::new());
        let mut failed = None;
        while let Some(item) = next.take() {
            match item.map(|response| response.event) {
                Ok(Some(StreamEvent::Entry(entry))) => {
                    // The order matters, because the log may decide about a branch entry.
                    self.deliver_branches(std::mem::take(&mut on_branches), progress).await?;
                    entries.push(entry);
                }
                Ok(Some(StreamEvent::BranchEntry(event))) => {
                    self.deliver(std::mem::take(&mut entries)).await?;
                    on_branches.push(event);
                }
                Ok(Some(StreamEvent::ModeChange(change))) => {
                    progress.mode = change.mode();
                    self.report_mode(change.mode(), progress.is_following);
                }
                Ok(Some(StreamEvent::CaughtUp(_))) => caught_up = true,
                // The error that follows has the same information.
                Ok(Some(StreamEvent::Pruned(_)) | None) => {}
                Err(error) => failed = Some(error),
            }
            count += 1;
            if failed.is_none() && !caught_up && count < FOLLOW_BATCH_ENTRIES {
                next = stream.next().now_or_never().flatten();
            }
        }
        self.deliver(entries).await?;
        self.deliver_branches(on_branches, progress).await?;
        progress.caught_up |= caught_up;
        if caught_up {
            self.note_unknown_to_gateway(false)?;
        }
        failed.map_or(Ok(()), |error| Err(error.into()))
    }
}

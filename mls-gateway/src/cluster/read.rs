//! Reads: from the node that answered last, and from the others if it does not.

use std::{
    collections::{BTreeSet, HashMap},
    future::Future,
    iter::repeat_n,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use concordat_proto::{
    convert::refused,
    log::v1::{Attachments, BranchEntry, CanonicalCursor, Entry, Head, Reason, Wakeup},
    ordering::v1 as pb,
};
use futures::{TryFutureExt, future::BoxFuture};
use group_log::{ClientId, EntryId, GroupId, fork};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};

use super::{
    Locator,
    ask::Route,
    binding::despite_restores,
    pool::{NodeClient, Pool},
};
use crate::{
    attachments::Basis,
    error::{GatewayError, final_answer},
    limits::{
        BRANCH_IDS_MAX, DIRECTORY_SHARD, NAMED_ENTRIES_PAUSE, NAMED_ENTRIES_TIMEOUT, RETRY_PAUSE_MAX,
        SELF_REMOVE_BYTES_MAX, SITE_POLL_INTERVAL, SITE_SILENCE_MAX,
    },
};

/// A group's head, and its newest GroupInfo if it was asked for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct HeadAnswer {
    /// The newest position.
    pub head: Head,
    /// MLSMessage with the newest GroupInfo, or empty.
    pub group_info: Bytes,
    /// The epoch that it describes.
    pub group_info_epoch: u64,
    /// The entry that it came with. 0 from nodes that do not say it.
    pub group_info_seq: u64,
    /// A gateway has verified the tree in `group_info`. False if that is not known.
    pub is_checkpoint: bool,
    /// In place of `group_info`, if that lacks its ratchet tree.
    pub attachments: Option<Attachments>,
    /// The entries of [`basis`](Self::basis), in order and with their attachments. Empty if the node did not send them all, because they are
    /// too large or the node is older.
    pub basis_entries: Vec<Entry>,
}

impl HeadAnswer {
    /// Where the head's ratchet tree comes from, if its GroupInfo lacks it.
    pub(crate) fn basis(&self) -> Option<Basis> {
        let attachments = self.attachments.as_ref().filter(|_| self.group_info_epoch == self.head.epoch)?;
        Basis::following(self.group_info_seq, attachments)
    }
}

impl TryFrom<pb::GetHeadResponse> for HeadAnswer {
    type Error = GatewayError;

    fn try_from(response: pb::GetHeadResponse) -> Result<Self, GatewayError> {
        let mut answer = HeadAnswer {
            head: response.head.ok_or(GatewayError::Protocol("a head is missing"))?,
            group_info: response.group_info,
            group_info_epoch: response.group_info_epoch,
            group_info_seq: response.group_info_seq,
            is_checkpoint: response.is_checkpoint,
            attachments: response.attachments,
            basis_entries: Vec::new(),
        };
        let sent = response.basis_entries.iter().map(|entry| entry.seq);
        if answer.basis().is_some_and(|basis| sent.eq(basis.entries)) {
            answer.basis_entries = response.basis_entries;
        }
        Ok(answer)
    }
}

/// What validation needs to read of a log.
pub(crate) trait LogReader: Send + Sync + 'static {
    /// A group's head, with its newest GroupInfo on request.
    fn head<'a>(
        &'a self,
        group_id: &'a GroupId,
        linearizable: bool,
        with_group_info: bool,
    ) -> BoxFuture<'a, Result<HeadAnswer, GatewayError>>;

    /// Like [`entries`](Self::entries), but long proposals may come without their bytes, too.
    fn short_proposals<'a>(
        &'a self,
        group_id: &'a GroupId,
        after: u64,
        max: u32,
    ) -> BoxFuture<'a, Result<Vec<Entry>, GatewayError>>;

    /// The entries after `after`, at most `max`, possibly fewer. Application messages may come without their bytes. A node that has none of them may lag behind the one that told of them, so
    /// then the quorum is asked.
    fn entries<'a>(
        &'a self,
        group_id: &'a GroupId,
        after: u64,
        max: u32,
        linearizable: bool,
    ) -> BoxFuture<'a, Result<Vec<Entry>, GatewayError>>;
}

/// Reads from the cluster.
pub struct Reader {
    pub(super) pool: Arc<Pool>,
    pub(super) locator: Arc<Locator>,
    /// See [`prefetch`](Self::prefetch).
    pub(super) prefetched: Mutex<HashMap<GroupId, HeadAnswer>>,
    takes_attachments: AtomicBool,
}

impl Reader {
    /// Reads over `pool`.
    pub fn new(pool: Arc<Pool>, locator: Arc<Locator>) -> Self {
        Self { pool, locator, prefetched: Mutex::default(), takes_attachments: AtomicBool::new(false) }
    }

    /// Whether the cluster keeps what is attached to lean commits: an older leader would drop it without a word. Nodes say it with every
    /// head, and it never ends, so they are asked until one has.
    pub(crate) async fn takes_attachments(&self, group_id: &GroupId) -> bool {
        let has_said = || self.takes_attachments.load(Ordering::Relaxed);
        // Nodes that serve sites are newer than lean commits, and a commit must not wait for the line to hear that.
        self.pool.uplink.is_some()
            || has_said()
            || (self.head(group_id, false, false).await.is_ok() && has_said())
    }

    pub(super) async fn get_head(
        &self,
        group_id: &GroupId,
        request: pb::GetHeadRequest,
    ) -> Result<pb::GetHeadResponse, GatewayError> {
        let with = |linearizable| pb::GetHeadRequest { linearizable, ..request.clone() };
        let call = |mut client: NodeClient, request| async move { client.get_head(request).await };
        let answer: pb::GetHeadResponse = self.read_group(group_id, request.linearizable, with, call).await?;
        self.takes_attachments.fetch_or(answer.takes_attachments, Ordering::Relaxed);
        Ok(answer)
    }

    /// A page for clients.
    pub async fn page(
        &self,
        group_id: &GroupId,
        cursor: CanonicalCursor,
        max_entries: u32,
        linearizable: bool,
    ) -> Result<pb::ReadEntriesResponse, GatewayError> {
        let mut page =
            self.read_entries(group_id, entries_after(group_id, cursor, max_entries, linearizable)).await?;
        page.entries.iter_mut().for_each(|entry| entry.attachments = None);
        Ok(page)
    }

    async fn read_entries(
        &self,
        group_id: &GroupId,
        request: pb::ReadEntriesRequest,
    ) -> Result<pb::ReadEntriesResponse, GatewayError> {
        let with = |linearizable| pb::ReadEntriesRequest { linearizable, ..request.clone() };
        let call = |mut client: NodeClient, request| async move { client.read_entries(request).await };
        self.read_group(group_id, request.linearizable, with, call).await
    }

    /// Only a linearizable read says that there is no such group. A node that lags may not know a new group, and one that is still copying
    /// the log may not know any.
    async fn read_group<Q: Clone, A, F>(
        &self,
        group_id: &GroupId,
        mut linearizable: bool,
        request: impl Fn(bool) -> Q,
        call: impl Fn(NodeClient, Q) -> F,
    ) -> Result<A, GatewayError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        loop {
            let route = self.locator.route(group_id, linearizable).await?;
            match self.pool.ask(route, request(linearizable), &call).await {
                Err(GatewayError::GroupNotFound) if !linearizable => linearizable = true,
                answer => return answer,
            }
        }
    }

    /// Reads what an earlier answer has named, from any node that knows the group.
    async fn read_named<Q: Clone, A, F>(
        &self,
        group_id: &GroupId,
        request: Q,
        call: impl Fn(NodeClient, Q) -> F,
    ) -> Result<A, GatewayError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let call = |client, request| call(client, request).map_err(lagging_if_not_found);
        self.pool.ask(self.locator.route(group_id, false).await?, request, call).await
    }

    /// Handshakes after the entry `after`. A node that has none of them may lag, so then the quorum is asked.
    async fn handshakes(
        &self,
        group_id: &GroupId,
        (after, max): (u64, u32),
        linearizable: bool,
        max_proposal_bytes: u32,
    ) -> Result<Vec<Entry>, GatewayError> {
        let read = |linearizable| {
            let request = entries_after(group_id, CanonicalCursor::new(after, None), max, linearizable);
            self.read_entries(
                group_id,
                pb::ReadEntriesRequest { handshakes_only: true, max_proposal_bytes, ..request },
            )
        };
        let mut page = read(linearizable).await;
        let lags = match &page {
            Ok(page) => page.entries.is_empty(),
            Err(error) => error.reason() == Reason::CursorAhead,
        };
        if lags && !linearizable {
            page = read(true).await;
        }
        Ok(page?.entries)
    }

    /// Payloads of branch entries that the log names, all of them, in any order.
    pub async fn branch_entries(
        &self,
        group_id: &GroupId,
        ids: &[EntryId],
    ) -> Result<Vec<BranchEntry>, GatewayError> {
        let mut wanted: BTreeSet<EntryId> = ids.iter().copied().collect();
        let mut found = Vec::new();
        let deadline = Instant::now() + NAMED_ENTRIES_TIMEOUT;
        while !wanted.is_empty() {
            let next = wanted.iter().take(BRANCH_IDS_MAX).map(EntryId::to_bytes).collect();
            let request =
                pb::ReadBranchEntriesRequest { group_id: group_id.to_bytes(), ids: next, max_bytes: 0 };
            let call =
                |mut client: NodeClient, request| async move { client.read_branch_entries(request).await };
            let before = wanted.len();
            for entry in self.read_named(group_id, request, call).await?.entries {
                let id = fork::BranchEntry::try_from(entry.clone()).map_err(GatewayError::bad_wire)?.id();
                if wanted.remove(&id) {
                    found.push(entry);
                }
            }
            if wanted.len() == before {
                // The node asked lags behind the one that named them, or lies: then the log will be asked for again.
                if Instant::now() >= deadline {
                    return Err(GatewayError::Unreachable("entries of a branch are missing".into()));
                }
                sleep(NAMED_ENTRIES_PAUSE).await;
            }
        }
        Ok(found)
    }

    /// What is kept of the next entries of a DeMLS group that retention has deleted.
    pub async fn pruned_entries(
        &self,
        group_id: &GroupId,
        after_seq: u64,
    ) -> Result<pb::ReadPrunedEntriesResponse, GatewayError> {
        let call = |mut client: NodeClient, request| async move {
            match client.read_pruned_entries(request).await {
                // An older node deletes none.
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(Default::default())),
                answer => answer,
            }
        };
        self.read_named(
            group_id,
            pb::ReadPrunedEntriesRequest { group_id: group_id.to_bytes(), after_seq },
            call,
        )
        .await
    }

    /// How many KeyPackages of a client are left.
    pub async fn key_package_status(
        &self,
        client_id: &ClientId,
        reader: &ClientId,
        linearizable: bool,
    ) -> Result<pb::GetKeyPackageStatusResponse, GatewayError> {
        let request = pb::GetKeyPackageStatusRequest {
            client_id: client_id.to_bytes(),
            linearizable,
            reader: reader.to_bytes(),
        };
        self.ask(linearizable, request, |mut client, request| async move {
            client.get_key_package_status(request).await
        })
        .await
    }

    /// A group's head, and what is asked for of its roster. Nodes that are older than rosters answer with the head alone.
    pub async fn roster(
        &self,
        group_id: &GroupId,
        query: pb::RosterQuery,
        linearizable: bool,
    ) -> Result<pb::GetHeadResponse, GatewayError> {
        let request = pb::GetHeadRequest {
            group_id: group_id.to_bytes(),
            linearizable,
            roster: Some(query),
            ..Default::default()
        };
        self.get_head(group_id, request).await
    }

    /// What the directory knows about each of these keys. A verdict against one is linearizable.
    pub(crate) async fn key_verdicts(
        &self,
        keys: Vec<pb::SignatureKey>,
    ) -> Result<Vec<pb::KeyVerdict>, GatewayError> {
        let verdicts = self.read_verdicts(&keys, false).await?;
        let is_fine = |(key, verdict): (&pb::SignatureKey, &pb::KeyVerdict)| {
            !verdict.is_blocked && (key.key.is_empty() || verdict.is_uploaded || verdict.has_no_account)
        };
        if keys.iter().zip(&verdicts).all(is_fine) {
            Ok(verdicts)
        } else {
            self.read_verdicts(&keys, true).await
        }
    }

    async fn read_verdicts(
        &self,
        keys: &[pb::SignatureKey],
        linearizable: bool,
    ) -> Result<Vec<pb::KeyVerdict>, GatewayError> {
        let call = |mut client: NodeClient, request| async move {
            match client.check_signature_keys(request).await {
                // Until the nodes are upgraded, leaves are added as they were before.
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(Default::default())),
                answer => answer,
            }
        };
        let mut verdicts = Vec::with_capacity(keys.len());
        while let Some(rest) = keys.get(verdicts.len()..).filter(|rest| !rest.is_empty()) {
            let (keys, adder) = (rest.to_vec(), rest[0].adder.clone());
            let answer = self
                .ask(
                    linearizable,
                    pb::CheckSignatureKeysRequest { keys, linearizable, adder, with_verdicts: true },
                    call,
                )
                .await?;
            if answer.verdicts.len() == rest.len() {
                verdicts.extend(answer.verdicts);
                continue;
            }
            // An older node names only the first client that fails. About blocks alone it cannot be asked.
            let shown = rest.iter().take_while(|key| key.client_id != answer.not_shown_by).count();
            let without_key = rest.iter().skip(shown + 1).take_while(|key| key.key.is_empty()).count();
            verdicts.extend(repeat_n(pb::KeyVerdict { is_uploaded: true, ..Default::default() }, shown));
            verdicts.extend(repeat_n(pb::KeyVerdict::default(), (1 + without_key).min(rest.len() - shown)));
        }
        Ok(verdicts)
    }

    /// How many groups a client's person has in a shard; `None` if this group has its place already.
    pub(crate) async fn created_groups(
        &self,
        group_id: &GroupId,
        (creator, creator_shard): (&ClientId, u32),
        linearizable: bool,
    ) -> Result<Option<u64>, GatewayError> {
        let (group_id, creator) = (group_id.to_bytes(), creator.to_bytes());
        let request = pb::LocateRequest { group_id, linearizable, creator, creator_shard };
        let route = Route { shard: creator_shard, needs_quorum: linearizable };
        let answer = self
            .pool
            .ask(route, request, |mut client, request| async move { client.locate(request).await })
            .await?;
        Ok((!answer.found).then_some(answer.created_groups))
    }

    /// The account records of a client's person.
    pub(crate) async fn records(
        &self,
        client: &ClientId,
        key_prefix: Bytes,
    ) -> Result<pb::ReadRecordsResponse, GatewayError> {
        let call = |mut client: NodeClient, request| async move {
            unknown_if_old(client.read_records(request).await)
        };
        self.ask(true, pb::ReadRecordsRequest { client_id: client.to_bytes(), key_prefix }, call).await
    }

    /// The devices of people, as `reader` may know them. Older nodes know none.
    pub(crate) async fn accounts(
        &self,
        reader: &ClientId,
        people: Vec<Bytes>,
        linearizable: bool,
    ) -> Result<pb::ReadAccountsResponse, GatewayError> {
        let call = |mut client: NodeClient, request| async move {
            match client.read_accounts(request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(Default::default())),
                answer => answer,
            }
        };
        self.ask(
            linearizable,
            pb::ReadAccountsRequest {
                reader: reader.to_bytes(),
                people,
                linearizable,
                with_own_account: false,
            },
            call,
        )
        .await
    }

    /// A person's encoded account, from the newest copy of the directory that answers.
    pub(crate) async fn copied_account(&self, person: &ClientId) -> Result<Bytes, GatewayError> {
        let (reader, people) = (person.to_bytes(), vec![person.to_bytes()]);
        let request = pb::ReadAccountsRequest { reader, people, linearizable: false, with_own_account: true };
        let call = |mut client: NodeClient, request| async move { client.read_accounts(request).await };
        let account = self.ask(false, request, call).await?.own_account;
        if account.is_empty() {
            Err(GatewayError::Protocol("it is too old to return an account"))
        } else {
            Ok(account)
        }
    }

    /// The restrictions after the one with the number `after`, from the newest copy of the directory that answers.
    pub(crate) async fn restrictions(
        &self,
        after: u64,
        waits: bool,
    ) -> Result<pb::ReadRestrictionsResponse, GatewayError> {
        // Not by `ask`: this goes on all the time, and must not choose the node for other reads.
        let (wait_ms, limit) = match self.pool.uplink {
            Some(_) => (SITE_POLL_INTERVAL.as_millis() as u32, SITE_POLL_INTERVAL + SITE_SILENCE_MAX),
            None => (0, self.pool.timeouts.read),
        };
        let request = pb::ReadRestrictionsRequest { after, waits, wait_ms, with_generations: true };
        'choose: loop {
            let mut changes = self.pool.board().changes();
            let nodes = self.pool.for_restrictions();
            for (rank, node) in nodes.iter().enumerate() {
                let (mut client, request) = (node.client.clone(), despite_restores(request));
                tokio::select! {
                    biased;
                    answer = timeout(limit, client.read_restrictions(request)) => if let Ok(Ok(page)) = answer {
                        return Ok(page.into_inner());
                    },
                    // A site's call lasts for minutes. Later nodes are asked only because the better ones have failed.
                    () = self.pool.until_outdated(node), if rank == 0 || self.pool.uplink.is_some() => continue 'choose,
                }
            }
            if !nodes.is_empty() {
                return Err(GatewayError::Unreachable("no node returned the account restrictions".into()));
            }
            let _ = timeout(RETRY_PAUSE_MAX, changes.changed()).await;
        }
    }

    /// Whether a site is connected to one of its configured nodes.
    pub(crate) fn has_home(&self) -> bool {
        self.pool.home().is_some()
    }

    /// Opens a site's watch of the directory.
    pub(crate) async fn watch_directory(
        &self,
        requests: impl futures::Stream<Item = pb::WatchDirectoryRequest> + Send + 'static,
    ) -> Result<tonic::Streaming<pb::WatchDirectoryResponse>, Status> {
        // The copy covers the groups of the node's cell, so it would change with the node.
        let node =
            self.pool.home().or_else(|| self.pool.best_for(DIRECTORY_SHARD)).ok_or(GatewayError::NoQuorum)?;
        Ok(node.client.clone().watch_directory(requests).await?.into_inner())
    }

    /// Hands a transient message to every node of its group's cell, and waits for none.
    pub(crate) async fn signal(&self, group_id: &GroupId, signal: &pb::Signal) {
        let Ok(route) = self.locator.route(group_id, false).await else { return };
        for node in self.pool.for_shard(route.shard) {
            let (mut client, request) =
                (node.client.clone(), pb::SendSignalRequest { signal: Some(signal.clone()) });
            tokio::spawn(timeout(self.pool.timeouts.read, async move { client.send_signal(request).await }));
        }
    }

    /// Where a client can be woken.
    pub async fn wakeups(
        &self,
        client_id: &ClientId,
        linearizable: bool,
    ) -> Result<Vec<Wakeup>, GatewayError> {
        let request = pb::GetWakeupsRequest { client_id: client_id.to_bytes(), linearizable };
        let answer =
            self.ask(linearizable, request, |mut client, request| async move {
                client.get_wakeups(request).await
            })
            .await?;
        Ok(answer.wakeups)
    }

    /// Who of these clients has to be woken if there is news for them.
    pub async fn sleepers(
        &self,
        client_ids: Vec<Bytes>,
        topics: Vec<Bytes>,
    ) -> Result<pb::FindSleepersResponse, GatewayError> {
        let request = pb::FindSleepersRequest { client_ids, topics };
        self.ask(false, request, |mut client, request| async move { client.find_sleepers(request).await })
            .await
    }

    /// A read of the directory.
    async fn ask<Q: Clone, A, F>(
        &self,
        linearizable: bool,
        request: Q,
        call: impl Fn(NodeClient, Q) -> F,
    ) -> Result<A, GatewayError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.pool.ask(Route::directory(linearizable), request, call).await
    }
}

impl LogReader for Reader {
    fn head<'a>(
        &'a self,
        group_id: &'a GroupId,
        linearizable: bool,
        include_group_info: bool,
    ) -> BoxFuture<'a, Result<HeadAnswer, GatewayError>> {
        Box::pin(async move {
            if include_group_info
                && !linearizable
                && let Some(answer) = self.prefetched.lock().remove(group_id)
            {
                return Ok(answer);
            }
            let request = pb::GetHeadRequest {
                group_id: group_id.to_bytes(),
                linearizable,
                include_group_info,
                roster: None,
                // A site's link is too thin for entries that may not be needed.
                max_basis_bytes: if self.pool.uplink.is_some() { 0 } else { u32::MAX },
            };
            self.get_head(group_id, request).await?.try_into()
        })
    }

    fn entries<'a>(
        &'a self,
        group_id: &'a GroupId,
        after: u64,
        max: u32,
        linearizable: bool,
    ) -> BoxFuture<'a, Result<Vec<Entry>, GatewayError>> {
        Box::pin(self.handshakes(group_id, (after, max), linearizable, 0))
    }

    fn short_proposals<'a>(
        &'a self,
        group_id: &'a GroupId,
        after: u64,
        max: u32,
    ) -> BoxFuture<'a, Result<Vec<Entry>, GatewayError>> {
        Box::pin(self.handshakes(group_id, (after, max), false, SELF_REMOVE_BYTES_MAX))
    }
}

fn entries_after(
    group_id: &GroupId,
    cursor: CanonicalCursor,
    max_entries: u32,
    linearizable: bool,
) -> pb::ReadEntriesRequest {
    let (group_id, cursor) = (group_id.to_bytes(), Some(cursor));
    pb::ReadEntriesRequest { group_id, cursor, max_entries, linearizable, ..Default::default() }
}

/// A read of what an earlier answer has named cannot be linearizable, so a node that does not know the group only lags.
fn lagging_if_not_found(status: Status) -> Status {
    match final_answer(&status) {
        Some(GatewayError::GroupNotFound) => Status::unavailable("the node does not know the group yet"),
        _ => status,
    }
}

/// Makes the answer of a node that does not know a call a final one.
pub(super) fn unknown_if_old<T>(answer: Result<T, Status>) -> Result<T, Status> {
    let message = "some servers of the cluster are too old for this call: upgrade them";
    answer.map_err(|status| match status.code() {
        Code::Unimplemented => GatewayError::Refused(refused(Reason::UnknownCommand, message, [])).into(),
        _ => status,
    })
}

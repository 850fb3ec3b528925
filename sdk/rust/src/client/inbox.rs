//! Being invited.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use concordat_proto::{
    gateway::v1::{
        AckWelcomesRequest, GetHeadRequest, GetRatchetTreeRequest, ListenRequest, ListenResponse,
        ReadBranchEntriesRequest, WatchWelcomesRequest, listen_response,
    },
    log::v1::{Head, InboxCursor, PendingWelcome, Reason},
};
use futures::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use group_log::{Accepted, ChainHash, GroupId, GroupKind, Policy, StateId};
use openmls::prelude::{RatchetTreeIn, tls_codec::Deserialize};
use tonic::Code;

use super::{Client, welcome_queues::WelcomeQueues};
use crate::{
    error::Error,
    event::EventKind,
    groups::common::{Invitation, wire, work::Work},
    intents::Goal,
    limits::{CALL_TIMEOUT, FALLBACK_JOIN_TIMEOUT, INBOX_READS, WELCOME_WAIT},
    model::{CallError, ExternalJoinReason, LeftReason},
    runtime::timeout,
    store::{GroupRecord, Position, Provenance, Status},
    transport::CallStream,
};

/// What a client needs a Welcome for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    None,
    Joins,
    /// It is a member on a branch only, or a branch has removed it.
    LeavesBranch,
}

/// Ends when nothing has come for `quiet`.
fn until_silent<T: Send + 'static>(items: CallStream<T>, quiet: Duration) -> CallStream<T> {
    let next = move |mut items: CallStream<T>| async move {
        let item = timeout(quiet, items.next()).await.ok()??;
        Some((item, items))
    };
    stream::unfold(items, next).boxed()
}

impl Client {
    /// Processes pending Welcomes, and new ones until none has arrived for `quiet`. Returns the groups that
    /// were joined.
    ///
    /// Welcomes from a region that the gateway cannot reach stay in the inbox for a later call.
    pub async fn join_waiting(&self, quiet: Duration) -> Result<Vec<GroupId>, Error> {
        let joined = self.take_in_waiting(quiet).await?;
        if !joined.is_empty() {
            self.replenish_key_packages().await?;
        }
        Ok(joined)
    }

    async fn take_in_waiting(&self, quiet: Duration) -> Result<Vec<GroupId>, Error> {
        let mut queues = WelcomeQueues::new(|welcome| self.take_in(welcome).boxed());
        let mut read = queues.read(until_silent(self.watch_welcomes().await?, quiet), |_| false).await;
        queues.drain_unless_stalled().await;
        for _ in 0..INBOX_READS {
            // A quiet stream may only be slow, so ask the gateway for the remaining Welcomes.
            if read.is_ok() {
                queues.reopen();
                read = queues.read(self.unacknowledged_welcomes().try_flatten_stream(), |_| false).await;
            }
            // Once one shard has finished, return the joined groups instead of waiting for a stalled shard to time out.
            while !queues.drain_unless_stalled().await && !queues.has_finished_a_shard() {}
            if read.is_err() || queues.failure.is_some() || !queues.needs_new_stream() {
                break;
            }
        }
        match queues.failure {
            Some(Error::Call(error)) if error.lacks_quorum() && !queues.joined.is_empty() => {}
            Some(error) => return Err(error),
            None => {}
        }
        read?;
        Ok(queues.joined.into_iter().map(|(_, group)| group).collect())
    }

    /// The Welcomes that come until none has for `quiet`. A slow link is silent, too, so the gateway is asked for the rest after that.
    async fn waiting_welcomes(
        &self,
        quiet: Duration,
    ) -> Result<BoxStream<'_, Result<PendingWelcome, CallError>>, Error> {
        let coming = until_silent(self.watch_welcomes().await?, quiet);
        Ok(coming.chain(self.unacknowledged_welcomes().try_flatten_stream()).boxed())
    }

    /// Streams the Welcomes in the inbox. The stream ends early if the gateway is too old to report the end of the inbox, or reaches no
    /// node. It omits the Welcomes of cells that the gateway cannot reach, so callers must not conclude that a missing Welcome does not exist.
    pub(super) async fn unacknowledged_welcomes(&self) -> Result<CallStream<PendingWelcome>, CallError> {
        let welcomes = Some(InboxCursor::default());
        let request = ListenRequest { welcomes, until_caught_up: true, ..ListenRequest::default() };
        let events = match self.retry(|| self.transport().listen(request.clone())).await {
            Err(error) if error.code == Code::Unimplemented => return Ok(stream::empty().boxed()),
            events => until_silent(events?, CALL_TIMEOUT),
        };
        let welcome = |response: ListenResponse| match response.event {
            Some(listen_response::Event::Welcome(welcome)) => ready(Ok(Some(welcome))),
            _ => ready(Ok(None)),
        };
        Ok(events.try_filter_map(welcome).boxed())
    }

    pub(super) async fn watch_welcomes(&self) -> Result<CallStream<PendingWelcome>, Error> {
        let request = WatchWelcomesRequest { cursor: None };
        Ok(self.retry(|| self.transport().watch_welcomes(request.clone())).await?)
    }

    /// Takes in one Welcome, and acknowledges it once the group is stored. Returns the group if it was joined.
    ///
    /// Anybody can send one, and acknowledgements are cumulative. So one that cannot be used is told and acknowledged as well. Only what
    /// would fail for every Welcome (the network, the token, the disk) is an error, and leaves it in the inbox.
    pub(super) async fn take_in(&self, welcome: PendingWelcome) -> Result<Option<GroupId>, Error> {
        let request = AckWelcomesRequest { cursor: welcome.cursor.clone() };
        let mut joined = None;
        if let Ok(group) = GroupId::new(welcome.group_id.clone()) {
            match self.join_invited(&group, welcome).await {
                Ok(is_new) => joined = is_new.then_some(group),
                Err(Error::Call(error)) if !error.is_final() => return Err(error.into()),
                Err(error) if error.is_storage() => return Err(error),
                Err(error) => self.tell_unusable(&group, error.to_string()),
            }
        }
        self.retry(|| self.transport().ack_welcomes(request.clone())).await?;
        Ok(joined)
    }

    fn tell_unusable(&self, group: &GroupId, reason: String) {
        self.report(group, EventKind::WelcomeUnusable { reason });
    }

    async fn join_invited(&self, group: &GroupId, welcome: PendingWelcome) -> Result<bool, Error> {
        let seq = welcome.seq;
        // Perhaps this client is resynchronizing already.
        if self.record(group).is_ok_and(|record| record.status == Status::Joining && record.pending.is_some())
            && let Err(error) = self.drive(group, Goal::Member).await
            && is_outage(&error)
        {
            return Err(error);
        }
        let accepted = {
            let shared = self.shared(group);
            let _guard = shared.lock.lock().await;
            self.accept(group, welcome.clone()).await
        };
        match accepted {
            // The commit that removed this device has added another one under its name: the Welcome is for that one.
            Err(Error::Mls { .. } | Error::Demls(_)) if self.was_removed_by(group, seq) => Ok(false),
            Err(error @ (Error::Mls { .. } | Error::Demls(_))) if !error.is_storage() => {
                self.join_without_welcome(group, &welcome, &error).await
            }
            accepted => accepted,
        }
    }

    fn was_removed_by(&self, group: &GroupId, seq: u64) -> bool {
        let is_removed = |status: &Status| matches!(status, Status::Left(LeftReason::Removed { .. }));
        self.record(group).is_ok_and(|record| record.seq == seq && is_removed(&record.status))
    }

    /// The Welcome may be for a KeyPackage that this client does not hold: of a device that it had before, or published after its state file
    /// was copied. Those KeyPackages are replaced. Or it leads to another state than its commit. This client is a member all the same, so
    /// it joins by an external commit.
    async fn join_without_welcome(
        &self,
        group: &GroupId,
        welcome: &PendingWelcome,
        error: &Error,
    ) -> Result<bool, Error> {
        if !error.is_unproven_welcome() && !self.inner.replaced_key_packages.swap(true, Relaxed) {
            self.retire_key_packages()?;
            self.replenish_key_packages().await?;
        }
        let refusal = if welcome.seq == 0 {
            "there is no quorum".to_owned()
        } else {
            let join = async {
                let inviter =
                    self.accepted_entry(group, welcome).await.ok().flatten().map(|entry| entry.author);
                self.join(group, ExternalJoinReason::Invited, inviter).await
            };
            match timeout(FALLBACK_JOIN_TIMEOUT, join).await {
                Ok(Ok(())) => return Ok(true),
                Ok(Err(error)) if is_outage(&error) => return Err(error),
                Ok(Err(refusal)) => refusal.to_string(),
                Err(_) => {
                    // Fails if an outage is the reason, and not the group.
                    self.head_of(group, GroupKind::Mls).await?;
                    "the group did not accept it in time".to_owned()
                }
            }
        };
        self.tell_unusable(
            group,
            format!("{error}; joining without it failed: {refusal}; ask to be invited again"),
        );
        Ok(false)
    }

    /// Takes in a Welcome to a group that waits, if there is one: for a client that cannot go on. The caller holds the group's lock.
    pub(super) async fn is_let_in_again(&self, group: &GroupId) -> Result<bool, Error> {
        let mut welcomes = self.waiting_welcomes(WELCOME_WAIT).await?;
        while let Some(welcome) = welcomes.next().await {
            let welcome = welcome?;
            if welcome.group_id == group.as_bytes() {
                match self.accept(group, welcome).await {
                    Ok(true) => return Ok(true),
                    Err(error) if is_outage(&error) => return Err(error),
                    // One that cannot be used is reported when the others are taken in.
                    _ => {}
                }
            }
        }
        Ok(false)
    }

    /// Fails if the group's shard is unreachable, because the inbox may then lack the group's Welcomes.
    pub(super) async fn check_inbox_is_whole(&self, group: &GroupId) -> Result<(), Error> {
        let request = GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
        match self.retry(|| self.transport().get_head(request.clone())).await {
            Err(error) if error.is_temporary() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns false if the client is in that state, or beyond it, already. The caller holds the group's lock.
    async fn accept(&self, group: &GroupId, welcome: PendingWelcome) -> Result<bool, Error> {
        let is_new =
            welcome.seq > 0 && wire::kind(welcome.kind)? == GroupKind::Demls && self.record(group).is_err();
        if is_new {
            self.enter_lost_branch(group).await?;
        }
        match self.need_for(group, &welcome).await? {
            Need::None => Ok(is_new && self.follows(group)),
            need => self.join_by(group, welcome, need == Need::LeavesBranch).await,
        }
    }

    async fn need_for(&self, group: &GroupId, welcome: &PendingWelcome) -> Result<Need, Error> {
        let Ok(record) = self.record(group) else { return Ok(Need::Joins) };
        let last = record.fork.as_ref().and_then(|fork| fork.welcome);
        let was_used = last.is_some_and(|last| last.state[..] == welcome.state_id);
        if was_used && welcome.seq == 0 {
            return Ok(Need::None);
        }
        let is_past = |record: &GroupRecord| {
            welcome.seq > 0
                && match (&record.status, record.only_way_in()) {
                    // It was added on a branch, and may have read further since.
                    (Status::Waiting, _) => false,
                    (Status::Active, Some(way_in)) => way_in.fork_seq >= welcome.seq,
                    // One commit can remove a client and add it again.
                    (Status::Left(_), _) => record.seq > welcome.seq,
                    _ => record.seq >= welcome.seq,
                }
        };
        let mut is_past = is_past(&record);
        if record.status == Status::Active {
            // Perhaps it was removed meanwhile and then added again, or the log is another one: that is read first.
            let read = self.catch_up(group, 0).await;
            is_past &= !read.as_ref().is_err_and(Error::is_out_of_place);
            if !self.has_to_be_let_in(group, read)? {
                let leaves = match welcome.seq {
                    0 => self.is_added_again(group, welcome).await?,
                    _ => !is_past && !was_used && self.record(group)?.only_way_in().is_some(),
                };
                return Ok(if leaves { Need::LeavesBranch } else { Need::None });
            }
        }
        // If the log is past the epoch of a branch's Welcome, that branch has lost, or the log has a Welcome of its own.
        let record = self.record(group)?;
        let is_decided =
            welcome.seq == 0 && record.status == Status::Waiting && record.epoch >= welcome.epoch;
        Ok(if is_past || is_decided { Need::None } else { Need::Joins })
    }

    /// Whether a Welcome is of a branch that has removed this member before.
    async fn is_added_again(&self, group: &GroupId, welcome: &PendingWelcome) -> Result<bool, Error> {
        let Ok(state) = StateId::from_slice(&welcome.state_id) else { return Ok(false) };
        self.look_at_branches(group).await?;
        self.with_branches(group, |work| Ok(work.is_after_removal(&state)))
    }

    /// An invitation may repeat one that was made on a branch. That one opens what was said there.
    async fn enter_lost_branch(&self, group: &GroupId) -> Result<(), Error> {
        let request = ReadBranchEntriesRequest {
            group_id: group.to_bytes(),
            entry_ids: Vec::new(),
            with_lost_welcome: true,
        };
        let entered = match self.retry(|| self.transport().read_branch_entries(request.clone())).await {
            Ok(answer) => match answer.lost_welcome.filter(|welcome| welcome.seq == 0) {
                Some(welcome) => self.join_by(group, welcome, false).await,
                None => return Ok(()),
            },
            Err(error) => Err(error.into()),
        };
        match entered {
            Err(error) if error.is_temporary() || error.is_storage() => return Err(error),
            Err(error) => tracing::debug!(%error, "an invitation on a lost branch cannot be used"),
            Ok(_) => {}
        }
        Ok(())
    }

    /// Returns whether this client is a member afterwards.
    async fn join_by(
        &self,
        group: &GroupId,
        welcome: PendingWelcome,
        leaves_branch: bool,
    ) -> Result<bool, Error> {
        let kind = wire::kind(welcome.kind)?;
        // Whoever was removed since may still read what was said while it was a member.
        let (head, is_removed) = match self.head_of(group, kind).await {
            Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) => (None, true),
            head => (head?, false),
        };
        let Some(entry) = self.accepted_entry(group, &welcome).await? else { return Ok(false) };
        // The cluster has checked the blocks for a Welcome of the log, but a site may not have them for one of its branches.
        if welcome.seq == 0 && self.has_blocked(&entry.author.0)? {
            return Ok(false);
        }
        // The inviter can have the head withheld, by removing this client again.
        let provenance = head.as_ref().map_or(Some(Provenance::unverified(None)), wire::provenance);
        let policy = head.map_or_else(Policy::default, |head| wire::policy(head.policy));
        let broken = |e: group_log::HashLengthError| Error::Protocol(e.to_string());
        let fork_point =
            welcome.fork_point.clone().filter(|_| welcome.seq == 0).map(Accepted::try_from).transpose()?;
        let mut invitation = Invitation {
            fork_point: fork_point.map(|at| Position {
                seq: at.seq,
                chain: at.chain,
                epoch: at.epoch,
                state: at.state_id,
            }),
            leaves_branch,
            group: group.clone(),
            kind,
            welcome: welcome.welcome.to_vec(),
            entry,
            provenance,
            seq: welcome.seq,
            // On a branch there is none.
            chain: match welcome.seq {
                0 => ChainHash::START,
                _ => ChainHash::from_slice(&welcome.chain_hash).map_err(broken)?,
            },
            epoch: welcome.epoch,
            state: StateId::from_slice(&welcome.state_id).map_err(broken)?,
        };
        let private = self.options().private_handshakes;
        let join = |invitation| {
            self.begin(group, |db, crypto| Work::join_welcome(db, crypto, invitation, policy, private))
        };
        let read_up_to = self.record(group).map_or(0, |record| record.seq);
        let used_up = match join(invitation.clone()) {
            // Whether a Welcome has the ratchet tree shows only when it is decrypted.
            Err(error @ (Error::Mls { .. } | Error::Demls(_)))
                if !error.is_storage() && !error.is_unproven_welcome() =>
            {
                invitation.entry.tree = Some(self.ratchet_tree(group, welcome.seq).await?.ok_or(error)?);
                join(invitation)?
            }
            joined => joined?,
        };
        // The Welcome used the last-resort KeyPackage. Replace it, because reuse weakens forward secrecy.
        if !used_up {
            self.retire_key_packages()?;
        }
        if is_removed {
            return self.read_until_removal(group).await;
        }
        if self.record(group)?.status == Status::Waiting {
            self.catch_up(group, welcome.seq).await?;
        }
        // It has gone back to the Welcome, and a subscription does not bring again what it has delivered.
        if self.record(group)?.seq < read_up_to {
            self.catch_up(group, 0).await?;
        }
        Ok(true)
    }

    /// The ratchet tree after the commit in the entry `seq`, if the gateway has it. Joining verifies it.
    async fn ratchet_tree(&self, group: &GroupId, seq: u64) -> Result<Option<RatchetTreeIn>, Error> {
        let request = GetRatchetTreeRequest { group_id: group.to_bytes(), seq, omit_tree: false };
        match self.retry(|| self.transport().get_ratchet_tree(request.clone())).await {
            Ok(answer) => Ok(RatchetTreeIn::tls_deserialize_exact(answer.ratchet_tree).ok()),
            Err(error) if error.is_temporary() => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Reads a group whose invitation was taken back. Returns whether this client is a member after all.
    async fn read_until_removal(&self, group: &GroupId) -> Result<bool, Error> {
        match self.catch_up(group, 0).await {
            Err(Error::Call(error)) if error.is_final() => self.find_removed(group)?,
            read => read?,
        }
        Ok(self.record(group)?.status == Status::Active)
    }

    /// Whether a member that has read up to where it was invited needs the Welcome: it was removed before, or cannot read that far.
    pub(super) fn has_to_be_let_in(&self, group: &GroupId, read: Result<(), Error>) -> Result<bool, Error> {
        match read {
            Err(error) if error.is_out_of_place() => Ok(true),
            read => read.and_then(|()| {
                let record = self.record(group)?;
                Ok(record.status != Status::Active || record.has_lost_its_place())
            }),
        }
    }

    /// The head has the group's provenance, and the policy, which decides for how many epochs secrets are kept. A DeMLS group can be
    /// joined without it, because there may be no quorum to ask.
    async fn head_of(&self, group: &GroupId, kind: GroupKind) -> Result<Option<Head>, Error> {
        let linearizable = kind != GroupKind::Demls;
        let request = GetHeadRequest { group_id: group.to_bytes(), linearizable };
        let head = || self.transport().get_head(request.clone());
        match self.retry_unless(head, |_| !linearizable).await {
            Ok(head) => Ok(Some(head)),
            Err(error) if !linearizable || error.reason == Some(Reason::GroupNotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// A failure that no member of a group can cause, unlike a used-up quota, a turn that never comes or a missing GroupInfo.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Call(call) => {
            let is_general = |reason| {
                matches!(reason, Reason::NoQuorum | Reason::OutcomeUnknown | Reason::Unauthenticated)
            };
            !call.is_final() && call.reason.is_none_or(is_general)
        }
        _ => error.is_storage(),
    }
}

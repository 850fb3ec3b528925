//! Changing a group: a commit is stored before it is sent, and pursued until the log has it or it has nothing left to do.
//!
//! What a caller wants to change in a group.
//!
//! Groups whose members take turns: a commit is sent when its time has come, and not again and again until then.

use bytes::Bytes;
use concordat_proto::{
    convert::AFTER_VOID,
    gateway::v1::{CreateGroupRequest, SubmitRequest, submit_response::Outcome, subscribe_response::Event},
    log::{
        v1 as pb,
        v1::{Reason, content::Content},
    },
};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use group_log::{ClientId, GroupId, StateId};

use super::{Client, counters::Tally, deferred::may_succeed_later, invite::Invited, messages::is_ahead};
use crate::{
    branches,
    error::Error,
    group::{Intent, Invitee},
    runtime::{Instant, sleep_until, timeout_at},
    store::{GroupRecord, Pending, PendingKind, Resolution},
    transport::CallError,
    wire,
};

/// What became of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Committed {
    /// A commit of this client is in the log.
    Accepted {
        /// Number of its entry.
        seq: u64,
        /// The epoch after it.
        epoch: u64,
        /// How often it was built.
        attempts: u32,
    },
    /// A gateway without a quorum accepted a commit of this client. The log says later what became of it. DeMLS groups only.
    Provisional {
        /// The epoch after it.
        epoch: u64,
        /// How often it was built.
        attempts: u32,
    },
    /// Others had done everything already.
    NothingToDo,
}

impl Client {
    /// Removes members. A person's id stands for all its devices.
    ///
    /// If the gateway cannot answer in time the removal is stored. [`Client::resume`] or a running client makes it later, and no message of
    /// this client leaves before it.
    pub async fn remove(&self, group: &GroupId, members: &[ClientId]) -> Result<Committed, Error> {
        self.commit(group, members.iter().cloned().fold(Change::new(), Change::remove)).await
    }

    /// Renews this client's keys.
    pub async fn update(&self, group: &GroupId) -> Result<Committed, Error> {
        self.commit(group, Change::new().update()).await
    }

    /// Makes a change by one commit. If another commit is first, the change is built again on it.
    ///
    /// If the gateway cannot answer in time the commit stays pending, and [`Client::resume`] or a running client goes on with it.
    pub async fn commit(&self, group: &GroupId, change: Change) -> Result<Committed, Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.commit_or_defer(group, &change.0, true).await.map(|invited| invited.committed)
    }

    /// [`commit`](Client::commit) where a person's id stands for its unnamed device alone.
    pub(super) async fn commit_exactly(&self, group: &GroupId, intent: Intent) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.check_state_locked(group).await?;
        self.commit_locked(group, intent, true).await.map(drop)
    }

    /// [`commit`](Client::commit), unless `whole` without those who cannot be invited. Invitations that fail for now are stored for
    /// [`Client::resume`].
    pub(super) async fn change(
        &self,
        group: &GroupId,
        change: Change,
        whole: bool,
    ) -> Result<Invited, Error> {
        let locks = self.locks(group);
        let guard = locks.commit.lock().await;
        let invited = self.commit_or_defer(group, &change.0, whole).await;
        if invited.as_ref().is_err_and(Error::is_temporary) {
            self.defer_invitations(group, change.0)?;
        }
        drop(guard);
        // The new members are told the name. If that fails it waits in the outbox.
        if invited.is_ok()
            && self.shared_name(group)?.is_some()
            && let Err(error) = Box::pin(self.flush(group)).await
        {
            tracing::debug!(%error, "new members are not told the group's name yet");
        }
        invited
    }

    /// Commits. Removals that fail for now are stored.
    async fn commit_or_defer(&self, group: &GroupId, intent: &Intent, whole: bool) -> Result<Invited, Error> {
        // Boxed, as others here: unoptimized, every caller has this future on its stack several times.
        let invited = Box::pin(self.commit_from_here(group, intent.clone(), whole)).await;
        if invited.as_ref().is_err_and(Error::is_temporary) {
            self.defer_removals(group, intent)?;
        }
        invited
    }

    /// Commits, and comes back first if this client cannot go on from where it is.
    async fn commit_from_here(&self, group: &GroupId, intent: Intent, whole: bool) -> Result<Invited, Error> {
        self.cancel_invitations(group, &intent)?;
        self.check_state_locked(group).await?;
        match self.commit_for_people(group, intent.clone(), whole).await {
            Err(error) if error.is_out_of_place() => {
                self.resync_locked(group).await?;
                self.commit_for_people(group, intent, whole).await
            }
            committed => committed,
        }
    }

    /// `whole`: if somebody cannot be invited, nothing is done.
    pub(super) async fn commit_locked(
        &self,
        group: &GroupId,
        intent: Intent,
        whole: bool,
    ) -> Result<Invited, Error> {
        self.pursue_pending(group).await?;
        self.pay_what_is_owed(group, &intent).await?;
        let (intent, missing) = self.prepare(group, intent, whole).await?;
        let committed = self.pursue(group, intent).await?;
        self.renew_turns(group).await?;
        Ok(Invited { committed, missing })
    }

    /// Goes on with a commit of this client that is pending, if one is: learns what became of it, and builds it again if it lost. Does what
    /// is owed after a branch has lost, and makes the changes that an outage has deferred, too.
    pub async fn resume(&self, group: &GroupId) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        let pending = self.record(group)?.pending.filter(|pending| pending.kind == PendingKind::Commit);
        match self.pursue_pending(group).await {
            Err(error) if error.is_out_of_place() => {
                self.resync_locked(group).await?;
                if let Some(pending) = pending {
                    self.pursue(group, pending.intent).await?;
                }
                self.remove_deferred_locked(group).await?;
            }
            pursued => pursued?,
        }
        self.repair_locked(group).await?;
        self.change_roles_deferred_locked(group).await?;
        Box::pin(self.invite_deferred_locked(group)).await?;
        self.renew_turns(group).await
    }

    /// Goes on with the pending commit, and then makes the deferred removals.
    pub(super) async fn pursue_pending(&self, group: &GroupId) -> Result<(), Error> {
        if let Some(pending) = self.record(group)?.pending {
            let resolution = self.settle(group, pending.state_id()).await?;
            let has_lost = matches!(resolution, Resolution::Superseded { .. } | Resolution::SetAside);
            if has_lost && pending.kind == PendingKind::Commit {
                let mut intent = pending.intent;
                if !intent.add.is_empty() {
                    // The commit may be old, and a removal in the log withdraws an invitation.
                    Box::pin(self.refresh(group)).await?;
                    let wanted = self.record(group)?.deferred_invitations;
                    intent.add.retain(|add| wanted.contains(&add.client_id));
                }
                if resolution == Resolution::SetAside {
                    intent = self.renew_key_packages(group, intent).await?;
                }
                self.pursue(group, intent).await?;
            }
        }
        self.remove_deferred_locked(group).await
    }

    /// Builds and submits until the intent is fulfilled. What the group owes comes first. After a final error nothing of it is deferred.
    pub(super) fn pursue<'a>(
        &'a self,
        group: &'a GroupId,
        intent: Intent,
    ) -> BoxFuture<'a, Result<Committed, Error>> {
        let pursue = async move {
            let pursued = self.build_and_settle(group, intent.clone()).await;
            if pursued.as_ref().is_err_and(|error| !may_succeed_later(error))
                && self.record(group).is_ok_and(|record| record.has_deferred())
            {
                self.with_record(group, |record| record.forget_deferred(&intent))?;
            }
            pursued
        };
        pursue.boxed()
    }

    async fn build_and_settle(&self, group: &GroupId, mut intent: Intent) -> Result<Committed, Error> {
        let (mut backoff, most) = (self.backoff_after_loss(), self.options().max_commit_attempts);
        for attempts in 1..=most {
            self.pay_what_is_owed(group, &intent).await?;
            let built = self.with(group, |work| work.build_commit(&intent, self.me(), self.now_ms()))?;
            let Some(state) = built else { return Ok(Committed::NothingToDo) };
            match self.settle(group, state).await? {
                Resolution::Merged { seq, epoch } => return Ok(Committed::Accepted { seq, epoch, attempts }),
                Resolution::Provisional { epoch } => return Ok(Committed::Provisional { epoch, attempts }),
                Resolution::Superseded { .. } => {}
                Resolution::SetAside => intent = self.renew_key_packages(group, intent).await?,
            }
            Tally::count(&self.tally().rebased);
            if attempts > 1 {
                // Lost again: whoever is several commits behind must not walk through them one by one.
                self.refresh(group).await?;
            }
            self.pause(&mut backoff, None).await;
        }
        Err(Error::Contention { attempts: most })
    }

    /// A commit that was set aside may still be decided for, and a KeyPackage is used once.
    async fn renew_key_packages(&self, group: &GroupId, mut intent: Intent) -> Result<Intent, Error> {
        intent.add.iter_mut().for_each(|add| add.key_package.clear());
        self.prepare(group, intent, true).await.map(|(intent, _)| intent)
    }

    /// Submits the pending commit that leads to `state` until it is known what becomes of it. Whoever follows the log meanwhile may be first
    /// to see that.
    pub(super) async fn settle(&self, group: &GroupId, state: StateId) -> Result<Resolution, Error> {
        let (mut backoff, most) = (self.backoff(), self.options().max_commit_attempts);
        for _ in 0..most {
            let record = self.record(group)?;
            if let Some(resolution) = record.resolution_of(state) {
                return Ok(resolution);
            }
            let Some(pending) = record.pending_to(state) else {
                return Err(Error::Protocol("a commit was answered, but is in no log".into()));
            };
            self.submit_pending(group, &record, pending).await?;
            if self.record(group)?.pending_to(state).is_some() {
                // The gateway lacked something that it has been brought meanwhile, or lags behind.
                self.pause(&mut backoff, None).await;
            }
        }
        self.record(group)?.resolution_of(state).ok_or(Error::Contention { attempts: most })
    }

    async fn submit_pending(
        &self,
        group: &GroupId,
        record: &GroupRecord,
        pending: &Pending,
    ) -> Result<(), Error> {
        let (state, started) = (pending.state_id(), Instant::now());
        let answer = if pending.kind == PendingKind::Create {
            let request = CreateGroupRequest {
                group_info: pending.group_info.clone().into(),
                kind: pb::GroupKind::from(record.kind()).into(),
                policy: Some(record.policy().into()),
            };
            let create = || self.transport().create_group(request.clone());
            let created = self.retry_unless(create, is_full).await;
            created.map(Outcome::Accepted)
        } else {
            let request = SubmitRequest { after_void: record.after_void, ..wire::submit_pending(pending) };
            match self.submit_when_our_turn(group, state, &request).await? {
                Some(answer) => answer,
                None => return Ok(()),
            }
        };
        if answer.is_ok() {
            self.tally().latency(started.elapsed());
        }
        let me = self.id();
        match answer {
            Ok(Outcome::Accepted(accepted)) => {
                Tally::count(&self.tally().accepted);
                let (seq, accepted) = (accepted.seq, accepted.try_into()?);
                // What came in between, and not the commit itself once more.
                if self.record(group)?.seq + 1 < seq {
                    self.read_up_to(group, seq - 1).await?;
                }
                if !self.with(group, |work| work.apply_own(&accepted, me))? {
                    self.catch_up(group, seq).await?;
                }
                Ok(())
            }
            Ok(Outcome::Superseded(superseded)) => {
                match superseded.winner {
                    Some(winner) if winner.seq == self.record(group)?.seq + 1 => {
                        self.deliver(group, vec![winner]).await?;
                    }
                    Some(winner) => self.catch_up(group, winner.seq).await?,
                    // The winner was given up since: so was what comes after this client's place.
                    None => self.catch_up(group, 0).await?,
                }
                self.with(group, |work| work.set_aside(state))
            }
            Ok(Outcome::AcceptedProvisional(_)) => {
                Tally::count(&self.tally().accepted);
                self.with_branches(group, |work| branches::answered_provisionally(work, state, me))
            }
            Ok(Outcome::OnSide(side)) => {
                self.catch_up(group, side.seq).await?;
                self.with(group, |work| work.set_aside(state))
            }
            Ok(Outcome::RemoveFirst(first)) => {
                self.catch_up(group, 0).await?;
                self.with_branches(group, |work| branches::owe(work, &first.owed_leaf_indices))?;
                self.with(group, |work| work.set_aside(state))
            }
            Err(error) => self.refused(group, pending, error).await,
        }
    }

    async fn refused(&self, group: &GroupId, pending: &Pending, error: CallError) -> Result<(), Error> {
        let state = pending.state_id();
        if error.is_deleted() {
            self.find_deleted(group)?;
            return Err(error.into());
        }
        if let Some(seq) = after_void(&error) {
            // Perhaps the log tells more than the refusal.
            self.catch_up(group, 0).await?;
            return self.with(group, |work| {
                if work.record.pending_to(state).is_some() {
                    // It joined after the group had gone back. The same change is made again, and names that.
                    work.record.after_void = seq;
                }
                work.set_aside(state)
            });
        }
        if is_elsewhere(&error) {
            self.refresh(group).await?;
            let record = self.record(group)?;
            if record.resolution_of(state).is_some() {
                return Ok(());
            }
            let stands_in = record.stands_in();
            if pending.kind == PendingKind::ExternalCommit || stands_in != Some(pending.parent()) {
                return self.with(group, |work| work.set_aside(state));
            }
            let may_change = match record.may_branch() {
                false => error.reason == Some(Reason::EpochAhead),
                // A state that the gateway has just been brought may become canonical soon.
                true => {
                    let reason = error.reason;
                    let brought =
                        matches!(reason, Some(Reason::BranchGap | Reason::EpochAhead | Reason::WrongState));
                    brought && stands_in != Some(record.state_id())
                }
            };
            if may_change {
                return Ok(());
            }
            if record.may_branch() {
                return Err(error.into());
            }
        }
        // Whether a commit is accepted that got no answer nobody knows: it stays pending.
        if error.is_final() || (pending.kind == PendingKind::Create && is_full(&error)) {
            if pending.kind == PendingKind::Commit && self.can_be_built_otherwise(group, pending, &error)? {
                return Ok(());
            }
            if !self.with(group, |work| work.abandon(state))? {
                return Ok(());
            }
            Tally::count(&self.tally().refused);
        }
        Err(error.into())
    }

    /// Sets a refused commit aside if another one with the same intent may be accepted.
    fn can_be_built_otherwise(
        &self,
        group: &GroupId,
        pending: &Pending,
        error: &CallError,
    ) -> Result<bool, Error> {
        self.with(group, |work| {
            if work.check_active().is_err() || work.record.pending_to(pending.state_id()).is_none() {
                return Ok(false);
            }
            let differs = match wants_public_handshakes(error) {
                true => work.use_public_handshakes()?,
                false => work.skip_proposals(pending.epoch)?,
            };
            if differs {
                work.set_aside(pending.state_id())?;
            }
            Ok(differs)
        })
    }
}

/// The group has had public handshakes, and takes no private ones. Following that reveals nothing new: the gateway has the ratchet tree from
/// every GroupInfo.
pub(super) fn wants_public_handshakes(error: &CallError) -> bool {
    error.facts.get("handshakes").is_some_and(|handshakes| handshakes == "public")
}

/// The gateway and this client know different states, or the log has moved on: both can learn from one another.
pub(super) fn is_elsewhere(error: &CallError) -> bool {
    matches!(
        error.reason,
        Some(
            Reason::NotALeaf
                | Reason::WrongState
                | Reason::EpochTooOld
                | Reason::EpochAhead
                | Reason::DeadBranch
                | Reason::BelowPromise
                | Reason::BranchGap
        )
    )
}

/// The entry that a refused commit has to name.
fn after_void(error: &CallError) -> Option<u64> {
    error.facts.get(AFTER_VOID).filter(|_| error.reason == Some(Reason::WentBack))?.parse().ok()
}

/// A change of a group's members, to be made by one commit.
///
/// ```
/// # use mls_client::{Change, ClientId};
/// # let (ann, bob) = (ClientId::new("ann").unwrap(), ClientId::new("bob").unwrap());
/// let change = Change::new().invite(ann).remove(bob);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change(pub(super) Intent);

impl Change {
    /// No change yet. What other members have proposed is committed along.
    pub fn new() -> Self {
        Change(Intent { proposals: true, ..Intent::default() })
    }

    /// Adds a client, or all devices of a person. If it is a member when the commit is made, there is nothing to do.
    #[must_use]
    pub fn invite(self, client: ClientId) -> Self {
        self.invite_with(client, Bytes::new())
    }

    /// Adds a client with a KeyPackage that is at hand: from [`Client::claim_key_package`](super::Client::claim_key_package), or handed
    /// over by the client itself. So somebody can be added while no quorum is there to claim one from.
    #[must_use]
    pub fn invite_with(mut self, client: ClientId, key_package: impl Into<Bytes>) -> Self {
        let key_package = key_package.into().into();
        self.0.add.push(Invitee { client_id: (&client).into(), key_package });
        self
    }

    /// Removes a member, or all devices of a person. If it is gone when the commit is made, there is nothing to do.
    #[must_use]
    pub fn remove(mut self, client: ClientId) -> Self {
        self.0.remove.push((&client).into());
        self
    }

    /// Renews this client's own keys, which heals the group after a compromise of this client (RFC 9420 section 16.6).
    #[must_use]
    pub fn update(mut self) -> Self {
        self.0.update = true;
        self
    }
}

fn is_others_turn(error: &CallError) -> bool {
    error.reason == Some(Reason::NotYourTurn)
}

impl Client {
    /// Submits the commit that leads to `state` until it has an answer. In another member's turn it is kept here until its own has come,
    /// or until the log says that it will not, for as long as the client's patience lasts. Nothing if whoever follows the log has seen
    /// meanwhile what became of it.
    pub(super) async fn submit_when_our_turn(
        &self,
        group: &GroupId,
        state: StateId,
        request: &SubmitRequest,
    ) -> Result<Option<Result<Outcome, CallError>>, Error> {
        let deadline = Instant::now() + self.options().patience;
        loop {
            let submit = || self.transport().submit_commit(request.clone());
            match self.retry_unless(submit, |error| is_others_turn(error) || is_ahead(error)).await {
                Err(error) if is_others_turn(&error) && Instant::now() < deadline => {
                    Tally::count(&self.tally().retried);
                    let own = Instant::now() + error.retry_after.unwrap_or(self.options().first_pause);
                    self.wait_for_turn(group, own.min(deadline)).await?;
                }
                answer => return Ok(Some(answer)),
            }
            if self.record(group)?.pending_to(state).is_none() {
                return Ok(None);
            }
        }
    }

    /// Until `own`, or until a commit or another policy is in the log: then turns are other ones, and this commit may have lost.
    async fn wait_for_turn(&self, group: &GroupId, own: Instant) -> Result<(), Error> {
        let watch = async {
            let mut log = self.subscribe(group).await?;
            while let Some(response) = log.next().await {
                let Some(Event::Entry(entry)) = response?.event else { continue };
                match entry.content.and_then(|c| c.content) {
                    Some(Content::Commit(_)) => return Ok(()),
                    // Left unread, it would end the next wait at once, too.
                    Some(Content::PolicyChange(_)) => return self.read_up_to(group, entry.seq).await,
                    _ => {}
                }
            }
            Err(Error::from(CallError::lost("the gateway ended the stream")))
        };
        if let Ok(Err(error)) = timeout_at(own, watch).await {
            // The clock is enough, if nobody commits before.
            tracing::debug!(%error, "the log is not watched while a commit waits for its turn");
            sleep_until(own).await;
        }
        Ok(())
    }
}

/// A bound that waiting a moment does not mend, such as too many groups or a full disk: other quotas hint at a delay.
pub(super) fn is_full(error: &CallError) -> bool {
    error.reason == Some(Reason::Quota) && error.retry_after.is_none()
}

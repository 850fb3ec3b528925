//! Changing a group by a commit: the caller's request, and the step that submits the pending commit.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert::AFTER_VOID,
    gateway::v1::{CreateGroupRequest, SubmitRequest, submit_response::Outcome, subscribe_response::Event},
    log::{
        v1 as pb,
        v1::{Reason, content::Content},
    },
};
use futures::StreamExt;
use group_log::{ClientId, GroupId, StateId};
use tokio::sync::OwnedMutexGuard;

use super::{
    GroupDriver,
    drive::{Flow, Run},
};
use crate::{
    client::{Client, counters::Tally},
    error::Error,
    groups::{common::wire, demls},
    intents::{Action, Goal, Invite, State, Target},
    model::{CallError, Committed, Intent, Invitee},
    runtime::{Instant, sleep_until, timeout_at},
    store::{Pending, PendingKind, Resolution},
};

impl Client {
    /// Removes members. A person's id selects all of their devices.
    ///
    /// If the gateway does not respond in time, the removal stays stored, and [`Client::resume`] or a running
    /// client retries it. This client sends no message until the removal is committed.
    pub async fn remove(&self, group: &GroupId, members: &[ClientId]) -> Result<Committed, Error> {
        self.commit(group, members.iter().cloned().fold(Change::new(), Change::remove)).await
    }

    /// Rotates this client's keys.
    pub async fn update(&self, group: &GroupId) -> Result<Committed, Error> {
        self.driver(group).update().await
    }

    /// Commits a change. It takes several commits if the people involved have more devices than fit into one.
    /// If another commit wins the epoch, the change is rebuilt on top of it.
    ///
    /// If the gateway does not respond in time, the change stays stored, and [`Client::resume`] or a running
    /// client retries it.
    pub async fn commit(&self, group: &GroupId, change: Change) -> Result<Committed, Error> {
        self.driver(group).commit(change).await
    }

    /// Resumes all pending changes of a group, including the repairs that are required after a branch has
    /// lost. To send pending messages, call [`flush`](Client::flush).
    pub async fn resume(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).drive(Goal::Changes).await
    }
}

impl GroupDriver<'_> {
    pub(super) async fn update(&self) -> Result<Committed, Error> {
        self.commit(Change::new().update()).await
    }

    async fn commit(&self, change: Change) -> Result<Committed, Error> {
        let call = self.with(|work| {
            let actions = change.actions();
            if actions
                .iter()
                .filter_map(Action::removes)
                .any(|target| target.covers(self.client_id().as_bytes()))
            {
                return Err(Error::CannotRemoveSelf);
            }
            change.0.check(work.record.leaving, self.client_id())?;
            self.store_call(work, true, actions)
        })?;
        call.finish().await
    }

    /// The step that submits the pending commit once. The task that follows the log may see the outcome
    /// first.
    pub(super) async fn submit_pending(
        &self,
        run: &mut Run,
        guard: &mut Option<OwnedMutexGuard<()>>,
    ) -> Result<Flow, Error> {
        let record = self.record()?;
        let Some(pending) = &record.pending else { return Ok(Flow::Next) };
        let state = pending.state_id();
        let earlier = run.submitted.filter(|(of, _)| *of == state);
        let started = earlier.map_or_else(Instant::now, |(_, at)| at);
        run.submitted = Some((state, started));
        let answer = if pending.kind == PendingKind::Create {
            self.with(|work| {
                let create = work
                    .intents
                    .keys(|intent| intent.action == Action::Create && intent.state == State::Queued);
                work.intents.set_state(&create, State::InCommit(state.0));
                Ok(())
            })?;
            let request = CreateGroupRequest {
                group_info: pending.group_info.clone().into(),
                kind: pb::GroupKind::from(record.kind()).into(),
                policy: Some(record.policy().into()),
                allow_provisional: record.may_branch(),
            };
            self.transport().create_group(request).await.map(Outcome::Accepted)
        } else {
            let request = SubmitRequest { after_void: record.after_void, ..wire::submit_pending(pending) };
            self.state().await_response(guard, self.transport().submit_commit(request)).await
        };
        match answer {
            Ok(outcome) => {
                self.tally().latency(started.elapsed());
                self.apply_outcome(state, outcome).await?;
            }
            Err(error) if error.reason == Some(Reason::NotYourTurn) => {
                return Ok(Flow::Turn(error.retry_after.unwrap_or(self.options().first_pause), error));
            }
            // The gateway may lack a proposal that this client has read at another one.
            Err(error)
                if error.reason == Some(Reason::InvalidCommit)
                    && record.may_branch()
                    && record.proposals_pending
                    && earlier.is_none() =>
            {
                Box::pin(self.upload_undecided()).await?;
            }
            Err(error) => {
                if self.refused(pending, error).await? {
                    return Ok(Flow::Progress);
                }
            }
        }
        let record = self.record()?;
        Ok(match record.resolution_of(state) {
            Some(Resolution::Merged { .. } | Resolution::Provisional { .. }) => Flow::Progress,
            Some(Resolution::Superseded { .. } | Resolution::SetAside) => Flow::Lost,
            // The gateway lags behind, or lacked entries that have been uploaded since.
            None if record.pending_to(state).is_some() && !record.has_lost_its_place() => Flow::Setback(None),
            None => Flow::Next,
        })
    }

    async fn apply_outcome(&self, state: StateId, outcome: Outcome) -> Result<(), Error> {
        let me = self.client_id();
        match outcome {
            Outcome::Accepted(accepted) => {
                Tally::count(&self.tally().accepted);
                let (seq, accepted) = (accepted.seq, accepted.try_into()?);
                // Reads the entries before the commit, but not the commit itself.
                if self.record()?.seq + 1 < seq {
                    self.read_up_to(seq - 1).await?;
                }
                if !self.with(|work| work.apply_own(&accepted, me))? {
                    self.catch_up(seq).await?;
                }
                Ok(())
            }
            Outcome::Superseded(superseded) => {
                match superseded.winner {
                    Some(winner) if winner.seq == self.record()?.seq + 1 => {
                        self.deliver(vec![winner]).await?;
                    }
                    Some(winner) => self.catch_up(winner.seq).await?,
                    // Retention has pruned the winner, and so our next entry too.
                    None => self.catch_up(0).await?,
                }
                self.with(|work| work.set_aside(state))
            }
            Outcome::AcceptedProvisional(_) => {
                Tally::count(&self.tally().accepted);
                self.with_branches(|work| demls::answered_provisionally(work, state, me))
            }
            Outcome::OnSide(side) => {
                self.catch_up(side.seq).await?;
                self.with(|work| work.set_aside(state))
            }
            Outcome::RemoveFirst(first) => {
                self.catch_up(0).await?;
                if let Some(parent) = self.record()?.pending_to(state).map(Pending::parent) {
                    self.with_branches(|work| demls::owe(work, parent, &first.owed_leaf_indices))?;
                }
                self.with(|work| work.set_aside(state))
            }
        }
    }

    /// Returns whether the commit's intents have failed, so that the loop can continue with others.
    async fn refused(&self, pending: &Pending, error: CallError) -> Result<bool, Error> {
        let state = pending.state_id();
        if error.is_deleted() {
            self.find_deleted(&error)?;
            return Err(error.into());
        }
        if let Some(seq) = after_void(&error) {
            // The log may explain the refusal.
            self.catch_up(0).await?;
            return self.with(|work| {
                if work.record.pending_to(state).is_some() {
                    // This client joined after the void. The commit is rebuilt, and names the void.
                    work.record.after_void = seq;
                }
                work.set_aside(state).map(|()| false)
            });
        }
        if is_state_mismatch(&error) {
            match self.refresh().await {
                // A device without a leaf may not read the log.
                Err(Error::Call(denial))
                    if denial.reason == Some(Reason::PermissionDenied)
                        && pending.kind == PendingKind::ExternalCommit => {}
                refreshed => refreshed?,
            }
            let record = self.record()?;
            if record.resolution_of(state).is_some() {
                return Ok(false);
            }
            // The next step decides whether the commit is still needed.
            if pending.kind == PendingKind::Commit
                && (self.is_gateway_behind()
                    || Box::pin(self.find_gateway_behind(pending.parent(), &error)).await?)
            {
                return Ok(false);
            }
            let stands_in = record.stands_in();
            if pending.kind == PendingKind::ExternalCommit || stands_in != Some(pending.parent()) {
                return self.with(|work| work.set_aside(state).map(|()| false));
            }
            let may_change = match record.may_branch() {
                false => error.reason == Some(Reason::EpochAhead),
                // A branch state that we have just uploaded may become canonical soon.
                true => {
                    let reason = error.reason;
                    let brought =
                        matches!(reason, Some(Reason::BranchGap | Reason::EpochAhead | Reason::WrongState));
                    brought && stands_in != Some(record.state_id())
                }
            };
            if may_change {
                return Ok(false);
            }
            // The commit stays pending, so the caller must not take this for its failure.
            if record.may_branch() {
                return Err(CallError { retry_after: Some(self.options().first_pause), ..error }.into());
            }
        }
        // After a restore, the log can have another state in the same epoch.
        if error.reason == Some(Reason::InvalidCommit)
            && pending.kind == PendingKind::Commit
            && let Err(mismatch) = self.catch_up(0).await
            && mismatch.is_out_of_place()
        {
            return Err(mismatch);
        }
        // A commit without a final response may have been accepted, so it stays pending.
        if error.is_final() || (pending.kind == PendingKind::Create && is_full(&error)) {
            if pending.kind == PendingKind::Commit && self.can_be_built_otherwise(pending, &error)? {
                return Ok(false);
            }
            let abandoned = self.with(|work| match work.record.pending_to(state) {
                Some(_) => work.abandon(state, error.clone().into()).map(Some),
                None => Ok(None),
            })?;
            let Some(is_reported) = abandoned else { return Ok(false) };
            Tally::count(&self.tally().refused);
            if is_reported {
                return Ok(true);
            }
        }
        Err(error.into())
    }

    /// Sets a refused commit aside if another one with the same intent may be accepted.
    fn can_be_built_otherwise(&self, pending: &Pending, error: &CallError) -> Result<bool, Error> {
        self.with(|work| {
            if work.check_active().is_err() || work.record.pending_to(pending.state_id()).is_none() {
                return Ok(false);
            }
            let differs = match wants_public_handshakes(error) {
                true => work.use_public_handshakes()?,
                false if work.skip_proposals(pending.epoch)? => true,
                // New devices and roles that the user did not ask for must not delay a removal.
                false => {
                    (!pending.intent.add.is_empty() || (pending.intent.update && !pending.intent.proposals))
                        && work.intents.in_commit(pending.state_id()).is_empty()
                        && self.pause_new_devices()
                }
            };
            if differs {
                work.set_aside(pending.state_id())?;
            }
            Ok(differs)
        })
    }

    /// Waits until `own`, or until the log has a new commit or policy. The turns have changed then, and this
    /// commit may have lost.
    pub(super) async fn wait_for_turn(&self, own: Instant) {
        let watch = async {
            let mut log = self.subscribe().await?;
            while let Some(response) = log.next().await {
                let Some(Event::Entry(entry)) = response?.event else { continue };
                match entry.content.and_then(|c| c.content) {
                    Some(Content::Commit(_)) => return Ok(()),
                    // If it stayed unread, it would end the next wait too.
                    Some(Content::PolicyChange(_)) => return self.read_up_to(entry.seq).await,
                    _ => {}
                }
            }
            Err(Error::from(CallError::lost("the gateway ended the stream")))
        };
        if let Ok(Err(error)) = timeout_at(own, watch).await {
            // The timer suffices, unless another member commits first.
            tracing::debug!(%error, "the log is not watched while a commit waits for its turn");
            sleep_until(own).await;
        }
    }
}

/// The group has had public handshakes, and accepts no private ones. Complying reveals nothing new, because
/// the gateway has the ratchet tree from every GroupInfo.
pub(super) fn wants_public_handshakes(error: &CallError) -> bool {
    error.facts.get("handshakes").is_some_and(|handshakes| handshakes == "public")
}

/// The gateway and this client know different states, or the log has advanced. Exchanging entries resolves
/// it.
pub(super) fn is_state_mismatch(error: &CallError) -> bool {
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

/// A membership change to be made in one commit.
///
/// ```
/// # use mls_client::{Change, ClientId};
/// # let (ann, bob) = (ClientId::new("ann").unwrap(), ClientId::new("bob").unwrap());
/// let change = Change::new().invite(ann).remove(bob);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change(pub(super) Intent);

impl Change {
    /// Creates an empty change. Its commit also includes other members' pending proposals.
    pub fn new() -> Self {
        Change(Intent { proposals: true, ..Intent::default() })
    }

    /// Adds a client, or all devices of a person. Has no effect if they are already a member when the commit
    /// is built.
    #[must_use]
    pub fn invite(self, client: ClientId) -> Self {
        self.invite_with(client, Bytes::new())
    }

    /// Adds a client using a KeyPackage that you already have, either from
    /// [`Client::claim_key_package`](crate::Client::claim_key_package) or directly from that client. This
    /// works even when there is no quorum to claim a KeyPackage from.
    #[must_use]
    pub fn invite_with(mut self, client: ClientId, key_package: impl Into<Bytes>) -> Self {
        let key_package = key_package.into().into();
        self.0.add.push(Invitee { client_id: (&client).into(), key_package });
        self
    }

    /// Removes a member, or all devices of a person. Has no effect if they are no longer a member when the
    /// commit is built.
    #[must_use]
    pub fn remove(mut self, client: ClientId) -> Self {
        self.0.remove.push((&client).into());
        self
    }

    /// Rotates this client's keys, which restores the group's security after a compromise of this client (RFC
    /// 9420 section 16.6).
    #[must_use]
    pub fn update(mut self) -> Self {
        self.0.update = true;
        self
    }
}

impl Change {
    /// A client that is named in both lists gets a new leaf, and is not removed.
    pub(super) fn actions(&self) -> Vec<Action> {
        let Intent { add, remove, update, .. } = &self.0;
        let mut seen = BTreeSet::new();
        let invitations =
            add.iter().filter(|add| seen.insert(&add.client_id)).map(|Invitee { client_id, key_package }| {
                let id = client_id.clone();
                let target = if key_package.is_empty() { Target::named(id) } else { Target::Device(id) };
                let (replaces, key_package) = (remove.contains(client_id), key_package.clone());
                Action::Invite(Invite { target, replaces, key_package, leaves: Vec::new() })
            });
        let removals =
            remove.iter().filter(|id| !self.0.adds(id)).map(|id| Action::Remove(Target::named(id.clone())));
        let mut actions: Vec<_> =
            removals.chain(invitations).chain(update.then_some(Action::Update)).collect();
        if actions.is_empty() {
            actions.push(Action::CommitProposals);
        }
        actions
    }
}

/// A limit that a short wait does not lift, such as too many groups or a full disk. Other quotas come with a
/// retry delay.
pub(crate) fn is_full(error: &CallError) -> bool {
    error.reason == Some(Reason::Quota) && error.retry_after.is_none()
}

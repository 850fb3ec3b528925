//! Changing a group by a commit: what a caller asks for, and the step that submits the pending commit.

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

use super::{
    Client,
    counters::Tally,
    drive::{Flow, Run},
};
use crate::{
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
        self.commit(group, Change::new().update()).await
    }

    /// Commits a change. It takes several commits if the people involved have more devices than fit into one.
    /// If another commit wins the epoch, the change is rebuilt on top of it.
    ///
    /// If the gateway does not respond in time, the change stays stored, and [`Client::resume`] or a running
    /// client retries it.
    pub async fn commit(&self, group: &GroupId, change: Change) -> Result<Committed, Error> {
        let call = self.with(group, |work| {
            let actions = change.actions();
            if actions.iter().filter_map(Action::removes).any(|target| target.covers(self.id().as_bytes())) {
                return Err(Error::CannotRemoveSelf);
            }
            change.0.check(work.record.leaving, self.id())?;
            self.store_call(work, true, actions)
        })?;
        call.finish().await
    }

    /// Resumes all pending changes of a group, including the repairs that are required after a branch has
    /// lost. To send pending messages, call [`flush`](Client::flush).
    pub async fn resume(&self, group: &GroupId) -> Result<(), Error> {
        self.drive(group, Goal::Changes).await
    }

    /// The step that submits the pending commit once. The task that follows the log may be first to see what becomes of it.
    pub(super) async fn submit_pending(&self, group: &GroupId, run: &mut Run) -> Result<Flow, Error> {
        let record = self.record(group)?;
        let Some(pending) = &record.pending else { return Ok(Flow::Next) };
        let state = pending.state_id();
        let started = run.submitted.filter(|(of, _)| *of == state).map_or_else(Instant::now, |(_, at)| at);
        run.submitted = Some((state, started));
        let answer = if pending.kind == PendingKind::Create {
            self.with(group, |work| {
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
            self.transport().submit_commit(request).await
        };
        match answer {
            Ok(outcome) => {
                self.tally().latency(started.elapsed());
                self.apply_outcome(group, state, outcome).await?;
            }
            Err(error) if error.reason == Some(Reason::NotYourTurn) => {
                return Ok(Flow::Turn(error.retry_after.unwrap_or(self.options().first_pause), error));
            }
            Err(error) => {
                if self.refused(group, pending, error).await? {
                    return Ok(Flow::Progress);
                }
            }
        }
        let record = self.record(group)?;
        Ok(match record.resolution_of(state) {
            Some(Resolution::Merged { .. } | Resolution::Provisional { .. }) => Flow::Progress,
            Some(Resolution::Superseded { .. } | Resolution::SetAside) => Flow::Lost,
            // The gateway lacked something that it has been brought meanwhile, or lags behind.
            None if record.pending_to(state).is_some() && !record.has_lost_its_place() => Flow::Setback(None),
            None => Flow::Next,
        })
    }

    async fn apply_outcome(&self, group: &GroupId, state: StateId, outcome: Outcome) -> Result<(), Error> {
        let me = self.id();
        match outcome {
            Outcome::Accepted(accepted) => {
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
            Outcome::Superseded(superseded) => {
                match superseded.winner {
                    Some(winner) if winner.seq == self.record(group)?.seq + 1 => {
                        self.deliver(group, vec![winner]).await?;
                    }
                    Some(winner) => self.catch_up(group, winner.seq).await?,
                    // Retention has pruned the winner, and so our next entry too.
                    None => self.catch_up(group, 0).await?,
                }
                self.with(group, |work| work.set_aside(state))
            }
            Outcome::AcceptedProvisional(_) => {
                Tally::count(&self.tally().accepted);
                self.with_branches(group, |work| demls::answered_provisionally(work, state, me))
            }
            Outcome::OnSide(side) => {
                self.catch_up(group, side.seq).await?;
                self.with(group, |work| work.set_aside(state))
            }
            Outcome::RemoveFirst(first) => {
                self.catch_up(group, 0).await?;
                self.with_branches(group, |work| demls::owe(work, &first.owed_leaf_indices))?;
                self.with(group, |work| work.set_aside(state))
            }
        }
    }

    /// Returns whether the commit's intents have failed, so that the loop can go on with others.
    async fn refused(&self, group: &GroupId, pending: &Pending, error: CallError) -> Result<bool, Error> {
        let state = pending.state_id();
        if error.is_deleted() {
            self.find_deleted(group, &error)?;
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
                work.set_aside(state).map(|()| false)
            });
        }
        if is_state_mismatch(&error) {
            self.refresh(group).await?;
            let record = self.record(group)?;
            if record.resolution_of(state).is_some() {
                return Ok(false);
            }
            let stands_in = record.stands_in();
            if pending.kind == PendingKind::ExternalCommit || stands_in != Some(pending.parent()) {
                return self.with(group, |work| work.set_aside(state).map(|()| false));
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
            if record.may_branch() {
                return Err(error.into());
            }
        }
        // Whether a commit is accepted that got no answer nobody knows: it stays pending.
        if error.is_final() || (pending.kind == PendingKind::Create && is_full(&error)) {
            if pending.kind == PendingKind::Commit && self.can_be_built_otherwise(group, pending, &error)? {
                return Ok(false);
            }
            let abandoned = self.with(group, |work| match work.record.pending_to(state) {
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
                false if work.skip_proposals(pending.epoch)? => true,
                // New devices that nobody has asked this client for must not hold up a removal.
                false => {
                    !pending.intent.add.is_empty()
                        && work.intents.in_commit(pending.state_id()).is_empty()
                        && self.pause_new_devices(group)
                }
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
    /// [`Client::claim_key_package`](super::Client::claim_key_package) or directly from that client. This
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

impl Client {
    /// Waits until `own`, or until a commit or another policy is in the log: then turns are other ones, and this commit may have lost.
    pub(super) async fn wait_for_turn(&self, group: &GroupId, own: Instant) {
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
    }
}

/// A bound that waiting a moment does not mend, such as too many groups or a full disk: other quotas hint at a delay.
pub(super) fn is_full(error: &CallError) -> bool {
    error.reason == Some(Reason::Quota) && error.retry_after.is_none()
}

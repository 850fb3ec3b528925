//! Resync: rejoining a group by an external commit from its newest GroupInfo (RFC 9420 section 12.4.3.2).
//!
//! A client does this if it was given only the group's id, was offline for longer than the log is kept, was
//! restored from a copy, cannot process a commit, or has read further than a restored cluster. Its outbox is
//! kept, and encrypted again in the new state.

use std::collections::BTreeSet;

use concordat_proto::{
    convert::{LOST_JOIN, LOST_UNDECIDED, LOST_WITHDRAWN},
    gateway::v1::{GetGroupInfoResponse, GetHeadRequest, ReadEntriesRequest},
    log::v1::{Head, OwnGroup, Reason},
};
use group_log::{ChainHash, Cursor, GroupId, GroupKind, HashLengthError, StateId};
use tokio::sync::OwnedMutexGuard;

use super::{
    GroupDriver,
    consent::{Listing, is_on_branch},
    drive::{Flow, Run},
    replaced_log::Replaced,
    substitute::{is_stuck, is_unusable},
    welcome::is_outage,
};
use crate::{
    client::Client,
    error::Error,
    event::EventKind,
    groups::common::{External, identity::client_id_of, wire, work::Work},
    intents::{Action, Goal, Log, Origin, State, Target},
    limits::MAX_INTENT_MEMBERS,
    model::{CallError, ExternalJoinReason, LeftReason, MemberId},
    store::{Notice, Status},
};

impl Client {
    /// Joins a group by an external commit. Use it for a member that can no longer follow the group, or to
    /// join a group by its id. Entries that are still readable are processed first. Leaves that an earlier
    /// device with this client id has in the group are removed.
    ///
    /// An existing member rejects the GroupInfo unless a member it knows has signed either the GroupInfo or a
    /// leaf in it. See [`Error::is_foreign_state`].
    ///
    /// A member that has proposed to [leave](Client::leave) gets [`Error::Leaving`], and keeps its state.
    pub async fn rejoin(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).join(ExternalJoinReason::Requested, None).await
    }

    /// Like [`rejoin`](Client::rejoin), but accepts any state that the gateway offers. Use it when all
    /// members of the group have changed. This trusts the gateway about who is in the group, so show the
    /// member list to the user.
    pub async fn rejoin_unvouched(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).join(ExternalJoinReason::Unvouched, None).await
    }
}

impl GroupDriver<'_> {
    /// Applies every entry that was accepted before the call. A member that cannot continue resyncs.
    pub(super) async fn catch_up_or_resync(&self) -> Result<(), Error> {
        if self.record()?.is_dormant() {
            return self.check_dormant().await;
        }
        let is_out_of_place = !self.reads_on().await?;
        if !is_out_of_place && !self.record()?.needs_way_back() {
            return Ok(());
        }
        let mut run = self.new_run(Goal::Member)?;
        run.is_out_of_place = is_out_of_place;
        self.drive_from(run, None).await?;
        self.limit_invitation(self.retries).await
    }

    /// Reads the log to its end. Returns false if that is impossible from this client's position.
    pub(super) async fn reads_on(&self) -> Result<bool, Error> {
        let record = self.record()?;
        // Without a leaf there is nothing to read with, and the external commit starts from the head.
        let is_new = record.inviter.is_some() || record.join_reason == Some(ExternalJoinReason::OwnGroup);
        if record.status == Status::Joining && record.pending.is_none() && is_new {
            return Ok(true);
        }
        match self.refresh().await {
            Err(error) if error.is_out_of_place() => return Ok(false),
            read => read?,
        }
        self.learn_provenance().await?;
        self.mark_checked();
        Ok(true)
    }

    /// The step in which a member rejoins, unless it was removed meanwhile.
    pub(super) async fn resync(&self, run: &mut Run) -> Result<Flow, Error> {
        if self.record()?.status == Status::Waiting && !run.is_out_of_place {
            run.has_looked_for_welcome = true;
            // In this order, because a Welcome is in the inbox as soon as its leaf is in the log.
            let has_leaf = Box::pin(self.has_leaf_in_log()).await?;
            if self.rejoins_by_welcome().await? {
                run.log = Log::Stale;
            } else if has_leaf && self.record()?.status == Status::Waiting {
                // It has passed over that leaf's Welcome for a later one, whose branch has lost. No member would add it again.
                self.check_inbox_is_whole().await?;
                let record = self.record()?;
                self.begin_to_join(
                    ExternalJoinReason::OwnGroup,
                    record.inviter.filter(|_| record.unconfirmed),
                )
                .await?;
            }
            return Ok(Flow::Next);
        }
        self.find_way_back().await?;
        (run.is_out_of_place, run.log) = (false, Log::Unknown);
        Ok(Flow::Next)
    }

    /// Whether a quorum confirms that the log has a leaf with this client's key. If so, the client reads up to there.
    async fn has_leaf_in_log(&self) -> Result<bool, Error> {
        // Only a client with a leaf may offer entries, and that costs less than the tree.
        if self.offer([]).await.is_err() {
            return Ok(false);
        }
        let Ok((_, newest)) = self.newest_state(ExternalJoinReason::Invited).await else { return Ok(false) };
        if !newest.read().is_ok_and(|of| ExternalJoinReason::Resync.check(&of.tree, self.me()).is_ok()) {
            return Ok(false);
        }
        self.catch_up(newest.seq).await.map(|()| true)
    }

    async fn find_way_back(&self) -> Result<(), Error> {
        let before = self.record()?;
        if before.moves_to_new_leaf() {
            if !self.rejoins_by_welcome().await? {
                self.check_inbox_is_whole().await?;
            }
            self.with(|work| {
                work.record.has_new_leaf = false;
                if matches!(work.record.status, Status::Left(_)) {
                    work.forget_state(work.record.status.clone())?;
                }
                Ok(())
            })?;
            return self.catch_up(0).await;
        }
        let reason = if before.status == Status::Joining {
            // A client that was about to join has no key in the group yet.
            before.join_reason.unwrap_or(ExternalJoinReason::Invited)
        } else {
            // Another run may have done it while this one waited for the lock.
            if self.reads_on().await? && !self.record()?.has_lost_its_place() {
                return Ok(());
            }
            if self.continue_before_commit().await? || self.rejoins_by_welcome().await? {
                return match self.catch_up(0).await {
                    // The next step detects this again.
                    Err(error) if error.is_out_of_place() => Ok(()),
                    read => read,
                };
            }
            // The log has no leaf with the key of a device that joined on a branch.
            if before.only_way_in().is_some() {
                ExternalJoinReason::OwnGroup
            } else {
                ExternalJoinReason::Resync
            }
        };
        let is_first_join = before.status == Status::Joining && reason != ExternalJoinReason::Resync;
        // No secret of a group that is in use is deleted because a gateway says so. An app that does not ask may never confirm its groups.
        let is_unanswered = before.unconfirmed && self.account().asks();
        let is_invitee = before.inviter.is_some() && (is_unanswered || is_first_join);
        // This client cannot read that its stay has ended, and must not carry its answer into the next one.
        let holds_state = before.status != Status::Joining;
        if (is_invitee || holds_state) && self.account().asks() && !is_on_branch(&before) {
            match Box::pin(self.ask_for_answer(holds_state)).await? {
                _ if !self.record()?.has_ended() => {}
                Listing::Found(own) if self.is_missing(&own) => return self.begin_next_stay(&own).await,
                _ => return Ok(()),
            }
        }
        match self.begin_to_join(reason, before.inviter.clone().filter(|_| before.unconfirmed)).await {
            Ok(()) => Ok(()),
            Err(error) if is_invitee && self.end_if_out(&error)? => Ok(()),
            Err(error) if error.is_foreign_state() => {
                if before.only_way_in().is_some() {
                    self.with_branches(|work| work.leave_lost_branch())?;
                }
                self.reject_log(&error.to_string());
                Err(error)
            }
            Err(error @ Error::NotMember(_)) => {
                self.find_removed()?;
                Err(error)
            }
            // An earlier attempt was superseded, and this device or its person has been removed since.
            Err(Error::Call(refusal))
                if !holds_state
                    && refusal.reason == Some(Reason::PermissionDenied)
                    && refusal.is_final()
                    && refusal.branch_lost().is_none() =>
            {
                self.with(|work| work.end_refused_join(true))?;
                Err(refusal.into())
            }
            // The commit that this client cannot process may have removed it.
            Err(Error::Call(refusal))
                if refusal.reason == Some(Reason::PermissionDenied)
                    && matches!(before.status, Status::Stuck { .. })
                    && Box::pin(self.confirms_removal(&before)).await =>
            {
                self.find_removed()
            }
            // The original cause helps the user more than the failure to rejoin.
            Err(error @ (Error::Mls { .. } | Error::Demls(_) | Error::Protocol(_))) => {
                tracing::warn!(%error, "this client cannot come back into a group by itself");
                Err(self.record()?.place_lost().unwrap_or(error))
            }
            Err(error) => Err(error),
        }
    }

    /// Joins for an invitation whose Welcome is gone. A person with one device does not look for such groups by itself.
    async fn begin_next_stay(&self, own: &OwnGroup) -> Result<(), Error> {
        if self.rejoins_by_welcome().await? {
            return Ok(());
        }
        let inviter = Some(MemberId(own.unanswered_inviter.to_vec())).filter(|inviter| !inviter.0.is_empty());
        match Box::pin(self.begin_to_join(ExternalJoinReason::OwnGroup, inviter)).await {
            Err(error) if !is_outage(&error) => {
                tracing::debug!(%error, "a group of this person cannot be joined");
                Ok(())
            }
            begun => begun,
        }
    }

    /// The gateway refuses this client because the branch on which it was added has lost. Fails with the
    /// refusal if the client should join by itself, and returns it otherwise.
    pub(super) fn find_branch_lost(&self, refusal: CallError) -> Result<CallError, Error> {
        match refusal.branch_lost() {
            Some(LOST_JOIN) => return Err(refusal.into()),
            Some(LOST_UNDECIDED) => {
                self.with_branches(|work| work.note_listed_as_removed(self.client_id()))?
            }
            Some(LOST_WITHDRAWN) => self.with(|work| {
                if !work.record.has_yet_to_enter_log() {
                    return Ok(());
                }
                work.branching()?.doubt_own_messages(self.client_id())?;
                let has_left = work.is_leaving();
                let reason = if has_left { LeftReason::Left } else { LeftReason::RemovedUnseen };
                work.forget_state(Status::Left(reason.clone()))?;
                if !has_left {
                    work.notify(Notice::InvitationWithdrawn { member: self.client_id().as_bytes().to_vec() });
                }
                work.events.push(EventKind::Left { reason });
                Ok(())
            })?,
            _ => {}
        }
        Ok(refusal)
    }

    /// The newest state has no leaf of this client. It was removed by a commit that is no longer in the log.
    pub(super) fn find_removed(&self) -> Result<(), Error> {
        let (status, reason) = (Status::Left(LeftReason::RemovedUnseen), LeftReason::RemovedUnseen);
        self.with(|work| {
            // Several calls can be refused at once.
            if work.record.status != status {
                work.forget_state(status)?;
                work.events.push(EventKind::Left { reason });
            }
            Ok(())
        })
    }

    /// Joins by an external commit.
    pub(super) async fn join(
        &self,
        reason: ExternalJoinReason,
        inviter: Option<MemberId>,
    ) -> Result<(), Error> {
        let guard = self.state().lock_between_commits().await;
        if self.record().is_ok_and(|record| record.status == Status::Active) {
            match self.catch_up(0).await {
                // The missing entries cannot be read first.
                Err(error) if error.is_out_of_place() => {}
                caught_up => caught_up?,
            }
            // The service refuses the external commit of a member who has proposed to leave. The state that
            // it replaces would be lost.
            if self.record()?.leaving {
                return Err(Error::Leaving);
            }
        }
        self.begin_to_join(reason, inviter).await?;
        self.finish_joining(guard).await
    }

    /// Joins a group of this client's person, as an invitation if they have not answered `inviter` yet.
    /// Returns false if this device has joined meanwhile.
    pub(crate) async fn join_own_group(&self, inviter: Option<MemberId>) -> Result<bool, Error> {
        let guard = self.state().lock_between_commits().await;
        if self.record().is_ok_and(|record| !matches!(record.status, Status::Left(_))) {
            return Ok(false);
        }
        self.begin_to_join(ExternalJoinReason::OwnGroup, inviter).await?;
        self.finish_joining(guard).await.map(|()| true)
    }

    async fn finish_joining(&self, guard: OwnedMutexGuard<()>) -> Result<(), Error> {
        self.drive_from(self.new_run(Goal::Member)?, Some(guard)).await?;
        self.limit_invitation(self.retries).await?;
        self.with(|work| if work.record.is_dormant() { Ok(()) } else { work.check_active() })
    }

    /// The GroupInfo that an external commit starts from. It needs a quorum, because members elsewhere could
    /// not process an external commit on a losing branch. It may come from a lagging node, so the quorum's
    /// head is returned too.
    pub(super) async fn newest_state(&self, reason: ExternalJoinReason) -> Result<(Head, External), Error> {
        // The sender of an unusable Welcome can also withhold the GroupInfo, and must not delay other
        // invitations. A member that is stuck has a substitute.
        let gives_up = reason == ExternalJoinReason::Invited || self.record().is_ok_and(|of| is_stuck(&of));
        let is_withheld = |error: &CallError| gives_up && error.reason == Some(Reason::GroupInfoBehind);
        let answer =
            self.retry_unless(|| self.transport().get_group_info(self.group.to_bytes()), is_withheld).await?;
        self.starting_point(answer).await
    }

    pub(super) async fn starting_point(
        &self,
        answer: GetGroupInfoResponse,
    ) -> Result<(Head, External), Error> {
        let broken = |e: HashLengthError| Error::Protocol(e.to_string());
        let group_id = self.group.to_bytes();
        let head = answer.head.ok_or_else(|| Error::Protocol("a GroupInfo without a head".into()))?;
        let newest = if head.provenance.is_some() {
            head.clone()
        } else {
            let request = GetHeadRequest { group_id, linearizable: true };
            self.retry(|| self.transport().get_head(request.clone())).await?
        };
        let external = External {
            group: self.group.clone(),
            kind: wire::kind(head.kind)?,
            policy: wire::policy(head.policy),
            group_info: answer.group_info.to_vec(),
            seq: head.seq,
            chain: ChainHash::from_slice(&head.chain_hash).map_err(broken)?,
            epoch: head.epoch,
            state: StateId::from_slice(&head.state_id).map_err(broken)?,
            void_seq: head.void_seq,
            self_removes: answer.self_removes.into_iter().map(Into::into).collect(),
            is_awaited: false,
        };
        Ok((newest, external))
    }

    /// Whether the gateway tells this client to join by itself, because a lost branch has added it.
    async fn is_awaited(&self, at: &External) -> Result<bool, Error> {
        let cursor = Some(Cursor::Canonical { seq: at.seq, chain: Some(at.chain) }.into());
        let request = ReadEntriesRequest {
            group_id: self.group.to_bytes(),
            cursor,
            max_entries: 1,
            linearizable: false,
        };
        match self.transport().read_entries(request).await {
            Err(error) if error.branch_lost() == Some(LOST_JOIN) => Ok(true),
            Err(error) if error.is_temporary() => Err(error.into()),
            _ => Ok(false),
        }
    }

    /// Builds the external commit, which is pending from now on.
    async fn begin_to_join(
        &self,
        reason: ExternalJoinReason,
        inviter: Option<MemberId>,
    ) -> Result<(), Error> {
        match self.join_from_published(reason, inviter.clone()).await {
            Err(error) if is_unusable(&error) => {
                Box::pin(self.join_from_substitute(reason, inviter, error)).await
            }
            begun => begun,
        }
    }

    pub(super) async fn join_from_published(
        &self,
        reason: ExternalJoinReason,
        inviter: Option<MemberId>,
    ) -> Result<(), Error> {
        let (head, external) = self.newest_state(reason).await?;
        self.join_from(&head, external, reason, inviter).await
    }

    pub(super) async fn join_from(
        &self,
        head: &Head,
        mut external: External,
        reason: ExternalJoinReason,
        inviter: Option<MemberId>,
    ) -> Result<(), Error> {
        if external.kind == GroupKind::Demls && reason.check(&external.read()?.tree, self.me()).is_err() {
            external.is_awaited = Box::pin(self.is_awaited(&external)).await?;
        }
        Box::pin(self.fail_outdated_invitations(external.seq, external.epoch)).await?;
        let replaced = Box::pin(self.read_replaced_log(external.seq)).await?;
        let skipped = if replaced.is_none() { Box::pin(self.ask_for_skipped_changes()).await? } else { None };
        let known = self.record().ok();
        let is_first_try = known.as_ref().is_none_or(|known| known.status != Status::Joining);
        let is_voided = known.as_ref().is_some_and(|known| head.void_seq > known.seq);
        let is_ahead = known.as_ref().is_some_and(|known| head.epoch < known.epoch || head.seq < known.seq);
        let replaced = replaced
            .or_else(|| known.as_ref().filter(|_| is_ahead).map(Replaced::with_all_removals))
            .filter(|_| !is_voided);
        let repairs =
            replaced.as_ref().map(|log| self.repairs_after_restore(log, &external, is_ahead)).transpose()?;
        self.begin(|db, crypto| {
            let private = self.options().private_handshakes;
            let (state, mut work) = Work::join_external(db, crypto, self.me(), external, private, reason)?;
            if let Some(skipped) = &skipped {
                work.branching()?.settle_skipped_changes(&state, skipped)?;
            }
            work.record.date_pending(self.now_ms());
            if reason == ExternalJoinReason::OwnGroup && is_first_try {
                (work.record.unconfirmed, work.record.inviter) = (inviter.is_some(), inviter);
            } else if reason == ExternalJoinReason::Invited && is_first_try {
                work.record.inviter = inviter;
            }
            work.record.provenance = wire::provenance(head).or(work.record.provenance.take());
            if is_voided || repairs.is_some() {
                work.intents.repeat(|intent| {
                    matches!(intent.state, State::Voidable(_))
                        && !replaced.as_ref().is_some_and(|log| log.has_removal(&intent.action))
                });
            }
            if matches!(reason, ExternalJoinReason::Requested | ExternalJoinReason::Unvouched) {
                // A user who asks to rejoin no longer wants to leave.
                let leave = work.intents.keys(|intent| intent.action == Action::Leave);
                leave.into_iter().for_each(|(id, _)| _ = work.intents.cancel(id));
                work.record.is_forgotten = false;
            }
            if let Some(repairs) = repairs {
                work.push_intents(Origin::Resync, false, repairs);
            }
            Ok(((), work))
        })
        .await?;
        self.mark_checked();
        Ok(())
    }

    /// The log was restored from a backup. Members whose removal it has lost are removed again. If this client
    /// `is_ahead` of it, so are the others, and they get new leaves to read messages before they resync.
    /// Not while a site may have a branch: the service drops the removals of an author whose leaf was replaced.
    fn repairs_after_restore(
        &self,
        log: &Replaced,
        external: &External,
        is_ahead: bool,
    ) -> Result<Vec<Action>, Error> {
        let tree = external.read()?.tree;
        let mut others: BTreeSet<_> = tree.leaves().map(|leaf| client_id_of(leaf.credential())).collect();
        others.remove(self.client_id().as_bytes());
        let mut repairs = log.removals(&others);
        if is_ahead && !log.shares_state {
            let stay =
                others.into_iter().map(|id| MemberId(id.into())).filter(|id| !log.removed.contains(id));
            let room = MAX_INTENT_MEMBERS.saturating_sub(repairs.len()) / 2;
            repairs.extend(stay.take(room).map(|id| Action::invite(Target::Device(id), true)));
        }
        Ok(repairs)
    }
}

//! The task of a group in a running client: it follows the log, completes pending work and rotates keys.

use std::time::Duration;

use concordat_proto::{
    convert::LOST_WAIT,
    gateway::v1::{GetHeadRequest, Mode},
    log::v1::Reason,
};
use group_log::ChainError;

use super::{GroupDriver, drive::Run};
use crate::{
    client::{counters::Tally, listen::ListenHandle},
    error::Error,
    event::EventKind,
    intents::{Goal, RevokedMembers},
    limits::{LOST_BRANCH_WAIT, PROPOSAL_COMMIT_DELAY, WAY_BACK_INTERVAL},
    model::LeftReason,
    runtime::{Instant, sleep, timeout_at},
    store::{GroupRecord, OutboxItem, Status},
};

impl GroupDriver<'_> {
    pub(crate) fn follows(&self) -> bool {
        self.record().is_ok_and(|record| record.takes_part() && !record.has_lost_its_place())
    }

    /// Follows the group and completes its pending work, until this client is no longer a member. What it rarely does is boxed, because
    /// every group has this future in memory.
    pub(crate) async fn run_group(&self, handle: &ListenHandle) {
        let mut tried_at = None;
        loop {
            tokio::select! {
                () = self.follow(handle) => {}
                () = self.keep_driving() => {}
                () = self.rotate_keys() => {}
            }
            self.finish_forgetting();
            if !Box::pin(self.wait_for_way_back(&mut tried_at)).await {
                return self.look_for_later_invitation();
            }
        }
    }

    /// A site that did not know this device may have invited its person again, before the device has read its removal.
    fn look_for_later_invitation(&self) {
        let is_removed = |record: GroupRecord| {
            record.may_branch() && matches!(record.status, Status::Left(LeftReason::Removed { .. }))
        };
        if self.record().is_ok_and(is_removed)
            && let Err(error) = self.account().doubt_account()
        {
            tracing::debug!(%error, "the person's groups are not listed again");
        }
    }

    /// A member whose resync has failed for good tries again after each commit or void, because another member's resync brings a
    /// usable GroupInfo. `tried_at` is the head before its last attempt. Returns false if there is nothing to wait for.
    async fn wait_for_way_back(&self, tried_at: &mut Option<(u64, u64)>) -> bool {
        let is_lost = || self.record().is_ok_and(|record| record.has_lost_its_place());
        if !is_lost() {
            return false;
        }
        loop {
            let changed = self.state().changed.notified();
            if !is_lost() {
                return self.follows();
            }
            let request = GetHeadRequest { group_id: self.group.to_bytes(), linearizable: false };
            match self.transport().get_head(request).await.map(|head| Some((head.void_seq, head.epoch))) {
                Ok(head) if std::mem::replace(tried_at, head) != head => return true,
                Err(error) if !error.is_temporary() => return false,
                _ => _ = timeout_at(Instant::now() + WAY_BACK_INTERVAL, changed).await,
            }
        }
    }

    async fn follow(&self, handle: &ListenHandle) {
        let (mut backoff, mut is_storage_failing) = (self.backoff(), false);
        loop {
            let changed = self.state().changed.notified();
            let followed = match self.record() {
                Ok(record) if record.is_dormant() => {
                    changed.await;
                    continue;
                }
                Ok(record) if record.has_lost_its_place() => Box::pin(self.resync_after_jitter()).await,
                Ok(record) if record.moves_to_new_leaf() => Box::pin(self.catch_up_or_resync()).await,
                Ok(record) if !record.takes_part() => return,
                Ok(_) => match self.follow_once(handle, &mut backoff).await {
                    Err(Error::Call(error)) if error.branch_lost().is_some() => {
                        Box::pin(self.wait_to_be_added(error.branch_lost() == Some(LOST_WAIT))).await
                    }
                    Err(Error::Call(error)) if error.removed_at().is_some() => {
                        Box::pin(self.unless_removed(Err(error.into()))).await
                    }
                    Err(error) if error.is_out_of_place() => {
                        tracing::debug!(%error, "a group can not be followed from here");
                        Box::pin(self.resync_after_jitter()).await
                    }
                    Err(Error::Call(error)) if error.is_deleted() => self.find_deleted(&error),
                    Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) => {
                        self.note_unknown_to_gateway(true).and(Err(error.into()))
                    }
                    followed => followed,
                },
                Err(error) => Err(error),
            };
            let was_failing =
                std::mem::replace(&mut is_storage_failing, followed.as_ref().is_err_and(Error::is_storage));
            let hint = match followed {
                Ok(()) => None,
                Err(Error::UnknownGroup) => return,
                Err(Error::Call(error)) => error.retry_after,
                // Read again from the cursor.
                Err(Error::Contention { .. } | Error::Log(ChainError::Seq { .. })) => None,
                Err(error) if is_storage_failing => {
                    if !was_failing {
                        tracing::warn!(%error, "nothing of a group is read until the state can be stored again");
                    }
                    None
                }
                Err(error) => {
                    tracing::warn!(%error, "a group is not followed any further");
                    return;
                }
            };
            if self.record().is_ok_and(|record| !record.has_to_rejoin() && !record.takes_part()) {
                return;
            }
            Tally::count(&self.tally().reconnects);
            self.pause(&mut backoff, hint).await;
        }
    }

    /// The branch that this client was added on has lost. A Welcome usually follows within moments. If it does not, and only a member can
    /// add this client, it stops showing that branch's state.
    async fn wait_to_be_added(&self, needs_member: bool) -> Result<(), Error> {
        let (state, until) = (self.state(), Instant::now() + LOST_BRANCH_WAIT);
        let lost = self.record()?.only_way_in().filter(|_| needs_member);
        if let Err(error) = self.catch_up(0).await
            && !error.is_out_of_place()
        {
            return Err(error);
        }
        loop {
            let changed = state.changed.notified();
            if self.record()?.only_way_in().is_none() {
                return Ok(());
            }
            if timeout_at(until, changed).await.is_err() {
                self.catch_up_or_resync().await?;
                return self.with_branches(|work| {
                    match lost.is_some() && work.record.only_way_in() == lost {
                        true => work.leave_lost_branch(),
                        false => Ok(()),
                    }
                });
            }
        }
    }

    /// Resyncs after a random pause, because other members may have to resync for the same reason.
    async fn resync_after_jitter(&self) -> Result<(), Error> {
        let longest = PROPOSAL_COMMIT_DELAY.min(self.options().longest_pause);
        sleep(Duration::from_millis(self.rng().below(longest.as_millis() as u64 + 1))).await;
        self.catch_up_or_resync().await
    }

    /// Every subscription is told if the group is forked. For a single read that is no news, and would end the pause of the loop that reads.
    pub(super) fn report_mode(&self, mode: Mode, is_following: bool) {
        if mode == Mode::Ordered || (mode == Mode::Forked && is_following) {
            self.decided();
        }
        if mode == Mode::Ordered {
            self.doubt_revoked();
        }
        self.report(EventKind::ModeChanged { mode });
    }

    /// An upload can hold the loop for minutes. A member who leaves or is revoked meanwhile is removed by another run.
    fn run_beside_upload(&self) -> Result<Option<Run>, Error> {
        let removes = self.client.is_uploading(&self.group.into())
            && (self.revoked_members() == RevokedMembers::Present || self.record()?.proposals_pending);
        if !removes {
            return Ok(None);
        }
        let mut run = self.new_run(Goal::Everything)?;
        run.is_beside_upload = true;
        Ok(Some(run))
    }

    /// While a commit waits for its response, another run sends messages. No caller waits for them, so they stay behind earlier invitations
    /// until a claim of KeyPackages has failed.
    fn run_beside_commit(&self) -> Result<Option<Run>, Error> {
        if !self.state().is_submitting()
            || !self.with(|work| Ok(work.outbox.iter().any(OutboxItem::is_said)))?
        {
            return Ok(None);
        }
        let mut run = self.new_run(Goal::Messages(None))?;
        run.is_directory_down = false;
        Ok(Some(run))
    }

    async fn drive_beside(&self, next_run: fn(&Self) -> Result<Option<Run>, Error>) -> Result<(), Error> {
        let state = self.state();
        loop {
            let changed = state.changed.notified();
            if let Some(run) = next_run(self)? {
                // After a failure, the first run does this work.
                _ = Box::pin(self.drive_from(run, None)).await;
            }
            changed.await;
        }
    }

    async fn drive_everything(&self) -> Result<(), Error> {
        tokio::select! {
            biased;
            driven = self.drive(Goal::Everything) => driven,
            failed = self.drive_beside(Self::run_beside_upload) => failed,
            failed = self.drive_beside(Self::run_beside_commit) => failed,
        }
    }

    /// Runs the group's loop whenever there may be something to do, until the group is forgotten.
    async fn keep_driving(&self) {
        let (mut backoff, mut decisions) = (self.backoff(), self.decisions());
        let state = self.state();
        loop {
            let changed = state.changed.notified();
            decisions.borrow_and_update();
            let is_at_rest = self.is_at_rest().unwrap_or(false);
            let driven = if is_at_rest { Ok(()) } else { Box::pin(self.drive_everything()).await };
            if !is_at_rest {
                self.finish_forgetting();
            }
            match driven {
                Ok(()) => {
                    backoff.reset();
                    changed.await;
                }
                Err(Error::UnknownGroup) => return,
                Err(error) => {
                    tracing::debug!(%error, "something is left to do in a group; trying again");
                    self.pause_unless_decided(&mut backoff, None, &mut decisions).await;
                }
            }
        }
    }
}

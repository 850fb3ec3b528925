//! The loop that does a group's work: it asks [`next_step`], takes that step, and repeats.
//!
//! Steps run under the group's lock and try each call once. Only the loop retries, from one [`Budget`]. It
//! never holds the lock while it pauses, uploads, claims KeyPackages or waits for the response to a commit, so blocked
//! work delays no other work. No step starts the loop.

use std::{sync::Arc, time::Duration};

use concordat_proto::log::v1::Reason;
use group_log::{StateId, roles::Role};
use tokio::sync::OwnedMutexGuard;

use super::{GroupDriver, commits::is_full, leave::is_dead_end, repair::Stalled};
use crate::{
    client::{Retries, counters::Tally, retry::Budget},
    error::Error,
    groups::{
        common::{
            self, Draft,
            draft::{Built, Committer},
            name::may_name,
            roles,
            work::Work,
        },
        demls,
    },
    intents::{
        Action, Blocked, FirstItem, Goal, Key, Log, Removals, RevokedMembers, Situation, Standing, Step,
        next_step,
    },
    limits::{LARGE_GROUP_MEMBERS, PROPOSAL_COMMIT_DELAY},
    model::{CallError, Committed},
    runtime::{Instant, timeout_at},
    store::{OutboxItem, Status},
};

/// Removing a revoked member takes a request before reading the log, one for the commit and one after it. A removal by the user waits for
/// no more than that, or a member could put it off by revoking one device after another.
const REQUESTS_PER_REVOCATION: u32 = 3;

/// The state of one run of the loop. Anything that must outlast the run is in the store.
pub(super) struct Run {
    pub(super) goal: Goal,
    pub(super) log: Log,
    pub(super) is_out_of_place: bool,
    pub(super) is_directory_down: bool,
    /// A DeMLS group continues if no quorum lists the revoked members.
    pub(super) is_revocation_unanswered: bool,
    pub(super) was_refused_for_due: bool,
    /// How often the run has asked for revoked members.
    pub(super) revocation_requests: u32,
    /// Before it invites a member again, a run asks once whether that member's leaves are due.
    pub(super) has_asked_for_invitees: bool,
    /// A client whose branch has lost checks its inbox once.
    pub(super) has_looked_for_welcome: bool,
    has_tried_proposals: bool,
    has_tried_closing: bool,
    jitter_until: Option<Instant>,
    /// How often the head of the outbox was refused for a gap.
    pub(super) gaps: u32,
    /// An item, and the number of undecided entries that had arrived when the run first asked which of them the gateway lacks.
    pub(super) known_arrivals: Option<(u64, u64)>,
    /// The item whose files were just found to be at the gateway.
    pub(super) uploaded: Option<u64>,
    /// The run ends at a post with files, and leaves its upload to another run.
    pub(super) is_beside_upload: bool,
    /// The pending commit, and when it was first submitted.
    pub(super) submitted: Option<(StateId, Instant)>,
    /// Makes a claim whose answer was lost return the same KeyPackages.
    pub(super) claim_id: Option<[u8; 16]>,
    /// Where a gateway that is behind takes the next submission.
    pub(super) fallback: Option<demls::Fallback>,
    /// The intents for which this run has found that the gateway has every restriction that they lift.
    pub(super) may_lift: Vec<Key>,
    /// The repairs of which this run could make no more.
    pub(super) stalled: Option<Stalled>,
}

/// How a step has ended.
pub(super) enum Flow {
    Done,
    /// An intent or a message is finished, which renews the budget.
    Progress,
    Next,
    /// Costs an attempt, and a pause at least as long as the gateway's hint.
    Setback(Option<Duration>),
    /// The pending commit has lost to another one.
    Lost,
    /// The pending commit has to wait for this client's turn, which the gateway expects after this time.
    Turn(Duration, CallError),
    /// Waits until this time, or until the group changes.
    Sleep(Instant),
    /// Waits until the group changes, which the response to another run's commit does too.
    Wait,
}

/// A step, after the part that must run in the transaction that chose it.
pub(super) enum Planned {
    Finished(Flow),
    Send(OutboxItem),
    /// This item, the next to be sent, may have a file to upload first.
    Upload(u64),
    /// Closes the group in place of this intent to leave, or because all members are leaving.
    Close(Option<Key>),
    RenewTurns(Key),
    /// Asks whether the gateway lacks this client's state.
    CheckGateway,
    Discard,
    Other(Step),
}

impl GroupDriver<'_> {
    /// Runs the loop until `goal` is reached or the budget is spent. Unfinished work stays stored.
    pub(crate) async fn drive(&self, goal: Goal) -> Result<(), Error> {
        self.drive_from(self.new_run(goal)?, None).await
    }

    pub(super) fn new_run(&self, goal: Goal) -> Result<Run, Error> {
        Ok(Run {
            goal,
            log: Log::Unknown,
            is_out_of_place: false,
            // A message to a DeMLS group must not wait for a quorum.
            is_directory_down: matches!(goal, Goal::Messages(_)) && self.record()?.may_branch(),
            is_revocation_unanswered: false,
            was_refused_for_due: false,
            revocation_requests: 0,
            has_asked_for_invitees: false,
            has_looked_for_welcome: false,
            has_tried_proposals: false,
            has_tried_closing: false,
            jitter_until: None,
            gaps: 0,
            known_arrivals: None,
            uploaded: None,
            is_beside_upload: false,
            submitted: None,
            claim_id: None,
            fallback: None,
            may_lift: Vec::new(),
            stalled: None,
        })
    }

    /// [`drive`](Self::drive) for a caller that has prepared the run, or holds the lock.
    pub(super) async fn drive_from(
        &self,
        mut run: Run,
        mut guard: Option<OwnedMutexGuard<()>>,
    ) -> Result<(), Error> {
        let (state, once, mut budget) =
            (self.state(), self.client.context(Retries::Never).driver(self.group), Budget::new(**self));
        loop {
            if guard.is_none() {
                guard = Some(Arc::clone(&state.lock).lock_owned().await);
            }
            let changed = state.changed.notified();
            budget.spend_step()?;
            // Boxed, because unoptimized callers would have this future on their stack several times.
            let flow = Box::pin(once.step(&mut run, &mut guard)).await;
            if !matches!(flow, Ok(Flow::Next)) {
                guard = None;
            }
            match flow {
                Ok(Flow::Done) => return Ok(()),
                Ok(Flow::Next) => {}
                Ok(Flow::Progress) => {
                    budget.renew();
                    (run.gaps, run.revocation_requests, run.jitter_until) = (0, 0, None);
                }
                Ok(Flow::Setback(hint)) => budget.pause_after_setback(hint).await?,
                Ok(Flow::Lost) => {
                    if budget.pause_after_loss().await? > 1 {
                        // A client that is several commits behind must not lose to each of them in turn.
                        run.log = Log::Stale;
                    }
                }
                Ok(Flow::Turn(wait, error)) => self.wait_for_turn(budget.wait_until(wait, error)?).await,
                Ok(Flow::Sleep(until)) => {
                    budget.renew();
                    _ = timeout_at(until, changed).await;
                }
                Ok(Flow::Wait) => {
                    budget.refund_step();
                    changed.await;
                }
                Err(Error::Call(error)) if error.is_temporary() && !is_full(&error) => {
                    budget.pause_after_failure(error).await?;
                    (run.log, run.is_revocation_unanswered) = (run.log.min(Log::Unknown), false);
                    run.fallback = None;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn step(&self, run: &mut Run, guard: &mut Option<OwnedMutexGuard<()>>) -> Result<Flow, Error> {
        let mut step = Step::Done;
        let planned = self.with(|work| {
            step = next_step(&self.situation(work, run)?, &work.intents, run.goal);
            self.plan(work, &step, run)
        });
        let flow = match planned {
            Ok(Planned::Finished(flow)) => Ok(flow),
            Ok(Planned::Send(item)) => self.submit_item(&item, run).await,
            Ok(Planned::Upload(_)) if run.is_beside_upload => Ok(Flow::Done),
            Ok(Planned::Upload(item)) => {
                *guard = None;
                Box::pin(self.upload_for(item, run)).await
            }
            Ok(Planned::Close(leave)) => self.close_to_leave(leave, run).await,
            Ok(Planned::RenewTurns(key)) => self.renew_turns().await.and_then(|()| self.complete(key)),
            Ok(Planned::CheckGateway) => match Box::pin(self.check_gateway_behind()).await {
                Ok(_) | Err(Error::Call(_)) => Ok(Flow::Next),
                Err(error) => Err(error),
            },
            Ok(Planned::Discard) => self.discard().await,
            Ok(Planned::Other(Step::Read)) => self.read_to_end(run).await,
            Ok(Planned::Other(Step::Resync)) => self.resync(run).await,
            Ok(Planned::Other(Step::Submit)) => self.submit_pending(run, guard).await,
            Ok(Planned::Other(Step::CompareCommits)) => Box::pin(self.compare_commits(run)).await,
            Ok(Planned::Other(Step::AwaitResponse)) => Ok(Flow::Wait),
            Ok(Planned::Other(Step::Repair)) => Box::pin(self.repair(run)).await,
            Ok(Planned::Other(Step::Commit(keys))) => Box::pin(self.check_lifting(keys, run)).await,
            Ok(Planned::Other(Step::RemoveRevoked)) => self.remove_revoked(run).await,
            Ok(Planned::Other(Step::Prepare(keys))) => {
                *guard = None;
                self.prepare(&keys, run).await
            }
            Ok(Planned::Other(_)) if matches!(run.goal, Goal::Changes | Goal::Everything) => {
                Box::pin(self.ask_for_verdicts()).await.and_then(|()| self.finish(run))
            }
            Ok(Planned::Other(_)) => self.finish(run),
            Err(error) => Err(error),
        };
        match (flow, step) {
            (Err(error), step) if error.is_out_of_place() && step != Step::Resync => {
                run.is_out_of_place = true;
                Ok(Flow::Next)
            }
            (Err(error), Step::Resync)
                if is_dead_end(&error) && self.with(|work| Ok(work.is_leaving()))? =>
            {
                self.leave_alone(error).map(|()| Flow::Progress)
            }
            (Err(error), Step::Prepare(_)) if error.is_temporary() && !run.is_directory_down => {
                run.is_directory_down = true;
                // Work that needs no KeyPackages continues meanwhile.
                let next =
                    self.with(|work| Ok(next_step(&self.situation(work, run)?, &work.intents, run.goal)))?;
                if matches!(next, Step::Prepare(_)) { Err(error) } else { Ok(Flow::Next) }
            }
            (Err(error), Step::Prepare(keys) | Step::Commit(keys)) if !error.may_succeed_later() => {
                self.fail(&keys, error)
            }
            (Err(error), Step::Perform(key)) if !error.may_succeed_later() => self.fail(&[key], error),
            (flow, _) => flow,
        }
    }

    fn situation(&self, work: &Work<'_>, run: &Run) -> Result<Situation, Error> {
        let record = &work.record;
        let is_lost = record.has_to_rejoin();
        let standing = match record.status {
            _ if record.is_dormant() => Standing::Out,
            // The task that follows the group resyncs, after a random pause.
            _ if is_lost && run.goal == Goal::Everything => Standing::Out,
            _ if is_lost || (run.is_out_of_place && record.takes_part()) => Standing::Lost,
            Status::Active => Standing::Member,
            Status::Joining => Standing::Joining,
            Status::Waiting if run.goal != Goal::Everything && !run.has_looked_for_welcome => Standing::Lost,
            _ => Standing::Out,
        };
        let (is_member, first) = (standing == Standing::Member, work.first_item());
        let (owed, (excluded, is_incomplete), is_repair_decided) = match work {
            Work::Branching(work) if is_member => {
                let repairs = &work.fork.repairs;
                (
                    demls::owed_removals(work, self.client_id()).0,
                    self.open_repairs(repairs, run),
                    repairs.is_decided,
                )
            }
            _ => (Removals::None, (Removals::None, false), false),
        };
        let has_left = match work {
            Work::Branching(work) if !record.leaving => work.has_decided_to_leave(self.client_id())?,
            _ => record.leaving,
        };
        let asks = !has_left && !run.is_revocation_unanswered;
        Ok(Situation {
            standing,
            log: if self.is_unchecked() { Log::Stale } else { run.log },
            gateway: self.gateway_state(run),
            has_pending: record.pending.is_some(),
            is_submitting: self.state().is_submitting(),
            owed,
            excluded,
            is_incomplete,
            is_repair_decided,
            revoked: if asks { self.revoked_members() } else { RevokedMembers::Absent },
            first_item: first.map(|(item, precedes_removals)| FirstItem {
                precedes_removals: precedes_removals && run.revocation_requests <= REQUESTS_PER_REVOCATION,
                // A deletion that replaces the first message also has its place among the changes.
                id: work.outbox.first().filter(|_| !precedes_removals).unwrap_or(item).id,
                is_encrypted: !item.message.is_empty(),
                is_proposal: !item.is_message(),
                is_repeated_name: work.outbox.iter().all(OutboxItem::is_name),
            }),
            has_proposals: record.proposals_pending,
            commits_proposals: self.options().commit_proposals && !run.has_tried_proposals,
            is_leaving: record.leaving,
            is_deserted: is_member
                && record.leaving
                && !run.has_tried_closing
                && !matches!(work, Work::Branching(work) if work.is_on_branch())
                && work.look(common::is_deserted)?,
            is_empty: !run.has_tried_closing
                && matches!(work, Work::Branching(work) if work.has_nobody(self.client_id())),
            is_directory_down: run.is_directory_down,
            has_waited: run.jitter_until.is_some_and(|until| until <= Instant::now()),
        })
    }

    pub(super) fn committer(&self, run: &Run) -> Committer<'_> {
        Committer {
            me: self.me(),
            crypto: self.crypto(),
            now_ms: self.now_ms(),
            is_current: run.log == Log::Fresh,
            asks: self.account().asks(),
        }
    }

    /// Builds the commit or encrypts the message of a step. The task that follows the log could otherwise
    /// change the state in between.
    fn plan(&self, work: &mut Work<'_>, step: &Step, run: &mut Run) -> Result<Planned, Error> {
        let by = self.committer(run);
        let built = match (step, &mut *work) {
            (Step::Commit(keys), Work::Branching(work))
                if run.may_lift != *keys && !work.lifted_restrictions(keys)?.is_empty() =>
            {
                return Ok(Planned::Other(step.clone()));
            }
            (Step::Commit(keys), work) => work.commit_intents(keys, &by)?,
            (&Step::CommitProposals { is_needed }, work) => {
                let built = work.commit_draft(&Draft::of_proposals(is_needed), &by)?;
                run.has_tried_proposals = built == Built::Settled;
                built
            }
            (&Step::Perform(key), work) => match work.intents.action_mut(key).cloned() {
                Some(Action::Leave) => match work.prepare_to_leave(key, &by)? {
                    Some(built) => built,
                    None => return Ok(Planned::Close(Some(key))),
                },
                Some(Action::Rename(name)) => work.rename_if_allowed(key, &name, &by)?,
                Some(Action::RenewTurns) => return Ok(Planned::RenewTurns(key)),
                Some(Action::Discard) => return Ok(Planned::Discard),
                _ => {
                    work.intents.complete(&[key], &Committed::NothingToDo, None);
                    Built::Settled
                }
            },
            (Step::Send, Work::Branching(work)) if self.has_to_check_gateway(work)? => {
                return Ok(Planned::CheckGateway);
            }
            (Step::Send, work) => return self.plan_message(work, None, run),
            (Step::FallBack, work) => return self.plan_fallback(work, run),
            (Step::Jitter, work) => {
                let until = run.jitter_until.map_or_else(|| self.draw_jitter(work), Ok)?;
                run.jitter_until = Some(until);
                return Ok(Planned::Finished(Flow::Sleep(until)));
            }
            (Step::Close, _) => return Ok(Planned::Close(None)),
            (Step::Blocked(Blocked::NotMember), work) => {
                return Err(work.check_active().err().unwrap_or(Error::Leaving));
            }
            (Step::Blocked(Blocked::Leaving), _) => return Err(Error::Leaving),
            (Step::Blocked(Blocked::RemovalsFirst), _) => return Err(Error::RemovalsFirst),
            (Step::Blocked(Blocked::GatewayIsBehind), _) => {
                return Err(demls::gateway_is_behind("a change of the group has to build on it"));
            }
            (step, _) => return Ok(Planned::Other(step.clone())),
        };
        Ok(Planned::Finished(self.after_building(built, run)))
    }

    pub(super) fn plan_message(
        &self,
        work: &mut Work<'_>,
        fallback: Option<StateId>,
        run: &mut Run,
    ) -> Result<Planned, Error> {
        if let Some((item, _)) = work.first_item()
            && run.uploaded.take() != Some(item.id)
            && item.message.is_empty()
            && !item.files().is_empty()
        {
            return Ok(Planned::Upload(item.id));
        }
        Ok(work.encrypt_first_item(fallback, self.me())?.map_or(Planned::Finished(Flow::Next), Planned::Send))
    }

    pub(super) fn after_building(&self, built: Built, run: &mut Run) -> Flow {
        match built {
            Built::Commit { is_again: true } => Tally::count(&self.tally().rebased),
            Built::NeedsLog => run.log = Log::Stale,
            Built::Commit { is_again: false } | Built::Settled => {}
        }
        Flow::Next
    }

    /// All members see the same work, and the one with the shortest pause does it. For a name or a repair the pauses grow
    /// with the group, and members with the right to make the change go first.
    fn draw_jitter(&self, work: &Work<'_>) -> Result<Instant, Error> {
        let (mut least, mut spread) = (Duration::ZERO, PROPOSAL_COMMIT_DELAY);
        let (me, repairs) = (
            self.client_id().as_bytes(),
            matches!(work, Work::Branching(work) if work.fork.repairs.is_decided),
        );
        if repairs || !work.outbox.is_empty() {
            let (members, roles) = work.look(|mls| (mls.members().count(), roles::of(mls)))?;
            spread *= members.div_ceil(LARGE_GROUP_MEMBERS) as u32;
            let is_admin = roles.as_ref().is_none_or(|roles| roles.role(me) == Role::Admin);
            if !(if repairs { is_admin } else { may_name(roles.as_ref(), me) }) {
                least = PROPOSAL_COMMIT_DELAY;
            }
        }
        Ok(Instant::now() + least + Duration::from_millis(self.rng().below(spread.as_millis() as u64)))
    }

    async fn read_to_end(&self, run: &mut Run) -> Result<Flow, Error> {
        self.refresh().await?;
        self.mark_checked();
        run.log = Log::Fresh;
        Ok(Flow::Next)
    }

    fn finish(&self, run: &Run) -> Result<Flow, Error> {
        let is_wanted = matches!(run.goal, Goal::NoRevoked | Goal::Everything);
        if is_wanted && run.is_revocation_unanswered && self.revoked_members() == RevokedMembers::Present {
            return Err(CallError::lost("the request for revoked members timed out").into());
        }
        if matches!(run.goal, Goal::Changes | Goal::Everything)
            && run.stalled.as_ref().is_some_and(|of| of.is_unanswered)
        {
            return Err(
                CallError::lost("the devices of a lost branch cannot be added without a quorum").into()
            );
        }
        Ok(Flow::Done)
    }

    /// No member is left to commit this client's removal, so the group is closed.
    async fn close_to_leave(&self, leave: Option<Key>, run: &mut Run) -> Result<Flow, Error> {
        match self.submit_close().await {
            Err(Error::Call(error)) if error.reason == Some(Reason::GroupClosed) => run.log = Log::Stale,
            // The admin, who is leaving too, closes it.
            Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) && leave.is_none() => {}
            closed => closed?,
        }
        run.has_tried_closing = true;
        if run.log == Log::Stale { self.read_to_end(run).await } else { Ok(Flow::Next) }
    }

    fn complete(&self, key: Key) -> Result<Flow, Error> {
        self.with(|work| {
            work.intents.complete(&[key], &Committed::NothingToDo, None);
            Ok(Flow::Progress)
        })
    }

    pub(super) fn fail(&self, keys: &[Key], error: Error) -> Result<Flow, Error> {
        tracing::debug!(%error, "a change has failed");
        self.with(|work| {
            work.intents.refuse(keys, error);
            Ok(Flow::Progress)
        })
    }
}

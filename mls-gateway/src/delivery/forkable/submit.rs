//! Submissions to DeMLS groups: to the cluster while there is a quorum, onto a branch while there is none. A site puts every
//! message on a branch, and reports it from there.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use concordat_proto::{
    convert::{self, NEEDS_TREE},
    gateway::v1::{AcceptedProvisional, submit_response::Outcome},
    log::v1::{CommitFacts, Reason, RemoveFirst},
    ordering::v1::{Command, GroupSubmission, command},
};
use futures::FutureExt;
use group_log::{
    Accepted, Content, EntryKind, StateId, View,
    fork::{self, BranchEntry, BranchRefusal, ForkView, Mode, Recorded},
    membership::{Change, Doors, Route},
    roster::Sender,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Forkable, authorize::Authorized};
use crate::{
    attachments::{Basis, attach, inline},
    cluster::Final,
    delivery::{Delivery, Queued, Submission},
    demls::{
        Destination, Group, GroupError, Looked, Sequenced, Submitting, Watching, check_reportable,
        owed_indices, sequence, sequence_elsewhere,
    },
    directory::Reach,
    error::GatewayError,
    limits::{
        MODE_TIMEOUT, PARENT_TIMEOUT, PART_BYTES_MIN, RETRY_PAUSE_MAX, SITE_COMMIT_TIMEOUT,
        SITE_DETOUR_TIMEOUT, SUBMIT_DEADLINE,
    },
};

/// A submission that was held against the state that it was made in.
struct Prepared {
    /// The group is not let go before there is an answer.
    _waits: Watching,
    entry: BranchEntry,
    looked: Looked,
    /// See [`Authorized::unchecked`].
    unchecked: Option<Doors>,
    submission: GroupSubmission,
    /// It is not accepted on a branch unless the log here reaches this entry.
    after_seq: u64,
}

/// While it lives, the outcome of a submission is not known.
struct InDoubt(Arc<Group>);

impl InDoubt {
    fn begin(group: &Arc<Group>) -> Self {
        group.in_doubt.fetch_add(1, Ordering::Relaxed);
        group.wake.notify_waiters();
        Self(Arc::clone(group))
    }
}

impl Drop for InDoubt {
    fn drop(&mut self) {
        self.0.in_doubt.fetch_sub(1, Ordering::Relaxed);
        self.0.wake.notify_waiters();
    }
}

impl Forkable {
    pub(in crate::delivery) async fn submit(
        &self,
        delivery: &Delivery,
        submission: Box<Submission>,
        mut queued: Option<Queued>,
    ) -> Result<Outcome, GatewayError> {
        let (group, bytes) = (&self.copy, submission.bytes);
        if let Some(refusal) = group.refusal() {
            return Err(refusal);
        }
        let author = submission.author.clone();
        let mut prepared = match self.prepare(delivery, submission).await {
            Ok(prepared) => prepared,
            Err(error) => return Err(Box::pin(self.explain(delivery, &author, error)).await),
        };
        let _under_way = delivery.meter.group(&group.id, bytes)?;
        let started = Instant::now();
        let (mut modes, mut in_doubt) = (group.modes(), None);
        loop {
            let mode = *modes.borrow_and_update();
            let situation = Submitting {
                mode,
                is_site: group.is_site(),
                reaches_quorum: self.registry.paths().reaches_quorum(group.shard)
                    && group.provisional.is_none(),
                // Asking takes the group's lock, which an ordered group should not wait for.
                may_fork: (group.is_site() || mode == Mode::Suspect) && group.may_fork().await,
                is_external_commit: prepared.looked.sender == Sender::NewMemberCommit,
                is_in_doubt: in_doubt.is_some(),
            };
            let outcome = match situation.destination() {
                Destination::Cluster => self.order(delivery, &prepared, &mut queued).await?,
                Destination::Branch => {
                    let outcome = self.branch(delivery, &prepared).await?;
                    queued = None;
                    outcome
                }
                Destination::SiteQueue => {
                    self.store_and_forward(delivery, &prepared, &mut queued, started).await?
                }
                Destination::OtherGateway => self.branch_elsewhere(delivery, &prepared).await?,
                Destination::Wait => None,
                Destination::Refuse if situation.is_in_doubt => return Err(GatewayError::OutcomeUnknown),
                Destination::Refuse => return Err(delivery.cluster.no_quorum()),
            };
            match outcome {
                Some(Answered::Final(outcome)) => return Ok(*outcome),
                Some(Answered::Reconciling(pause)) => {
                    if started.elapsed() >= MODE_TIMEOUT {
                        return Err(GatewayError::Reconciling);
                    }
                    group.report_again().await;
                    sleep(pause).await;
                }
                Some(Answered::NeedsTree) => {
                    group.has_retention.store(true, Ordering::Relaxed);
                    let infos = prepared.looked.group_infos.as_ref();
                    attach(
                        &mut prepared.submission,
                        infos.ok_or(GatewayError::Protocol("a tree is missing"))?,
                        None,
                    )?;
                }
                Some(Answered::Unknown) => {
                    if started.elapsed() >= SUBMIT_DEADLINE {
                        return Err(GatewayError::OutcomeUnknown);
                    }
                    in_doubt.get_or_insert_with(|| InDoubt::begin(group));
                    // A branch takes it at once.
                    let forked = modes.wait_for(|now| *now == Mode::Forked);
                    let _ = timeout(RETRY_PAUSE_MAX, forked).await;
                }
                None => {
                    // It will be one or the other in a moment.
                    let deadline = started + MODE_TIMEOUT;
                    // Or another gateway is about to have a branch.
                    let look = (Instant::now() + RETRY_PAUSE_MAX).min(deadline);
                    let waited = timeout_at(look, modes.wait_for(|now| *now != mode)).await.map(drop);
                    if waited.is_err() && Instant::now() >= deadline {
                        return Err(match mode {
                            _ if in_doubt.is_some() => GatewayError::OutcomeUnknown,
                            Mode::Reconciling => GatewayError::Reconciling,
                            _ if group.may_fork().await => GatewayError::NoQuorum,
                            _ => GatewayError::MayNotFork,
                        });
                    }
                }
            }
        }
    }

    /// At a site: only a commit at the head of the log tries the cluster first, and not for long.
    async fn store_and_forward(
        &self,
        delivery: &Delivery,
        prepared: &Prepared,
        queued: &mut Option<Queued>,
        started: Instant,
    ) -> Result<Option<Answered>, GatewayError> {
        let (group, entry, deadline) = (&self.copy, &prepared.entry, started + SITE_COMMIT_TIMEOUT);
        if entry.is_commit()
            && Instant::now() < deadline
            && self.registry.paths().reaches_quorum(group.shard)
            && group.is_settled_at(&entry.parent).await?
        {
            let ordering = self.order(delivery, prepared, queued);
            // A large commit takes its time on a line that is well, and would hold up a probe.
            let (is_small, is_direct) =
                (entry.size() <= PART_BYTES_MIN, self.registry.paths().is_direct(group.shard));
            let ordering = async {
                match (is_small, is_direct) {
                    (true, true) => delivery.cluster.probe.unless_late(ordering).await,
                    (true, false) => timeout(SITE_DETOUR_TIMEOUT, ordering).await.ok(),
                    (false, _) => Some(ordering.await),
                }
            };
            match timeout_at(deadline, ordering).await.ok().flatten() {
                None | Some(Ok(None | Some(Answered::Unknown))) => {}
                Some(Err(error)) if error.is_unreached() => {}
                Some(answered) => return answered,
            }
        }
        let answered = self.branch(delivery, prepared).await;
        *queued = None;
        answered
    }

    async fn prepare(
        &self,
        delivery: &Delivery,
        submission: Box<Submission>,
    ) -> Result<Prepared, GatewayError> {
        let group = &self.copy;
        let waits = Watching::begin(group);
        let Submission {
            command: mut submission, author, group_info, after: (after_entry, after_seq), ..
        } = *submission;
        let parent = convert::state_id("parent_state_id", &submission.parent_state_id);
        let parent: StateId = parent.map_err(GatewayError::bad_wire)?;
        let missing = || GatewayError::Protocol("a submission without content");
        let content = submission.content.clone().ok_or_else(missing)?;
        let mut content = Content::try_from(content).map_err(GatewayError::bad_wire)?;
        if let (Content::Commit(commit), Some(info)) =
            (&mut content, group_info.and_then(|info| info.without_tree))
        {
            commit.group_info = info;
        }
        // The log here may be a moment behind what the client has seen elsewhere.
        let time_limit = if *group.live().borrow() { PARENT_TIMEOUT } else { MODE_TIMEOUT };
        if !group.wait_for_state(&parent, time_limit).await? {
            group.check_exists()?;
            return Err(GroupError::from(BranchRefusal::UnknownParent { parent }).into());
        }
        let entry = BranchEntry { parent, author, content, facts: group_log::fork::CommitFacts::default() };
        let (entry, looked) = match group.look(entry.clone()).await {
            // The copy may also be behind the proposal that a commit refers to, even one that was submitted here.
            Err(error) if error.lacks_proposal() => {
                Box::pin(self.catch_up(delivery)).await;
                group.look(entry).await?
            }
            looked => looked?,
        };
        // A repeated submission gets the answer of the first.
        if looked.admission.is_err() && !group.has(&entry.id())? {
            looked.admission.clone().map_err(GroupError::from)?;
        }
        let refuse_if_due = std::mem::take(&mut submission.refuse_if_due);
        let Authorized { change, unchecked } =
            self.authorize_submission(delivery, (&entry, &looked), refuse_if_due).await?;
        if let Some(after) = after_entry
            && !group.has(&after)?
            && !group.has(&entry.id())?
        {
            return Err(gap(
                "entry",
                "the sender has read a message that this gateway does not have: upload it first",
            ));
        }
        submission.facts = facts(&entry, &change);
        if let Some(infos) = &looked.group_infos {
            delivery.meter.tree(&entry.author, infos)?;
            match self.takes_attachments(delivery).await {
                true => {
                    let basis =
                        looked.basis.as_ref().filter(|basis| self.may_build_on(basis, infos.whole_len()));
                    attach(&mut submission, infos, basis)?
                }
                false => inline(&mut submission, infos.whole()?)?,
            }
        }
        Ok(Prepared { _waits: waits, entry, looked, unchecked, submission, after_seq })
    }

    /// Retention cannot pass the newest checkpoint, and a full disk takes no commit that would make another. So even without retention,
    /// a commit is a checkpoint once the messages since the last one are as large as the tree.
    fn may_build_on(&self, basis: &Basis, tree_bytes: usize) -> bool {
        let (rows, Some(&checkpoint)) = (&self.copy.rows, basis.entries.first()) else { return false };
        if self.copy.has_retention.load(Ordering::Relaxed) {
            // Saves the round trip in which the cluster would ask for the tree.
            return matches!(fork::delays_retention(rows, checkpoint, None), Ok(false));
        }
        rows.message_bytes_after(checkpoint, tree_bytes).is_ok_and(|bytes| bytes < tree_bytes)
    }

    /// No branch waits for the cluster's answer to that.
    async fn takes_attachments(&self, delivery: &Delivery) -> bool {
        let (mut modes, asked) =
            (self.copy.modes(), delivery.cluster.reader.takes_attachments(&self.copy.id));
        if !self.registry.paths().is_direct(self.copy.shard) {
            return asked.now_or_never().unwrap_or(false);
        }
        tokio::select! {
            biased;
            takes = asked => takes,
            _ = modes.wait_for(|mode| *mode == Mode::Forked) => false,
        }
    }

    /// Submits to the cluster, for as long as the group does not go on without it.
    async fn order(
        &self,
        delivery: &Delivery,
        prepared: &Prepared,
        queued: &mut Option<Queued>,
    ) -> Result<Option<Answered>, GatewayError> {
        let group = &self.copy;
        let news = delivery.news_in(&prepared.submission);
        let mut modes = group.modes();
        let paths = self.registry.paths();
        // Members may have brought messages from elsewhere, which this one must not overtake.
        if prepared.entry.content.kind() == EntryKind::Application
            && timeout(MODE_TIMEOUT, group.until_queue_is_sent()).await.is_err()
        {
            return Ok(if group.mode() == Mode::Forked {
                None
            } else {
                Some(Answered::Reconciling(Duration::ZERO))
            });
        }
        let ordering = async {
            // The directory is also missed for a moment after a start or an election, or is reached through another gateway.
            let (Prepared { entry, looked, unchecked, .. }, mut submission) =
                (prepared, prepared.submission.clone());
            if let Some(doors) = unchecked {
                let judged =
                    Box::pin(self.judge(delivery, (entry, looked), (Route::Submitted, Reach::Ask), *doors));
                submission.facts = facts(entry, &judged.await?);
            }
            let command = Command { command: Some(command::Command::Group(submission)) };
            paths.submit(group.shard, &command).await
        };
        tokio::pin!(ordering);
        // Polled once before the next in the queue may start.
        let first = futures::poll!(&mut ordering);
        *queued = None;
        let outcome = match first {
            std::task::Poll::Ready(outcome) => outcome,
            std::task::Poll::Pending => tokio::select! {
                outcome = &mut ordering => outcome,
                // What became of it is not known: so it goes first on the branch.
                _ = modes.wait_for(|mode| *mode == Mode::Forked) => return Ok(Some(Answered::Unknown)),
            },
        };
        Ok(Some(match outcome {
            Ok(Final::Accepted(accepted)) => {
                delivery.announce(news, false);
                if prepared.entry.content.kind() == EntryKind::Commit {
                    self.once_copied(accepted.seq, Outcome::Accepted(accepted)).await
                } else {
                    self.registry.expect(&group.id, accepted.seq);
                    Answered::Final(Box::new(Outcome::Accepted(accepted)))
                }
            }
            Ok(Final::Superseded(mut superseded)) => {
                // Facts are for gateways.
                superseded.winner.iter_mut().for_each(|winner| winner.facts = None);
                let seq = superseded.winner.as_ref().map_or(0, |winner| winner.seq);
                self.once_copied(seq, Outcome::Superseded(superseded)).await
            }
            Ok(Final::OnSide(side)) => Answered::Final(Box::new(Outcome::OnSide(side))),
            Ok(Final::RemoveFirst(owed)) => Answered::Final(Box::new(remove_first(group, owed)?)),
            Ok(Final::Reconciling(retry)) => {
                Answered::Reconciling(Duration::from_millis(retry.retry_after_ms.into()).min(RETRY_PAUSE_MAX))
            }
            Ok(Final::Refused(refused))
                if refused.metadata.contains_key(NEEDS_TREE)
                    && prepared.submission.attachments.as_ref().is_some_and(|of| !of.basis.is_empty()) =>
            {
                Answered::NeedsTree
            }
            Ok(Final::Refused(refused)) => return Err(GatewayError::Refused(refused)),
            Ok(_) => return Err(GatewayError::Protocol("an outcome that does not match the command")),
            Err(GatewayError::OutcomeUnknown) => Answered::Unknown,
            // Nothing was proposed: the mode will tell how it goes on.
            Err(error) if error.is_unreached() && group.mode() != Mode::Ordered => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        }))
    }

    /// Holds back an answer that takes its client into the epoch after the commit `seq`, until the copy has that commit: in a partition,
    /// nothing can be built here on a state that the copy lacks. If the partition comes first, the answer counts as lost.
    async fn once_copied(&self, seq: u64, outcome: Outcome) -> Answered {
        self.registry.expect(&self.copy.id, seq);
        let (mut modes, limit) =
            (self.copy.modes(), if self.copy.is_site() { 2 * SITE_COMMIT_TIMEOUT } else { MODE_TIMEOUT });
        tokio::select! {
            biased;
            // The answer is true even if the copy is late for another reason. At a site the commit goes on a branch before this time is up.
            _ = self.copy.wait_for_entry(seq, limit) => Answered::Final(Box::new(outcome)),
            _ = modes.wait_for(|mode| *mode == Mode::Forked) => Answered::Unknown,
        }
    }

    async fn branch(
        &self,
        delivery: &Delivery,
        prepared: &Prepared,
    ) -> Result<Option<Answered>, GatewayError> {
        let (group, Prepared { entry, looked, .. }) = (&self.copy, prepared);
        self.check_log_reaches(prepared)?;
        self.check_size(prepared)?;
        let sequenced = sequence(group, self.registry.paths(), entry.clone(), looked).await?;
        self.sequenced(delivery, prepared, sequenced).await
    }

    /// Brings it onto a branch of another gateway, if one is reached that may have one.
    async fn branch_elsewhere(
        &self,
        delivery: &Delivery,
        prepared: &Prepared,
    ) -> Result<Option<Answered>, GatewayError> {
        let (group, entry) = (&self.copy, &prepared.entry);
        if self.registry.paths().relay.links() > 0 {
            self.check_log_reaches(prepared)?;
            self.check_size(prepared)?;
        }
        match sequence_elsewhere(group, self.registry.paths(), entry.clone()).await? {
            Some(sequenced) => self.sequenced(delivery, prepared, sequenced).await,
            None => Ok(None),
        }
    }

    fn check_size(&self, Prepared { entry, submission, .. }: &Prepared) -> Result<(), GatewayError> {
        let change = submission.facts.as_ref().and_then(|facts| facts.membership.as_deref());
        match check_reportable(entry, change) {
            Err(error) if !self.copy.has(&entry.id())? => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Readers here would skip the keys of the sender's earlier messages, and keep only a few of them.
    fn check_log_reaches(&self, prepared: &Prepared) -> Result<(), GatewayError> {
        // One that was accepted before must be accepted again, or its sender would send it twice.
        if prepared.after_seq > self.copy.log_seq()? && !self.copy.has(&prepared.entry.id())? {
            return Err(gap(
                "log",
                "this gateway is missing earlier messages of the sender: commit a key update first",
            ));
        }
        Ok(())
    }

    async fn sequenced(
        &self,
        delivery: &Delivery,
        prepared: &Prepared,
        sequenced: Sequenced,
    ) -> Result<Option<Answered>, GatewayError> {
        let (group, entry) = (&self.copy, &prepared.entry);
        let (id, copies) = match sequenced {
            Sequenced::Accepted { id, copies } => (id, copies),
            Sequenced::RemoveFirst(owed) => {
                return Ok(Some(Answered::Final(Box::new(remove_first(group, owed)?))));
            }
            Sequenced::NotForked => return Ok(None),
        };
        if let Some(Recorded::Canonical { seq, .. }) = group.rows.recorded(&id)?
            && let Some(record) = group.rows.record(seq)?
        {
            // It had been ordered before the quorum was lost.
            let accepted = Accepted::from_record(seq, &record);
            return Ok(Some(Answered::Final(Box::new(Outcome::Accepted(accepted.into())))));
        }
        delivery.announce(delivery.news_in(&prepared.submission), true);
        let found = group
            .place([entry.clone()])
            .await?
            .pop()
            .ok_or(GatewayError::Protocol("an accepted entry is missing"))?;
        let is_commit = entry.content.kind() == EntryKind::Commit;
        let state = if is_commit { id.as_state() } else { entry.parent };
        let accepted = AcceptedProvisional {
            entry_id: id.to_bytes(),
            epoch: found.epoch + u64::from(is_commit),
            state_id: state.to_bytes(),
            fork_state_id: found.fork.to_bytes(),
            copies,
        };
        Ok(Some(Answered::Final(Box::new(Outcome::AcceptedProvisional(accepted)))))
    }
}

enum Answered {
    Final(Box<Outcome>),
    Reconciling(Duration),
    /// Retention applies: the commit has to be a checkpoint.
    NeedsTree,
    Unknown,
}

fn facts(entry: &BranchEntry, change: &Change) -> Option<CommitFacts> {
    let (facts, membership) = (convert::facts_out(&entry.facts), convert::change_out(change).map(Box::new));
    (facts.is_some() || membership.is_some()).then(|| CommitFacts { membership, ..facts.unwrap_or_default() })
}

fn gap(lacks: &str, message: &str) -> GatewayError {
    GatewayError::Refused(convert::refused(Reason::BranchGap, message, [("lacks", lacks.to_owned())]))
}

fn remove_first(group: &Group, mut owed: RemoveFirst) -> Result<Outcome, GatewayError> {
    owed.owed_leaf_indices = owed_indices(group, &owed.owed)?;
    Ok(Outcome::RemoveFirst(owed))
}

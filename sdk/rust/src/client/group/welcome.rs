//! Joining a group by a Welcome.

use concordat_proto::{
    convert::LOST_WITHDRAWN,
    gateway::v1::{GetHeadRequest, GetRatchetTreeRequest, ReadBranchEntriesRequest},
    log::v1::{Head, PendingWelcome, Reason},
};
use futures::StreamExt;
use group_log::{Accepted, ChainHash, GroupKind, Policy, StateId};
use openmls::prelude::{RatchetTreeIn, tls_codec::Deserialize};

use super::{GroupDriver, follow::Start, unseen_removal::Log};
use crate::{
    error::Error,
    event::EventKind,
    groups::common::{Invitation, wire, work::Work},
    intents::{Goal, Origin},
    limits::{FALLBACK_JOIN_TIMEOUT, WELCOME_WAIT},
    model::{CallError, ExternalJoinReason, LeftReason, Roster},
    runtime::timeout,
    store::{GroupRecord, Position, Provenance, Status},
};

/// Why a client needs a Welcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    None,
    Joins,
    /// It is a member on a branch only, or a branch has removed it.
    LeavesBranch,
}

impl GroupDriver<'_> {
    pub(crate) fn report_unusable_welcome(&self, reason: String) {
        self.report(EventKind::WelcomeUnusable { reason });
    }

    pub(crate) async fn join_invited(&self, welcome: PendingWelcome) -> Result<bool, Error> {
        let seq = welcome.seq;
        // This client may be resyncing already.
        if self.record().is_ok_and(|record| record.status == Status::Joining && record.pending.is_some())
            && let Err(error) = self.drive(Goal::Member).await
            && is_outage(&error)
        {
            return Err(error);
        }
        // Without the lock, because a site's copy can lag behind the inbox while this client posts.
        if Box::pin(self.follow_winning_branch(&welcome)).await? {
            return Ok(false);
        }
        let accepted = {
            let _guard = self.state().lock_between_commits().await;
            self.accept(welcome.clone()).await
        };
        match accepted {
            // The commit that removed this device has added another one under its name: the Welcome is for
            // that one.
            Err(Error::Mls { .. } | Error::Demls(_)) if self.was_removed_by(seq) => Ok(false),
            Err(error @ (Error::Mls { .. } | Error::Demls(_))) if !error.is_storage() => {
                self.join_without_welcome(&welcome, &error).await
            }
            // This client has left, or was removed, since the repair that it has waited for.
            Err(Error::Call(error))
                if error.branch_lost() == Some(LOST_WITHDRAWN) && self.record().is_ok() =>
            {
                self.find_branch_lost(error).map(|_| false)
            }
            accepted => accepted,
        }
    }

    fn was_removed_by(&self, seq: u64) -> bool {
        let is_removed = |status: &Status| matches!(status, Status::Left(LeftReason::Removed { .. }));
        self.record().is_ok_and(|record| record.seq == seq && is_removed(&record.status))
    }

    /// Joins by an external commit, because the Welcome is unusable. It may lead to another state than its
    /// commit. Or it is for a KeyPackage that this client lacks: one of an earlier device, or one published
    /// after the state file was copied. In that case the KeyPackages are replaced.
    async fn join_without_welcome(&self, welcome: &PendingWelcome, error: &Error) -> Result<bool, Error> {
        if !error.is_unproven_welcome() {
            self.key_packages().replace_once().await?;
        }
        let refusal = if welcome.seq == 0 {
            "there is no quorum".to_owned()
        } else {
            let join = async {
                let inviter = self.accepted_entry(welcome).await.ok().flatten().map(|entry| entry.author);
                self.join(ExternalJoinReason::Invited, inviter).await
            };
            match timeout(FALLBACK_JOIN_TIMEOUT, join).await {
                Ok(Ok(())) => return Ok(true),
                Ok(Err(error)) if is_outage(&error) => return Err(error),
                Ok(Err(refusal)) => refusal.to_string(),
                Err(_) => {
                    // Fails if the cause is an outage rather than the group.
                    self.head_of(GroupKind::Mls).await?;
                    "the group did not accept it in time".to_owned()
                }
            }
        };
        self.report_unusable_welcome(format!(
            "{error}; joining without it failed: {refusal}; ask to be invited again"
        ));
        Ok(false)
    }

    /// Processes a pending Welcome to this group, for a client that cannot continue. Returns whether it has
    /// joined. The caller holds the group's lock.
    pub(super) async fn rejoins_by_welcome(&self) -> Result<bool, Error> {
        let inbox = self.inbox();
        let mut welcomes = inbox.waiting_welcomes(WELCOME_WAIT).await?;
        while let Some(welcome) = welcomes.next().await {
            let welcome = welcome?;
            if welcome.group_id == self.group.as_bytes() {
                match self.accept(welcome).await {
                    Ok(true) => return Ok(true),
                    Err(error) if is_outage(&error) => return Err(error),
                    // An unusable Welcome is reported when the inbox is processed.
                    _ => {}
                }
            }
        }
        Ok(false)
    }

    /// Fails if the group's shard is unreachable, because the inbox may then lack the group's Welcomes.
    pub(super) async fn check_inbox_is_whole(&self) -> Result<(), Error> {
        let request = GetHeadRequest { group_id: self.group.to_bytes(), linearizable: true };
        match self.retry(|| self.transport().get_head(request.clone())).await {
            Err(error) if error.is_temporary() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns false if the client is in that state, or beyond it, already. The caller holds the group's
    /// lock.
    async fn accept(&self, welcome: PendingWelcome) -> Result<bool, Error> {
        let has_left =
            |record: GroupRecord| matches!(record.status, Status::Left(_)) && record.seq < welcome.seq;
        let is_new = welcome.seq > 0
            && wire::kind(welcome.kind)? == GroupKind::Demls
            && self.record().map_or(true, has_left);
        if is_new {
            self.enter_lost_branch(welcome.seq).await?;
        }
        match self.need_for(&welcome).await? {
            Need::None => Ok(is_new && self.follows()),
            need => self.join_by(welcome, need == Need::LeavesBranch).await,
        }
    }

    async fn need_for(&self, welcome: &PendingWelcome) -> Result<Need, Error> {
        let Ok(record) = self.record() else { return Ok(Need::Joins) };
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
        let has_left = matches!(record.status, Status::Left(_));
        if is_past && has_left && Box::pin(self.is_after_restore(welcome, &record)).await? {
            self.rewind_before(welcome.seq)?;
            is_past = false;
        }
        if record.status == Status::Active {
            // Reads the log first, because this client may have been removed and added again, or the log may
            // have been replaced.
            let mut read = self.catch_up(0).await;
            // A site's copy can lag behind the inbox, and the Welcome is gone once it is acknowledged.
            if read.is_ok()
                && welcome.seq > 0
                && !was_used
                && record.may_branch()
                && self.record()?.only_way_in().is_none()
            {
                read = self.catch_up(welcome.seq).await;
            }
            // A gateway that lacks this Welcome's commit takes a member of a lost branch for a stranger. Joining asks a quorum.
            if welcome.seq > 0 && !was_used && self.record()?.only_way_in().is_some() {
                read = read.or_else(|error| match error {
                    Error::Call(call) if call.reason == Some(Reason::PermissionDenied) && call.is_final() => {
                        Ok(())
                    }
                    error => Err(error),
                });
            }
            is_past &= !read.as_ref().is_err_and(Error::is_out_of_place);
            if !self.needs_welcome(read)? {
                let leaves = match welcome.seq {
                    0 if self
                        .record()?
                        .only_way_in()
                        .zip(welcome.fork_point.as_ref())
                        .is_some_and(|(old, new)| old.fork_seq < new.seq) =>
                    {
                        // Its first branch may have lost, and a member has added it again during the next partition.
                        !self.with_branches(|work| Ok(work.stands_after(&position(welcome)?.state)))?
                    }
                    0 => self.is_added_again(welcome).await?,
                    _ => !is_past && !was_used && self.record()?.only_way_in().is_some(),
                };
                return Ok(if leaves { Need::LeavesBranch } else { Need::None });
            }
        }
        // If the log is past the epoch of a branch's Welcome, that branch has lost, or the log has a Welcome
        // of its own.
        let record = self.record()?;
        let is_decided =
            welcome.seq == 0 && record.status == Status::Waiting && record.epoch >= welcome.epoch;
        Ok(if is_past || is_decided { Need::None } else { Need::Joins })
    }

    /// Reads up to a Welcome of the log that this client has used on a branch. Returns false for any other.
    async fn follow_winning_branch(&self, welcome: &PendingWelcome) -> Result<bool, Error> {
        let Ok(record) = self.record() else { return Ok(false) };
        if welcome.seq == 0 || record.status != Status::Active || record.only_way_in().is_none() {
            return Ok(false);
        }
        let at = position(welcome)?;
        if !self.with_branches(|work| Ok(work.stands_after(&at.state)))? {
            return Ok(false);
        }
        match self.catch_up(at.seq).await {
            // A client that has been removed since may not read the entries before its addition.
            Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) && error.is_final() => {
                // Fails if the gateway has refused it only because it lacks that addition.
                self.accepted_entry(welcome).await?;
                self.with_branches(|work| work.skip_to_addition(at))?;
            }
            Err(error) if error.is_out_of_place() => return Ok(false),
            read => read?,
        }
        match self.catch_up(0).await {
            // If the branch has added it once more, the next Welcome leads on.
            Err(Error::Call(error)) if error.removed_at().is_some() => Ok(true),
            read => read.map(|()| true),
        }
    }

    /// Whether a Welcome was made after a restore. A restore also brings back Welcomes that this client has used.
    async fn is_after_restore(&self, welcome: &PendingWelcome, record: &GroupRecord) -> Result<bool, Error> {
        if self.compare_log(record).await? != Log::Replaced {
            return Ok(false);
        }
        match self.accepted_entry(welcome).await {
            Ok(entry) => {
                Ok(entry.and_then(|entry| entry.accepted_ms).is_some_and(|at| at > record.joined_ms))
            }
            Err(error) if is_outage(&error) => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Whether a Welcome is of a branch that has removed this member before.
    async fn is_added_again(&self, welcome: &PendingWelcome) -> Result<bool, Error> {
        let Ok(state) = StateId::from_slice(&welcome.state_id) else { return Ok(false) };
        // The cursor may be past commits that the gateway withheld while this client was no member.
        if self.read_branches_from(Start::Fork).await?.is_none() && self.follows() {
            return Err(CallError::lost("the group's branches were not read to their end").into());
        }
        self.with_branches(|work| Ok(work.is_after_removal(&state)))
    }

    /// The invitation in the entry `seq` may repeat one that was made on a branch. The earlier Welcome decrypts the messages of
    /// that branch. A branch that forks later is read with the log.
    async fn enter_lost_branch(&self, seq: u64) -> Result<(), Error> {
        let request = ReadBranchEntriesRequest {
            group_id: self.group.to_bytes(),
            entry_ids: Vec::new(),
            with_lost_welcome: true,
        };
        let used = self.record().ok().and_then(|record| record.fork?.welcome);
        let is_new = |welcome: &PendingWelcome| {
            used.is_none_or(|used| used.state[..] != welcome.state_id)
                && welcome.fork_point.as_ref().is_none_or(|fork| fork.seq < seq)
        };
        let entered = match self.retry(|| self.transport().read_branch_entries(request.clone())).await {
            Ok(answer) => match answer.lost_welcome.filter(|welcome| welcome.seq == 0 && is_new(welcome)) {
                Some(welcome) => self.join_by(welcome, false).await,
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
    async fn join_by(&self, welcome: PendingWelcome, leaves_branch: bool) -> Result<bool, Error> {
        let kind = wire::kind(welcome.kind)?;
        if welcome.seq > 0 {
            Box::pin(self.follow_earlier_answer(leaves_branch)).await?;
        }
        // A member that was removed since may still read the messages from its membership.
        let (head, is_removed) = match self.head_of(kind).await {
            Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) => (None, true),
            head => (head?, false),
        };
        let Some(entry) = self.accepted_entry(&welcome).await? else { return Ok(false) };
        // The cluster has checked the blocks for a Welcome of the log, but a site may not have them for one
        // of its branches.
        if welcome.seq == 0 && self.account().has_blocked(&entry.author.0)? {
            return Ok(false);
        }
        let replaced =
            if welcome.seq > 0 { Box::pin(self.read_replaced_log(welcome.seq)).await? } else { None };
        let may_skip = welcome.seq > 0 && replaced.is_none() && !leaves_branch;
        if may_skip && self.record().is_ok_and(|record| record.held_state().is_some()) {
            Box::pin(self.fail_outdated_invitations(welcome.seq, welcome.epoch)).await?;
        }
        let skipped = if may_skip { Box::pin(self.ask_for_skipped_changes()).await? } else { None };
        // The inviter can have the head withheld, by removing this client again.
        let provenance = head.as_ref().map_or(Some(Provenance::unverified(None)), wire::provenance);
        let policy = head.map_or_else(Policy::default, |head| wire::policy(head.policy));
        let Position { seq, chain, epoch, state } = position(&welcome)?;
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
            group: self.group.clone(),
            kind,
            welcome: welcome.welcome.to_vec(),
            entry,
            provenance,
            seq,
            chain,
            epoch,
            state,
        };
        let private = self.options().private_handshakes;
        let join = |invitation| {
            self.begin(|db, crypto| {
                let (used_up, mut work) = Work::join_welcome(db, crypto, invitation, policy, private)?;
                if let Some(skipped) = &skipped {
                    work.branching()?.settle_skipped_changes(&state, skipped)?;
                }
                if let Some(replaced) = &replaced {
                    // The inviter may never have read the removals that the restore has lost.
                    let removals = replaced.removals(&work.look(Roster::of)?.ids());
                    work.push_intents(Origin::Resync, false, removals);
                }
                Ok((used_up, work))
            })
        };
        let read_up_to = self.record().map_or(0, |record| record.seq);
        let was_removed = self.record().is_ok_and(|record| {
            matches!(record.status, Status::Left(LeftReason::Removed { .. } | LeftReason::RemovedUnseen))
        });
        let used_up = match join(invitation.clone()).await {
            // Whether a Welcome has the ratchet tree shows only when it is decrypted.
            Err(error @ (Error::Mls { .. } | Error::Demls(_)))
                if !error.is_storage() && !error.is_unproven_welcome() =>
            {
                invitation.entry.tree = Some(self.ratchet_tree(welcome.seq).await?.ok_or(error)?);
                join(invitation).await?
            }
            joined => joined?,
        };
        // The Welcome used the last-resort KeyPackage. Replace it, because reuse weakens forward secrecy.
        if !used_up {
            self.key_packages().retire_key_packages()?;
        }
        if was_removed && welcome.seq > 0 {
            Box::pin(self.follow_continued_stay(welcome.seq)).await?;
        }
        self.limit_invitation(self.retries).await?;
        if self.record()?.is_dormant() {
            return if is_removed { self.find_removed().map(|()| false) } else { Ok(true) };
        }
        if is_removed {
            return self.read_until_removal().await;
        }
        if self.record()?.status == Status::Waiting {
            self.catch_up(welcome.seq).await?;
        }
        // The position is back at the Welcome, and a subscription does not repeat the entries that it has
        // delivered.
        if self.record()?.seq < read_up_to {
            self.catch_up(0).await?;
        }
        Ok(true)
    }

    /// The ratchet tree after the commit in the entry `seq`, if the gateway has it. Joining verifies it.
    async fn ratchet_tree(&self, seq: u64) -> Result<Option<RatchetTreeIn>, Error> {
        let request = GetRatchetTreeRequest { group_id: self.group.to_bytes(), seq, omit_tree: false };
        match self.retry(|| self.transport().get_ratchet_tree(request.clone())).await {
            Ok(answer) => Ok(RatchetTreeIn::tls_deserialize_exact(answer.ratchet_tree).ok()),
            Err(error) if error.is_temporary() => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Reads a group whose invitation was withdrawn. Returns whether this client is a member after all.
    async fn read_until_removal(&self) -> Result<bool, Error> {
        match self.catch_up(0).await {
            Err(Error::Call(error)) if error.is_final() => self.find_removed()?,
            read => read?,
        }
        Ok(self.record()?.status == Status::Active)
    }

    /// Whether a member needs the Welcome after reading the log: it was removed earlier, or cannot read that
    /// far.
    fn needs_welcome(&self, read: Result<(), Error>) -> Result<bool, Error> {
        match read {
            Err(error) if error.is_out_of_place() => Ok(true),
            read => read.and_then(|()| {
                let record = self.record()?;
                Ok(record.status != Status::Active || record.has_lost_its_place())
            }),
        }
    }

    /// The head has the group's provenance, and the policy, which decides for how many epochs secrets are
    /// kept. A DeMLS group can be joined without it, because there may be no quorum to ask.
    async fn head_of(&self, kind: GroupKind) -> Result<Option<Head>, Error> {
        let linearizable = kind != GroupKind::Demls;
        let request = GetHeadRequest { group_id: self.group.to_bytes(), linearizable };
        let head = || self.transport().get_head(request.clone());
        match self.retry_unless(head, |_| !linearizable).await {
            Ok(head) => Ok(Some(head)),
            Err(error) if !linearizable || error.reason == Some(Reason::GroupNotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn position(welcome: &PendingWelcome) -> Result<Position, Error> {
    let broken = |e: group_log::HashLengthError| Error::Protocol(e.to_string());
    Ok(Position {
        seq: welcome.seq,
        // A branch has no chain hash.
        chain: match welcome.seq {
            0 => ChainHash::START,
            _ => ChainHash::from_slice(&welcome.chain_hash).map_err(broken)?,
        },
        epoch: welcome.epoch,
        state: StateId::from_slice(&welcome.state_id).map_err(broken)?,
    })
}

/// A failure that no member of a group can cause, unlike a used-up quota, a turn that never comes or a
/// missing GroupInfo.
pub(super) fn is_outage(error: &Error) -> bool {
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

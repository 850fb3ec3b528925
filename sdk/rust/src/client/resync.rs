//! Resync: joining a group again by an external commit from its newest GroupInfo (RFC 9420 section 12.4.3.2).
//!
//! That is how a client goes on that was told a group's id, that was away for longer than the log is kept, whose state file was restored
//! from a copy, that cannot process a commit, or that has read more than a cluster that was restored from a backup still has. What
//! waits to be sent is kept, and encrypted again in the new state.

use concordat_proto::{
    gateway::v1::GetHeadRequest,
    log::v1::{Head, Reason},
};
use group_log::{ChainHash, GroupId, HashLengthError, StateId};

use super::{Client, lock};
use crate::{
    error::Error,
    event::EventKind,
    group::{External, ExternalJoinReason, Intent, Invitee, MemberId},
    limits::MAX_INTENT_MEMBERS,
    store::{LeftReason, Resolution, Status},
    transport::CallError,
    wire,
    work::Work,
};

impl Client {
    /// Joins a group by an external commit: for a member that cannot follow any more, or for whoever was told the group's id. What can
    /// still be read is read first. Leaves that this client has in the group from another device are removed.
    ///
    /// A member refuses a GroupInfo that no member whom it knows has signed, itself or in a leaf: [`Error::is_foreign_state`].
    pub async fn rejoin(&self, group: &GroupId) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.rejoin_locked(group, ExternalJoinReason::Requested).await
    }

    /// [`rejoin`](Client::rejoin) with whatever state the gateway offers, for a group whose members have all changed since. Only the
    /// gateway vouches for who is in it: show the members to the user.
    pub async fn rejoin_unvouched(&self, group: &GroupId) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.rejoin_locked(group, ExternalJoinReason::Unvouched).await
    }

    /// Applies everything that was accepted before the call. A member that cannot go on from there comes back by itself.
    pub(super) async fn catch_up_or_resync(&self, group: &GroupId) -> Result<(), Error> {
        if self.reads_on(self.refresh(group).await, group)? {
            return Box::pin(self.move_to_new_leaf(group)).await;
        }
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.catch_up_or_resync_locked(group).await
    }

    /// A commit may have removed this client only to give it a new leaf. Then it goes on by the Welcome.
    async fn move_to_new_leaf(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if !record.has_new_leaf || !matches!(record.status, Status::Left(LeftReason::Removed { .. })) {
            return Ok(());
        }
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.is_let_in_again(group).await?;
        self.with_record(group, |record| record.has_new_leaf = false)?;
        self.catch_up(group, 0).await
    }

    /// [`catch_up_or_resync`](Client::catch_up_or_resync) with the commit lock held.
    pub(super) async fn catch_up_or_resync_locked(&self, group: &GroupId) -> Result<(), Error> {
        // Somebody else may have done it while this waited for the lock.
        match self.reads_on(self.refresh(group).await, group)? {
            true => Ok(()),
            false => self.resync_locked(group).await,
        }
    }

    /// Whether a client that has just read the log can go on from where it is.
    fn reads_on(&self, read: Result<(), Error>, group: &GroupId) -> Result<bool, Error> {
        match read {
            Err(error) if error.is_out_of_place() => return Ok(false),
            read => read?,
        }
        lock(&self.inner.unchecked).remove(group);
        Ok(!self.record(group)?.has_lost_its_place())
    }

    /// A state that was read from a file may be an old copy of it. The log tells, and is asked before anything is sent that nobody could
    /// read.
    pub(super) async fn check_state(&self, group: &GroupId) -> Result<(), Error> {
        match self.is_unchecked(group)? {
            true => self.catch_up_or_resync(group).await,
            false => Ok(()),
        }
    }

    /// [`check_state`](Client::check_state) with the commit lock held.
    pub(super) async fn check_state_locked(&self, group: &GroupId) -> Result<(), Error> {
        match self.is_unchecked(group)? {
            true => self.catch_up_or_resync_locked(group).await,
            false => Ok(()),
        }
    }

    fn is_unchecked(&self, group: &GroupId) -> Result<bool, Error> {
        Ok(lock(&self.inner.unchecked).contains(group) || self.record(group)?.has_lost_its_place())
    }

    /// A member comes back, unless it was removed meanwhile.
    pub(super) async fn resync_locked(&self, group: &GroupId) -> Result<(), Error> {
        if self.go_on_before_commit(group).await? {
            return Ok(());
        }
        let before = self.record(group)?;
        // Whoever was about to join when its process ended has no key in the group yet.
        let reason = if before.status == Status::Joining {
            ExternalJoinReason::Invited
        } else {
            ExternalJoinReason::Resync
        };
        if reason == ExternalJoinReason::Resync && self.is_let_in_again(group).await? {
            return self.catch_up(group, 0).await;
        }
        match self.rejoin_locked(group, reason).await {
            Ok(()) => Ok(()),
            Err(error) if error.is_foreign_state() => {
                self.reject_log(group, &error.to_string());
                Err(error)
            }
            Err(error @ Error::NotMember(_)) => {
                self.find_removed(group)?;
                Err(error)
            }
            // Why it cannot come back matters less than why it had to.
            Err(error @ (Error::Mls { .. } | Error::Demls(_) | Error::Protocol(_))) => {
                tracing::warn!(%error, "this client cannot come back into a group by itself");
                Err(self.record(group)?.place_lost().unwrap_or(error))
            }
            Err(error) => Err(error),
        }
    }

    /// The newest state has no leaf of this client: somebody has removed it, and the commit is gone.
    pub(super) fn find_removed(&self, group: &GroupId) -> Result<(), Error> {
        let (status, reason) = (Status::Left(LeftReason::RemovedUnseen), LeftReason::RemovedUnseen);
        self.with(group, |work| {
            work.forget_state(status)?;
            work.events.push(EventKind::Left { reason });
            Ok(())
        })
    }

    /// Joins by an external commit. The caller holds the commit lock.
    pub(super) async fn rejoin_locked(
        &self,
        group: &GroupId,
        reason: ExternalJoinReason,
    ) -> Result<(), Error> {
        if self.record(group).is_ok_and(|record| record.status == Status::Active) {
            match self.catch_up(group, 0).await {
                // What is gone can not be read first.
                Err(error) if error.is_out_of_place() => {}
                caught_up => caught_up?,
            }
        }
        let (mut backoff, known) = (self.backoff(), self.record(group).ok());
        for _ in 0..self.options().max_commit_attempts {
            let (head, external) = self.newest_state(group, reason).await?;
            let is_voided = known.as_ref().is_some_and(|known| head.void_seq > known.seq);
            let is_restored =
                known.as_ref().is_some_and(|known| head.epoch < known.epoch || head.seq < known.seq);
            let state = self.begin_to_join(external, reason)?;
            if let Resolution::Merged { .. } = self.settle(group, state).await? {
                lock(&self.inner.unchecked).remove(group);
                self.replace_former_leaves(group).await?;
                if is_restored {
                    // The removals in a voided commit never happened.
                    let former = known.iter().filter(|_| !is_voided).flat_map(|known| &known.former_members);
                    self.repair_after_restore(
                        group,
                        former.map(|key| MemberId(key.member.clone())).collect(),
                    )
                    .await?;
                }
                return Ok(());
            }
            self.pause(&mut backoff, None).await;
        }
        Err(Error::Contention { attempts: self.options().max_commit_attempts })
    }

    /// The GroupInfo that an external commit starts from. Asked of a quorum: on a branch that loses, those elsewhere could not read it.
    /// It may come from a node that lags behind, so the head that the quorum named is returned, too.
    async fn newest_state(
        &self,
        group: &GroupId,
        reason: ExternalJoinReason,
    ) -> Result<(Head, External), Error> {
        let broken = |e: HashLengthError| Error::Protocol(e.to_string());
        let request = GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
        let newest = self.retry(|| self.transport().get_head(request.clone())).await?;
        let group_id = group.to_bytes();
        // Whoever has sent an unusable Welcome can withhold the GroupInfo, too, and must not keep other invitations waiting.
        let is_withheld = |error: &CallError| {
            reason == ExternalJoinReason::Invited && error.reason == Some(Reason::GroupInfoBehind)
        };
        let answer =
            self.retry_unless(|| self.transport().get_group_info(group_id.clone()), is_withheld).await?;
        let head = answer.head.ok_or_else(|| Error::Protocol("a GroupInfo without a head".into()))?;
        let external = External {
            group: group.clone(),
            kind: wire::kind(head.kind)?,
            policy: wire::policy(head.policy),
            group_info: answer.group_info.to_vec(),
            seq: head.seq,
            chain: ChainHash::from_slice(&head.chain_hash).map_err(broken)?,
            epoch: head.epoch,
            state: StateId::from_slice(&head.state_id).map_err(broken)?,
            void_seq: head.void_seq,
            self_removes: answer.self_removes.into_iter().map(Into::into).collect(),
        };
        Ok((newest, external))
    }

    /// Makes and stores the external commit. Returns the state that it leads to.
    fn begin_to_join(&self, external: External, reason: ExternalJoinReason) -> Result<StateId, Error> {
        let (private, crypto) = (self.options().private_handshakes, &self.inner.crypto);
        let group = external.group.clone();
        let (state, saved) = self.transaction(|db| {
            let (state, mut work) = Work::join_external(db, crypto, self.me(), external, private, reason)?;
            work.record.date_pending(self.now_ms());
            Ok((state, work.save(db)?))
        })?;
        self.publish_saved(&group, saved);
        Ok(state)
    }

    /// The log is older than what this client had read, as after a restore from a backup. Members whose removal it has lost are removed
    /// again. The others are ahead of it as well: with new leaves they can read what is said before they have resynchronized.
    async fn repair_after_restore(&self, group: &GroupId, removed: Vec<MemberId>) -> Result<(), Error> {
        let others = self.group(group)?.members.into_iter().filter(|id| id != self.id().as_bytes());
        let (mut remove, mut stay): (Vec<_>, Vec<_>) =
            others.map(MemberId).partition(|id| removed.contains(id));
        stay.truncate(MAX_INTENT_MEMBERS.saturating_sub(remove.len()) / 2);
        let add = stay.iter().map(|id| Invitee { client_id: id.clone(), key_package: Vec::new() }).collect();
        remove.extend(stay);
        let intent = self.permitted(group, Intent { add, remove, ..Intent::default() })?;
        self.commit_locked(group, intent, false).await.map(drop)
    }

    /// One client has one leaf: whoever came in with a new key removes its former ones, which a lost phone may still read with.
    pub(super) async fn replace_former_leaves(&self, group: &GroupId) -> Result<(), Error> {
        if self.record(group)?.replaces_leaves {
            self.commit_locked(group, Intent { update: true, ..Intent::default() }, true).await?;
        }
        Ok(())
    }
}

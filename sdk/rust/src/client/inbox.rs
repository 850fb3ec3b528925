//! Being invited.

use std::time::Duration;

use concordat_proto::{
    gateway::v1::{AckWelcomesRequest, GetHeadRequest, WatchWelcomesRequest},
    log::v1::{PendingWelcome, Reason},
};
use futures::StreamExt;
use group_log::{ChainHash, GroupId, GroupKind, Policy, StateId};
use tokio::time::timeout;

use super::Client;
use crate::{
    error::Error,
    event::{Event, EventKind},
    group::{Coming, Invitation},
    limits::WELCOME_WAIT,
    store::Status,
    transport::CallStream,
    wire,
    work::Work,
};

impl Client {
    /// Takes in the Welcomes that wait, until none has come for `quiet`. Returns the groups that were joined.
    pub async fn join_waiting(&self, quiet: Duration) -> Result<Vec<GroupId>, Error> {
        let mut welcomes = self.watch_welcomes().await?;
        let mut joined = Vec::new();
        while let Ok(Some(welcome)) = timeout(quiet, welcomes.next()).await {
            joined.extend(self.take_in(welcome?).await?);
        }
        if !joined.is_empty() {
            self.publish_key_packages().await?;
        }
        Ok(joined)
    }

    pub(super) async fn watch_welcomes(&self) -> Result<CallStream<PendingWelcome>, Error> {
        let request = WatchWelcomesRequest { cursor: None };
        Ok(self.persist(|| self.transport().watch_welcomes(request.clone())).await?)
    }

    /// Takes in one Welcome, and acknowledges it once the group is stored. Returns the group if it was joined.
    pub(super) async fn take_in(&self, welcome: PendingWelcome) -> Result<Option<GroupId>, Error> {
        let group = GroupId::new(welcome.group_id.clone()).map_err(|e| Error::Protocol(e.to_string()))?;
        let (cursor, provisional) = (welcome.cursor.clone(), welcome.seq == 0);
        let accepted = {
            let locks = self.locks(&group);
            let _turn = locks.commit.lock().await;
            self.accept(&group, welcome).await
        };
        let joined = match accepted {
            Ok(joined) => joined,
            Err(error @ (Error::Mls { .. } | Error::Demls(_))) => {
                self.come_in_without_welcome(&group, provisional, &error).await?
            }
            Err(error) => return Err(error),
        };
        let request = AckWelcomesRequest { cursor };
        self.persist(|| self.transport().ack_welcomes(request.clone())).await?;
        Ok(joined.then_some(group))
    }

    /// The Welcome is for a KeyPackage that this client does not hold: of a phone that it had before, or published after its state file was
    /// copied. It is a member all the same, so it comes in by itself, and those KeyPackages are replaced.
    async fn come_in_without_welcome(
        &self,
        group: &GroupId,
        provisional: bool,
        error: &Error,
    ) -> Result<bool, Error> {
        self.with_store(|store| store.set_key_packages_ms(None))?;
        self.publish_key_packages().await?;
        let refusal = if provisional {
            "there is no quorum".to_owned()
        } else {
            let locks = self.locks(group);
            let _turn = locks.commit.lock().await;
            match self.rejoin_in_turn(group, Coming::Invited).await {
                Ok(_) => return Ok(true),
                Err(Error::Call(error)) if !error.is_final() => return Err(error.into()),
                Err(refusal) => refusal.to_string(),
            }
        };
        // It will never be of use, and must not be in the way of the next.
        let reason = format!("{error}; coming in without it failed: {refusal}; ask to be invited again");
        self.publish(vec![Event { group: group.clone(), kind: EventKind::WelcomeUnusable { reason } }]);
        Ok(false)
    }

    /// Takes in a Welcome to a group that waits, if there is one: for whoever cannot go on, and has the turn to commit.
    pub(super) async fn is_let_in_again(&self, group: &GroupId) -> Result<bool, Error> {
        let mut welcomes = self.watch_welcomes().await?;
        while let Ok(Some(welcome)) = timeout(WELCOME_WAIT, welcomes.next()).await {
            let welcome = welcome?;
            // One that cannot be used is seen to when the others are taken in.
            if welcome.group_id == group.as_bytes() && self.accept(group, welcome).await.unwrap_or(false) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns false if the client is in that state, or beyond it, already. For whoever has the turn to commit.
    async fn accept(&self, group: &GroupId, welcome: PendingWelcome) -> Result<bool, Error> {
        if self.record(group).is_ok_and(|record| record.pending.is_some()) {
            // Perhaps this client is coming back by itself already.
            self.pursue_pending(group).await?;
        }
        // One that waits for this was added on a branch, and may have read further since.
        let mut is_past = self.record(group).is_ok_and(|record| {
            record.status != Status::Waiting && welcome.seq > 0 && record.seq >= welcome.seq
        });
        if self.record(group).is_ok_and(|record| record.status == Status::Active) {
            // Perhaps it was removed meanwhile and then added again, or the log is another one: that is read first.
            let read = self.catch_up(group, 0).await;
            is_past &= !read.as_ref().is_err_and(Error::is_out_of_place);
            if !self.has_to_be_let_in(group, read)? {
                return Ok(false);
            }
        }
        if is_past {
            return Ok(false);
        }
        let kind = wire::kind(welcome.kind)?;
        let policy = self.policy_of(group, kind).await?;
        let broken = |e: group_log::HashLengthError| Error::Protocol(e.to_string());
        let invitation = Invitation {
            group: group.clone(),
            kind,
            welcome: welcome.welcome.to_vec(),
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
        let (used_up, saved) = self.transaction(|db| {
            let (used_up, work) = Work::join_welcome(db, &self.inner.crypto, invitation, policy, private)?;
            Ok((used_up, work.save(db)?))
        })?;
        self.publish_saved(saved);
        if !used_up {
            // It was the one of last resort. The less often that one is used, the better.
            self.renew_last_resort().await?;
        }
        if self.record(group)?.status == Status::Waiting {
            self.catch_up(group, welcome.seq).await?;
        }
        Ok(true)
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

    /// The policy decides for how many epochs secrets are kept. Later changes of it are in the log. In a DeMLS group it matters for nothing
    /// that the log could not make good, and perhaps there is no quorum to ask.
    async fn policy_of(&self, group: &GroupId, kind: GroupKind) -> Result<Policy, Error> {
        let linearizable = kind != GroupKind::Demls;
        let request = GetHeadRequest { group_id: group.to_bytes(), linearizable };
        let head = || self.transport().get_head(request.clone());
        match self.persist_unless(head, |_| !linearizable).await {
            Ok(head) => Ok(wire::policy(head.policy)),
            Err(error) if !linearizable || error.reason == Some(Reason::GroupNotFound) => {
                Ok(Policy::default())
            }
            Err(error) => Err(error.into()),
        }
    }
}

//! The steps at a gateway that lacks this client's state.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed};

use concordat_proto::{gateway::v1::Mode, log::v1::Reason};
use group_log::{EntryId, StateId, person::person_of};

use super::{
    GroupDriver,
    drive::{Flow, Planned, Run},
    revoked::Listed,
};
use crate::{
    error::Error,
    groups::{
        common::work::Work,
        demls::{self, BranchWork, Fallback, Obstacle},
    },
    intents::{GatewayState, Key, Step},
    limits::{BRANCH_IDS, GONE_WAIT},
    model::CallError,
};

impl GroupDriver<'_> {
    pub(super) fn gateway_state(&self, run: &Run) -> GatewayState {
        match (self.is_gateway_behind(), &run.fallback) {
            (false, _) => GatewayState::Current,
            (true, None) => GatewayState::WasBehind,
            (true, Some(_)) => GatewayState::Behind,
        }
    }

    pub(super) fn is_gateway_behind(&self) -> bool {
        self.state().is_gateway_behind.load(Relaxed)
    }

    /// Whether this is the first message since the start, and the gateway may still be behind. Learning that from a refusal would use up a
    /// key of this client's state at each start, and readers skip only so many.
    pub(super) fn has_to_check_gateway(&self, work: &BranchWork<'_>) -> Result<bool, Error> {
        Ok(!self.state().has_sent.swap(true, Relaxed) && work.may_have_fallen_back()?)
    }

    /// Explains the `refusal` of a submission that was made in `state`, after the client has uploaded what it could. Returns whether the
    /// gateway lacks that state until a partition ends, which can take weeks. A gateway that only lags behind is waited for.
    pub(super) async fn find_gateway_behind(
        &self,
        state: StateId,
        refusal: &CallError,
    ) -> Result<bool, Error> {
        Ok(refusal.reason == Some(Reason::BranchGap)
            && self.record()?.stands_in() == Some(state)
            && self.check_gateway_behind().await?)
    }

    /// Asks whether the gateway lacks this client's state until a partition ends, and remembers the answer.
    pub(super) async fn check_gateway_behind(&self) -> Result<bool, Error> {
        let Some(state) = self.record()?.stands_in() else { return Ok(false) };
        if self.offer([state.into()]).await?.missing.is_empty() {
            return Ok(false);
        }
        let is_behind = self.denies_upload(state).await? || self.read_branches().await? == Some(Mode::Forked);
        self.state().is_gateway_behind.store(is_behind, Relaxed);
        Ok(is_behind)
    }

    /// The step that asks which commits the gateway has.
    pub(super) async fn compare_commits(&self, run: &mut Run) -> Result<Flow, Error> {
        let (known, current) = self.with_branches(|work| Ok((work.known_commits(), work.active()?)))?;
        let (commits, log_seq) = self.held_by_gateway(&known).await?;
        let is_behind = !commits.contains(&current.into());
        if is_behind {
            let state = self.with_branches(|work| Ok(work.fallback_state(&commits, log_seq)))?;
            let state = state.ok_or_else(|| demls::gateway_is_behind(Obstacle::NoCommonState))?;
            let own = self.with_branches(|work| work.own_messages_in(&state))?;
            let skips_keys = self.held_by_gateway(&own).await?.0.len() < own.len();
            let listed = self.list_revoked_in(Some(state), run, &[], GONE_WAIT).await?;
            let Listed { revoked: mut due, new_devices, .. } = listed.unwrap_or_default();
            // Only a member in that state adds a successor, and until then the old leaf holds its owner's place.
            due.retain(|leaf| new_devices.iter().all(|new| person_of(&new.0) != person_of(&leaf.client)));
            run.fallback = Some(Fallback { state, skips_keys, due });
        }
        self.state().is_gateway_behind.store(is_behind, Relaxed);
        Ok(Flow::Next)
    }

    /// Those of these entries that the gateway has, and the end of its log.
    pub(super) async fn held_by_gateway(&self, ids: &[EntryId]) -> Result<(BTreeSet<EntryId>, u64), Error> {
        let (mut held, mut log_seq) = (BTreeSet::new(), 0);
        for page in ids.chunks(BRANCH_IDS) {
            let response = self.offer(page.iter().copied()).await?;
            let missing: BTreeSet<_> = response.missing.into_iter().collect();
            held.extend(page.iter().filter(|id| !missing.contains(&id.as_bytes()[..])));
            log_seq = response.log_seq;
        }
        Ok((held, log_seq))
    }

    /// Those of these entries that the gateway lacks. One that refuses to tell counts as lacking all.
    pub(super) async fn lacked_by_gateway(&self, ids: &[EntryId]) -> Result<BTreeSet<EntryId>, Error> {
        let held = match self.held_by_gateway(ids).await {
            Err(Error::Call(error)) if error.is_final() || error.branch_lost().is_some() => BTreeSet::new(),
            held => held?.0,
        };
        Ok(ids.iter().filter(|id| !held.contains(id)).copied().collect())
    }

    /// The step that fails those of these intents which lift a restriction that the gateway lacks.
    pub(super) async fn check_lifting(&self, keys: Vec<Key>, run: &mut Run) -> Result<Flow, Error> {
        self.upload_undecided().await?;
        let mut lifted = self.with_branches(|work| work.lifted_restrictions(&keys))?;
        let lacking = self.lacked_by_gateway(&Vec::from_iter(lifted.iter().map(|(entry, _)| *entry))).await?;
        lifted.retain(|(entry, _)| lacking.contains(entry));
        if lifted.is_empty() {
            run.may_lift = keys;
            return Ok(Flow::Next);
        }
        let why = "a change that only a disconnected site has would override it: make it there, or when that site has reconnected";
        let failed = BTreeSet::from_iter(lifted.into_iter().map(|(_, key)| key));
        self.fail(&Vec::from_iter(failed), Error::Invalid(why.into()))
    }

    /// Encrypts the next message in the fallback state, or builds the commit that has to precede it there.
    pub(super) fn plan_fallback(&self, work: &mut Work<'_>, run: &mut Run) -> Result<Planned, Error> {
        let Some(fallback @ Fallback { state, .. }) = run.fallback.take() else {
            return Ok(Planned::Finished(Flow::Next));
        };
        if work.first_item().is_none_or(|(item, _)| !item.message.is_empty()) {
            return self.plan_message(work, None, run);
        }
        let Some(draft) = work.branching()?.commit_before_message(fallback, self.client_id())? else {
            return self.plan_message(work, Some(state), run);
        };
        match work.record.pending.as_ref().map(|pending| (pending.parent(), pending.state_id())) {
            Some((parent, _)) if parent == state => return Ok(Planned::Other(Step::Submit)),
            Some((_, other)) => work.set_aside(other)?,
            None => {}
        }
        demls::build_commit(work.branching()?, state, &draft, self.me())?;
        work.record.date_pending(self.now_ms());
        Ok(Planned::Other(Step::Submit))
    }
}

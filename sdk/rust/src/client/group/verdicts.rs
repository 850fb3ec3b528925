//! Asks the gateway what counts of a branch whose verdicts this client cannot read, because it has joined the log since or resyncs.
//!
//! The gateway's word only leads to a report, or confirms what a member has said.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::gateway::v1::ListGoneMembersRequest;
use group_log::roles::Roles;

use super::GroupDriver;
use crate::{
    error::Error,
    groups::demls::SkippedChanges,
    limits::{ASKED_DECISIONS, BRANCH_IDS, GONE_WAIT, MAX_INTENT_MEMBERS},
    model::CallError,
    runtime::timeout,
    store::{GroupRecord, Status},
};

impl GroupDriver<'_> {
    /// Without a response the next run asks again.
    pub(super) async fn ask_for_verdicts(&self) -> Result<(), Error> {
        self.ask_for_roles().await?;
        loop {
            let record = self.record()?;
            let Some((state, fork)) = record.active_state().zip(record.fork) else { return Ok(()) };
            let commits =
                BTreeSet::from_iter(fork.unjudged.iter().map(|of| Bytes::copy_from_slice(&of.commit)));
            let asked = Vec::from_iter(commits.into_iter().take(ASKED_DECISIONS));
            if asked.is_empty() {
                return Ok(());
            }
            let request = ListGoneMembersRequest {
                group_id: self.group.to_bytes(),
                state_id: state.to_bytes(),
                decisions: asked.clone(),
                ..Default::default()
            };
            let Ok(Ok(response)) = timeout(GONE_WAIT, self.transport().list_gone_members(request)).await
            else {
                return Ok(());
            };
            self.with_branches(|work| work.conclude_unjudged(&asked, &response.refused))?;
        }
    }

    /// Must be called before a member of the log gets a new leaf. `None` if it has no undecided changes, or the gateway refuses to tell.
    pub(super) async fn ask_for_skipped_changes(&self) -> Result<Option<SkippedChanges>, Error> {
        let is_member = |of: GroupRecord| {
            of.may_branch()
                && of.only_way_in().is_none()
                && matches!(of.status, Status::Active | Status::Stuck { .. })
        };
        if !self.record().is_ok_and(is_member) {
            return Ok(None);
        }
        self.upload_undecided().await?;
        let Some(asked) = self.with_branches(|work| work.undecided_changes())? else { return Ok(None) };
        let ask = async {
            let mut missing = BTreeSet::new();
            for page in Vec::from_iter(asked.entries.iter().copied()).chunks(BRANCH_IDS) {
                let lacks = self.retry(|| Box::pin(self.offer(page.to_vec()))).await?.missing;
                missing.extend(page.iter().filter(|id| lacks.contains(&id.to_bytes())));
            }
            let request = ListGoneMembersRequest {
                group_id: self.group.to_bytes(),
                lost_invitees: asked.invitees.iter().take(MAX_INTENT_MEMBERS).cloned().collect(),
                with_roles: true,
                ..Default::default()
            };
            let listed = self.retry(|| self.transport().list_gone_members(request.clone())).await?;
            Ok::<_, CallError>((missing, listed))
        };
        match ask.await {
            Ok((missing, listed)) => {
                // The next roster would wait for the missing removals for ever, or make them without knowing their authors.
                let to_remove =
                    self.with_branches(|work| work.settle_stranded(&missing, self.client_id()))?;
                let roles = (!listed.roles.is_empty()).then(|| Roles::read(&listed.roles));
                Ok(Some(SkippedChanges {
                    asked,
                    missing,
                    to_remove,
                    due: listed.client_ids,
                    awaited: listed.repeatable,
                    roles,
                }))
            }
            Err(error) if error.is_temporary() && error.branch_lost().is_none() => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    async fn ask_for_roles(&self) -> Result<(), Error> {
        let record = self.record()?;
        let has_roles = record.fork.as_ref().is_some_and(|fork| !fork.branch_roles.is_empty());
        let Some(state) = record.active_state().filter(|_| has_roles && record.only_way_in().is_none())
        else {
            return Ok(());
        };
        let request = ListGoneMembersRequest {
            group_id: self.group.to_bytes(),
            state_id: state.to_bytes(),
            with_roles: true,
            ..Default::default()
        };
        if let Ok(Ok(response)) = timeout(GONE_WAIT, self.transport().list_gone_members(request)).await
            && self.with_branches(|work| work.confirm_branch_roles(&response.roles))?
        {
            self.wake();
        }
        Ok(())
    }
}

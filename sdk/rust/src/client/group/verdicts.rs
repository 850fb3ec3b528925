//! Asks the gateway what counts of a branch on which this client was before it joined the log: its own removals, and the branch's roles.
//!
//! The gateway's word only leads to a report, or confirms what a member has said.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::gateway::v1::ListGoneMembersRequest;

use super::GroupDriver;
use crate::{
    error::Error,
    limits::{ASKED_DECISIONS, GONE_WAIT},
    runtime::timeout,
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
            && self.with_branches(|work| Ok(work.confirm_branch_roles(&response.roles)))?
        {
            self.wake();
        }
        Ok(())
    }
}

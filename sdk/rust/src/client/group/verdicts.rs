//! Asks the gateway whether the removals count that this client has made on a branch, before it had joined the log.
//!
//! The response only leads to a report, so the gateway's word is enough.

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
}

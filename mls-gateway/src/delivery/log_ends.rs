//! The ends of many logs in one call, so that a device reads only the groups that have changed.

use concordat_proto::{
    gateway::v1::{GetLogEndsRequest, GetLogEndsResponse},
    log::v1::{CanonicalCursor, GroupKind},
};
use futures::{StreamExt, stream};
use group_log::ClientId;
use tokio::time::sleep;

use super::{Delivery, Group, group_id};
use crate::{
    access::Freshness,
    error::GatewayError,
    limits::{LOG_ENDS_AT_ONCE, LOG_ENDS_WAIT},
};

impl Delivery {
    /// A group that fails or is slow gets an empty end. The caller learns the cause when it reads that group.
    pub(crate) async fn get_log_ends(
        &self,
        reader: &ClientId,
        request: GetLogEndsRequest,
    ) -> GetLogEndsResponse {
        let mut ends = vec![CanonicalCursor::default(); request.group_ids.len()];
        let found: Vec<_> = stream::iter(request.group_ids.into_iter().enumerate())
            .map(|(index, id)| async move { (index, self.log_end(reader, &id).await.ok().flatten()) })
            .buffer_unordered(LOG_ENDS_AT_ONCE)
            .take_until(sleep(LOG_ENDS_WAIT))
            .collect()
            .await;
        for (index, end) in found {
            ends[index] = end.unwrap_or_default();
        }
        GetLogEndsResponse { ends }
    }

    /// `None` if a member that has read the whole log could still lack something.
    async fn log_end(&self, reader: &ClientId, id: &[u8]) -> Result<Option<CanonicalCursor>, GatewayError> {
        self.meter.read(reader)?;
        let group = self.open(group_id(id)?, reader).await?;
        // Before the head is read, because a branch entry can move into the log at any time.
        let kind = match &group {
            Group::Ordered(_) => GroupKind::Mls,
            Group::Forkable(group) if group.has_only_its_log().await? => GroupKind::Demls,
            Group::Forkable(_) => return Ok(None),
        };
        let (head, _) = group.head(self, true).await?;
        group.require_member(self, reader, Freshness::Version((&head).into())).await?;
        // A gateway without storage opens a DeMLS group as an ordered one, and cannot serve it.
        Ok((head.kind() == kind).then_some(CanonicalCursor { seq: head.seq, chain_hash: head.chain_hash }))
    }
}

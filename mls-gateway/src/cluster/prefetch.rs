//! Reads a group's roster and its public state in one call, for a commit to a group that this gateway has not cached.
//!
//! The roster is needed first, because the state is built only for a client that may commit. Until then the rest of the answer is kept
//! here, and serves the next read of the head with its GroupInfo that is not linearizable.

use concordat_proto::ordering::v1 as pb;
use group_log::GroupId;

use super::{HeadAnswer, Reader};
use crate::error::GatewayError;

/// Discards the prefetched answer when dropped, if it was not used. The answers are therefore bounded by the commits in flight.
pub(crate) struct Prefetched<'a> {
    reader: &'a Reader,
    group_id: &'a GroupId,
}

impl Drop for Prefetched<'_> {
    fn drop(&mut self) {
        self.reader.prefetched.lock().remove(self.group_id);
    }
}

impl Reader {
    /// Returns the head and the roster. `None` if the node does not know the group or keeps no roster for it.
    pub(crate) async fn prefetch<'a>(
        &'a self,
        group_id: &'a GroupId,
    ) -> Result<Option<(concordat_proto::log::v1::Head, pb::Roster, Prefetched<'a>)>, GatewayError> {
        // A site's link is too thin for data that may not be needed.
        if self.pool.uplink.is_some() {
            return Ok(None);
        }
        let request = pb::GetHeadRequest {
            group_id: group_id.to_bytes(),
            linearizable: false,
            include_group_info: true,
            roster: Some(pb::RosterQuery { with_members: true, ..Default::default() }),
            max_basis_bytes: u32::MAX,
        };
        let mut response = match self.get_head(group_id, request).await {
            Err(GatewayError::GroupNotFound) => return Ok(None),
            response => response?,
        };
        self.locator.learn(group_id.clone(), response.shard);
        let Some(roster) = response.roster.take() else { return Ok(None) };
        let answer = HeadAnswer::try_from(response)?;
        let head = answer.head.clone();
        self.prefetched.lock().insert(group_id.clone(), answer);
        Ok(Some((head, roster, Prefetched { reader: self, group_id })))
    }
}

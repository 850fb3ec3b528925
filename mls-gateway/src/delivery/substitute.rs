//! What a member needs to resync if the last committer has published no usable GroupInfo. The member signs a substitute itself, and the
//! gateway says which state that has to describe.

use bytes::Bytes;
use concordat_proto::{convert::state_id, gateway::v1::GetGroupInfoResponse, log::v1::Head};
use group_log::{ClientId, roster::Handshakes};

use super::{Delivery, Group};
use crate::{access::Access, error::GatewayError};

impl Group {
    /// The state against which an external commit at `head` is verified, or else the `newest` GroupInfo.
    pub(super) async fn state_for_substitute(
        &self,
        delivery: &Delivery,
        head: Head,
        newest: Bytes,
    ) -> Result<GetGroupInfoResponse, GatewayError> {
        let mut required_members = Vec::new();
        let (state, accepts_unverified) = match self {
            Self::Ordered(group) => {
                let roster = match delivery.access {
                    Access::MembersOnly => Some(delivery.rosters.confirmed(&group.id).await?),
                    Access::Everybody => None,
                };
                let state = match &roster {
                    Some(roster) if roster.handshakes == Handshakes::Opaque => None,
                    _ => delivery.validator.public_state(&group.id).await?,
                };
                if state.as_ref().is_some_and(|(epoch, _)| *epoch != head.epoch) {
                    return Err(GatewayError::CannotJudge("the group's epoch has just changed"));
                }
                // The tree is lost, but the changes of members were verified. An earlier state must not undo them.
                if let Some(roster) =
                    roster.filter(|of| state.is_none() && of.handshakes == Handshakes::Verified)
                {
                    required_members = roster.members.iter().map(ClientId::to_bytes).collect();
                }
                (state.map(|(_, state)| state), true)
            }
            Self::Forkable(group) => {
                let at = state_id("head.state_id", &head.state_id).map_err(GatewayError::bad_wire)?;
                let (state, is_opaque) = group.copy.verified_state(at).await?;
                (state, is_opaque || delivery.access == Access::Everybody)
            }
        };
        Ok(GetGroupInfoResponse {
            accepts_any_state: accepts_unverified && state.is_none(),
            group_info: state.unwrap_or(newest),
            head: Some(head),
            required_members,
            self_removes: Vec::new(),
        })
    }
}

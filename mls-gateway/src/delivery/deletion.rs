//! A member deletes a group. Membership is established here, for one exact state; the cluster decides the rest (`group_log::deletion`).

use concordat_proto::{
    gateway::v1::{DeleteGroupRequest, DeleteGroupResponse},
    ordering::v1::{Command, DeleteGroup, command},
};
use group_log::{ClientId, GroupId, membership::Denial, roles::Right};

use super::{Delivery, Group, group_id};
use crate::{
    access::{Access, Freshness},
    cluster::Final,
    error::GatewayError,
};

impl Delivery {
    pub(crate) async fn delete_group(
        &self,
        author: ClientId,
        request: DeleteGroupRequest,
    ) -> Result<DeleteGroupResponse, GatewayError> {
        let id = group_id(&request.group_id)?;
        self.meter.submission(&author)?;
        match self.delete(&id, &author).await {
            Err(error) if !error.is_deleted() => return Err(error),
            // The same call again, after a lost answer, gets the same answer.
            _ => {}
        }
        // Other gateways learn it from the nodes that they follow the group on.
        self.rosters.forget(&id);
        if let Some(registry) = &self.demls {
            registry.deleted(&id).await?;
        }
        Ok(DeleteGroupResponse {})
    }

    async fn delete(&self, id: &GroupId, author: &ClientId) -> Result<(), GatewayError> {
        let group = self.open(id.clone(), author).await?;
        let shard = group.available(self).await?;
        let (head, _) = group.head(self, self.detour(shard).is_none()).await?;
        group.require_member(self, author, Freshness::Version((&head).into())).await?;
        // Being in a branch is not enough: the log may have removed it.
        if let (Access::MembersOnly, Group::Forkable(group)) = (self.access, &group)
            && !group.copy.was_member_at(author, head.seq).await?
        {
            return Err(Denial::Stranger.into());
        }
        group.require_right(self, author, Right::Close).await?;
        let _under_way = self.meter.group(id, 0)?;
        let delete =
            DeleteGroup { group_id: id.to_bytes(), client_id: author.to_bytes(), state_id: head.state_id };
        match self.bring(shard, &Command { command: Some(command::Command::DeleteGroup(delete)) }).await? {
            Final::GroupDeleted(_) => Ok(()),
            Final::Refused(refused) => Err(GatewayError::Refused(refused)),
            _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
        }
    }
}

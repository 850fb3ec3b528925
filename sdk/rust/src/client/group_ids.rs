//! The ids of new groups. An id that contains the tag of a shard places its group there, and creating the
//! group needs no other shard.

use bytes::Bytes;
use concordat_proto::{
    catalogue::{RANDOM_ID_BYTES, REGION_NAME_FORMAT, TAG_BYTES, is_region_name, tag_of},
    gateway::v1::NewGroupIdRequest,
};
use group_log::GroupId;
use tonic::Code;

use super::{Client, Retries};
use crate::{
    error::Error,
    limits::{NEW_ID_WAIT, NEW_ID_WAIT_OFFLINE},
    model::{CallError, ConnectionState},
    runtime::timeout,
};

type Tag = [u8; TAG_BYTES];

impl Client {
    /// Returns a random id that places a new group in a region, or with `None` in the gateway's region.
    /// [`create_group`](Client::create_group) does this by itself; call it if you need the id beforehand.
    ///
    /// With a region, it fails if the gateway is unreachable or does not know the region. Without one, it
    /// returns an id also while the client is offline.
    pub async fn new_group_id(&self, region: Option<&str>) -> Result<GroupId, Error> {
        let tag = match region {
            Some(region) => self.tag_in(region).await?,
            None => self.local_tag().await,
        };
        // The gateway chooses only the tag, so it cannot make the id collide with another group or a direct
        // conversation.
        let mut id = self.rng().bytes::<RANDOM_ID_BYTES>().to_vec();
        id.extend(tag.into_iter().flatten());
        Ok(GroupId::new(id)?)
    }

    /// The tag of a shard in the gateway's region, if it names one soon.
    pub(crate) async fn local_tag(&self) -> Option<Tag> {
        let is_offline = self.inbox().connection_state() == ConnectionState::Offline;
        let wait = if is_offline { NEW_ID_WAIT_OFFLINE } else { NEW_ID_WAIT };
        let answer = timeout(
            wait,
            self.context(Retries::Patient).transport().new_group_id(NewGroupIdRequest::default()),
        )
        .await;
        tag(&answer.ok()?.ok()?.group_id)
    }

    /// `None` in a cluster whose only region this is.
    async fn tag_in(&self, region: &str) -> Result<Option<Tag>, Error> {
        if !is_region_name(region) {
            return Err(Error::Invalid(format!(
                "{region:?} is not the name of a region: expected {REGION_NAME_FORMAT}"
            )));
        }
        let id = match self
            .context(Retries::Patient)
            .transport()
            .new_group_id(NewGroupIdRequest { region: region.into() })
            .await
        {
            Err(error) if error.code == Code::Unimplemented => {
                let message = "this gateway does not support regions; upgrade it, or name no region".into();
                return Err(CallError { message, ..error }.into());
            }
            answer => answer?.group_id,
        };
        match tag(&id) {
            None if id.len() != RANDOM_ID_BYTES => {
                Err(Error::Protocol(format!("a new group id of {} bytes", id.len())))
            }
            tag => Ok(tag),
        }
    }
}

fn tag(id: &Bytes) -> Option<Tag> {
    tag_of(id)?.try_into().ok()
}

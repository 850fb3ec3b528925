//! Reads what a push notification is about, into a store whose writes are lost.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{ListenRequest, Preview, ReadRecordsRequest, listen_response::Event},
    log::v1::{InboxCursor, MutedGroups, PendingWelcome},
    push::{self, MUTED_RECORD, PAYLOAD_FORMAT, TOPIC_BYTES},
};
use futures::TryStreamExt;
use group_log::GroupId;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use prost::Message;

use super::Context;
use crate::{error::Error, model::CallError, store::mutes};

const PAYLOAD_CHARS: usize = 60;
const NONCE_BYTES: usize = 12;
/// New groups that are looked into when the topic is not known.
const WELCOMES_MAX: usize = 8;

/// Whether the app would show no messages of a group, because it is an invitation.
type IsUnaccepted<'a> = &'a (dyn Fn(&GroupId) -> bool + Sync);

impl Context<'_> {
    /// The topic in a payload of APNs or FCM. It is empty if the payload is, or if the gateway did not know the group.
    pub(crate) fn open_push(&self, payload: &str) -> Result<Bytes, Error> {
        if payload.is_empty() {
            return Ok(Bytes::new());
        }
        let key = self.me().push_key()?;
        let open = || {
            let payload =
                URL_SAFE_NO_PAD.decode(Some(payload).filter(|of| of.len() == PAYLOAD_CHARS)?).ok()?;
            let (nonce, sealed) = payload.strip_prefix(&[PAYLOAD_FORMAT])?.split_at_checked(NONCE_BYTES)?;
            self.crypto().aead_decrypt(AeadType::Aes128Gcm, &key, sealed, nonce, &[PAYLOAD_FORMAT]).ok()
        };
        let wrong = "this push notification is not for this state; pass the value of its key `concordat`";
        let topic = open().ok_or_else(|| Error::Invalid(wrong.into()))?;
        Ok(if topic == [0; TOPIC_BYTES] { Bytes::new() } else { topic.into() })
    }

    /// Reads the group with this topic, or with an empty one all groups. Returns those that may have something to show.
    pub(crate) async fn preview(
        &self,
        topic: &Bytes,
        is_unaccepted: IsUnaccepted<'_>,
    ) -> Result<Vec<GroupId>, Error> {
        if topic.is_empty() {
            return self.preview_all(is_unaccepted).await;
        }
        let is_meant = |group: &[u8]| push::topic(group) == topic;
        let known = self.client.group_ids()?.into_iter().find(|group| is_meant(group.as_bytes()));
        if let Some(group) = known.as_ref().filter(|group| self.driver(group).follows()) {
            self.preview_one(group, is_unaccepted).await?;
            // Otherwise this device was removed, and may have been invited again.
            if self.driver(group).follows() {
                return Ok(Vec::from_iter(known));
            }
        }
        let group = match self.welcomes(None, is_meant).await?.pop() {
            Some(welcome) => self.join_in_memory(welcome).await?,
            None => known.ok_or_else(|| CallError::lost("the invitation has not reached this gateway"))?,
        };
        self.preview_one(&group, is_unaccepted).await.map(|()| vec![group])
    }

    /// An invitation is neither read nor acknowledged, or each message of a stranger would ring again.
    async fn preview_one(&self, group: &GroupId, is_unaccepted: IsUnaccepted<'_>) -> Result<(), Error> {
        if self.accepted(std::slice::from_ref(group), is_unaccepted).await.is_empty() {
            return Ok(());
        }
        self.transport().listen(request(Some(push::topic(group.as_bytes())))).await.map(drop)?;
        self.driver(group).preview().await
    }

    async fn preview_all(&self, is_unaccepted: IsUnaccepted<'_>) -> Result<Vec<GroupId>, Error> {
        let now_ms = self.timelines().service_now_ms();
        let muted =
            match self.transport().read_records(ReadRecordsRequest { key_prefix: MUTED_RECORD.into() }).await
            {
                Ok(read) => read
                    .records
                    .first()
                    .and_then(|of| MutedGroups::decode(&of.value[..]).ok())
                    .unwrap_or_default(),
                // It needs a quorum, and DeMLS groups do not.
                Err(_) => self.with_store(|store| mutes::current(store.db(), now_ms))?,
            };
        let is_heard = |group: &[u8]| !muted.mutes(&push::topic(group), now_ms);
        for welcome in self.welcomes(Some(Bytes::new()), is_heard).await? {
            // A stranger's unusable Welcome must not hide the messages of other groups.
            _ = self.join_in_memory(welcome).await;
        }
        let mut groups = self.client.group_ids()?;
        groups.retain(|group| is_heard(group.as_bytes()));
        let accepted = self.accepted(&groups, is_unaccepted).await;
        let current = self.current_groups(&accepted).await;
        let (mut has_read, mut failure) = (!current.is_empty(), None);
        for group in accepted.iter().filter(|group| !current.contains(group) && self.driver(group).follows())
        {
            match self.driver(group).preview().await {
                Ok(()) => has_read = true,
                Err(error) if error.is_storage() => return Err(error),
                Err(error @ Error::Call(_)) if error.may_succeed_later() => failure = Some(error),
                Err(error) => tracing::debug!(%error, "a group is skipped"),
            }
        }
        failure.filter(|_| !has_read).map_or(Ok(groups), Err)
    }

    /// Leaves out the invitations that the person has not accepted on any device.
    async fn accepted(&self, groups: &[GroupId], is_unaccepted: IsUnaccepted<'_>) -> Vec<GroupId> {
        let (mut waiting, accepted): (Vec<_>, Vec<_>) = groups.iter().cloned().partition(is_unaccepted);
        if !waiting.is_empty() {
            // If it fails, they are shown as invitations.
            _ = Box::pin(self.account().follow_answers(&waiting)).await;
            waiting.retain(|group| !is_unaccepted(group));
        }
        [accepted, waiting].concat()
    }

    /// The last of the wanted Welcomes. They stay in the inbox for the app.
    async fn welcomes(
        &self,
        acknowledged: Option<Bytes>,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<PendingWelcome>, Error> {
        let request = ListenRequest { welcomes: Some(InboxCursor::default()), ..request(acknowledged) };
        let (mut events, mut last) = (self.transport().listen(request).await?, Vec::<PendingWelcome>::new());
        while let Some(response) = events.try_next().await? {
            if let Some(Event::Welcome(welcome)) = response.event
                && is_wanted(&welcome.group_id)
            {
                last.retain(|earlier| earlier.group_id != welcome.group_id);
                last.push(welcome);
                last.drain(..last.len().saturating_sub(WELCOMES_MAX));
            }
        }
        Ok(last)
    }

    async fn join_in_memory(&self, welcome: PendingWelcome) -> Result<GroupId, Error> {
        let group = GroupId::new(welcome.group_id.clone())?;
        Box::pin(self.driver(&group).join_invited(welcome)).await?;
        Ok(group)
    }
}

fn request(acknowledged_topic: Option<Bytes>) -> ListenRequest {
    ListenRequest {
        preview: Some(Preview { acknowledged_topic }),
        until_caught_up: true,
        ..ListenRequest::default()
    }
}

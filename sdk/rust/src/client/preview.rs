//! Reads what a push notification is about, into a store whose writes are lost.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{ListenRequest, Preview, ReadRecordsRequest, listen_response::Event},
    log::v1::{InboxCursor, MutedGroups},
    push::{self, MUTED_RECORD, PAYLOAD_FORMAT, TOPIC_BYTES},
};
use futures::TryStreamExt;
use group_log::GroupId;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use prost::Message;

use super::Context;
use crate::{error::Error, model::CallError};

const PAYLOAD_CHARS: usize = 60;
const NONCE_BYTES: usize = 12;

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
    pub(crate) async fn preview(&self, topic: &Bytes) -> Result<Vec<GroupId>, Error> {
        if topic.is_empty() {
            return self.preview_all().await;
        }
        let is_meant = |group: &[u8]| push::topic(group) == topic;
        let mut group = self.client.group_ids()?.into_iter().find(|group| is_meant(group.as_bytes()));
        if let Some(driver) = group.as_ref().map(|group| self.driver(group)).filter(|driver| driver.follows())
        {
            self.transport().listen(acknowledgement(topic)).await.map(drop)?;
            driver.preview().await?;
            // Otherwise this device was removed, and may have been invited again.
            if driver.follows() {
                return Ok(Vec::from_iter(group));
            }
        }
        group = self.join_in_memory(topic, is_meant).await?.or(group);
        let group = group.ok_or_else(|| CallError::lost("the invitation has not reached this gateway"))?;
        self.driver(&group).preview().await?;
        Ok(vec![group])
    }

    async fn preview_all(&self) -> Result<Vec<GroupId>, Error> {
        let request = ReadRecordsRequest { key_prefix: MUTED_RECORD.into() };
        let record =
            self.transport().read_records(request).await?.records.into_iter().next().unwrap_or_default();
        let (muted, now_ms) =
            (MutedGroups::decode(record.value).unwrap_or_default(), self.timelines().service_now_ms());
        let is_heard = |group: &[u8]| !muted.mutes(&push::topic(group), now_ms);
        self.join_in_memory(&Bytes::new(), is_heard).await?;
        let mut groups = self.client.group_ids()?;
        groups.retain(|group| is_heard(group.as_bytes()));
        let current = self.current_groups(&groups).await;
        for group in groups.iter().filter(|group| !current.contains(group)) {
            self.driver(group).preview().await?;
        }
        Ok(groups)
    }

    /// Acknowledges a notification, and processes the last of the wanted Welcomes. It stays in the inbox for the app.
    async fn join_in_memory(
        &self,
        topic: &Bytes,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<GroupId>, Error> {
        let request = ListenRequest { welcomes: Some(InboxCursor::default()), ..acknowledgement(topic) };
        let (mut events, mut last) = (self.transport().listen(request).await?, None);
        while let Some(response) = events.try_next().await? {
            if let Some(Event::Welcome(welcome)) = response.event
                && is_wanted(&welcome.group_id)
            {
                last = Some(welcome);
            }
        }
        let Some(welcome) = last else { return Ok(None) };
        let group = GroupId::new(welcome.group_id.clone())?;
        match Box::pin(self.driver(&group).join_invited(welcome)).await {
            // A stranger's unusable Welcome must not hide the messages of other groups.
            Err(_) if topic.is_empty() => Ok(None),
            joined => joined.map(|_| Some(group)),
        }
    }
}

fn acknowledgement(topic: &Bytes) -> ListenRequest {
    let preview = Some(Preview { acknowledged_topic: Some(topic.clone()) });
    ListenRequest { preview, until_caught_up: true, ..ListenRequest::default() }
}

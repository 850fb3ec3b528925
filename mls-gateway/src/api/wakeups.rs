//! Where a client can be woken.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        ForgetWakeupRequest, ForgetWakeupResponse, ListWakeupsResponse, ListenRequest, RegisterWakeupRequest,
        RegisterWakeupResponse,
    },
    ordering::v1::{ForgetWakeup, RegisterWakeup, command},
    push::{Notification, TOPIC_BYTES, is_native},
};
use group_log::ClientId;
use service_kit::net::{Heard, PeerInfo};
use tonic::Extensions;

use super::Api;
use crate::{
    cluster::Final,
    error::GatewayError,
    limits::{DIRECTORY_SHARD, WAKEUP_AUTH_BYTES, WAKEUP_ENDPOINT_BYTES_MAX},
    waker::acknowledge,
    wakeups::{Told, is_endpoint, public_key},
};

impl Api {
    pub(super) async fn register_wakeup_of(
        &self,
        client: ClientId,
        request: RegisterWakeupRequest,
    ) -> Result<RegisterWakeupResponse, GatewayError> {
        self.meter.submission(&client)?;
        let subscription = request
            .subscription
            .ok_or_else(|| GatewayError::bad_field("subscription", "a push subscription", "nothing"))?;
        // The URL is a secret: refusals do not repeat it.
        let got = subscription.endpoint.len();
        if got > WAKEUP_ENDPOINT_BYTES_MAX || !is_endpoint(&subscription.endpoint) {
            let expected = format!(
                "an https URL, `apns:` with a token in hex, or `fcm:` with a token, of at most {WAKEUP_ENDPOINT_BYTES_MAX} bytes"
            );
            return Err(GatewayError::bad_field("subscription.endpoint", expected, format!("{got} bytes")));
        }
        if !is_native(&subscription.endpoint)
            && let Err(expected) = public_key(&subscription.public_key)
        {
            let got = format!("{} bytes", subscription.public_key.len());
            return Err(GatewayError::bad_field("subscription.public_key", expected.to_string(), got));
        }
        let got = subscription.auth_secret.len();
        if got != WAKEUP_AUTH_BYTES {
            let expected = format!("{WAKEUP_AUTH_BYTES} bytes");
            return Err(GatewayError::bad_field("subscription.auth_secret", expected, got));
        }
        if !self.wakeups.as_ref().is_some_and(|wakeups| wakeups.serves(&subscription.endpoint)) {
            return Err(GatewayError::PushServiceNotAllowed);
        }
        let register = RegisterWakeup { client_id: client.to_bytes(), subscription: Some(subscription) };
        let registered = self.change_wakeups(command::Command::RegisterWakeup(register)).await?;
        Ok(RegisterWakeupResponse { registered })
    }

    pub(super) async fn forget_wakeup_of(
        &self,
        client: ClientId,
        request: ForgetWakeupRequest,
    ) -> Result<ForgetWakeupResponse, GatewayError> {
        self.meter.submission(&client)?;
        let forget = ForgetWakeup { client_id: client.to_bytes(), endpoint: request.endpoint };
        let registered = self.change_wakeups(command::Command::ForgetWakeup(forget)).await?;
        Ok(ForgetWakeupResponse { registered })
    }

    async fn change_wakeups(&self, command: command::Command) -> Result<u32, GatewayError> {
        match self.directory.submit(command).await? {
            Final::WakeupsChanged(changed) => Ok(changed.registered),
            _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
        }
    }

    pub(super) async fn wakeups_of(&self, client: &ClientId) -> Result<ListWakeupsResponse, GatewayError> {
        self.check_mode(DIRECTORY_SHARD)?;
        let wakeups = self.cluster.reader.wakeups(client, true).await?;
        let vapid_public_key = self.wakeups.as_ref().map(|wakeups| wakeups.vapid_public_key.clone());
        Ok(ListWakeupsResponse { wakeups, vapid_public_key: vapid_public_key.unwrap_or_default() })
    }

    /// Stores the acknowledgement that a request may have.
    pub(super) async fn acknowledge_push(
        &self,
        client: &ClientId,
        request: &ListenRequest,
    ) -> Result<(), GatewayError> {
        let Some(topic) = request.preview.as_ref().and_then(|of| of.acknowledged_topic.as_ref()) else {
            return Ok(());
        };
        if ![0, TOPIC_BYTES].contains(&topic.len()) {
            let expected = format!("{TOPIC_BYTES} bytes or empty");
            return Err(GatewayError::bad_field("preview.acknowledged_topic", expected, topic.len()));
        }
        self.meter.submission(client)?;
        acknowledge(self, Notification { client: client.to_bytes(), topic: Bytes::copy_from_slice(topic) })
            .await;
        Ok(())
    }

    /// A client begins to fetch everything that there is for it. What it is told is to be noted with what is returned.
    pub(super) fn comes(&self, client: &ClientId, heard: Heard) -> Option<Told> {
        let wakeups = self.wakeups.as_ref()?;
        wakeups.came(client);
        Some(Told::new(wakeups.clone(), client.clone(), heard))
    }
}

/// When the caller of a request was heard last.
pub(super) fn heard(extensions: &Extensions) -> Heard {
    extensions.get::<PeerInfo>().map(|peer| peer.heard.clone()).unwrap_or_default()
}

//! Push subscriptions, which wake this client while it does not follow its groups.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{ForgetWakeupRequest, RegisterWakeupRequest},
    log::v1::PushSubscription,
};

use crate::{
    client::{Client, Retries},
    error::Error,
};

impl Client {
    /// Returns the VAPID public key for subscribing to a push service: 65 bytes, or empty if push
    /// notifications are not signed.
    pub async fn vapid_public_key(&self) -> Result<Bytes, Error> {
        Ok(self
            .context(Retries::Patient)
            .retry(|| self.context(Retries::Patient).transport().list_wakeups())
            .await?
            .vapid_public_key)
    }

    /// Registers a push subscription. The gateway sends a push notification when something arrives while this
    /// client is not listening.
    ///
    /// A registration expires after 90 days, so call this at every start. On a push notification, sync the
    /// groups ([`Client::sync`]) and check for invitations ([`Client::join_waiting`]).
    pub async fn register_wakeup(&self, subscription: PushSubscription) -> Result<(), Error> {
        let request = RegisterWakeupRequest { subscription: Some(subscription) };
        self.context(Retries::Patient)
            .retry(|| self.context(Retries::Patient).transport().register_wakeup(request.clone()))
            .await?;
        Ok(())
    }

    /// Removes the push subscription for `endpoint`, or all subscriptions if `endpoint` is empty.
    pub async fn forget_wakeup(&self, endpoint: &str) -> Result<(), Error> {
        let request = ForgetWakeupRequest { endpoint: endpoint.to_owned() };
        self.context(Retries::Patient)
            .retry(|| self.context(Retries::Patient).transport().forget_wakeup(request.clone()))
            .await?;
        Ok(())
    }
}

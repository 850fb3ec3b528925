//! Where this client can be woken while it does not follow its groups.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{ForgetWakeupRequest, RegisterWakeupRequest},
    log::v1::PushSubscription,
};

use super::Client;
use crate::error::Error;

impl Client {
    /// The key with which to subscribe to a push service, if its messages are to be signed: 65 bytes, or none.
    pub async fn vapid_public_key(&self) -> Result<Bytes, Error> {
        Ok(self.retry(|| self.transport().list_wakeups()).await?.vapid_public_key)
    }

    /// Has the gateway post to a push service when something arrives while this client does not listen. To be done at every start, because it
    /// is forgotten after 90 days. Whoever is woken follows its groups ([`Client::sync`]) and looks for invitations
    /// ([`Client::join_waiting`]).
    pub async fn register_wakeup(&self, subscription: PushSubscription) -> Result<(), Error> {
        let request = RegisterWakeupRequest { subscription: Some(subscription) };
        self.retry(|| self.transport().register_wakeup(request.clone())).await?;
        Ok(())
    }

    /// Ends that for one place, or for all if `endpoint` is empty.
    pub async fn forget_wakeup(&self, endpoint: &str) -> Result<(), Error> {
        let request = ForgetWakeupRequest { endpoint: endpoint.to_owned() };
        self.retry(|| self.transport().forget_wakeup(request.clone())).await?;
        Ok(())
    }
}

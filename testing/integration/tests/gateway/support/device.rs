//! A device of a person, as it calls a gateway.

use bytes::Bytes;
use concordat_proto::gateway::v1::{self as pb, gateway_client::GatewayClient, people_client::PeopleClient};
use group_log::person::split;
use mls_gateway::{identity::DEVICE_KEY, server::Gateway};
use tonic::{
    Code, Request, Status, Streaming,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

use super::{channel, credentials::bearer, member::Member, soon, until};

pub const GROUP: Bytes = Bytes::from_static(b"group");

/// What a device shows with each call.
#[derive(Clone)]
pub struct Device {
    pub id: &'static str,
    pub token: AsciiMetadataValue,
    pub secret: String,
}

impl Interceptor for Device {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert("authorization", self.token.clone());
        if let (_, Some(name)) = split(self.id.as_bytes()) {
            request.metadata_mut().insert(DEVICE_KEY, format!("{name}:{}", self.secret).parse().unwrap());
        }
        Ok(request)
    }
}

impl Device {
    /// Its person signs in now.
    pub fn new(id: &'static str) -> Self {
        let person = str::from_utf8(split(id.as_bytes()).0).unwrap();
        Self { id, token: bearer(person), secret: format!("{id:x>64}") }
    }

    pub fn calls(&self, gateway: &Gateway) -> GatewayClient<InterceptedService<Channel, Self>> {
        GatewayClient::with_interceptor(channel(gateway), self.clone())
    }

    pub fn people(&self, gateway: &Gateway) -> PeopleClient<InterceptedService<Channel, Self>> {
        PeopleClient::with_interceptor(channel(gateway), self.clone())
    }

    pub async fn upload(&self, gateway: &Gateway, key_packages: Vec<Bytes>) -> Result<(), Status> {
        let request = pb::UploadKeyPackagesRequest { key_packages, replace: false };
        once_known(async || self.calls(gateway).upload_key_packages(request.clone()).await).await.map(drop)
    }

    /// Publishes a KeyPackage of last resort, which lists it among its person's devices.
    pub async fn register(&self, gateway: &Gateway) -> Member {
        let member = Member::new(self.id);
        self.upload(gateway, vec![member.key_package(true)]).await.unwrap();
        member
    }

    pub async fn listed(&self, gateway: &Gateway) -> Result<Vec<Bytes>, Status> {
        let account = self.people(gateway).get_account(pb::GetAccountRequest {}).await?.into_inner();
        Ok(account.devices.into_iter().map(|device| device.client_id).collect())
    }

    pub async fn claim(&self, gateway: &Gateway, owner: &'static str) -> Result<Bytes, Status> {
        let request = pb::ClaimKeyPackageRequest { client_id: owner.into(), claim_id: Bytes::new() };
        let claimed = self.calls(gateway).claim_key_package(request).await?.into_inner();
        Ok(claimed.key_package.unwrap().key_package)
    }

    pub async fn revoke(&self, gateway: &Gateway, other: &Device) {
        let request = pb::RevokeDeviceRequest { client_id: other.id.into() };
        self.people(gateway).revoke_device(request).await.unwrap();
    }

    pub async fn block(&self, gateway: &Gateway, person: &'static str, is_blocked: bool) {
        let request = pb::SetBlockedRequest { person: person.into(), is_blocked };
        self.people(gateway).set_blocked(request).await.unwrap();
    }

    pub async fn watch(&self, gateway: &Gateway) -> Streaming<pb::WatchInboxResponse> {
        self.people(gateway).watch_inbox(pb::WatchInboxRequest::default()).await.unwrap().into_inner()
    }

    /// A subscription that has delivered everything so far.
    pub async fn follow(&self, gateway: &Gateway) -> Streaming<pb::SubscribeResponse> {
        let request = pb::SubscribeRequest { group_id: GROUP, ..Default::default() };
        let mut events = self.calls(gateway).subscribe(request).await.unwrap().into_inner();
        loop {
            let event = soon("an event", events.message()).await.unwrap().unwrap().event;
            if let Some(pb::subscribe_response::Event::CaughtUp(_)) = event {
                return events;
            }
        }
    }
}

/// Nodes that have just met do not know yet what the others know.
pub async fn once_known<T>(call: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    let mut answer = None;
    until(
        "the newer rules",
        async || !matches!(answer.insert(call().await), Err(status) if status.code() == Code::Unimplemented),
    )
    .await;
    answer.unwrap()
}

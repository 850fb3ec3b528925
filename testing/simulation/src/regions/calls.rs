//! Calls to a gateway in anybody's name, and real clients.

use std::{sync::Arc, time::Duration};

use anyhow::bail;
use concordat_proto::{gateway::v1::gateway_client::GatewayClient, log::v1::Reason};
use mls_client::{
    CallError, Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Security,
    Store,
};
use service_kit::channel::Channel;
use testbed::cluster::Dialer;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

use super::SETTLED_WITHIN;
use crate::world::World;

/// Longer than a gateway waits for the cluster. A connection to a host without power says nothing.
const ANSWERED_WITHIN: Duration = Duration::from_secs(12);
/// Between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(300);

/// A connection to one gateway. Clones share it.
#[derive(Clone)]
pub(super) struct Gateway {
    pub address: String,
    dialer: Dialer,
    channel: Channel,
}

impl Gateway {
    pub(super) fn new(world: &World, number: u64) -> Self {
        let (address, dialer) = (world.gateway_address(number), world.ground().caller);
        Self { channel: dialer.channel(&address), address, dialer }
    }

    /// Makes one call in the name of `caller`.
    pub(super) async fn call<M, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        caller: &str,
        message: M,
        method: impl FnOnce(GatewayClient<Channel>, Request<M>) -> F,
    ) -> Result<T, CallError> {
        let request = self.dialer.request(caller.as_bytes(), message);
        match timeout(ANSWERED_WITHIN, method(GatewayClient::new(self.channel.clone()), request)).await {
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(CallError::lost("no answer in time")),
        }
    }

    pub(super) fn transport(&self, client: &ClientId) -> anyhow::Result<GrpcTransport> {
        let (network, url) = (self.dialer.network().clone(), format!("http://{}", self.address));
        Ok(GrpcTransport::over(network, &url, client, &Security::default())?)
    }

    /// A real client with new keys, which keeps so many one-time KeyPackages.
    pub(super) fn client(&self, name: &str, one_time_key_packages: u32) -> anyhow::Result<Client> {
        let (id, mut store) = (ClientId::new(name.to_owned())?, Store::in_memory()?);
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
        let options = Options { one_time_key_packages, ..Options::default() };
        // The simulated machine draws these bytes from the seed.
        Ok(Client::new(store, Arc::new(self.transport(&id)?), options, Randomness::from_os())?)
    }
}

/// `call!(gateway, caller, method, message)` makes one call.
macro_rules! call {
    ($gateway:expr, $caller:expr, $method:ident, $message:expr) => {
        $gateway.call($caller, $message, |mut wire, request| async move { wire.$method(request).await })
    };
}
pub(super) use call;

/// Repeats a call until its answer is final.
pub(super) async fn settled<T, F: Future<Output = Result<T, CallError>>>(
    what: &str,
    call: impl Fn() -> F,
) -> anyhow::Result<Result<T, CallError>> {
    let begun = Instant::now();
    loop {
        match call().await {
            Err(error) if error.is_temporary() && begun.elapsed() < SETTLED_WITHIN => sleep(PAUSE).await,
            Err(error) if error.is_temporary() => bail!("{what} gets no final answer: {error}"),
            answer => return Ok(answer),
        }
    }
}

/// Repeats a call until it succeeds. A final refusal is a failure.
pub(super) async fn granted<T, F: Future<Output = Result<T, CallError>>>(
    what: &str,
    call: impl Fn() -> F,
) -> anyhow::Result<T> {
    settled(what, call).await?.or_else(|error| bail!("{what} is refused: {error}"))
}

pub(super) fn is_refused<T>(answer: &Result<T, CallError>, reason: Reason) -> bool {
    answer.as_ref().is_err_and(|error| error.reason == Some(reason))
}

/// Fails unless `work` is done by `deadline`.
pub(super) async fn by<T>(
    deadline: Instant,
    what: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    match tokio::time::timeout_at(deadline, work).await {
        Ok(done) => anyhow::Context::context(done, what.to_owned()),
        Err(_) => bail!("{what} takes too long"),
    }
}

//! `concordat.ordering.v1.Probe`.

use concordat_proto::ordering::v1::{EchoRequest, EchoResponse, probe_server::Probe};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Answers until `stop`.
pub(crate) struct ProbeApi {
    pub(crate) stop: CancellationToken,
}

#[tonic::async_trait]
impl Probe for ProbeApi {
    type EchoStream = BoxStream<'static, Result<EchoResponse, Status>>;

    async fn echo(
        &self,
        request: Request<Streaming<EchoRequest>>,
    ) -> Result<Response<Self::EchoStream>, Status> {
        let answers = request.into_inner().map_ok(|_| EchoResponse {});
        Ok(Response::new(answers.take_until(self.stop.clone().cancelled_owned()).boxed()))
    }
}

//! Through a gateway: the public API's stream of submissions, with MLS messages as clients send them.

use std::sync::Arc;

use anyhow::{Context, bail};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, SubmitRequest, SubmitStreamRequest, SubmitStreamResponse,
        gateway_client::GatewayClient, submit_response, submit_stream_response::Result as Answer,
    },
    log::v1::GroupKind,
};
use testbed::{
    mls_bytes::{ContentType, group_info, private_message},
    raw::name_client,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming, transport::Channel};

use super::{Append, waiting::Waiting};
use crate::limits::STREAM_QUEUE;

/// A connection to a gateway with one stream of submissions. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Submissions(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: GatewayClient<Channel>,
    requests: mpsc::Sender<SubmitStreamRequest>,
    waiting: Arc<Waiting<Answer>>,
}

impl Submissions {
    /// Connects to `address` (host:port).
    pub(crate) async fn open(address: &str) -> anyhow::Result<Self> {
        let client = GatewayClient::connect(format!("http://{address}")).await;
        let mut client = client.with_context(|| format!("connecting to {address}"))?;
        let (requests, queue) = mpsc::channel(STREAM_QUEUE);
        let answers = client.submit_stream(named(ReceiverStream::new(queue))).await;
        let answers = answers.with_context(|| format!("submitting to {address}"))?;
        let waiting = Arc::new(Waiting::new());
        tokio::spawn(tell(answers.into_inner(), waiting.clone()));
        Ok(Self(Arc::new(Inner { client, requests, waiting })))
    }

    async fn submit(&self, request: SubmitRequest) -> anyhow::Result<Answer> {
        let (id, answered) = self.0.waiting.begin()?;
        let room = self.0.requests.reserve().await.context("the stream has ended")?;
        room.send(SubmitStreamRequest { id, request: Some(request) });
        answered.await.context("the stream ended before the answer")
    }
}

/// Names this client, as every call must.
pub(crate) fn named<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    name_client(request.metadata_mut(), b"bench");
    request
}

async fn tell(mut answers: Streaming<SubmitStreamResponse>, waiting: Arc<Waiting<Answer>>) {
    while let Ok(Some(response)) = answers.message().await {
        waiting.answer(response.id, response.result);
    }
    waiting.end();
}

/// A client of one group.
pub(crate) struct GatewaySlot {
    submissions: Submissions,
    group: String,
    epoch: u64,
}

impl GatewaySlot {
    pub(crate) async fn create(submissions: Submissions, group: String) -> anyhow::Result<Self> {
        let request = CreateGroupRequest {
            group_info: group_info(group.as_bytes(), 0),
            kind: GroupKind::Mls.into(),
            policy: None,
        };
        let created = submissions.0.client.clone().create_group(named(request)).await?.into_inner();
        let epoch = created.accepted.context("a group was created without an answer")?.epoch;
        Ok(Self { submissions, group, epoch })
    }

    /// One attempt to commit. The message is the payload and its framing, some 70 bytes.
    pub(crate) async fn append(&mut self, payload: &Bytes) -> anyhow::Result<Append> {
        let message = private_message(self.group.as_bytes(), self.epoch, ContentType::Commit, payload);
        let request = SubmitRequest { message, ..SubmitRequest::default() };
        let response = match self.submissions.submit(request).await? {
            Answer::Response(response) => response,
            Answer::Error(status) => bail!("the gateway refused: {}", String::from_utf8_lossy(&status)),
        };
        match response.outcome {
            Some(submit_response::Outcome::Accepted(accepted)) => {
                self.epoch = accepted.epoch;
                Ok(Append::Done)
            }
            other => bail!("a correct commit was answered with {other:?}"),
        }
    }

    /// Sends an application message of this epoch, as members do without waiting for one another.
    pub(crate) async fn send(&self, payload: &[u8]) -> anyhow::Result<()> {
        let message = private_message(self.group.as_bytes(), self.epoch, ContentType::Application, payload);
        match self.submissions.submit(SubmitRequest { message, ..SubmitRequest::default() }).await? {
            Answer::Response(_) => Ok(()),
            Answer::Error(status) => bail!("the gateway refused: {}", String::from_utf8_lossy(&status)),
        }
    }

    /// The group's id.
    pub(crate) fn group(&self) -> &str {
        &self.group
    }
}

//! Through a gateway: the public API's stream of submissions, and bare commits over it.

use std::sync::Arc;

use anyhow::{Context, bail};
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, SubmitRequest, SubmitResponse, SubmitStreamRequest, SubmitStreamResponse,
        gateway_client::GatewayClient, submit_response, submit_stream_response::Result as Answer,
    },
    log::v1::GroupKind,
};
use service_kit::channel::Channel;
use testbed::mls_bytes::{ContentType, group_info, private_message};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Extensions, Request, Streaming, metadata::MetadataMap};

use super::{Append, waiting::Waiting};
use crate::limits::STREAM_QUEUE;

/// A connection to a gateway with one stream of submissions. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Submissions(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: GatewayClient<Channel>,
    /// Names the client.
    caller: MetadataMap,
    requests: mpsc::Sender<SubmitStreamRequest>,
    waiting: Arc<Waiting<Answer>>,
}

impl Submissions {
    /// Opens the stream in the name of `caller`.
    pub(crate) async fn open(channel: Channel, caller: MetadataMap) -> anyhow::Result<Self> {
        let mut client = GatewayClient::new(channel);
        let (requests, queue) = mpsc::channel(STREAM_QUEUE);
        let request = Request::from_parts(caller.clone(), Extensions::default(), ReceiverStream::new(queue));
        let answers = client.submit_stream(request).await.context("opening a stream of submissions")?;
        let waiting = Arc::new(Waiting::new());
        tokio::spawn(tell(answers.into_inner(), waiting.clone()));
        Ok(Self(Arc::new(Inner { client, caller, requests, waiting })))
    }

    /// Submits, and waits for the answer.
    pub(crate) async fn submit(&self, request: SubmitRequest) -> anyhow::Result<SubmitResponse> {
        let (id, answered) = self.0.waiting.begin()?;
        let room = self.0.requests.reserve().await.context("the stream has ended")?;
        room.send(SubmitStreamRequest { id, request: Some(request) });
        match answered.await.context("the stream ended before the answer")? {
            Answer::Response(response) => Ok(response),
            Answer::Error(status) => bail!("the gateway refused: {}", String::from_utf8_lossy(&status)),
        }
    }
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
            ..Default::default()
        };
        let request = Request::from_parts(submissions.0.caller.clone(), Extensions::default(), request);
        let created = submissions.0.client.clone().create_group(request).await?.into_inner();
        let epoch = created.accepted.context("a group was created without an answer")?.epoch;
        Ok(Self { submissions, group, epoch })
    }

    /// One attempt to commit. The message is the payload and its framing, some 70 bytes.
    pub(crate) async fn append(&mut self, payload: &Bytes) -> anyhow::Result<Append> {
        let message = private_message(self.group.as_bytes(), self.epoch, ContentType::Commit, payload);
        let request = SubmitRequest { message, ..SubmitRequest::default() };
        match self.submissions.submit(request).await?.outcome {
            Some(submit_response::Outcome::Accepted(accepted)) => {
                self.epoch = accepted.epoch;
                Ok(Append::Done)
            }
            other => bail!("a correct commit was answered with {other:?}"),
        }
    }
}

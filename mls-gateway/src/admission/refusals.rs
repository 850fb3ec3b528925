//! Answers to the submissions of a `SubmitStream` that were not admitted. The handler never sees those, so their answers are put between
//! its own.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{BufMut, Bytes};
use concordat_proto::gateway::v1::{SubmitStreamResponse, submit_stream_response};
use futures::FutureExt;
use http::Response;
use http_body::Frame;
use prost::Message;
use service_kit::status::encode;
use tokio::sync::mpsc;
use tonic::{Status, body::Body};

use super::messages::PREFIX_BYTES;
use crate::error::GatewayError;

/// Where refusals are put.
pub(super) struct Refuse(mpsc::Sender<Bytes>);

/// Room for one answer: a client that takes none is not read from.
pub(super) fn channel() -> (Refuse, mpsc::Receiver<Bytes>) {
    let (sender, receiver) = mpsc::channel(1);
    (Refuse(sender), receiver)
}

impl Refuse {
    pub(super) async fn answer(&self, id: u64, error: GatewayError) {
        let result = Some(submit_stream_response::Result::Error(encode(&error.into())));
        let answer = SubmitStreamResponse { id, result }.encode_to_vec();
        let mut frame = Vec::with_capacity(PREFIX_BYTES + answer.len());
        frame.put_u8(0);
        frame.put_u32(answer.len() as u32);
        frame.extend(answer);
        // Fails only when the call has ended.
        let _ = self.0.send(frame.into()).await;
    }
}

/// The response of a handler, with the refusals in its body if there can be any.
pub(crate) struct Answering<F> {
    response: F,
    refused: Option<mpsc::Receiver<Bytes>>,
}

impl<F> Answering<F> {
    pub(super) fn new(response: F, refused: Option<mpsc::Receiver<Bytes>>) -> Self {
        Self { response, refused }
    }
}

impl<F: Future<Output = Result<Response<Body>, E>> + Unpin, E> Future for Answering<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let response = ready!(self.response.poll_unpin(context))?;
        Poll::Ready(Ok(match self.refused.take() {
            // A call that was refused as a whole has no body.
            Some(refused) if !http_body::Body::is_end_stream(response.body()) => {
                response.map(|answers| Body::new(Merged { answers, refused, trailers: None }))
            }
            _ => response,
        }))
    }
}

/// Each frame of `answers` holds whole messages, so a refusal may follow any of them.
struct Merged {
    answers: Body,
    refused: mpsc::Receiver<Bytes>,
    /// They wait for the last refusal.
    trailers: Option<Frame<Bytes>>,
}

impl http_body::Body for Merged {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(trailers) = self.trailers.take() {
            return Poll::Ready(Some(Ok(trailers)));
        }
        if let Poll::Ready(Some(refusal)) = self.refused.poll_recv(context) {
            return Poll::Ready(Some(Ok(Frame::data(refusal))));
        }
        let next = ready!(Pin::new(&mut self.answers).poll_frame(context));
        if next.as_ref().is_some_and(|frame| frame.as_ref().is_ok_and(Frame::is_trailers))
            && let Ok(refusal) = self.refused.try_recv()
        {
            self.trailers = next.and_then(Result::ok);
            return Poll::Ready(Some(Ok(Frame::data(refusal))));
        }
        Poll::Ready(next)
    }
}

//! Submissions, one by one and in a stream.

use std::{
    sync::Arc,
    task::{Poll, ready},
};

use concordat_proto::gateway::v1::{SubmitStreamRequest, SubmitStreamResponse, submit_stream_response};
use foldhash::HashMap;
use futures::{
    FutureExt, StreamExt,
    stream::{self, FuturesUnordered},
};
use group_log::{ClientId, GroupId};
use service_kit::status::encode;
use tokio::{sync::oneshot, task::coop};
use tonic::Streaming;

use super::{Answers, Api};
use crate::{
    delivery::{Queued, Submission},
    error::GatewayError,
    limits::STREAM_IN_FLIGHT_MAX,
};

impl Api {
    /// Every submission of a stream on its own, except that those for one group are handed to the cluster in the order they came in.
    /// The work is done by whoever takes the answers, so a client that takes none is not read from.
    pub(super) fn submit_many(
        &self,
        author: ClientId,
        mut requests: Streaming<SubmitStreamRequest>,
    ) -> Answers<SubmitStreamResponse> {
        let api = self.clone();
        // The gateway's end waits among the submissions. Without it the set would yield whenever it has polled a lone one.
        let mut under_way = FuturesUnordered::from_iter([self.drain.begun().map(|()| None).right_future()]);
        let (mut queue, mut in_flight, mut input) = (StreamQueue::default(), 0, Input::Open);
        Box::pin(stream::poll_fn(move |context| {
            loop {
                // What was read is passed on while it is in the processor's cache.
                while let Poll::Ready(Some(done)) = under_way.poll_next_unpin(context) {
                    if let Some(answer) = done {
                        in_flight -= 1;
                        return Poll::Ready(Some(Ok(answer)));
                    } else if input == Input::Open {
                        input = Input::Stopped;
                    }
                }
                match input {
                    Input::Open if in_flight < STREAM_IN_FLIGHT_MAX => {}
                    _ if in_flight > 0 => return Poll::Pending,
                    Input::Stopped => {
                        input = Input::Ended;
                        return Poll::Ready(Some(Err(GatewayError::Stopping.into())));
                    }
                    _ => return Poll::Ready(None),
                }
                // A flood that is refused at once never waits for anything, and would keep the thread.
                let budget = ready!(coop::poll_proceed(context));
                match ready!(requests.poll_next_unpin(context)) {
                    Some(Ok(request)) => {
                        under_way.push(api.answer(&author, request, &mut queue).map(Some).left_future());
                        in_flight += 1;
                    }
                    Some(Err(status)) => {
                        (input, in_flight) = (Input::Ended, 0);
                        under_way.clear();
                        return Poll::Ready(Some(Err(status)));
                    }
                    None => input = Input::Ended,
                }
                budget.made_progress();
            }
        }))
    }

    /// One submission of a stream, which takes its place in the queue now.
    fn answer(
        &self,
        author: &ClientId,
        SubmitStreamRequest { id, request }: SubmitStreamRequest,
        queue: &mut StreamQueue,
    ) -> impl Future<Output = SubmitStreamResponse> + use<> {
        let parsed = Submission::parse(author.clone(), request.unwrap_or_default()).map_err(Box::new);
        let queued = parsed.as_ref().ok().map(|parsed| queue.take(&parsed.message.group_id));
        let delivery = Arc::clone(&self.delivery);
        async move {
            let result = match parsed {
                Ok(parsed) => delivery.submit(parsed, queued).await,
                Err(error) => Err(*error),
            };
            let result = match result {
                Ok(response) => submit_stream_response::Result::Response(response),
                Err(error) => submit_stream_response::Result::Error(encode(&error.into())),
            };
            SubmitStreamResponse { id, result: Some(result) }
        }
    }
}

/// Whether a stream of submissions is read on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    Open,
    Ended,
    /// What is under way is still answered; what the client sends from now on is for another gateway.
    Stopped,
}

/// Keeps the submissions of one stream for one group in order.
#[derive(Default)]
struct StreamQueue {
    last: HashMap<GroupId, oneshot::Receiver<()>>,
}

impl StreamQueue {
    fn take(&mut self, group_id: &GroupId) -> Queued {
        if self.last.len() > 2 * STREAM_IN_FLIGHT_MAX {
            // Those whose predecessor is through need not wait for it.
            self.last
                .retain(|_, before| matches!(before.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        }
        let (done, through) = oneshot::channel();
        Queued::new(self.last.insert(group_id.clone(), through), done)
    }
}

//! Calls to the gateway, which the host makes.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    Stream, StreamExt,
    channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded},
    stream::BoxStream,
};
use mls_client::transport::Host;
use tonic::Status;

use crate::{
    output,
    protocol::{CallFailure, Output},
};

type Answer = Result<Bytes, Status>;

#[derive(Default)]
struct Calls {
    last: u32,
    /// The host bounds these queues: it waits for [`Output::Consumed`].
    open: HashMap<u32, UnboundedSender<Answer>>,
    consumed: BTreeMap<u32, u32>,
}

thread_local! {
    static CALLS: RefCell<Calls> = RefCell::default();
}

pub(crate) struct ThroughHost;

impl Host for ThroughHost {
    fn call(
        &self,
        path: &str,
        message: Bytes,
        timeout: Option<Duration>,
        device: Option<&str>,
    ) -> BoxStream<'static, Answer> {
        let (sender, answers) = unbounded();
        let call = CALLS.with_borrow_mut(|calls| {
            calls.last = calls.last.wrapping_add(1);
            calls.open.insert(calls.last, sender);
            calls.last
        });
        let timeout_ms = timeout.map(|timeout| timeout.as_millis() as f64);
        output(Output::Call { call, path: path.into(), message, timeout_ms, device: device.map(Into::into) });
        Answers { call, answers }.boxed()
    }
}

pub(crate) fn answer(call: u32, answer: Answer) {
    // The call may have been given up meanwhile.
    CALLS.with_borrow(|calls| calls.open.get(&call).map(|sender| sender.unbounded_send(answer)));
}

pub(crate) fn end(call: u32, failure: Option<CallFailure>) {
    if let Some(failure) = failure {
        answer(call, Err(failure.into()));
    }
    CALLS.with_borrow_mut(|calls| calls.open.remove(&call));
}

/// What was read of open calls since this was last asked.
pub(crate) fn consumed() -> Vec<Output> {
    CALLS.with_borrow_mut(|calls| {
        let open =
            std::mem::take(&mut calls.consumed).into_iter().filter(|(call, _)| calls.open.contains_key(call));
        open.map(|(call, messages)| Output::Consumed { call, messages }).collect()
    })
}

struct Answers {
    call: u32,
    answers: UnboundedReceiver<Answer>,
}

impl Stream for Answers {
    type Item = Answer;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let next = self.answers.poll_next_unpin(context);
        if matches!(next, Poll::Ready(Some(Ok(_)))) {
            CALLS.with_borrow_mut(|calls| *calls.consumed.entry(self.call).or_default() += 1);
        }
        next
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        if CALLS.with_borrow_mut(|calls| calls.open.remove(&self.call)).is_some() {
            output(Output::Cancel { call: self.call });
        }
    }
}

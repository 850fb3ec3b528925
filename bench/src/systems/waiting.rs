//! Those who wait for an answer on a stream, by the id of their request.

use anyhow::Context;
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Requests of one stream that are not answered yet. As many as the stream has clients.
#[derive(Debug)]
pub(super) struct Waiting<T>(Mutex<Option<Open<T>>>);

#[derive(Debug)]
struct Open<T> {
    last_id: u64,
    answers: HashMap<u64, oneshot::Sender<T>>,
}

impl<T> Waiting<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Some(Open { last_id: 0, answers: HashMap::default() })))
    }

    /// The id for a new request, and where its answer will come.
    pub(super) fn begin(&self) -> anyhow::Result<(u64, oneshot::Receiver<T>)> {
        let (answer, answered) = oneshot::channel();
        let mut open = self.0.lock();
        let open = open.as_mut().context("the stream has ended")?;
        open.last_id += 1;
        open.answers.insert(open.last_id, answer);
        Ok((open.last_id, answered))
    }

    /// Without an answer the request fails.
    pub(super) fn answer(&self, id: u64, answer: Option<T>) {
        let waiting = self.0.lock().as_mut().and_then(|open| open.answers.remove(&id));
        if let (Some(waiting), Some(answer)) = (waiting, answer) {
            // Whoever gave up need not be told.
            let _ = waiting.send(answer);
        }
    }

    /// The stream has ended: all requests fail, now and later.
    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }
}

//! How far the nodes are from this gateway. Between sites, entries are where their readers are one way after the commit if they come from the
//! nearest node, and up to a round trip later if they come from another.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::ordering::v1::{EchoRequest, EchoResponse, LocateRequest, probe_client::ProbeClient};
use service_kit::channel::Channel;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::pool::NodeClient;
use crate::limits::{
    CONNECT_TIMEOUT, DISTANCE_FIRST, DISTANCE_INTERVAL, DISTANCE_PAUSE, NEARER_BY, RECONNECT_PAUSE,
};

/// The shortest round trip to a node that was measured.
pub(crate) struct Distance {
    micros: AtomicU64,
    /// The last question got no answer in time.
    is_unanswered: AtomicBool,
}

impl Default for Distance {
    /// Unknown.
    fn default() -> Self {
        Self { micros: u64::MAX.into(), is_unanswered: false.into() }
    }
}

impl Distance {
    fn note(&self, took: Duration) {
        self.micros.fetch_min(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn micros(&self) -> u64 {
        self.micros.load(Ordering::Relaxed)
    }

    /// Whether nothing gets to the node, whatever comes from it. HTTP/2 does not notice that: it pings only when nothing comes.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Ordering::Relaxed)
    }

    /// A call to the node was answered in time, or was not.
    pub(crate) fn asked(&self, is_answered: bool) {
        self.is_unanswered.store(!is_answered, Ordering::Relaxed);
    }

    /// For sorting: nodes within the same millisecond are equally near, and those of which nothing is known are farthest.
    pub(crate) fn rank(&self) -> u64 {
        self.micros() / 1000
    }

    /// So much nearer than `other` that it is worth a change.
    pub(crate) fn is_well_below(&self, other: &Self) -> bool {
        let by = u64::try_from(NEARER_BY.as_micros()).unwrap_or(u64::MAX);
        other.micros().checked_sub(self.micros()).is_some_and(|nearer| nearer >= by)
    }
}

/// Sends questions to one node over a stream, where each costs a quarter of the bytes of a call.
pub(super) struct Prober {
    probe: ProbeClient<Channel>,
    ordering: NodeClient,
    open: Option<(mpsc::Sender<EchoRequest>, Streaming<EchoResponse>)>,
    /// The node is too old for the stream. It is tried again after a failure, which an upgrade causes.
    needs_calls: bool,
}

impl Prober {
    pub(super) fn new(channel: Channel, ordering: NodeClient) -> Self {
        Self { probe: ProbeClient::new(channel), ordering, open: None, needs_calls: false }
    }

    async fn ask(&mut self) -> Result<(), Status> {
        if self.needs_calls {
            // Whatever the answer is: the question costs the node a look into an index.
            let request = LocateRequest { group_id: Bytes::from_static(&[0]), ..Default::default() };
            return self.ordering.locate(request).await.map(drop).inspect_err(|_| self.needs_calls = false);
        }
        let answer = self.echo().await;
        self.needs_calls = answer.as_ref().is_err_and(|status| status.code() == Code::Unimplemented);
        answer
    }

    async fn echo(&mut self) -> Result<(), Status> {
        let ended = || Status::unavailable("the node has ended the stream");
        // Taken out, so that a timeout drops the stream, and its late answer is not taken for the next one.
        let (questions, mut answers) = match self.open.take() {
            Some((questions, answers)) => {
                questions.try_send(EchoRequest {}).map_err(|_| ended())?;
                (questions, answers)
            }
            None => {
                let (questions, stream) = mpsc::channel(1);
                questions.try_send(EchoRequest {}).map_err(|_| ended())?;
                (questions, self.probe.echo(ReceiverStream::new(stream)).await?.into_inner())
            }
        };
        answers.message().await?.ok_or_else(ended)?;
        self.open = Some((questions, answers));
        Ok(())
    }
}

/// Measures for as long as it runs: a few times soon, then now and then, for the first may have been held up.
pub(super) async fn measure(distance: Arc<Distance>, mut prober: Prober) {
    let mut answers = 0_u32;
    loop {
        let begun = Instant::now();
        let answered = timeout(CONNECT_TIMEOUT, prober.ask()).await;
        distance.asked(answered.is_ok());
        let pause = match answered {
            Ok(Ok(())) => {
                // The first one waits for the connection.
                if answers > 0 {
                    distance.note(begun.elapsed());
                }
                answers = answers.saturating_add(1);
                if answers <= DISTANCE_FIRST { DISTANCE_PAUSE } else { DISTANCE_INTERVAL }
            }
            Ok(Err(_)) | Err(_) => RECONNECT_PAUSE,
        };
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_round_trip_counts_and_unknown_is_farthest() {
        let (near, far, unknown) = (Distance::default(), Distance::default(), Distance::default());
        for ms in [9, 1, 5] {
            near.note(Duration::from_millis(ms));
            far.note(Duration::from_millis(ms + 70));
        }
        assert!((near.rank(), far.rank()) == (1, 71) && unknown.rank() > far.rank());
        assert!(near.is_well_below(&far) && near.is_well_below(&unknown) && !unknown.is_well_below(&unknown));
        far.note(Duration::from_millis(2));
        assert!(!near.is_well_below(&far), "a millisecond is not worth a change");
    }
}

//! Pings and heartbeats over a stream that carries only what has changed.
//!
//! An idle cluster sends little else, and each is nearly the same as the one before. As a call of its own, it costs several times the
//! bytes and the processor time.
//!
//! Invariant: a stream has at most one unanswered request, and is dropped if that answer does not arrive. So an answer always belongs to
//! the request that was just sent, and proves what the answer to a call would prove.

use std::time::Duration;

use concordat_proto::raft::v1::{
    AppendResult, HeartbeatRequest, PingRequest, PingResponse, RepeatRequest, RepeatResponse, RoundTrip,
    repeat_request::Request, repeat_response::Response,
};
use parking_lot::Mutex;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::peer::{Peer, PeerError};
use crate::{
    feature_level::REPEATS,
    limits::{REPEAT_STREAM_AGE, ROUND_TRIP_NOISE},
};

/// The sending side of one series of pings or heartbeats.
#[derive(Default)]
pub(crate) struct Repeater(Mutex<Option<Open>>);

struct Open {
    out: mpsc::Sender<RepeatRequest>,
    answers: Streaming<RepeatResponse>,
    opened_at: Instant,
    request: Request,
    response: LastResponse,
}

impl Repeater {
    pub(crate) async fn ping(&self, peer: &Peer, limit: Duration) -> Result<PingResponse, PeerError> {
        let request = PingRequest { hello: peer.hello() };
        let exchange = async {
            match self.exchange(peer, Request::Ping(request.clone())).await? {
                Some(Response::Ping(answer)) => Ok(answer.into()),
                _ => peer.fast().ping(request).await,
            }
        };
        let answer: PingResponse = peer.ask(limit, exchange).await?;
        peer.set_takes_repeats(answer.rules >= REPEATS);
        answer.position.inspect(|position| peer.keep_receipt(*position));
        Ok(answer)
    }

    pub(crate) async fn heartbeat(
        &self,
        peer: &Peer,
        request: HeartbeatRequest,
        limit: Duration,
    ) -> Result<AppendResult, PeerError> {
        let exchange = async {
            match self.exchange(peer, Request::Heartbeat(request.clone())).await? {
                Some(Response::Heartbeat(answer)) => Ok(answer.into()),
                _ => peer.fast().heartbeat(request).await,
            }
        };
        peer.ask(limit, exchange).await
    }

    /// `None` if the request has to be made as a call: the peer is older, or the stream has ended since it was last used.
    async fn exchange(&self, peer: &Peer, request: Request) -> Result<Option<Response>, Status> {
        // Taken out, so that a cancellation drops the stream.
        let open = self.0.lock().take().filter(|open| open.opened_at.elapsed() < REPEAT_STREAM_AGE);
        let is_reused = open.is_some();
        if !is_reused && !peer.takes_repeats() {
            return Ok(None);
        }
        let exchange = async {
            let mut open = match open {
                Some(open) => open.send(request)?,
                None => Open::new(peer, request).await?,
            };
            let answer = open.answers.message().await?.ok_or_else(ended)?;
            let response = open.response.expand(answer);
            Ok((open, response.ok_or_else(|| Status::internal("the answer repeats one that was not sent"))?))
        };
        match exchange.await {
            Ok((open, response)) => {
                *self.0.lock() = Some(open);
                Ok(Some(response))
            }
            Err::<_, Status>(status) if is_reused || status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }
}

impl Open {
    async fn new(peer: &Peer, request: Request) -> Result<Self, Status> {
        // The first request travels with the call, so opening takes no round trip of its own.
        let (out, requests) = mpsc::channel(1);
        out.try_send(RepeatRequest { request: Some(request.clone()) }).map_err(|_| ended())?;
        let answers = peer.fast().repeat(ReceiverStream::new(requests)).await?.into_inner();
        Ok(Self { out, answers, opened_at: Instant::now(), request, response: LastResponse::default() })
    }

    fn send(mut self, request: Request) -> Result<Self, Status> {
        let changed = (request != self.request).then(|| request.clone());
        self.request = request;
        self.out.try_send(RepeatRequest { request: changed }).map_err(|_| ended())?;
        Ok(self)
    }
}

fn ended() -> Status {
    Status::unavailable("the peer has ended the stream")
}

/// The last response that a stream has carried in full. Both ends keep it.
#[derive(Default)]
pub(crate) struct LastResponse(Option<Response>);

impl LastResponse {
    /// The message from which the other end can [expand](Self::expand) `response`.
    pub(crate) fn shorten(&mut self, response: Response) -> RepeatResponse {
        let short = match (&self.0, &response) {
            (Some(Response::Ping(last)), Response::Ping(new))
                if are_alike(&last.round_trips, &new.round_trips) =>
            {
                let quorum_ages_ms = new.led.iter().map(|led| led.quorum_age_ms).collect();
                let short = RepeatResponse { response: None, now_ms: new.now_ms, quorum_ages_ms };
                let last = PingResponse { round_trips: new.round_trips.clone(), ..last.clone() };
                (with_times(last, &short).as_ref() == Some(new)).then_some(short)
            }
            (last, new) => (last.as_ref() == Some(new) && matches!(new, Response::Heartbeat(_)))
                .then(RepeatResponse::default),
        };
        short.unwrap_or_else(|| {
            self.0 = Some(response.clone());
            RepeatResponse { response: Some(response), ..RepeatResponse::default() }
        })
    }

    /// `None` if the message does not fit the last response.
    fn expand(&mut self, mut message: RepeatResponse) -> Option<Response> {
        if let Some(whole) = message.response.take() {
            return Some(self.0.insert(whole).clone());
        }
        match self.0.clone()? {
            Response::Ping(last) => with_times(last, &message).map(Response::Ping),
            same @ Response::Heartbeat(_) => Some(same),
        }
    }
}

fn with_times(mut ping: PingResponse, times: &RepeatResponse) -> Option<PingResponse> {
    ping.now_ms = times.now_ms;
    ping.led.iter_mut().zip(&times.quorum_ages_ms).for_each(|(led, age)| led.quorum_age_ms = *age);
    (ping.led.len() == times.quorum_ages_ms.len()).then_some(ping)
}

/// The same nodes answer, and their round trips differ only by noise.
fn are_alike(last: &[RoundTrip], new: &[RoundTrip]) -> bool {
    let is_alike = |(last, new): (&RoundTrip, &RoundTrip)| {
        let change = Duration::from_micros(last.micros.abs_diff(new.micros));
        last.node_id == new.node_id && change <= ROUND_TRIP_NOISE.max(Duration::from_micros(last.micros / 16))
    };
    last.len() == new.len() && last.iter().zip(new).all(is_alike)
}

#[cfg(test)]
mod tests {
    use concordat_proto::raft::v1::{LedShard, LogId, Matched, append_result};
    use prost::Message;

    use super::*;

    fn ping(now_ms: u64, micros: u64) -> PingResponse {
        let led = |shard| LedShard { shard, term: 3, quorum_age_ms: now_ms % 100, ..LedShard::default() };
        PingResponse {
            led: vec![led(1), led(2)],
            round_trips: vec![RoundTrip { node_id: 2, micros }],
            now_ms,
            ..PingResponse::default()
        }
    }

    /// Sends responses over one stream, and returns of each whether it was shortened, and what arrived.
    fn carry(responses: impl IntoIterator<Item = Response>) -> Vec<(bool, Response)> {
        let (mut sender, mut receiver) = (LastResponse::default(), LastResponse::default());
        let carry = |response| {
            let message = sender.shorten(response);
            let is_short = message.response.is_none();
            assert!(!is_short || message.encoded_len() < 16);
            (is_short, receiver.expand(message).unwrap())
        };
        responses.into_iter().map(carry).collect()
    }

    #[test]
    fn every_change_of_a_ping_arrives_and_only_its_times_are_sent_without_one() {
        let changes: [fn(&mut PingResponse); 7] = [
            |ping| ping.led[1].term += 1,
            |ping| ping.led[0].committed_index += 1,
            |ping| _ = ping.led.pop(),
            |ping| ping.disk_full = true,
            |ping| ping.round_trips.clear(),
            |ping| ping.round_trips[0].node_id = 3,
            |ping| ping.round_trips[0].micros *= 2,
        ];
        for change in changes {
            let mut sent = [1001, 1002, 1003, 1004].map(|now| ping(now, 80_000));
            sent[2..].iter_mut().for_each(change);
            let sent = sent.map(Response::Ping);
            assert_eq!(carry(sent.clone()), Vec::from_iter([false, true, false, true].into_iter().zip(sent)));
        }
    }

    #[test]
    fn a_round_trip_that_creeps_is_sent_once_it_has_left_the_noise() {
        let arrived = carry([80_000, 83_000, 86_000].map(|micros| Response::Ping(ping(1, micros))));
        let expected = [(false, 80_000), (true, 80_000), (false, 86_000)];
        assert_eq!(arrived, expected.map(|(is_short, micros)| (is_short, Response::Ping(ping(1, micros)))));
    }

    #[test]
    fn the_answer_to_a_heartbeat_is_empty_unless_it_has_changed() {
        let matched = |index| {
            let log_id = Some(LogId { index, ..LogId::default() });
            Response::Heartbeat(AppendResult {
                result: Some(append_result::Result::Matched(Matched { log_id })),
            })
        };
        let sent = [5, 5, 6].map(matched);
        assert_eq!(carry(sent.clone()), Vec::from_iter([false, true, false].into_iter().zip(sent)));
    }

    #[test]
    fn a_short_answer_that_fits_no_earlier_one_is_rejected() {
        assert_eq!(LastResponse::default().expand(RepeatResponse::default()), None);
        let mut last = LastResponse(Some(Response::Ping(ping(1, 1))));
        assert_eq!(
            last.expand(RepeatResponse { quorum_ages_ms: vec![1], ..RepeatResponse::default() }),
            None
        );
    }
}

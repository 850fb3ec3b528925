//! Submissions, one by one and in a stream, on the same path: read, validate, order.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Poll, ready},
};

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::{
        SubmitRequest, SubmitResponse, SubmitStreamRequest, SubmitStreamResponse, submit_response::Outcome,
        submit_stream_response,
    },
    log::v1::{self as log, Reason, content::Content},
    ordering::v1::GroupSubmission,
};
use foldhash::HashMap;
use futures::{
    FutureExt, StreamExt,
    stream::{self, FuturesUnordered},
};
use group_log::{ClientId, GroupId, limits::MAX_COMMIT_BYTES};
use prost::Message;
use service_kit::status::encode;
use tokio::{sync::oneshot, task::coop};
use tonic::Streaming;

use super::{Answers, Api, groups::submission};
use crate::{
    access::rules::Leave,
    cluster::Final,
    error::GatewayError,
    limits::STREAM_IN_FLIGHT_MAX,
    metrics,
    mls::{self, GroupInfoIn, MessageIn, MessageKind, ParseError, Problem},
    validation::{Handshake, Ticket},
};

/// A submission that was read and fits together.
pub(super) struct Parsed {
    pub(super) message: MessageIn,
    group_info: Option<Box<GroupInfoIn>>,
    welcome: Option<Vec<Vec<u8>>>,
    pub(super) submission: GroupSubmission,
    pub(super) author: ClientId,
}

impl Parsed {
    /// Frees the box now, and not when the answer has come.
    fn into_submission(self: Box<Self>) -> GroupSubmission {
        self.submission
    }
}

impl Api {
    pub(super) async fn submit_one(
        &self,
        author: ClientId,
        request: SubmitRequest,
    ) -> Result<SubmitResponse, GatewayError> {
        #[warn(clippy::large_futures)]
        self.submit_parsed(parse(author, request)?, None).await
    }

    /// Every submission of a stream on its own, except that those for one group are handed to the cluster in the order they came in.
    /// The work is done by whoever takes the answers, so a client that takes none is not read from.
    pub(super) fn submit_many(
        &self,
        author: ClientId,
        mut requests: Streaming<SubmitStreamRequest>,
    ) -> Answers<SubmitStreamResponse> {
        let api = Arc::new(self.clone());
        // The gateway's end waits among the submissions. Without it the set would yield whenever it has polled a lone one.
        let mut under_way = FuturesUnordered::from_iter([self.drain.begun().map(|()| None).right_future()]);
        let (mut turns, mut in_flight, mut input) = (StreamQueue::default(), 0, Input::Open);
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
                        under_way.push(api.answer(&author, request, &mut turns).map(Some).left_future());
                        in_flight += 1;
                    }
                    Some(Err(_)) => return Poll::Ready(None),
                    None => input = Input::Ended,
                }
                budget.made_progress();
            }
        }))
    }

    /// One submission of a stream, which takes its turn now.
    fn answer(
        self: &Arc<Self>,
        author: &ClientId,
        SubmitStreamRequest { id, request }: SubmitStreamRequest,
        turns: &mut StreamQueue,
    ) -> impl Future<Output = SubmitStreamResponse> + use<> {
        let parsed = parse(author.clone(), request.unwrap_or_default()).map_err(Box::new);
        let turn = parsed.as_ref().ok().map(|parsed| turns.take(&parsed.message.group_id));
        let api = Arc::clone(self);
        async move {
            let result = match parsed {
                Ok(parsed) => api.submit_parsed(parsed, turn).await,
                Err(error) => Err(*error),
            };
            let result = match result {
                Ok(response) => submit_stream_response::Result::Response(response),
                Err(error) => submit_stream_response::Result::Error(encode(&error.into())),
            };
            SubmitStreamResponse { id, result: Some(result) }
        }
    }

    async fn submit_parsed(
        &self,
        parsed: Box<Parsed>,
        turn: Option<Queued>,
    ) -> Result<SubmitResponse, GatewayError> {
        let kind = parsed.message.kind;
        let result = self.submit_in_turn(parsed, turn).await;
        metrics::submission(
            kind,
            match &result {
                Ok(SubmitResponse { outcome: Some(Outcome::Superseded(_)) }) => "superseded",
                Ok(SubmitResponse { outcome: Some(Outcome::AcceptedProvisional(_)) }) => "provisional",
                Ok(SubmitResponse { outcome: Some(Outcome::OnSide(_)) }) => "on_side",
                Ok(SubmitResponse { outcome: Some(Outcome::RemoveFirst(_)) }) => "remove_first",
                Ok(_) => "accepted",
                Err(GatewayError::Reconciling) => "reconciling",
                Err(GatewayError::NoQuorum | GatewayError::MayNotFork | GatewayError::Unreachable(_)) => {
                    "no_quorum"
                }
                Err(GatewayError::OutcomeUnknown) => "unknown",
                Err(GatewayError::Overloaded { .. } | GatewayError::Quota { .. }) => "overloaded",
                Err(_) => "refused",
            },
        );
        result
    }

    async fn submit_in_turn(
        &self,
        mut parsed: Box<Parsed>,
        turn: Option<Queued>,
    ) -> Result<SubmitResponse, GatewayError> {
        // First of all, so that a flood costs no more than being read.
        let bytes = parsed.submission.encoded_len();
        self.meter.client(&parsed.author, bytes)?;
        // What is rare is on the heap: each submission is moved as often as its future, and takes as much room.
        if self.may_be_for_demls(&parsed) && Box::pin(self.is_for_demls(&parsed)).await? {
            return Box::pin(self.submit_demls(*parsed, turn)).await;
        }
        let mut turn = match turn {
            Some(turn) => Some(turn.come().await),
            None => None,
        };
        let group_id = parsed.message.group_id.clone();
        // Before validation, which reads from a quorum, too.
        let shard = self.available(&group_id).await?;
        let leave = self.may_submit(&parsed).await?;
        // After that, so that only members use up the group's quota.
        let _under_way = self.meter.group(&group_id, bytes)?;
        let ticket = self.validate(&parsed).await?;
        parsed.submission.members_only |= ticket.as_deref().is_some_and(Ticket::changes_members_only);
        let author = parsed.author.clone();
        self.is_own(&author, leave, ticket.as_deref())?;
        if let Some(successor) = ticket.as_deref().and_then(Ticket::successor) {
            Box::pin(self.can_follow(successor)).await?;
            parsed.submission.ends_group = true;
        }
        let outcome = {
            let mut ordering = pin!(self.order_in(shard, parsed.into_submission(), &group_id));
            poll_fn(|context| {
                // Polled once before the next in turn may start: by then this one is in the queue to its leader, if that is known.
                let polled = ordering.as_mut().poll(context);
                turn = None;
                polled
            })
            .await
        };
        if leave == Leave::IfShown {
            Box::pin(self.may_learn(&group_id, &author, &outcome)).await?;
        }
        match outcome? {
            Final::Accepted(accepted) => {
                if let Some(access) = &self.access {
                    access.advanced(&group_id, accepted.epoch);
                }
                if let Some(ticket) = ticket {
                    Box::pin(self.validator.accepted(*ticket, &accepted)).await;
                }
                self.fanout.expect(&group_id, accepted.seq);
                Ok(SubmitResponse { outcome: Some(Outcome::Accepted(accepted)) })
            }
            Final::Superseded(superseded) => {
                Ok(SubmitResponse { outcome: Some(Outcome::Superseded(superseded)) })
            }
            _ => Err(GatewayError::Protocol("an outcome that does not belong to the command")),
        }
    }

    /// Checks that a group can be created which is to follow another: once that has ended it is too late to choose another id.
    async fn can_follow(&self, successor: &[u8]) -> Result<(), GatewayError> {
        let id = convert::group_id("the group id of the ReInit proposal", Bytes::copy_from_slice(successor))
            .map_err(GatewayError::bad_wire)?;
        match self.validator.log().head(&id, true, false).await {
            Err(GatewayError::GroupNotFound) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => {
                let message =
                    "the group that the ReInit proposal names exists already: choose another id for it";
                Err(GatewayError::Refused(convert::refused(Reason::GroupExists, message, [])))
            }
        }
    }

    async fn validate(&self, parsed: &Parsed) -> Result<Option<Box<Ticket>>, GatewayError> {
        let Some(public) = &parsed.message.public else { return Ok(None) };
        let handshake = Handshake {
            group_id: &parsed.message.group_id,
            epoch: parsed.message.epoch,
            kind: parsed.message.kind,
            message: public,
            group_info: parsed.group_info.as_deref(),
            welcome: parsed.welcome.as_deref(),
            after_void: parsed.submission.after_void,
        };
        Ok(Box::pin(self.validator.check(handshake)).await?.map(Box::new))
    }
}

fn parse(author: ClientId, request: SubmitRequest) -> Result<Box<Parsed>, GatewayError> {
    let SubmitRequest {
        message: bytes,
        welcome,
        group_info,
        recipients,
        parent_state_id,
        members_only,
        after_void,
    } = request;
    if !matches!(parent_state_id.len(), 0 | 32) {
        return Err(GatewayError::bad_field("parent_state_id", "32 bytes or empty", parent_state_id.len()));
    }
    let message = mls::message(&bytes)?;
    let mut parsed_info = None;
    let mut welcome_refs = None;
    let content = match message.kind {
        MessageKind::Proposal | MessageKind::Application => {
            let unexpected =
                |what| ParseError { what, problem: Problem::Unexpected("only a commit carries one") };
            for (what, is_there) in [
                ("welcome", !welcome.is_empty()),
                ("group_info", !group_info.is_empty()),
                ("recipients", !recipients.is_empty()),
            ] {
                if is_there {
                    return Err(unexpected(what).into());
                }
            }
            match message.kind {
                MessageKind::Proposal => Content::Proposal(log::Proposal { message: bytes }),
                _ => Content::Application(log::Application { message: bytes }),
            }
        }
        MessageKind::Commit => {
            let got = bytes.len() + welcome.len() + group_info.len();
            if got > MAX_COMMIT_BYTES {
                let problem = Problem::TooLarge { limit: MAX_COMMIT_BYTES, got };
                return Err(ParseError { what: "message, welcome and group_info together", problem }.into());
            }
            if welcome.is_empty() && !recipients.is_empty() {
                return Err(ParseError { what: "welcome", problem: Problem::Missing }.into());
            }
            if !welcome.is_empty() {
                let refs = mls::welcome(&welcome)?;
                mls::check_recipients(&refs, &recipients)?;
                welcome_refs = Some(refs);
            }
            if !group_info.is_empty() {
                parsed_info = Some(Box::new(group_info_after(&message, &group_info)?));
            }
            Content::Commit(log::Commit { message: bytes, welcome, group_info, recipients })
        }
    };
    let submission = GroupSubmission {
        parent_state_id,
        // A public commit speaks for itself once it is validated.
        after_void,
        members_only: members_only && message.kind == MessageKind::Commit && message.public.is_none(),
        ..submission(&message.group_id, author.clone(), message.epoch, content)
    };
    Ok(Box::new(Parsed { message, group_info: parsed_info, welcome: welcome_refs, submission, author }))
}

/// The GroupInfo that comes with a commit must describe the state after it, so that it can never replace a newer one.
fn group_info_after(commit: &MessageIn, bytes: &Bytes) -> Result<GroupInfoIn, ParseError> {
    const WHAT: &str = "group_info";
    let info = mls::group_info(bytes)?;
    if info.group_id != commit.group_id {
        return Err(ParseError::mismatch(WHAT, "group id", "the commit's", "another one"));
    }
    let expected = commit.epoch.saturating_add(1);
    if info.epoch != expected {
        return Err(ParseError::mismatch(WHAT, "epoch", expected, info.epoch));
    }
    Ok(info)
}

/// Whether a stream of submissions is read on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    Open,
    Ended,
    /// What is under way is still answered; what the client sends from now on is for another gateway.
    Stopped,
}

/// Whose turn it is among the submissions of one stream for one group.
#[derive(Default)]
struct StreamQueue {
    last: HashMap<GroupId, oneshot::Receiver<()>>,
}

pub(super) struct Queued {
    before: Option<oneshot::Receiver<()>>,
    done: oneshot::Sender<()>,
}

impl StreamQueue {
    fn take(&mut self, group_id: &GroupId) -> Queued {
        if self.last.len() > 2 * STREAM_IN_FLIGHT_MAX {
            // Those whose predecessor is through need not wait for it.
            self.last
                .retain(|_, before| matches!(before.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        }
        let (done, through) = oneshot::channel();
        Queued { before: self.last.insert(group_id.clone(), through), done }
    }
}

impl Queued {
    /// Waits for one's turn. It ends when what is returned is dropped.
    pub(super) async fn come(self) -> oneshot::Sender<()> {
        if let Some(before) = self.before {
            // Answered by being dropped.
            let _ = before.await;
        }
        self.done
    }
}

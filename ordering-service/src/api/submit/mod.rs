//! The submit stream: batches in, batches of outcomes out, matched by id, in any order.

mod admission;
mod commit_queue;
mod outbox;
mod repeats;
mod staging;

use std::{pin::pin, sync::Arc};

use concordat_proto::ordering::v1::SubmitRequest;
use futures::future::{Either, select};
use service_kit::clock::ticker;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use self::outbox::Outbox;
pub(crate) use self::{admission::Admission, outbox::Answers};
use crate::{client_scope::ClientScope, error::ApiError, limits, placement::SiteTally, refusals::malformed};

/// The metadata key by which a gateway asks for submissions to be passed on to leaders that it does not reach.
pub(crate) const PASS_ON_KEY: &str = "concordat-pass-on";

pub(crate) struct Caller {
    /// The clients that it speaks for.
    pub(crate) scope: ClientScope,
    /// It does not reach every leader: what is for another node is passed on.
    pub(crate) is_cut_off: bool,
}

/// Serves one stream. The stream of answers ends when the requests have ended and everything is answered.
pub(crate) fn serve(
    admission: Arc<Admission>,
    caller: Caller,
    requests: Streaming<SubmitRequest>,
) -> Answers {
    let outbox = admission.outbox();
    tokio::spawn(run(admission, caller, outbox.clone(), requests));
    Answers(outbox)
}

async fn run(
    admission: Arc<Admission>,
    caller: Caller,
    outbox: Arc<Outbox>,
    requests: Streaming<SubmitRequest>,
) {
    admission.node().metrics.submit_streams.increment(1.0);
    {
        let read = pin!(read(&admission, &caller, &outbox, requests));
        let expire = pin!(expire(&admission, &outbox));
        if let Either::Left((ended, expire)) = select(read, expire).await {
            outbox.end_input(ended.err());
            // What is under way still gets its answer, or expires.
            expire.await;
        }
    }
    admission.node().metrics.submit_streams.decrement(1.0);
}

async fn read(
    admission: &Admission,
    caller: &Caller,
    outbox: &Arc<Outbox>,
    mut requests: Streaming<SubmitRequest>,
) -> Result<(), Status> {
    let mut site = None;
    loop {
        outbox.room().await;
        let message = tokio::select! {
            message = requests.message() => message,
            // A draining server takes nothing more.
            () = admission.node().stop.cancelled() => return Ok(()),
        };
        // A stream that broke ends like one that was ended: what is under way goes on.
        let Ok(Some(request)) = message else { return Ok(()) };
        let count = request.submissions.len();
        if count > limits::SUBMISSIONS_PER_REQUEST {
            let expected = format!("at most {} submissions", limits::SUBMISSIONS_PER_REQUEST);
            return Err(ApiError::from(malformed("a request", &expected, count)).into());
        }
        let site = match &site {
            Some(site) => site,
            None => site.insert(site_of(admission, &request)?),
        };
        if let Some(outcome) = admission.closed() {
            request.submissions.iter().for_each(|submission| outbox.refuse(submission.id, outcome.clone()));
            continue;
        }
        request.submissions.iter().for_each(|submission| site.count(submission.shard));
        admission.take(outbox, request.submissions, caller).await.map_err(ApiError::from)?;
    }
}

/// Where a stream comes from, as its first request says.
fn site_of(admission: &Admission, first: &SubmitRequest) -> Result<SiteTally, Status> {
    if first.site.len() > limits::NAME_BYTES {
        let expected = format!("at most {} bytes", limits::NAME_BYTES);
        return Err(ApiError::from(malformed("the site of a submitter", &expected, first.site.len())).into());
    }
    Ok(admission.node().placement.tally.of_site(&first.site))
}

/// Answers what takes too long, until nothing is left to answer.
async fn expire(admission: &Admission, outbox: &Outbox) {
    let mut ticks = ticker(limits::EXPIRY_INTERVAL);
    while !outbox.is_finished() {
        ticks.tick().await;
        if let Some(before) = Instant::now().checked_sub(admission.node().timing.submission) {
            outbox.expire(before);
        }
    }
}

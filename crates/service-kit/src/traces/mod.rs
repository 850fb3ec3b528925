//! OpenTelemetry traces of submissions: from the gateway to the leader to each subscriber.
//!
//! No trace context travels with a submission: streams carry many at once, and the Raft log would have to store it. Instead each process
//! derives the trace id from the MLS message itself, which all of them see. So they also agree on what is sampled. A span holds a stage, two
//! times, a size and a result from a fixed set, and no id of a group or a client.

mod config;
mod export;
mod otlp;

use std::{
    sync::OnceLock,
    time::{SystemTime, UNIX_EPOCH},
};

use ring::digest::{Context, SHA256};
use tokio::sync::{mpsc, oneshot};

pub use self::config::TracesError;
use self::{
    config::Config,
    export::{EXPORT_TIMEOUT, Exporter, Queued},
};

/// Spans that wait to be exported. Further ones are dropped: tracing never holds a submission up.
const QUEUED_MAX: usize = 8192;
/// A message is known by its length and its end, where MLS has the signature or the AEAD tag. Hashing costs the same for every size.
const HASHED_BYTES: usize = 256;

static TRACER: OnceLock<Tracer> = OnceLock::new();

struct Tracer {
    /// The share of traces that is recorded, from 0 to 1.
    ratio: f64,
    queue: mpsc::Sender<Queued>,
}

/// Where a submission is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// At the gateway, until it is answered. The root of the trace.
    Submit,
    /// At an ordering node, until it is committed and applied, or refused.
    Order,
    /// At a gateway, handed to one subscriber's stream.
    Deliver,
}

/// Ends when it is dropped. Empty, and one word in size, if traces are off or the submission is not sampled.
#[derive(Debug, Default)]
pub struct Span(Option<Box<Record>>);

#[derive(Debug)]
struct Record {
    /// The trace id (16 bytes), then the id of the root span (8 bytes).
    hash: [u8; 32],
    stage: Stage,
    bytes: usize,
    result: Option<&'static str>,
    start_ns: u64,
    end_ns: u64,
}

/// Begins the span of a stage for an MLS message. While traces are off this reads one word, and `message` is not called.
#[inline]
pub fn span<'a>(stage: Stage, message: impl FnOnce() -> Option<&'a [u8]>) -> Span {
    Span(TRACER.get().and_then(|tracer| Record::begin(stage, message()?, tracer.ratio)))
}

impl Span {
    /// Says how the stage ended.
    pub fn set_result(&mut self, result: &'static str) {
        if let Some(record) = &mut self.0 {
            record.result = Some(result);
        }
    }
}

impl Drop for Span {
    #[inline]
    fn drop(&mut self) {
        if let Some(mut record) = self.0.take()
            && let Some(tracer) = TRACER.get()
        {
            record.end_ns = now_ns().max(record.start_ns);
            let _ = tracer.queue.try_send(Queued::Span(record));
        }
    }
}

impl Record {
    fn begin(stage: Stage, message: &[u8], ratio: f64) -> Option<Box<Self>> {
        let mut hasher = Context::new(&SHA256);
        hasher.update(b"concordat trace");
        hasher.update(&(message.len() as u64).to_be_bytes());
        hasher.update(&message[message.len().saturating_sub(HASHED_BYTES)..]);
        let hash: [u8; 32] = hasher.finish().as_ref().try_into().ok()?;
        let draw = f64::from(u32::from_be_bytes(*hash.last_chunk()?)) / 2_f64.powi(32);
        let bytes = message.len();
        (draw < ratio)
            .then(|| Box::new(Self { hash, stage, bytes, result: None, start_ns: now_ns(), end_ns: 0 }))
    }
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos().try_into().unwrap_or(0))
}

/// Starts exporting if the `OTEL_*` variables name a collector. `service` is the name unless they give one. A wrong variable is logged and
/// leaves traces off, as OpenTelemetry prescribes. Needs a tokio runtime.
pub fn init(service: &str) {
    if let Err(error) = init_from(service, |name| std::env::var(name).ok()) {
        tracing::error!(%error, "trace export is disabled");
    }
}

/// As [`init`], with the variables that `variable` looks up. Only the first call that names a collector counts.
///
/// # Errors
/// A variable makes no sense.
pub fn init_from(service: &str, variable: impl Fn(&str) -> Option<String>) -> Result<(), TracesError> {
    let Some(config) = Config::read(service, variable)? else { return Ok(()) };
    let (queue, queued) = mpsc::channel(QUEUED_MAX);
    let (ratio, exporter) = (config.ratio, Exporter::new(config)?);
    if TRACER.set(Tracer { ratio, queue }).is_ok() {
        tracing::info!(collector = exporter.host(), ratio, "exporting traces");
        tokio::spawn(exporter.run(queued));
    }
    Ok(())
}

/// Exports the spans that have ended. Gives up if the collector does not answer.
pub async fn flush() {
    let Some(tracer) = TRACER.get() else { return };
    let (done, flushed) = oneshot::channel();
    let flushing = async {
        let _ = tracer.queue.send(Queued::Flush(done)).await;
        flushed.await
    };
    let _ = tokio::time::timeout(EXPORT_TIMEOUT, flushing).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_stages_agree_on_the_trace_and_on_whether_it_is_sampled() {
        let trace = |stage, n: u32| Record::begin(stage, &n.to_be_bytes(), 0.25).map(|record| record.hash);
        let at = |stage| (0..1000).map(|n| trace(stage, n)).collect::<Vec<_>>();
        assert!(at(Stage::Submit) == at(Stage::Order) && at(Stage::Order) == at(Stage::Deliver));
        let sampled =
            at(Stage::Submit).into_iter().flatten().collect::<std::collections::BTreeSet<_>>().len();
        assert!((200..300).contains(&sampled), "{sampled}");
        assert!(
            Record::begin(Stage::Submit, b"", 0.0).is_none()
                && Record::begin(Stage::Submit, b"", 1.0).is_some()
        );
    }

    #[test]
    fn while_traces_are_off_the_message_is_not_even_looked_at() {
        assert!(span(Stage::Submit, || unreachable!()).0.is_none());
    }
}

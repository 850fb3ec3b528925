//! The task that posts spans to the collector, in batches. A batch that the collector does not take is dropped.

use std::{io, time::Duration};

use http::{HeaderMap, Request, header};
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

use super::{
    Record,
    config::{Config, Protocol, TracesError},
    otlp::ExportRequest,
};
use crate::{
    net::tcp_network,
    outbound::{HttpClient, read_body},
    repeats::Repeats,
    rng::Randomness,
};

/// How long one export may take. It also bounds how long a silent collector delays the end of the process.
pub(super) const EXPORT_TIMEOUT: Duration = Duration::from_secs(3);
const BATCH_SPANS_MAX: usize = 2048;
const ANSWER_BYTES_MAX: usize = 64 * 1024;

pub(super) enum Queued {
    Span(Box<Record>),
    /// Answered when everything before it was posted.
    Flush(oneshot::Sender<()>),
}

pub(super) struct Exporter {
    config: Config,
    client: HttpClient,
    rng: Randomness,
    failures: Repeats,
}

impl Exporter {
    pub(super) fn new(config: Config) -> Result<Self, TracesError> {
        let client =
            HttpClient::build(tcp_network(), config.ca.as_deref(), 1, config.protocol == Protocol::Grpc)?;
        Ok(Self { config, client, rng: Randomness::from_os(), failures: Repeats::new() })
    }

    pub(super) fn host(&self) -> &str {
        self.config.url.host().unwrap_or_default()
    }

    pub(super) async fn run(self, mut queue: mpsc::Receiver<Queued>) {
        while let Some(first) = queue.recv().await {
            let (mut next, mut batch, deadline) =
                (Some(first), Vec::new(), Instant::now() + self.config.delay);
            while let Some(Queued::Span(record)) = next {
                batch.push(*record);
                next = match batch.len() < BATCH_SPANS_MAX {
                    true => timeout_at(deadline, queue.recv()).await.ok().flatten(),
                    false => None,
                };
            }
            if !batch.is_empty() {
                let posted = timeout(EXPORT_TIMEOUT, self.post(&batch)).await;
                if let Err(error) = posted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                    && self.failures.is_due("export")
                {
                    tracing::warn!(collector = self.host(), %error, "dropping trace spans");
                }
            }
            if let Some(Queued::Flush(done)) = next {
                let _ = done.send(());
            }
        }
    }

    async fn post(&self, batch: &[Record]) -> io::Result<()> {
        let export = ExportRequest::new(&self.config.resource, batch, &self.rng);
        let request = Request::post(self.config.url.clone());
        let (request, content_type, body) = match self.config.protocol {
            Protocol::Protobuf => (request, "application/x-protobuf", export.encode_to_vec()),
            Protocol::Json => (request, "application/json", serde_json::to_vec(&export)?),
            Protocol::Grpc => {
                let length = u32::try_from(export.encoded_len()).map_err(io::Error::other)?;
                let framed = [&[0][..], &length.to_be_bytes(), &export.encode_to_vec()].concat();
                (request.header(header::TE, "trailers"), "application/grpc", framed)
            }
        };
        let mut request =
            request.header(header::CONTENT_TYPE, content_type).body(body.into()).map_err(io::Error::other)?;
        request.headers_mut().extend(self.config.headers.clone());
        let (head, body) = self.client.send(request).await?.into_parts();
        if !head.status.is_success() {
            return Err(io::Error::other(format!("the collector returned {}", head.status)));
        }
        let body = read_body(body, ANSWER_BYTES_MAX).await?;
        let status =
            |headers: &HeaderMap| tonic::Status::from_header_map(headers).map(|status| status.code());
        match body.trailers().and_then(status).or_else(|| status(&head.headers)) {
            None | Some(tonic::Code::Ok) => Ok(()),
            Some(code) => Err(io::Error::other(format!("the collector returned {code:?}"))),
        }
    }
}

//! An attachment store over HTTP, the gateway's or the app's own: `PUT` and `GET` of `STORE/HASH`.

use std::{
    convert::Infallible,
    fmt::Display,
    path::Path,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{
    Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE},
    request::Builder,
};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use service_kit::{net::tcp_network, outbound::HttpClient};
use tokio::sync::watch;

use super::{
    App, Attachment, EncryptedFile, Error, ErrorReason, Inner,
    attachments::{MAX_CIPHERTEXT_BYTES, TAG_BYTES, too_large},
    decrypt_attachment, encrypt_attachment,
    files::at_gateway,
    store_address,
};
use crate::{
    CallError,
    limits::TRANSFER_TIMEOUT,
    runtime::{block, timeout},
    transport::CallStream,
};

const CHUNK_BYTES: usize = 64 * 1024;

/// The store that an app keeps its attachments in. It sees only ciphertext. Redirects are not followed.
#[derive(Clone)]
pub struct AttachmentStore(Place);

#[derive(Clone)]
enum Place {
    /// Weak, so that a store does not keep the state file open.
    Gateway(Weak<Inner>),
    Own(Box<OwnStore>),
}

#[derive(Clone)]
struct OwnStore {
    url: String,
    token: Option<String>,
    client: HttpClient,
}

impl App {
    /// The gateway's store, with this client's connection and credentials. It also returns the files that wait in the outbox.
    pub fn attachment_store(&self) -> AttachmentStore {
        AttachmentStore(Place::Gateway(Arc::downgrade(&self.0)))
    }
}

impl AttachmentStore {
    /// `token` is sent as a bearer token. `ca` names a PEM file with the CAs to trust, in place of those of the system.
    pub fn new(url: &str, token: Option<&str>, ca: Option<&Path>) -> Result<Self, Error> {
        let client = HttpClient::new(tcp_network(), ca, 2).map_err(Error::malformed)?;
        Ok(AttachmentStore(Place::Own(Box::new(OwnStore {
            url: url.into(),
            token: token.map(|token| token.trim().into()),
            client,
        }))))
    }

    /// Encrypts and uploads a file of up to [`MAX_ATTACHMENT_BYTES`](crate::limits::MAX_ATTACHMENT_BYTES). `progress` gets the bytes that
    /// were transferred, and their total.
    pub async fn upload(
        &self,
        data: &[u8],
        filename: &str,
        content_type: &str,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Attachment, Error> {
        let file = block(|| match &self.0 {
            Place::Own(_) => encrypt_attachment(data, filename, content_type),
            Place::Gateway(app) => open(app)?.encrypt_attachment(data, filename, content_type),
        })?;
        let total = file.ciphertext.len() as u64;
        let mut steps = match &self.0 {
            Place::Own(store) => return store.upload(file, progress).await,
            Place::Gateway(app) => {
                let app = open(app)?;
                until_stopped(
                    &app,
                    app.client().transport().put_file(&file.attachment.hash, None, file.ciphertext),
                )
            }
        };
        while let Some(sent) = steps.next().await {
            progress(sent?, total);
        }
        progress(total, total);
        Ok(at_gateway(file.attachment))
    }

    /// Downloads a file from this store, whatever address its sender has named, and returns it once it is verified.
    pub async fn download(
        &self,
        attachment: &Attachment,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Vec<u8>, Error> {
        let app = match &self.0 {
            Place::Own(store) => return store.download(attachment, progress).await,
            Place::Gateway(app) => open(app)?,
        };
        let mut chunks = match app.queued_file(attachment)? {
            Some(queued) => stream::iter([Ok(queued.into())]).boxed(),
            None => until_stopped(&app, app.client().transport().get_file(&attachment.hash)),
        };
        drop(app);
        let mut ciphertext = Vec::new();
        while let Some(chunk) = chunks.next().await {
            ciphertext.extend_from_slice(&chunk?);
            if ciphertext.len() > MAX_CIPHERTEXT_BYTES {
                return Err(too_large());
            }
            if attachment.size > 0 && ciphertext.len() as u64 > attachment.size + TAG_BYTES as u64 {
                let message = "the file is larger than its `size` says; ask the sender to send it again";
                return Err(Error::new(ErrorReason::AttachmentInvalid, message));
            }
            progress(ciphertext.len() as u64, attachment.size.max(ciphertext.len() as u64));
        }
        block(|| decrypt_attachment(attachment, &ciphertext))
    }
}

fn closed() -> Error {
    Error::new(ErrorReason::AttachmentUnavailable, "the client of this store is closed; connect again")
}

fn open(app: &Weak<Inner>) -> Result<App, Error> {
    app.upgrade().map(App).ok_or_else(closed)
}

fn until_stopped<T: Send + 'static>(app: &App, steps: CallStream<T>) -> BoxStream<'static, Result<T, Error>> {
    let steps = stream::try_unfold((steps, app.0.stopped.clone()), |(mut steps, stopped)| async move {
        let step = stopped.run_until_cancelled(steps.next()).await.ok_or_else(closed)?;
        Ok(step.transpose().map_err(of_gateway)?.map(|step| (step, (steps, stopped))))
    });
    steps.boxed()
}

fn of_gateway(error: CallError) -> Error {
    let answer = error.store_cause().map(|_| error.message.clone());
    match Error::from(error) {
        // The store's message ends with the reason, which `Error` shows anyway.
        error @ Error { reason: ErrorReason::DeviceRevoked | ErrorReason::Unauthenticated, .. } => {
            Error { message: error.message.replace(&format!(" ({})", error.reason), ""), ..error }
        }
        error => Error {
            reason: ErrorReason::AttachmentUnavailable,
            message: answer.unwrap_or(error.message),
            ..error
        },
    }
}

impl OwnStore {
    async fn upload(
        &self,
        EncryptedFile { mut attachment, ciphertext }: EncryptedFile,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Attachment, Error> {
        attachment.url = store_address(&self.url, &attachment)?;
        let (total, (taken, mut taken_bytes)) = (ciphertext.len(), watch::channel(0));
        // The original stays here, so the channel is still open when the body has been dropped.
        let counter = taken.clone();
        let chunks = stream::iter((0..total).step_by(CHUNK_BYTES)).map(move |start| {
            counter.send_replace(start);
            Ok::<_, Infallible>(Frame::data(ciphertext.slice(start..total.min(start + CHUNK_BYTES))))
        });
        let request = self
            .request(Method::PUT, &attachment.url)
            .header(CONTENT_LENGTH, total)
            .header(CONTENT_TYPE, "application/octet-stream");
        let mut sending =
            Box::pin(self.client.send_body(request.body(StreamBody::new(chunks)).map_err(Error::malformed)?));
        let response = loop {
            tokio::select! {
                response = &mut sending => break response.map_err(unreachable)?,
                moved = timeout(TRANSFER_TIMEOUT, taken_bytes.changed()) => {
                    _ = moved.map_err(unreachable)?;
                    let done = *taken_bytes.borrow();
                    progress(done as u64, total as u64);
                }
            }
        };
        _ = accepted(response)?;
        progress(total as u64, total as u64);
        Ok(attachment)
    }

    async fn download(
        &self,
        attachment: &Attachment,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Vec<u8>, Error> {
        let request = self
            .request(Method::GET, &store_address(&self.url, attachment)?)
            .body(Bytes::new())
            .map_err(Error::malformed)?;
        let mut body = accepted(
            timeout(TRANSFER_TIMEOUT, self.client.send(request))
                .await
                .map_err(unreachable)?
                .map_err(unreachable)?,
        )?;
        let (total, mut ciphertext) = (body.size_hint().exact().unwrap_or(attachment.size), Vec::new());
        while let Some(frame) = timeout(TRANSFER_TIMEOUT, body.frame()).await.map_err(unreachable)? {
            ciphertext.extend_from_slice(&frame.map_err(unreachable)?.into_data().unwrap_or_default());
            let (done, total) = (ciphertext.len() as u64, total.max(ciphertext.len() as u64));
            if total > MAX_CIPHERTEXT_BYTES as u64 {
                return Err(too_large());
            }
            progress(done, total);
        }
        block(|| decrypt_attachment(attachment, &ciphertext))
    }

    fn request(&self, method: Method, url: &str) -> Builder {
        let request = Request::builder().method(method).uri(url);
        self.token
            .iter()
            .fold(request, |request, token| request.header(AUTHORIZATION, format!("Bearer {token}")))
    }
}

fn unreachable(cause: impl Display) -> Error {
    let message =
        format!("the attachment store cannot be reached: {cause}; check its address and the network");
    Error::new(ErrorReason::AttachmentUnavailable, message).temporary(true)
}

fn accepted<B>(response: Response<B>) -> Result<B, Error> {
    match response.status() {
        status if status.is_success() => Ok(response.into_body()),
        status => {
            let message = format!(
                "the attachment store has answered {status}; check its address, its token and its limits"
            );
            Err(Error::new(ErrorReason::AttachmentUnavailable, message)
                .temporary(status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS))
        }
    }
}

//! Objects in an S3 bucket, through `object_store` and this process's own HTTP client.

use std::{
    env,
    error::Error,
    io, iter,
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt};
use http::{Request, Response, StatusCode, header::CONTENT_LENGTH};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use object_store::{
    ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, PutOptions, PutPayload, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key},
    client::{
        self, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
        HttpService,
    },
};
use service_kit::{
    net::tcp_network,
    outbound::{HttpClient, Proxy, read_body},
};
use tokio::{sync::Semaphore, time::timeout};

use super::{
    Chunks, IDLE_TIMEOUT,
    backend::{Backend, Listed, Listing},
    folder::{self, unless_missing},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PUT_TIMEOUT: Duration = Duration::from_secs(120);
const RETRIES: usize = 2;
/// Further files wait in the spool, where they need no memory.
const PUTS_MAX: usize = 16;
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// An S3 bucket. The credentials come from the environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketConfig {
    pub name: String,
    /// `None` for Amazon S3.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// CAs (PEM), if not those of the system.
    pub ca: Option<PathBuf>,
}

pub(super) struct Bucket {
    s3: AmazonS3,
    puts: Semaphore,
}

/// The body of an upload. The library would hold the file, or 5 MiB of it, in memory, so it signs an empty request, and the [`Connector`]
/// adds this.
#[derive(Clone)]
struct Spooled {
    path: PathBuf,
    bytes: u64,
}

/// Reads the library's settings from environment variables. A Secret that was made from a file has a line end after each value.
fn from_variables(variables: impl Iterator<Item = (String, String)>) -> io::Result<AmazonS3Builder> {
    let mut s3 = AmazonS3Builder::new();
    for (name, value) in variables.filter(|(name, _)| name.starts_with("AWS_")) {
        let value = value.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}');
        match name.to_ascii_lowercase().parse() {
            // It would be that of the empty request.
            Err(_) | Ok(Key::Checksum) => {}
            Ok(_) if value.is_empty() => {}
            // The library panics if it cannot put these into a header.
            Ok(Key::AccessKeyId | Key::Token | Key::Region | Key::DefaultRegion)
                if !value.bytes().all(|byte| byte.is_ascii_graphic()) =>
            {
                return Err(io::Error::other(format!(
                    "{name} contains a space, a line end or a character that is not ASCII: correct it"
                )));
            }
            Ok(key) => s3 = s3.with_config(key, value),
        }
    }
    // Without any of these, the library would use the role of the machine, which nobody has chosen for this.
    let sources: [&[Key]; 4] = [
        &[Key::AccessKeyId, Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
        &[Key::ContainerCredentialsRelativeUri],
    ];
    if !sources.iter().any(|keys| keys.iter().all(|key| s3.get_config_value(key).is_some())) {
        return Err(io::Error::other(
            "the bucket needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the pod or the task a role",
        ));
    }
    Ok(s3)
}

impl Bucket {
    pub(super) fn open(config: &BucketConfig) -> io::Result<Self> {
        let variables =
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let mut s3 = from_variables(variables)?.with_bucket_name(&config.name);
        for (key, value) in [(Key::Endpoint, &config.endpoint), (Key::Region, &config.region)] {
            s3 = value.iter().fold(s3, |s3, value| s3.with_config(key, value));
        }
        let is_plain = config.endpoint.as_ref().is_some_and(|url| url.starts_with("http:"));
        let proxy = Proxy::from_env().map_err(io::Error::other)?.filter(|_| !is_plain);
        let network = proxy.map_or_else(tcp_network, |proxy| proxy.over(tcp_network()));
        let client =
            HttpClient::for_transfers(network, config.ca.as_deref(), PUTS_MAX).map_err(io::Error::other)?;
        let s3 = s3
            .with_allow_http(is_plain)
            .with_disable_bulk_delete(true)
            .with_unsigned_payload(true)
            // This time includes the first attempt, so it has to be longer than a request that stalls.
            .with_retry(RetryConfig {
                max_retries: RETRIES,
                retry_timeout: PUT_TIMEOUT,
                ..RetryConfig::default()
            })
            .with_http_connector(Connector(client));
        Ok(Self { s3: s3.build()?, puts: Semaphore::new(PUTS_MAX) })
    }
}

/// Keeps the kind of the error that the [`Connector`] has returned, such as that of a full bucket.
fn with_kind(error: object_store::Error) -> io::Error {
    let mut causes = iter::successors(error.source(), |cause| (*cause).source());
    let kind = causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    io::Error::new(kind.unwrap_or(io::ErrorKind::Other), error)
}

#[tonic::async_trait]
impl Backend for Bucket {
    async fn put(&self, key: &str, spooled: &Path, bytes: u64) -> io::Result<()> {
        let mut options = PutOptions::default();
        options.extensions.insert(Spooled { path: spooled.to_owned(), bytes });
        let putting = async {
            let _turn = self.puts.acquire().await;
            self.s3.put_opts(&key.into(), PutPayload::new(), options).await
        };
        timeout(PUT_TIMEOUT, putting).await?.map(drop).map_err(with_kind)
    }

    async fn write(&self, key: &str, content: Vec<u8>) -> io::Result<()> {
        self.s3.put(&key.into(), content.into()).await.map(drop).map_err(with_kind)
    }

    async fn has(&self, key: &str) -> io::Result<bool> {
        Ok(unless_missing(self.s3.head(&key.into()).await.map_err(Into::into))?.is_some())
    }

    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Chunks> {
        let options = GetOptions::new().with_range(Some(range));
        Ok(self.s3.get_opts(&key.into(), options).await?.into_stream().err_into().boxed())
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        unless_missing(self.s3.delete(&key.into()).await.map_err(Into::into)).map(drop)
    }

    fn list(&self, prefix: &str) -> Listing {
        let listed = self.s3.list(Some(&prefix.into())).map_ok(|object| Listed {
            key: object.location.into(),
            modified_ms: object.last_modified.timestamp_millis().unsigned_abs(),
        });
        listed.err_into().boxed()
    }
}

#[derive(Clone, Debug)]
struct Connector(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.clone()))
    }
}

#[tonic::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let timed_out = |error: io::Error| HttpError::new(HttpErrorKind::Timeout, error);
        let is_upload = request.method() == http::Method::PUT;
        let (mut head, body) = request.into_parts();
        let response = if let Some(Spooled { path, bytes }) = head.extensions.remove() {
            let chunks = folder::read(path, 0..bytes).await;
            let chunks = chunks.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            // After a failed read the body is too short, which fails the request.
            let frames =
                chunks.filter_map(|chunk| std::future::ready(chunk.ok().map(|chunk| Ok(Frame::data(chunk)))));
            head.headers.insert(CONTENT_LENGTH, bytes.into());
            self.0.send_body(Request::from_parts(head, StreamBody::new(frames.boxed()))).await
        } else {
            let request = Request::from_parts(head, body.collect().await?.to_bytes());
            timeout(REQUEST_TIMEOUT, self.0.send(request)).await.map_err(|error| timed_out(error.into()))?
        };
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        if is_upload && !response.status().is_success() {
            let (head, body) = response.into_parts();
            let body = timeout(REQUEST_TIMEOUT, read_body(body, ERROR_BYTES_MAX)).await;
            let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default();
            return refused_upload(head, &body);
        }
        Ok(response.map(|body| {
            let chunks = tokio_stream::StreamExt::timeout(body.into_data_stream(), IDLE_TIMEOUT);
            HttpResponseBody::new(StreamBody::new(chunks.map(move |chunk| {
                let chunk = chunk.map_err(|error| timed_out(error.into()))?;
                chunk.map(Frame::data).map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))
            })))
        }))
    }
}

/// Passes on only the error's code, because the rest can repeat the signature. A full bucket is not tried again.
fn refused_upload(head: http::response::Parts, body: &[u8]) -> Result<HttpResponse, HttpError> {
    let code = str::from_utf8(body).ok().and_then(|xml| xml.split_once("<Code>")?.1.split('<').next());
    let code = code.unwrap_or_default();
    if head.status == StatusCode::INSUFFICIENT_STORAGE || code.contains("QuotaExceeded") {
        return Err(HttpError::new(HttpErrorKind::Unknown, io::Error::from(io::ErrorKind::StorageFull)));
    }
    Ok(Response::from_parts(head, code.to_owned().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> io::Result<AmazonS3Builder> {
        from_variables(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn keys_work_however_they_were_saved_or_are_refused_by_name() {
        let with_id = |id| read(&[("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", "secret\r\n")]);
        for id in ["id", "id\n", "id\r\n", " id ", "\u{feff}id"] {
            let values = [Key::AccessKeyId, Key::SecretAccessKey]
                .map(|key| with_id(id).unwrap().get_config_value(&key));
            assert_eq!(values, [Some("id".into()), Some("secret".into())]);
        }
        for id in ["i\nd", "i d", "ïd", "\n"] {
            assert!(with_id(id).unwrap_err().to_string().contains("AWS_ACCESS_KEY_ID"), "{id:?}");
        }
    }

    #[test]
    fn the_role_of_a_task_is_accepted_and_that_of_the_machine_is_not() {
        assert!(read(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/1")]).is_ok());
        assert!(read(&[("AWS_REGION", "eu-west-1")]).is_err());
    }
}

//! Objects in an S3 bucket, through `object_store` and this process's own HTTP client.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt};
use http::{Method, Request, StatusCode, header::CONTENT_LENGTH};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use object_store::{
    ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key},
    client::{
        self, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
        HttpService,
    },
    signer::Signer,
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
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Further files wait in the spool, where they need no memory.
const PUTS_MAX: usize = 16;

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
    client: HttpClient,
    puts: Semaphore,
}

impl Bucket {
    pub(super) fn open(config: &BucketConfig) -> io::Result<Self> {
        let mut s3 = AmazonS3Builder::from_env().with_bucket_name(&config.name);
        // Without any of these, the library would use the role of the machine, which nobody has chosen for this.
        let sources = [
            [Key::AccessKeyId, Key::SecretAccessKey],
            [Key::WebIdentityTokenFile, Key::RoleArn],
            [Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
        ];
        if !sources.iter().any(|keys| keys.iter().all(|key| s3.get_config_value(key).is_some())) {
            return Err(io::Error::other(
                "the bucket needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the pod a role",
            ));
        }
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
            .with_retry(RetryConfig {
                max_retries: RETRIES,
                retry_timeout: REQUEST_TIMEOUT,
                ..RetryConfig::default()
            })
            .with_http_connector(Connector(client.clone()));
        Ok(Self { s3: s3.build()?, client, puts: Semaphore::new(PUTS_MAX) })
    }

    /// The library's own uploads hold the file, or 5 MiB of it, in memory. So it only signs this request.
    async fn put_once(&self, key: &str, spooled: &Path, bytes: u64) -> io::Result<()> {
        let url = self.s3.signed_url(Method::PUT, &key.into(), Duration::from_secs(900)).await?;
        // After a failed read the body is too short, which fails the request.
        let chunks = folder::read(spooled.to_owned(), 0..bytes).await?;
        let frames =
            chunks.filter_map(|chunk| std::future::ready(chunk.ok().map(|chunk| Ok(Frame::data(chunk)))));
        let request =
            Request::put(url.as_str()).header(CONTENT_LENGTH, bytes).body(StreamBody::new(frames.boxed()));
        let (head, body) = self.client.send_body(request.map_err(io::Error::other)?).await?.into_parts();
        let body = read_body(body, 64 * 1024).await?.to_bytes();
        // The rest of an error can repeat the signature.
        let code = str::from_utf8(&body).ok().and_then(|xml| xml.split_once("<Code>")?.1.split('<').next());
        let code = code.unwrap_or_default();
        match head.status {
            status if status.is_success() => Ok(()),
            status if status == StatusCode::INSUFFICIENT_STORAGE || code.contains("QuotaExceeded") => {
                Err(io::ErrorKind::StorageFull.into())
            }
            status => {
                Err(io::Error::other(format!("the S3 server has answered an upload with {status} {code}")))
            }
        }
    }
}

#[tonic::async_trait]
impl Backend for Bucket {
    async fn put(&self, key: &str, spooled: &Path, bytes: u64) -> io::Result<()> {
        let putting = async {
            let _turn = self.puts.acquire().await;
            // S3 servers fail a request now and then, and expect it to be repeated.
            for _ in 0..RETRIES {
                match self.put_once(key, spooled, bytes).await {
                    Err(error) if error.kind() == io::ErrorKind::Other => {
                        tokio::time::sleep(RETRY_PAUSE).await
                    }
                    ended => return ended,
                }
            }
            self.put_once(key, spooled, bytes).await
        };
        timeout(PUT_TIMEOUT, putting).await?
    }

    async fn write(&self, key: &str, content: Vec<u8>) -> io::Result<()> {
        Ok(self.s3.put(&key.into(), content.into()).await.map(drop)?)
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
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let response =
            timeout(REQUEST_TIMEOUT, self.0.send(request)).await.map_err(|error| timed_out(error.into()))?;
        Ok(response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?.map(|body| {
            let chunks = tokio_stream::StreamExt::timeout(body.into_data_stream(), IDLE_TIMEOUT);
            HttpResponseBody::new(StreamBody::new(chunks.map(move |chunk| {
                let chunk = chunk.map_err(|error| timed_out(error.into()))?;
                chunk.map(Frame::data).map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))
            })))
        }))
    }
}

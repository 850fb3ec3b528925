//! Raw requests to a gateway's attachment store.

use bytes::Bytes;
use http::{HeaderMap, Request, request::Builder};
use http_body_util::{BodyExt, Full};
use rand::Rng;
use service_kit::channel::Channel;
use sha2::{Digest, Sha256};
use tonic::{body::Body, codegen::Service};

use crate::{Cluster, cluster::Gateway};

/// Bytes, and their name in a store.
#[derive(Clone)]
pub struct File {
    pub hash: String,
    pub data: Bytes,
}

impl File {
    pub fn of(data: impl Into<Bytes>) -> Self {
        let data = data.into();
        Self { hash: hex::encode(Sha256::digest(&data)), data }
    }

    /// No two are the same, and no two of their parts.
    pub fn random(bytes: usize) -> Self {
        let mut block = vec![0; bytes.min(100_003)];
        rand::rng().fill_bytes(&mut block);
        Self::of(Bytes::from(block.repeat(bytes / block.len().max(1) + 1)).slice(..bytes))
    }
}

/// One person's connection.
#[derive(Clone)]
pub struct Caller {
    channel: Channel,
    pub headers: HeaderMap,
}

impl Caller {
    pub fn new(cluster: &Cluster, gateway: &Gateway, person: &str) -> anyhow::Result<Self> {
        let dialer = cluster.client_dialer()?;
        Ok(Self {
            channel: dialer.channel(gateway.address()),
            headers: dialer.metadata(person.as_bytes()).into_headers(),
        })
    }

    /// With one more header. Panics if that is invalid.
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut caller = self.clone();
        caller.headers.insert(name, value.parse().expect("a valid header"));
        caller
    }

    /// The error is the status and the reason, such as `507 QUOTA`.
    pub async fn send(&self, request: Builder, body: Body) -> Result<http::Response<Body>, String> {
        let mut request = request.body(body).map_err(|error| error.to_string())?;
        request.headers_mut().extend(self.headers.clone());
        let response = self.channel.clone().call(request).await.map_err(|error| error.to_string())?;
        let reason = response
            .headers()
            .get("concordat-reason")
            .and_then(|reason| reason.to_str().ok())
            .unwrap_or_default();
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(format!("{} {reason}", response.status().as_u16()))
        }
    }

    pub async fn put_body(&self, hash: &str, bytes: usize, body: Body) -> Result<u16, String> {
        let request = Request::put(format!("/attachments/{hash}")).header("content-length", bytes);
        Ok(self.send(request, body).await?.status().as_u16())
    }

    pub async fn put(&self, file: &File) -> Result<u16, String> {
        self.put_body(&file.hash, file.data.len(), Body::new(Full::new(file.data.clone()))).await
    }

    /// With the file, or only with its name.
    pub async fn renew(&self, file: &File, with_body: bool) -> Result<u16, String> {
        let data = if with_body { file.data.clone() } else { Bytes::new() };
        self.put(&File { hash: format!("{}?renew", file.hash), data }).await
    }

    pub async fn open(&self, hash: &str) -> Result<http::Response<Body>, String> {
        self.send(Request::get(format!("/attachments/{hash}")), Body::empty()).await
    }

    /// Succeeds if the gateway returns exactly this file.
    pub async fn get(&self, file: &File) -> Result<(), String> {
        let body =
            self.open(&file.hash).await?.into_body().collect().await.map_err(|error| error.to_string())?;
        if body.to_bytes() == file.data { Ok(()) } else { Err("other bytes".into()) }
    }
}

//! A real S3 server on loopback, with TLS and credentials: SeaweedFS.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Request;
use serde_json::json;
use service_kit::{
    net::tcp_network,
    outbound::{HttpClient, read_body},
    tls::Role,
};

use crate::{Cluster, Ports, Service, limits::READY_DEADLINE, process::Spec, wait::eventually};

/// Gateways use this bucket. Only its listing needs no credentials.
const BUCKET: &str = "attachments";
const KEYS: [&str; 2] = ["testbed", "the-secret-of-the-testbed"];

pub struct S3 {
    pub service: Service,
    pub client: HttpClient,
    url: String,
    _ports: Ports,
}

/// The program `weed`, which is installed if necessary.
pub fn program() -> anyhow::Result<PathBuf> {
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/seaweedfs.sh")).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?.trim().into())
}

impl S3 {
    /// Starts the server, and points all gateways of a prepared cluster to it.
    pub async fn start(binary: PathBuf, cluster: &Cluster) -> anyhow::Result<Self> {
        let (dir, mut ports) = (cluster.dir().join("s3"), Ports::new());
        let address = ports.take()?;
        let (host, url) = (address.ip().to_string(), format!("https://{address}"));
        let tls = cluster
            .certificates()
            .context("the cluster has no CA")?
            .server_files(Role::Gateway("s3".into()), &host)?;
        let identities = json!({ "identities": [
            { "name": "gateway", "credentials": [{ "accessKey": KEYS[0], "secretKey": KEYS[1] }], "actions": ["Admin"] },
            { "name": "anonymous", "actions": ["Admin:open", "Read:open", "Write:open", format!("List:{BUCKET}")] },
        ] });
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("s3.json"), identities.to_string())?;
        let fixed = "server -s3 -s3.port.iceberg=0 -master.telemetry=false -master.volumeSizeLimitMB=1024 -volume.max=64";
        let mut args = Vec::from_iter(fixed.split(' ').map(str::to_owned));
        args.extend([
            format!("-ip={host}"),
            format!("-ip.bind={host}"),
            format!("-s3.port={}", address.port()),
        ]);
        let filer = ports.take()?;
        args.push(format!("-filer.port={}", filer.port()));
        for flag in [
            "master.port",
            "master.port.grpc",
            "volume.port",
            "volume.port.grpc",
            "filer.port.grpc",
            "s3.port.grpc",
        ] {
            args.push(format!("-{flag}={}", ports.take()?.port()));
        }
        let paths = [
            ("s3.config", dir.join("s3.json")),
            ("s3.cert.file", tls.certificate),
            ("s3.key.file", tls.key),
            ("dir", dir),
        ];
        args.extend(paths.map(|(flag, path)| format!("-{flag}={}", path.display())));
        let (name, log) = ("s3".to_owned(), cluster.dir().join("s3.log"));
        let service = Service::new(Spec { name, binary, args, log, env: [].into(), admin: String::new() });
        service.start()?;
        let client = HttpClient::for_transfers(tcp_network(), Some(&tls.ca), 2)?;
        // A bucket is a folder of the filer.
        let steps = [
            ("POST", format!("http://{filer}/buckets/{BUCKET}/")),
            ("POST", format!("http://{filer}/buckets/open/")),
            ("PUT", format!("{url}/open/ready")),
        ];
        for (method, target) in steps {
            let attempt = async || {
                // The first object with data makes the server create its volumes, which can fail that request.
                let body = Bytes::from(vec![1; if method == "PUT" { 1 << 20 } else { 0 }]);
                let request = Request::builder()
                    .method(method)
                    .uri(&target)
                    .header("content-length", body.len())
                    .body(body)
                    .ok()?;
                client.send(request).await.ok()?.status().is_success().then_some(())
            };
            eventually(target.clone(), 2 * READY_DEADLINE, attempt)
                .await
                .with_context(|| service.log_tail())?;
        }
        for gateway in cluster.gateways() {
            let flags = [("bucket", BUCKET), ("endpoint", &url), ("ca", &tls.ca.to_string_lossy())];
            gateway.service().add_args(flags.map(|(flag, value)| format!("--attachment-s3-{flag}={value}")));
            for (name, value) in
                [("AWS_ACCESS_KEY_ID", KEYS[0]), ("AWS_SECRET_ACCESS_KEY", KEYS[1]), ("NO_PROXY", "*")]
            {
                gateway.service().set_env(name, value);
            }
        }
        Ok(Self { service, client, url, _ports: ports })
    }

    /// The address of an object that anybody can write and read.
    pub fn open_url(&self, name: &str) -> String {
        format!("{}/open/{name}", self.url)
    }

    /// The listing of the gateways' bucket, as XML.
    pub async fn listing(&self) -> anyhow::Result<String> {
        let response = self
            .client
            .send(Request::get(format!("{}/{BUCKET}?list-type=2", self.url)).body(Bytes::new())?)
            .await?;
        ensure!(response.status().is_success(), "the listing has failed with {}", response.status());
        Ok(String::from_utf8(read_body(response.into_body(), 1 << 20).await?.to_bytes().into())?)
    }
}

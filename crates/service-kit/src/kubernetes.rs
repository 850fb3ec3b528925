//! What pods ask the Kubernetes API about the StatefulSet that they belong to.

use std::{env, io, path::Path, sync::Arc, time::Duration};

use axum::body::{Body, to_bytes};
use http::{
    Method, Request, StatusCode,
    header::{ACCEPT, AUTHORIZATION},
};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::{net::SharedNetwork, tls::crypto_provider};

/// What Kubernetes puts into pods that may ask it: `token`, `ca.crt` and `namespace`.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const LIMIT: Duration = Duration::from_secs(5);
const ANSWER_BYTES: usize = 1024 * 1024;

/// How many pods the StatefulSet `set` of this pod's namespace is to have. None if there is no such set (any more).
///
/// # Errors
/// This is no pod, it may not ask, or nobody answers.
pub async fn replicas(network: &SharedNetwork, set: &str) -> io::Result<Option<u64>> {
    let scale = call(network, Method::GET, &format!("apis/apps/v1/{{}}/statefulsets/{set}/scale")).await?;
    // Kubernetes leaves out a 0.
    Ok(scale.map(|scale| scale["spec"]["replicas"].as_u64().unwrap_or(0)))
}

/// Deletes `pod` if it was made before the last change of the StatefulSet `set`, which then makes it anew. By itself the set waits with
/// that until all pods that it has changed already are ready. Returns whether the pod was deleted.
///
/// # Errors
/// As for [`replicas`].
pub async fn renew(network: &SharedNetwork, set: &str, pod: &str) -> io::Result<bool> {
    let set = call(network, Method::GET, &format!("apis/apps/v1/{{}}/statefulsets/{set}")).await?;
    let path = format!("api/v1/{{}}/pods/{pod}");
    let Some((set, found)) = set.zip(call(network, Method::GET, &path).await?) else { return Ok(false) };
    if !is_outdated(&set, &found) {
        return Ok(false);
    }
    Ok(call(network, Method::DELETE, &path).await?.is_some())
}

fn is_outdated(set: &Value, pod: &Value) -> bool {
    let seen = set["status"]["observedGeneration"] == set["metadata"]["generation"];
    let (wanted, has) =
        (&set["status"]["updateRevision"], &pod["metadata"]["labels"]["controller-revision-hash"]);
    seen && wanted.is_string() && has.is_string() && wanted != has
}

/// Makes one call about an object of this pod's namespace, which stands for `{}` in the path. None if there is no such object.
async fn call(network: &SharedNetwork, method: Method, path: &str) -> io::Result<Option<Value>> {
    let (host, port) = server(|key| env::var(key).ok()).ok_or_else(|| {
        let message = "this process is not running in a Kubernetes pod: KUBERNETES_SERVICE_HOST is not set";
        io::Error::new(io::ErrorKind::NotFound, message)
    })?;
    let account = Path::new(ACCOUNT);
    // Read each time: Kubernetes replaces the token every hour.
    let read = |file: &str| {
        let path = account.join(file);
        let text = std::fs::read_to_string(&path);
        text.map(|text| text.trim().to_owned())
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    };
    let (token, namespace) = (read("token")?, read("namespace")?);
    let trusted: Result<Vec<_>, _> =
        CertificateDer::pem_file_iter(account.join("ca.crt")).and_then(Iterator::collect);
    let tls = TlsConnector::from(tls(trusted.map_err(io::Error::other)?)?);
    let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
    let server = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let url = format!("https://{server}/{}", path.replace("{}", &format!("namespaces/{namespace}")));
    let asking = async {
        let io = network.dial(server).await?;
        ask(tls.connect(name, io).await?, method, &url, &token).await
    };
    timeout(LIMIT, asking).await.unwrap_or_else(|_| {
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the Kubernetes API did not respond within {LIMIT:?}"),
        ))
    })
}

/// Host and port of the API, as every pod is told them.
fn server(variable: impl Fn(&str) -> Option<String>) -> Option<(String, String)> {
    Some((variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?))
}

/// TLS with a server that shows one of these certificates, or one that they have signed.
fn tls(trusted: Vec<CertificateDer<'static>>) -> io::Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Trusted::new(trusted)?))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Small clusters have an API whose certificate has signed itself. Rustls alone takes no CA's certificate for a server's.
#[derive(Debug)]
struct Trusted {
    itself: Vec<CertificateDer<'static>>,
    signed: Arc<WebPkiServerVerifier>,
}

impl Trusted {
    fn new(itself: Vec<CertificateDer<'static>>) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(itself.iter().cloned());
        let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider())
            .build()
            .map_err(io::Error::other)?;
        Ok(Self { itself, signed })
    }
}

impl ServerCertVerifier for Trusted {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.itself.iter().any(|known| known == shown) {
            return self.signed.verify_server_cert(shown, chain, name, ocsp, now);
        }
        verify_server_name(&ParsedCertificate::try_from(shown)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls12_signature(message, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls13_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

async fn ask(
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    method: Method,
    url: &str,
    token: &str,
) -> io::Result<Option<Value>> {
    let (mut api, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(io)).await.map_err(io::Error::other)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::builder()
        .method(method)
        .uri(url)
        .header(AUTHORIZATION, format!("Bearer {token}"))
        .header(ACCEPT, "application/json")
        .body(Body::empty())
        .map_err(io::Error::other)?;
    let answer = api.send_request(request).await.map_err(io::Error::other)?;
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(None),
        status => {
            let is_refused = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
            let kind = if is_refused { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other };
            return Err(io::Error::new(kind, format!("the Kubernetes API returned {status} for {url}")));
        }
    }
    let body = to_bytes(Body::new(answer.into_body()), ANSWER_BYTES).await.map_err(io::Error::other)?;
    Ok(Some(serde_json::from_slice(&body)?))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::StreamExt;
    use http::Response;
    use hyper::{server::conn::http2, service::service_fn};
    use serde_json::json;

    use super::*;
    use crate::net::tcp_network;

    /// What is made of one answer of the API.
    async fn answered(status: StatusCode, body: &'static str) -> io::Result<Option<Value>> {
        let network = tcp_network();
        let mut incoming = network.listen("127.0.0.1:0".into()).await.unwrap();
        let address = incoming.local_addr().to_string();
        let api = service_fn(move |request: Request<hyper::body::Incoming>| async move {
            let known =
                request.headers()[AUTHORIZATION] == "Bearer secret" && request.uri().path() == "/scale";
            let status = if known { status } else { StatusCode::UNAUTHORIZED };
            Ok::<_, Infallible>(Response::builder().status(status).body(Body::from(body)).unwrap())
        });
        let _server = AbortOnDropHandle::new(tokio::spawn(async move {
            let io = TokioIo::new(incoming.next().await.unwrap().unwrap());
            http2::Builder::new(TokioExecutor::new()).serve_connection(io, api).await
        }));
        let io = network.dial(address.clone()).await.unwrap();
        ask(io, Method::GET, &format!("http://{address}/scale"), "secret").await
    }

    #[tokio::test]
    async fn an_answer_a_missing_object_and_a_refusal_are_told_apart() {
        assert_eq!(answered(StatusCode::OK, r#"{"spec":{}}"#).await.unwrap(), Some(json!({"spec": {}})));
        assert_eq!(answered(StatusCode::NOT_FOUND, "{}").await.unwrap(), None);
        assert!(answered(StatusCode::FORBIDDEN, "{}").await.unwrap_err().to_string().contains("403"));
        assert!(answered(StatusCode::OK, "<html>").await.is_err());
    }

    #[test]
    fn a_pod_is_outdated_if_the_set_has_another_revision_by_now() {
        let set = |observed| json!({"metadata": {"generation": 2}, "status": {"observedGeneration": observed, "updateRevision": "n-2"}});
        let pod = |revision| json!({"metadata": {"labels": {"controller-revision-hash": revision}}});
        assert!(is_outdated(&set(2), &pod("n-1")));
        assert!(!is_outdated(&set(2), &pod("n-2")));
        assert!(!is_outdated(&set(1), &pod("n-1")), "the revision of the change is not known yet");
        assert!(!is_outdated(&json!({}), &json!({})));
    }

    #[test]
    fn a_server_shows_a_trusted_certificate_under_its_own_name_or_is_refused() {
        let made = || {
            let key = rcgen::KeyPair::generate().unwrap();
            let mut certificate = rcgen::CertificateParams::new(["10.97.0.1".to_owned()]).unwrap();
            certificate.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            certificate.self_signed(&key).unwrap().der().clone()
        };
        let (known, stranger) = (made(), made());
        let trusted = Trusted::new(vec![known.clone()]).unwrap();
        let takes = |shown, name: &str| {
            let name = ServerName::try_from(name.to_owned()).unwrap();
            trusted.verify_server_cert(shown, &[], &name, &[], UnixTime::now()).is_ok()
        };
        assert!(takes(&known, "10.97.0.1"));
        assert!(!takes(&known, "10.97.0.2"));
        assert!(!takes(&stranger, "10.97.0.1"));
    }
}

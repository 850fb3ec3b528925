//! What a listener offers to whom: versions of TLS, ALPN, and the request for a certificate.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use concordat_certs::{Authority, Lifetime};
use futures::StreamExt;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SignatureScheme, SupportedProtocolVersion,
    client::ResolvesClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use service_kit::{
    net::tcp_network,
    tls::{ClientProof, Role, RoleKind, TlsNetwork, public_client_network},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::tls::{DOMAIN, Party, hosts};

const BROWSER: &[&str] = &["h2", "http/1.1"];
const GRPC: &[&str] = &["grpc-exp", "h2"];

#[derive(Debug, Default)]
struct WasAsked(AtomicBool);

impl ResolvesClientCert for WasAsked {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The protocol that is agreed on and whether a certificate is asked for, or the error.
async fn handshake(
    proof: ClientProof,
    version: &'static SupportedProtocolVersion,
    offered: &[&str],
) -> Result<(String, bool), String> {
    let authority = Authority::new(DOMAIN, Lifetime::days(1)).unwrap();
    let network = Party::role(&authority, Role::Gateway("g".into())).network(RoleKind::Node, proof);
    let incoming = network.listen("127.0.0.1:0".into()).await.unwrap();
    let io = tcp_network().dial(incoming.local_addr().to_string()).await.unwrap();
    tokio::spawn(incoming.collect::<Vec<_>>());
    let (mut roots, asked) = (RootCertStore::empty(), Arc::new(WasAsked::default()));
    roots.add(CertificateDer::from_pem_slice(authority.certificate().as_bytes()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(service_kit::tls::crypto_provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(asked.clone());
    config.alpn_protocols = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
    let connecting = TlsConnector::from(Arc::new(config)).connect("127.0.0.1".try_into().unwrap(), io);
    let stream = connecting.await.map_err(|error| error.to_string())?;
    let agreed = String::from_utf8_lossy(stream.get_ref().1.alpn_protocol().unwrap_or_default()).into_owned();
    Ok((agreed, asked.0.load(Ordering::Relaxed)))
}

#[tokio::test]
async fn browsers_and_proxies_are_served_and_asked_for_a_certificate_only_if_that_is_wanted() {
    use ClientProof::{CertificateOrToken, Token, TokenOrGrpcCertificate};
    for version in [&TLS12, &TLS13] {
        for (proof, offered, agreed, is_asked) in [
            (TokenOrGrpcCertificate, BROWSER, "h2", false),
            (TokenOrGrpcCertificate, &["http/1.1"], "http/1.1", false),
            (TokenOrGrpcCertificate, &[], "", false),
            (TokenOrGrpcCertificate, GRPC, "h2", true),
            (CertificateOrToken, BROWSER, "h2", true),
            (Token, GRPC, "h2", false),
        ] {
            let got = handshake(proof, version, offered).await;
            assert_eq!(got, Ok((agreed.to_owned(), is_asked)), "{proof:?} {version:?} {offered:?}");
        }
    }
}

#[tokio::test]
async fn the_cluster_itself_insists_on_tls_1_3_and_http_2() {
    let proof = ClientProof::Certificate;
    assert_eq!(handshake(proof, &TLS13, GRPC).await, Ok(("h2".to_owned(), true)));
    assert!(handshake(proof, &TLS12, GRPC).await.unwrap_err().contains("ProtocolVersion"));
    assert!(handshake(proof, &TLS13, &["http/1.1"]).await.unwrap_err().contains("NoApplicationProtocol"));
}

#[tokio::test]
async fn clients_reach_a_server_that_has_only_tls_1_2_and_the_cluster_does_not() {
    let authority = Authority::new(DOMAIN, Lifetime::days(1)).unwrap();
    let party = Party::role(&authority, Role::Client(b"ann".to_vec()));
    let dialers = [
        (public_client_network(tcp_network(), Some(&party.files.ca)).unwrap(), true),
        (TlsNetwork::public_client(tcp_network(), party.credentials()), true),
        (party.dialer(), false),
    ];
    let issued = authority.issue(&Role::Node(Some(1)), &hosts(), Lifetime::days(1)).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()];
    let config = ServerConfig::builder_with_provider(service_kit::tls::crypto_provider())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap());
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let mut incoming = tcp_network().listen("127.0.0.1:0".into()).await.unwrap();
    for (dialer, gets_through) in dialers {
        let dialing = dialer.dial(incoming.local_addr().to_string());
        let accepting = async { acceptor.accept(incoming.next().await.unwrap().unwrap()).await };
        assert_eq!(tokio::join!(dialing, accepting).0.is_ok(), gets_through);
    }
}

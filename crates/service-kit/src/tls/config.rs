//! From the bytes of files to what rustls works with. Everything is checked here, before anybody uses it.

use std::{path::Path, sync::Arc, time::Duration};

use rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, RootCertStore, ServerConfig, SupportedProtocolVersion,
    WantsVerifier, WantsVersions,
    client::{Resumption, WebPkiServerVerifier},
    pki_types::{CertificateDer, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::{TLS12, TLS13},
};
use tokio::sync::watch;

use super::{
    credentials::{Contents, Files},
    crypto_provider,
    error::TlsError,
    identity::PeerIdentity,
    pem,
    revocation::{Lists, Revoked},
    validity::Validity,
    verifiers::{Clients, Servers},
};

/// HTTP/2 over TLS (RFC 9113 section 3.2).
pub(super) const H2: &[u8] = b"h2";
/// For gRPC-Web through proxies and clients without HTTP/2.
pub(super) const HTTP1: &[u8] = b"http/1.1";

type Versions = &'static [&'static SupportedProtocolVersion];
const IN_CLUSTER: Versions = &[&TLS13];
/// Load balancers, proxies and push services may have TLS 1.2 only.
const PUBLIC: Versions = &[&TLS13, &TLS12];

/// What credentials amount to.
#[derive(Debug)]
pub(super) struct Configs {
    /// Accepts only those who show a certificate of the CA.
    pub(super) cluster_server: Arc<ServerConfig>,
    /// Shows the certificate, and takes only servers of the CA.
    pub(super) cluster_client: Arc<ClientConfig>,
    /// Asks clients for a certificate, and accepts those without one too.
    pub(super) asking_server: Arc<ServerConfig>,
    /// Asks for no certificate.
    pub(super) token_server: Arc<ServerConfig>,
    /// Shows the certificate to a gateway, or to a proxy in front of it.
    pub(super) public_client: Arc<ClientConfig>,
    /// Whom the certificate stands for; a public server's certificate names nobody.
    pub(super) identity: Option<PeerIdentity>,
    /// The certificate and its intermediates.
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// Of the whole chain, its root included.
    pub(super) validity: Validity,
}

/// Builds everything out of the contents of files, and checks that the certificate is valid at `now` (seconds since 1970).
pub(super) fn build(
    files: &Files,
    contents: &Contents,
    lists: &Lists,
    now: u64,
) -> Result<Configs, TlsError> {
    let path = || files.certificate.clone();
    let chain = certificates("certificate", &files.certificate, &contents.certificate)?;
    let identity = PeerIdentity::of_certificate(&chain[0])
        .map_err(|source| TlsError::Identity { path: path(), source })?;
    let key = pem::key(&contents.key).map_err(|problem| content("key", &files.key, &problem))?;
    let authorities = certificates("CA file", &files.ca, &contents.ca)?;
    let validity = Validity::of_path(&chain, &authorities)
        .ok_or_else(|| content("certificate", &files.certificate, "it cannot be decoded"))?;
    let revoked = Arc::clone(&lists.borrow());
    let roots = roots(&files.ca, authorities, &revoked)?;
    let verifier = |optional: bool| {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), crypto_provider());
        let builder = if optional { builder.allow_unauthenticated() } else { builder };
        builder.build().map_err(|error| content("CA file", &files.ca, &error.to_string()))
    };

    // What one's own peers would refuse is refused here first.
    let unverified = |problem: &str| TlsError::Unverified { path: path(), problem: problem.to_owned() };
    // Without the CA file: rustls does not look at the dates of a trust anchor.
    let begins_at = Validity::of_path(&chain, &[]).map_or(0, |shown| shown.begins_at);
    if begins_at > now {
        return Err(TlsError::NotYetValid { path: path(), seconds: begins_at - now });
    }
    if revoked.any_of(&chain) {
        return Err(unverified("it is revoked; request a new one"));
    }
    let required = verifier(false)?;
    if identity.is_some() {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        required.verify_client_cert(&chain[0], &chain[1..], now).map_err(|e| unverified(&e.to_string()))?;
    } else if Validity::of_path(&chain[..1], &[]).is_some_and(|leaf| leaf.expires_at <= now) {
        // Only the leaf: clients may know another path to their roots than the one in the file.
        return Err(unverified("it has expired"));
    }

    let pair = |error: rustls::Error| TlsError::Pair { path: path(), problem: error.to_string() };
    let server = |versions: Versions, protocols: &[&[u8]], verifier: Arc<dyn ClientCertVerifier>| {
        let mut config = with_versions(ServerConfig::builder_with_provider(crypto_provider()), versions)?
            .with_client_cert_verifier(Arc::new(Clients { verifier, lists: lists.clone() }))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(pair)?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        // A resumed session would be of a certificate that was checked long ago.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok::<_, TlsError>(Arc::new(config))
    };
    let servers = servers(&files.ca, Arc::clone(&roots), lists.clone())?;
    let client = |versions: Versions| {
        let config = with_versions(ClientConfig::builder_with_provider(crypto_provider()), versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&servers) as _)
            .with_client_auth_cert(chain.clone(), key.clone_key());
        config.map(for_grpc).map(Arc::new).map_err(pair)
    };
    Ok(Configs {
        cluster_server: server(IN_CLUSTER, &[H2], required)?,
        cluster_client: client(IN_CLUSTER)?,
        asking_server: server(PUBLIC, &[H2, HTTP1], verifier(true)?)?,
        token_server: server(PUBLIC, &[H2, HTTP1], WebPkiClientVerifier::no_client_auth())?,
        public_client: client(PUBLIC)?,
        identity,
        chain,
        validity,
    })
}

/// The certificates that the lists in a CA file, and in a file of lists, revoke.
pub(super) fn revoked(ca: (&Path, &[u8]), crl: Option<(&Path, &[u8])>) -> Result<Revoked, TlsError> {
    // A CA file that is being written may be empty; that takes no revocation back.
    certificates("CA file", ca.0, ca.1)?;
    let mut revoked = Revoked::default();
    let mut add = |what, path, lists: Result<Vec<Vec<u8>>, String>| {
        let added = lists.and_then(|lists| lists.iter().try_for_each(|list| revoked.add(list)));
        added.map_err(|problem| content(what, path, &problem))
    };
    add("CA file", ca.0, pem::revocation_lists(ca.1))?;
    if let Some((path, bytes)) = crl {
        let lists = pem::revocation_lists(bytes).and_then(|lists| match lists.is_empty() {
            true => Err("it contains no revocation list; expected -----BEGIN X509 CRL-----".to_owned()),
            false => Ok(lists),
        });
        add("CRL file", path, lists)?;
    }
    Ok(revoked)
}

/// A client that shows nothing, and takes servers of these CAs (PEM), or of those that the system trusts.
pub(super) fn anonymous_client(ca: Option<(&Path, &[u8])>) -> Result<ClientConfig, TlsError> {
    let builder = with_versions(ClientConfig::builder_with_provider(crypto_provider()), PUBLIC)?;
    let builder = match ca {
        Some((path, bytes)) => {
            let revoked = revoked((path, bytes), None)?;
            let roots = roots(path, certificates("CA file", path, bytes)?, &revoked)?;
            let servers = servers(path, roots, watch::channel(Arc::new(revoked)).1)?;
            builder.dangerous().with_custom_certificate_verifier(servers)
        }
        // iOS does not hand out its roots.
        #[cfg(target_os = "ios")]
        None => {
            let verifier = rustls_platform_verifier::Verifier::new(Arc::clone(builder.crypto_provider()));
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier.map_err(|_| {
                TlsError::Arguments("the system's root certificates cannot be used: specify a CA file")
            })?))
        }
        #[cfg(not(target_os = "ios"))]
        None => {
            let mut store = RootCertStore::empty();
            // Roots that do not decode are left out, as every other program on the machine does.
            store.add_parsable_certificates(system_roots());
            builder.with_root_certificates(store)
        }
    };
    Ok(for_grpc(builder.with_no_client_auth()))
}

#[cfg(not(target_os = "ios"))]
fn system_roots() -> Vec<rustls::pki_types::CertificateDer<'static>> {
    /// From Android 14 on, the first is kept up to date and the second is not.
    const ANDROID: [&str; 2] = ["/apex/com.android.conscrypt/cacerts", "/system/etc/security/cacerts"];
    match ANDROID.iter().map(Path::new).find(|folder| cfg!(target_os = "android") && folder.is_dir()) {
        Some(folder) => rustls_native_certs::load_certs_from_paths(None, Some(folder)).certs,
        None => rustls_native_certs::load_native_certs().certs,
    }
}

fn with_versions<Side: ConfigSide>(
    builder: ConfigBuilder<Side, WantsVersions>,
    versions: Versions,
) -> Result<ConfigBuilder<Side, WantsVerifier>, TlsError> {
    builder.with_protocol_versions(versions).map_err(|_| {
        TlsError::Arguments(
            "the installed rustls CryptoProvider has no cipher suite for the required TLS versions",
        )
    })
}

fn for_grpc(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![H2.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

fn servers(path: &Path, roots: Arc<RootCertStore>, lists: Lists) -> Result<Arc<Servers>, TlsError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, crypto_provider()).build();
    let verifier = verifier.map_err(|error| content("CA file", path, &error.to_string()))?;
    Ok(Arc::new(Servers { verifier, lists }))
}

/// Without intermediate CAs that are revoked: as roots they would vouch for their certificates by themselves.
fn roots(
    path: &Path,
    authorities: Vec<CertificateDer<'static>>,
    revoked: &Revoked,
) -> Result<Arc<RootCertStore>, TlsError> {
    let mut store = RootCertStore::empty();
    for authority in authorities.into_iter().filter(|authority| !revoked.any_of([authority])) {
        store.add(authority).map_err(|error| content("CA file", path, &error.to_string()))?;
    }
    Ok(Arc::new(store))
}

fn certificates(
    what: &'static str,
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(bytes).map_err(|problem| content(what, path, &problem))
}

fn content(what: &'static str, path: &Path, problem: &str) -> TlsError {
    TlsError::Content { what, path: path.to_owned(), problem: problem.to_owned() }
}

//! One CA and one signer of tokens for all gateways and clients of a test program.

use std::{fs, sync::LazyLock};

use concordat_certs::{Authority, Lifetime, TokenSigner};
use mls_gateway::secured::{ClientArgs, Secured, TOKEN_AUDIENCE};
use ordering_service::dev::scratch;
use service_kit::{
    net::{SharedNetwork, tcp_network},
    tls::{Role, TlsArgs, public_client_network},
};
use tonic::{Request, metadata::AsciiMetadataValue};

static AUTHORITY: LazyLock<Authority> =
    LazyLock::new(|| Authority::new("test.concordat", Lifetime::days(1)).unwrap());
static SIGNER: LazyLock<TokenSigner> = LazyLock::new(|| TokenSigner::new().unwrap());

/// What a gateway with a certificate of the CA, which takes the signer's tokens, is made from.
pub fn secured() -> Secured {
    let (dir, role) = (scratch().unwrap(), Role::Gateway("test".into()));
    let issued = AUTHORITY.issue(&role, &["127.0.0.1".to_owned()], Lifetime::days(1)).unwrap();
    let put = |name: &str, text: &str| {
        fs::write(dir.join(name), text).unwrap();
        Some(dir.join(name))
    };
    let tls = TlsArgs {
        tls_cert: put("cert.pem", &issued.certificate),
        tls_key: put("key.pem", &issued.key),
        tls_ca: put("ca.pem", AUTHORITY.certificate()),
        ..TlsArgs::default()
    };
    let clients = ClientArgs { token_keys: put("tokens.pem", &SIGNER.public_key()), ..ClientArgs::default() };
    Secured::new(tcp_network(), &tls, &clients).unwrap()
}

/// TLS for a client that trusts the CA and shows no certificate.
pub fn client_network() -> SharedNetwork {
    let ca = tempfile::NamedTempFile::new().unwrap();
    fs::write(&ca, AUTHORITY.certificate()).unwrap();
    public_client_network(tcp_network(), Some(ca.path())).unwrap()
}

/// The value of the header `authorization` for this client.
pub fn bearer(name: &str) -> AsciiMetadataValue {
    format!("Bearer {}", SIGNER.sign(name, TOKEN_AUDIENCE, 24 * 3600).unwrap()).parse().unwrap()
}

/// A request with this client's token.
pub fn by<T>(name: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", bearer(name));
    request
}

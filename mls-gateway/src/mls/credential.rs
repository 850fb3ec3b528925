//! Whom a leaf's credential stands for (RFC 9420 section 5.3).

use public_group::wire::Credential;
use service_kit::tls::{PeerIdentity, Role};
use tls_codec::{Deserialize, VLBytes};
use x509_parser::prelude::{FromDer, X509Certificate};

const BASIC: u16 = 1;
const X509: u16 = 2;

/// The id of the client that a credential names. `None` for other credential types.
///
/// A basic credential is the client's id. The first certificate of an X.509 credential names the client as the certificates do that
/// clients show to the gateway, `spiffe://DOMAIN/concordat/client/ID`, or else by its subject's common name.
pub fn client_of(credential: Credential<'_>) -> Option<Vec<u8>> {
    match credential.kind {
        BASIC => Some(credential.content.to_vec()),
        X509 => {
            let certificate = VLBytes::tls_deserialize(&mut &credential.content[..]).ok()?;
            match PeerIdentity::of_certificate(certificate.as_slice()).ok()? {
                Some(PeerIdentity { role: Role::Client(id), .. }) => Some(id),
                Some(_) => None,
                None => {
                    let (_, certificate) = X509Certificate::from_der(certificate.as_slice()).ok()?;
                    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
                    Some(name.as_bytes().to_vec())
                }
            }
        }
        _ => None,
    }
}

//! Whom a leaf's credential stands for (RFC 9420 section 5.3).

use std::convert::Infallible;

use group_log::key_package::Credential;
use mls_rs::{
    ExtensionList, IdentityProvider,
    identity::{Credential as MlsCredential, CredentialType, SigningIdentity},
    time::MlsTime,
};
use mls_rs_core::identity::MemberValidationContext;
use service_kit::tls::{PeerIdentity, Role};
use tls_codec::{Deserialize, VLBytes};
use x509_parser::prelude::{FromDer, X509Certificate};

const BASIC: u16 = 1;
const X509: u16 = 2;

/// The id of the client that a credential names. Nothing if it is of a kind that no rule is known for.
///
/// A basic credential is the client's id. The first certificate of an X.509 credential names the client as the certificates do that
/// clients show to the gateway, `spiffe://DOMAIN/concordat/client/ID`, or else by its subject's common name.
pub fn client_of(credential: &Credential) -> Option<Vec<u8>> {
    match credential.kind {
        BASIC => Some(credential.content.clone()),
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

/// [`client_of`] for a leaf as it is kept here.
pub(super) fn client_in(identity: &SigningIdentity) -> Option<Vec<u8>> {
    client_of(&match &identity.credential {
        MlsCredential::Basic(basic) => Credential { kind: BASIC, content: basic.identifier.clone() },
        MlsCredential::Custom(other) => {
            Credential { kind: other.credential_type.raw_value(), content: other.data.clone() }
        }
        _ => return None,
    })
}

/// Takes every credential: whether one is genuine is for the members to say.
#[derive(Clone, Debug)]
pub(super) struct Credentials;

impl IdentityProvider for Credentials {
    type Error = Infallible;

    fn validate_member(
        &self,
        _: &SigningIdentity,
        _: Option<MlsTime>,
        _: MemberValidationContext<'_>,
    ) -> Result<(), Infallible> {
        Ok(())
    }

    fn validate_external_sender(
        &self,
        _: &SigningIdentity,
        _: Option<MlsTime>,
        _: Option<&ExtensionList>,
    ) -> Result<(), Infallible> {
        Ok(())
    }

    /// Tells leaves apart. One client may have several, until the older ones are removed.
    fn identity(&self, identity: &SigningIdentity, _: &ExtensionList) -> Result<Vec<u8>, Infallible> {
        Ok(identity.signature_key.to_vec())
    }

    /// A leaf may be replaced by another of the same client.
    fn valid_successor(
        &self,
        before: &SigningIdentity,
        after: &SigningIdentity,
        _: &ExtensionList,
    ) -> Result<bool, Infallible> {
        Ok(client_in(before) == client_in(after))
    }

    fn supported_types(&self) -> Vec<CredentialType> {
        vec![CredentialType::BASIC, CredentialType::new(X509)]
    }
}

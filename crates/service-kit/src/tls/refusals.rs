//! Connections that were refused: the log says whose certificate it was and why. Who called may be hidden behind a load balancer, so a
//! certificate is named by its issuer and number. Its own names are not shown: they may be a client's.

use std::{fmt::Debug, io, sync::Arc};

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::identity::PeerIdentity;
use crate::repeats::Repeats;

static CERTIFICATES: Repeats = Repeats::new();
static HANDSHAKES: Repeats = Repeats::new();

/// Checks as another verifier does, and logs what that refuses.
#[derive(Debug)]
pub(super) struct Told(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for Told {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.0.verify_client_cert(end_entity, intermediates, now);
        if let Err(error) = &verified {
            tell(end_entity, error);
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.0.requires_raw_public_keys()
    }
}

fn tell(certificate: &[u8], error: &Error) {
    let (issuer, number) = match X509Certificate::from_der(certificate) {
        Ok((_, certificate)) if certificate.issuer() == certificate.subject() => {
            ("itself".to_owned(), certificate.raw_serial_as_string())
        }
        Ok((_, certificate)) => (certificate.issuer().to_string(), certificate.raw_serial_as_string()),
        Err(_) => ("nobody".to_owned(), "none".to_owned()),
    };
    let whose = PeerIdentity::of_certificate(certificate).ok().flatten();
    let whose = whose.map_or_else(|| "nobody of a cluster".to_owned(), |identity| identity.to_string());
    if CERTIFICATES.is_due(&format!("{issuer} {number}")) {
        // The issuer's name is the stranger's choice: its control characters are escaped.
        tracing::warn!(%whose, ?issuer, number, "a certificate was refused: {error}");
    }
}

/// Logs why a handshake failed, if that is anybody's fault: probes of load balancers connect and go again.
pub(super) fn tell_handshake(error: &io::Error) {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return tracing::debug!(%error, "a connection ended in the handshake");
    };
    match error {
        // Was told when it was looked at.
        Error::InvalidCertificate(_) => {}
        error if !HANDSHAKES.is_due(&error.to_string()) => {}
        Error::AlertReceived(alert) => {
            tracing::warn!(
                ?alert,
                "a caller refuses this server's certificate: compare its CA file with this server's certificate"
            );
        }
        error => tracing::info!("a connection was refused: {error}"),
    }
}

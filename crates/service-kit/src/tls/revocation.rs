//! Certificate revocation lists (RFC 5280 section 5).
//!
//! The lists come from the operator's own files and are trusted as the CAs in those files are, so their signatures are not checked. rustls'
//! own check is not used: it consults only the first list of an issuer's name, which passes over an appended list, and refuses every
//! certificate of a second CA with the same name, as there is one while a CA is replaced.

use std::{collections::BTreeMap, future::pending, sync::Arc};

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use x509_parser::{
    prelude::{CertificateRevocationList, FromDer, ParsedExtension, X509Certificate, X509Extension},
    x509::ReasonCode,
};

/// The issuer's name and the serial number, as DER.
type Serial = (Vec<u8>, Vec<u8>);
/// Tells CAs with one name apart, where the CA writes it.
type AuthorityKey = Option<Vec<u8>>;

/// The certificates that some list revokes. A list counts also after its `nextUpdate`: revocation is final.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Revoked(BTreeMap<Serial, Vec<AuthorityKey>>);

impl Revoked {
    /// Adds the entries of one list (DER).
    pub(super) fn add(&mut self, list: &[u8]) -> Result<(), String> {
        let (_, list) = CertificateRevocationList::from_der(list)
            .map_err(|_| "it contains a revocation list that cannot be decoded".to_owned())?;
        let key = authority_key(list.extensions());
        for entry in list.iter_revoked_certificates() {
            if entry.reason_code().is_none_or(|(_, reason)| reason != ReasonCode::RemoveFromCRL) {
                let serial = (list.issuer().as_raw().to_vec(), entry.serial().to_bytes_be());
                self.0.entry(serial).or_default().push(key.clone());
            }
        }
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether one of these certificates is revoked.
    pub(super) fn any_of<'a>(&self, chain: impl IntoIterator<Item = &'a CertificateDer<'a>>) -> bool {
        !self.0.is_empty() && chain.into_iter().filter_map(|der| Id::of(der)).any(|id| self.holds(&id))
    }

    fn holds(&self, id: &Id) -> bool {
        let is_same_ca = |key: &AuthorityKey| key.is_none() || id.key.is_none() || *key == id.key;
        self.0.get(&id.serial).is_some_and(|keys| keys.iter().any(is_same_ca))
    }
}

/// What a list names a certificate by.
#[derive(Debug)]
struct Id {
    serial: Serial,
    key: AuthorityKey,
}

impl Id {
    fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let serial = (certificate.issuer().as_raw().to_vec(), certificate.serial.to_bytes_be());
        Some(Self { serial, key: authority_key(certificate.extensions()) })
    }
}

fn authority_key(extensions: &[X509Extension<'_>]) -> AuthorityKey {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|key| key.0.to_vec()),
        _ => None,
    })
}

/// The lists in force, as they are reloaded.
pub(super) type Lists = watch::Receiver<Arc<Revoked>>;

/// Whether the certificates that opened a connection have been revoked since. The default is never revoked. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct Revocation(Option<Arc<(Vec<Id>, Lists)>>);

impl Revocation {
    pub(super) fn of(chain: &[CertificateDer<'_>], lists: Lists) -> Self {
        let ids: Vec<_> = chain.iter().filter_map(|der| Id::of(der)).collect();
        Self((!ids.is_empty()).then(|| Arc::new((ids, lists))))
    }

    /// Whether a list in force names one of the certificates.
    pub fn is_revoked(&self) -> bool {
        self.0.as_deref().is_some_and(|(ids, lists)| ids.iter().any(|id| lists.borrow().holds(id)))
    }

    /// Completes when a list names one of the certificates.
    pub async fn revoked(self) {
        if let Some((ids, lists)) = self.0.as_deref()
            && lists.clone().wait_for(|revoked| ids.iter().any(|id| revoked.holds(id))).await.is_ok()
        {
            return;
        }
        pending().await
    }
}

//! A certificate, its key and the CA, read from files, and read again when these change.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::pki_types::CertificateDer;
use tokio::{sync::watch, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    config::{self, Configs, build},
    error::TlsError,
    identity::PeerIdentity,
    metrics,
    revocation::{Lists, Revocation, Revoked},
};
use crate::{
    clock::SharedClock,
    limits::{CERTIFICATE_EARLY_SECONDS, CONNECTION_AGE_SECONDS},
    shutdown::read_again,
    text,
};

/// Where credentials are, as PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate and, after it, its intermediates.
    pub certificate: PathBuf,
    /// The certificate's key.
    pub key: PathBuf,
    /// The CAs whose certificates are taken: several while one replaces another. Revocation lists may follow them.
    pub ca: PathBuf,
}

/// What the files held.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) ca: Vec<u8>,
    crl: Option<Vec<u8>>,
}

/// Credentials in use. Clones share them, and so see the newest.
#[derive(Clone)]
pub struct Credentials {
    current: watch::Receiver<Arc<Configs>>,
    lists: Lists,
    clock: SharedClock,
    connection_age: Duration,
    _reload: Arc<AbortOnDropHandle<()>>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.current.borrow().identity)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads the files, and from now on looks every `every` whether they have changed. What replaces them must hold by itself and
    /// stand for the same identity; otherwise the old credentials stay, and log and metric say so. Needs a tokio runtime.
    ///
    /// `usage` is the metrics' label: `internal` or `public`.
    ///
    /// # Errors
    /// The files are not usable now.
    pub fn load(
        usage: &'static str,
        files: Files,
        clock: SharedClock,
        every: Duration,
    ) -> Result<Self, TlsError> {
        Self::load_with_crl(usage, files, None, clock, every)
    }

    /// As [`Credentials::load`], with a file of revocation lists beside those in the CA file.
    ///
    /// # Errors
    /// The files are not usable now.
    pub fn load_with_crl(
        usage: &'static str,
        files: Files,
        crl: Option<PathBuf>,
        clock: SharedClock,
        every: Duration,
    ) -> Result<Self, TlsError> {
        let sources = Sources { files, crl };
        let contents = sources.read()?;
        let (revoked, lists) = watch::channel(Arc::new(sources.revoked(&contents)?));
        let now = clock.now_ms() / 1000;
        let configs = match build(&sources.files, &contents, &lists, now) {
            // There is no older certificate to serve with meanwhile, and peers try again.
            Err(error @ TlsError::NotYetValid { seconds, .. }) if seconds <= CERTIFICATE_EARLY_SECONDS => {
                tracing::warn!(usage, %error, "peers will reject this process until its certificate becomes valid");
                build(&sources.files, &contents, &lists, now + seconds)?
            }
            built => built?,
        };
        metrics::begin(usage);
        metrics::expiry(usage, configs.validity.expires_at);
        let (publish, current) = watch::channel(Arc::new(configs));
        let reloader = Reloader {
            usage,
            sources,
            clock: Arc::clone(&clock),
            seen: contents,
            valid_in: None,
            publish,
            revoked,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(reloader.run(every)));
        let connection_age = Duration::from_secs(CONNECTION_AGE_SECONDS);
        Ok(Self { current, lists, clock, connection_age, _reload: Arc::new(task) })
    }

    /// Has connections made anew after `age`.
    #[cfg(feature = "server")]
    #[must_use]
    pub(crate) fn with_connection_age(self, age: Duration) -> Self {
        Self { connection_age: age, ..self }
    }

    pub(super) fn connection_age(&self) -> Duration {
        self.connection_age
    }

    /// How long it is until `expires_at`, in seconds since 1970. Nothing if that is over.
    pub(super) fn left(&self, expires_at: u64) -> Duration {
        Duration::from_millis(expires_at.saturating_mul(1000).saturating_sub(self.clock.now_ms()))
    }

    /// Seconds since 1970.
    pub(super) fn time(&self) -> u64 {
        self.clock.now_ms() / 1000
    }

    /// Follows whether a peer's certificates are revoked.
    pub(super) fn revocation(&self, chain: &[CertificateDer<'_>]) -> Revocation {
        Revocation::of(chain, self.lists.clone())
    }

    /// When the first certificate of the chain in use expires, in seconds since 1970.
    pub fn expires_at(&self) -> u64 {
        self.current.borrow().validity.expires_at
    }

    /// Whom the certificate stands for, if it names somebody.
    pub fn identity(&self) -> Option<PeerIdentity> {
        self.current.borrow().identity.clone()
    }

    /// Fails unless the certificate stands for a role that `fits`; `expected` says which.
    ///
    /// # Errors
    /// It stands for somebody else, or for nobody.
    #[cfg(feature = "server")]
    pub(crate) fn require(
        &self,
        path: &Path,
        expected: &str,
        fits: impl Fn(&super::Role) -> bool,
    ) -> Result<PeerIdentity, TlsError> {
        let identity = self.identity();
        let got = identity.as_ref().map_or_else(|| "nobody".to_owned(), |i| i.role.to_string());
        identity.filter(|i| fits(&i.role)).ok_or_else(|| TlsError::WrongIdentity {
            path: path.to_owned(),
            expected: expected.to_owned(),
            got,
        })
    }

    /// Completes when other credentials are in use than at the time of this call.
    pub fn renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut current = self.current.clone();
        current.mark_unchanged();
        async move {
            // Fails only when nobody looks for new ones any more, and then there are none.
            let _ = current.changed().await;
        }
    }

    pub(super) fn now(&self) -> Arc<Configs> {
        Arc::clone(&self.current.borrow())
    }
}

/// Everything that is read.
struct Sources {
    files: Files,
    crl: Option<PathBuf>,
}

impl Sources {
    fn read(&self) -> Result<Contents, TlsError> {
        let read = |what, path: &Path| {
            text::read(path).map_err(|source| TlsError::Read { what, path: path.to_owned(), source })
        };
        Ok(Contents {
            certificate: read("certificate", &self.files.certificate)?,
            key: read("key", &self.files.key)?,
            ca: read("CA file", &self.files.ca)?,
            crl: self.crl.as_deref().map(|path| read("CRL file", path)).transpose()?,
        })
    }

    fn revoked(&self, contents: &Contents) -> Result<Revoked, TlsError> {
        config::revoked((&self.files.ca, &contents.ca), self.crl.as_deref().zip(contents.crl.as_deref()))
    }
}

struct Reloader {
    usage: &'static str,
    sources: Sources,
    clock: SharedClock,
    /// What was looked at last, good or bad.
    seen: Contents,
    /// Set while what was seen is refused only because it is not valid yet.
    valid_in: Option<Duration>,
    publish: watch::Sender<Arc<Configs>>,
    revoked: watch::Sender<Arc<Revoked>>,
}

impl Reloader {
    async fn run(mut self, every: Duration) {
        let mut asked = read_again();
        loop {
            tokio::select! {
                () = sleep(self.valid_in.map_or(every, |valid_in| valid_in.min(every))) => {}
                // Never fails: whoever asks is there as long as the process.
                _ = asked.changed() => {}
            }
            match self.reload() {
                Ok(false) => {}
                Ok(true) => {
                    metrics::reload(self.usage, "published");
                    tracing::info!(usage = self.usage, "new TLS credentials are in use");
                }
                // Routine when the issuer's clock is ahead, and no reason for an alert.
                Err(error @ TlsError::NotYetValid { seconds, .. })
                    if seconds <= CERTIFICATE_EARLY_SECONDS =>
                {
                    tracing::info!(usage = self.usage, %error, "the old TLS credentials stay in use until the new certificate becomes valid");
                }
                Err(error) => {
                    metrics::reload(self.usage, "refused");
                    tracing::error!(usage = self.usage, %error, "the old TLS credentials stay in use");
                }
            }
        }
    }

    /// Whether something new was published. A refusal is returned once for each change of the files, not at every look.
    fn reload(&mut self) -> Result<bool, TlsError> {
        let was_early = self.valid_in.take().is_some();
        let contents = self.sources.read().inspect_err(|_| {
            // Whatever waited is looked at again when the files are back.
            if was_early {
                self.seen.certificate.clear();
            }
        })?;
        let is_new = contents != self.seen;
        if !is_new && !was_early {
            return Ok(false);
        }
        self.seen = contents;
        // By themselves: a renewal that is refused must not hold a revocation up.
        let revoked = self.sources.revoked(&self.seen)?;
        if **self.revoked.borrow() != revoked {
            tracing::info!(usage = self.usage, revoked = revoked.len(), "new revocation lists are in use");
            self.revoked.send_replace(Arc::new(revoked));
        }
        let now_ms = self.clock.now_ms();
        let configs = match build(&self.sources.files, &self.seen, &self.revoked.subscribe(), now_ms / 1000) {
            Err(error @ TlsError::NotYetValid { seconds, .. }) => {
                self.valid_in = Some(Duration::from_secs(seconds) - Duration::from_millis(now_ms % 1000));
                return if is_new { Err(error) } else { Ok(false) };
            }
            built => built?,
        };
        let before = self.publish.borrow().identity.clone();
        let who =
            |identity: &Option<PeerIdentity>| identity.as_ref().map(|i| (i.domain.clone(), i.role.clone()));
        if who(&before) != who(&configs.identity) {
            let shown = |identity: &Option<PeerIdentity>| {
                identity.as_ref().map_or_else(|| "nobody".into(), PeerIdentity::to_string)
            };
            return Err(TlsError::WrongIdentity {
                path: self.sources.files.certificate.clone(),
                expected: shown(&before),
                got: shown(&configs.identity),
            });
        }
        metrics::expiry(self.usage, configs.validity.expires_at);
        self.publish.send_replace(Arc::new(configs));
        Ok(true)
    }
}

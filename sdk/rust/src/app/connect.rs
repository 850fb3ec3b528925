//! Opening an app on a state file.

use std::{
    env, fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use service_kit::net::tcp_network;
use zeroize::Zeroizing;

use super::{
    App, Error, ErrorReason, Events, ProgressListener, Settings, TokenSource, account::secret,
    foreground::unless_without_cluster,
};
use crate::{
    Client, ClientId, GrpcTransport, Identity, Options, Randomness, Security, Store, cipher_suites,
    dimls::remote::Remote,
    limits::STATE_FILE_WAIT,
    model::TaskProgress,
    runtime::{block, timeout},
    store::Opening,
    text::name,
    transport::line::Line,
};

/// The gateway of `mls-gateway dev`.
pub const DEV_GATEWAY: &str = "http://127.0.0.1:7400";
/// How long a client that has run before waits for the gateway, to report a wrong token at once.
const FIRST_CONTACT: Duration = Duration::from_secs(3);

/// How to open an [`App`]. Begin with [`Connect::new`], and set the other fields.
#[derive(Clone)]
#[non_exhaustive]
pub struct Connect {
    /// The person, as the token or certificate names them.
    pub person: String,
    /// The name of this device, such as `phone`. A device with a name joins the person's groups by itself.
    pub device: Option<String>,
    /// The file with this device's keys and messages. It is created if it does not exist.
    pub state: PathBuf,
    /// 32 random bytes that encrypt the state. A plain state is converted.
    pub state_key: Option<Zeroizing<Vec<u8>>>,
    /// Refuses a plain state with [`ErrorReason::StateUnknown`] instead of converting it. Needs `state_key`.
    pub require_encrypted_state: bool,
    /// The cipher suite of this device and its groups: `x25519`, `p256`, `x25519-chacha` or `p384`. The default for a new device is `x25519` if
    /// the gateway allows it, and else the first in its list. A state with another suite is refused.
    pub cipher_suite: Option<String>,
    /// The address of the gateway. The default is `CONCORDAT_GATEWAY`, or else [`DEV_GATEWAY`].
    pub gateway: String,
    /// The CAs to trust, and the token or certificate.
    pub security: Security,
    /// Gives the client its token, in place of the file in `security`.
    pub token: Option<TokenSource>,
    /// How the app behaves.
    pub settings: Settings,
    /// Receives the progress of a migration while the state opens, and later that of other work on the whole history.
    pub on_progress: Option<ProgressListener>,
}

// Released versions had these traits, and the listener's type would take them away.
impl std::panic::UnwindSafe for Connect {}
impl std::panic::RefUnwindSafe for Connect {}

impl Connect {
    /// The defaults for a person and a state file.
    pub fn new(person: impl Into<String>, state: impl Into<PathBuf>) -> Self {
        Connect {
            person: person.into(),
            device: None,
            state: state.into(),
            state_key: None,
            require_encrypted_state: false,
            cipher_suite: None,
            gateway: env::var("CONCORDAT_GATEWAY").unwrap_or_else(|_| DEV_GATEWAY.into()),
            security: Security::default(),
            token: None,
            settings: Settings::default(),
            on_progress: None,
        }
    }

    /// One connection for all kinds of group, so that an idle client has one timer.
    pub(super) fn line(&self, id: &ClientId) -> Result<Line, Error> {
        Ok(Line::to(tcp_network(), &self.gateway, id, &self.security)?.with_token(self.token.clone())?)
    }

    /// Migrates the state without connecting, if it exists and has an older version. [`App::connect`] does so too.
    pub fn migrate(&self) -> Result<(), Error> {
        if self.state.exists() { self.open_migrated().map(drop) } else { Ok(()) }
    }

    fn open_migrated(&self) -> Result<Store, Error> {
        let key = self.state_key.as_ref().map(|key| secret("a state key", key)).transpose()?;
        let report = |progress| self.on_progress.iter().for_each(|listener| listener(progress));
        open(&self.state, key, self.require_encrypted_state, report)
    }

    /// Opens the state, and checks that it is this device's. Returns whether it is new.
    pub fn open_store(&self) -> Result<(Store, bool), Error> {
        let id = ClientId::new(self.person.clone()).map_err(Error::malformed)?;
        let id =
            self.device.iter().try_fold(id, |id, device| id.with_device(device)).map_err(Error::malformed)?;
        let mut store = self.open_migrated()?;
        let is_new = Identity::load(&store)?.is_none();
        let identity = cipher_suites::load_or_create(&mut store, id.clone(), self.cipher_suite.as_deref())?;
        if *identity.client_id() != id {
            let (owner, id, path) =
                (name(identity.client_id().as_bytes()), name(id.as_bytes()), self.state.display());
            return Err(Error::new(
                ErrorReason::StateUnknown,
                format!("the state {path} is that of {owner}, not of {id}; choose another file"),
            ));
        }
        Ok((store, is_new))
    }
}

fn open(
    path: &Path,
    key: Option<&[u8; 32]>,
    must_be_encrypted: bool,
    report: impl Fn(TaskProgress),
) -> Result<Store, Error> {
    let opening = match key {
        None if must_be_encrypted => {
            return Err(Error::new(
                ErrorReason::Malformed,
                "an encrypted state is required; pass a state key",
            ));
        }
        None => Opening::plain(path, STATE_FILE_WAIT)?,
        #[cfg(unix)]
        Some(key) => Opening::encrypted(path, key, STATE_FILE_WAIT, !must_be_encrypted, &report)?,
        #[cfg(not(unix))]
        Some(_) => {
            return Err(Error::new(
                ErrorReason::Unsupported,
                "an encrypted state needs a Unix system; pass no state key",
            ));
        }
    };
    Ok(opening.finish(report)?)
}

impl App {
    /// Opens or creates the state, and starts to work in the background. The events begin with the first one. Needs a tokio runtime.
    pub async fn connect(options: Connect) -> Result<(App, Events), Error> {
        let opened = block(|| options.open_store())?;
        App::connect_over(opened, options).await
    }

    /// Like [`connect`](App::connect), with the result of [`Connect::open_store`]. In between, the caller holds the state's lock.
    pub async fn connect_over(
        (mut store, is_new): (Store, bool),
        options: Connect,
    ) -> Result<(App, Events), Error> {
        let id = Identity::load(&store)?.ok_or(crate::Error::NoIdentity)?.client_id().clone();
        let line = options.line(&id)?;
        let transport = Arc::new(GrpcTransport::on(line.clone()));
        if options.cipher_suite.is_none() {
            let patience = if is_new { cipher_suites::PATIENCE } else { FIRST_CONTACT };
            cipher_suites::follow_gateway(&mut store, GrpcTransport::on(options.line(&id)?), patience)
                .await?;
        }
        let client = Client::new(store, transport, Options::default(), Randomness::from_os())?;
        client.set_progress_listener(options.on_progress);
        if is_new {
            unless_without_cluster(client.publish_key_packages().await)?;
        }
        let app = App::new(client, Remote::on(line), options.settings)?;
        let events = app.events();
        app.begin()?;
        if !is_new
            && let Ok(Err(error)) =
                timeout(FIRST_CONTACT, app.client().key_packages().until_published()).await
            && !error.is_temporary()
        {
            app.stop().await;
            return Err(error.into());
        }
        Ok((app, events))
    }
}

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect")
            .field("person", &self.person)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

//! What an open client consists of, and the threads on which all of it works.

use std::{
    collections::VecDeque,
    fs,
    future::Future,
    io::Write,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

pub(crate) use mls_client::text::name as name_of;
use mls_client::{
    CallError, Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Running,
    Security, Store,
    dimls::{
        DgroupId,
        groups::{Dgroups, Heard},
        remote::Remote,
    },
    text::parse_name,
};
use tempfile::NamedTempFile;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{broadcast, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::error::ConcordatError;

/// Threads that do the work of all clients of the process.
const THREADS: usize = 2;
/// How long a client that was here before looks after its KeyPackages before it goes on without a gateway.
const HELLO: Duration = Duration::from_secs(3);
/// How long a process that ends waits for what is being stored at that moment.
const LAST_WORK: Duration = Duration::from_secs(5);

static RUNTIME: LazyLock<Result<Mutex<Option<Runtime>>, String>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(THREADS).thread_name("concordat").enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start the threads of the client: {error}"))?;
    Ok(Mutex::new(Some(runtime)))
});

/// Cancelled when the process ends.
static ENDING: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// All that works on these threads. What still does when they end would panic.
static UNDER_WAY: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

fn runtime() -> Result<Handle, ConcordatError> {
    let runtime = RUNTIME.as_ref().map_err(|error| ConcordatError::Failed(error.clone()))?;
    lock(runtime).as_ref().map(|runtime| runtime.handle().clone()).ok_or(ConcordatError::Stopped)
}

/// Ends all work of this library, for a process that ends: no thread calls the app after this. Python does it by itself.
#[uniffi::export]
pub fn shut_down() {
    ENDING.cancel();
    UNDER_WAY.close();
    if let Some(runtime) = RUNTIME.as_ref().ok().and_then(|runtime| lock(runtime).take()) {
        let _ = runtime.block_on(async { timeout(LAST_WORK, UNDER_WAY.wait()).await });
        runtime.shutdown_timeout(LAST_WORK);
    }
}

/// Works on the threads of this library. Whoever waits for it may stop waiting: the work goes on.
pub(crate) fn work<T: Send + 'static>(
    work: impl Future<Output = Result<T, ConcordatError>> + Send + 'static,
) -> impl Future<Output = Result<T, ConcordatError>> + Send {
    // At once: each future around it would copy it on the app's thread, whose stack may be small.
    let work = Box::pin(work);
    async {
        let work = async { ENDING.run_until_cancelled(work).await.unwrap_or(Err(ConcordatError::Stopped)) };
        let done = runtime()?.spawn(UNDER_WAY.track_future(work)).await;
        done.map_err(|panic| ConcordatError::Failed(panic.to_string()))?
    }
}

/// Hears everything that happens in a client.
pub(crate) struct Receivers {
    pub(crate) ordered: broadcast::Receiver<mls_client::Event>,
    pub(crate) unordered: broadcast::Receiver<(DgroupId, Heard)>,
    /// Notices and failed changes that were taken from the state and not returned yet, as text.
    pub(crate) notices: VecDeque<(Option<mls_client::GroupId>, String)>,
    /// Changes when notices were stored. Some come without an event.
    pub(crate) notice_count: watch::Receiver<u64>,
    pub(crate) revocation: watch::Receiver<Option<CallError>>,
}

/// Hears the transient messages.
pub(crate) type Transients = broadcast::Receiver<mls_client::Transient>;

/// Hears the changes of order.
pub(crate) type Reorderings = broadcast::Receiver<mls_client::Reordered>;

/// An open client. What works with it has a copy, and the state file is free when the last one is gone.
#[derive(Clone)]
pub(crate) struct Open {
    pub(crate) client: Client,
    pub(crate) dgroups: Dgroups,
}

/// A client and everything that is under way in it.
pub(crate) struct Core {
    id: ClientId,
    token: Option<PathBuf>,
    open: Arc<Mutex<Option<Open>>>,
    calls: TaskTracker,
    /// Nothing begins after this.
    pub(crate) stopped: CancellationToken,
    /// Nothing is under way any more, and the state file is free.
    ended: CancellationToken,
}

impl Drop for Core {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}

impl Core {
    /// Opens the state file, or makes a new one for this client, and begins to work. Needs a thread of the runtime.
    pub(crate) async fn open(
        id: ClientId,
        state: &Path,
        state_key: Option<&[u8]>,
        gateway: &str,
        ca: Option<PathBuf>,
        token: Option<&str>,
    ) -> Result<(Arc<Self>, Receivers, Transients, Reorderings), ConcordatError> {
        let (store, is_new) = tokio::task::block_in_place(|| open_store(&id, state, state_key))?;
        let token = token.map(|token| write_token(beside(state), token)).transpose()?;
        let security = Security { ca, certificate: None, token: token.clone() };
        let transport = Arc::new(GrpcTransport::secured(gateway, &id, &security)?);
        let client = Client::new(store, transport, Options::default(), Randomness::from_os())?;
        // Others can invite this client after this. Whoever was here before can also work while no gateway can be reached.
        if is_new {
            client.publish_key_packages().await?;
        } else if let Ok(Err(error)) = timeout(HELLO, client.publish_key_packages()).await
            && !error.is_temporary()
        {
            return Err(error.into());
        }
        let dgroups = Dgroups::open(&client, Remote::new(gateway, &id, &security)?)?;
        // Changes may have failed while no app was listening.
        let mut notice_count = client.notice_count();
        notice_count.mark_changed();
        let receivers = Receivers {
            ordered: client.events(),
            unordered: dgroups.events(),
            notices: VecDeque::new(),
            notice_count,
            revocation: client.revocation(),
        };
        let (transients, reorderings) = (client.transients(), client.reorderings());
        let running = client.start();
        let core = Core {
            id,
            token,
            open: Arc::new(Mutex::new(Some(Open { client, dgroups }))),
            calls: TaskTracker::new(),
            stopped: ENDING.child_token(),
            ended: CancellationToken::new(),
        };
        tokio::spawn(UNDER_WAY.track_future(core.end(running)));
        Ok((Arc::new(core), receivers, transients, reorderings))
    }

    /// Waits until this client is stopped, then ends everything that is under way in it.
    fn end(&self, running: Running) -> impl Future<Output = ()> + Send + 'static {
        let (open, calls) = (Arc::clone(&self.open), self.calls.clone());
        let (stopped, ended) = (self.stopped.clone(), self.ended.clone());
        async move {
            stopped.cancelled().await;
            let open = lock(&open).take();
            running.stop().await;
            calls.close();
            calls.wait().await;
            if let Some(open) = open {
                open.dgroups.stop().await;
            }
            ended.cancel();
        }
    }

    pub(crate) fn id(&self) -> &ClientId {
        &self.id
    }

    /// Does something with the open client.
    pub(crate) async fn run<T, F>(&self, make: impl FnOnce(Open) -> F) -> Result<T, ConcordatError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ConcordatError>> + Send + 'static,
    {
        let open = lock(&self.open).clone().ok_or(ConcordatError::Stopped)?;
        let (called, stopped) = (make(open), self.stopped.clone());
        work(self.calls.track_future(async move {
            stopped.run_until_cancelled(called).await.unwrap_or(Err(ConcordatError::Stopped))
        }))
        .await
    }

    /// The new notices and failed changes. Not async: a caller that stops waiting for an event must not lose them.
    pub(crate) fn take_new_notices(&self) -> Vec<(Option<mls_client::GroupId>, String)> {
        let Some(Open { client, .. }) = lock(&self.open).clone() else { return Vec::new() };
        // If the state cannot be written they stay new, and are returned after a later event.
        let notices = client.take_new_notices().unwrap_or_default().into_iter();
        let failures = client.take_failed_changes().unwrap_or_default().into_iter();
        let notices = notices.map(|(group, notice)| (Some(group), notice.to_string()));
        notices.chain(failures.map(|failed| (failed.change.group.clone(), failed.to_string()))).collect()
    }

    /// When the log accepted a message, if that is known.
    pub(crate) fn accepted_ms(&self, group: &mls_client::GroupId, number: u64) -> Option<u64> {
        let open = lock(&self.open).clone()?;
        open.client.accepted_ms(group, number).ok()?
    }

    /// The groups that have a log.
    pub(crate) fn group_ids(&self) -> Vec<mls_client::GroupId> {
        let open = lock(&self.open).clone();
        open.and_then(|open| open.client.group_ids().ok()).unwrap_or_default()
    }

    /// The id of a message, if it has one.
    pub(crate) fn message_id(
        &self,
        group: &mls_client::GroupId,
        number: u64,
    ) -> Option<mls_client::MessageId> {
        let open = lock(&self.open).clone()?;
        open.client.message_id(group, number).ok()?
    }

    /// Shows this token from now on.
    pub(crate) fn set_token(&self, token: &str) -> Result<(), ConcordatError> {
        let without = || ConcordatError::Invalid("this client has no token; connect with one first".into());
        write_token(self.token.clone().ok_or_else(without)?, token).map(drop)
    }

    /// Ends everything that is under way, and lets go of the state file.
    pub(crate) async fn stop(self: Arc<Self>) -> Result<(), ConcordatError> {
        self.stopped.cancel();
        work(async move {
            self.ended.cancelled().await;
            Ok(())
        })
        .await
    }
}

/// The state of this client, and whether it is new.
fn open_store(id: &ClientId, path: &Path, key: Option<&[u8]>) -> Result<(Store, bool), ConcordatError> {
    let mut store = match key {
        None => Store::open(path)?,
        Some(key) => {
            let wrong =
                |_| ConcordatError::Invalid(format!("a state's key is 32 random bytes, not {}", key.len()));
            Store::open_encrypted(path, key.try_into().map_err(wrong)?)?
        }
    };
    let Some(identity) = Identity::load(&store)? else {
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
        return Ok((store, true));
    };
    if identity.client_id() != id {
        let (owner, id) = (name_of(identity.client_id().as_bytes()), name_of(id.as_bytes()));
        let why =
            format!("the state {} is that of {owner}, not of {id}; choose another file", path.display());
        return Err(ConcordatError::State(why));
    }
    Ok((store, false))
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn beside(state: &Path) -> PathBuf {
    let mut name = state.as_os_str().to_owned();
    name.push(".token");
    name.into()
}

/// The token goes to a file that only its owner can read, where every call finds the newest one.
fn write_token(path: PathBuf, token: &str) -> Result<PathBuf, ConcordatError> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let written = fs::create_dir_all(folder).and_then(|()| {
        let mut file = NamedTempFile::new_in(folder)?;
        file.write_all(token.as_bytes())?;
        file.persist(&path).map_err(|error| error.error).map(drop)
    });
    match written {
        Ok(()) => Ok(path),
        Err(error) => Err(ConcordatError::State(format!("cannot write {}: {error}", path.display()))),
    }
}

/// The id of this person's device.
pub(crate) fn own_id(name: &str, device: Option<&str>) -> Result<ClientId, ConcordatError> {
    let id = ClientId::new(name.to_owned()).map_err(|error| ConcordatError::Invalid(error.to_string()))?;
    let Some(device) = device else { return Ok(id) };
    id.with_device(device).map_err(|error| ConcordatError::Invalid(error.to_string()))
}

/// The id that is shown so.
pub(crate) fn client_id(name: &str) -> Result<ClientId, ConcordatError> {
    parse_name(name).map_err(|error| ConcordatError::Invalid(error.to_string()))
}

pub(crate) fn client_ids(names: &[String]) -> Result<Vec<ClientId>, ConcordatError> {
    names.iter().map(|name| client_id(name)).collect()
}

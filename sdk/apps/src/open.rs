//! What an open client consists of, and the threads on which all of it works.

use std::{
    fs,
    future::Future,
    path::Path,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use mls_client::{
    ClientId,
    app::{App, Connect, Error, Events, Invitations},
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use zeroize::Zeroizing;

use crate::{error::ConcordatError, token::Token};

/// Threads that do the work of all clients of the process.
const THREADS: usize = 2;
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

/// Stops all clients before the process exits. No thread calls the app afterwards. Python calls this by itself.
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

/// A client and everything that is under way in it.
pub(crate) struct Core {
    id: ClientId,
    token: Option<Token>,
    /// Each call has a clone, and the state file is free when the last one is gone.
    app: Arc<Mutex<Option<App>>>,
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
        options: Connect,
        token: Option<Token>,
    ) -> Result<(Arc<Self>, App, Events), Error> {
        let opened = tokio::task::block_in_place(|| options.open_store())?;
        if token.is_some() {
            remove_token_file(&options.state);
        }
        let (app, events) = App::connect_over(opened, options).await?;
        let core = Core {
            id: app.client().id().clone(),
            token,
            app: Arc::new(Mutex::new(Some(app.clone()))),
            calls: TaskTracker::new(),
            stopped: ENDING.child_token(),
            ended: CancellationToken::new(),
        };
        tokio::spawn(UNDER_WAY.track_future(core.end()));
        Ok((Arc::new(core), app, events))
    }

    /// Waits until this client is stopped, then ends everything that is under way in it.
    fn end(&self) -> impl Future<Output = ()> + Send + 'static {
        let (app, calls) = (Arc::clone(&self.app), self.calls.clone());
        let (stopped, ended) = (self.stopped.clone(), self.ended.clone());
        async move {
            stopped.cancelled().await;
            let app = lock(&app).take();
            calls.close();
            calls.wait().await;
            if let Some(app) = app {
                app.stop().await;
            }
            ended.cancel();
        }
    }

    pub(crate) fn id(&self) -> &ClientId {
        &self.id
    }

    /// For what returns at once.
    pub(crate) fn app(&self) -> Result<App, ConcordatError> {
        lock(&self.app).clone().ok_or(ConcordatError::Stopped)
    }

    /// Makes a call on the threads of this library.
    pub(crate) async fn run<T, F>(&self, make: impl FnOnce(App) -> F) -> Result<T, ConcordatError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let (called, stopped) = (Box::pin(make(self.app()?)), self.stopped.clone());
        work(self.calls.track_future(async move {
            Ok(stopped.run_until_cancelled(called).await.ok_or(ConcordatError::Stopped)??)
        }))
        .await
    }

    /// Shows this token from now on.
    pub(crate) fn set_token(&self, token: &str) -> Result<(), ConcordatError> {
        let Some(Token::Given(given)) = &self.token else {
            return Err(Error::malformed(
                "this client has no token, or gets it from a callback; connect with one first",
            )
            .into());
        };
        *lock(given) = token.to_owned().into();
        Ok(())
    }

    /// Like [`stop`](Core::stop), on the caller's thread.
    pub(crate) fn stop_blocking(&self) {
        self.stopped.cancel();
        if let Ok(runtime) = runtime() {
            runtime.block_on(self.ended.cancelled());
        }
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

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The options that `connect` and `read_notification` share.
pub(crate) fn options(
    person: String,
    state: String,
    gateway: Option<String>,
    token: Option<Token>,
    ca: Option<String>,
    state_key: Option<Vec<u8>>,
) -> Connect {
    let mut options = Connect::new(person, state);
    options.gateway = gateway.unwrap_or(options.gateway);
    options.token = token.map(Into::into);
    options.security.ca = ca.map(Into::into);
    options.state_key = state_key.map(Zeroizing::new);
    options.settings.invitations = Invitations::List;
    options
}

/// Earlier versions kept the token beside the state.
fn remove_token_file(state: &Path) {
    let mut name = state.as_os_str().to_owned();
    name.push(".token");
    _ = fs::remove_file(name);
}

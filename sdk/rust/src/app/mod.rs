//! The layer for apps: groups of every kind behind one handle, timelines, conversations, one stream of events and one list of errors.
//!
//! The packages for TypeScript, Python and Kotlin are this module with converted types.
//!
//! ```no_run
//! use mls_client::app::{App, Connect, EventKind, NewGroup};
//!
//! # async fn example() -> Result<(), mls_client::app::Error> {
//! let (ann, _) = App::connect(Connect::new("ann", "ann.state")).await?;
//! let (_bob, mut events) = App::connect(Connect::new("bob", "bob.state")).await?;
//!
//! let group = ann.create(NewGroup { members: vec!["bob".into()], ..NewGroup::default() }).await?;
//! group.post("hello, bob").await?;
//!
//! while let Some(event) = events.next().await {
//!     if let EventKind::Message { message, .. } = event.kind {
//!         println!("{}: {}", message.person, message.text);
//!         break;
//!     }
//! }
//! # Ok(()) }
//! ```

mod account;
mod archive;
mod attachments;
mod backend;
#[cfg(not(target_family = "wasm"))]
mod connect;
mod conversations;
mod diff;
mod error;
mod events;
mod failures;
mod files;
mod foreground;
mod group;
#[cfg(not(target_family = "wasm"))]
mod http_store;
#[cfg(not(target_family = "wasm"))]
mod lifecycle;
mod mapping;
mod messages;
mod muting;
mod outcomes;
mod posts;
#[cfg(unix)]
mod push;
#[cfg(test)]
mod references;
mod search;
#[cfg(test)]
mod task_tests;
#[cfg(test)]
mod tests;
mod timeline;
#[cfg(test)]
mod timeline_tests;
mod views;

/// Both files are compiled a second time by sdk/apps, with other imports.
mod shared {
    use bytes::Bytes;
    use serde::{Deserialize, Serialize};

    pub use crate::model::ConnectionState;

    include!("reasons.rs");
    include!("records.rs");
}

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures::future::join_all;
use group_log::{ClientId, GroupId, dimls::DgroupId, roles::Rights};
use tokio_util::sync::{CancellationToken, DropGuard};

#[doc(hidden)]
pub use self::diff::{ItemDiff, TimelineDiff};
#[cfg(unix)]
pub use self::push::{PushKind, PushNotification, PushService, read_notification};
pub use self::{
    attachments::{EncryptedFile, decrypt_attachment, encrypt_attachment, store_address},
    error::Error,
    events::{Event, Events},
    files::NewFile,
    group::Group,
    outcomes::{InviteOutcome, Outcome},
    posts::Post,
    search::Search,
    shared::*,
    timeline::{Anchor, Page, TimelineQuery},
    views::{Device, GroupRoles, GroupState, KeyChange, QueuedMessage},
};
#[cfg(not(target_family = "wasm"))]
pub use self::{
    connect::{Connect, DEV_GATEWAY},
    http_store::AttachmentStore,
};
#[cfg(not(target_family = "wasm"))]
pub use crate::transport::TokenSource;
use crate::{
    AnyGroupId, Client, GroupSetup, Running,
    client::Scope,
    dimls::{groups::Dgroups, remote::Remote},
    limits::{CALL_TIMEOUT, MAX_DEFERRED_INVITATIONS},
    store,
};
pub use crate::{
    client::ProgressListener,
    model::{HistoryTask, TaskProgress, muting::MUTED_FOREVER},
};

/// What happens when somebody adds this client to a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Invitations {
    /// The invitation is accepted.
    #[default]
    Accept,
    /// The invitation waits. Until it is accepted, the group emits only `Invited`, `Renamed`, `Left`, `Forgotten` and `Changed`.
    Ask,
    /// The invitation waits, and the group emits all events.
    List,
}

/// How an [`App`] behaves.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Settings {
    /// What happens to invitations.
    pub invitations: Invitations,
    /// How many posts and plain messages of each MLS and DeMLS group are kept, if fewer than [`MAX_STORED_MESSAGES`](crate::limits::MAX_STORED_MESSAGES).
    pub kept_messages: Option<u64>,
}

/// A group to be created.
#[derive(Debug, Clone)]
pub struct NewGroup {
    /// Its kind. The default is `Mls`.
    pub kind: GroupKind,
    /// Its id, in hex. The default is a random one. A DiMLS group derives its id from its members.
    pub id: Option<String>,
    /// The people or devices to invite.
    pub members: Vec<String>,
    /// The name that its members share.
    pub name: Option<String>,
    /// Gives the group roles: this person is its admin, and the other members have these permissions.
    pub rights: Option<Rights>,
}

impl Default for NewGroup {
    fn default() -> Self {
        NewGroup { kind: GroupKind::Mls, id: None, members: Vec::new(), name: None, rights: None }
    }
}

/// One device of a person, with all its groups. Clones are handles of the same one.
#[derive(Clone)]
pub struct App(Arc<Inner>);

struct Inner {
    client: Client,
    dgroups: Dgroups,
    settings: Settings,
    running: Mutex<Option<Running>>,
    /// Whether a pause has stopped the background work. Locked while the app pauses, resumes or reconnects.
    #[cfg(not(target_family = "wasm"))]
    was_running: tokio::sync::Mutex<bool>,
    stopped: CancellationToken,
    _stop: DropGuard,
}

impl App {
    /// Wraps a client. `remote` reaches the same gateway, for DiMLS groups. Nothing runs in the background before [`start`](App::start).
    pub fn new(client: Client, remote: Remote, settings: Settings) -> Result<App, Error> {
        let stopped = CancellationToken::new();
        client.account().set_asks(settings.invitations != Invitations::Accept);
        Ok(App(Arc::new(Inner {
            dgroups: Dgroups::idle(&client, remote)?,
            client,
            settings,
            running: Mutex::default(),
            #[cfg(not(target_family = "wasm"))]
            was_running: Default::default(),
            _stop: stopped.clone().drop_guard(),
            stopped,
        })))
    }

    /// Starts to send and receive in the background. Others can invite a new client once this has returned. A client that has run before
    /// also starts while the gateway is unreachable.
    pub async fn start(&self) -> Result<(), Error> {
        if !self.client().has_published_key_packages()? && self.groups()?.is_empty() {
            foreground::unless_without_cluster(self.client().publish_key_packages().await)?;
        }
        // A full disk must not keep the app from starting.
        _ = self.client().timelines().begin_expiry().await;
        self.begin()
    }

    fn begin(&self) -> Result<(), Error> {
        let client = self.client();
        if self.0.settings.invitations == Invitations::Accept {
            match client
                .invitations()?
                .iter()
                .try_for_each(|invitation| client.confirm_group(&invitation.group))
            {
                // A full disk must not keep the app from starting. The next start accepts them.
                Err(error) if error.is_storage() => {}
                accepted => accepted?,
            }
        }
        self.dgroups().follow_all()?;
        self.run();
        Ok(())
    }

    /// Like [`start`](App::start), but leaves KeyPackages to the background and follows a DiMLS group only once it is used.
    pub fn run(&self) {
        lock(&self.0.running).get_or_insert_with(|| self.client().start().with_timelines());
    }

    /// Stops the background work and ends all streams of events. The state is released when the last handle is dropped. Queued messages and
    /// changes are sent after the next start.
    pub async fn stop(&self) {
        self.0.stopped.cancel();
        if lock(&self.0.running).is_some() {
            self.client().account().share_now().await;
        }
        let running = lock(&self.0.running).take();
        if let Some(running) = running {
            running.stop().await;
        }
        self.dgroups().stop().await;
        self.client().with_store(crate::Store::checkpoint_or_warn);
    }

    /// Ends every wait for a retry, for a host that has replaced its connection.
    #[doc(hidden)]
    pub fn retry_now(&self) {
        self.client().retry_now();
    }

    /// This device's client id, such as `ann;device=phone`.
    pub fn id(&self) -> String {
        crate::text::name(self.client().id().as_bytes())
    }

    /// The person whose device this is.
    pub fn person(&self) -> String {
        whose(self.client().id().as_bytes()).0
    }

    /// The client below, which exposes the protocol.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Its DiMLS sessions.
    pub fn dgroups(&self) -> &Dgroups {
        &self.0.dgroups
    }

    /// The state of the connection. Each change emits [`EventKind::Connection`].
    pub fn connection(&self) -> ConnectionState {
        self.client().inbox().connection_state()
    }

    /// Subscribes to all events from now on.
    pub fn events(&self) -> Events {
        self.events_with_limit(crate::limits::EVENT_QUEUE)
    }

    /// Like [`events`](App::events), but keeps at most `limit` unread events, instead of [`EVENT_QUEUE`](crate::limits::EVENT_QUEUE).
    /// It suits a subscriber that would rather load its screen again than replay a long backlog.
    pub fn events_with_limit(&self, limit: usize) -> Events {
        Events::new(self, limit)
    }

    /// All groups that this client knows, including invitations and groups that it has left.
    pub fn groups(&self) -> Result<Vec<Group>, Error> {
        let logged = self.client().group_ids()?.into_iter();
        let logged = logged.filter(|id| !self.client().driver(id).is_forgotten()).map(AnyGroupId::Logged);
        let archived = self.client().with_store(|store| store::conversations::archived(store.db()))?;
        let all: BTreeSet<_> =
            logged.chain(self.dgroups().ids().into_iter().map(AnyGroupId::Dimls)).chain(archived).collect();
        Ok(all.into_iter().filter(|id| !self.is_shadowed(id)).map(|id| self.handle(id)).collect())
    }

    /// The handle of the group with this id, in hex. Its calls fail with `NOT_A_MEMBER` if this client does not know the group.
    pub fn group(&self, id: &str) -> Result<Group, Error> {
        let logged = hex::decode(id).ok().and_then(|id| GroupId::new(id).ok());
        let logged = logged.ok_or_else(|| {
            Error::malformed(format!("{id:?} is not the id of a group; pass the id in hex"))
        })?;
        let dimls = DgroupId::from_slice(logged.as_bytes()).map(AnyGroupId::Dimls);
        let logged = AnyGroupId::Logged(logged);
        let is_meant = |dimls: &AnyGroupId| {
            self.is_shadowed(&logged) || (!self.is_known(&logged) && self.is_known(dimls))
        };
        Ok(self.handle(dimls.filter(is_meant).unwrap_or(logged)))
    }

    /// The handle of a group.
    pub fn handle(&self, id: AnyGroupId) -> Group {
        Group { app: self.clone(), id }
    }

    /// Creates a group with its name, roles and members, or leaves nothing behind. If the gateway is unreachable, the call fails with a
    /// temporary error and the group is created later.
    pub async fn create(&self, new: NewGroup) -> Result<Group, Error> {
        self.create_in(None, new).await
    }

    /// Like [`create`](App::create), but stores the group in a region, or with `None` in the gateway's. A region cannot be combined with an
    /// id. If the gateway is unreachable or does not know the region, the call fails and nothing is created later.
    pub async fn create_in(
        &self,
        region: Option<&str>,
        NewGroup { kind, id, members, name, rights }: NewGroup,
    ) -> Result<Group, Error> {
        let members = client_ids(&members)?;
        if kind == GroupKind::Dimls {
            if region.is_some() {
                return Err(Error::needs_log("has no region"));
            }
            if name.is_some() || rights.is_some() {
                return Err(Error::needs_log("has no name and no roles"));
            }
            return Ok(self.handle(AnyGroupId::Dimls(self.dgroups().create(members)?)).touch());
        }
        let id = id
            .map(|id| GroupId::new(hex::decode(id).map_err(Error::malformed)?).map_err(Error::malformed))
            .transpose()?;
        let (first, rest) = members.split_at(members.len().min(MAX_DEFERRED_INVITATIONS));
        let setup = name.into_iter().fold(GroupSetup::new().invite(first.to_vec()), GroupSetup::name);
        let setup = rights.into_iter().fold(setup, GroupSetup::member_rights);
        let setup = region.into_iter().fold(setup, GroupSetup::region);
        let id = self
            .client()
            .create_group_with(crate::NewGroup { id, kind: kind.into(), ..Default::default() }, setup)
            .await?;
        self.client().invite_all(&id, rest).await?;
        Ok(self.handle(AnyGroupId::Logged(id)).touch())
    }

    /// Joins every DiMLS group that names this client. Returns the new ones.
    pub async fn join_dimls(&self) -> Result<Vec<Group>, Error> {
        Ok(self
            .dgroups()
            .join()
            .await?
            .into_iter()
            .map(|id| self.handle(AnyGroupId::Dimls(id)).touch())
            .collect())
    }

    /// Joins the groups that this person is in, and returns the new ones. A running device with a name does this by itself.
    pub async fn join_own_groups(&self) -> Result<Vec<Group>, Error> {
        Ok(self
            .client()
            .join_own_groups()
            .await?
            .into_iter()
            .map(|id| self.handle(AnyGroupId::Logged(id)).touch())
            .collect())
    }

    /// Like [`join_own_groups`](Self::join_own_groups), but does not wait for an unavailable region. Also returns the cells that it has
    /// skipped, such as `eu/1`.
    pub async fn join_reachable_groups(&self) -> Result<(Vec<Group>, Vec<String>), Error> {
        let (joined, missing_cells) = self.client().join_reachable_groups().await?;
        Ok((
            joined.into_iter().map(|id| self.handle(AnyGroupId::Logged(id)).touch()).collect(),
            missing_cells,
        ))
    }

    /// Processes the waiting invitations and reads all groups to their end, as an app does after a push notification.
    ///
    /// A group that is broken or has no quorum is retried for a few seconds, and then emits [`EventKind::Problem`]. The call fails only
    /// if the gateway is unreachable or rejects this client, or if the state cannot be written.
    pub async fn sync(&self) -> Result<(), Error> {
        let interruptions = self.client().interruptions();
        match Box::pin(self.sync_once()).await {
            // A change of network has cut one of its streams.
            Err(error) if error.is_temporary && interruptions.has_changed().unwrap_or(false) => {
                Box::pin(self.sync_once()).await
            }
            synced => synced,
        }
    }

    async fn sync_once(&self) -> Result<(), Error> {
        self.client().inbox().sync().await?;
        let sessions = self.dgroups().sessions()?;
        let dimls = Vec::from_iter(sessions.iter().map(|session| session.caught_up(CALL_TIMEOUT)));
        for (group, error) in tokio::join!(self.client().sync_groups(), join_all(dimls)).0? {
            self.client().report_problem(&group, error);
        }
        self.finish_sync().await
    }

    async fn finish_sync(&self) -> Result<(), Error> {
        self.client().account().exchange_now().await;
        Ok(self.client().timelines().expire().await?)
    }

    /// Deletes the messages beyond [`Settings::kept_messages`] now. Otherwise this happens from time to time.
    pub fn trim(&self) -> Result<(), Error> {
        self.begin_trimming()?;
        Ok(self.client().tasks().finish_blocking(HistoryTask::Trim)?)
    }

    /// Like [`trim`](App::trim), but lets other tasks of this thread run between its steps.
    #[doc(hidden)]
    pub async fn trim_async(&self) -> Result<(), Error> {
        self.begin_trimming()?;
        Ok(self.client().tasks().finish(HistoryTask::Trim).await?)
    }

    fn begin_trimming(&self) -> Result<(), Error> {
        let Some(kept) = self.0.settings.kept_messages else { return Ok(()) };
        let ids = self.groups()?.into_iter().map(|group| group.id);
        let ids = Vec::from_iter(ids.filter(|id| self.kept_messages(id).is_some()));
        Ok(self.client().tasks().begin_trimming(&ids, kept)?)
    }

    /// Changes whenever plaintext was removed from the state. A host that keeps old versions of the state's blocks has to drop them then.
    pub fn erasures(&self) -> Result<u64, Error> {
        Ok(self.client().with_store(|store| store.erasures())?)
    }

    /// Anybody can create a group with a log under the id of a DiMLS group. Such a group is hidden: apps would mix up their messages.
    fn is_shadowed(&self, id: &AnyGroupId) -> bool {
        matches!(id, AnyGroupId::Logged(id) if DgroupId::from_slice(id.as_bytes()).is_some_and(|id| self.dgroups().has(&id)))
    }

    /// If the state cannot be read, the group counts as known, so that no app drops it.
    fn is_known(&self, id: &AnyGroupId) -> bool {
        let is_held = match id {
            AnyGroupId::Logged(id) => match self.client().record(id) {
                Ok(record) => !record.is_forgotten,
                Err(error) => !matches!(error, crate::Error::UnknownGroup),
            },
            AnyGroupId::Dimls(id) => self.dgroups().has(id),
        };
        is_held
            || self.handle(id.clone()).summary().ok().is_none_or(|summary| summary.archived_kind.is_some())
    }

    fn kept_messages(&self, id: &AnyGroupId) -> Option<u64> {
        self.0.settings.kept_messages.filter(|_| matches!(id, AnyGroupId::Logged(_)))
    }

    fn is_own(&self, client: &[u8]) -> bool {
        group_log::person::person_of(client) == self.client().id().person().as_bytes()
    }

    fn announce_state(&self, id: &AnyGroupId) {
        self.client().announce(id.clone(), Scope::State);
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("App").field(self.client().id()).finish()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn client_id(name: &str) -> Result<ClientId, Error> {
    crate::text::parse_name(name).map_err(|error| {
        Error::malformed(match error.got {
            0 => "the name is empty; enter a person's name",
            _ => "nobody has such a long name; check the name",
        })
    })
}

fn client_ids(names: &[impl AsRef<str>]) -> Result<Vec<ClientId>, Error> {
    names.iter().map(|name| client_id(name.as_ref())).collect()
}

/// The person and the device name in a client id, for display.
fn whose(client: &[u8]) -> (String, Option<String>) {
    let (person, device) = group_log::person::split(client);
    (crate::text::name(person), device.map(Into::into))
}

/// A number that a stranger may have chosen, within what JavaScript can represent.
fn safe(number: u64) -> u64 {
    number.min((1 << 53) - 1)
}

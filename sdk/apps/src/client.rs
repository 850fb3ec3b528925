//! One device of a person, with its groups.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex as StdMutex},
};

use mls_client::{
    PushSubscription, Reordered, Transient,
    app::{
        self, App, ConnectionState, Conversation, Error, Events, FoundItem, GroupKind, MemberKey, NewGroup,
        PushService, QueuedChange, SearchPage,
    },
    text::name,
};
use tokio::sync::{
    Mutex, OnceCell,
    broadcast::{Receiver, error::RecvError},
};
use zeroize::Zeroizing;

use crate::{
    attachments::AttachmentStore,
    error::ConcordatError,
    event::{Event, EventStream},
    group::{Group, convert},
    open::{Core, lock, options, work},
    people::{Device, Invitation, Preset, TransientMessage, WaitingChange},
    progress::{TaskListener, forward},
    timeline::new_search,
    token::{Token, TokenSource},
};

/// One device of a person, with its state file. It sends and receives in the background until it is stopped.
#[derive(uniffi::Object)]
pub struct Client {
    core: Arc<Core>,
    /// The events since `connect`, for the first subscriber.
    first_events: StdMutex<Option<Events>>,
    common_events: OnceCell<Arc<EventStream>>,
    transients: Mutex<Receiver<Transient>>,
    /// With the groups that have changed and were not returned yet.
    reorderings: Mutex<(Receiver<Reordered>, BTreeSet<mls_client::GroupId>)>,
}

fn kind(is_demls: bool) -> GroupKind {
    if is_demls { GroupKind::Demls } else { GroupKind::Mls }
}

impl Client {
    async fn one<F>(&self, call: impl FnOnce(App) -> F) -> Result<Arc<Group>, ConcordatError>
    where
        F: Future<Output = Result<app::Group, Error>> + Send + 'static,
    {
        Ok(Group::new(&self.core, &self.core.run(call).await?))
    }

    async fn many<F>(&self, call: impl FnOnce(App) -> F) -> Result<Vec<Arc<Group>>, ConcordatError>
    where
        F: Future<Output = Result<Vec<app::Group>, Error>> + Send + 'static,
    {
        Ok(self.core.run(call).await?.iter().map(|group| Group::new(&self.core, group)).collect())
    }
}

#[uniffi::export]
impl Client {
    /// Opens the state file `state`, or creates it, and starts to send and receive. The file holds private keys and messages.
    ///
    /// `id` is the person, as the token names them. `gateway` is the gateway's address; the default is CONCORDAT_GATEWAY, or else that of
    /// `mls-gateway dev`. `ca` names a PEM file with the CAs to trust, in place of those of the system.
    ///
    /// `device` names this device, such as `phone`. Its client id is then `ann;device=phone`, and it joins the person's groups by itself.
    /// `state_key` is 32 random bytes that encrypt the state. A plain state is converted or, with `require_encrypted_state`, refused.
    /// `token_source` is a callback that takes the place of `token`. No token is written to disk.
    ///
    /// `cipher_suite` is `x25519`, `p256`, `x25519-chacha` or `p384`, for this device and all its groups. The default for a new device is `x25519`
    /// if the gateway allows it, and else the first in its list. A state with another suite is refused.
    #[uniffi::constructor(default(gateway = None, token = None, ca = None, device = None, state_key = None, require_encrypted_state = false, token_source = None, cipher_suite = None))]
    #[allow(clippy::too_many_arguments, reason = "callers pass them by name")]
    pub async fn connect(
        id: String,
        state: String,
        gateway: Option<String>,
        token: Option<String>,
        ca: Option<String>,
        device: Option<String>,
        state_key: Option<Vec<u8>>,
        require_encrypted_state: bool,
        token_source: Option<Arc<dyn TokenSource>>,
        cipher_suite: Option<String>,
    ) -> Result<Arc<Self>, ConcordatError> {
        let token = Token::new(token, token_source);
        let mut options = options(id, state, gateway, token.clone(), ca, state_key);
        (options.device, options.require_encrypted_state) = (device, require_encrypted_state);
        options.cipher_suite = cipher_suite;
        work(async move {
            let (core, app, events) = Core::open(options, token).await?;
            Ok(Arc::new(Client {
                core,
                first_events: StdMutex::new(Some(events)),
                common_events: OnceCell::new(),
                transients: Mutex::new(app.client().transients()),
                reorderings: Mutex::new((app.client().reorderings(), BTreeSet::new())),
            }))
        })
        .await
    }

    /// This client's id.
    pub fn id(&self) -> String {
        name(self.core.id().as_bytes())
    }

    /// The person whose device this client is.
    pub fn person(&self) -> String {
        name(self.core.id().person().as_bytes())
    }

    /// Sets or removes the listener for the progress of forgetting, importing, trimming and expiry. `migrate_state` reports a migration.
    pub fn set_task_listener(&self, listener: Option<Arc<dyn TaskListener>>) -> Result<(), ConcordatError> {
        self.core.app()?.client().set_progress_listener(listener.map(forward));
        Ok(())
    }

    /// Replaces the token. Call it before the last one expires.
    pub fn set_token(&self, token: String) -> Result<(), ConcordatError> {
        self.core.set_token(&token)
    }

    /// Closes the connection and unlocks the state file, as an app has to before it is suspended. It first tries for two seconds to send the
    /// outbox. Handles and streams of events stay valid, and timelines can be read. Other calls fail until `resume`.
    pub async fn pause(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.pause().await).await
    }

    /// Ends a pause. It does not wait for the gateway. If it fails, the client stays paused.
    pub async fn resume(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.resume().await).await
    }

    /// Whether the client is paused.
    pub fn is_paused(&self) -> bool {
        self.core.app().is_ok_and(|app| app.is_paused())
    }

    /// Drops the connection and makes a new one at once. Call it when the system reports another network.
    pub async fn network_changed(&self) -> Result<(), ConcordatError> {
        self.core
            .run(async move |app| {
                app.network_changed().await;
                Ok(())
            })
            .await
    }

    /// The state of the connection. A client that was stopped is offline.
    pub fn connection(&self) -> ConnectionState {
        self.core.app().map_or(ConnectionState::Offline, |app| app.connection())
    }

    /// The handle of the group with this id, in hex. Its calls fail if this client does not know the group.
    pub fn group(&self, id: String) -> Result<Arc<Group>, ConcordatError> {
        Group::with_id(&self.core, &id)
    }

    /// Subscribes to all events. The first subscription begins at `connect`, and a later one at this call. Use `events` instead.
    pub fn subscribe(&self) -> Result<Arc<EventStream>, ConcordatError> {
        let first = lock(&self.first_events).take();
        Ok(Arc::new(EventStream::new(
            &self.core,
            first.map_or_else(|| self.core.app().map(|app| app.events()), Ok)?,
        )))
    }

    /// Creates an MLS group with this client as its only member.
    pub async fn create(&self) -> Result<Arc<Group>, ConcordatError> {
        self.create_with(Vec::new(), None, None, false, None).await
    }

    /// Creates a DeMLS group, which continues on every side of a network partition.
    pub async fn create_demls(&self) -> Result<Arc<Group>, ConcordatError> {
        self.create_with(Vec::new(), None, None, true, None).await
    }

    /// Creates an MLS or DeMLS group with its members, name and roles, or leaves nothing behind. If the gateway is unreachable, the call
    /// fails and the group is created later.
    ///
    /// `region` names the region that stores the group; the default is the gateway's. If the gateway is unreachable or does not know that
    /// region, nothing is created later.
    #[uniffi::method(default(name = None, preset = None, is_demls = false, region = None))]
    pub async fn create_with(
        &self,
        members: Vec<String>,
        name: Option<String>,
        preset: Option<Preset>,
        is_demls: bool,
        region: Option<String>,
    ) -> Result<Arc<Group>, ConcordatError> {
        let new = NewGroup { kind: kind(is_demls), id: None, members, name, rights: preset.map(Into::into) };
        self.one(async move |app| app.create_in(region.as_deref(), new).await).await
    }

    /// Creates a DiMLS group with these other devices. It needs no quorum, and its members are fixed. They join with `join_dimls`.
    pub async fn create_dimls(&self, others: Vec<String>) -> Result<Arc<Group>, ConcordatError> {
        self.one(async move |app| {
            app.create(NewGroup { kind: GroupKind::Dimls, members: others, ..NewGroup::default() }).await
        })
        .await
    }

    /// The direct conversation with a person. It is created if there is none, and an invitation to it is accepted.
    #[uniffi::method(default(is_demls = false))]
    pub async fn direct(&self, person: String, is_demls: bool) -> Result<Arc<Group>, ConcordatError> {
        self.one(async move |app| app.direct(&person, kind(is_demls)).await).await
    }

    /// Joins every DiMLS group that names this client. Returns the new ones.
    pub async fn join_dimls(&self) -> Result<Vec<Arc<Group>>, ConcordatError> {
        self.many(async move |app| app.join_dimls().await).await
    }

    /// Joins a group by its id, without an invitation. The group has to allow that.
    pub async fn join(&self, id: String) -> Result<Arc<Group>, ConcordatError> {
        let group = self.group(id)?;
        group.rejoin(false).await.map(|()| group)
    }

    /// Joins the groups that this person is in, and returns the new ones. A device with a name does this by itself.
    pub async fn join_own_groups(&self) -> Result<Vec<Arc<Group>>, ConcordatError> {
        self.many(async move |app| app.join_own_groups().await).await
    }

    /// All groups that this client knows, including invitations and groups that it has left.
    pub async fn groups(&self) -> Result<Vec<Arc<Group>>, ConcordatError> {
        self.many(async move |app| app.groups()).await
    }

    /// All conversations with their last messages and unread counts, the most recent first.
    pub async fn conversations(&self) -> Result<Vec<Conversation>, ConcordatError> {
        self.core.run(async move |app| app.conversations()).await
    }

    /// The gateway's attachment store, with this client's connection and credentials.
    pub fn attachment_store(&self) -> Result<Arc<AttachmentStore>, ConcordatError> {
        Ok(Arc::new(AttachmentStore(self.core.app()?.attachment_store())))
    }

    /// The messages of all conversations that contain every word of `text`, or a word that begins with it, newest first. Case and accents are
    /// ignored. For more, pass the `next` of a result as `cursor`.
    #[uniffi::method(default(limit = 50, cursor = None))]
    pub async fn search(
        &self,
        text: String,
        limit: u32,
        cursor: Option<String>,
    ) -> Result<SearchPage, ConcordatError> {
        self.core.run(async move |app| app.search(&new_search(text, limit, cursor))).await
    }

    /// Processes the waiting invitations and reads all groups to their end. A group that is broken or waits emits a problem, and does not fail the call.
    pub async fn sync(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.sync().await).await
    }

    /// The unread messages that no earlier call has returned, oldest first and at most the newest 100. Call it after `sync`, and
    /// show a notification for each.
    pub async fn take_notifications(&self) -> Result<Vec<FoundItem>, ConcordatError> {
        self.core.run(async move |app| app.take_notifications()).await
    }

    /// The gateway's VAPID public key, for subscribing to a push service. Empty if the gateway does not sign its push notifications.
    pub async fn wakeup_key(&self) -> Result<Vec<u8>, ConcordatError> {
        self.core.run(async move |app| Ok(app.client().vapid_public_key().await?.into())).await
    }

    /// Asks for a Web Push message when something arrives while this client is not connected. Call it at every start. `public_key` and
    /// `auth_secret` are the subscription's `p256dh` and `auth`.
    pub async fn register_wakeup(
        &self,
        endpoint: String,
        public_key: Vec<u8>,
        auth_secret: Vec<u8>,
    ) -> Result<(), ConcordatError> {
        let subscription =
            PushSubscription { endpoint, public_key: public_key.into(), auth_secret: auth_secret.into() };
        self.core.run(async move |app| Ok(app.client().register_wakeup(subscription).await?)).await
    }

    /// Asks for a push notification through APNs or FCM when something arrives while this client is paused or stopped. `token` is the device
    /// token, in hex for APNs. Call it at every start, and when the token changes.
    pub async fn register_push(&self, service: PushService, token: String) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.register_push(service, &token).await).await
    }

    /// Ends the push notifications to one endpoint, or to all.
    #[uniffi::method(default(endpoint = ""))]
    pub async fn forget_wakeup(&self, endpoint: String) -> Result<(), ConcordatError> {
        self.core.run(async move |app| Ok(app.client().forget_wakeup(&endpoint).await?)).await
    }

    /// Exports the timelines of these groups, or of all, for another device of this person. `key` is 32 random bytes.
    #[uniffi::method(default(groups = None))]
    pub async fn export_history(
        &self,
        key: Vec<u8>,
        groups: Option<Vec<Arc<Group>>>,
    ) -> Result<Vec<u8>, ConcordatError> {
        let key = Zeroizing::new(key);
        let handles =
            |app: &App| groups.map(|groups| Vec::from_iter(groups.iter().map(|group| group.of(app))));
        self.core.run(async move |app| app.export_history(&key, handles(&app).as_deref())).await
    }

    /// Adds the messages of an archive to the timelines. Returns how many were new.
    pub async fn import_history(&self, archive: Vec<u8>, key: Vec<u8>) -> Result<u64, ConcordatError> {
        self.core.run(async move |app| app.import_history_async(&archive, &Zeroizing::new(key)).await).await
    }

    /// The changes that are stored and have not completed, because the gateway was unreachable.
    pub async fn waiting_changes(&self) -> Result<Vec<WaitingChange>, ConcordatError> {
        let describe = |change: QueuedChange| {
            let group = change.group_id.map(|id| self.group(id)).transpose()?;
            Ok(WaitingChange {
                group,
                id: change.id,
                kind: change.kind,
                subject: change.subject,
                is_submitted: change.state != "queued",
            })
        };
        self.core.run(async move |app| app.waiting_changes()).await?.into_iter().map(describe).collect()
    }

    /// Cancels a change, with all others of its call that are still queued. Returns whether there were any.
    pub async fn cancel_change(&self, change: WaitingChange) -> Result<bool, ConcordatError> {
        self.core
            .run(async move |app| {
                app.cancel_change(change.group.map(|group| group.id()).as_deref(), change.id)
            })
            .await
    }

    /// Marks a key as verified in all groups, or removes the mark. A new key under the same client id removes it too.
    #[uniffi::method(default(is_verified = true))]
    pub async fn set_verified(&self, key: MemberKey, is_verified: bool) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.set_verified(&key.member, &key.signature_key, is_verified)).await
    }

    /// The invitations that wait for `accept` or `decline`. Meanwhile this client is a member and receives messages. Sending one accepts.
    pub async fn invitations(&self) -> Result<Vec<Invitation>, ConcordatError> {
        let core = Arc::clone(&self.core);
        let describe = move |group: app::Group| {
            Ok(Invitation { inviter: group.state()?.inviter, group: Group::new(&core, &group) })
        };
        self.core.run(async move |app| app.invitations()?.into_iter().map(describe).collect()).await
    }

    /// This person's devices.
    pub async fn devices(&self) -> Result<Vec<Device>, ConcordatError> {
        self.core.run(async move |app| app.devices().await.map(convert)).await
    }

    /// Revokes another device of this person for good, and removes it from its groups. `id` is its name or its client id.
    pub async fn revoke_device(&self, id: String) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.revoke_device(&id).await).await
    }

    /// Keeps a person from inviting this one. They are not notified, and groups that both are in continue.
    pub async fn block(&self, person: String) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.set_blocked(&person, true).await).await
    }

    /// Lifts a block.
    pub async fn unblock(&self, person: String) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.set_blocked(&person, false).await).await
    }

    /// The people whom this person has blocked, on any device.
    pub async fn blocked(&self) -> Result<Vec<String>, ConcordatError> {
        self.core.run(async move |app| app.blocked().await).await
    }

    /// Revokes this device and deletes its groups. Call `stop` afterwards, and delete the state file.
    pub async fn sign_out(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.sign_out().await).await
    }

    /// The ids of the groups that removed this person's last device before a new one had joined.
    pub async fn lost_groups(&self) -> Result<Vec<String>, ConcordatError> {
        self.core.run(async move |app| app.lost_groups().await).await
    }

    /// Takes a group off that list, for all devices.
    pub async fn dismiss_lost_group(&self, id: String) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.dismiss_lost_group(&id).await).await
    }

    /// Gives this device the 32 secret bytes that all of this person's devices have. They then share verified keys, and encrypt their read
    /// positions. The key is not stored: pass it at every start.
    pub async fn set_account_key(&self, key: Vec<u8>) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.set_account_key(&Zeroizing::new(key))).await
    }

    /// Revokes all devices of this person, and deletes their data at the service. Call `stop` afterwards, and delete the state file.
    pub async fn delete_account(&self) -> Result<(), ConcordatError> {
        self.core.run(async move |app| app.delete_account().await).await
    }

    /// Waits for the next transient message. There is none once the client has stopped. A slow app misses the oldest. `events` has them too.
    pub async fn next_transient(&self) -> Option<TransientMessage> {
        let mut transients = self.transients.lock().await;
        loop {
            match self.core.stopped.run_until_cancelled(transients.recv()).await? {
                Ok(heard) => {
                    return Some(TransientMessage::new(
                        Group::new(&self.core, &self.core.app().ok()?.handle((&heard.group).into())),
                        heard,
                    ));
                }
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Waits until the timeline of a DeMLS group has changed other than at its end, and returns that group. There is none once the client has
    /// stopped. `events` reports this too.
    pub async fn next_reordered(&self) -> Option<Arc<Group>> {
        let (reorderings, changed) = &mut *self.reorderings.lock().await;
        while changed.is_empty() || !reorderings.is_empty() {
            match self.core.stopped.run_until_cancelled(reorderings.recv()).await? {
                Ok(moved) => changed.extend([moved.group]),
                // Any group may have been among them.
                Err(RecvError::Lagged(_)) => {
                    changed.extend(self.core.app().ok()?.client().group_ids().unwrap_or_default())
                }
                Err(RecvError::Closed) => return None,
            }
        }
        Some(Group::new(&self.core, &self.core.app().ok()?.handle((&changed.pop_first()?).into())))
    }

    /// Waits for the next of the most common events. There is none once the client has stopped. Cancelling the call loses no event.
    pub async fn next_event(&self) -> Option<Event> {
        Event::next(self.common_events.get_or_try_init(async || self.subscribe()).await.ok()?).await
    }

    /// Stops the client and releases the state file. Queued messages and changes are sent after the next `connect`.
    pub async fn stop(&self) -> Result<(), ConcordatError> {
        Arc::clone(&self.core).stop().await
    }

    /// Like `stop`, for code that cannot wait asynchronously. Kotlin's `close` calls it.
    pub fn stop_blocking(&self) {
        self.core.stop_blocking();
    }
}

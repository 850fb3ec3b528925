//! The context that the parts of a client share: the store, the transport, the clock, and access to one
//! another.
//!
//! [`GroupDriver`], [`Account`], [`KeyPackages`], [`Inbox`] and [`Timelines`] each combine a [`Context`] with
//! their own state. They are cheap, and are created for one call.

use std::sync::Arc;

use group_log::{ClientId, GroupId};
use openmls_rust_crypto::RustCrypto;
use service_kit::{clock::SharedClock, rng::Randomness};
use tokio::sync::watch;

use super::{
    Account, Client, GroupDriver, Inbox, KeyPackages, KeyPolicy, Options, Retries, Tasks, Timelines, Update,
    counters::Tally,
};
use crate::{
    groups::common::identity::Identity,
    store::{SharedStore, Store},
    transport::Transport,
};

/// The dependencies that a client was opened with, and its counters.
pub(super) struct Resources {
    pub(super) store: SharedStore,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) clock: SharedClock,
    pub(super) rng: Randomness,
    pub(super) identity: Identity,
    pub(super) crypto: Arc<RustCrypto>,
    pub(super) options: Options,
    pub(super) keys: KeyPolicy,
    pub(super) tally: Tally,
    /// Counts the times that a gateway has announced whether a group has a quorum.
    pub(super) decisions: watch::Sender<u64>,
}

/// A client, with the retry policy of the current call.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(super) client: &'a Client,
    pub(super) retries: Retries,
}

impl<'a> Context<'a> {
    pub(crate) fn driver(&self, group: &'a GroupId) -> GroupDriver<'a> {
        GroupDriver::new(*self, group)
    }

    pub(super) fn account(&self) -> Account<'a> {
        Account::new(*self, &self.client.inner.account)
    }

    pub(super) fn key_packages(&self) -> KeyPackages<'a> {
        KeyPackages::new(*self, &self.client.inner.key_packages)
    }

    pub(super) fn inbox(&self) -> Inbox<'a> {
        Inbox::new(*self, &self.client.inner.inbox)
    }

    pub(super) fn timelines(&self) -> Timelines<'a> {
        Timelines::new(*self, &self.client.inner.timelines)
    }

    pub(super) fn resources(&self) -> &'a Resources {
        &self.client.inner.resources
    }

    pub(super) fn with_store<T>(&self, work: impl FnOnce(&mut Store) -> T) -> T {
        self.client.with_store(work)
    }

    pub(super) fn publish(&self, update: Update) {
        self.client.publish(update);
    }

    pub(super) fn transport(&self) -> &'a dyn Transport {
        &*self.resources().transport
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.client.now_ms()
    }

    pub(super) fn rng(&self) -> &'a Randomness {
        &self.resources().rng
    }

    pub(super) fn me(&self) -> &'a Identity {
        &self.resources().identity
    }

    pub(super) fn client_id(&self) -> &'a ClientId {
        self.me().client_id()
    }

    pub(super) fn crypto(&self) -> &'a Arc<RustCrypto> {
        &self.resources().crypto
    }

    pub(super) fn options(&self) -> &'a Options {
        &self.resources().options
    }

    pub(super) fn keys(&self) -> &'a KeyPolicy {
        &self.resources().keys
    }

    pub(super) fn tally(&self) -> &'a Tally {
        &self.resources().tally
    }
}

impl Client {
    pub(crate) fn context(&self, retries: Retries) -> Context<'_> {
        Context { client: self, retries }
    }

    pub(crate) fn driver<'a>(&'a self, group: &'a GroupId) -> GroupDriver<'a> {
        self.context(Retries::Patient).driver(group)
    }

    pub(crate) fn account(&self) -> Account<'_> {
        self.context(Retries::Patient).account()
    }

    pub(crate) fn key_packages(&self) -> KeyPackages<'_> {
        self.context(Retries::Patient).key_packages()
    }

    pub(crate) fn timelines(&self) -> Timelines<'_> {
        self.context(Retries::Patient).timelines()
    }

    pub(crate) fn tasks(&self) -> Tasks<'_> {
        Tasks::new(self.context(Retries::Patient), &self.inner.tasks)
    }

    pub(crate) fn inbox(&self) -> Inbox<'_> {
        self.context(Retries::Patient).inbox()
    }
}

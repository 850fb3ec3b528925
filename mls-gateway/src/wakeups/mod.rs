//! Devices that do not listen are woken when something arrives for them.
//!
//! The gateway that brings something into a log makes a note of it (`agenda`) and goes on. A moment later a task of its own (`crate::waker`) looks
//! who is in the group, and asks the cluster who of them listens at no gateway and can be woken. Whoever takes a wake-up there first posts it
//! (`push`), and until the device has come nobody does so again for that group.
//! If this gateway is lost meanwhile, another one does what it had taken.
//!
//! Without a quorum nobody can be asked. Then a gateway wakes whoever gets something on its branch, on its own account and rarely.

mod agenda;
mod answer;
mod apns;
mod credentials;
mod dial;
mod fcm;
mod hosts;
mod lane;
mod news;
mod push;
mod seal;
mod told;
mod vapid;

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use concordat_proto::push::{APNS, FCM, Notification, topic};
use group_log::{ClientId, GroupId};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use agenda::Due;
pub use apns::{Apns, ApnsConfig};
pub use credentials::CredentialsError;
pub use fcm::Fcm;
pub use hosts::{NoHost, PushHost, PushHosts};
pub(crate) use lane::Lane;
pub(crate) use news::{News, notifies};
pub use push::WakeupParts;
pub(crate) use push::{Push, Woken};
pub(crate) use seal::public_key;
pub use seal::{NoKey, WAKE_UP};
pub(crate) use told::Told;
pub use vapid::{Vapid, VapidError};

use self::agenda::Agenda;
use crate::{limits::WAKE_PAUSE, metrics};

/// What there is to look after. Cheap to tell: nobody waits for it.
pub(crate) struct Wakeups {
    pub(crate) agenda: Mutex<Agenda>,
    /// DeMLS groups that got something on a branch. Whoever was on another one gets it when the log has it.
    pub(crate) branched: Mutex<HashSet<GroupId>>,
    hosts: PushHosts,
    has_apns: bool,
    has_fcm: bool,
    /// Empty if the operator has no key.
    pub(crate) vapid_public_key: Bytes,
}

impl Wakeups {
    pub(crate) fn new(parts: &WakeupParts) -> Arc<Self> {
        Arc::new(Self {
            agenda: Mutex::default(),
            branched: Mutex::default(),
            hosts: parts.hosts.clone(),
            has_apns: parts.apns.is_some(),
            has_fcm: parts.fcm.is_some(),
            vapid_public_key: parts.vapid.as_ref().map(Vapid::public_key).unwrap_or_default(),
        })
    }

    /// Whether this gateway posts to the service of an endpoint.
    pub(crate) fn serves(&self, endpoint: &str) -> bool {
        (self.has_apns && endpoint.starts_with(APNS))
            || (self.has_fcm && endpoint.starts_with(FCM))
            || self.hosts.allow(endpoint)
    }

    /// Something new is in a group. Its author knows it, and those that it welcomes are perhaps not seen to be members yet.
    pub(crate) fn news(&self, group: &GroupId, author: Option<&ClientId>, welcomed: Vec<ClientId>) {
        let now = Instant::now();
        let mut agenda = self.agenda.lock();
        // At the same time, so that nobody is woken twice for it.
        let mut has_room = agenda.news(group, author, now);
        for client in welcomed {
            has_room &= agenda.call(
                Notification { client: client.to_bytes(), topic: topic(group.as_bytes()) },
                now + WAKE_PAUSE,
            );
        }
        if !has_room {
            metrics::wakeup("dropped");
        }
    }

    /// What is new in a DeMLS group is on a branch.
    pub(crate) fn is_on_branch(&self, group: &GroupId) {
        self.branched.lock().insert(group.clone());
    }

    /// There may be something for this client. The topic is empty if the group is not known.
    pub(crate) fn call_at(&self, client: Bytes, topic: Bytes, at: Instant) {
        if !self.agenda.lock().call(Notification { client, topic }, at) {
            metrics::wakeup("dropped");
        }
    }

    /// A client begins to fetch everything that there is for it.
    pub(crate) fn came(&self, client: &ClientId) {
        self.agenda.lock().came(client, Instant::now());
    }
}

/// Whether an endpoint is an https URL, or has a device token of the right form.
pub(crate) fn is_endpoint(endpoint: &str) -> bool {
    endpoint.starts_with("https://")
        || endpoint.strip_prefix(APNS).is_some_and(Apns::is_token)
        || endpoint.strip_prefix(FCM).is_some_and(Fcm::is_token)
}

//! Devices that do not listen are woken when something arrives for them.
//!
//! The gateway that brings something into a log makes a note of it (`agenda`) and goes on. A moment later a task of its own (`waker`) looks
//! who is in the group, and asks the cluster who of them listens at no gateway and can be woken. Whoever takes a wake-up there first posts it
//! (`push`), and until the device has come nobody does so again. If this gateway is lost meanwhile, another one does what it had taken.
//!
//! Without a quorum nobody can be asked. Then a gateway wakes whoever gets something on its branch, on its own account and rarely.

mod agenda;
mod answer;
mod dial;
mod hosts;
mod news;
mod push;
mod seal;
mod vapid;
mod waker;

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use group_log::{ClientId, GroupId};
use parking_lot::Mutex;
use service_kit::{keepalive::ARRIVAL_MAX, net::Heard};
use tokio::time::Instant;

pub use hosts::{NoHost, PushHost, PushHosts};
pub(crate) use news::News;
pub use push::WakeupParts;
pub(crate) use seal::public_key;
pub use seal::{NoKey, WAKE_UP};
pub use vapid::{Vapid, VapidError};
pub(crate) use waker::Waker;

use self::agenda::Agenda;
use crate::{
    limits::{PARTING_PAUSE, WAKE_PAUSE},
    metrics,
};

/// What there is to look after. Cheap to tell: nobody waits for it.
pub(crate) struct Wakeups {
    agenda: Mutex<Agenda>,
    /// DeMLS groups that got something on a branch. Whoever was on another one gets it when the log has it.
    branched: Mutex<HashSet<GroupId>>,
    pub(crate) hosts: PushHosts,
    /// Empty if the operator has no key.
    pub(crate) vapid_public_key: Bytes,
}

impl Wakeups {
    pub(crate) fn new(parts: &WakeupParts) -> Arc<Self> {
        Arc::new(Self {
            agenda: Mutex::default(),
            branched: Mutex::default(),
            hosts: parts.hosts.clone(),
            vapid_public_key: parts.vapid.as_ref().map(Vapid::public_key).unwrap_or_default(),
        })
    }

    /// Something new is in a group. Its author knows it, and those that it welcomes are perhaps not seen to be members yet.
    pub(crate) fn news(&self, group: &GroupId, author: Option<&ClientId>, welcomed: Vec<ClientId>) {
        let now = Instant::now();
        let mut agenda = self.agenda.lock();
        // At the same time, so that nobody is woken twice for it.
        let mut has_room = agenda.news(group, author, now);
        for client in welcomed {
            has_room &= agenda.call(client, now + WAKE_PAUSE);
        }
        if !has_room {
            metrics::wakeup("dropped");
        }
    }

    /// What is new in a DeMLS group is on a branch.
    pub(crate) fn is_on_branch(&self, group: &GroupId) {
        self.branched.lock().insert(group.clone());
    }

    /// There may be something for this client, whichever groups it is in.
    fn call_at(&self, client: ClientId, at: Instant) {
        if !self.agenda.lock().call(client, at) {
            metrics::wakeup("dropped");
        }
    }

    /// A client begins to fetch everything that there is for it.
    pub(crate) fn came(&self, client: &ClientId) {
        self.agenda.lock().came(client, Instant::now());
    }
}

/// What a device was told last on a stream. If the stream ends before the device was heard again, it may have gone to sleep without that, and
/// is woken, unless it comes back at once.
pub(crate) struct Told {
    wakeups: Arc<Wakeups>,
    client: ClientId,
    heard: Heard,
    last: Option<Instant>,
    /// The same for what had waited for the device. One that closes the stream itself right after that has come for it.
    last_backlog: Option<Instant>,
}

impl Told {
    /// A stream to a client over a connection.
    pub(crate) fn new(wakeups: Arc<Wakeups>, client: ClientId, heard: Heard) -> Self {
        Self { wakeups, client, heard, last: None, last_backlog: None }
    }

    /// An entry or a Welcome goes out.
    pub(crate) fn tell(&mut self, is_backlog: bool) {
        *(if is_backlog { &mut self.last_backlog } else { &mut self.last }) = Some(Instant::now());
    }

    /// The device has asked for no more than this, and sees whether it is complete.
    pub(crate) fn is_complete(&mut self) {
        (self.last, self.last_backlog) = (None, None);
    }
}

impl Drop for Told {
    fn drop(&mut self) {
        let heard = self.heard.at();
        let backlog = self.last_backlog.filter(|told| heard < *told || heard.elapsed() >= ARRIVAL_MAX);
        if self.last.max(backlog).is_some_and(|last| heard < last + ARRIVAL_MAX) {
            self.wakeups.call_at(self.client.clone(), Instant::now() + PARTING_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use service_kit::net::Io;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::advance,
    };
    use tonic::transport::server::Connected;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_device_that_went_to_sleep_with_something_on_its_way_is_called() {
        let wakeups = Wakeups::new(&WakeupParts::default());
        let client = ClientId::new(&b"ann"[..]).unwrap();
        let (mut device, server) = duplex(64);
        let mut server = Io::new(server, None);
        let heard = server.connect_info().heard;
        let open = || Told::new(Arc::clone(&wakeups), client.clone(), heard.clone());
        let called = || !wakeups.agenda.lock().take(Instant::now() + PARTING_PAUSE).clients.is_empty();

        let mut told = open();
        told.tell(false);
        advance(ARRIVAL_MAX * 20).await;
        drop(told);
        assert!(called(), "nothing was heard of it since");

        let mut told = open();
        told.tell(false);
        advance(ARRIVAL_MAX).await;
        device.write_all(b"!").await.unwrap();
        server.read_u8().await.unwrap();
        drop(told);
        assert!(!called(), "it was there afterwards");

        for case @ (is_backlog, silence, is_called) in [(true, 0, false), (true, 20, true), (false, 0, true)]
        {
            let mut told = open();
            told.tell(is_backlog);
            advance(ARRIVAL_MAX / 10).await;
            device.write_all(b"!").await.unwrap();
            server.read_u8().await.unwrap();
            advance(ARRIVAL_MAX * silence).await;
            drop(told);
            assert_eq!(called(), is_called, "{case:?}");
        }

        let mut told = open();
        told.tell(false);
        told.is_complete();
        drop(told);
        drop(open());
        assert!(!called(), "it knows what it has asked for, or was told nothing");
    }
}

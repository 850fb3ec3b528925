//! Notifies a device that fell asleep while something was on its way to it.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use group_log::ClientId;
use service_kit::{keepalive::ARRIVAL_MAX, net::Heard};
use tokio::time::Instant;

use super::Wakeups;
use crate::limits::{PARTING_PAUSE, WAKE_TOPICS_MAX};

/// What was last sent to a device on a stream. If the stream ends before the device was heard again, it may have missed that, and is
/// notified unless it comes back at once.
pub(crate) struct Told {
    wakeups: Arc<Wakeups>,
    client: ClientId,
    heard: Heard,
    /// The oldest first.
    sent: VecDeque<Sent>,
}

struct Sent {
    topic: Bytes,
    at: Instant,
    /// It had waited for the device. One that closes the stream itself right after that has come for it.
    is_backlog: bool,
}

impl Told {
    /// A stream to a client over a connection.
    pub(crate) fn new(wakeups: Arc<Wakeups>, client: ClientId, heard: Heard) -> Self {
        Self { wakeups, client, heard, sent: VecDeque::new() }
    }

    /// A Welcome goes out, or an entry that would cause a notification.
    pub(crate) fn tell(&mut self, topic: Bytes, is_backlog: bool) {
        self.sent.retain(|sent| (&sent.topic, sent.is_backlog) != (&topic, is_backlog));
        if self.sent.len() == WAKE_TOPICS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back(Sent { topic, at: Instant::now(), is_backlog });
    }

    /// The device has asked for no more than this, and sees whether it is complete.
    pub(crate) fn is_complete(&mut self) {
        self.sent.clear();
    }
}

impl Drop for Told {
    fn drop(&mut self) {
        let heard = self.heard.at();
        for Sent { topic, at, is_backlog } in self.sent.drain(..) {
            let was_fetched = is_backlog && heard >= at && heard.elapsed() < ARRIVAL_MAX;
            if !was_fetched && heard < at + ARRIVAL_MAX {
                self.wakeups.call_at(self.client.to_bytes(), topic, Instant::now() + PARTING_PAUSE);
            }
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
    use crate::wakeups::WakeupParts;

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
        told.tell(Bytes::new(), false);
        advance(ARRIVAL_MAX * 20).await;
        drop(told);
        assert!(called(), "nothing was heard of it since");

        let mut told = open();
        told.tell(Bytes::new(), false);
        advance(ARRIVAL_MAX).await;
        device.write_all(b"!").await.unwrap();
        server.read_u8().await.unwrap();
        drop(told);
        assert!(!called(), "it was there afterwards");

        for case @ (is_backlog, silence, is_called) in [(true, 0, false), (true, 20, true), (false, 0, true)]
        {
            let mut told = open();
            told.tell(Bytes::new(), is_backlog);
            advance(ARRIVAL_MAX / 10).await;
            device.write_all(b"!").await.unwrap();
            server.read_u8().await.unwrap();
            advance(ARRIVAL_MAX * silence).await;
            drop(told);
            assert_eq!(called(), is_called, "{case:?}");
        }

        let mut told = open();
        told.tell(Bytes::new(), false);
        told.is_complete();
        drop(told);
        drop(open());
        assert!(!called(), "it knows what it has asked for, or was told nothing");
    }
}

//! Attachments at a site: `send` forwards uploads, `fetch` gets the files that somebody has asked for, and `pace` lets messages go first.
//! Both queues are empty files in the store's folder.

mod fetch;
mod obstacles;
mod pace;
mod send;

use std::{io, sync::Arc, time::Duration};

use group_log::account::Digest;

use self::{fetch::Wanted, pace::Pace, send::Outgoing};
use super::{Files, lanes::Lanes, store::Store};
use crate::{demls::Registry, relay::Relay, status::AttachmentBacklog};

/// How often a queue that is not empty checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// People take turns with the line, so that a large file holds up nobody else's. A turn ends with a file, or after this many parts.
const TURN_PARTS: usize = 8;

pub(super) struct Site {
    store: Arc<Store>,
    registry: Arc<Registry>,
    outgoing: Outgoing,
    wanted: Wanted,
    /// For the parts that other gateways send through this one.
    neighbours_pace: tokio::sync::Mutex<Pace>,
    renewals_pace: tokio::sync::Mutex<Pace>,
    /// By person, so that each has one place in the queue for `renewals_pace`.
    renewing: Lanes<Digest>,
}

impl Site {
    pub(super) fn open(store: Arc<Store>, registry: Arc<Registry>) -> io::Result<Self> {
        Ok(Self {
            outgoing: Outgoing::load(&store)?,
            wanted: Wanted::load(&store)?,
            neighbours_pace: Pace::new().into(),
            renewals_pace: Pace::new().into(),
            renewing: Lanes::new(1),
            store,
            registry,
        })
    }

    pub(super) fn relay(&self) -> &Relay {
        &self.registry.paths().relay
    }

    pub(super) fn has_uplink(&self) -> bool {
        self.registry.paths().is_line_up() || self.uses_neighbours_uplink()
    }

    pub(super) fn uses_neighbours_uplink(&self) -> bool {
        !self.registry.paths().is_line_up() && !self.relay().with_uplink().is_empty()
    }

    pub(super) async fn neighbours_turn(&self) {
        self.neighbours_pace.lock().await.turn(self).await;
    }

    /// Anybody can ask for a renewal, so they cross one at a time, and after the messages.
    pub(super) async fn in_renewals_turn<T>(&self, person: &Digest, request: impl Future<Output = T>) -> T {
        let _renewing = self.renewing.of(person).acquire_owned().await;
        let mut pace = self.renewals_pace.lock().await;
        pace.turn(self).await;
        request.await
    }

    /// Never returns.
    pub(super) async fn run(&self, files: &Files) {
        tokio::join!(self.keep_announcing(files), self.keep_sending(files), self.keep_fetching(files));
    }
}

impl Files {
    pub(crate) fn backlog(&self) -> Option<AttachmentBacklog> {
        self.site.as_ref().map(|site| AttachmentBacklog {
            attachments_wanted: site.wanted.count(),
            ..site.outgoing.backlog(&site.store)
        })
    }
}

/// How a turn has ended.
enum Turn {
    Complete,
    /// The file continues in its next turn.
    Paused,
}

/// Sorts people into the order of their next turns: by their digests, beginning after the `last` person.
fn turn_order(person: Digest, last: Digest) -> (bool, Digest) {
    (person <= last, person)
}

/// The pause after so many failures in a row. Attempts cost bytes on a metered line.
fn retry_pause(failures: u32) -> Duration {
    RETRY_PAUSE_MAX.min(POLL_INTERVAL * (1 << failures.min(16)))
}

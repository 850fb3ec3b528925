//! The stream of events. It maps the client's updates, and does so only while the app reads it.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use tokio_util::sync::CancellationToken;

use super::{App, EventKind, Group, Inner, mapping::Mapper};
use crate::{AnyGroupId, client::Subscription};

/// Something that has happened.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The group, unless the event concerns the whole client.
    pub group: Option<Group>,
    /// What has happened.
    pub kind: EventKind,
}

/// A subscription to an app's events. It does not keep the app's state open.
pub struct Events {
    app: Weak<Inner>,
    stopped: CancellationToken,
    updates: Arc<Subscription>,
    mapper: Mapper,
    ready: VecDeque<(Option<AnyGroupId>, EventKind)>,
}

impl Events {
    pub(super) fn new(app: &App, limit: usize) -> Self {
        Events {
            app: Arc::downgrade(&app.0),
            stopped: app.0.stopped.clone(),
            updates: app.client().subscribe_to_updates(limit),
            mapper: Mapper::new(app),
            ready: VecDeque::new(),
        }
    }

    /// Waits for the next event. Returns `None` once the app has stopped. Cancelling the call loses no event.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.try_next() {
                return Some(event);
            }
            self.stopped.run_until_cancelled(self.updates.published()).await?;
        }
    }

    /// The next event, if there is one now.
    pub fn try_next(&mut self) -> Option<Event> {
        let app = App(self.app.upgrade().filter(|_| !self.stopped.is_cancelled())?);
        while self.ready.is_empty() {
            let backlog = app.client().take_updates(&self.updates);
            if backlog.is_empty() {
                return None;
            }
            self.ready.extend(self.mapper.map(&app, backlog));
        }
        self.ready.pop_front().map(|(group, kind)| Event { group: group.map(|id| app.handle(id)), kind })
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Events")
    }
}

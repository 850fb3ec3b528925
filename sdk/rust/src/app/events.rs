//! One stream of events. It merges the channels of the layers below, and works only while the app reads it.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use tokio::sync::{
    broadcast::{self, error::RecvError},
    watch,
};
use tokio_util::sync::CancellationToken;

use super::{
    App, EventKind, Group, Inner,
    mapping::{Input, Mapper},
};
use crate::{AnyGroupId, limits::EVENT_QUEUE};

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
    inputs: SelectAll<BoxStream<'static, Input>>,
    mapper: Mapper,
    ready: VecDeque<(Option<AnyGroupId>, EventKind)>,
}

impl Events {
    pub(super) fn new(app: &App) -> Self {
        let (client, dgroups) = (app.client(), app.dgroups());
        let mut notices = client.notice_count();
        // Notices and failures may have been stored while nobody was listening.
        notices.mark_changed();
        let lagged = |events| Some(Input::Lagged(events));
        let inputs = [
            received(client.events(), Input::Logged, lagged),
            received(dgroups.events(), |(id, heard)| Input::Dimls(id, heard), lagged),
            received(app.0.announcements.subscribe(), |(group, kind)| Input::Announced(group, kind), lagged),
            received(client.group_changes(), Input::Change, |_| Some(Input::AnyChange)),
            received(dgroups.own_commits(), Input::OwnDimlsCommit, |_| Some(Input::AnyChange)),
            received(client.reorderings(), |moved| Input::Reordered(moved.group), |_| Some(Input::AnyChange)),
            // Transient messages may be lost.
            received(client.transients(), Input::Transient, |_| None),
            watched(notices, |_| Input::Notices),
            watched(client.connection(), |connection| Input::Connection(connection.state)),
            watched(client.revocation(), |refusal| Input::Revoked(refusal.clone())),
        ];
        Events {
            app: Arc::downgrade(&app.0),
            stopped: app.0.stopped.clone(),
            inputs: stream::select_all(inputs),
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
            let first = self.stopped.run_until_cancelled(self.inputs.next()).await??;
            self.map(first)?;
        }
    }

    /// The next event, if there is one now.
    pub fn try_next(&mut self) -> Option<Event> {
        while self.ready.is_empty() {
            let first = self.inputs.next().now_or_never()??;
            self.map(first)?;
        }
        let app = self.app()?;
        self.ready.pop_front().map(|(group, kind)| Event { group: group.map(|id| app.handle(id)), kind })
    }

    fn app(&self) -> Option<App> {
        self.app.upgrade().filter(|_| !self.stopped.is_cancelled()).map(App)
    }

    /// Maps all inputs that wait together, so that a backlog makes one `Changed` for each group.
    fn map(&mut self, first: Input) -> Option<()> {
        let app = self.app()?;
        let waiting = std::iter::from_fn(|| self.inputs.next().now_or_never()?);
        self.ready
            .extend(self.mapper.map(&app, [first].into_iter().chain(waiting).take(EVENT_QUEUE).collect()));
        Some(())
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Events")
    }
}

fn received<T: Clone + Send + 'static>(
    from: broadcast::Receiver<T>,
    wrap: fn(T) -> Input,
    lagged: fn(u64) -> Option<Input>,
) -> BoxStream<'static, Input> {
    let next = move |mut from: broadcast::Receiver<T>| async move {
        loop {
            let input = match from.recv().await {
                Ok(item) => Some(wrap(item)),
                Err(RecvError::Lagged(missed)) => lagged(missed),
                Err(RecvError::Closed) => return None,
            };
            if let Some(input) = input {
                return Some((input, from));
            }
        }
    };
    stream::unfold(from, next).boxed()
}

fn watched<T: Send + Sync + 'static>(
    from: watch::Receiver<T>,
    wrap: fn(&T) -> Input,
) -> BoxStream<'static, Input> {
    let next = move |mut from: watch::Receiver<T>| async move {
        from.changed().await.ok()?;
        let input = wrap(&from.borrow_and_update());
        Some((input, from))
    };
    stream::unfold(from, next).boxed()
}

//! The open client, and its events on their way to the host.

use std::{path::Path, sync::Arc, time::Duration};

use mls_client::{
    Client, ClientId, GrpcTransport, KeyPolicy, Options, Randomness, Store, SystemClock,
    app::{self, App, Error, ErrorReason, Event, EventKind, Events, Invitations, TaskProgress},
    cipher_suites,
    dimls::remote::Remote,
    runtime::yield_now,
    store::Opening,
};

use crate::{
    calls::ThroughHost,
    file, output,
    protocol::{Output, Settings},
};

pub(crate) struct Open {
    pub(crate) app: App,
    pub(crate) kept_messages: usize,
    events: Events,
    erasures: u64,
}

fn report(progress: TaskProgress) {
    output(Output::Progress { progress });
}

/// The host stores each step of a migration, so one that is interrupted continues where it was.
async fn open_store() -> Result<Store, Error> {
    let mut opening = Opening::plain(Path::new(file::NAME), Duration::ZERO)?;
    while let Some(progress) = opening.step()? {
        report(progress);
        yield_now().await;
    }
    Ok(opening.finish(report)?)
}

impl Open {
    pub(crate) async fn new(given: Settings) -> Result<Self, Error> {
        file::mount().map_err(|error| Error::new(ErrorReason::Internal, error))?;
        let mut store = open_store().await?;
        // A migration may have erased text, and a crash may have left used keys.
        file::erase();
        let (id, host) = (ClientId::new(given.id).map_err(Error::malformed)?, Arc::new(ThroughHost));
        let transport = Arc::new(GrpcTransport::hosted(host.clone()));
        cipher_suites::load_or_create(&mut store, id, given.cipher_suite.as_deref())?;
        if given.cipher_suite.is_none() {
            let patience = cipher_suites::PATIENCE.min(Duration::from_millis(given.patience_ms));
            cipher_suites::follow_gateway(&mut store, GrpcTransport::hosted(host.clone()), patience).await?;
        }
        let options = Options {
            patience: Duration::from_millis(given.patience_ms),
            one_time_key_packages: given.key_packages,
            ..Options::default()
        };
        let mut keys = KeyPolicy::default();
        if let Some(lifetime) = given.key_lifetime_ms.map(Duration::from_millis) {
            keys.key_package_lifetime = keys.key_package_lifetime.min(lifetime);
            keys.renew_after = (keys.key_package_lifetime * 2 / 3).min(4 * keys.renew_after);
        }
        // Opening the client erases what has expired.
        let erasures = store.erasures()?;
        let client = Client::with_key_policy(
            store,
            transport,
            options,
            Randomness::from_os(),
            keys,
            SystemClock::shared(),
        )?;
        client.set_progress_listener(Some(Arc::new(report)));
        let mut settings = app::Settings::default();
        settings.invitations = if given.asks { Invitations::Ask } else { Invitations::Accept };
        settings.kept_messages = Some(given.kept_messages);
        let app = App::new(client, Remote::hosted(host), settings)?;
        given.account_key.map(|key| app.set_account_key(&key)).transpose()?;
        Ok(Open {
            events: app.events(),
            app,
            kept_messages: given.kept_messages.try_into().unwrap_or(usize::MAX),
            erasures,
        })
    }

    /// Outputs the events of this step. A changed group comes with its state, because programs read that without waiting.
    pub(crate) fn emit_events(&mut self) {
        while let Some(Event { group, kind, .. }) = self.events.try_next() {
            match kind {
                EventKind::Changed { has_new_state: true } => {
                    let groups = group
                        .clone()
                        .map_or_else(|| self.app.groups().unwrap_or_default(), |group| vec![group]);
                    groups
                        .iter()
                        .filter_map(|group| group.state().ok())
                        .for_each(|view| output(Output::View { view }));
                }
                // The group's keys were deleted.
                EventKind::Left { .. } => file::erase(),
                _ => {}
            }
            output(Output::Event { group: group.map(|group| group.id().to_string()), event: kind });
        }
        if self.app.erasures().is_ok_and(|now| std::mem::replace(&mut self.erasures, now) != now) {
            file::erase();
        }
    }
}

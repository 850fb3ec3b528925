//! Members that are `mls-client` itself.

use std::{path::Path, time::Duration};

use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt, stream};
use mls_client::{Client, ClientId, Event, EventKind, GroupId, GroupKind, Options, Randomness, Store};
use testbed::cluster::Clients;
use tokio::{sync::broadcast::Receiver, time::timeout};

use crate::limits::{APPEND_DEADLINE, SET_UP_AT_ONCE};

/// The kinds of groups that have a log, and their names.
pub(crate) const KINDS: [(GroupKind, &str); 2] = [(GroupKind::Mls, "mls"), (GroupKind::Demls, "demls")];

/// A new client that can be invited to a group of each kind. Its state is in `file`, or else in memory.
pub(crate) async fn open(
    clients: &Clients,
    gateway: &str,
    name: &str,
    file: Option<&Path>,
    rng: Randomness,
) -> anyhow::Result<Client> {
    let store = file.map_or_else(Store::in_memory, Store::open)?;
    let options = Options { one_time_key_packages: KINDS.len() as u32, ..Options::default() };
    let client = clients.open(name, gateway, store, options, rng)?;
    client.publish_key_packages().await.with_context(|| format!("the client `{name}`"))?;
    Ok(client)
}

/// Clients that can be invited, and never come.
pub(crate) async fn absent(
    clients: &Clients,
    gateway: &str,
    names: impl Iterator<Item = String>,
) -> anyhow::Result<Vec<ClientId>> {
    let one = async |name: String| {
        anyhow::Ok(open(clients, gateway, &name, None, Randomness::from_os()).await?.id().clone())
    };
    stream::iter(names).map(one).buffered(SET_UP_AT_ONCE).try_collect().await
}

/// Waits until a client tells such a thing of a group.
pub(crate) async fn told(
    events: &mut Receiver<Event>,
    group: &GroupId,
    is_it: impl Fn(&EventKind) -> bool,
) -> anyhow::Result<()> {
    loop {
        let Ok(event) = timeout(APPEND_DEADLINE, events.recv()).await else {
            bail!("a member has heard nothing for {APPEND_DEADLINE:?}");
        };
        let event = event?;
        if event.group == *group && is_it(&event.kind) {
            return Ok(());
        }
    }
}

/// The median, in milliseconds.
pub(crate) fn median_ms(times: &[Duration]) -> f64 {
    crate::report::Spread::of(times.iter().map(|time| time.as_secs_f64() * 1e3)).map_or(0.0, |of| of.median)
}

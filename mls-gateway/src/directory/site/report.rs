//! Where pending changes go: to the directory, and meanwhile to the other gateways of the site.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{
    log::v1::Reason,
    ordering::v1::{Command, ReportAccount, command},
    relay::v1::SitePerson,
};
use futures::future::join_all;
use group_log::{
    ClientId,
    account::{OfflineChange, digest},
    fork::GatewayId,
};
use prost::Message;
use service_kit::{backoff::Backoff, rng::Randomness};
use tokio::time::sleep;

use super::{Known, SiteDirectory, person::Person};
use crate::{
    cluster::Final,
    limits::{
        DIRECTORY_SHARD, RELAY_MESSAGE_BYTES_MAX, REPORTS_AT_ONCE, SITE_RETRY_PAUSE, SITE_RETRY_PAUSE_MAX,
    },
    paths::Paths,
    relay::Relay,
    store::StoreError,
};

impl SiteDirectory {
    /// Whether the directory lacks changes of one of these people.
    pub(in crate::directory) fn has_unsent(&self, people: &[ClientId]) -> bool {
        self.state.lock().pending().any(|known| people.contains(&known.person.id) && known.is_unsent())
    }

    /// Whether all pending changes of these people are uploads of KeyPackages.
    pub(in crate::directory) fn has_only_uploads(&self, people: &[ClientId]) -> bool {
        let state = self.state.lock();
        let pending = state.pending().filter(|known| people.contains(&known.person.id));
        pending.flat_map(|known| known.person.changes()).all(|(_, of)| of.change == OfflineChange::Upload)
    }

    pub(in crate::directory) async fn until_sent(&self, people: &[ClientId]) {
        // `self` holds the sender.
        let mut changes = self.changed.subscribe();
        while self.has_unsent(people) && changes.changed().await.is_ok() {}
    }

    /// Reports pending changes whenever the directory is reached, those with a revocation first. Never returns.
    pub(super) async fn report(&self, paths: &Paths, rng: &Randomness) {
        let (mut changes, mut direct, mut reach) =
            (self.changed.subscribe(), paths.direct_changes(), paths.relay.changes());
        let mut backoff = Backoff::new(SITE_RETRY_PAUSE, SITE_RETRY_PAUSE_MAX);
        loop {
            let next = if paths.reaches_quorum(DIRECTORY_SHARD) { self.next_unsent() } else { Vec::new() };
            if next.is_empty() {
                backoff.reset();
                tokio::select! {
                    _ = changes.changed() => {}
                    _ = direct.changed() => {}
                    _ = reach.changed() => {}
                }
            } else if !join_all(next.into_iter().map(|person| self.report_one(paths, person)))
                .await
                .contains(&true)
            {
                tokio::select! {
                    () = sleep(backoff.next_delay(rng)) => {}
                    _ = direct.changed() => {}
                }
            }
        }
    }

    fn next_unsent(&self) -> Vec<Person> {
        let state = self.state.lock();
        let mut unsent: Vec<_> =
            state.pending().filter(|known| known.is_unsent()).map(|known| &known.person).collect();
        unsent.sort_by_key(|person| {
            !person.changes().any(|(_, of)| matches!(of.change, OfflineChange::Revoke { .. }))
        });
        unsent.into_iter().take(REPORTS_AT_ONCE).cloned().collect()
    }

    /// Returns whether the directory has answered for good.
    async fn report_one(&self, paths: &Paths, person: Person) -> bool {
        let changes = person.changes().map(|(wire, _)| wire.clone()).collect();
        let report = command::Command::ReportAccount(ReportAccount { person: person.id.to_bytes(), changes });
        match paths.submit(DIRECTORY_SHARD, &Command { command: Some(report) }).await {
            Ok(Final::AccountChanged(changed)) if self.is_site() => {
                if let Err(error) = self.mark_preceded(&person.id, &changed.revoked_before).await {
                    tracing::warn!(%error, "cannot store that a device was revoked elsewhere");
                    return false;
                }
            }
            Ok(Final::AccountChanged(changed)) => return self.forget_reported(&person, changed.number).await,
            Ok(Final::Refused(refused)) if refused.reason() == Reason::PermissionDenied => {
                tracing::warn!(
                    words = refused.message,
                    "the cluster rejected an account change that this site had accepted"
                );
            }
            outcome => {
                tracing::debug!(?outcome, "changes of an account are not reported yet");
                return false;
            }
        }
        let mut state = self.state.lock();
        if let Some(known) = state.people.get_mut(&digest(person.id.as_bytes())) {
            known.sent = person.marks();
            state.requests.set_resident(&person.id, true);
        }
        self.changed.send_replace(());
        true
    }

    async fn mark_preceded(&self, id: &ClientId, keys: &[Bytes]) -> Result<(), StoreError> {
        if keys.is_empty() {
            return Ok(());
        }
        {
            let mut state = self.state.lock();
            let mut person = state.person_or_new(id);
            person.retired.mark_preceded(keys);
            self.put(&mut state, person)?;
        }
        self.sync().await
    }

    /// Sends each other gateway of the site the residents that have changed. Never returns.
    pub(super) async fn share(&self, relay: &Relay) {
        let (mut changes, mut links) = (self.changed.subscribe(), relay.changes());
        let mut shared: BTreeMap<GatewayId, u64> = BTreeMap::new();
        loop {
            let (neighbours, mut has_failed) = (relay.sharing(), false);
            shared.retain(|id, _| neighbours.contains(id));
            for neighbour in neighbours {
                let after = shared.entry(neighbour).or_default();
                while let Some((people, version)) = self.changed_after(*after) {
                    if relay.share_residents(neighbour, people).await.is_err() {
                        has_failed = true;
                        break;
                    }
                    *after = version;
                }
            }
            tokio::select! {
                _ = changes.changed() => {}
                _ = links.changed() => {}
                () = sleep(SITE_RETRY_PAUSE), if has_failed => {}
            }
        }
    }

    /// The next residents that have changed after a version, and the version of the last of them.
    fn changed_after(&self, version: u64) -> Option<(Vec<SitePerson>, u64)> {
        let state = self.state.lock();
        let is_shared = |known: &&Known| {
            (self.is_site() && known.person.resident_until_ms > 0) || known.person.changes().len() > 0
        };
        let mut changed: Vec<_> =
            state.people.values().filter(|known| known.version > version).filter(is_shared).collect();
        changed.sort_by_key(|known| known.version);
        let (mut people, mut bytes, mut last) = (Vec::new(), 0, None);
        for known in changed {
            let wire = known.person.to_wire();
            bytes += wire.encoded_len();
            if last.is_some() && bytes > RELAY_MESSAGE_BYTES_MAX / 8 {
                break;
            }
            people.push(wire);
            last = Some(known.version);
        }
        Some((people, last?))
    }
}

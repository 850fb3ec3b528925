//! What operators see of a gateway's backlog and of a site's lease: `/status`, metrics and warnings.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use concordat_proto::ordering::v1::{CellShard, SiteStatus};
use parking_lot::Mutex;
use service_kit::clock::{SharedClock, ticker};
use tokio::time::Instant;

use super::registry::Registry;
use crate::{
    directory::SiteDirectory,
    limits::{
        CONTACT_NOTE_INTERVAL, SITE_CELLS_GRACE, SITE_STATUS_PAUSE, SITE_STATUS_REPEAT, STATUS_INTERVAL,
    },
    metrics,
    status::{AttachmentBacklog, SiteSnapshot, Snapshot},
    store::Contact,
};

/// When the first of a gateway's certificates expires, in seconds since 1970.
pub type CertificateExpiry = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The newest [`Snapshot`].
pub(crate) struct Status {
    away: Option<Duration>,
    latest: Mutex<Snapshot>,
}

impl Status {
    pub(super) fn new(away: Option<Duration>) -> Arc<Self> {
        Arc::new(Self { away, latest: Mutex::default() })
    }

    pub(crate) fn json(&self) -> String {
        serde_json::to_string_pretty(&*self.latest.lock()).unwrap_or_default() + "\n"
    }

    /// The number of entries in the backlog, and the age of the oldest in seconds.
    pub(crate) fn backlog(&self) -> (u64, u64) {
        let latest = self.latest.lock();
        (latest.backlog_entries, latest.backlog_age_seconds)
    }

    /// What a site sends with its reports and registrations.
    pub(super) fn for_cluster(&self) -> Option<SiteStatus> {
        let away_hours = u32::try_from(self.away?.as_secs().div_ceil(3600)).unwrap_or(u32::MAX);
        Some(SiteStatus { away_hours, backlog_entries: self.latest.lock().backlog_entries })
    }
}

/// Keeps the status up to date, for as long as there is a registry.
pub(crate) async fn watch(
    registry: Weak<Registry>,
    clock: SharedClock,
    certificate: Option<CertificateExpiry>,
    directory: Option<Arc<SiteDirectory>>,
    attachments: impl Fn() -> AttachmentBacklog,
    is_restore_postponed: bool,
) {
    let mut ticks = ticker(STATUS_INTERVAL);
    let mut contacts =
        Contacts::new(registry.upgrade().and_then(|registry| registry.store().contact().ok().flatten()));
    let mut up_since = None;
    let (mut noted, mut told, mut warned) =
        (None::<Instant>, (0, Instant::now()), (Vec::new(), Instant::now()));
    loop {
        ticks.tick().await;
        let Some(registry) = registry.upgrade() else { return };
        let (now_ms, status) = (clock.now_ms(), registry.status());
        let mut snapshot = backlog(&registry, now_ms).await;
        if let (Some(away), Some(uplink)) = (status.away, registry.paths().cluster.uplink()) {
            let (paths, line_up) = (registry.paths(), registry.paths().is_line_up());
            up_since = line_up.then(|| up_since.unwrap_or_else(Instant::now));
            let catalogue = paths.cluster.board.cells.catalogue().unwrap_or_default();
            let (reached, unreached): (Vec<_>, Vec<_>) =
                catalogue.live_shards().partition(|shard| paths.is_direct(shard.shard));
            let max_away_hours = uplink.max_away_hours().filter(|_| line_up);
            if let Some(max_away_hours) = max_away_hours {
                let shards = |of: &[&CellShard]| Vec::from_iter(of.iter().map(|shard| shard.shard));
                contacts.renew(
                    Contact { at_ms: now_ms, max_away_hours },
                    &shards(&reached),
                    &shards(&unreached),
                );
            }
            let contact = contacts.oldest(|shard| registry.holds_group_of(shard));
            if let Some(contact) = contact.filter(|_| max_away_hours.is_some())
                && noted.is_none_or(|at| at.elapsed() >= CONTACT_NOTE_INTERVAL)
                && registry.store().set_contact(contact).is_ok()
            {
                noted = Some(Instant::now());
            }
            let is_settled = up_since.is_some_and(|since| since.elapsed() >= SITE_CELLS_GRACE);
            let counts = directory.as_ref().map(|directory| directory.counts()).unwrap_or_default();
            let provisional_groups = registry.provisional.borrow().len();
            let mut site = SiteSnapshot {
                line_up,
                unreachable_cells: unreached
                    .iter()
                    .filter(|_| is_settled)
                    .map(|shard| shard.cell.clone())
                    .collect(),
                pending_account_changes: counts.changes,
                provisional_groups,
                known_people: counts.people,
                residents: counts.residents,
                attachments: attachments(),
                backlog_drain_seconds: uplink
                    .outbound
                    .rate()
                    .map(|rate| (snapshot.backlog_bytes as f64 / rate) as u64),
                ..lease(away, contact, now_ms, certificate.as_ref().map(|expiry| expiry()))
            };
            if !site.unreachable_cells.is_empty() {
                site.warnings.push(
                    "the link is up, but a cell is unreachable and its groups wait: see unreachable_cells in /status, and check that this site reaches the API address of every node",
                );
            }
            if is_restore_postponed {
                site.warnings.push(
                    "this site reached no restored node when it started, and uses its former data: restart it while the link is up",
                );
            }
            if site.warnings != warned.0 || warned.1.elapsed() >= SITE_STATUS_REPEAT {
                site.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                warned = (site.warnings.clone(), Instant::now());
            }
            snapshot.site = Some(site);
        }
        metrics::status(&snapshot);
        let (entries, is_up) =
            (snapshot.backlog_entries, snapshot.site.as_ref().is_some_and(|site| site.line_up));
        *status.latest.lock() = snapshot;
        // The last part of a backlog cannot say that it was the last.
        let pause = if entries == told.0 { SITE_STATUS_REPEAT } else { SITE_STATUS_PAUSE };
        if is_up && told.1.elapsed() >= pause {
            told = (entries, Instant::now());
            tell_each_cell(&registry).await;
        }
    }
}

/// Has one group of each cell send a report, which carries the site's status.
async fn tell_each_cell(registry: &Registry) {
    let (catalogue, mut told) =
        (registry.paths().cluster.board.cells.catalogue().unwrap_or_default(), BTreeSet::new());
    for group in registry.all() {
        let cell = catalogue.shard(group.shard).map(|shard| &shard.cell);
        if !told.contains(&cell) && group.provisional.is_none() && group.may_fork().await {
            group.report_again().await;
            told.insert(cell);
        }
    }
}

/// When a site last reached the cluster. Each shard keeps its own lease, which runs down while the site reaches only other cells.
struct Contacts {
    last: Option<Contact>,
    /// For each shard that was not reached at `last`: the last contact before that.
    unreached: BTreeMap<u32, Contact>,
}

impl Contacts {
    fn new(stored: Option<Contact>) -> Self {
        Self { last: stored, unreached: BTreeMap::new() }
    }

    fn renew(&mut self, now: Contact, reached: &[u32], unreached: &[u32]) {
        let before = self.last.replace(now).unwrap_or(now);
        self.unreached.retain(|shard, _| !reached.contains(shard));
        unreached.iter().for_each(|shard| _ = self.unreached.entry(*shard).or_insert(before));
    }

    /// The contact from which the first lease to end is counted. A shard without groups at the site has no lease.
    fn oldest(&self, has_groups: impl Fn(u32) -> bool) -> Option<Contact> {
        let leases = self.unreached.iter().filter(|(shard, _)| has_groups(**shard));
        leases.map(|(_, contact)| *contact).chain(self.last).min_by_key(|contact| contact.at_ms)
    }
}

async fn backlog(registry: &Registry, now_ms: u64) -> Snapshot {
    let gateway_id = format!("{:032x}", u128::from_be_bytes(registry.store().gateway_id().0));
    let mut snapshot = Snapshot { gateway_id, ..Snapshot::default() };
    // An operator evicts a former id by this figure, so it must not be 0 while entries wait for a restored log.
    snapshot.backlog_entries += registry.store().count_salvaged(crate::limits::SALVAGED_COUNTED) as u64;
    for group in registry.unsettled().into_values() {
        let backlog = &group.core.lock().await.backlog;
        snapshot.backlog_entries += backlog.entries;
        snapshot.backlog_bytes += backlog.bytes;
        let age = backlog.front_ms.filter(|at| *at > 0).map_or(0, |at| now_ms.saturating_sub(at) / 1000);
        snapshot.backlog_age_seconds = snapshot.backlog_age_seconds.max(age);
    }
    snapshot
}

/// How much of the lease and of the certificates is left.
fn lease(
    away: Duration,
    contact: Option<Contact>,
    now_ms: u64,
    certificate_expiry: Option<u64>,
) -> SiteSnapshot {
    let granted = contact.map_or(u64::MAX, |contact| u64::from(contact.max_away_hours) * 3600);
    let lease = away.as_secs().min(granted);
    let remaining =
        lease.saturating_sub(contact.map_or(0, |contact| now_ms.saturating_sub(contact.at_ms) / 1000));
    let certificate = certificate_expiry.map(|at| at.saturating_sub(now_ms / 1000));
    let warnings = [
        (
            lease < away.as_secs(),
            "the nodes grant a shorter lease than --away-days requests: raise their --max-away-days",
        ),
        (
            remaining == 0,
            "the lease has run out: messages may not be delivered until their authors' clients next run",
        ),
        (
            remaining > 0 && remaining < lease / 4,
            "less than a quarter of the lease is left: connect this site to its cluster",
        ),
        (
            certificate.is_some_and(|left| left < remaining),
            "a certificate of this gateway expires before the lease does: renew it",
        ),
    ];
    SiteSnapshot {
        lease_seconds: lease,
        lease_remaining_seconds: remaining,
        certificate_remaining_seconds: certificate,
        warnings: warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning)).collect(),
        ..SiteSnapshot::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    #[test]
    fn a_site_is_warned_before_its_lease_or_its_certificate_runs_out() {
        let on_day = |day: u64, cap_days: u32, certificate_days: u64| {
            let contact = Some(Contact { at_ms: 0, max_away_hours: cap_days * 24 });
            let site =
                lease(Duration::from_secs(45 * DAY), contact, day * DAY * 1000, Some(certificate_days * DAY));
            (site.lease_remaining_seconds / DAY, site.warnings.concat())
        };
        assert_eq!(on_day(30, 90, 400), (15, String::new()));
        assert!(matches!(on_day(35, 90, 400), (10, warning) if warning.contains("quarter")));
        assert!(matches!(on_day(50, 90, 400), (0, warning) if warning.contains("has run out")));
        assert!(matches!(on_day(0, 20, 400), (20, warning) if warning.contains("--max-away-days")));
        assert!(matches!(on_day(0, 90, 30), (45, warning) if warning.contains("certificate")));
    }

    #[test]
    fn the_lease_runs_down_in_an_unreached_cell_whose_groups_the_site_holds() {
        let at = |at_ms| Contact { at_ms, max_away_hours: 24 };
        let mut contacts = Contacts::new(Some(at(5)));
        contacts.renew(at(10), &[1], &[2]);
        contacts.renew(at(20), &[1], &[2]);
        assert_eq!(contacts.oldest(|_| true), Some(at(5)));
        assert_eq!(contacts.oldest(|shard| shard == 1), Some(at(20)));
        contacts.renew(at(30), &[2], &[1]);
        assert_eq!(contacts.oldest(|_| true), Some(at(20)));
        contacts.renew(at(40), &[1, 2], &[]);
        assert_eq!(contacts.oldest(|_| true), Some(at(40)));
    }
}

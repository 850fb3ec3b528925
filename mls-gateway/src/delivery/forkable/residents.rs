//! A site registers for all DeMLS groups of the clients that it sees, since the line may be down when one of them is needed.

use std::{collections::BTreeSet, num::NonZeroUsize, sync::Arc};

use concordat_proto::log::v1::GroupKind;
use group_log::{ClientId, GroupId};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::cache::growing_cache;
use tokio::time::{Instant, timeout};

use crate::{
    delivery::{Delivery, group_id},
    demls::Registry,
    error::GatewayError,
    limits::{
        DEMLS_GROUPS_INVITED_MAX, LISTED_GROUPS_MAX, RESIDENT_GROUPS_MAX, RESIDENT_INTERVAL, RESIDENTS_MAX,
        SITE_POLL_INTERVAL,
    },
};

/// The clients that were seen lately.
#[derive(Clone)]
pub(crate) struct Residents(Arc<Mutex<LruCache<ClientId, Resident>>>);

struct Resident {
    /// When its groups are looked at again.
    due: Instant,
    /// Groups that it has left. To find that out again would download their logs again.
    left: BTreeSet<GroupId>,
}

impl Default for Residents {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(growing_cache(
            const { NonZeroUsize::new(RESIDENTS_MAX).expect("the bound is not zero") },
        ))))
    }
}

impl Residents {
    /// A client has called: its groups are looked at in the background, once a day.
    pub(super) fn saw(&self, registry: &Arc<Registry>, client: &ClientId) {
        let paths = registry.paths();
        if paths.cluster.uplink().is_none() || !paths.is_line_up() {
            return;
        }
        let (mut residents, now) = (self.0.lock(), Instant::now());
        let resident =
            residents.get_or_insert_mut(client.clone(), || Resident { due: now, left: BTreeSet::new() });
        if now < resident.due {
            return;
        }
        resident.due = now + RESIDENT_INTERVAL;
        let (this, registry, client, mut left) =
            (self.clone(), Arc::downgrade(registry), client.clone(), resident.left.clone());
        tokio::spawn(async move {
            let Some(registry) = registry.upgrade() else { return };
            let held = timeout(SITE_POLL_INTERVAL, hold_groups(&registry, &client, &mut left)).await;
            if let Some(resident) = this.0.lock().peek_mut(&client) {
                resident.left = left;
                if !matches!(held, Ok(Ok(()))) {
                    resident.due = Instant::now() + SITE_POLL_INTERVAL;
                }
            }
        });
    }
}

impl Delivery {
    /// Takes up the groups that residents are invited to, so that they can join when the line is down. Never returns.
    pub(crate) async fn hold_invitations(self: Arc<Self>) {
        let (Some(site), Some(registry), mut known) = (&self.directory.site, &self.demls, BTreeSet::new())
        else {
            return;
        };
        loop {
            let groups = site.next_invitations(&known).await;
            groups.difference(&known).filter_map(|id| group_id(id).ok()).for_each(|id| registry.invited(&id));
            known = groups;
        }
    }
}

async fn hold_groups(
    registry: &Registry,
    client: &ClientId,
    left: &mut BTreeSet<GroupId>,
) -> Result<(), GatewayError> {
    let reader = &registry.paths().cluster.reader;
    let (mut after, mut missing) = (None, reader.missing_cells(true).await);
    for _ in 0..RESIDENT_GROUPS_MAX.div_ceil(LISTED_GROUPS_MAX as usize) {
        let page = reader.groups(client, after, (LISTED_GROUPS_MAX, false), &mut missing).await?;
        for listed in &page {
            let id = group_id(&listed.group_id)?;
            let has_room = registry.get(&id).is_some() || registry.len() < DEMLS_GROUPS_INVITED_MAX;
            match has_room && !left.contains(&id) {
                false => {}
                true => match hold_group(registry, client, &id).await {
                    Ok(true) => {}
                    Err(error) if !error.is_deleted() => return Err(error),
                    Ok(false) | Err(_) => _ = left.insert(id),
                },
            }
        }
        after = page.last().cloned();
        if after.is_none() {
            break;
        }
    }
    // The error makes the caller look again soon.
    if missing.names.is_empty() { Ok(()) } else { Err(GatewayError::NoQuorum) }
}

/// Returns whether it is a DeMLS group of which the client is a member.
async fn hold_group(registry: &Registry, client: &ClientId, id: &GroupId) -> Result<bool, GatewayError> {
    if registry.kind(id).await? != GroupKind::Demls {
        return Ok(false);
    }
    let group = registry.open(id).await?;
    // The group holds the sender.
    let _ = group.live().wait_for(|live| *live).await;
    let is_member = group.is_member(client).await?;
    if is_member {
        registry.used(id, None).await?;
    }
    Ok(is_member)
}

//! The servers of a history: one node, a gateway at each place, and a line to each place but the shore.

use std::{path::PathBuf, sync::Arc, time::Duration};

use group_log::{GroupId, View, fork::ForkState};
use mls_gateway::{demls::RetentionConfig, store::GroupRows};
use ordering_service::{config::Profile, storage::ShardReader};
use rand::RngExt;
use testbed::seed;
use tokio::time::{sleep, timeout};

use super::cast::Place;
use crate::{
    machine::Syncs,
    wire::{LOCAL, LineId, Quality, Traffic, Wire},
    world::{Common, Sites, World, gateway_party},
};

const NODE: u64 = 1;
const LEASE: Duration = Duration::from_secs(45 * 86_400);
/// A contact ends after this time if the place has nothing more to send.
const LONGEST_CONTACT: Duration = Duration::from_secs(40);

pub(super) struct Network {
    pub(super) world: World,
    lines: Vec<(Place, LineId, Quality)>,
}

impl Network {
    pub(super) async fn start(seed: u64, remote: &[Place]) -> anyhow::Result<Self> {
        let sites = Place::ALL.into_iter().filter(|place| place.is_site()).map(|site| vec![site.gateway()]);
        let common = Common {
            seed,
            // Idle nodes take the least processor time with it.
            timing: Profile::Wan,
            data_shards: 1,
            gateways: if remote.contains(&Place::Office) { Place::Office } else { Place::Camp }.gateway(),
            sync_takes: Duration::ZERO,
            syncs: Syncs::Sound,
            shortens_logs: false,
            has_older_nodes: false,
            sites: Sites {
                gateways: sites.collect(),
                away: LEASE,
                keeping: RetentionConfig::for_site(),
                ..Sites::default()
            },
        };
        let (wire, mut rng) = (Wire::begin(seed::rng(seed, 2), LOCAL)?, seed::rng(seed, 4));
        let mut lay = |place: Place| {
            // On a thin line, a site's commits overtake its messages.
            let kbits = if place.is_site() { 64 << rng.random_range(0..5) } else { 10_000 };
            let quality = Quality { round_trip: Duration::from_millis(rng.random_range(10..120)), kbits };
            (place, wire.add_line([gateway_party(place.gateway())].into(), quality), quality)
        };
        let lines = remote.iter().map(|place| lay(*place)).collect();
        let world = World::new(wire, PathBuf::new(), common, Arc::new(|_| {}));
        world.start_node(NODE)?;
        world.bootstrap().await?;
        [Place::Shore].iter().chain(remote).try_for_each(|place| world.start_gateway(place.gateway()))?;
        Ok(Self { world, lines })
    }

    fn line(&self, place: Place) -> (LineId, Quality) {
        let line = self.lines.iter().find(|(at, ..)| *at == place);
        line.map(|(_, id, quality)| (*id, *quality)).expect("a history cuts only the lines that it has")
    }

    pub(super) fn cut(&self, place: Place) {
        let (line, _) = self.line(place);
        self.world.wire().set_line(line, false);
        self.world.wire().reset_line(line);
    }

    pub(super) fn mend(&self, place: Place) {
        self.world.wire().set_line(self.line(place).0, true);
    }

    /// Mends a line until it has carried about so many bytes, in both directions together.
    pub(super) async fn contact(&self, place: Place, bytes: usize) {
        let ((line, quality), wire) = (self.line(place), self.world.wire());
        let carried = |Traffic { outbound, inbound }| outbound + inbound;
        let end = carried(wire.traffic(line)) + bytes;
        self.mend(place);
        let use_up = async {
            while let Some(left @ 1..) = end.checked_sub(carried(wire.traffic(line))) {
                sleep(quality.takes(left / 2).max(Duration::from_millis(5))).await;
            }
        };
        _ = timeout(LONGEST_CONTACT, use_up).await;
        self.cut(place);
    }

    pub(super) async fn evict(&self, place: Place) -> anyhow::Result<()> {
        if let Some(store) = self.world.store(place.gateway()) {
            self.world.admin(NODE).evict_gateway(store.gateway_id()).await?;
        }
        Ok(())
    }

    fn shard(&self) -> Option<ShardReader> {
        Some(self.world.node(NODE)?.shard(1).ok()?.reader().clone())
    }

    fn fork_state(&self, group: &GroupId) -> ForkState {
        self.shard().and_then(|shard| shard.fork_state(group.as_bytes()).ok()).unwrap_or_default()
    }

    /// Whether the cluster would wait for the branches of this place.
    pub(super) fn is_registered(&self, place: Place, group: &GroupId) -> bool {
        let store = self.world.store(place.gateway());
        store.is_some_and(|store| self.fork_state(group).gateways.contains_key(&store.gateway_id()))
    }

    /// The end of a group's log, once the gateways of these places have it and no reports are being collected. Otherwise what is awaited.
    pub(super) fn agreed_end(&self, group: &GroupId, places: &[Place]) -> Result<u64, String> {
        let end = self.shard().and_then(|shard| shard.head(group.as_bytes()).ok()?).ok_or("no log")?.seq;
        for place in places {
            let store = self.world.store(place.gateway());
            let head = store.and_then(|store| GroupRows::new(store, group.clone()).head().ok()?);
            if let Some(head) = head.filter(|head| head.seq != end) {
                return Err(format!("{place:?} has {} of {end} entries", head.seq));
            }
        }
        self.fork_state(group).collecting.map_or(Ok(end), |_| Err("reports are being collected".into()))
    }
}

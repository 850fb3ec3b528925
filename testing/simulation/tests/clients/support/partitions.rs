//! Partitions of the network, and gateways that are lost. Each site has one gateway; clients always reach theirs.

use std::time::Duration;

use group_log::{
    Content, GroupId,
    fork::{Item, Mark},
};
use simulation::{
    wire::{GATEWAYS, LOCAL, Party, Way},
    world::End,
};
use tokio::time::sleep;

use super::{DATA_SHARD, Service, service::NODE, until};

pub(crate) const SITES: usize = 3;
/// Gateways notice a cut, and may fork, within two election timeouts.
const NOTICED: Duration = Duration::from_secs(2);
/// A mended link delivers within a second, a dropped one is dialed again within another; the quorum then collects reports for at least one.
const RECONCILED: Duration = Duration::from_secs(4);

fn gateway(site: usize) -> Party {
    GATEWAYS + 1 + site as Party
}

fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..SITES).flat_map(|a| (0..SITES).map(move |b| (a, b))).filter(|(a, b)| a != b)
}

impl Service {
    /// Sites with the same number reach one another, and those numbered `quorum` reach the node. Returns when gateways have noticed.
    pub(crate) async fn split(&self, component: &[u8; SITES], quorum: Option<u8>) {
        let wire = self.world.wire();
        let link = |from, to, works| if works { wire.mend(from, to) } else { wire.cut(from, to) };
        pairs().for_each(|(a, b)| link(gateway(a), gateway(b), component[a] == component[b]));
        for (site, component) in component.iter().enumerate() {
            link(gateway(site), NODE as Party, quorum == Some(*component));
            link(NODE as Party, gateway(site), quorum == Some(*component));
        }
        sleep(NOTICED).await;
    }

    /// What gateways send one another takes up to so much longer.
    pub(crate) fn delay_relays(&self, jitter: Duration) {
        for (a, b) in pairs() {
            self.world.wire().set_way(gateway(a), gateway(b), Some(Way { jitter, ..LOCAL }));
        }
    }

    /// Everything between a gateway and the node takes so long, each way.
    pub(crate) fn delay_uplinks(&self, delay: Duration) {
        for site in 0..SITES {
            self.world.wire().set_way(gateway(site), NODE as Party, Some(Way { delay, ..LOCAL }));
            self.world.wire().set_way(NODE as Party, gateway(site), Some(Way { delay, ..LOCAL }));
        }
    }

    /// All links work again. Returns when gateways have reported their branches.
    pub(crate) async fn heal(&self) {
        self.world.wire().mend_all();
        sleep(RECONCILED).await;
    }

    /// A gateway is lost for good. Only one can be.
    pub(crate) fn lose(&self, site: usize) {
        self.lost.set((site, self.world.stores()[site].gateway_id())).unwrap();
        self.world.end_gateway(site as u64 + 1, End::Killed).unwrap();
    }

    pub(crate) fn is_lost(&self, site: usize) -> bool {
        self.lost.get().is_some_and(|(lost, _)| *lost == site)
    }

    /// An operator evicts a gateway that is still running.
    pub(crate) async fn evict(&self, site: usize) {
        self.world.admin(NODE).evict_gateway(self.world.stores()[site].gateway_id()).await.unwrap();
    }

    /// An operator tells the cluster not to wait for the lost gateway any longer.
    pub(crate) async fn evict_lost(&self) {
        if let Some((_, gateway)) = self.lost.get() {
            self.world.admin(NODE).evict_gateway(*gateway).await.unwrap();
        }
    }

    /// No reports are being collected, and no branch can begin before the last commit or the last entry that names a branch.
    pub(crate) fn is_stable(&self, group: &GroupId) -> bool {
        let state = self.shard(DATA_SHARD).fork_state(group.as_bytes()).unwrap();
        let matters = |item: &Item| {
            matches!(
                item,
                Item::Content(Content::Commit(_)) | Item::Mark(Mark::Side { .. } | Mark::Late { .. })
            )
        };
        let last = self.log(group).iter().rfind(|entry| matters(&entry.item)).map_or(0, |entry| entry.seq);
        state.collecting.is_none() && state.stable >= last
    }

    pub(crate) async fn stable(&self, group: &GroupId) {
        until("the log is stable", || self.is_stable(group)).await;
    }

    /// How many `Side`, `Late` and `Stable` entries the log has.
    pub(crate) fn marks(&self, group: &GroupId) -> (usize, usize, usize) {
        let mut count = (0, 0, 0);
        for entry in self.log(group) {
            match entry.item {
                Item::Mark(Mark::Side { .. }) => count.0 += 1,
                Item::Mark(Mark::Late { .. }) => count.1 += 1,
                Item::Mark(Mark::Stable { .. }) => count.2 += 1,
                Item::Content(_) => {}
            }
        }
        count
    }
}

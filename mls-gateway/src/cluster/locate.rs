//! Which shard a group lives in. It never moves, so what was learnt once stays true.

use std::{collections::BTreeMap, num::NonZeroUsize, sync::Arc};

use concordat_proto::ordering::v1::LocateRequest;
use group_log::GroupId;
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::cache::growing_cache;

use super::{ask::Route, pool::Pool};
use crate::{error::GatewayError, limits::LOCATIONS_MAX};

/// Finds shards, and remembers them for the [`LOCATIONS_MAX`] groups used last.
pub struct Locator {
    pool: Arc<Pool>,
    known: Mutex<LruCache<GroupId, u32>>,
}

impl Locator {
    /// Asks through `pool`.
    pub fn new(pool: Arc<Pool>) -> Self {
        let bound = const { NonZeroUsize::new(LOCATIONS_MAX).expect("the bound is not zero") };
        Self { pool, known: Mutex::new(growing_cache(bound)) }
    }

    /// The shard of a group that exists.
    pub async fn shard(&self, group_id: &GroupId) -> Result<u32, GatewayError> {
        if let Some(shard) = self.known_shard(group_id) {
            return Ok(shard);
        }
        // On the heap: it is rare, and every submission would take as much room.
        Box::pin(self.find(group_id)).await
    }

    /// The shard of a group, if that needs no read.
    pub(crate) fn known_shard(&self, group_id: &GroupId) -> Option<u32> {
        let by_tag = self.pool.board().cells.shard_by_tag(group_id.as_bytes());
        by_tag.or_else(|| self.known.lock().get(group_id).copied())
    }

    async fn find(&self, group_id: &GroupId) -> Result<u32, GatewayError> {
        // A node that lags may not know a new group yet; only a linearizable answer says that there is none.
        let found = match self.ask(group_id, false).await? {
            Some(shard) => Some(shard),
            None => self.ask(group_id, true).await?,
        };
        let shard = found.ok_or(GatewayError::GroupNotFound)?;
        self.learn(group_id.clone(), shard);
        Ok(shard)
    }

    /// Asks a node where a group lives.
    pub(super) async fn ask(
        &self,
        group_id: &GroupId,
        linearizable: bool,
    ) -> Result<Option<u32>, GatewayError> {
        let request = LocateRequest { group_id: group_id.to_bytes(), linearizable, ..Default::default() };
        let call = |mut client: super::pool::NodeClient, request| async move { client.locate(request).await };
        let answer = self.pool.ask(Route::directory(linearizable), request, call).await?;
        Ok(answer.found.then_some(answer.shard))
    }

    /// Where to send a read of a group. Without a catalogue any node will do, and nobody is asked.
    pub(super) async fn route(&self, group_id: &GroupId, needs_quorum: bool) -> Result<Route, GatewayError> {
        match self.pool.board().cells.exist() {
            true => Ok(Route { shard: self.shard(group_id).await?, needs_quorum }),
            // A catalogue may arrive during the read, and the directory's quorum is then of no concern.
            false => Ok(Route::directory(false)),
        }
    }

    /// Remembers where a group lives.
    pub fn learn(&self, group_id: GroupId, shard: u32) {
        self.known.lock().put(group_id, shard);
    }

    /// Forgets a group, because the shard said that it does not live there.
    pub fn forget(&self, group_id: &GroupId) {
        self.known.lock().pop(group_id);
    }
}

/// Chooses a shard for a new group out of `shards` (each with the site of its leader; empty if nobody knows it): one that is led from
/// `own` site, where that is known and there is one, so that the group's commits have a short way; else any. None if there is no shard.
///
/// The same group gets the same shard out of the same choice, and groups are spread evenly over it.
pub(crate) fn choose_shard(group_id: &GroupId, shards: &BTreeMap<u32, String>, own: &str) -> Option<u32> {
    let at_home = shards.iter().filter(|(_, site)| !own.is_empty() && *site == own);
    let mut choice: Vec<u32> = at_home.map(|(shard, _)| *shard).collect();
    if choice.is_empty() {
        choice = shards.keys().copied().collect();
    }
    let turn = spread(group_id).checked_rem(choice.len())?;
    choice.get(turn).copied()
}

/// Spreads group ids evenly (FNV-1a, then mixed once more: ids that differ in their last digits alone would fall into few shards without
/// that). Any other spread would do as well: the directory remembers.
fn spread(group_id: &GroupId) -> usize {
    let hash = group_id.as_bytes().iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    ((hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd) >> 32) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const GROUPS: u32 = 400;

    fn shards(sites: &[&str]) -> BTreeMap<u32, String> {
        (1..).zip(sites).map(|(shard, site)| (shard, (*site).to_owned())).collect()
    }

    /// How many of many groups each shard gets.
    fn chosen(sites: &[&str], own: &str) -> BTreeMap<u32, u32> {
        let shards = shards(sites);
        let mut groups = BTreeMap::new();
        for number in 0..GROUPS {
            let group = GroupId::new(format!("group-{number}").into_bytes()).expect("a short name");
            let shard = choose_shard(&group, &shards, own).expect("there are shards");
            assert_eq!(choose_shard(&group, &shards, own), Some(shard), "the same again");
            *groups.entry(shard).or_default() += 1;
        }
        groups
    }

    #[test]
    fn a_group_goes_to_a_shard_that_is_led_from_the_gateways_site() {
        assert_eq!(chosen(&["a", "b", "c"], "b"), BTreeMap::from([(2, GROUPS)]));
        let two = chosen(&["a", "b", "c", "b"], "b");
        assert_eq!(two.keys().copied().collect::<BTreeSet<_>>(), BTreeSet::from([2, 4]));
        assert!(two.values().all(|groups| *groups > GROUPS / 4), "{two:?}");
    }

    #[test]
    fn without_such_a_shard_or_a_site_groups_are_spread_over_all() {
        for (sites, own) in
            [(["a", "b", "c"], "d"), (["a", "b", "c"], ""), (["", "", ""], ""), (["", "", ""], "a")]
        {
            let groups = chosen(&sites, own);
            assert_eq!(groups.len(), 3, "{own:?} of {sites:?}");
            assert!(groups.values().all(|groups| *groups > GROUPS / 6), "{groups:?}");
        }
    }

    #[test]
    fn without_shards_there_is_no_choice() {
        let group = GroupId::new(&b"group"[..]).expect("a short name");
        assert_eq!(choose_shard(&group, &BTreeMap::new(), "a"), None);
    }
}

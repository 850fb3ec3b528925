//! After a restore, a starting gateway deletes its copies and reads them again. A site without its uplink could not, and would neither serve
//! its groups nor know its revocations. So it continues as before until it is started with the uplink.

use futures::future::select_ok;
use tokio::time::timeout;

use crate::{
    demls::{Store, StoreError},
    limits::SITE_RESTORE_PROBE,
    server::Parts,
};

/// Makes a site keep its copies if the start would delete them, and no node can be reached.
pub(crate) async fn postpone_if_cut_off(parts: &mut Parts) -> Result<(), StoreError> {
    let Some(demls) = parts.demls.as_ref().filter(|_| parts.away.is_some()) else { return Ok(()) };
    let store = Store::open(&demls.data_dir, &parts.rng)?;
    let (own, (valid_as_of, catalogue)) = (store.cluster(), store.catalogue()?.unwrap_or_default());
    drop(store);
    let moves = own.is_some() && parts.cluster_id.is_some() && own != parts.cluster_id;
    if !moves && catalogue.live_shards().all(|shard| catalogue.shard_generation(shard.shard) <= valid_as_of) {
        return Ok(());
    }
    let addresses = parts.ordering.iter().chain(catalogue.members.iter().map(|node| &node.address));
    let dials: Vec<_> = addresses.map(|address| parts.network.dial(address.clone())).collect();
    if dials.is_empty() || !matches!(timeout(SITE_RESTORE_PROBE, select_ok(dials)).await, Ok(Ok(_))) {
        tracing::warn!(
            "no node can be reached, so this site keeps its data from before the restore: restart it when the link is up"
        );
        (parts.cluster_id, parts.keeps_outdated_copies) = (own, true);
    }
    Ok(())
}

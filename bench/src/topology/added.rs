//! What the service adds to a key update, beyond MLS itself and the network: with `mls-client` at every site.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use mls_client::{Client, ClientId, EventKind, limits::LARGE_GROUP_MEMBERS};

use super::{
    limits::ADDED_COMMITS,
    results::Row,
    split::{Member, found},
    world::World,
};
use crate::devices::{self, KINDS, median_ms, told};

/// A row for each kind and each of these sizes that has room for all sites, and in which members do not commit by themselves. `members[0]` is at
/// the home site, and commits.
pub(super) async fn run(
    world: &World,
    members: &[Member],
    sizes: &[usize],
    sync: Duration,
) -> anyhow::Result<Vec<Row>> {
    let (home, clients) = (&world.topology.home, world.cluster.clients());
    let gateway = world.cluster.gateway_addresses().remove(0);
    let farthest = members.iter().map(|member| world.topology.round_trip(home, &member.site)).max();
    let floor = world.floor(home, sync) + farthest.unwrap_or_default() / 2;
    let (author, readers) = (&members[0].client, members[1..].iter().map(|member| &member.client));
    let readers: Vec<&Client> = readers.collect();
    let mut rows = Vec::new();
    for size in sizes.iter().copied().filter(|size| (members.len()..LARGE_GROUP_MEMBERS).contains(size)) {
        let names = (members.len()..size).map(|leaf| format!("absent-{leaf}-of-{size}"));
        let absent: Vec<ClientId> = devices::absent(&clients, &gateway, names).await?;
        for (kind, called) in KINDS {
            let group = found(members, &absent, kind).await?;
            let (seq, mut times) = (author.sync(&group).await?.seq, Vec::new());
            for _ in 0..ADDED_COMMITS {
                let next = author.group(&group)?.epoch + 1;
                let is_it = |kind: &EventKind| matches!(kind, EventKind::EpochChanged { epoch, .. } if *epoch == next);
                let mut events: Vec<_> = readers.iter().map(|reader| reader.events()).collect();
                let (begun, committer, id) = (Instant::now(), author.clone(), group.clone());
                let committed = tokio::spawn(async move { committer.update(&id).await });
                try_join_all(events.iter_mut().map(|events| told(events, &group, is_it))).await?;
                times.push(begun.elapsed());
                committed.await??;
            }
            let got = world.clients[0].download(group.as_bytes(), readers[0].id().as_bytes(), seq).await?;
            rows.push(Row {
                topology: world.topology.name.clone(),
                design: format!("{called}{CLIENTS}"),
                group_size: size,
                sites: world.topology.sites.len(),
                commit_bytes: got.commit_bytes / ADDED_COMMITS,
                reader_bytes: Some(got.bytes / ADDED_COMMITS),
                delivery_p50_ms: median_ms(&times),
                delivery_floor_ms: Some(floor.as_secs_f64() * 1e3),
                ..Row::default()
            });
        }
    }
    Ok(rows)
}

/// Follows the kind of group in the design of these rows.
pub(super) const CLIENTS: &str = " clients";

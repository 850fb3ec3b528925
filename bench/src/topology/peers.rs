//! The load of [`load`](super::load) on etcd and JetStream, over the same links and with the leader at the same site.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use futures::{StreamExt, future::try_join_all};
use testbed::wait::until;
use tokio::task::JoinSet;

use super::{
    limits::DELIVERY_DEADLINE,
    load::{self, Done, Load, Loaded},
    spec::Topology,
    world::floor_for,
};
use crate::{
    client::Arrivals,
    process::cpu_time,
    systems::{Distant, Peer, Sites},
};

/// Each append has `bytes`, and is conditional on the previous one of its key or subject.
pub(super) async fn run(
    (peer, binary): (Peer, &Path),
    topology: &Topology,
    load: Load,
    bytes: usize,
    dir: &Path,
) -> anyhow::Result<Loaded> {
    let (links, voters) = (topology.links(load.seed)?, topology.voters());
    let sites = Sites { links: &links, voters: &voters, round_trip: topology.longest_round_trip() };
    let servers = Distant::start(peer, binary, dir, &sites).await?;
    let homes = Vec::from_iter(topology.sites.iter().filter(|site| site.members > 0).map(|site| &site.name));
    let connections = Arc::new(try_join_all(homes.iter().map(|site| servers.connect(&sites, site))).await?);

    let (groups, arrivals, mut followers) =
        (load::groups(&load), Arc::new(Arrivals::default()), JoinSet::new());
    let name = |group: usize| format!("group-{group}");
    for (site, connection) in homes.iter().zip(connections.iter()) {
        for name in (0..groups).map(name) {
            let Some(mut positions) = connection.follow(&name).await? else { continue };
            let (site, arrivals) = ((*site).clone(), Arc::clone(&arrivals));
            followers.spawn(async move {
                while let Some(Ok(position)) = positions.next().await {
                    arrivals.note(&name, position, &site, Instant::now());
                }
            });
        }
    }

    let positions: Arc<[AtomicU64]> = (0..groups).map(|_| AtomicU64::new(0)).collect();
    let payload = Bytes::from_iter(rand::random_iter::<u8>().take(bytes));
    let append = move |group: usize, _, site: usize| {
        let (connections, positions, payload) =
            (Arc::clone(&connections), Arc::clone(&positions), payload.clone());
        async move {
            let position =
                connections[site].append(&name(group), positions[group].load(Relaxed), &payload).await?;
            positions[group].store(position, Relaxed);
            Ok(position)
        }
    };
    load.warm_up(homes.len()).run(|_, site| site, append.clone()).await?;

    let (sent, cpu, begun) = (links.all_bytes(), cpu_time(&servers.processes()), Instant::now());
    let turns = topology.turns();
    let done = load
        .schedule(homes.len())
        .run(|group, nth| load::draw(load.seed, group, nth, &turns), append)
        .await?;
    let elapsed = begun.elapsed();
    let arrival = |done: &Done| arrivals.last(&name(done.group), done.position, homes.len());
    let is_followed = !followers.is_empty();
    if is_followed {
        // What is missing is counted below.
        let _ = until("every watch to have everything", DELIVERY_DEADLINE, || {
            done.iter().all(|of| arrival(of).is_some()).then_some(())
        })
        .await;
    }
    let floor = |site: usize| floor_for(topology, &voters, homes[site], bytes) + load.sync;
    Ok(Loaded {
        site_bytes: links.all_bytes() - sent,
        server_cpu: cpu_time(&servers.processes()).saturating_sub(cpu),
        commit_bytes: bytes,
        ..Loaded::of(&done, elapsed, floor, is_followed.then_some(&arrival))?
    })
}

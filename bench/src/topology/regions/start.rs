//! Starts the clusters that span the planet: one with a cell in each region, and one without regions.

use std::{iter, ops::Range, path::Path};

use anyhow::{Context, ensure};
use concordat_proto::ordering::v1::{AddShardsRequest, NodeAddress, admin_client::AdminClient};
use service_kit::tls::Role;
use testbed::wait::eventually;

use super::map::Map;
use crate::topology::{
    Plan,
    limits::{CELL_SHARDS, DATA_SHARDS, RECOVERY_DEADLINE},
    world::{HOME_NODE, World},
};

/// The best that a cluster without regions can do: each site leads a data shard, in which its gateway places new groups.
pub(super) async fn without_regions(map: &Map<'_>, dir: &Path, plan: &Plan) -> anyhow::Result<World> {
    let sites: Vec<String> = (0..map.regions()).map(|region| map.region(region).to_owned()).collect();
    let leaders: Vec<String> = iter::once(map.planet.home.clone()).chain(sites.clone()).collect();
    let shards = u32::try_from(sites.len())?;
    let world = World::lay_out(map.planet, sites, shards, &leaders, dir, plan)?;
    world.cluster.launch().await.context("starting the processes")?;
    world.lead_from(0, HOME_NODE).await?;
    for shard in 1..=shards {
        world.lead_from(shard, shard.into()).await?;
    }
    world.introduce(plan).await?;
    Ok(world)
}

/// Forms `main/1`, and adds the regions as an operator does. The first zone of each leads its shards.
pub(super) async fn with_regions(map: &Map<'_>, dir: &Path, plan: &Plan) -> anyhow::Result<World> {
    let of_main = iter::repeat_n(map.site(0, 0), DATA_SHARDS as usize + 1);
    let of_cells = (0..map.regions()).flat_map(|region| shards(region).map(move |_| map.site(region, 0)));
    let leaders: Vec<String> = of_main.chain(of_cells).collect();
    let world = World::lay_out(&map.topology(), map.nodes(), DATA_SHARDS, &leaders, dir, plan)?;
    form_main(&world, map).await.context("forming main/1")?;
    for region in 0..map.regions() {
        let added = add_cell(&world, map, region).await;
        added.with_context(|| format!("adding the region {}", map.region(region)))?;
    }
    let gateways = world.cluster.gateways();
    for (region, gateway) in gateways.iter().enumerate() {
        gateway.service().add_args(["--region", map.region(region)].map(String::from));
        gateway.service().start()?;
    }
    for gateway in &gateways {
        gateway.service().wait_ready().await?;
    }
    world.introduce(plan).await?;
    Ok(world)
}

/// The numbers that a region's shards get if the regions are added in order.
fn shards(region: usize) -> Range<u32> {
    let first = DATA_SHARDS + 1 + region as u32 * CELL_SHARDS;
    first..first + CELL_SHARDS
}

async fn form_main(world: &World, map: &Map<'_>) -> anyhow::Result<()> {
    let nodes = world.cluster.nodes();
    let main = &nodes[..map.regions()];
    main.iter().try_for_each(|node| node.service().start())?;
    let mut addresses = Vec::new();
    for node in main {
        node.service().wait_live().await?;
        let what = format!("node {} to answer", node.id());
        eventually(what, RECOVERY_DEADLINE, async || node.admin().status().await.ok()).await?;
        addresses.push(NodeAddress {
            node_id: node.id(),
            peer_address: node.peer_address().into(),
            address: node.address().into(),
            site: node.site().into(),
        });
    }
    main[0].admin().bootstrap(addresses, DATA_SHARDS).await?;
    for node in main {
        node.service().wait_ready().await?;
    }
    world.lead_from_home().await
}

async fn add_cell(world: &World, map: &Map<'_>, region: usize) -> anyhow::Result<()> {
    let nodes = world.cluster.nodes();
    let (seed, cell) = (&nodes[0], &nodes[map.node(region, 0)..][..map.zones()]);
    for node in cell {
        let args = ["--region", map.region(region), "--site", node.site(), "--join", seed.peer_address()];
        node.service().add_args(args.map(String::from));
        node.service().start()?;
    }
    for node in cell {
        node.service().wait_ready().await?;
    }
    let operator = world.cluster.dialer(&Role::Operator("bench".into()))?;
    let mut admin = AdminClient::new(operator.channel(seed.address()));
    let request = AddShardsRequest {
        cell: format!("{}/1", map.region(region)),
        total: CELL_SHARDS,
        min_nodes: u32::try_from(cell.len())?,
    };
    let mut refusal = None;
    let added = eventually("the shards to be added", RECOVERY_DEADLINE, async || {
        admin.add_shards(request.clone()).await.map_err(|status| refusal = Some(status)).ok()
    });
    let added = added.await.with_context(|| format!("the last answer was {refusal:?}"))?.into_inner().shards;
    ensure!(shards(region).eq(added.clone()), "expected the shards {:?}, got {added:?}", shards(region));
    for shard in added {
        world.lead_from(shard, cell[0].id()).await?;
    }
    Ok(())
}

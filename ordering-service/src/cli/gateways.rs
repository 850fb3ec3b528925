//! `ordering-service admin gateways` and `evict`. Each cell knows the registrations for its own groups, so one node of each is asked.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use concordat_proto::ordering::v1::{
    EvictGatewayRequest, ListGatewaysRequest, RegisteredGateway, admin_client::AdminClient,
};
use group_log::fork::GatewayId;
use service_kit::{channel::Channel, clock::SystemClock, net::SharedNetwork};

use super::{
    admin::{connect_to_any, status, told},
    members::addresses_in,
    table::{self, hex},
};

type Client = AdminClient<Channel>;

pub(super) async fn list(network: &SharedNetwork, client: Client) -> anyhow::Result<()> {
    let gateways = registered(&mut one_per_cell(network, client).await?).await?;
    print!("{}", table::gateways(&gateways, SystemClock::shared().now_ms()));
    Ok(())
}

pub(super) async fn evict(
    network: &SharedNetwork,
    client: Client,
    gateway: GatewayId,
    yes: bool,
) -> anyhow::Result<()> {
    let (gateway_id, mut cells) = (Bytes::copy_from_slice(&gateway.0), one_per_cell(network, client).await?);
    let found = registered(&mut cells).await?.into_iter().find(|listed| listed.gateway_id == gateway_id);
    let found = found.with_context(|| {
        format!(
            "gateway {} is not registered for any group: list the registered gateways with: admin gateways",
            hex(&gateway.0)
        )
    })?;
    println!("{}", table::cost_of_eviction(&found));
    if !yes {
        anyhow::bail!("nothing was done: add --yes to evict it");
    }
    let mut groups = 0;
    for cell in &mut cells {
        let request = EvictGatewayRequest { gateway_id: gateway_id.clone() };
        groups += cell.evict_gateway(request).await.map_err(told)?.into_inner().groups;
    }
    println!("evicted from {groups} groups");
    Ok(())
}

/// A cell that does not answer is left out with a warning, so that a cut-off region can still be administered.
async fn one_per_cell(network: &SharedNetwork, mut client: Client) -> anyhow::Result<Vec<Client>> {
    let status = status(&mut client).await?;
    let (cells, mut clients) = (status.catalogue.iter().flat_map(|all| &all.cells), vec![client]);
    for cell in cells.filter(|cell| cell.name != status.cell) {
        let addresses = addresses_in(&status, &cell.name);
        if addresses.is_empty() {
            continue;
        }
        let reach = async {
            let mut client = connect_to_any(network, &addresses).await?;
            super::admin::status(&mut client).await.map(|_| client)
        };
        match reach.await {
            Ok(client) => clients.push(client),
            Err(error) => eprintln!("the groups of cell {} are left out: {error}", cell.name),
        }
    }
    Ok(clients)
}

async fn registered(cells: &mut [Client]) -> anyhow::Result<Vec<RegisteredGateway>> {
    let mut all = BTreeMap::<Bytes, RegisteredGateway>::new();
    for cell in cells {
        for mut gateway in
            cell.list_gateways(ListGatewaysRequest {}).await.map_err(told)?.into_inner().gateways
        {
            if let Some(other) = all.remove(&gateway.gateway_id) {
                let (groups, holds_back) =
                    (gateway.groups + other.groups, gateway.holds_back + other.holds_back);
                let connected = gateway.connected || other.connected;
                let newest = if other.reported_at_ms > gateway.reported_at_ms { other } else { gateway };
                gateway = RegisteredGateway { groups, holds_back, connected, ..newest };
            }
            all.insert(gateway.gateway_id.clone(), gateway);
        }
    }
    Ok(all.into_values().collect())
}

//! `ordering-service admin gateways` and `evict`. Each cell knows the registrations for its own groups, so one node of each is asked.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use concordat_proto::ordering::v1::{
    EvictGatewayRequest, ListGatewaysRequest, RegisteredGateway, admin_client::AdminClient,
};
use futures::future::join_all;
use group_log::fork::GatewayId;
use service_kit::{channel::Channel, clock::SystemClock, net::SharedNetwork};

use super::{
    admin::{connect, status, told},
    members::{addresses_in, probe},
    table::{self, hex},
};

type Client = AdminClient<Channel>;

/// A node of one cell, and the gateways that are registered there.
struct Cell {
    name: String,
    client: Client,
    gateways: Vec<RegisteredGateway>,
}

impl Cell {
    async fn ask(name: &str, mut client: Client) -> anyhow::Result<Self> {
        let gateways =
            client.list_gateways(ListGatewaysRequest {}).await.map_err(told)?.into_inner().gateways;
        Ok(Self { name: name.to_owned(), client, gateways })
    }

    /// Asks the nodes in turn, because one that has just restarted responds, but cannot read yet.
    async fn ask_any(network: &SharedNetwork, name: &str, addresses: &[String]) -> anyhow::Result<Self> {
        let (addresses, mut reasons) = (Vec::from_iter(addresses.iter().map(String::as_str)), Vec::new());
        for (address, probed) in addresses.iter().zip(probe(network, &addresses).await) {
            let asked = match probed {
                Ok(_) => {
                    Self::ask(name, connect(network, address).await?).await.map_err(|error| error.to_string())
                }
                Err(reason) => Err(reason),
            };
            match asked {
                Ok(cell) => return Ok(cell),
                Err(reason) => reasons.push(format!("{address}: {reason}")),
            }
        }
        bail!("{}", reasons.join("\n"))
    }
}

pub(super) async fn list(network: &SharedNetwork, client: Client) -> anyhow::Result<()> {
    let gateways = registered(&ask_cells(network, client).await?);
    print!("{}", table::gateways(&gateways, SystemClock::shared().now_ms()));
    Ok(())
}

pub(super) async fn evict(
    network: &SharedNetwork,
    client: Client,
    gateway: GatewayId,
    yes: bool,
) -> anyhow::Result<()> {
    let (gateway_id, mut cells) = (Bytes::copy_from_slice(&gateway.0), ask_cells(network, client).await?);
    let found = registered(&cells).into_iter().find(|listed| listed.gateway_id == gateway_id);
    let found = found.with_context(|| {
        format!(
            "gateway {} is not registered for any group: list the registered gateways with: admin gateways",
            hex(&gateway.0)
        )
    })?;
    println!("{}", table::cost_of_eviction(&found));
    ensure!(yes, "nothing was done: add --yes to evict it");

    // All at once, so that a cell without a quorum holds up no other.
    let request = EvictGatewayRequest { gateway_id };
    let answers = join_all(cells.iter_mut().map(|cell| cell.client.evict_gateway(request.clone()))).await;
    let (mut groups, mut failures) = (0, Vec::new());
    for (cell, answer) in cells.iter().zip(answers) {
        match answer {
            Ok(evicted) => groups += evicted.into_inner().groups,
            Err(status) if cells.len() == 1 => return Err(told(status)),
            Err(status) => failures.push(format!("cell {}: {}", cell.name, told(status))),
        }
    }
    println!("evicted from {groups} groups");
    ensure!(
        failures.is_empty(),
        "the gateway may still be registered in these cells: run this again when they are available\n{}",
        failures.join("\n")
    );
    Ok(())
}

/// Another cell that does not answer is left out with a warning, so that a cut-off region can still be administered.
async fn ask_cells(network: &SharedNetwork, mut client: Client) -> anyhow::Result<Vec<Cell>> {
    let status = status(&mut client).await?;
    let mut cells = vec![Cell::ask(&status.cell, client).await?];
    for cell in status.catalogue.iter().flat_map(|all| &all.cells).filter(|cell| cell.name != status.cell) {
        let addresses = addresses_in(&status, &cell.name);
        if addresses.is_empty() {
            continue;
        }
        match Cell::ask_any(network, &cell.name, &addresses).await {
            Ok(cell) => cells.push(cell),
            Err(error) => eprintln!("the groups of cell {} are left out: {error}", cell.name),
        }
    }
    Ok(cells)
}

fn registered(cells: &[Cell]) -> Vec<RegisteredGateway> {
    let mut all = BTreeMap::<Bytes, RegisteredGateway>::new();
    for mut gateway in cells.iter().flat_map(|cell| &cell.gateways).cloned() {
        if let Some(other) = all.remove(&gateway.gateway_id) {
            let (groups, holds_back) = (gateway.groups + other.groups, gateway.holds_back + other.holds_back);
            let connected = gateway.connected || other.connected;
            let newest = if other.reported_at_ms > gateway.reported_at_ms { other } else { gateway };
            gateway = RegisteredGateway { groups, holds_back, connected, ..newest };
        }
        all.insert(gateway.gateway_id.clone(), gateway);
    }
    all.into_values().collect()
}

//! `ordering-service admin retire-cell`.

use anyhow::{Context, ensure};
use clap::Args;
use concordat_proto::ordering::v1::{RetireCellRequest, admin_client::AdminClient};
use service_kit::channel::Channel;

use super::{
    admin::{status, told},
    cells::list,
};
use crate::cells::{CellName, rules};

/// Options of the `retire-cell` command.
#[derive(Debug, Args)]
pub(super) struct Retire {
    /// The cell, as REGION/NUMBER.
    #[arg(value_name = "CELL")]
    cell: CellName,
    /// Confirm the consequences that the command prints without it.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(
    client: &mut AdminClient<Channel>,
    Retire { cell, yes }: Retire,
) -> anyhow::Result<()> {
    let mut catalogue = status(client).await?.catalogue.context("the cluster has only the cell main/1")?;
    let lost_shards: Vec<u32> = catalogue.shards_of(cell.as_str()).collect();
    rules::retire(&mut catalogue, cell.as_str(), &lost_shards).map_err(anyhow::Error::msg)?;
    let loss = match &lost_shards[..] {
        [] => "Its nodes could never return with their data".to_owned(),
        shards => format!(
            "All groups of its shards {} would be lost, and no backup could restore them",
            list(shards)
        ),
    };
    ensure!(yes, "nothing was changed. Cell {cell} would leave the cluster. {loss}: add --yes to confirm");
    client.retire_cell(RetireCellRequest { cell: cell.to_string(), lost_shards }).await.map_err(told)?;
    println!("cell {cell} is retired: stop its nodes and its backups");
    Ok(())
}

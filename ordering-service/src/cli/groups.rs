//! `ordering-service admin delete-group`.

use bytes::Bytes;
use concordat_proto::{
    log::v1::GroupKind,
    ordering::v1::{DeleteGroupRequest, DescribeGroupRequest, admin_client::AdminClient},
};
use service_kit::{channel::Channel, net::SharedNetwork};

use super::{
    admin::{connect_to_any, status, told},
    members::addresses_in,
};

pub(super) async fn delete(
    network: &SharedNetwork,
    client: &mut AdminClient<Channel>,
    group_id: Bytes,
    yes: bool,
) -> anyhow::Result<()> {
    // An older node cannot describe a group, and the operator may not reach its cell. The deletion makes its own checks.
    match describe(network, client, DescribeGroupRequest { group_id: group_id.clone() }).await {
        Ok(description) => println!("{description}"),
        Err(error) => eprintln!("cannot describe the group: {error:#}"),
    }
    anyhow::ensure!(
        yes,
        "nothing was deleted. Members would lose their unread messages, and the group id could not be reused: add --yes to confirm"
    );
    client.delete_group(DeleteGroupRequest { group_id }).await.map_err(told)?;
    println!("the group is deleted");
    Ok(())
}

async fn describe(
    network: &SharedNetwork,
    client: &mut AdminClient<Channel>,
    request: DescribeGroupRequest,
) -> anyhow::Result<String> {
    let through = status(client).await?;
    let mut found = client.describe_group(request.clone()).await.map_err(told)?.into_inner();
    let cell = through.catalogue.as_ref().and_then(|all| all.shard(found.shard)).map(|shard| &shard.cell);
    if let Some(cell) = cell.filter(|cell| **cell != through.cell) {
        let mut client = connect_to_any(network, &addresses_in(&through, cell)).await?;
        found = client.describe_group(request).await.map_err(told)?.into_inner();
    }
    let cell = cell.map(|cell| format!(", cell {cell}")).unwrap_or_default();
    let place = format!("cluster {}{cell}, shard {}", through.cluster_id, found.shard);
    Ok(match found.head {
        Some(head) => {
            let kind = if head.kind() == GroupKind::Demls { "a DeMLS" } else { "an MLS" };
            format!("{place}: {kind} group in epoch {}, with {} entries", head.epoch, head.seq)
        }
        None => format!("{place}: the group is already deleted"),
    })
}

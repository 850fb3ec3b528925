//! `ordering-service admin`.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use clap::{Args, Subcommand};
use concordat_proto::ordering::v1::{
    AddLearnerRequest, BootstrapRequest, DrainRequest, GetStatusRequest, GetStatusResponse, NodeAddress,
    PromoteRequest, RemoveRequest, SetLogFilterRequest, TransferLeaderRequest, admin_client::AdminClient,
};
use futures::future::BoxFuture;
use group_log::fork::GatewayId;
use service_kit::{
    channel::Channel,
    net::{SharedNetwork, tcp_network},
    tls::{ClientProof, RoleKind, Security, TlsArgs, TlsNetwork},
};
use tokio::time::timeout;
use tonic::{Code, Status, transport::Endpoint};

use super::{
    backup, cells,
    first_nodes::{self, Search},
    gateways, groups,
    health::Health,
    members::{ask, members},
    moves,
    output::{self, Output},
    shrink, support, table,
};

/// How long one of several servers may take to answer.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// A call may rightly take minutes, so it has no deadline. It ends if its node is silent for the sum of these.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Options of the `admin` command.
#[derive(Debug, Args)]
pub(super) struct Admin {
    /// API address (--listen) of any node. If several are given, the first node that responds is used;
    /// `backup` tries each node of one cell in turn.
    #[arg(
        long,
        env = "CONCORDAT_SERVER",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:7100"
    )]
    server: Vec<String>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(subcommand)]
    call: Call,
}

#[derive(Debug, Subcommand)]
enum Call {
    /// Form a new cluster from empty nodes. List every node, including the one named by --server. If the
    /// command is interrupted, run it again with the same arguments.
    Bootstrap {
        /// An initial voter, such as 1=host:7200,host:7100 or 1=host:7200,host:7100,site-a. Without ID=, the
        /// id is fetched from the node. Repeat for each node.
        #[arg(long = "node", required = true, value_name = "[ID=]PEER_ADDR,API_ADDR[,SITE]", value_parser = parse_first_node)]
        nodes: Vec<NodeAddress>,
        /// How long to wait for the nodes to respond, in seconds.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u64,
        /// Exit successfully without changes if any of the nodes already belongs to a formed cluster.
        #[arg(long)]
        unless_formed: bool,
        /// Kubernetes StatefulSet of the nodes, for use with --wait. Pods that do not respond and predate the
        /// last change to the StatefulSet are recreated.
        #[arg(long, env = "CONCORDAT_STATEFUL_SET", value_name = "NAME")]
        stateful_set: Option<String>,
        /// Number of Raft groups to spread the MLS groups over. `add-shards` adds more later.
        #[arg(long, default_value_t = 2)]
        data_shards: u32,
    },
    /// Back up everything accepted so far to a local directory while the cluster keeps running. The backup is
    /// synced to disk and verified.
    Backup(backup::Destination),
    /// Show one node's view of the cluster.
    Status {
        /// Output format.
        #[arg(long, value_enum, default_value_t)]
        output: Output,
    },
    /// Check every node and shard, and list the problems. Exits with an error if there are any.
    Health {
        /// Output format.
        #[arg(long, value_enum, default_value_t)]
        output: Output,
    },
    /// Drain a node before maintenance. The node transfers leadership of its shards and reports not ready
    /// until it is restarted.
    Drain {
        /// Id of the node.
        #[arg(value_name = "ID")]
        node_id: u64,
        /// Undo the drain, so that the node can lead shards and serve again.
        #[arg(long)]
        undo: bool,
    },
    /// Change the log filter of running nodes. The change lasts until a node restarts.
    Log {
        /// Log filter, such as `info` or `info,ordering_service=debug`. Omit it to restore the filter that
        /// each node started with.
        #[arg(value_name = "FILTER", default_value = "")]
        filter: String,
        /// Change only this node. Repeatable.
        #[arg(long = "node", value_name = "ID")]
        nodes: Vec<u64>,
    },
    /// Collect a support bundle with diagnostics from every node into a local directory.
    Support {
        /// Output directory. It must not exist yet.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
    /// Add an empty node as a learner, which replicates every shard but does not vote. Returns when the node
    /// has caught up.
    AddLearner {
        /// The node to add, such as 4=host:7200,host:7100.
        #[arg(long = "node", value_name = "ID=PEER_ADDR,API_ADDR[,SITE]", value_parser = parse_node)]
        node: NodeAddress,
        /// Maximum number of entries that the node may still be behind when the command returns.
        #[arg(long, default_value_t = 1000)]
        max_lag: u64,
    },
    /// Add data shards to a cell while the cluster keeps running. A new region needs this once its nodes
    /// have joined. It is safe to repeat.
    AddShards(cells::AddShards),
    /// Remove all nodes of a lost cell, so that the cell can be restored from its backup. Without --yes,
    /// only lists its nodes and shards.
    GiveUpCell(cells::GiveUp),
    /// Move a data shard to another cell while it keeps serving, and erase it from the old disks. The move
    /// continues if the command is interrupted: run it again to watch it, or name the old cell to turn it back.
    MoveShard(moves::Move),
    /// Move the shards of a cell to other cells, and remove the cell and its nodes from the cluster. For a cell
    /// that was given up, its groups are lost instead. Without --yes, only prints the consequences.
    RetireCell(moves::Retire),
    /// Promote learners to voters in every shard.
    Promote {
        /// Ids of the learners.
        #[arg(required = true, value_name = "ID")]
        node_ids: Vec<u64>,
    },
    /// Remove a node from every shard. Fails if the remaining nodes could not form a quorum.
    Remove {
        /// Id of the node.
        #[arg(value_name = "ID")]
        node_id: u64,
    },
    /// Remove all nodes of one cell and site except those named by --keep, one at a time. A removal fails if
    /// the remaining nodes could not form a quorum.
    Shrink(shrink::Shrink),
    /// List the gateways registered for DeMLS groups, with the number of groups in which each one blocks the
    /// deletion of old states.
    Gateways,
    /// Evict a gateway that will not come back, so that groups stop waiting for it. Without --yes, only
    /// prints the consequences.
    Evict {
        /// Gateway id, as listed by `gateways`.
        #[arg(value_name = "GATEWAY", value_parser = parse_gateway)]
        gateway: GatewayId,
        /// Confirm the eviction.
        #[arg(long)]
        yes: bool,
    },
    /// Permanently delete an MLS or DeMLS group and its log, for all members. Without --yes, only describes
    /// the group.
    DeleteGroup {
        /// Group id, in hexadecimal.
        #[arg(value_name = "GROUP", value_parser = parse_group)]
        group: Bytes,
        /// Confirm the deletion.
        #[arg(long)]
        yes: bool,
    },
    /// List the devices of a person.
    Devices {
        /// The person's id, as it appears in their tokens.
        person: String,
    },
    /// Revoke a lost device: every gateway rejects it, and its groups remove it. You should also end its
    /// session at the identity provider.
    Revoke {
        /// Device id as listed by `devices`, in quotes: 'ann;device=phone'.
        device: String,
    },
    /// Permanently erase a person or a group. Erasing a person deletes their devices, KeyPackages, inbox,
    /// push subscriptions and lists, and their groups remove them. Requires --yes.
    #[command(group = clap::ArgGroup::new("what").required(true))]
    Erase {
        /// Id of the person to erase, as it appears in their tokens.
        #[arg(long, group = "what")]
        person: Option<String>,
        /// Id of the group to erase, in hexadecimal. Equivalent to `delete-group`.
        #[arg(long, group = "what", value_parser = parse_group)]
        group: Option<Bytes>,
        /// Erase the person even if they have never registered a device. A token is enough to upload attachments.
        #[arg(long, conflicts_with = "group")]
        unregistered: bool,
        /// Confirm the erasure.
        #[arg(long)]
        yes: bool,
    },
    /// Transfer leadership of a shard to another voter, which must be caught up.
    TransferLeader {
        /// Shard number. Shard 0 is the directory.
        #[arg(long)]
        shard: u32,
        /// Id of the voter that becomes the leader.
        #[arg(long, value_name = "ID")]
        to: u64,
    },
}

impl Admin {
    fn network(&self) -> anyhow::Result<SharedNetwork> {
        Ok(match self.tls.security("operator/NAME", |role| role.kind() == RoleKind::Operator)? {
            Security::InsecureDev => tcp_network(),
            Security::Tls(credentials, _) => {
                TlsNetwork::over(tcp_network(), credentials, RoleKind::Node, ClientProof::Certificate)
            }
        })
    }
}

/// A client of the node at `server` (host:port), which connects with the first call.
pub(super) async fn connect(network: &SharedNetwork, server: &str) -> anyhow::Result<AdminClient<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{server}"))
        .with_context(|| format!("--server must be host:port, got {server:?}"))?
        .connect_timeout(Duration::from_secs(5))
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    Ok(AdminClient::new(Channel::lazy(&endpoint, network.clone())))
}

/// A client of the first of the servers that answers. A single one is not tried first.
pub(super) async fn connect_to_any(
    network: &SharedNetwork,
    servers: &[String],
) -> anyhow::Result<AdminClient<Channel>> {
    let mut silent = Vec::new();
    for server in servers {
        let mut client = connect(network, server.trim()).await?;
        if servers.len() == 1 {
            return Ok(client);
        }
        match timeout(STATUS_TIMEOUT, client.get_status(GetStatusRequest {})).await {
            Ok(Ok(_)) => return Ok(client),
            Ok(Err(status)) => silent.push(format!("{server}: {}", told(status))),
            Err(_) => silent.push(format!("{server}: no answer within {STATUS_TIMEOUT:?}")),
        }
    }
    anyhow::bail!("no node answers\n{}", silent.join("\n"))
}

pub(super) async fn run(mut admin: Admin) -> anyhow::Result<()> {
    let network = admin.network()?;
    if let Call::Bootstrap { nodes, wait, unless_formed, stateful_set, .. } = &mut admin.call {
        let wait = Duration::from_secs(*wait);
        let search = Search { wait, until_formed: *unless_formed, stateful_set: stateful_set.as_deref() };
        if let Some(cluster) = first_nodes::find(&network, nodes, search).await? {
            println!("cluster {cluster} is formed already: nothing to do");
            return Ok(());
        }
    }
    let mut client = match admin.call {
        Call::Backup(destination) => return backup::run(&network, &admin.server, destination).await,
        Call::AddShards(args) => return cells::add_shards(&network, &admin.server, &args).await,
        _ => connect_to_any(&network, &admin.server).await?,
    };
    match admin.call {
        Call::Bootstrap { nodes, data_shards, .. } => {
            let count = nodes.len();
            let answer = client.bootstrap(BootstrapRequest { nodes, data_shards }).await.map_err(told)?;
            println!(
                "cluster {} formed: {count} nodes, {data_shards} data shards",
                answer.into_inner().cluster_id
            );
        }
        Call::Backup(_) | Call::AddShards(_) => unreachable!("it chooses its server itself"),
        Call::GiveUpCell(args) => cells::give_up(&network, &mut client, args).await?,
        Call::MoveShard(args) => moves::move_shard(&network, &admin.server, args).await?,
        Call::RetireCell(args) => moves::retire(&network, &admin.server, args).await?,
        Call::Status { output } => {
            let status = status(&mut client).await?;
            match output {
                Output::Text => print!("{}", table::status(&status)),
                Output::Json => Output::print(&output::status(&status))?,
            }
        }
        Call::Health { output } => {
            let through = status(&mut client).await?;
            let health = Health::ask(&network, through).await;
            match output {
                Output::Text => print!("{}", table::health(&health)),
                Output::Json => Output::print(&health)?,
            }
            if !health.healthy {
                anyhow::bail!("the cluster is not healthy");
            }
        }
        Call::Drain { node_id, undo } => drain(&network, &status(&mut client).await?, node_id, undo).await?,
        Call::Log { filter, nodes } => {
            set_log_filter(&network, &status(&mut client).await?, filter, &nodes).await?
        }
        Call::Support { to } => support::run(&network, status(&mut client).await?, &to).await?,
        Call::AddLearner { node, max_lag } => {
            let node_id = node.node_id;
            client.add_learner(AddLearnerRequest { node: Some(node), max_lag }).await.map_err(told)?;
            println!(
                "node {node_id} is a learner in every shard; make it a voter with: admin promote {node_id}"
            );
        }
        Call::Promote { node_ids } => {
            client.promote(PromoteRequest { node_ids }).await.map_err(told)?;
            println!("promoted");
        }
        Call::Remove { node_id } => {
            client.remove(RemoveRequest { node_id }).await.map_err(told)?;
            println!(
                "node {node_id} is removed; stop it. It can join again only with an empty data directory"
            );
        }
        Call::Shrink(args) => shrink::run(&mut client, &args).await?,
        Call::Gateways => gateways::list(&network, client).await?,
        Call::Evict { gateway, yes } => gateways::evict(&network, client, gateway, yes).await?,
        Call::Devices { person } => super::people::list(&mut client, &person).await?,
        Call::Revoke { device } => super::people::revoke(&mut client, &device).await?,
        Call::Erase { person, group: None, unregistered, yes } => {
            super::people::erase(&mut client, &person.unwrap_or_default(), unregistered, yes).await?
        }
        Call::DeleteGroup { group, yes } | Call::Erase { group: Some(group), yes, .. } => {
            groups::delete(&network, &mut client, group, yes).await?
        }
        Call::TransferLeader { shard, to } => {
            client.transfer_leader(TransferLeaderRequest { shard, to_node_id: to }).await.map_err(told)?;
            println!("node {to} leads shard {shard}");
        }
    }
    Ok(())
}

pub(super) async fn status(client: &mut AdminClient<Channel>) -> anyhow::Result<GetStatusResponse> {
    Ok(client.get_status(GetStatusRequest {}).await.map_err(told)?.into_inner())
}

/// The members with these numbers; all if none is named.
fn named(status: &GetStatusResponse, ids: &[u64]) -> anyhow::Result<BTreeMap<u64, NodeAddress>> {
    let mut all = members(status);
    if let Some(unknown) = ids.iter().find(|id| !all.contains_key(id)) {
        let known: Vec<String> = all.keys().map(u64::to_string).collect();
        anyhow::bail!("the cluster has no node {unknown}: it has {}", known.join(", "));
    }
    all.retain(|id, _| ids.is_empty() || ids.contains(id));
    Ok(all)
}

async fn drain(
    network: &SharedNetwork,
    status: &GetStatusResponse,
    node_id: u64,
    undo: bool,
) -> anyhow::Result<()> {
    let node = named(status, &[node_id])?.remove(&node_id).unwrap_or_default();
    let drained = connect(network, &node.address).await?.drain(DrainRequest { undo }).await.map_err(told)?;
    let still_led = drained.into_inner().still_led;
    match (undo, &still_led[..]) {
        (true, _) => println!("node {node_id} is no longer drained"),
        (false, []) => {
            println!("node {node_id} leads no shard and reports not ready: its machine can be stopped")
        }
        (false, led) => anyhow::bail!(
            "node {node_id} still leads the shards {led:?}, because no other voter can take over: see `admin health`"
        ),
    }
    Ok(())
}

async fn set_log_filter(
    network: &SharedNetwork,
    status: &GetStatusResponse,
    filter: String,
    nodes: &[u64],
) -> anyhow::Result<()> {
    let set = move |mut client: AdminClient<Channel>| -> BoxFuture<'static, _> {
        let filter = filter.clone();
        Box::pin(async move { client.set_log_filter(SetLogFilterRequest { filter }).await })
    };
    let mut failures = 0;
    for (node_id, (_, answer)) in ask(network, named(status, nodes)?, set).await {
        match answer {
            Ok(_) => println!("node {node_id} uses the new log filter"),
            Err(why) => {
                failures += 1;
                println!("node {node_id}: {why}");
            }
        }
    }
    anyhow::ensure!(failures == 0, "{failures} nodes still use their previous log filter");
    Ok(())
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = |at: usize| text.get(at..at + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    (0..text.len()).step_by(2).map(digits).collect()
}

fn parse_group(text: &str) -> Result<Bytes, String> {
    let id = from_hex(text).filter(|id| !id.is_empty());
    id.map(Bytes::from).ok_or_else(|| format!("expected pairs of hexadecimal digits, got {text:?}"))
}

fn parse_gateway(text: &str) -> Result<GatewayId, String> {
    let id = from_hex(text).and_then(|bytes| bytes.try_into().ok()).map(GatewayId);
    id.ok_or_else(|| format!("expected 32 hexadecimal digits, got {text:?}"))
}

pub(super) fn told(status: Status) -> anyhow::Error {
    match service_kit::status::reason(&status) {
        Some(reason) => anyhow::anyhow!("{} ({reason})", status.message()),
        None if status.code() == Code::Unavailable => {
            anyhow::anyhow!("{}; is the node running, and is this its --listen address?", status.message())
        }
        None if status.code() == Code::Unimplemented => anyhow::anyhow!(
            "the node does not support this call: is it an older version, or is this not its --listen address?"
        ),
        None => anyhow::anyhow!("{} ({:?})", status.message(), status.code()),
    }
}

/// A node whose number may be missing: 0 then.
fn parse_first_node(text: &str) -> Result<NodeAddress, String> {
    let numbered = if text.contains('=') { text.to_owned() } else { format!("1={text}") };
    let node = parse_node(&numbered)?;
    Ok(if text.contains('=') { node } else { NodeAddress { node_id: 0, ..node } })
}

fn parse_node(text: &str) -> Result<NodeAddress, String> {
    let expected = || format!("expected ID=PEER_ADDR,API_ADDR[,SITE], got {text:?}");
    let (id, addresses) = text.split_once('=').ok_or_else(expected)?;
    let node_id = id.parse().ok().filter(|id| *id > 0).ok_or_else(expected)?;
    let parts: Vec<&str> = addresses.split(',').collect();
    let (peer, address, site) = match parts[..] {
        [peer, address] => (peer, address, ""),
        [peer, address, site] => (peer, address, site),
        _ => return Err(expected()),
    };
    Ok(NodeAddress { node_id, peer_address: peer.into(), address: address.into(), site: site.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_read_as_documented() {
        let node = parse_node("3=10.0.0.3:7200,10.0.0.3:7100,athens").expect("valid");
        assert_eq!((node.node_id, node.site.as_str()), (3, "athens"));
        assert_eq!(node.peer_address, "10.0.0.3:7200");
        assert!(parse_node("1=a:1,b:2").is_ok());
        assert_eq!(parse_first_node("a:1,b:2,s").map(|n| (n.node_id, n.site)), Ok((0, "s".into())));
        assert_eq!(parse_first_node("3=a:1,b:2").map(|n| n.node_id), Ok(3));
        assert!(parse_first_node("0=a:1,b:2").is_err() && parse_first_node("a:1").is_err());
        for bad in ["", "1", "0=a:1,b:2", "x=a:1,b:2", "1=a:1", "1=a,b,c,d"] {
            assert!(parse_node(bad).is_err(), "{bad}");
        }
    }
}

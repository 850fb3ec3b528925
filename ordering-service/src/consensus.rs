//! What needs a quorum: reads that see everything accepted before them, and what a node proposes by itself.

use concordat_proto::{
    ordering::v1::{Command, outcome::Outcome as Answer},
    raft::v1::{ReadIndexRequest, read_index_response::Response},
};
use prost::Message;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    error::ApiError,
    limits,
    node::Node,
    raft::shard::{Shard, SharedShard},
    types::Proposed,
};

/// Returns once this node has applied everything in `shard` that was accepted before the call: the leader says how far that is. Fails if no
/// quorum confirms it in time.
pub(crate) async fn linearize(node: &Node, shard: &SharedShard) -> Result<(), ApiError> {
    let limit = node.timing.read;
    let deadline = Instant::now() + limit;
    let no_quorum = || ApiError::NoQuorum { shard: shard.id(), waited: limit };
    let index = loop {
        match timeout_at(deadline, ask(node, shard, deadline)).await.map_err(|_| no_quorum())?? {
            Some(index) => break index,
            None if Instant::now() > deadline => return Err(no_quorum()),
            None => sleep(limits::QUORUM_SAMPLE_INTERVAL).await,
        }
    };
    let left = deadline.saturating_duration_since(Instant::now());
    if shard.applied(index, left).await { Ok(()) } else { Err(no_quorum()) }
}

/// Nothing if nobody knows the leader, or it changed just now.
async fn ask(node: &Node, shard: &SharedShard, deadline: Instant) -> Result<Option<u64>, ApiError> {
    let Some((leader, info)) = shard.leader() else { return Ok(None) };
    let answer = if leader == node.identity.node_id {
        Some(shard.read_index().await?)
    } else {
        let Some(peer) = node.peers.get(leader, &info) else { return Ok(None) };
        let request = ReadIndexRequest { hello: peer.hello(), shard: shard.id() };
        let mut client = peer.fast();
        let left = deadline.saturating_duration_since(Instant::now());
        peer.ask(left, client.read_index(request)).await.ok().and_then(|answer| answer.response)
    };
    Ok(match answer {
        Some(Response::ReadLogId(id)) => Some(id.index),
        _ => None,
    })
}

/// Proposes a command of the node's own, and waits until it is applied here. Nothing if this node does not lead, or it takes too long: every
/// command is idempotent, so it can be proposed again.
pub(crate) async fn propose(node: &Node, shard: &Shard, command: Command) -> Option<Answer> {
    let proposed = Proposed::new(node.clock.now_ms(), command.encode_to_vec().into());
    timeout(node.timing.submission, shard.propose(proposed)).await.ok()?
}

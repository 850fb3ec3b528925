//! Finding a group on this node, and checking where a reader wants to go on.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use concordat_proto::log::v1::{CanonicalCursor, Reason, Refused};
use futures::future::{join_all, try_join_all};
use group_log::{ChainHash, Cursor, CursorError, Head, Pruned, Refusal, deletion::Denied};

use crate::{
    cells,
    consensus::linearize,
    error::ApiError,
    limits,
    node::{Node, blocking},
    raft::{shard::SharedShard, shards::Shards},
    refusals::{malformed, refused, too_large},
    storage::{ShardReader, StorageError},
    types::{DIRECTORY, ShardId},
};

/// 1 to 256 bytes.
pub(crate) fn check_group_id(group_id: &[u8]) -> Result<(), Refused> {
    check_length("group_id", group_id, limits::GROUP_ID_BYTES)
}

/// 1 to 128 bytes.
pub(crate) fn check_client_id(client_id: &[u8]) -> Result<(), Refused> {
    check_length("client_id", client_id, limits::CLIENT_ID_BYTES)
}

fn check_length(field: &str, id: &[u8], limit: usize) -> Result<(), Refused> {
    match id.len() {
        0 => Err(malformed(field, &format!("1 to {limit} bytes"), "nothing")),
        len if len > limit => Err(too_large(field, limit, len)),
        _ => Ok(()),
    }
}

/// The group is not known here.
pub(crate) fn not_found() -> Refused {
    Refused::from(&Refusal::GroupNotFound)
}

/// The shard that a group id belongs to, as far as this node has applied. Blocks for a read of the disk.
pub(crate) fn shard_of(node: &Node, group_id: &[u8]) -> Result<Option<ShardId>, ApiError> {
    let shards = node.shards()?;
    if let Some(shard) = node.catalogue().and_then(|catalogue| catalogue.shard_by_tag(group_id)) {
        return Ok(Some(shard));
    }
    if let Some(shard) = shards.directory().reader().locate(group_id)? {
        return Ok(Some(shard));
    }
    // This node may have applied a group's creation before its place in the directory.
    for shard in shards.data() {
        if shard.reader().head(group_id)?.is_some() {
            return Ok(Some(shard.id()));
        }
    }
    Ok(None)
}

/// The data shard that a group lives in, with its head, as far as this node has applied. Blocks for a read of the disk.
///
/// # Errors
/// The shard is in another cell, or has not recovered since the node started. No other shard has to be available.
pub(crate) fn group(node: &Node, group_id: &[u8]) -> Result<Option<(SharedShard, Head)>, ApiError> {
    let Some(id) = shard_of(node, group_id)? else { return node.readable_directory().map(|_| None) };
    let shard = node.shard(id)?;
    if !shard.has_recovered() {
        return Err(ApiError::Recovering);
    }
    Ok(shard.reader().head(group_id)?.map(|head| (shard.clone(), head)))
}

/// Waits until this node has applied everything accepted before the call that concerns these groups. Returns a result for each group: a
/// shard without a quorum fails only its own.
pub(crate) async fn catch_up(
    node: &Arc<Node>,
    groups: Vec<Bytes>,
) -> Result<Vec<Result<(), ApiError>>, ApiError> {
    let locate = || {
        let (node, groups) = (node.clone(), groups.clone());
        blocking(move || groups.iter().map(|id| shard_of(&node, id)).collect::<Result<Vec<_>, _>>())
    };
    let (mut places, mut failed) = (locate().await?, BTreeSet::new());
    if places.contains(&None) {
        failed.extend(cells::catch_up(node).await.err().map(|_| DIRECTORY));
        // A direct caller of this API may have created a group without assigning its id, in any shard that has lately had a quorum.
        let (quorums, limit_ms) = (node.quorum.latest().shards, node.timing.alive_within().as_millis());
        let is_available = |shard: &&SharedShard| {
            quorums.iter().any(|of| of.shard == shard.id() && u128::from(of.quorum_age_ms) < limit_ms)
        };
        let available = node.shards()?.data().filter(is_available).map(|shard| linearize(node, shard));
        failed.extend(try_join_all(available).await.err().map(|_| DIRECTORY));
        places = locate().await?;
    }
    let own: Vec<_> = node.shards()?.data().filter(|shard| places.contains(&Some(shard.id()))).collect();
    let results = join_all(own.iter().map(|shard| linearize(node, shard))).await;
    failed.extend(own.iter().zip(results).filter(|(_, result)| result.is_err()).map(|(shard, _)| shard.id()));
    let result = |place: Option<ShardId>| match place.unwrap_or(DIRECTORY) {
        shard if failed.contains(&shard) => Err(ApiError::NoQuorum { shard, waited: node.timing.read }),
        _ => Ok(()),
    };
    Ok(places.into_iter().map(result).collect())
}

/// The data shard that has the tombstone of a group, as far as this node has applied. Blocks for a read of the disk.
pub(crate) fn tombstone(shards: &Shards, group_id: &[u8]) -> Result<Option<SharedShard>, StorageError> {
    for shard in shards.data() {
        if shard.reader().is_deleted(group_id)? {
            return Ok(Some(shard.clone()));
        }
    }
    Ok(None)
}

/// Why a read of a group has failed: if the group is deleted, for that reason, whatever the read met. Blocks for a read of the disk.
pub(crate) fn explain(node: &Node, group_id: &[u8], error: ApiError) -> ApiError {
    match node.shards().map(|shards| tombstone(shards, group_id)) {
        Ok(Ok(Some(_))) => Refused::from(Denied::Deleted).into(),
        _ => error,
    }
}

/// Reads a cursor. An absent one is the place before the first entry.
pub(crate) fn cursor(cursor: Option<CanonicalCursor>) -> Result<(u64, Option<ChainHash>), Refused> {
    match Cursor::try_from(cursor.unwrap_or_default()) {
        Ok(Cursor::Canonical { seq, chain }) => Ok((seq, chain)),
        Ok(Cursor::Branch { .. }) => Err(malformed("cursor", "a canonical place", "a branch")),
        Err(error) => Err(Refused::from(&error)),
    }
}

/// Checks that a reader at this place has seen the same log. Blocks for a read of the disk.
///
/// # Errors
/// The outer error: the storage failed. The inner: the cursor is ahead of the log, before what is left of it, or of another log.
pub(crate) fn check_cursor(
    reader: &ShardReader,
    group_id: &Bytes,
    head: &Head,
    seq: u64,
    chain: Option<ChainHash>,
) -> Result<Result<(), Refused>, StorageError> {
    if seq > head.seq {
        return Ok(Err(Refused::from(&CursorError::Ahead { head_seq: head.seq, got: seq })));
    }
    let pruned = match seq {
        seq if seq == head.seq => Pruned::default(),
        _ => reader.pruned(group_id)?,
    };
    if seq < pruned.seq {
        return Ok(Err(Refused::from(&CursorError::Pruned { oldest: pruned.seq + 1, got: seq })));
    }
    let Some(got) = chain else { return Ok(Ok(())) };
    let expected = match seq {
        seq if seq == head.seq => Some(head.chain),
        seq if seq == pruned.seq => Some(pruned.chain),
        seq => reader.entry_chain(group_id, seq)?,
    };
    Ok(match expected {
        Some(expected) if expected == got => Ok(()),
        Some(expected) => Err(Refused::from(&CursorError::Mismatch { seq, expected, got })),
        None => {
            Err(refused(Reason::Storage, "an entry of the log is missing on this node: try another node"))
        }
    })
}

//! Finding a group on this node, and checking where a reader wants to go on.

use bytes::Bytes;
use concordat_proto::log::v1::{CanonicalCursor, Reason, Refused};
use group_log::{ChainHash, Cursor, CursorError, Head, Pruned, Refusal, deletion::Denied};

use crate::{
    error::{ApiError, malformed, refused, too_large},
    limits,
    node::Node,
    raft::{shard::SharedShard, shards::Shards},
    storage::{ShardReader, StorageError},
    types::DIRECTORY,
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

/// The data shard that a group lives in, with its head, as far as this node has applied. Blocks for a read of the disk.
pub(crate) fn group(shards: &Shards, group_id: &[u8]) -> Result<Option<(SharedShard, Head)>, StorageError> {
    let assigned = shards.directory().reader().locate(group_id)?.and_then(|id| shards.get(id));
    if let Some(shard) = assigned
        && let Some(head) = shard.reader().head(group_id)?
    {
        return Ok(Some((shard.clone(), head)));
    }
    // This node may have applied a group's creation before its place in the directory.
    for shard in shards.iter().filter(|shard| shard.id() != DIRECTORY) {
        if let Some(head) = shard.reader().head(group_id)? {
            return Ok(Some((shard.clone(), head)));
        }
    }
    Ok(None)
}

/// The data shard that has the tombstone of a group, as far as this node has applied. Blocks for a read of the disk.
pub(crate) fn tombstone(shards: &Shards, group_id: &[u8]) -> Result<Option<SharedShard>, StorageError> {
    for shard in shards.iter().filter(|shard| shard.id() != DIRECTORY) {
        if shard.reader().is_deleted(group_id)? {
            return Ok(Some(shard.clone()));
        }
    }
    Ok(None)
}

/// Why a read of a group has failed: if the group is deleted, for that reason, whatever the read met. Blocks for a read of the disk.
pub(crate) fn explain(node: &Node, group_id: &[u8], error: ApiError) -> ApiError {
    match node.readable().map(|shards| tombstone(shards, group_id)) {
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

//! Which shard a group lives in. The first assignment of a group id wins for good.

use concordat_proto::{
    convert,
    log::v1::{Reason, Refused},
    ordering::v1::{AssignGroup, GroupAssigned, outcome::Outcome},
};

use super::{batch::Batch, keys::RowKey};
use crate::{
    feature_level::ROSTERS,
    storage::{error::StorageError, limits::MAX_SHARDS},
};

/// Assigns a group to the shard wanted, or answers the shard that it has already.
pub(super) fn assign(batch: &mut Batch<'_>, assign: AssignGroup) -> Result<Outcome, StorageError> {
    let AssignGroup { group_id, shard, predecessor } = assign;
    if let Err(error) = convert::group_id("group_id", group_id.clone()) {
        return Ok(Outcome::Refused(Refused::from(&error)));
    }
    if shard == 0 || shard >= MAX_SHARDS {
        let expected = format!("1 to {}", MAX_SHARDS - 1);
        let message = format!("shard must be a data shard, {expected}, got {shard}");
        let facts = [("field", "shard".into()), ("expected", expected), ("got", shard.to_string())];
        return Ok(Outcome::Refused(convert::refused(Reason::Malformed, message, facts)));
    }
    let (key, reservation) = (RowKey::ShardOf { group: &group_id }, RowKey::Predecessor { group: &group_id });
    let shard = match batch.get_number(&key, "the place of a group")? {
        Some(taken) => {
            u32::try_from(taken).map_err(|error| batch.rows.bad_row("the place of a group", error))?
        }
        None => {
            batch.put_number(&key, shard.into());
            let predecessor = match convert::group_id("predecessor", predecessor) {
                Ok(predecessor) if batch.rules()? >= ROSTERS => predecessor.to_bytes(),
                _ => Default::default(),
            };
            if !predecessor.is_empty() {
                batch.put(&reservation, &predecessor);
            }
            return Ok(Outcome::GroupAssigned(GroupAssigned { shard, predecessor }));
        }
    };
    Ok(Outcome::GroupAssigned(GroupAssigned {
        shard,
        predecessor: batch.get(&reservation)?.unwrap_or_default(),
    }))
}

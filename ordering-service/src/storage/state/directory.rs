//! Which shard a group lives in, and which cell a shard. The first assignment of a group id wins for good.
//!
//! Each id has one judge: the data shard whose tag it ends with, or else the directory.

use concordat_proto::{
    catalogue::tag_of,
    convert,
    log::v1::{Reason, Refused},
    ordering::v1::{AssignGroup, Catalogue, CatalogueStored, GroupAssigned, outcome::Outcome},
};
use prost::Message;

use super::{batch::Batch, keys::RowKey, reader::ShardReader};
use crate::{
    catalogue::rules,
    feature_level::{CELLS, ROSTERS},
    storage::{error::StorageError, limits::MAX_SHARDS},
    types::DIRECTORY,
};

pub(super) const FOR_THE_DIRECTORY: &str = "this command is for the directory shard: send it to shard 0";

/// Stores the next version of the catalogue, unless another one has come first.
pub(super) fn replace_catalogue(batch: &mut Batch<'_>, next: &Catalogue) -> Result<Outcome, StorageError> {
    let stored = catalogue(batch)?;
    let mut version = stored.as_ref().map_or(0, |stored| stored.version);
    if rules::follows(next, stored.as_ref()) {
        batch.put(&RowKey::Catalogue, next.encode_to_vec());
        batch.restricted();
        version = next.version;
    }
    Ok(Outcome::CatalogueStored(CatalogueStored { version }))
}

fn catalogue(batch: &Batch<'_>) -> Result<Option<Catalogue>, StorageError> {
    let row = batch.get(&RowKey::Catalogue)?;
    row.map(Catalogue::decode).transpose().map_err(|error| batch.rows.bad_row("the catalogue", error))
}

impl ShardReader {
    /// The catalogue of cells, if the cluster has one. For the directory shard.
    pub(crate) fn catalogue(&self) -> Result<Option<Catalogue>, StorageError> {
        catalogue(&Batch::new(&self.state)?)
    }
}

/// Why this shard may not assign the id. A data shard does not know its tag, so its leader has checked that.
fn other_judge(batch: &Batch<'_>, assign: &AssignGroup) -> Result<Option<String>, StorageError> {
    let (own, may_have_tag) = (batch.state.shard, tag_of(&assign.group_id).is_some());
    if own != DIRECTORY {
        let is_judge = may_have_tag && assign.shard == own && batch.rules()? >= CELLS;
        return Ok((!is_judge).then(|| FOR_THE_DIRECTORY.to_owned()));
    }
    let catalogue = if may_have_tag { catalogue(batch)? } else { None };
    let judge = catalogue.and_then(|catalogue| catalogue.shard_by_tag(&assign.group_id));
    Ok(judge.map(|shard| format!("this group id ends with the tag of shard {shard}: send the command there")))
}

/// Assigns a group to the shard wanted, or answers the shard that it has already.
pub(super) fn assign(batch: &mut Batch<'_>, assign: AssignGroup) -> Result<Outcome, StorageError> {
    if let Some(message) = other_judge(batch, &assign)? {
        return Ok(Outcome::Refused(convert::refused(Reason::WrongShard, message, [])));
    }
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

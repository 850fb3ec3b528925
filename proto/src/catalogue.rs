//! Lookups in the [`Catalogue`] of cells, which nodes and gateways must make in the same way.

use crate::ordering::v1::{Catalogue, Cell, CellShard, MoveStage};

/// The region of a cluster's first nodes.
pub const MAIN_REGION: &str = "main";
/// The cell of a cluster's first nodes, which vote in the directory shard.
pub const MAIN_CELL: &str = "main/1";
/// The metadata key in which a caller shows that it supports catalogues, and as of which version its copies are valid.
pub const CATALOGUE_KEY: &str = "concordat-catalogue";
/// Length of a shard's tag.
pub const TAG_BYTES: usize = 8;
/// Length of the random part of a group id with a tag.
pub const RANDOM_ID_BYTES: usize = 16;
/// What [`is_region_name`] accepts, for error messages.
pub const REGION_NAME_FORMAT: &str = "1 to 32 lowercase letters, digits and hyphens, such as eu-west";

/// Whether `name` can name a region. Such names are safe in metric labels, file names and terminals.
pub fn is_region_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=32).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The region of the cell `REGION/NUMBER`.
pub fn region_of(cell: &str) -> &str {
    cell.split_once('/').map_or(cell, |(region, _)| region)
}

/// The bytes of a group id that would be its tag, if it has the form for one.
pub fn tag_of(group_id: &[u8]) -> Option<&[u8]> {
    match group_id {
        // The id of a direct conversation has a fixed end, so the tag is within its random part.
        [.., b'd', b'm'] if group_id.len() == 32 => group_id.get(6..6 + TAG_BYTES),
        _ => group_id.get(RANDOM_ID_BYTES..).filter(|tag| tag.len() == TAG_BYTES),
    }
}

impl CellShard {
    /// Whether the shard's cell was given up and retired, so that no node will ever store it.
    pub fn is_lost(&self) -> bool {
        self.cell.is_empty()
    }

    /// While the shard moves: the stage, and the other cell that takes part.
    pub fn moving(&self) -> Option<(MoveStage, &str)> {
        self.transfer.as_ref().map(|transfer| (transfer.stage(), transfer.other_cell.as_str()))
    }
}

impl Catalogue {
    /// The cell with this name.
    pub fn cell(&self, name: &str) -> Option<&Cell> {
        self.cells.iter().find(|cell| cell.name == name)
    }

    /// The generation of a cell; 0 for one that does not exist yet.
    pub fn generation(&self, cell: &str) -> u64 {
        self.cell(cell).map_or(0, |cell| cell.generation)
    }

    /// The data shard with this number.
    pub fn shard(&self, shard: u32) -> Option<&CellShard> {
        self.shards.get(usize::try_from(shard.checked_sub(1)?).ok()?)
    }

    /// The data shards that are not lost, in order.
    pub fn live_shards(&self) -> impl Iterator<Item = &CellShard> {
        self.shards.iter().filter(|shard| !shard.is_lost())
    }

    /// The version of the catalogue in which a shard's log last went back in time, or 0. A move does not change it.
    pub fn shard_generation(&self, shard: u32) -> u64 {
        self.shard(shard).map_or(0, |shard| shard.generation.unwrap_or_else(|| self.generation(&shard.cell)))
    }

    /// The oldest version of the catalogue as of which copies of a cell's shards are still valid.
    pub fn valid_since(&self, cell: &str) -> u64 {
        self.shards_of(cell).map(|shard| self.shard_generation(shard)).max().unwrap_or(0)
    }

    /// The number of data shards, lost ones included, which is also the highest shard number.
    pub fn data_shards(&self) -> u32 {
        self.shards.last().map_or(0, |last| last.shard)
    }

    /// The numbers of a cell's data shards, in order.
    pub fn shards_of<'a>(&'a self, cell: &'a str) -> impl Iterator<Item = u32> + 'a {
        self.shards.iter().filter(move |shard| shard.cell == cell).map(|shard| shard.shard)
    }

    /// The shard whose tag a group id ends with. That shard, and not the directory, decides whether the id is free.
    pub fn shard_by_tag(&self, group_id: &[u8]) -> Option<u32> {
        let tag = tag_of(group_id)?;
        self.shards.iter().find(|shard| shard.tag == tag).map(|shard| shard.shard)
    }
}

//! The rules for changing the catalogue. They are pure, and applying one twice is the same as applying it once.
//!
//! Invariants:
//! - A shard keeps its number and its tag, and no two shards share a tag. Only a [move](super::moves) changes its cell.
//! - A shard is lost only if its cell was given up and the operator names it. It then stays lost.
//! - A shard's first voters change only if its cell was given up, so each generation forms a shard at most once.
//! - Only disks of a cell's current generation belong to the cell.

use concordat_proto::{
    catalogue::{MAIN_CELL, TAG_BYTES},
    ordering::v1::{Catalogue, Cell, CellMember, CellShard, CellState},
};

use super::moves::{abandon, has_been_elsewhere, leave_foreign};
use crate::{
    limits::{CATALOGUE_MEMBERS, DATA_SHARDS},
    types::ShardId,
};

/// A source of random tags.
pub(crate) type DrawTag<'a> = &'a dyn Fn() -> [u8; TAG_BYTES];

/// Why a change is rejected, with the remedy.
pub(crate) type Rejection = String;

/// A node that wants to join a cell other than `main/1`.
pub(crate) struct Candidate {
    pub(crate) member: CellMember,
    /// The shards that it has restored from a backup, if it was restored.
    pub(crate) restored_shards: Option<Vec<ShardId>>,
}

#[cfg(test)]
impl Candidate {
    /// A node with an empty disk.
    pub(crate) fn empty(member: CellMember) -> Self {
        Self { member, restored_shards: None }
    }
}

/// Version 0, which describes a cluster without a catalogue and is never stored.
pub(crate) fn initial(data_shards: u32, draw: DrawTag<'_>) -> Catalogue {
    let main = Cell { name: MAIN_CELL.to_owned(), ..Cell::default() };
    let mut catalogue = Catalogue { cells: vec![main], ..Catalogue::default() };
    (0..data_shards).for_each(|_| push_shard(&mut catalogue, MAIN_CELL, &[], draw));
    catalogue
}

/// Whether `next` may replace `stored`.
pub(crate) fn follows(next: &Catalogue, stored: Option<&Catalogue>) -> bool {
    let (version, shards) = stored.map_or((0, &[][..]), |stored| (stored.version, &stored.shards));
    let is_kept = |old: &CellShard| next.shard(old.shard).is_some_and(|new| new.tag == old.tag);
    next.version == version + 1 && shards.iter().all(is_kept)
}

/// The cell that a disk belongs to. `None` if that cell was given up after the disk had joined it.
pub(crate) fn cell_of<'a>(catalogue: &'a Catalogue, disk_id: &[u8]) -> Option<&'a str> {
    match catalogue.members.iter().find(|member| member.disk_id == disk_id) {
        Some(member) => (member.generation == catalogue.generation(&member.cell)).then_some(&member.cell),
        None => Some(MAIN_CELL),
    }
}

/// A shard that has moved to `cell`, and that a backup with the shards `restored` lacks.
pub(crate) fn moved_in_since<'a>(
    catalogue: &'a Catalogue,
    cell: &str,
    restored: &[ShardId],
) -> Option<&'a CellShard> {
    catalogue
        .shards
        .iter()
        .find(|of| of.cell == cell && !of.previous_cell.is_empty() && !restored.contains(&of.shard))
}

/// Adds a node to its cell. `is_in_cluster` says whether a disk is a member of the directory shard.
pub(crate) fn admit(
    catalogue: &mut Catalogue,
    Candidate { member, restored_shards }: &Candidate,
    is_in_cluster: impl Fn(&[u8]) -> bool,
) -> Result<(), Rejection> {
    let CellMember { node_id, cell: name, .. } = member;
    if member.generation != catalogue.generation(name) {
        return Err(format!(
            "node {node_id} has data from before cell {name} was given up or retired: start it with an empty data directory"
        ));
    }
    if cell_of(catalogue, &member.disk_id) == Some(name) {
        return Ok(());
    }
    let shards: Vec<ShardId> = catalogue.shards_of(name).collect();
    let state = catalogue.cell(name).map_or(CellState::Unspecified, Cell::state);
    match (state, restored_shards) {
        (CellState::Unspecified, Some(_)) if catalogue.cell(name).is_some() => {
            return Err(format!(
                "node {node_id} was restored from a backup, but cell {name} is in service: if the cell is lost, run `admin give-up-cell \
                 {name}`; otherwise start the node with an empty data directory"
            ));
        }
        (CellState::Retired, Some(_)) => {
            return Err(format!(
                "node {node_id} was restored from a backup, but cell {name} was retired: start the node with an empty data directory"
            ));
        }
        (CellState::AwaitsRestore, None) if !shards.is_empty() => {
            return Err(format!(
                "cell {name} was given up, so its first node must come from a backup: run `restore --cluster-id`, or, if there is no \
                 backup, `admin give-up-cell {name} --without-backup`"
            ));
        }
        _ => {}
    }
    let restored = restored_shards.as_deref().unwrap_or_default();
    if state == CellState::AwaitsRestore
        && let Some(CellShard { shard, previous_cell, .. }) = moved_in_since(catalogue, name, restored)
    {
        return Err(format!(
            "the backup of node {node_id} lacks shard {shard}, which has moved from {previous_cell} to {name}: restore a backup that has \
             it, or accept the loss of its groups with `admin give-up-cell {name} --without-backup`"
        ));
    }
    let is_known =
        |shard: ShardId| shards.contains(&shard) || catalogue.shard(shard).is_some_and(has_been_elsewhere);
    if let Some(foreign) = restored.iter().find(|shard| !is_known(**shard)) {
        return Err(format!(
            "node {node_id} has restored shard {foreign}, which the directory does not list for cell {name}: restore {MAIN_CELL} again \
             with --directory-from and this cell's backup"
        ));
    }
    // Only when the list is full: a node that is being admitted elsewhere is listed before it is a member.
    if catalogue.members.len() >= CATALOGUE_MEMBERS {
        let Catalogue { cells, shards, members, .. } = &mut *catalogue;
        members.retain(|member| is_in_cluster(&member.disk_id));
        cells.retain(|cell| {
            cell.generation > 0
                || shards.iter().any(|shard| shard.cell == cell.name)
                || members.iter().any(|member| member.cell == cell.name)
        });
    }
    catalogue.members.retain(|listed| listed.disk_id != member.disk_id);
    catalogue.members.push(member.clone());
    leave_foreign(catalogue, member, restored);
    match catalogue.cells.iter_mut().find(|cell| cell.name == *name) {
        Some(cell) => cell.set_state(CellState::Unspecified),
        None => catalogue.cells.push(Cell { name: name.clone(), ..Cell::default() }),
    }
    if state != CellState::Unspecified {
        form_anew(catalogue, member);
    }
    Ok(())
}

/// Adds shards to a cell until it has `total`. `voters` are the cell's nodes.
pub(crate) fn add_shards(
    catalogue: &mut Catalogue,
    cell: &str,
    total: u32,
    voters: &[CellMember],
    draw: DrawTag<'_>,
) -> Result<(), Rejection> {
    if voters.is_empty() {
        return Err(format!(
            "cell {cell} has no nodes: start them with --region, --cell and --join first (the cluster has {})",
            names(catalogue)
        ));
    }
    let missing = total.saturating_sub(catalogue.shards_of(cell).count() as u32);
    let room = DATA_SHARDS.saturating_sub(catalogue.data_shards());
    if missing > room {
        return Err(format!(
            "a cluster has at most {DATA_SHARDS} data shards, so only {room} more fit, and not {missing}: lower --total"
        ));
    }
    (0..missing).for_each(|_| push_shard(catalogue, cell, voters, draw));
    Ok(())
}

/// Ends a cell's generation, so that none of its disks can take part again.
pub(crate) fn give_up(catalogue: &mut Catalogue, name: &str, has_backup: bool) -> Result<(), Rejection> {
    if name == MAIN_CELL {
        return Err(format!(
            "cell {MAIN_CELL} votes in the directory, and cannot be given up: if it is lost, use `restore --directory-from`"
        ));
    }
    abandon(catalogue, name, has_backup);
    let next_version = catalogue.version + 1;
    let cell = cell_mut(catalogue, name)?;
    match cell.state() {
        CellState::Retired => return Ok(()),
        CellState::Unspecified => cell.generation = next_version,
        CellState::AwaitsRestore | CellState::AwaitsNode => {}
    }
    cell.set_state(if has_backup { CellState::AwaitsRestore } else { CellState::AwaitsNode });
    catalogue.shards.iter_mut().filter(|shard| shard.cell == name).for_each(|shard| shard.generation = None);
    Ok(())
}

/// Takes a cell out of the cluster. `lost` must be its shards, and only a cell that was given up may have any.
pub(crate) fn retire(catalogue: &mut Catalogue, name: &str, lost: &[ShardId]) -> Result<(), Rejection> {
    if name == MAIN_CELL {
        return Err(format!("cell {MAIN_CELL} votes in the directory, and cannot be retired"));
    }
    let (shards, next_version) = (Vec::from_iter(catalogue.shards_of(name)), catalogue.version + 1);
    let is_involved = |shard: &CellShard| shard.moving().is_some_and(|(_, other)| other == name);
    let is_in_a_move = catalogue.shards.iter().any(is_involved);
    let cell = cell_mut(catalogue, name)?;
    match cell.state() {
        CellState::Retired => return Ok(()),
        CellState::Unspecified if is_in_a_move => {
            return Err(format!(
                "a shard is moving to or from cell {name}: wait until `admin status` no longer shows it"
            ));
        }
        CellState::Unspecified if !shards.is_empty() => {
            return Err(format!(
                "cell {name} is in service with the shards {shards:?}: move them to other cells first, with `retire-cell {name} --to CELL`"
            ));
        }
        CellState::Unspecified => cell.generation = next_version,
        CellState::AwaitsRestore | CellState::AwaitsNode if shards != lost => {
            return Err(format!(
                "cell {name} would lose the shards {shards:?}, but the request names {lost:?}: check `admin status`, and try again"
            ));
        }
        CellState::AwaitsRestore | CellState::AwaitsNode => {}
    }
    cell.set_state(CellState::Retired);
    cell.retired_generation = cell.generation;
    let generation = Some(cell.generation);
    for shard in catalogue.shards.iter_mut().filter(|shard| shard.cell == name) {
        *shard = CellShard { shard: shard.shard, tag: shard.tag.clone(), generation, ..CellShard::default() };
    }
    Ok(())
}

pub(crate) fn cell_mut<'a>(catalogue: &'a mut Catalogue, name: &str) -> Result<&'a mut Cell, Rejection> {
    let known = names(catalogue);
    let cell = catalogue.cells.iter_mut().find(|cell| cell.name == name);
    cell.ok_or_else(|| format!("there is no cell {name}: the cluster has {known}"))
}

/// Whether a catalogue uses fields that need [`MOVES`](crate::feature_level::MOVES).
pub(crate) fn needs_moves(catalogue: &Catalogue) -> bool {
    catalogue.cells.iter().any(|cell| cell.retired_generation > 0)
        || catalogue.shards.iter().any(|shard| shard.transfer.is_some())
}

/// Adapts a restored catalogue to a new cluster whose only node is `first`.
pub(crate) fn start_new_cluster(catalogue: &mut Catalogue, first: &CellMember) -> Result<(), Rejection> {
    abandon(catalogue, MAIN_CELL, true);
    let others: Vec<String> = catalogue.cells.iter().map(|cell| cell.name.clone()).collect();
    others.iter().filter(|name| *name != MAIN_CELL).try_for_each(|name| give_up(catalogue, name, true))?;
    form_anew(catalogue, first);
    Ok(())
}

/// Lets the first node of a generation form those shards of its cell that its backup lacks.
fn form_anew(catalogue: &mut Catalogue, first: &CellMember) {
    for shard in catalogue.shards.iter_mut().filter(|shard| shard.cell == first.cell) {
        shard.first_voters = vec![first.clone()];
    }
}

fn push_shard(catalogue: &mut Catalogue, cell: &str, first_voters: &[CellMember], draw: DrawTag<'_>) {
    let mut tag = draw();
    while catalogue.shards.iter().any(|shard| shard.tag == tag[..]) {
        tag = u64::from_be_bytes(tag).wrapping_add(1).to_be_bytes();
    }
    // Gateways have no copies of a retired cell's shards, so they need no restart when the cell starts again.
    let was_retired = |cell: &Cell| cell.generation > 0 && cell.generation == cell.retired_generation;
    catalogue.shards.push(CellShard {
        shard: catalogue.data_shards() + 1,
        cell: cell.to_owned(),
        tag: tag.to_vec().into(),
        first_voters: first_voters.to_vec(),
        generation: catalogue.cell(cell).is_some_and(was_retired).then_some(0),
        ..CellShard::default()
    });
}

fn names(catalogue: &Catalogue) -> String {
    let current = catalogue.cells.iter().filter(|cell| cell.state() != CellState::Retired);
    current.map(|cell| cell.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
#[path = "rules_tests.rs"]
mod tests;

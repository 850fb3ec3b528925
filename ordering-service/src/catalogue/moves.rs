//! How a move changes the catalogue. The rules are pure, and applying one twice is the same as applying it once.
//!
//! Invariants:
//! - At most one shard moves, and its stage never goes back.
//! - The other cell gets votes only after `Switching` is stored, and a move is turned back only before.
//! - A disk is listed as left only after it has been removed from the shard, and no shard moves to a disk that it has left.
//! - A move does not change a shard's generation, so gateways keep their copies.

use bytes::Bytes;
use concordat_proto::{
    catalogue::region_of,
    ordering::v1::{Catalogue, CellMember, CellShard, CellState, MoveShardRequest, MoveStage, ShardMove},
};

use crate::{
    catalogue::rules::{Rejection, cell_mut},
    types::{NodeId, ShardId},
};

/// Starts a move, or turns one back. `destination` has the disk of each node of the requested cell.
pub(crate) fn start(
    catalogue: &mut Catalogue,
    MoveShardRequest { shard, cell: to, may_leave_region, .. }: &MoveShardRequest,
    destination: &[(NodeId, Bytes)],
) -> Result<(), Rejection> {
    let Some(listed) = catalogue.shard(*shard).filter(|listed| !listed.is_lost()).cloned() else {
        return Err(format!("there is no data shard {shard}: `admin status` lists the shards of each cell"));
    };
    let from = &listed.cell;
    for name in [from, to] {
        if cell_mut(catalogue, name)?.state() != CellState::Unspecified {
            return Err(format!(
                "cell {name} was given up or retired: shards move only between cells in service"
            ));
        }
    }
    let other_move = catalogue.shards.iter().find(|other| other.transfer.is_some());
    let transfer = match (listed.moving(), other_move) {
        (Some((MoveStage::Copying, other)), _) if from == to => transfer(other, MoveStage::Leaving),
        (Some((MoveStage::Switching, other)), _) if from == to => {
            return Err(format!(
                "it is too late to turn back: the votes of shard {shard} are passing to cell {other}"
            ));
        }
        _ if destination_of(&listed) == to => return Ok(()),
        (_, Some(CellShard { shard: moving, cell, .. })) => {
            let remedy = match is_in_service(catalogue, cell) {
                true => "wait until `admin status` no longer shows it".to_owned(),
                false => format!("its cell {cell} was given up, so restore or retire that first"),
            };
            return Err(format!("shard {moving} is moving, and only one can: {remedy}"));
        }
        _ if region_of(from) != region_of(to) && !may_leave_region => {
            let region = region_of(from);
            let last = match catalogue.live_shards().filter(|of| region_of(&of.cell) == region).count() {
                1 => format!(". Gateways with --region {region} could no longer create groups"),
                _ => String::new(),
            };
            return Err(format!(
                "nothing was changed. The groups of shard {shard} would leave the region {region} for {}, and could not return to the \
                 same disks{last}: add --yes to confirm",
                region_of(to)
            ));
        }
        _ => match destination.iter().find(|(_, disk)| listed.left_disks.contains(disk)) {
            Some((node, _)) => {
                return Err(format!(
                    "node {node} of cell {to} has erased shard {shard}, and cannot store it again: choose another cell, or replace \
                     the disks of {to} one at a time"
                ));
            }
            None => transfer(to, MoveStage::Copying),
        },
    };
    catalogue.shards[*shard as usize - 1].transfer = transfer;
    Ok(())
}

/// Whether a cell was neither given up nor retired.
pub(crate) fn is_in_service(catalogue: &Catalogue, cell: &str) -> bool {
    catalogue.cell(cell).is_some_and(|cell| cell.state() == CellState::Unspecified)
}

/// The cell that has the shard once its move has ended.
pub(crate) fn destination_of(shard: &CellShard) -> &str {
    match shard.moving() {
        Some((MoveStage::Copying | MoveStage::Switching, other)) => other,
        _ => &shard.cell,
    }
}

/// Whether a cell's nodes answer gateways for the shard.
pub(crate) fn is_served_by(shard: &CellShard, cell: &str) -> bool {
    shard.cell == cell || shard.moving() == Some((MoveStage::Switching, cell))
}

/// Whether a cell other than the shard's own may have a replica of it, for example in a backup.
pub(crate) fn has_been_elsewhere(shard: &CellShard) -> bool {
    shard.is_lost()
        || shard.transfer.is_some()
        || !shard.previous_cell.is_empty()
        || shard.has_abandoned_copy
        || !shard.left_disks.is_empty()
}

/// Ends the stage that the shard's leader has completed, unless the shard has changed since it was `seen`. `disks` has the cell of each disk
/// in the cluster.
pub(crate) fn advance(catalogue: &mut Catalogue, seen: &CellShard, disks: &[(Bytes, String)]) {
    let generation = catalogue.shard_generation(seen.shard);
    let Some(shard) = catalogue.shards.iter_mut().find(|shard| *shard == seen) else { return };
    match seen.moving() {
        Some((MoveStage::Copying, other)) => shard.transfer = transfer(other, MoveStage::Switching),
        Some((MoveStage::Switching, other)) => arrive(shard, other, generation),
        Some((MoveStage::Leaving, other)) => {
            shard.transfer = None;
            // This bounds the list. A disk outside the cluster has its own mark, if it has erased the shard.
            let has_left = |(disk, cell): &&(Bytes, String)| cell == other || seen.left_disks.contains(disk);
            shard.left_disks = disks.iter().filter(has_left).map(|(disk, _)| disk.clone()).collect();
        }
        Some((MoveStage::Unspecified, _)) | None => {}
    }
}

/// Ends the part of a lost cell in a move. The shard stays in its cell, because the other one's copy may be older than any backup: a node
/// that is down gets no votes, and the move waits for it. That copy is used only if there is no backup.
pub(crate) fn abandon(catalogue: &mut Catalogue, lost: &str, has_backup: bool) {
    let Some(seen) = catalogue.shards.iter().find(|shard| shard.transfer.is_some()).cloned() else { return };
    let generation = catalogue.shard_generation(seen.shard);
    let shard = &mut catalogue.shards[seen.shard as usize - 1];
    match seen.moving() {
        Some((MoveStage::Switching, other)) if seen.cell == lost && !has_backup => {
            arrive(shard, other, generation)
        }
        Some((stage, other)) if seen.cell == lost || other == lost => {
            shard.has_abandoned_copy |= stage == MoveStage::Switching;
            shard.transfer = transfer(other, MoveStage::Leaving)
        }
        _ => {}
    }
}

/// Ends a move whose old cell was given up with the shard. It has no leader that could, and would block all other moves.
/// A cell that the shard has just left keeps its copy, which may be the last one, until the operator restores or retires the lost cell.
pub(crate) fn end_without_leader(catalogue: &mut Catalogue, lost: &str, disks: &[(Bytes, String)]) {
    let is_orphaned = |shard: &&CellShard| {
        shard.cell == lost && shard.moving().is_some_and(|(_, other)| other != shard.previous_cell)
    };
    if let Some(seen) = catalogue.shards.iter().find(is_orphaned).cloned() {
        advance(catalogue, &seen, disks);
    }
}

/// Has a node that joins with data erase those of its shards that have moved away since its backup, or since it was removed.
pub(crate) fn leave_foreign(catalogue: &mut Catalogue, node: &CellMember, stored: &[ShardId]) {
    for shard in catalogue.shards.iter_mut().filter(|shard| stored.contains(&shard.shard)) {
        let is_foreign = shard.cell != node.cell && destination_of(shard) != node.cell;
        if is_foreign && has_been_elsewhere(shard) && !shard.left_disks.contains(&node.disk_id) {
            shard.left_disks.push(node.disk_id.clone());
        }
    }
}

fn arrive(shard: &mut CellShard, cell: &str, generation: u64) {
    shard.previous_cell = std::mem::replace(&mut shard.cell, cell.to_owned());
    shard.transfer = transfer(&shard.previous_cell, MoveStage::Leaving);
    shard.generation = Some(generation);
    shard.first_voters.clear();
}

fn transfer(other_cell: &str, stage: MoveStage) -> Option<ShardMove> {
    Some(ShardMove { other_cell: other_cell.to_owned(), stage: stage.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::rules::{
        Candidate, add_shards, admit, give_up, initial, retire, start_new_cluster,
    };

    const CELLS: [&str; 3] = ["main/1", "eu/1", "eu/2"];

    fn disk(cell: &str) -> Bytes {
        cell.to_owned().into()
    }

    /// Each cell has one disk and one shard.
    fn three_cells() -> Catalogue {
        let mut catalogue = initial(1, &|| [0; 8]);
        for cell in &CELLS[1..] {
            let member = CellMember { disk_id: disk(cell), cell: (*cell).into(), ..CellMember::default() };
            admit(&mut catalogue, &Candidate::empty(member.clone()), |_| true).unwrap();
            add_shards(&mut catalogue, cell, 1, &[member], &|| [0; 8]).unwrap();
        }
        Catalogue { version: 5, ..catalogue }
    }

    fn begin(catalogue: &mut Catalogue, shard: u32, cell: &str) -> Result<(), Rejection> {
        let request =
            MoveShardRequest { shard, cell: cell.into(), may_leave_region: false, ..Default::default() };
        start(catalogue, &request, &[(7, disk(cell))])
    }

    /// Shard 2 has completed so many stages on its way from `eu/1` to `eu/2`.
    fn moved(stages: usize) -> Catalogue {
        let mut catalogue = three_cells();
        begin(&mut catalogue, 2, "eu/2").unwrap();
        (0..stages).for_each(|_| step(&mut catalogue));
        catalogue
    }

    fn step(catalogue: &mut Catalogue) {
        let seen = catalogue.shards[1].clone();
        advance(catalogue, &seen, &CELLS.map(|cell| (disk(cell), cell.to_owned())));
    }

    #[test]
    fn the_old_disks_are_listed_only_at_the_end_and_never_get_the_shard_again() {
        let stages = [0, 1, 2, 3].map(|stages| moved(stages).shards.swap_remove(1));
        assert_eq!(stages.each_ref().map(|shard| shard.cell.as_str()), ["eu/1", "eu/1", "eu/2", "eu/2"]);
        assert_eq!(stages.each_ref().map(|shard| is_served_by(shard, "eu/2")), [false, true, true, true]);
        assert_eq!(stages.map(|shard| shard.left_disks), [vec![], vec![], vec![], vec![disk("eu/1")]]);
        assert!(begin(&mut moved(3), 2, "eu/1").unwrap_err().contains("has erased shard 2"));
        for mut catalogue in [0, 1, 2, 3].map(moved) {
            let before = catalogue.clone();
            assert_eq!((begin(&mut catalogue, 2, "eu/2"), catalogue), (Ok(()), before));
        }
    }

    #[test]
    fn a_move_that_was_turned_back_cannot_be_advanced_by_a_leader_that_has_not_noticed() {
        let mut catalogue = moved(0);
        let seen = catalogue.shards[1].clone();
        begin(&mut catalogue, 2, "eu/1").unwrap();
        advance(&mut catalogue, &seen, &[]);
        assert_eq!(catalogue.shards[1].moving(), Some((MoveStage::Leaving, "eu/2")));
        step(&mut catalogue);
        assert_eq!(
            (&*catalogue.shards[1].cell, &catalogue.shards[1].left_disks),
            ("eu/1", &vec![disk("eu/2")])
        );
    }

    #[test]
    fn a_wrong_move_is_rejected_with_its_remedy() {
        for (mut catalogue, shard, cell, remedy) in [
            (three_cells(), 0, "eu/2", "no data shard 0"),
            (three_cells(), 4, "eu/2", "no data shard 4"),
            (three_cells(), 2, "jp/1", "no cell jp/1"),
            (three_cells(), 2, "main/1", "disks: add --yes"),
            (three_cells(), 1, "eu/1", "no longer create groups"),
            (moved(0), 3, "eu/1", "only one can"),
            (moved(1), 2, "eu/1", "too late"),
        ] {
            let rejection = begin(&mut catalogue, shard, cell).unwrap_err();
            assert!(rejection.contains(remedy), "{rejection}");
        }
        assert!(retire(&mut moved(2), "eu/1", &[]).unwrap_err().contains("is moving"));
    }

    #[test]
    fn a_shard_keeps_its_generation_until_its_new_cell_is_given_up() {
        let mut catalogue = moved(0);
        catalogue.cells[2].generation = 4;
        (0..3).for_each(|_| step(&mut catalogue));
        give_up(&mut catalogue, "eu/1", true).unwrap();
        assert_eq!(catalogue.shard_generation(2), 0);
        give_up(&mut catalogue, "eu/2", true).unwrap();
        assert_eq!(catalogue.shard_generation(2), 6);
    }

    #[test]
    fn when_a_cell_is_lost_during_a_move_the_shard_stays_in_its_cell_unless_that_has_no_backup() {
        for (stages, lost, has_backup, owner, generation) in [
            (0, "eu/1", true, "eu/1", 6),
            (0, "eu/2", true, "eu/1", 0),
            (1, "eu/1", true, "eu/1", 6),
            (1, "eu/1", false, "eu/2", 0),
            (1, "eu/2", true, "eu/1", 0),
            (2, "eu/1", true, "eu/2", 0),
        ] {
            let mut catalogue = moved(stages);
            give_up(&mut catalogue, lost, has_backup).unwrap();
            let shard = &catalogue.shards[1];
            assert_eq!((&*shard.cell, catalogue.shard_generation(2)), (owner, generation), "{stages} {lost}");
            assert!(matches!(shard.moving(), Some((MoveStage::Leaving, other)) if other != owner));
        }
    }

    #[test]
    fn a_restore_of_main_leaves_a_moving_shard_in_its_cell() {
        for mut catalogue in [0, 1, 2].map(moved) {
            let first = CellMember { disk_id: disk("new"), cell: CELLS[0].into(), ..CellMember::default() };
            let before = catalogue.shards[1].cell.clone();
            start_new_cluster(&mut catalogue, &first).unwrap();
            assert_eq!(catalogue.shards[1].cell, before);
        }
    }

    #[test]
    fn the_new_cell_of_an_abandoned_move_is_restored_with_its_copy_and_erases_it() {
        let mut catalogue = moved(1);
        give_up(&mut catalogue, "eu/2", true).unwrap();
        let seen = catalogue.shards[1].clone();
        advance(&mut catalogue, &seen, &[]);
        let member =
            CellMember { disk_id: disk("new"), cell: "eu/2".into(), generation: 6, ..CellMember::default() };
        let candidate = Candidate { restored_shards: Some(vec![2, 3]), ..Candidate::empty(member) };
        admit(&mut catalogue, &candidate, |_| true).unwrap();
        assert_eq!(catalogue.shards[1].left_disks, [disk("new")]);
    }

    #[test]
    fn a_move_ends_with_its_cell_unless_the_old_cell_may_have_the_last_copy() {
        let lose = |stages, lost: &str, other: &str| {
            let mut catalogue = moved(stages);
            give_up(&mut catalogue, lost, true).unwrap();
            end_without_leader(&mut catalogue, lost, &[(disk(other), other.into())]);
            let request = MoveShardRequest {
                shard: 1,
                cell: other.into(),
                may_leave_region: true,
                ..Default::default()
            };
            (start(&mut catalogue, &request, &[]), catalogue.shards.swap_remove(1).left_disks)
        };
        assert_eq!(lose(0, "eu/1", "eu/2"), (Ok(()), vec![disk("eu/2")]));
        let (started, erased) = lose(2, "eu/2", "eu/1");
        assert!(started.unwrap_err().contains("restore or retire") && erased.is_empty());
    }

    #[test]
    fn a_backup_from_before_a_move_neither_revives_nor_empties_the_shard() {
        let restore = |cell: &str, shards: &[u32], has_backup| {
            let mut catalogue = moved(3);
            give_up(&mut catalogue, cell, has_backup).unwrap();
            let member = CellMember {
                disk_id: disk("new"),
                cell: cell.into(),
                generation: 6,
                ..CellMember::default()
            };
            let candidate = Candidate { restored_shards: Some(shards.to_vec()), ..Candidate::empty(member) };
            admit(&mut catalogue, &candidate, |_| true)
                .map(|()| catalogue.shards[1].left_disks.contains(&disk("new")))
        };
        assert_eq!(restore("eu/1", &[2], true), Ok(true));
        assert!(restore("eu/2", &[3], true).unwrap_err().contains("lacks shard 2"));
        assert_eq!(restore("eu/2", &[3], false), Ok(false));
        assert_eq!(restore("eu/2", &[2, 3], true), Ok(false));

        let mut catalogue = moved(3);
        let first = CellMember { disk_id: disk("new"), cell: CELLS[0].into(), ..CellMember::default() };
        start_new_cluster(&mut catalogue, &first).unwrap();
        leave_foreign(&mut catalogue, &first, &[1, 2]);
        assert_eq!(
            catalogue.shards.iter().map(|of| of.left_disks.contains(&first.disk_id)).collect::<Vec<_>>(),
            [false, true, false]
        );
    }
}

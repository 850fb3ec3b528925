use std::collections::BTreeSet;

use super::*;

const CELLS: [&str; 2] = ["eu/1", "jp/1"];

/// The worst source of tags.
fn same_tag() -> [u8; TAG_BYTES] {
    [7; TAG_BYTES]
}

fn member(disk: u8, cell: &str, generation: u64) -> CellMember {
    let disk_id = vec![disk; 16].into();
    CellMember { node_id: disk.into(), disk_id, cell: cell.into(), generation, ..CellMember::default() }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A disk that is new, unless the catalogue lists it.
    Join(u8, &'static str),
    JoinRestored(u8, &'static str),
    AddShards(&'static str, u32),
    GiveUp(&'static str, bool),
    Retire(&'static str),
}

fn members(catalogue: &Catalogue, cell: &str) -> Vec<CellMember> {
    let listed = catalogue.members.iter();
    listed.filter(|member| cell_of(catalogue, &member.disk_id) == Some(cell)).cloned().collect()
}

fn apply(catalogue: &Catalogue, step: Step) -> Result<Catalogue, Rejection> {
    let mut next = catalogue.clone();
    let candidate = |disk: u8, cell: &str, restored_shards| {
        let listed = catalogue.members.iter().find(|member| member.disk_id[0] == disk).cloned();
        Candidate {
            member: listed.unwrap_or(member(disk, cell, catalogue.generation(cell))),
            restored_shards,
        }
    };
    match step {
        Step::Join(disk, cell) => admit(&mut next, &candidate(disk, cell, None), |_| true),
        Step::JoinRestored(disk, cell) => admit(
            &mut next,
            &candidate(disk, cell, Some(catalogue.shards_of(cell).take(1).collect())),
            |_| true,
        ),
        Step::AddShards(cell, total) => {
            add_shards(&mut next, cell, total, &members(catalogue, cell), &same_tag)
        }
        Step::GiveUp(cell, has_backup) => give_up(&mut next, cell, has_backup),
        Step::Retire(cell) => retire(&mut next, cell, &Vec::from_iter(catalogue.shards_of(cell))),
    }?;
    next.version += u64::from(next != *catalogue);
    Ok(next)
}

fn check(before: &Catalogue, after: &Catalogue, step: Step) {
    assert!(follows(after, Some(before)), "{step:?}");
    assert!(!follows(before, Some(after)));
    assert_eq!(apply(after, step).as_ref(), Ok(after), "{step:?} is not idempotent");
    assert_eq!(
        after.shards.iter().map(|shard| &shard.tag).collect::<BTreeSet<_>>().len(),
        after.shards.len()
    );
    for old in &before.shards {
        let new = after.shard(old.shard).unwrap();
        let was_given_up = before.cell(&old.cell).is_some_and(|cell| cell.state() != CellState::Unspecified);
        assert!(new.cell == old.cell || (new.is_lost() && was_given_up), "{step:?}");
        let is_rewound = after.generation(&old.cell) > before.generation(&old.cell);
        let generation = if is_rewound { after.version } else { before.shard_generation(old.shard) };
        assert_eq!(after.shard_generation(old.shard), generation, "{step:?}");
        assert!(new.first_voters == old.first_voters || was_given_up, "{step:?} forms a shard twice");
    }
    for cell in after.cells.iter().filter(|cell| cell.name != MAIN_CELL) {
        let members = members(after, &cell.name);
        assert_eq!(members.is_empty(), cell.state() != CellState::Unspecified, "{step:?}");
        for shard in after.shards.iter().filter(|shard| shard.cell == cell.name && !members.is_empty()) {
            assert!(
                !shard.first_voters.is_empty() && shard.first_voters.iter().all(|of| members.contains(of))
            );
        }
    }
    for gone in before.members.iter().filter(|member| cell_of(before, &member.disk_id).is_none()) {
        assert_eq!(cell_of(after, &gone.disk_id), None, "{step:?} revives a disk");
    }
}

fn search(catalogue: &Catalogue, steps: &[Step], depth: u32) -> u32 {
    let changes = steps.iter().filter_map(|step| Some((*step, apply(catalogue, *step).ok()?)));
    let explore = |(step, next): (Step, Catalogue)| {
        check(catalogue, &next, step);
        1 + if depth > 1 { search(&next, steps, depth - 1) } else { 0 }
    };
    changes.filter(|(_, next)| next != catalogue).map(explore).sum()
}

#[test]
fn every_sequence_of_five_changes_keeps_the_invariants() {
    let mut steps = Vec::new();
    for (first, cell) in [1, 4].into_iter().zip(CELLS) {
        steps.extend([
            Step::Join(first, cell),
            Step::Join(first + 1, cell),
            Step::JoinRestored(first + 2, cell),
        ]);
        steps.extend([Step::AddShards(cell, 1), Step::AddShards(cell, 2)]);
        steps.extend([Step::GiveUp(cell, true), Step::GiveUp(cell, false), Step::Retire(cell)]);
    }
    assert!(search(&initial(2, &same_tag), &steps, 5) > 10_000);
}

fn after(steps: &[Step]) -> Result<Catalogue, Rejection> {
    steps.iter().try_fold(initial(2, &same_tag), |catalogue, step| apply(&catalogue, *step))
}

#[test]
fn a_wrong_step_is_rejected_with_its_remedy() {
    use Step::{AddShards, GiveUp, Join, JoinRestored, Retire};
    let (eu, shards, lost) = (Join(1, "eu/1"), AddShards("eu/1", 2), GiveUp("eu/1", true));
    for (steps, remedy) in [
        (&[shards][..], "--join"),
        (&[eu, AddShards("eu/1", 63)], "lower --total"),
        (&[lost], "the cluster has main/1"),
        (&[GiveUp(MAIN_CELL, true)], "--directory-from"),
        (&[Retire(MAIN_CELL)], "cannot be retired"),
        (&[eu, shards, Retire("eu/1")], "--to CELL"),
        (&[eu, Retire("eu/1"), eu], "empty data directory"),
        (&[eu, shards, lost, Retire("eu/1"), JoinRestored(2, "eu/1")], "was retired"),
        (&[eu, shards, JoinRestored(2, "eu/1")], "give-up-cell eu/1"),
        (&[eu, shards, lost, Join(2, "eu/1")], "restore --cluster-id"),
        (&[eu, shards, lost, JoinRestored(2, "eu/1"), eu], "empty data directory"),
    ] {
        let rejection = after(steps).unwrap_err();
        assert!(rejection.contains(remedy), "{steps:?}: {rejection}");
    }
}

#[test]
fn a_backup_with_a_shard_of_another_cell_is_rejected() {
    let mut catalogue =
        after(&[Step::Join(1, "eu/1"), Step::AddShards("eu/1", 1), Step::GiveUp("eu/1", true)]).unwrap();
    let candidate = Candidate { member: member(2, "eu/1", 3), restored_shards: Some(vec![2, 3]) };
    assert!(admit(&mut catalogue, &candidate, |_| true).unwrap_err().contains("shard 2"));
}

#[test]
fn replaced_disks_do_not_grow_the_catalogue() {
    let mut catalogue = initial(2, &same_tag);
    for disk in 1..=255 {
        let candidate = Candidate { member: member(disk, &format!("eu/{disk}"), 0), restored_shards: None };
        admit(&mut catalogue, &candidate, |disk_id| disk_id[0] == 1).unwrap();
        assert!(catalogue.members.len().max(catalogue.cells.len() - 1) <= CATALOGUE_MEMBERS);
        assert_eq!(cell_of(&catalogue, &[1; 16]), Some("eu/1"));
    }
}

#[test]
fn a_new_cluster_gives_up_every_other_cell() {
    let mut catalogue = after(&[Step::Join(1, "eu/1"), Step::AddShards("eu/1", 1)]).unwrap();
    let first = member(9, MAIN_CELL, 0);
    start_new_cluster(&mut catalogue, &first).unwrap();
    assert_eq!(cell_of(&catalogue, &[1; 16]), None);
    assert_eq!(catalogue.shard(1).unwrap().first_voters, [first]);
}

#[test]
fn a_retired_cell_loses_only_the_named_shards_and_can_start_again() {
    let (eu, shard) = (Step::Join(1, "eu/1"), Step::AddShards("eu/1", 1));
    let mut catalogue = after(&[eu, shard, Step::GiveUp("eu/1", true)]).unwrap();
    assert!(retire(&mut catalogue, "eu/1", &[]).unwrap_err().contains("[3]"));
    let again = [Step::Retire("eu/1"), Step::Join(2, "eu/1"), shard];
    let catalogue = again.into_iter().try_fold(catalogue, |now, step| apply(&now, step)).unwrap();
    assert_eq!(Vec::from_iter(catalogue.live_shards().map(|shard| shard.shard)), [1, 2, 4]);
    assert_eq!(catalogue.valid_since("eu/1"), 0, "gateways would need a restart");
}

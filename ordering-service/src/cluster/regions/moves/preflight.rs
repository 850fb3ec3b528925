//! Whether a move can finish without losing anything, by what the nodes of its two cells say about themselves.

use concordat_proto::{
    ordering::v1::MoveShardRequest,
    raft::v1::{IdentifyResponse, RetentionLimits},
};

use crate::{catalogue::rules::Rejection, types::NodeId};

/// `from` and `to` have the answers of the old and the new cell's nodes, and `leader` leads the shard.
pub(super) fn check(
    request: &MoveShardRequest,
    leader: NodeId,
    from: &[IdentifyResponse],
    to: &[IdentifyResponse],
) -> Result<(), Rejection> {
    let MoveShardRequest { shard, cell, .. } = request;
    if let Some(full) = from.iter().find(|node| node.has_used_up_reserve) {
        return Err(format!(
            "the disk of node {} is so full that it would not learn of the move: enlarge it, or free some space, first",
            full.node_id
        ));
    }
    let Some(leader) = from.iter().find(|node| node.node_id == leader).or(from.first()) else {
        return Err(format!("no node that has shard {shard} responds: start them first"));
    };
    // The size is an estimate, and the shard grows meanwhile. A full node would stop its cell's other groups as well.
    let needed = leader.shard_bytes.get(shard).map_or(0, |bytes| bytes.saturating_add(bytes / 4));
    let least_room = to.iter().filter_map(|node| Some((node.room_bytes?, node.node_id))).min();
    if let Some((room, id)) = least_room.filter(|(room, _)| *room < needed) {
        return Err(format!(
            "node {id} of cell {cell} has {} MiB free beyond its reserve, and shard {shard} needs {} MiB: enlarge its disk first",
            room >> 20,
            needed.div_ceil(1 << 20)
        ));
    }
    // Any of them may come to lead the shard.
    let stricter =
        to.iter().find_map(|node| Some((node.node_id, shorter(node.retention, leader.retention)?)));
    match stricter.filter(|_| !request.may_shorten_retention) {
        Some((id, difference)) => Err(format!(
            "nothing was changed. The retention of node {id} of cell {cell} would delete entries of shard {shard}, also unread ones: it \
             keeps {difference}. Give both cells the same settings, or add --allow-shorter-retention"
        )),
        None => Ok(()),
    }
}

/// Describes the first limit of `new` that is lower than that of `old`.
fn shorter(new: Option<RetentionLimits>, old: Option<RetentionLimits>) -> Option<String> {
    let [new, old] = [new, old].map(|limits| {
        let RetentionLimits { default_entries, default_age_ms, max_entries, max_age_ms } =
            limits.unwrap_or_default();
        [default_entries, default_age_ms, max_entries, max_age_ms]
    });
    let units = [
        ("", 1, "entries"),
        ("", 1000, "seconds"),
        ("at most ", 1, "entries"),
        ("at most ", 1000, "seconds"),
    ];
    new.into_iter().zip(old).zip(units).find_map(|((new, old), (bound, per_unit, unit))| {
        let new = new.filter(|new| old.is_none_or(|old| *new < old))?;
        let old = old.map_or("all".to_owned(), |old| (old / per_unit).to_string());
        Some(format!("{bound}{} {unit} of each group instead of {old}", new / per_unit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: NodeId) -> IdentifyResponse {
        IdentifyResponse { node_id, ..IdentifyResponse::default() }
    }

    fn request(may_shorten_retention: bool) -> MoveShardRequest {
        MoveShardRequest {
            shard: 2,
            cell: "eu/2".into(),
            may_shorten_retention,
            ..MoveShardRequest::default()
        }
    }

    #[test]
    fn a_move_needs_the_flag_exactly_if_some_limit_falls() {
        let values = |index: u32| {
            [1, 3, 9, 27].map(|digit| [Some(1000), Some(2000), None][(index / digit % 3) as usize])
        };
        let keeping = |id, [default_entries, default_age_ms, max_entries, max_age_ms]: [Option<u64>; 4]| {
            let retention =
                Some(RetentionLimits { default_entries, default_age_ms, max_entries, max_age_ms });
            IdentifyResponse { retention, ..node(id) }
        };
        for (old, new) in (0..81).flat_map(|old| (0..81).map(move |new| (values(old), values(new)))) {
            let falls =
                old.iter().zip(new).any(|(old, new)| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX));
            let (from, to) = ([keeping(1, old)], [node(4), keeping(5, new)]);
            let refusal = check(&request(false), 1, &from, &to).err();
            assert_eq!(refusal.is_some_and(|why| why.contains("--allow-shorter-retention")), falls);
            assert_eq!(check(&request(true), 1, &from, &to), Ok(()));
        }
    }

    #[test]
    fn a_move_that_could_not_finish_is_refused() {
        let refusal = |from: &[_], to: &[_]| check(&request(true), 1, from, to).err().unwrap_or_default();
        let large = [IdentifyResponse { shard_bytes: [(2, 8 << 20)].into(), ..node(1) }];
        let with_room = |mib: u64| [node(4), IdentifyResponse { room_bytes: Some(mib << 20), ..node(5) }];
        assert_eq!(refusal(&large, &with_room(10)), "");
        assert!(refusal(&large, &with_room(9)).contains("node 5 of cell eu/2 has 9 MiB"));
        let full = IdentifyResponse { has_used_up_reserve: true, ..node(2) };
        assert!(refusal(&[node(1), full], &[node(4)]).contains("the disk of node 2"));
        assert!(refusal(&[], &[node(4)]).contains("start them first"));
    }
}

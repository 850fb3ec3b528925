//! The next step of a shard's leader in a move. It is pure and depends only on stored state, so any leader continues where another stopped.
//!
//! Invariant: every quorum includes a node of the shard's cell in the catalogue, so the newest disk of that cell has every committed entry.
//! The cell therefore changes only while each cell has half of the votes.

use std::collections::BTreeSet;

use concordat_proto::ordering::v1::MoveStage;

use crate::{
    storage::types::Membership,
    types::{NodeId, NodeInfo},
};

/// A node of the cell that the shard ends up in.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) id: NodeId,
    pub(super) info: NodeInfo,
    /// False for a learner of `main/1`.
    pub(super) votes: bool,
    /// Why it cannot take part in a quorum now, if so.
    pub(super) obstacle: Option<String>,
    pub(super) may_lead: bool,
}

/// What the leader knows.
pub(super) struct View<'a> {
    pub(super) me: NodeId,
    pub(super) stage: MoveStage,
    /// It is committed.
    pub(super) membership: &'a Membership,
    pub(super) targets: &'a [Target],
    /// The nodes of the shard's cell in the catalogue.
    pub(super) owners: &'a BTreeSet<NodeId>,
    pub(super) responding: &'a BTreeSet<NodeId>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    AddLearner(NodeId, NodeInfo),
    UpdateAddresses(NodeId, NodeInfo),
    RemoveLearners(BTreeSet<NodeId>),
    /// Voters that are not among these become learners.
    SetVoters(BTreeSet<NodeId>),
    HandOver(NodeId),
    /// The stage is complete.
    Advance,
    Wait(String),
}

pub(super) fn next(View { me, stage, membership, targets, owners, responding }: &View<'_>) -> Step {
    let configs = membership.get_joint_config();
    if let [_, last] = &configs[..]
        && last.contains(me)
    {
        return Step::SetVoters(last.clone());
    }
    for Target { id, info, .. } in targets.iter() {
        match membership.get_node(id) {
            None => return Step::AddLearner(*id, info.clone()),
            Some(known) if known != info && known.disk_id == info.disk_id => {
                return Step::UpdateAddresses(*id, info.clone());
            }
            Some(_) => {}
        }
    }
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let stays =
        |id: &NodeId| voters.contains(id) || owners.contains(id) || targets.iter().any(|of| of.id == *id);
    let leaving: BTreeSet<NodeId> = membership.nodes().map(|(id, _)| *id).filter(|id| !stays(id)).collect();
    if !leaving.is_empty() {
        return Step::RemoveLearners(leaving);
    }
    let voting = || targets.iter().filter(|target| target.votes);
    let goal: BTreeSet<NodeId> = voting().map(|target| target.id).collect();
    if configs[..] == [goal.clone()] {
        return Step::Advance;
    }
    let obstacles: Vec<String> = voting()
        .filter_map(|target| Some(format!("node {} {}", target.id, target.obstacle.as_ref()?)))
        .collect();
    // The votes begin to pass only when every new node has the log. From then on a majority suffices, so that the move ends soon.
    let tolerated = if *stage == MoveStage::Copying { 0 } else { goal.len().saturating_sub(1) / 2 };
    let successors =
        || voting().filter(|target| target.obstacle.is_none() && target.may_lead).map(|target| target.id);
    let is_shared = (&voters & &goal).len() * 2 == voters.len();
    if goal.is_empty() {
        Step::Wait("the cell has no voting nodes".into())
    } else if obstacles.len() > tolerated {
        Step::Wait(obstacles.join("; "))
    } else if *stage == MoveStage::Copying {
        Step::Advance
    } else if goal.contains(me) && *stage == MoveStage::Leaving {
        Step::SetVoters(goal)
    } else if goal.contains(me) && is_shared {
        Step::Advance
    } else if let Some(to) = successors().find(|id| is_shared && voters.contains(id)) {
        Step::HandOver(to)
    } else if !goal.contains(me) && successors().next().is_none() {
        Step::Wait("all new nodes are drained or stopping".into())
    } else {
        let rank = |id: &NodeId| (id != me, !successors().any(|to| to == *id), !responding.contains(id));
        let shared = halves([&(&voters - &goal), &goal], rank);
        match (&shared & *responding).len() * 2 > shared.len() {
            true => Step::SetVoters(shared),
            false => {
                Step::Wait(format!("the nodes {:?} do not respond", Vec::from_iter(&shared - *responding)))
            }
        }
    }
}

/// Equally many nodes of both cells, as many as the smaller one has. Those with the lowest `rank` are chosen.
fn halves<R: Ord>(cells: [&BTreeSet<NodeId>; 2], rank: impl Fn(&NodeId) -> R) -> BTreeSet<NodeId> {
    let each = cells[0].len().min(cells[1].len());
    let best = |cell: &BTreeSet<NodeId>| {
        let mut nodes = Vec::from_iter(cell.iter().copied());
        nodes.sort_by_key(&rank);
        nodes.into_iter().take(each)
    };
    cells.into_iter().flat_map(best).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const OLD: [NodeId; 3] = [1, 2, 3];

    fn membership(configs: &[&[NodeId]], members: &[NodeId]) -> Membership {
        let nodes: BTreeMap<_, _> = members.iter().map(|id| (*id, NodeInfo::default())).collect();
        Membership::new(configs.iter().map(|ids| ids.iter().copied().collect()).collect(), nodes).unwrap()
    }

    /// A step towards the nodes 4, 5 and 6, while the nodes in `down` do not respond.
    fn step(me: NodeId, stage: MoveStage, membership: &Membership, down: &[NodeId]) -> Step {
        let targets = [4, 5, 6].map(|id| Target {
            id,
            info: NodeInfo::default(),
            votes: true,
            obstacle: down.contains(&id).then(|| "does not respond".to_owned()),
            may_lead: true,
        });
        let owners = if stage == MoveStage::Leaving { [4, 5, 6].into() } else { OLD.into() };
        let responding = (1..=6).filter(|id| !down.contains(id)).collect();
        next(&View { me, stage, membership, targets: &targets, owners: &owners, responding: &responding })
    }

    #[test]
    fn the_votes_pass_through_both_cells_and_the_leader_is_always_a_voter() {
        use MoveStage::{Copying, Leaving, Switching};
        let (all, new) = (&[1, 2, 3, 4, 5, 6][..], &[4, 5, 6][..]);
        let voters = |ids: &[NodeId]| Step::SetVoters(ids.iter().copied().collect());
        for (me, stage, configs, members, expected) in [
            (1, Copying, &[&OLD[..]][..], &OLD[..], Step::AddLearner(4, NodeInfo::default())),
            (1, Copying, &[&OLD[..]], &[1, 2, 3, 4, 5, 6, 9], Step::RemoveLearners([9].into())),
            (1, Copying, &[&OLD[..]], all, Step::Advance),
            (1, Switching, &[&OLD[..]], all, voters(all)),
            (2, Switching, &[&OLD[..], all], all, voters(all)),
            (1, Switching, &[all], all, Step::HandOver(4)),
            (4, Switching, &[all], all, Step::Advance),
            (4, Leaving, &[all], all, voters(new)),
            (2, Leaving, &[all], all, Step::HandOver(4)),
            (2, Leaving, &[all, new], all, Step::HandOver(4)),
            (5, Leaving, &[all, new], all, voters(new)),
            (4, Leaving, &[new], all, Step::RemoveLearners(OLD.into())),
            (4, Leaving, &[new], new, Step::Advance),
        ] {
            assert_eq!(
                step(me, stage, &membership(configs, members), &[]),
                expected,
                "{stage:?} {configs:?}"
            );
        }
    }

    #[test]
    fn with_cells_of_any_size_every_quorum_includes_the_cell_that_has_the_shard() {
        for (old, new, first) in
            (1..=5).flat_map(|old| (1..=5).flat_map(move |new| (1..=old).map(move |first| (old, new, first))))
        {
            let (old, new) = (BTreeSet::from_iter(1..=old), BTreeSet::from_iter(11..=10 + new));
            let target = |id: &NodeId| Target {
                id: *id,
                info: NodeInfo::default(),
                votes: true,
                obstacle: None,
                may_lead: true,
            };
            let (targets, all) = (Vec::from_iter(new.iter().map(target)), &old | &new);
            let (mut me, mut stage, mut voters) = (first, MoveStage::Switching, old.clone());
            for _ in 0..4 {
                let owners = if stage == MoveStage::Leaving { &new } else { &old };
                assert!((&voters & owners).len() * 2 >= voters.len(), "{stage:?} {voters:?}");
                assert!(voters.contains(&me));
                // Old nodes without a vote are removed as soon as the shard has changed its cell.
                let members = &(&voters | owners) | &new;
                let membership = &membership(&[&Vec::from_iter(voters.clone())], &Vec::from_iter(members));
                match next(&View { me, stage, membership, targets: &targets, owners, responding: &all }) {
                    Step::SetVoters(ids) => voters = ids,
                    Step::HandOver(to) => me = to,
                    Step::Advance => stage = MoveStage::Leaving,
                    other => panic!("{other:?}"),
                }
            }
            assert_eq!((stage, voters), (MoveStage::Leaving, new));
        }
    }

    #[test]
    fn a_drained_node_does_not_get_or_keep_the_only_vote_of_the_new_cell() {
        let step = |voters: &[NodeId], drained: &[NodeId]| {
            let (info, all) = (NodeInfo::default, [1, 4, 5, 6]);
            let targets = [4, 5, 6].map(|id| Target {
                id,
                info: info(),
                votes: true,
                obstacle: None,
                may_lead: !drained.contains(&id),
            });
            let (membership, owners, responding) = (&membership(&[voters], &all), &[1].into(), &all.into());
            next(&View {
                me: 1,
                stage: MoveStage::Switching,
                membership,
                targets: &targets,
                owners,
                responding,
            })
        };
        assert_eq!(step(&[1], &[4]), Step::SetVoters([1, 5].into()));
        assert_eq!(step(&[1, 4], &[4]), Step::SetVoters([1, 5].into()));
        assert!(matches!(step(&[1], &[4, 5, 6]), Step::Wait(_)));
    }

    #[test]
    fn no_step_costs_the_shard_its_quorum() {
        let copied = membership(&[&OLD], &[1, 2, 3, 4, 5, 6]);
        let waits = |stage, down: &[NodeId]| matches!(step(1, stage, &copied, down), Step::Wait(_));
        assert!(waits(MoveStage::Copying, &[6]));
        assert!(!waits(MoveStage::Switching, &[3, 6]));
        assert!(waits(MoveStage::Switching, &[5, 6]));
        assert!(waits(MoveStage::Switching, &[2, 3, 6]));
    }
}

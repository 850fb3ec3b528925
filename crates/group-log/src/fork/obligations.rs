//! Owed removals. A member removed on a branch that lost must be removed again before the group continues.
//! Otherwise a removed member could return by provoking a partition.

use crate::{
    fork::{
        close::Loser,
        draft::{Draft, Read},
        facts::CommitFacts,
        state::ForkState,
        view::ForkView,
    },
    ids::EntryId,
    roles::Roles,
};

/// Returns `true` if the commit makes all owed removals and its author is not among the members to remove.
pub fn covers(fork: &ForkState, facts: &CommitFacts) -> bool {
    fork.owed.iter().all(|leaf| facts.removes.contains(leaf) && facts.author != Some(*leaf))
}

/// Whether this is an external commit that may precede the owed removals. Such a commit cannot remove anybody else (RFC 9420 section
/// 12.2), and nobody may be able to make the removals without one: after a restore, or if all other leaves are due.
pub(super) fn is_admitted_join<V: ForkView>(draft: &Draft<'_, V>, facts: &CommitFacts) -> Read<bool, V> {
    let (None, [_]) = (facts.author, &facts.adds[..]) else { return Ok(false) };
    if draft.view.admits_joins()? {
        return Ok(true);
    }
    let [old] = &facts.removes[..] else { return Ok(false) };
    Ok(!draft.fork.owed.contains(old) && draft.is_member(old)? && draft.view.admits_resyncs()?)
}

/// A canonical commit has carried out some.
pub(super) fn settle(fork: &mut ForkState, facts: &CommitFacts) {
    for leaf in &facts.removes {
        fork.owed.remove(leaf);
    }
}

/// Commits have lost. A leaf that one of them removed is owed a removal if both it and the author are still members, the roles at the head
/// permit the commit's removals, and a member who is not owed one would be left. Two members who removed each other both go.
pub(super) fn add<V: ForkView>(draft: &mut Draft<'_, V>, losers: &[Loser<'_>]) -> Read<(), V> {
    let mut removing = losers.iter().filter(|loser| !loser.facts.removes.is_empty()).peekable();
    let roles = match draft.head {
        Some(head) if removing.peek().is_some() => draft.view.roles(&head.state_id)?,
        _ => None,
    };
    for Loser { id, facts, .. } in removing {
        if !facts.author.map_or(Ok(false), |author| draft.is_member(&author))? {
            continue;
        }
        if let Some(roles) = &roles
            && !is_permitted(draft, id, roles)?
        {
            draft.overruled.insert(*id);
            continue;
        }
        for leaf in &facts.removes {
            let one_would_be_left = draft.fork.owed.len() as u64 + 1 < draft.fork.members;
            if one_would_be_left && draft.is_member(leaf)? {
                draft.fork.owed.insert(*leaf);
            }
        }
    }
    Ok(())
}

fn is_permitted<V: ForkView>(draft: &Draft<'_, V>, commit: &EntryId, roles: &Roles) -> Read<bool, V> {
    let Some(removals) = draft.view.lost_removals(commit)? else { return Ok(false) };
    removals.are_permitted(roles, |leaf| draft.is_member(leaf))
}

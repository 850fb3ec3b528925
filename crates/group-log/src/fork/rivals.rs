//! Which messages of a gateway's queue have to wait for the close of a collection.
//!
//! A close records the winning path before all other candidates, and a message in a decided state is recorded at once. Only messages on one
//! path therefore keep their order. A member reads all branches of its gateway, so its message may answer one on another path.

use std::collections::BTreeSet;

use crate::ids::StateId;

/// The undecided commits that precede a message in the queue.
#[derive(Clone, Debug, Default)]
pub struct EarlierCommits {
    /// The states that they begin in or lead to.
    states: BTreeSet<StateId>,
    last: Option<StateId>,
    are_rivals: bool,
}

impl EarlierCommits {
    /// Adds the next commit, which leads from `parent` to `state`.
    pub fn push(&mut self, parent: StateId, state: StateId) {
        self.are_rivals |= self.last.replace(state).is_some_and(|last| last != parent);
        self.states.extend([parent, state]);
    }

    /// Whether a message in `state` has to wait until they are decided, because it is not on one path with all of them.
    pub fn hold_back(&self, state: &StateId) -> bool {
        self.are_rivals || !(self.states.is_empty() || self.states.contains(state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// State 0 is the log's head, and state 1 is another decided one. The commit with index `n` leads to state `n + 2`.
    #[test]
    fn a_message_waits_unless_it_is_on_one_path_with_all_earlier_commits() {
        let id = |state: usize| StateId([state as u8; 32]);
        let mut queues = vec![Vec::new()];
        while let Some(parents) = queues.pop() {
            let states = 0..parents.len() + 2;
            let line =
                |state| std::iter::successors(Some(state), |at: &usize| Some(parents[at.checked_sub(2)?]));
            let are_related = |a, b| line(a).any(|at| at == b) || line(b).any(|at| at == a);
            let mut earlier = EarlierCommits::default();
            (2..).zip(&parents).for_each(|(state, parent)| earlier.push(id(*parent), id(state)));
            for state in states.clone() {
                let all = || (2..states.end).chain([state]);
                let is_one_path = all().all(|a| all().all(|b| are_related(a, b)));
                assert_eq!(earlier.hold_back(&id(state)), !is_one_path, "{state} after {parents:?}");
            }
            if parents.len() < 5 {
                queues.extend(states.map(|parent| [&parents[..], &[parent]].concat()));
            }
        }
    }
}

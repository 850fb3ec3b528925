//! The short form of a [`QuorumState`] in which only the ages have changed. Every gateway gets ten states a second from every node.

use crate::ordering::v1::QuorumState;

#[doc(hidden)]
impl QuorumState {
    /// The shortest message from which a reader who has `last` can [expand](Self::expanded) this state.
    #[must_use]
    pub fn shortened(self, last: Self) -> Self {
        let ages: Vec<u64> = self.shards.iter().map(|shard| shard.quorum_age_ms).collect();
        if ages.is_empty() || last.with_ages(&ages).as_ref() != Some(&self) {
            return self;
        }
        Self { quorum_ages_ms: ages, ..Self::default() }
    }

    /// The state that this message stands for, and keeps `last` up to date for the next one. `None` if the message does not fit `last`.
    pub fn expanded(self, last: &mut Self) -> Option<Self> {
        if self.quorum_ages_ms.is_empty() {
            *last = Self { members: Vec::new(), catalogue: None, ..self.clone() };
            return Some(self);
        }
        last.clone().with_ages(&self.quorum_ages_ms)
    }

    fn with_ages(mut self, ages: &[u64]) -> Option<Self> {
        self.shards.iter_mut().zip(ages).for_each(|(shard, age)| shard.quorum_age_ms = *age);
        (self.shards.len() == ages.len()).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ordering::v1::ShardQuorum;

    fn state(shards: u32, quorum_age_ms: u64, has_quorum: bool) -> QuorumState {
        let shard = |shard| ShardQuorum { shard, quorum_age_ms, has_quorum, ..ShardQuorum::default() };
        QuorumState { node_id: 1, shards: (0..shards).map(shard).collect(), ..QuorumState::default() }
    }

    #[test]
    fn every_state_arrives_as_it_was_and_is_short_if_only_its_ages_have_changed() {
        let (mut sent, mut received) = (QuorumState::default(), QuorumState::default());
        for (state, is_short) in [
            (state(0, 0, true), false),
            (state(0, 0, true), false),
            (state(2, 5, true), false),
            (state(2, 0, true), true),
            (state(2, 900, false), false),
            (state(2, u64::MAX, false), true),
            (state(3, u64::MAX, false), false),
        ] {
            let message = state.clone().shortened(std::mem::replace(&mut sent, state.clone()));
            assert_eq!(message.node_id == 0, is_short);
            assert_eq!(message.expanded(&mut received), Some(state));
        }
        assert_eq!(
            QuorumState { quorum_ages_ms: vec![1], ..QuorumState::default() }.expanded(&mut received),
            None
        );
    }
}

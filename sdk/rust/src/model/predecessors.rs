//! The undecided messages that a commit lists in its `authenticated_data`, because later messages may reach the log before them.

use group_log::{
    EntryId, flags,
    merge::{authenticated_data_without_statement, split_authenticated_data},
};
use prost::Message;

use crate::limits::MAX_PREDECESSORS;

/// The start of an entry id. A collision gives a message a place that its sender could have listed it at.
pub(crate) type ShortId = [u8; 8];

pub(crate) fn short(id: &EntryId) -> ShortId {
    std::array::from_fn(|index| id.0[index])
}

/// The field beside those of [`Backlogs`](super::backlog::Backlogs).
#[derive(Clone, PartialEq, Message)]
struct Predecessors {
    #[prost(bytes = "vec", tag = 3)]
    ids: Vec<u8>,
}

/// The `authenticated_data` that lists the first of these messages that fit.
pub(crate) fn encode(ids: impl IntoIterator<Item = ShortId>) -> Vec<u8> {
    let ids: Vec<u8> = ids.into_iter().take(MAX_PREDECESSORS).flatten().collect();
    if ids.is_empty() {
        return Vec::new();
    }
    authenticated_data_without_statement(&Predecessors { ids }.encode_to_vec())
}

/// The list in a commit. A malformed one lists nothing.
pub(crate) fn of(message: &[u8]) -> Vec<ShortId> {
    flags::authenticated_data(message).and_then(decode).unwrap_or_default()
}

fn decode(data: &[u8]) -> Option<Vec<ShortId>> {
    let list = Predecessors::decode(split_authenticated_data(data)?.1).ok()?;
    let (ids, rest) = list.ids.as_chunks();
    (rest.is_empty() && ids.len() <= MAX_PREDECESSORS).then(|| ids.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_list_has_the_first_messages() {
        let ids = || (0..10 * MAX_PREDECESSORS as u64).map(u64::to_be_bytes);
        assert_eq!(decode(&encode(ids())), Some(ids().take(MAX_PREDECESSORS).collect()));
        assert_eq!(encode([]), b"");
    }

    #[test]
    fn a_list_over_the_limit_or_cut_off_lists_nothing() {
        for bytes in [7, 9, 8 * (MAX_PREDECESSORS + 1)] {
            let fields = Predecessors { ids: vec![7; bytes] }.encode_to_vec();
            assert_eq!(decode(&authenticated_data_without_statement(&fields)), None);
        }
        let data = encode([[7; 8]; 3]);
        assert!((0..data.len()).all(|end| decode(&data[..end]).unwrap_or_default().is_empty()));
    }
}

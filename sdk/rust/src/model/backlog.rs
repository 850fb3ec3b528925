//! The undecided messages that a removal lists, in the `authenticated_data` of its commit or proposal.
//!
//! A site reports handshakes ahead of its messages. Without this list, readers could not tell what a member wrote before a removal from
//! what it wrote afterwards.

use group_log::{EntryId, flags, merge::split_authenticated_data};
use prost::Message;

use crate::limits::{MAX_BACKLOG_MESSAGES, MAX_BACKLOGS};

/// The sender chooses both messages of a collision, so 16 bytes would be too few.
pub(crate) const ID_BYTES: usize = 20;
/// More than the longest valid list.
const MAX_BYTES: usize = 256 * 1024;

/// At most one list for each device.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Backlogs {
    #[prost(message, repeated, tag = 1)]
    all: Vec<Backlog>,
}

#[derive(Clone, PartialEq, Message)]
struct Backlog {
    #[prost(bytes = "vec", tag = 1)]
    sender: Vec<u8>,
    /// The first [`ID_BYTES`] of each entry id. Unlike a message id, an entry id covers the content.
    #[prost(bytes = "vec", tag = 2)]
    ids: Vec<u8>,
}

impl Backlogs {
    /// Lists the newest messages that fit. A post that is listed then never loses its deletion.
    pub(crate) fn new(newest_first: impl IntoIterator<Item = (Vec<u8>, EntryId)>) -> Self {
        let mut all: Vec<Backlog> = Vec::new();
        for (sender, entry) in newest_first.into_iter().take(MAX_BACKLOG_MESSAGES) {
            let id = &entry.0[..ID_BYTES];
            if let Some(backlog) = all.iter_mut().find(|backlog| backlog.sender == sender) {
                backlog.ids.extend(id);
            } else if all.len() < MAX_BACKLOGS {
                all.push(Backlog { sender, ids: id.into() });
            }
        }
        Backlogs { all }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The lists in a handshake message. Malformed ones list nothing.
    pub(crate) fn of(message: &[u8]) -> Self {
        flags::authenticated_data(message).and_then(Self::read).unwrap_or_default()
    }

    fn read(data: &[u8]) -> Option<Self> {
        let read =
            Self::decode(Some(split_authenticated_data(data)?.1).filter(|lists| lists.len() <= MAX_BYTES)?)
                .ok()?;
        let bytes: usize = read.iter().map(|(_, ids)| ids.len()).sum();
        (read.all.len() <= MAX_BACKLOGS && bytes <= MAX_BACKLOG_MESSAGES * ID_BYTES).then_some(read)
    }

    /// Each sender with its ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.all.iter().map(|backlog| (&backlog.sender[..], &backlog.ids[..]))
    }
}

#[cfg(test)]
mod tests {
    use group_log::limits::MAX_CLIENT_ID_BYTES;

    use super::*;

    fn framed(lists: &Backlogs) -> Vec<u8> {
        [b"backlog v1", &lists.encode_to_vec()[..]].concat()
    }

    fn entry(number: usize) -> EntryId {
        EntryId(std::array::from_fn(|index| number.to_le_bytes()[index % 8]))
    }

    fn sender(number: usize) -> Vec<u8> {
        format!("{number:MAX_CLIENT_ID_BYTES$}").into()
    }

    #[test]
    fn the_longest_list_is_read_and_has_the_newest_messages() {
        for senders in [1, MAX_BACKLOGS, 10 * MAX_BACKLOGS] {
            let written =
                Backlogs::new((0..10 * MAX_BACKLOG_MESSAGES).map(|n| (sender(n % senders), entry(n))));
            let read = Backlogs::read(&framed(&written)).unwrap();
            assert_eq!(read, written);
            let (first, ids) = read.iter().next().unwrap();
            let expected =
                (0..MAX_BACKLOG_MESSAGES).step_by(senders).flat_map(|n| entry(n).0[..ID_BYTES].to_vec());
            assert_eq!((first.to_vec(), ids.to_vec()), (sender(0), expected.collect()));
        }
    }

    #[test]
    fn a_list_over_the_limits_or_cut_off_lists_nothing() {
        let list = |senders, ids| Backlogs {
            all: vec![Backlog { sender: sender(0), ids: vec![7; ids * ID_BYTES] }; senders],
        };
        for over in [list(MAX_BACKLOGS + 1, 1), list(2, MAX_BACKLOG_MESSAGES / 2 + 1)] {
            assert_eq!(Backlogs::read(&framed(&over)), None);
        }
        let data = framed(&list(1, 3));
        assert!((0..data.len()).all(|end| Backlogs::read(&data[..end]).unwrap_or_default().all.is_empty()));
    }
}

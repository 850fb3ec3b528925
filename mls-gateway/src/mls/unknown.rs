//! Messages that RFC 9420 does not know: those for one member alone, and public handshakes with proposals of newer drafts or of an
//! application's own. What such a proposal means, and where it ends, only members know; who made the handshake for which epoch is read here
//! all the same.

use group_log::roster::Sender;

use super::{
    footprint::{Footprint, Reader, Unfit},
    parse::{MessageKind, PUBLIC_MESSAGE},
};

/// Version and wire format.
const HEADER_BYTES: usize = 4;
/// SelfRemove (draft-ietf-mls-extensions), which has no content.
const SELF_REMOVE: u16 = 10;

/// What is visible of such a handshake.
pub(super) struct Unknown<'b> {
    pub(super) group_id: Vec<u8>,
    pub(super) epoch: u64,
    pub(super) sender: Sender,
    pub(super) kind: MessageKind,
    /// It asks to remove the member that made it.
    pub(super) is_self_remove: bool,
    /// What follows it.
    pub(super) rest: &'b [u8],
}

/// Reads a PublicMessage. Nothing if all its proposals are known.
pub(super) fn read(message: &[u8]) -> Result<Option<Unknown<'_>>, Unfit> {
    let mut rest = Reader(message.get(HEADER_BYTES..).unwrap_or_default());
    let (group_id, epoch) = (rest.vector()?.0.to_vec(), rest.u64()?);
    let (sender, index_bytes) = match rest.u8()? {
        1 => (Sender::Member, 4),
        2 => (Sender::External, 4),
        4 => (Sender::NewMemberCommit, 0),
        _ => (Sender::NewMemberProposal, 0),
    };
    let (_sender_index, _authenticated_data) = (rest.bytes(index_bytes)?, rest.vector()?);
    let kind = match rest.u8()? {
        2 => MessageKind::Proposal,
        3 => MessageKind::Commit,
        _ => return Ok(None),
    };
    let is_self_remove = kind == MessageKind::Proposal;
    if is_self_remove {
        match rest.u16()? {
            // RFC 9420 section 17.4.
            1..=7 => return Ok(None),
            SELF_REMOVE => {}
            _ => {
                return Ok(Some(Unknown { group_id, epoch, sender, kind, is_self_remove: false, rest: &[] }));
            }
        }
    } else {
        let mut counted = Footprint::new(message.len());
        if counted.proposals(rest.vector()?)? {
            return Ok(None);
        }
        counted.path(&mut rest)?;
    }
    // The signature, a commit's confirmation tag, and a member's membership tag.
    rest.skip(1 + usize::from(kind == MessageKind::Commit) + usize::from(sender == Sender::Member))?;
    Ok(Some(Unknown { group_id, epoch, sender, kind, is_self_remove, rest: rest.0 }))
}

/// Whether an MLSMessage is a public proposal of a member to remove itself, which whoever comes in by an external commit can commit, too.
pub fn is_self_remove(message: &[u8]) -> bool {
    message.starts_with(&PUBLIC_MESSAGE)
        && read(message).is_ok_and(|seen| seen.is_some_and(|seen| seen.is_self_remove))
}

/// Reads a message for one member alone (draft-ietf-mls-targeted-messages). It is ordered and delivered like any application message.
pub(super) fn targeted(message: &[u8]) -> Result<Unknown<'_>, Unfit> {
    let mut rest = Reader(message.get(HEADER_BYTES..).unwrap_or_default());
    let (group_id, epoch, _recipient) = (rest.vector()?.0.to_vec(), rest.u64()?, rest.bytes(4)?);
    // The authenticated data, the sender's authentication data, and the ciphertext.
    rest.skip(3)?;
    Ok(Unknown {
        group_id,
        epoch,
        sender: Sender::Member,
        kind: MessageKind::Application,
        is_self_remove: false,
        rest: rest.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From leaf 3, for epoch 9 of the group `g`.
    fn framed(content: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0, 1, 0, 1, 1, b'g'];
        bytes.extend(9u64.to_be_bytes());
        bytes.extend([1, 0, 0, 0, 3, 0]);
        bytes.extend(content);
        bytes
    }

    fn assert_seen(message: &[u8], expected: MessageKind, after: &[u8]) {
        let seen = read(message).unwrap().unwrap();
        assert_eq!((&seen.group_id[..], seen.epoch, seen.sender), (&b"g"[..], 9, Sender::Member));
        assert_eq!((seen.kind, seen.rest), (expected, after));
    }

    #[test]
    fn a_handshake_with_unknown_proposals_shows_its_group_epoch_and_sender() {
        // An application's own: nobody else knows where it ends.
        assert_seen(&framed(&[2, 0xf0, 0x42, 7, 7, 7, 7]), MessageKind::Proposal, &[]);
        // SelfRemove, a signature, a membership tag, and the dmls_epoch of a DMLSMessage.
        assert_seen(&framed(&[2, 0, 10, 1, 1, 1, 2, 1, 3]), MessageKind::Proposal, &[1, 3]);
        assert!(is_self_remove(&framed(&[2, 0, 10, 1, 1, 1, 2])));
        assert!(!is_self_remove(&framed(&[2, 0xf0, 0x42, 7, 7, 7, 7])));
        // A commit with a reference and an AppDataUpdate, without a path.
        let commit = [&[3, 8, 2, 1, 5, 1, 0, 8, 0, 9, 0, 1, 1, 1, 2, 1, 3][..], &[1, 4]].concat();
        assert_seen(&framed(&commit), MessageKind::Commit, &[1, 4]);
    }

    #[test]
    fn a_targeted_message_shows_its_group_and_epoch() {
        // For leaf 2 in epoch 9 of the group `g`, with authenticated data, the sender's data and a ciphertext; a dmls_epoch follows.
        let message =
            [0, 1, 0, 6, 1, b'g', 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 2, 1, 7, 2, 7, 7, 3, 7, 7, 7, 1, 3];
        let seen = targeted(&message).unwrap();
        assert_eq!((&seen.group_id[..], seen.epoch, seen.kind), (&b"g"[..], 9, MessageKind::Application));
        assert_eq!(seen.rest, [1, 3]);
        for length in 0..message.len() - 2 {
            assert!(targeted(&message[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn handshakes_of_the_standard_and_what_is_cut_off_are_not_taken_for_unknown_ones() {
        // A commit with a reference only, and a removal of leaf 1.
        assert!(read(&framed(&[3, 3, 2, 1, 5, 0, 1, 1, 1, 2, 1, 3])).unwrap().is_none());
        assert!(read(&framed(&[2, 0, 3, 0, 0, 0, 1, 1, 1, 1, 2])).unwrap().is_none());
        let commit = framed(&[3, 8, 2, 1, 5, 1, 0, 8, 0, 9, 0, 1, 1, 1, 2, 1, 3]);
        for length in 0..commit.len() {
            assert!(read(&commit[..length]).is_err(), "{length}");
        }
    }
}

//! What can be read from a public handshake message that cannot be verified: its sender, and the leaves that it removes.

use super::{ContentType, Proposal, PublicMessage, SELF_REMOVE};
use crate::{codec::Reader, error::Malformed};

/// The version and wire format of a PublicMessage.
const PUBLIC_MESSAGE: [u8; 4] = [0, 1, 0, 1];
/// Proposal types of draft-ietf-mls-extensions.
const APP_DATA_UPDATE: u16 = 8;
const APP_EPHEMERAL: u16 = 9;

/// The outline of a PublicMessage. Nothing in it is verified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outline {
    /// The sender's leaf, if a member sent it.
    pub sender: Option<u32>,
    /// The leaves that its proposals by value remove, as far as they can be read.
    pub removes: Vec<u32>,
    /// The number of proposals that it includes by reference.
    pub references: usize,
    /// True for a commit without proposals.
    pub only_rotates_keys: bool,
}

impl Outline {
    /// Returns `None` unless the message is a PublicMessage. Reading stops at the first proposal that cannot be decoded.
    pub fn of(message: &[u8]) -> Option<Self> {
        let mut rest = Reader(message.strip_prefix(&PUBLIC_MESSAGE)?);
        let mut outline = Self::default();
        // After an error, the remaining proposals count as removing nobody.
        let _ = outline.read(&mut rest);
        Some(outline)
    }

    /// The largest number of leaves that the message can remove.
    pub fn removes_at_most(&self) -> usize {
        self.removes.len() + self.references
    }

    fn read(&mut self, rest: &mut Reader<'_>) -> Result<(), Malformed> {
        let (header, sender) = PublicMessage::read_framing(rest)?;
        self.sender = sender.leaf();
        match header.content_type {
            ContentType::Application => Ok(()),
            ContentType::Proposal => self.proposal(rest),
            ContentType::Commit => {
                let list = &mut Reader(rest.vector()?);
                self.only_rotates_keys = list.is_empty() && self.sender.is_some();
                while !list.is_empty() {
                    if list.u8()? == 1 {
                        self.proposal(list)?;
                    } else {
                        list.vector()?;
                        self.references += 1;
                    }
                }
                Ok(())
            }
        }
    }

    fn proposal(&mut self, rest: &mut Reader<'_>) -> Result<(), Malformed> {
        match Proposal::read(rest)? {
            Proposal::Remove(leaf) => self.removes.push(leaf),
            Proposal::Other(SELF_REMOVE) => self.removes.extend(self.sender),
            Proposal::Other(APP_DATA_UPDATE) => {
                let (_component, operation) = (rest.u16()?, rest.u8()?);
                rest.skip(usize::from(operation == 1))?;
            }
            Proposal::Other(APP_EPHEMERAL) => _ = (rest.u16()?, rest.vector()?),
            // OpenMLS, mls-rs and ts-mls encode a custom proposal as one vector.
            Proposal::Other(_) => rest.skip(1)?,
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROPOSAL: u8 = 2;
    const COMMIT: u8 = 3;

    /// From leaf 3.
    fn outline(content: &[u8]) -> Outline {
        let message =
            [&PUBLIC_MESSAGE[..], &[1, b'g'], &9u64.to_be_bytes(), &[1, 0, 0, 0, 3, 0], content].concat();
        Outline::of(&message).unwrap()
    }

    #[test]
    fn removals_are_found_behind_proposals_of_other_types() {
        let custom = [1, 0xf0, 0x42, 2, 7, 7];
        let app_data_update = [1, 0, 8, 0, 9, 1, 1, 7];
        let proposals = [&custom[..], &[2, 1, 5], &app_data_update, &[1, 0, 3, 0, 0, 0, 6]].concat();
        let commit = outline(&[&[COMMIT, proposals.len() as u8][..], &proposals].concat());
        assert_eq!(
            commit,
            Outline { sender: Some(3), removes: vec![6], references: 1, only_rotates_keys: false }
        );
        assert!(outline(&[COMMIT, 0]).only_rotates_keys);
        assert_eq!(outline(&[PROPOSAL, 0, 10]).removes, [3]);
    }

    #[test]
    fn what_follows_an_unreadable_proposal_removes_nobody() {
        let proposals = [&[1, 0, 3, 0, 0, 0, 2][..], &[1, 0xf0, 0x42, 60], &[1, 0, 3, 0, 0, 0, 6]].concat();
        assert_eq!(outline(&[&[COMMIT, proposals.len() as u8][..], &proposals].concat()).removes, [2]);
        assert_eq!(Outline::of(&[0, 1, 0, 2, 1, b'g']), None, "a PrivateMessage");
    }
}

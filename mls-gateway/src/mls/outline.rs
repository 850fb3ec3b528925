//! What can be read of a public handshake that cannot be verified: who made it, and whom it removes.

use group_log::key_package::LeafNode;
use tls_codec::{Deserialize, Error, VLBytes};

use super::parse::PUBLIC_MESSAGE;

const PROPOSAL: u8 = 2;
const COMMIT: u8 = 3;
const REMOVE: u16 = 3;
const SELF_REMOVE: u16 = 10;

/// The outline of a PublicMessage. Nothing in it is verified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    /// The sender's leaf, if a member sent it.
    pub sender: Option<u32>,
    /// The leaves that its own proposals remove, as far as they can be read.
    pub removes: Vec<u32>,
    /// How many proposals it includes by reference.
    pub references: usize,
}

impl Outline {
    /// Nothing if the message is private. Reading ends at the first proposal whose length is not known.
    pub(crate) fn of(message: &[u8]) -> Option<Self> {
        let mut rest = message.strip_prefix(&PUBLIC_MESSAGE)?;
        let mut outline = Self::default();
        // What was read until then stands, and what follows counts as removing nobody.
        let _ = outline.read(&mut rest);
        Some(outline)
    }

    /// The most leaves that it can remove.
    pub(crate) fn removes_at_most(&self) -> usize {
        self.removes.len() + self.references
    }

    fn read(&mut self, rest: &mut &[u8]) -> Result<(), Error> {
        let (_group_id, _epoch) = (vector(rest)?, u64::tls_deserialize(rest)?);
        match u8::tls_deserialize(rest)? {
            1 => self.sender = Some(u32::tls_deserialize(rest)?),
            2 => _ = u32::tls_deserialize(rest)?,
            _ => {}
        }
        let _authenticated_data = vector(rest)?;
        match u8::tls_deserialize(rest)? {
            PROPOSAL => self.proposal(rest),
            COMMIT => {
                let proposals = vector(rest)?;
                let rest = &mut proposals.as_slice();
                while !rest.is_empty() {
                    if u8::tls_deserialize(rest)? == 1 {
                        self.proposal(rest)?;
                    } else {
                        vector(rest)?;
                        self.references += 1;
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// RFC 9420 section 12.1, and draft-ietf-mls-extensions from type 8 on.
    fn proposal(&mut self, rest: &mut &[u8]) -> Result<(), Error> {
        match u16::tls_deserialize(rest)? {
            // Add
            1 => {
                let (_version_and_suite, _init_key) = (u32::tls_deserialize(rest)?, vector(rest)?);
                LeafNode::read(rest)?;
                let (_extensions, _signature) = (vector(rest)?, vector(rest)?);
            }
            // Update
            2 => _ = LeafNode::read(rest)?,
            REMOVE => self.removes.push(u32::tls_deserialize(rest)?),
            // PreSharedKey
            4 => {
                if u8::tls_deserialize(rest)? == 2 {
                    let _resumed = (u8::tls_deserialize(rest)?, vector(rest)?, u64::tls_deserialize(rest)?);
                } else {
                    let _psk_id = vector(rest)?;
                }
                let _nonce = vector(rest)?;
            }
            // ReInit
            5 => _ = (vector(rest)?, u32::tls_deserialize(rest)?, vector(rest)?),
            // AppDataUpdate
            8 => {
                let _component = u16::tls_deserialize(rest)?;
                if u8::tls_deserialize(rest)? == 1 {
                    let _update = vector(rest)?;
                }
            }
            // AppEphemeral
            9 => _ = (u16::tls_deserialize(rest)?, vector(rest)?),
            SELF_REMOVE => self.removes.extend(self.sender),
            // ExternalInit and GroupContextExtensions are one vector, and so are an application's own in OpenMLS, mls-rs and ts-mls.
            _ => _ = vector(rest)?,
        }
        Ok(())
    }
}

fn vector(rest: &mut &[u8]) -> Result<VLBytes, Error> {
    VLBytes::tls_deserialize(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From leaf 3.
    fn outline(content: &[u8]) -> Outline {
        let message =
            [&PUBLIC_MESSAGE[..], &[1, b'g'], &9u64.to_be_bytes(), &[1, 0, 0, 0, 3, 0], content].concat();
        Outline::of(&message).unwrap()
    }

    #[test]
    fn removals_are_found_behind_proposals_that_the_standard_does_not_have() {
        let own = [1, 0xf0, 0x42, 2, 7, 7];
        let app_data_update = [1, 0, 8, 0, 9, 1, 1, 7];
        let proposals = [&own[..], &[2, 1, 5], &app_data_update, &[1, 0, 3, 0, 0, 0, 6]].concat();
        let commit = outline(&[&[COMMIT, proposals.len() as u8][..], &proposals].concat());
        assert_eq!(commit, Outline { sender: Some(3), removes: vec![6], references: 1 });
        assert_eq!(outline(&[PROPOSAL, 0, 10]).removes, [3]);
    }

    #[test]
    fn what_follows_an_unreadable_proposal_removes_nobody() {
        let proposals = [&[1, 0, 3, 0, 0, 0, 2][..], &[1, 0xf0, 0x42, 60], &[1, 0, 3, 0, 0, 0, 6]].concat();
        assert_eq!(outline(&[&[COMMIT, proposals.len() as u8][..], &proposals].concat()).removes, [2]);
        assert_eq!(Outline::of(&[0, 1, 0, 2, 1, b'g']), None, "a PrivateMessage");
    }
}

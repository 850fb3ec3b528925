//! GroupInfos (RFC 9420 section 12.4.3): those that clients submit, and those whose ratchet tree the gateway restores.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    ClientId, GroupId,
    group_info::{split, with_tree},
    limits::MAX_COMMIT_BYTES,
};
use public_group::{
    Epoch, Malformed,
    wire::{GroupInfo, Message, TreeNode, extension_type::RATCHET_TREE, tree_nodes},
};

use super::{
    credential::client_of,
    parse::{
        ParseError, Problem, WireFormat, check_group_id, decode_first, ends, invalid, malformed, undecodable,
    },
};

pub(super) const WHAT: &str = "group_info";

/// A parsed GroupInfo and its ratchet tree.
#[derive(Clone, Copy)]
pub(super) struct Parsed<'a> {
    pub(super) info: GroupInfo<'a>,
    /// The tree in its extension or after it. Empty if the extension was emptied for a lean commit.
    pub(super) tree: Option<&'a [u8]>,
}

impl<'a> Parsed<'a> {
    pub(super) fn read(bytes: &'a [u8], limit: usize) -> Result<Self, ParseError> {
        let (Message::GroupInfo(info), rest) = decode_first(WHAT, bytes, limit, WireFormat::GROUP_INFO)?
        else {
            return Err(undecodable(WHAT, "it is not a GroupInfo"));
        };
        let apart = split(bytes).1;
        if apart.map(<[u8]>::len) != Some(rest.len()) {
            ends(WHAT, bytes, rest)?;
        }
        Ok(Self { info, tree: info.extensions.get(RATCHET_TREE).or(apart) })
    }

    /// Lean commits can grow a tree beyond the limits of a request. If those applied to stored GroupInfos, a member could make every
    /// gateway lose the group's state.
    pub(super) fn stored(bytes: &'a [u8]) -> Result<Self, ParseError> {
        Self::read(bytes, usize::MAX)
    }

    /// The tree, unless it is absent or omitted.
    pub(super) fn whole_tree(&self) -> Option<&'a [u8]> {
        self.tree.filter(|tree| !tree.is_empty())
    }
}

/// A GroupInfo that has been parsed, for any cipher suite. Nothing in it is verified.
#[derive(Debug, Clone)]
pub struct GroupInfoIn {
    /// The group that it describes.
    pub group_id: GroupId,
    /// The epoch that it describes.
    pub epoch: u64,
    /// The clients in its ratchet tree, if it has one.
    pub members: Option<BTreeSet<ClientId>>,
    /// Its bytes, if its ratchet tree is omitted ([`group_log::group_info`]).
    pub without_tree: Option<Bytes>,
    /// The MLSMessage, and the ratchet tree if that follows it.
    pub bytes: Bytes,
}

impl GroupInfoIn {
    pub(super) fn parsed(&self) -> Parsed<'_> {
        Parsed::stored(&self.bytes).expect("the GroupInfo was parsed before")
    }

    pub(crate) fn cipher_suite(&self) -> u16 {
        self.parsed().info.context.cipher_suite
    }

    /// Rejects a GroupInfo whose ratchet tree is omitted, where the tree cannot be restored.
    pub(crate) fn require_whole(&self) -> Result<(), ParseError> {
        let problem = Problem::Unexpected(
            "its ratchet tree is omitted, which is allowed only with a commit that the gateway can verify: submit the whole GroupInfo",
        );
        self.without_tree.as_ref().map_or(Ok(()), |_| Err(ParseError::new(WHAT, problem)))
    }

    fn new(bytes: &Bytes, parsed: &Parsed<'_>, is_bounded: bool) -> Result<Self, ParseError> {
        let members = parsed.whole_tree().map(|tree| members(tree, is_bounded)).transpose();
        Ok(Self {
            group_id: check_group_id(WHAT, parsed.info.context.group_id)?,
            epoch: parsed.info.context.epoch,
            members: members.map_err(|error| malformed(WHAT, error))?,
            without_tree: parsed.tree.filter(|tree| tree.is_empty()).map(|_| bytes.clone()),
            bytes: bytes.clone(),
        })
    }
}

/// Parses a GroupInfo from a request.
pub fn group_info(bytes: &Bytes) -> Result<GroupInfoIn, ParseError> {
    GroupInfoIn::new(bytes, &Parsed::read(bytes, MAX_COMMIT_BYTES)?, true)
}

/// Parses a GroupInfo from a log.
pub(crate) fn stored_group_info(bytes: &Bytes) -> Result<GroupInfoIn, ParseError> {
    GroupInfoIn::new(bytes, &Parsed::stored(bytes)?, false)
}

/// The clients in a ratchet tree. A leaf whose credential names no client is skipped.
fn members(tree: &[u8], is_bounded: bool) -> Result<BTreeSet<ClientId>, Malformed> {
    let mut members = BTreeSet::new();
    for node in tree_nodes(tree, is_bounded)? {
        if let TreeNode::Leaf(leaf) = node? {
            members.extend(client_of(leaf.credential).and_then(|client| ClientId::new(client).ok()));
        }
    }
    Ok(members)
}

/// Puts `tree` into a GroupInfo whose tree was omitted, and verifies the signature, which covers the tree.
pub(crate) fn signed_with_tree(without_tree: &[u8], tree: &[u8]) -> Result<Bytes, ParseError> {
    let whole = with_tree(without_tree, tree).ok_or_else(|| invalid(WHAT, "it has no place for a tree"))?;
    let info = Parsed::stored(&whole)?.info;
    let mut nodes = tree_nodes(tree, false).map_err(|error| malformed(WHAT, error))?;
    let Some(Ok(TreeNode::Leaf(signer))) = nodes.nth(2 * info.signer as usize) else {
        return Err(invalid(WHAT, "its signer is not in the tree"));
    };
    info.verify_signature(&signer).map_err(|error| invalid(WHAT, error))?;
    Ok(whole.into())
}

/// The GroupInfo of a lean commit, as it was submitted and as it was signed.
#[derive(Clone, Debug)]
pub struct GroupInfos {
    pub without_tree: Bytes,
    whole: Whole,
}

#[derive(Clone, Debug)]
enum Whole {
    Verified(Bytes),
    /// The epoch that it describes. Encoding the tree and verifying the signature would take time in proportion to the group.
    Deferred(Epoch),
}

impl GroupInfos {
    pub(crate) fn verified(without_tree: Bytes, whole: Bytes) -> Self {
        Self { without_tree, whole: Whole::Verified(whole) }
    }

    pub(super) fn deferred(without_tree: Bytes, epoch: Epoch) -> Self {
        Self { without_tree, whole: Whole::Deferred(epoch) }
    }

    /// The GroupInfo with its tree.
    ///
    /// # Errors
    /// Fails if the check of its signature was deferred, and the signature is invalid.
    pub fn whole(&self) -> Result<Bytes, ParseError> {
        match &self.whole {
            Whole::Verified(whole) => Ok(whole.clone()),
            Whole::Deferred(epoch) => signed_with_tree(&self.without_tree, &epoch.tree().encode()),
        }
    }

    /// The length of [`GroupInfos::whole`], or slightly more.
    pub fn whole_len(&self) -> usize {
        // The headers of the extension and of the list of extensions can each grow by three bytes.
        const HEADER_GROWTH: usize = 6;
        match &self.whole {
            Whole::Verified(whole) => whole.len(),
            Whole::Deferred(epoch) => self.without_tree.len() + epoch.tree().encoded_len() + HEADER_GROWTH,
        }
    }
}

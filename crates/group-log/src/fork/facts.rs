//! Information about a commit that the rules need but cannot read from its bytes. The caller supplies it.
//!
//! With public handshakes (RFC 9420 section 6.2), a gateway derives these facts by tracking the group's tree.
//! With private handshakes, only the authenticated submitter is known. The facts are then empty, no removal
//! is ever owed, and clients enforce removals themselves.

use std::fmt;

use crate::{
    content::{Content, EntryKind},
    hash::Parts,
    ids::StateId,
    limits::{LEAF_BYTES, Limits, MAX_COMMIT_BYTES, MAX_COMMIT_LEAVES},
    refusal::Refusal,
    validate::size as commit_size,
};

/// Identifies one membership: a leaf from the commit that added it to the commit that removes it. A member
/// that is removed and added again gets a new id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeafId(pub [u8; 32]);

impl LeafId {
    /// Never a member. It replaces the author in the facts of an [overruled](super::Applied::overruled) commit.
    pub const NOBODY: LeafId = LeafId([0; 32]);

    /// The leaf at `index` that appeared in the state `added_in`: H("concordat leaf v1", state, index).
    pub fn new(added_in: &StateId, index: u32) -> LeafId {
        LeafId(Parts::new("concordat leaf v1").fixed(&added_in.0).int(index.into()).finish())
    }
}

impl fmt::Debug for LeafId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LeafId(")?;
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str("..)")
    }
}

/// Identifies one gateway installation and its disk. A wiped or restored disk counts as a different gateway.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GatewayId(pub [u8; 16]);

impl fmt::Debug for GatewayId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GatewayId(")?;
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str("..)")
    }
}

/// The membership changes of a commit. For a create, `adds` lists the initial members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitFacts {
    /// The committer's leaf. `None` for an external commit, or if unknown.
    pub author: Option<LeafId>,
    /// Leaves that the commit removes, by inline or referenced proposals.
    pub removes: Vec<LeafId>,
    /// Leaves that the commit adds, including an external joiner's.
    pub adds: Vec<LeafId>,
}

impl CommitFacts {
    /// Returns `true` if nothing is known or nothing changes.
    pub fn is_empty(&self) -> bool {
        *self == CommitFacts::default()
    }

    /// Returns the size of the facts as counted against [`MAX_COMMIT_BYTES`], in bytes.
    pub fn size(&self) -> usize {
        let leaves = usize::from(self.author.is_some()) + self.removes.len() + self.adds.len();
        leaves * LEAF_BYTES
    }

    /// Checks the size limits. The facts and the commit are counted together because they are sent in one
    /// message.
    pub fn validate(&self, content: &Content) -> Result<(), Refusal> {
        for (field, leaves) in [("facts.removes", &self.removes), ("facts.adds", &self.adds)] {
            if leaves.len() > MAX_COMMIT_LEAVES {
                let (limit, got) = (MAX_COMMIT_LEAVES as u64, leaves.len() as u64);
                return Err(Refusal::TooLarge { field, limit, got });
            }
        }
        let size = self.size() + content_size(content);
        if !self.is_empty() && size > MAX_COMMIT_BYTES {
            let field = "the commit and its facts together";
            return Err(Refusal::TooLarge { field, limit: MAX_COMMIT_BYTES as u64, got: size as u64 });
        }
        Ok(())
    }
}

/// Bytes of a content that grow with what its author put into it.
pub(super) fn content_size(content: &Content) -> usize {
    match content {
        Content::Create(create) => create.group_info.len(),
        Content::Commit(commit) => commit_size(commit),
        Content::Proposal { message } | Content::Application { message } => message.len(),
        Content::PolicyChange { .. } | Content::Close => 0,
    }
}

/// Checks what travels on a branch: a message or a commit within its limits.
pub(super) fn validate_branch_content(content: &Content, facts: &CommitFacts) -> Result<(), Refusal> {
    match content.kind() {
        EntryKind::Commit | EntryKind::Proposal | EntryKind::Application => {
            facts.validate(content)?;
            crate::validate::validate_content(content, &Limits::REPLICATED)
        }
        kind => Err(crate::validate::malformed(
            kind,
            "content",
            "a commit, a proposal or an application message",
            "something else",
        )),
    }
}

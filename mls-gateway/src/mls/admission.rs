//! The checks that apply only to what a client submits.
//!
//! Older gateways accept a handshake that fails them, and members may follow it. What is already in a log, on a branch or in a stream is
//! therefore never checked here: the gateway would lose track of a group whose members continue.

use group_log::roles;
use public_group::{
    Epoch, Invalid,
    wire::{LeafNode, Message, Proposal, PublicMessage, TreeNode, tree_nodes},
};

use super::{
    CommitInvalid, GroupInfoIn, MessageKind, ParseError, PublicState, group_info::WHAT, parse::invalid,
    public_state::public,
};

impl PublicState {
    /// Checks what can be read of a handshake that was made in this state, even if it cannot be verified. In that case the next
    /// state is taken from its GroupInfo, which is `unverified`.
    pub(crate) fn admit(
        &self,
        kind: MessageKind,
        message: &[u8],
        unverified: Option<&GroupInfoIn>,
    ) -> Result<(), CommitInvalid> {
        let Ok(message) = public(message) else { return Ok(()) };
        self.group.check_submission(&message).map_err(|error| CommitInvalid::new(kind, error))?;
        let suite = self.current().context().cipher_suite;
        let claimed_leaves = unverified.into_iter().flat_map(GroupInfoIn::leaves);
        if self
            .new_leaves(&message)
            .chain(claimed_leaves)
            .any(|leaf| !leaf.capabilities.cipher_suites.contains(suite))
            && self.has_client_library()
        {
            return Err(CommitInvalid::new(kind, Invalid::SuiteNotListed));
        }
        let claimed = || unverified?.leaves().find_map(|leaf| leaf.extensions.grease());
        match self.grease_in(&message).or_else(claimed).filter(|_| self.has_member_that_rejects_grease()) {
            Some(grease) => Err(CommitInvalid::new(
                kind,
                format_args!(
                    "a leaf or KeyPackage has the GREASE extension {grease:#06x}, which the members on OpenMLS reject; turn off \
                     GREASE extensions in its client"
                ),
            )),
            None => Ok(()),
        }
    }

    fn new_leaves<'a>(&'a self, message: &'a PublicMessage<'a>) -> impl Iterator<Item = LeafNode<'a>> {
        let proposed = self.group.readable_proposals(message).filter_map(|proposal| match proposal {
            Proposal::Add(package) => Some(package.leaf_node),
            Proposal::Update(leaf) => Some(leaf),
            _ => None,
        });
        proposed.chain(message.path().map(|path| path.leaf_node))
    }

    /// The type of a GREASE extension in a leaf or a KeyPackage of the message.
    fn grease_in(&self, message: &PublicMessage<'_>) -> Option<u16> {
        let proposed = self.group.readable_proposals(message).find_map(|proposal| match proposal {
            Proposal::Add(package) => package.grease(),
            Proposal::Update(leaf) => leaf.extensions.grease(),
            _ => None,
        });
        proposed.or(message.path().and_then(|path| path.leaf_node.extensions.grease()))
    }

    /// OpenMLS 0.9.2 can neither process a commit that brings a GREASE extension, nor resync from a tree that has one. Groups of other
    /// libraries must keep working, so this looks for the capability that every leaf of the client libraries lists.
    fn has_member_that_rejects_grease(&self) -> bool {
        let leaves = || self.current().tree().leaves().map(|(_, leaf)| leaf);
        leaves().any(|leaf| leaf.capabilities.extensions.contains(roles::EXTENSION))
            && leaves().all(|leaf| leaf.extensions.grease().is_none())
    }

    fn has_client_library(&self) -> bool {
        self.current().tree().leaves().any(|(_, leaf)| leaf.capabilities.is_of_client_library())
    }

    /// [`PublicState::build`] for the first state of a new group.
    pub(crate) fn admit_first(info: &GroupInfoIn) -> Result<Option<Self>, ParseError> {
        info.admit()?;
        let Some(state) = Self::build(info)? else { return Ok(None) };
        state.current().check_keys().map_err(|error| invalid(WHAT, error))?;
        Ok(Some(state))
    }
}

impl GroupInfoIn {
    /// Checks the key to which external commits encrypt.
    pub(crate) fn admit(&self) -> Result<(), ParseError> {
        self.parsed().info.check_external_pub().map_err(|error| invalid(WHAT, error))
    }

    /// Checks the signature and the tree hash of a GroupInfo whose commit cannot be verified. The leaves are not verified: that would cost
    /// a signature for each member, and an honest committer may have inherited a leaf that fails.
    pub(crate) fn admit_unverified(&self) -> Result<(), ParseError> {
        let parsed = self.parsed();
        let Some(tree) = parsed.whole_tree().filter(|_| self.has_client_library()) else { return Ok(()) };
        match Epoch::load(&parsed.info, tree)
            .and_then(|epoch| epoch.verify_group_info_signature(&parsed.info))
        {
            Err(error @ (Invalid::TreeHash | Invalid::UnknownSender | Invalid::GroupInfoSignature)) => {
                Err(invalid(WHAT, error))
            }
            _ => Ok(()),
        }
    }

    fn has_client_library(&self) -> bool {
        self.leaves().any(|leaf| leaf.capabilities.is_of_client_library())
    }

    fn leaves(&self) -> impl Iterator<Item = LeafNode<'_>> {
        let nodes = self.parsed().whole_tree().and_then(|tree| tree_nodes(tree, false).ok());
        nodes
            .into_iter()
            .flatten()
            .filter_map(|node| if let Ok(TreeNode::Leaf(leaf)) = node { Some(leaf) } else { None })
    }
}

/// Rejects a commit that shows that its author does not implement DeMLS. Groups without the client libraries may use any key schedule.
pub(crate) fn admit_demls_commit<E: From<CommitInvalid> + From<ParseError>>(
    parent: Option<&PublicState>,
    message: &[u8],
    info: Option<&GroupInfoIn>,
) -> Result<(), E> {
    let lacks_path =
        public(message).is_ok_and(|commit| commit.is_standard_handshake() && commit.path().is_none());
    let lacks_epoch = info.is_some_and(|info| !info.has_dmls_epoch());
    let has_client_library = || {
        parent.is_some_and(PublicState::has_client_library)
            || info.is_some_and(GroupInfoIn::has_client_library)
    };
    if !(lacks_path || lacks_epoch) || !has_client_library() {
        return Ok(());
    }
    if lacks_path {
        let detail = "DeMLS requires an UpdatePath in every commit, even in one that only adds members";
        return Err(CommitInvalid::new(MessageKind::Commit, detail).into());
    }
    let detail = "it has no `dmls_epoch` extension (0xf0de). The members of this group use the DeMLS key schedule, and cannot process \
                  the commits of an unmodified MLS library: use a DeMLS library, or a group of kind `mls`";
    Err(invalid(WHAT, detail).into())
}

/// Checks the keys of a KeyPackage in a DiMLS stream.
///
/// Commits pass. Only its owner encrypts to the keys of a Send Group, and it has merged the commit by now, so a rejection would only block
/// its stream.
pub(crate) fn admit_dimls_item(message: &[u8]) -> Result<(), ParseError> {
    let Ok((Message::KeyPackage(package), _)) = Message::read(message) else { return Ok(()) };
    package.check_keys().map_err(|error| invalid("item.message", error))
}

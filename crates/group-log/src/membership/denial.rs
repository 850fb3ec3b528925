//! The rules that an event can break.

use super::Due;
use crate::roles;

/// Why an event is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denial {
    /// The author has no leaf and no way to join.
    #[error("this client is not a member of the group: a member has to add it")]
    Stranger,
    /// A removed member has seen the GroupInfo.
    #[error(
        "the last commit removed a member who has seen this GroupInfo too, so it cannot be used to join: \
         ask a member to add this client, or for the GroupInfo after the next commit"
    )]
    GroupInfoWasSeen,
    /// The group does not accept join requests.
    #[error(
        "this group does not accept join requests: ask a member to add this client, or to allow them \
         (SetJoinRequests)"
    )]
    NoJoinRequests,
    /// The signer is not the submitter.
    #[error(
        "only its author may submit a handshake: the identity in the sender's leaf must be the client's id"
    )]
    NotOwn,
    /// The author of an uploaded handshake cannot be proven.
    #[error(
        "the author of an uploaded handshake must be proven by its signature: upload only handshakes that the gateway can verify"
    )]
    UnprovenAuthor,
    /// The creator has no leaf.
    #[error(
        "the creator of a group must be a member, but the caller is not in the tree: authenticate with the \
         certificate or token of a member"
    )]
    CreatorOutside,
    /// A private handshake in a verified group.
    #[error("this group's handshakes are public: send commits and proposals as PublicMessages")]
    Private,
    /// The ratchet tree has changes that the handshake does not explain.
    #[error(
        "this commit cannot be verified, so it must come with a GroupInfo whose ratchet tree lacks only the leaves that its Remove and \
         SelfRemove proposals name: include the tree, and put removals before proposals of other types"
    )]
    Unexplained,
    /// The commit has no ratchet tree, so members could not resync and gateways could lose the state.
    #[error(
        "a commit in a DeMLS group or a group with roles needs a GroupInfo that has the ratchet tree: \
         include one"
    )]
    NoTree,
    /// The GroupInfo lacks an extension that members need to resync.
    #[error(
        "in a group with roles every GroupInfo needs a valid `external_pub` extension, and in a DeMLS group `dmls_epoch`, so that members can resync: include one"
    )]
    NoExternalPub,
    /// The roles extension is not a required capability, so members that use OpenMLS could not process the
    /// commit.
    #[error("the roles extension (0xf0c3) must be a required capability: list it in `required_capabilities`")]
    RolesNotRequired,
    /// A device would have too many leaves.
    #[error("a client has one leaf at most: remove its old leaf in the commit that adds a new one")]
    SecondLeaf,
    /// The Welcome's recipients differ from the added clients.
    #[error(
        "the recipients of a Welcome must be the clients that the commit adds: name each recipient as the \
         credential of its KeyPackage does"
    )]
    Recipient,
    /// The added client has not published the leaf's signature key. A blocked person gets the same error, so
    /// that they cannot detect the block.
    #[error(
        "the commit adds a leaf for a client that has not shown its signature key in a KeyPackage: claim a \
         KeyPackage of that client and add it instead"
    )]
    KeyNotShown,
    /// The signer's leaf is due for removal.
    #[error("{}", describe(*.0))]
    Due(Due),
    /// An Add would undo a removal in the same commit.
    #[error(
        "this commit includes an Add proposal by or for a person whom it removes: commit again without that proposal"
    )]
    AddsRemoved,
    /// A new account would inherit from a deleted one.
    #[error(
        "a deleted account with this name still has leaves in the group: a member has to remove them \
         (ListGoneMembers), and then add the new account"
    )]
    FormerAccount,
    /// The roles forbid the event.
    #[error(transparent)]
    Roles(#[from] roles::Denied),
}

fn describe(due: Due) -> &'static str {
    match due {
        Due::Retired | Due::Superseded => {
            "the handshake is signed by a leaf whose device was revoked or has a newer leaf: omit its proposals, or rejoin with an external commit"
        }
        Due::Left => {
            "the handshake is signed by a leaf that has left the group: a member has to add its client again"
        }
        Due::Erased | Due::Removed | Due::Unproven | Due::Owed => {
            "the handshake is signed by a leaf that is being removed from the group: a member has to add its client again"
        }
    }
}

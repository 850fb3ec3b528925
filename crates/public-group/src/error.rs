//! Why an input was rejected.

/// The input cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input ends in the middle of a structure.
    #[error("it ends too early")]
    Truncated,
    /// A field has a value that the structure does not allow.
    #[error("{0}")]
    Field(&'static str),
    /// A list is longer than any legitimate message of this size needs.
    #[error("more than {limit} {parts}")]
    TooMany {
        /// What was counted.
        parts: &'static str,
        /// The highest count allowed.
        limit: usize,
    },
}

/// The input violates a rule of RFC 9420. Each message names the rule and its section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages describe the variants")]
pub enum Invalid {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("cipher suite {0} is not supported")]
    UnsupportedSuite(u16),
    #[error("the protocol version is not MLS 1.0 (RFC 9420 section 6)")]
    Version,

    #[error("the message is for another group (RFC 9420 section 6)")]
    GroupId,
    #[error("the message is for another epoch (RFC 9420 section 12.4.2)")]
    Epoch,
    #[error("the sender is not in the group (RFC 9420 section 6.1)")]
    UnknownSender,
    #[error("this type of sender cannot send this content (RFC 9420 sections 6 and 12.1.8)")]
    SenderType,
    #[error("invalid signature on the message (RFC 9420 section 6.1)")]
    MessageSignature,
    #[error("a confirmation or membership tag has the wrong length (RFC 9420 sections 6.1 and 6.2)")]
    TagLength,
    #[error("the content is not a proposal or commit of a type that RFC 9420 defines")]
    UnsupportedContent,

    #[error("invalid signature on a leaf node (RFC 9420 section 7.3)")]
    LeafSignature,
    #[error("a leaf node has the wrong leaf_node_source (RFC 9420 section 7.3)")]
    LeafSource,
    #[error(
        "a leaf node does not list the group's version and cipher suite in its capabilities (RFC 9420 section 7.2)"
    )]
    SuiteNotListed,
    #[error(
        "extension {0} is used but not listed in the leaf node's capabilities (RFC 9420 sections 7.3 and 10)"
    )]
    ExtensionNotListed(u16),
    #[error(
        "a leaf node lacks a capability that the group's extensions require (RFC 9420 sections 7.3 and 13.4)"
    )]
    RequiredCapability,
    #[error("a credential type in the group is not supported by every member (RFC 9420 section 7.3)")]
    CredentialType,
    #[error("a leaf node is replaced by one of another client (RFC 9420 sections 5.3.1 and 12.2)")]
    OtherClient,
    #[error("a signature key appears twice in the group (RFC 9420 section 7.3)")]
    DuplicateSignatureKey,
    #[error(
        "an encryption or init key is not new, or appears twice (RFC 9420 sections 7.3, 10.1 and 12.4.2)"
    )]
    DuplicateEncryptionKey,
    #[error("extension {0} is not allowed in this place (RFC 9420 section 17.3)")]
    MisplacedExtension(u16),
    #[error("the content of extension {0} cannot be decoded (RFC 9420 section 17.3)")]
    ExtensionContent(u16),

    #[error("invalid signature on a KeyPackage (RFC 9420 section 10.1)")]
    KeyPackageSignature,
    #[error("a KeyPackage has another cipher suite than the group (RFC 9420 section 10.1)")]
    KeyPackageSuite,
    #[error("the init key of a KeyPackage is not a valid public key (RFC 9420 section 10)")]
    InitKey,
    #[error("the encryption key of a leaf node is not a valid public key (RFC 9420 sections 7.2 and 10)")]
    LeafKey,
    #[error("the encryption key of a parent node is not a valid public key (RFC 9420 sections 7.1 and 7.6)")]
    ParentKey,
    #[error("the kem_output of an ExternalInit proposal is not a valid public key (RFC 9420 section 8.3)")]
    KemOutput,
    #[error("the external_pub extension has no valid public key (RFC 9420 section 12.4.3.2)")]
    ExternalPub,
    #[error("the signature key of an external sender is not a valid public key (RFC 9420 section 12.1.8.1)")]
    ExternalSenderKey,

    #[error("the commit refers to a proposal that is not in this epoch (RFC 9420 section 12.4.2)")]
    UnknownProposal,
    #[error("the commit refers to a proposal twice (RFC 9420 section 12.2)")]
    DuplicateReference,
    #[error("a proposal removes or updates a blank leaf (RFC 9420 section 12.1.3)")]
    BlankLeaf,
    #[error("the commit updates or removes its own sender by a proposal (RFC 9420 section 12.2)")]
    ChangesCommitter,
    #[error("several proposals update or remove the same leaf (RFC 9420 section 12.2)")]
    LeafChangedTwice,
    #[error("a PreSharedKey proposal has the wrong usage or nonce length (RFC 9420 section 12.1.4)")]
    PreSharedKey,
    #[error("several proposals have the same PreSharedKeyID (RFC 9420 section 12.2)")]
    DuplicatePreSharedKey,
    #[error("the commit has several GroupContextExtensions proposals (RFC 9420 section 12.2)")]
    ExtensionsChangedTwice,
    #[error("a ReInit proposal is combined with other proposals (RFC 9420 section 12.2)")]
    ReInitNotAlone,
    #[error("a ReInit proposal lowers the protocol version (RFC 9420 section 12.1.5)")]
    ReInitVersion,
    #[error("a member proposes or commits an ExternalInit (RFC 9420 sections 12.1.6 and 12.2)")]
    ExternalInitByMember,
    #[error(
        "an external commit must have one ExternalInit, at most one Remove, and otherwise only PreSharedKey proposals, all by value \
         (RFC 9420 sections 12.2 and 12.4.3.2)"
    )]
    ExternalProposals,

    #[error("the commit needs an UpdatePath and has none (RFC 9420 section 12.4)")]
    MissingPath,
    #[error("the UpdatePath does not match the length of the filtered direct path (RFC 9420 section 7.6)")]
    PathLength,
    #[error(
        "the UpdatePath does not have one ciphertext for each node of a copath resolution (RFC 9420 section 7.6)"
    )]
    CiphertextCount,
    #[error("a parent hash is invalid (RFC 9420 section 7.9.2)")]
    ParentHash,
    #[error("the group has reached the largest supported size or epoch")]
    Full,

    #[error(
        "the unmerged leaves of a parent node are inconsistent with the tree (RFC 9420 sections 7.1 and 12.4.3.1)"
    )]
    UnmergedLeaves,
    #[error("the ratchet tree does not match the tree hash of the GroupContext (RFC 9420 section 12.4.3.1)")]
    TreeHash,
    #[error("invalid signature on the GroupInfo (RFC 9420 section 12.4.3.1)")]
    GroupInfoSignature,
    #[error("the GroupInfo does not describe the state after the commit (RFC 9420 section 12.4.3)")]
    GroupInfoMismatch,
}

/// Returns `error` unless `condition` holds.
pub(crate) fn ensure<E>(condition: bool, error: E) -> Result<(), E> {
    if condition { Ok(()) } else { Err(error) }
}

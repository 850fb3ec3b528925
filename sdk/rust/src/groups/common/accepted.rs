//! Compares the state that a Welcome leads to with the state that the log accepted. Pure.
//!
//! A Welcome is encrypted for its recipients, so no server can check it. Its sender can put any tree into it, with any names in the leaves.

use bytes::Bytes;
use group_log::{
    ClientId, Content, group_info,
    merge::{SignedStatement, Statement},
};
use openmls::prelude::{
    MlsGroup, MlsMessageBodyIn, MlsMessageIn, RatchetTreeIn,
    tls_codec::{Deserialize, Serialize, VLByteSlice},
};

use crate::{error::Error, model::MemberId, store::Provenance};

/// The wire format `mls_public_message` of MLS 1.0 (RFC 9420 section 6).
const PUBLIC_MESSAGE: [u8; 4] = [0, 1, 0, 1];

/// The commit or the create that a Welcome was submitted with, as the log or a branch has it.
#[derive(Clone)]
pub(crate) struct AcceptedEntry {
    /// The submitter, as the gateway authenticated it.
    pub(crate) author: MemberId,
    /// When the log accepted it. Unknown on a branch.
    pub(crate) accepted_ms: Option<u64>,
    /// `None` for a create.
    commit: Option<Bytes>,
    /// The GroupInfo of the resulting state. Empty if none is known.
    pub(crate) group_info: Bytes,
    /// The entry is a lean commit, so its GroupInfo has to be requested separately.
    pub(crate) is_lean: bool,
    /// The ratchet tree of the resulting state, if it was requested.
    pub(crate) tree: Option<RatchetTreeIn>,
}

impl AcceptedEntry {
    /// Returns `None` for content that no Welcome can come with.
    pub(crate) fn new(author: &ClientId, content: Content) -> Option<Self> {
        let (commit, group_info, is_lean) = match content {
            Content::Create(create) => (None, create.group_info, false),
            Content::Commit(commit) => (Some(commit.message), commit.group_info, commit.welcome.is_empty()),
            _ => return None,
        };
        Some(Self { author: author.into(), accepted_ms: None, commit, group_info, is_lean, tree: None })
    }

    /// What the commit says that it decides. Only the gateway has checked that.
    pub(crate) fn statement(&self) -> Statement {
        self.commit
            .as_deref()
            .and_then(SignedStatement::of)
            .map(|signed| signed.statement)
            .unwrap_or_default()
    }

    fn public_commit(&self) -> Option<&[u8]> {
        self.commit.as_deref().filter(|commit| commit.starts_with(&PUBLIC_MESSAGE))
    }

    /// Fails unless `joined` agrees with everything that the entry shows of its state.
    ///
    /// The GroupContext covers the tree and the extensions, and the confirmation tag covers the epoch's secrets. No gateway can check the
    /// tag of a commit, but every member does, so a commit with the tag of another state is one that no member can process.
    pub(crate) fn check(&self, joined: &MlsGroup) -> Result<(), Error> {
        let is_same = if self.group_info.is_empty() {
            let has_tag = |commit| has_confirmation_tag(commit, joined);
            self.public_commit().is_none_or(has_tag)
                && self.tree.as_ref().is_none_or(|tree| *tree == joined.export_ratchet_tree().into())
        } else {
            group_info::state(&self.group_info).is_some_and(|(context, tag)| {
                encodes_to(joined.public_group().group_context(), context)
                    && VLByteSlice(tag)
                        .tls_serialize_detached()
                        .is_ok_and(|tag| encodes_to(joined.confirmation_tag(), &tag))
            })
        };
        let reason = "it does not lead to the state that the group's log has accepted";
        if is_same { Ok(()) } else { Err(Error::unproven_welcome(reason)) }
    }

    /// Whether the entry came with a state whose leaves the gateway could see and verify.
    pub(crate) fn shows_leaves(&self) -> bool {
        (self.commit.is_none() || self.public_commit().is_some())
            && (self.is_lean || !self.group_info.is_empty())
    }

    /// The provenance of the group that the entry leads to. `reported` is the gateway's answer, and `epoch` the resulting epoch.
    pub(crate) fn provenance(&self, reported: Option<Provenance>, epoch: u64) -> Option<Provenance> {
        // Older gateways report nothing. The first commit of a group shows both facts by itself.
        let is_first_commit = self.commit.is_some() && epoch == 1;
        match reported {
            _ if !self.shows_leaves() => Some(Provenance::unverified(reported)),
            None if is_first_commit => {
                Some(Provenance { creator: self.author.clone(), has_verified_leaves: true })
            }
            reported => reported,
        }
    }
}

fn encodes_to(value: &impl Serialize, bytes: &[u8]) -> bool {
    value.tls_serialize_detached().is_ok_and(|encoded| encoded == bytes)
}

fn has_confirmation_tag(mut commit: &[u8], joined: &MlsGroup) -> bool {
    // In a DeMLS group, the `dmls_epoch` follows the message.
    match MlsMessageIn::tls_deserialize(&mut commit).map(MlsMessageIn::extract) {
        Ok(MlsMessageBodyIn::PublicMessage(commit)) => {
            commit.confirmation_tag() == Some(joined.confirmation_tag())
        }
        _ => false,
    }
}

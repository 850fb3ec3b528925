//! Rebuilds a public state from a stored GroupInfo and the handshakes after it. Both kinds of group do it here, and differ only in where
//! they find the steps.
//!
//! Only a gateway writes the attachments of an entry, and only after it has verified the commit and the GroupContext of its GroupInfo. That
//! context fixes the tree and the transcript. A state that matches it is therefore correct however it was computed, and needs no
//! signature check.

use bytes::Bytes;
use concordat_proto::log::v1::{Entry, content::Content};
use public_group::Epoch;

use super::{PublicState, group_info::Parsed};
use crate::wire::{content, group_info};

/// One accepted handshake.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Proposal(Bytes),
    /// A commit, with its GroupInfo if that is among the entry's attachments.
    Commit {
        message: Bytes,
        attached_info: Option<Bytes>,
    },
    /// Proposals of this epoch lie too far back to be read: a commit may refer to one of them.
    Unread,
}

impl Step {
    /// `None` for an entry that is no handshake.
    pub(crate) fn of(entry: &Entry) -> Option<Step> {
        match content(entry)? {
            Content::Proposal(proposal) => Some(Step::Proposal(proposal.message.clone())),
            Content::Commit(commit) => Some(Step::Commit {
                message: commit.message.clone(),
                attached_info: attached_info(entry).cloned(),
            }),
            _ => None,
        }
    }
}

fn attached_info(entry: &Entry) -> Option<&Bytes> {
    entry.attachments.as_ref().map(|attachments| &attachments.group_info).filter(|info| !info.is_empty())
}

impl PublicState {
    /// The state that a stored GroupInfo describes, if it has a tree and is authentic. `is_verified` says that a gateway has checked that.
    ///
    /// The rules for capabilities are not applied, because an older gateway may have accepted the group under weaker ones.
    pub(crate) fn load(group_info: &[u8], is_verified: bool) -> Option<Self> {
        let parsed = Parsed::stored(group_info).ok()?;
        let epoch = Epoch::load(&parsed.info, parsed.whole_tree()?).ok()?;
        (is_verified || epoch.authenticate(&parsed.info).is_ok()).then(|| Self::new(epoch))
    }

    /// The state after the entries of a basis: an entry with a ratchet tree, and the lean commits after it.
    pub(crate) fn from_basis(entries: &[Entry]) -> Option<Self> {
        let (first, commits) = entries.split_first()?;
        let Some(verified) = attached_info(entries.last()?) else {
            return Self::load(group_info(first)?, false)?.replay(commits.iter().filter_map(Step::of));
        };
        let state =
            commits.iter().try_fold(Self::load(group_info(first)?, true)?, |state, entry| match content(
                entry,
            )? {
                Content::Commit(commit) => state.after_unchecked_commit(&commit.message),
                _ => None,
            })?;
        state.if_described_by(verified)
    }

    fn if_described_by(self, group_info: &[u8]) -> Option<Self> {
        self.current().check_group_info(&Parsed::stored(group_info).ok()?.info).ok().map(|()| self)
    }

    /// The state after one step, unless it cannot be seen from outside.
    pub(crate) fn after(mut self, step: Step) -> Option<Self> {
        match step {
            Step::Proposal(message) => self.take_in_proposal(&message),
            Step::Commit { message, attached_info: None } => return self.after_commit(&message),
            Step::Commit { message, attached_info: Some(info) } => {
                return self.after_unchecked_commit(&message)?.if_described_by(&info);
            }
            Step::Unread => self.hidden_proposals = true,
        }
        Some(self)
    }

    /// The state after these steps, which include all proposals of the last epoch.
    pub(crate) fn replay(self, steps: impl IntoIterator<Item = Step>) -> Option<Self> {
        let mut state = steps.into_iter().try_fold(self, Self::after)?;
        state.has_all_proposals = true;
        Some(state)
    }
}

//! Rebuilds a public state from a stored GroupInfo and the handshakes after it. Both kinds of groups do it here, and differ only in where
//! they find the steps.

use bytes::Bytes;
use concordat_proto::log::v1::{Entry, content::Content};

use super::{PublicState, parse::stored_group_info};
use crate::wire::content;

/// One accepted handshake.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Proposal(Bytes),
    Commit(Bytes),
    /// Proposals of this epoch lie too far back to be read: a commit may refer to one of them.
    Unread,
}

impl Step {
    /// `None` for an entry that is no handshake.
    pub(crate) fn of(entry: &Entry) -> Option<Step> {
        match content(entry)? {
            Content::Proposal(proposal) => Some(Step::Proposal(proposal.message.clone())),
            Content::Commit(commit) => Some(Step::Commit(commit.message.clone())),
            _ => None,
        }
    }
}

impl PublicState {
    /// The state that an accepted GroupInfo describes, if it has a tree that can be verified.
    pub(crate) fn load(group_info: &Bytes) -> Option<Self> {
        Self::build(stored_group_info(group_info).ok()?).ok().flatten()
    }

    /// The state after these steps, unless it cannot be seen from outside.
    pub(crate) fn replay(mut self, steps: impl IntoIterator<Item = Step>) -> Option<Self> {
        for step in steps {
            match step {
                Step::Proposal(message) => self.take_in_proposal(&message),
                Step::Commit(message) => self = self.after_commit(&message)?,
                Step::Unread => self.hidden_proposals = true,
            }
        }
        self.has_all_proposals = true;
        Some(self)
    }
}

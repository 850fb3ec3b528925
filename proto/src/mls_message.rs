//! Accessors for the MLS message inside a protobuf message.

use crate::{
    gateway::v1::subscribe_response::Event,
    log::v1::{Content, content},
    ordering::v1::command::Command,
};

impl Content {
    /// The proposal, commit or application message, as it was submitted.
    pub fn mls_message(&self) -> Option<&[u8]> {
        match self.content.as_ref()? {
            content::Content::Proposal(proposal) => Some(&proposal.message),
            content::Content::Commit(commit) => Some(&commit.message),
            content::Content::Application(application) => Some(&application.message),
            _ => None,
        }
    }
}

impl Command {
    /// Returns the MLS message that this command submits to a group's log.
    pub fn mls_message(&self) -> Option<&[u8]> {
        let Self::Group(submission) = self else { return None };
        submission.content.as_ref()?.mls_message()
    }
}

impl Event {
    /// The message that this event delivers, from the log or from a branch.
    pub fn mls_message(&self) -> Option<&[u8]> {
        match self {
            Self::Entry(entry) => entry.content.as_ref()?.mls_message(),
            Self::BranchEntry(event) => event.entry.as_ref()?.content.as_ref()?.mls_message(),
            _ => None,
        }
    }
}

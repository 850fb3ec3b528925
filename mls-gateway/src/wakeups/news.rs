//! What a submission gives others to be woken for.

use bytes::Bytes;
use concordat_proto::{
    log::v1::{self as log, WelcomeRecipient, content::Content},
    ordering::v1::GroupSubmission,
    push::topic,
};
use group_log::{ClientId, GroupId, flags::Flags, person::person_of};
use tokio::time::Instant;

use super::Wakeups;
use crate::limits::WAKE_PAUSE;

/// What is new for others once a submission is accepted.
pub(crate) struct News {
    group: GroupId,
    author: ClientId,
    welcomed: Vec<ClientId>,
    /// Otherwise only those are woken whom it welcomes.
    is_for_members: bool,
}

/// Whether an entry notifies the members of its group.
pub(crate) fn notifies(content: Option<&log::Content>) -> bool {
    let flags = content.and_then(|content| content.mls_message()).map(Flags::of).unwrap_or_default();
    match content.and_then(|content| content.content.as_ref()) {
        Some(Content::Application(_)) => !flags.has(Flags::QUIET),
        Some(Content::Side(_) | Content::Late(_)) => true,
        _ => flags.has(Flags::WAKES),
    }
}

impl News {
    pub(crate) fn of(submission: &GroupSubmission) -> Option<Self> {
        let in_commit: &[WelcomeRecipient] =
            match submission.content.as_ref().and_then(|content| content.content.as_ref()) {
                Some(Content::Commit(commit)) => &commit.recipients,
                _ => &[],
            };
        let is_for_members = notifies(submission.content.as_ref());
        let welcomed = in_commit.iter().chain(&submission.recipients);
        let welcomed = welcomed.filter(|to| person_of(&to.client_id) != person_of(&submission.author));
        // Copies, so that the submission is not kept.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        Some(Self {
            group: GroupId::new(copy(&submission.group_id)).ok()?,
            author: ClientId::new(copy(&submission.author)).ok()?,
            welcomed: welcomed.filter_map(|to| ClientId::new(copy(&to.client_id)).ok()).collect(),
            is_for_members,
        })
    }

    /// The submission is accepted: in the log, or on a branch.
    pub(crate) fn announce(self, wakeups: &Wakeups, on_branch: bool) {
        if !self.is_for_members {
            let at = Instant::now() + WAKE_PAUSE;
            return self
                .welcomed
                .into_iter()
                .for_each(|client| wakeups.call_at(client.to_bytes(), topic(self.group.as_bytes()), at));
        }
        wakeups.news(&self.group, Some(&self.author), self.welcomed);
        if on_branch {
            wakeups.is_on_branch(&self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_woken_for_messages_and_not_for_commits_unless_the_sender_says_otherwise() {
        let private = |content_type, flags: Flags| {
            let data = flags.encode();
            Bytes::from(
                [&[0, 1, 0, 2, 1, b'g'][..], &[0; 8], &[content_type, data.len() as u8], &data].concat(),
            )
        };
        let said = |flags| Content::Application(log::Application { message: private(1, flags) });
        let commit =
            |flags| Content::Commit(log::Commit { message: private(3, flags), ..Default::default() });
        let none = Flags::default();
        for (content, wakes) in [
            (said(none), true),
            (said(Flags::QUIET), false),
            (commit(none), false),
            (commit(Flags::WAKES), true),
        ] {
            let submission = GroupSubmission {
                group_id: "g".into(),
                author: "ann".into(),
                content: Some(log::Content { content: Some(content) }),
                ..Default::default()
            };
            assert_eq!(News::of(&submission).unwrap().is_for_members, wakes, "{submission:?}");
        }
    }
}

//! A submitted message with what comes with it, read and checked by itself.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::SubmitRequest,
    log::v1::{self as log, WelcomeRecipient, content::Content},
    ordering::v1::GroupSubmission,
};
use group_log::{ClientId, EntryId, GroupId, group_info::lacks_tree, limits::MAX_COMMIT_BYTES};
use prost::Message;
use tokio::sync::oneshot;

use crate::{
    error::GatewayError,
    mls::{self, GroupInfoIn, MessageIn, MessageKind, ParseError, Problem},
};

/// A submission that was read and fits together.
pub(crate) struct Submission {
    pub(crate) message: MessageIn,
    pub(super) group_info: Option<Box<GroupInfoIn>>,
    /// The KeyPackageRefs of its Welcome.
    pub(super) welcome: Option<Vec<Vec<u8>>>,
    /// What the cluster is given.
    pub(super) command: GroupSubmission,
    /// What it counts for in quotas.
    pub(super) bytes: usize,
    pub(super) author: ClientId,
    /// What a DeMLS message must not overtake: a branch entry, and an entry of the log.
    pub(super) after: (Option<EntryId>, u64),
}

impl Submission {
    pub(crate) fn parse(author: ClientId, request: SubmitRequest) -> Result<Box<Self>, GatewayError> {
        let SubmitRequest {
            message: bytes,
            welcome,
            group_info,
            recipients,
            parent_state_id,
            members_only,
            after_void,
            after_entry_id,
            after_seq,
            refuse_if_due,
        } = request;
        let after_entry = (!after_entry_id.is_empty())
            .then(|| concordat_proto::convert::entry_id("after_entry_id", &after_entry_id));
        let after = (after_entry.transpose().map_err(GatewayError::bad_wire)?, after_seq);
        if !matches!(parent_state_id.len(), 0 | 32) {
            return Err(GatewayError::bad_field(
                "parent_state_id",
                "32 bytes or empty",
                parent_state_id.len(),
            ));
        }
        let message = mls::message(&bytes)?;
        let mut parsed_info = None;
        let mut welcome_refs = None;
        let content = match message.kind {
            MessageKind::Proposal | MessageKind::Application => {
                let unexpected =
                    |what| ParseError { what, problem: Problem::Unexpected("only a commit carries one") };
                for (what, is_there) in [
                    ("welcome", !welcome.is_empty()),
                    ("group_info", !group_info.is_empty()),
                    ("recipients", !recipients.is_empty()),
                ] {
                    if is_there {
                        return Err(unexpected(what).into());
                    }
                }
                match message.kind {
                    MessageKind::Proposal => Content::Proposal(log::Proposal { message: bytes }),
                    _ => Content::Application(log::Application { message: bytes }),
                }
            }
            MessageKind::Commit => {
                let got = bytes.len() + welcome.len() + group_info.len();
                if got > MAX_COMMIT_BYTES {
                    let problem = Problem::TooLarge { limit: MAX_COMMIT_BYTES, got };
                    return Err(
                        ParseError { what: "message, welcome and group_info together", problem }.into()
                    );
                }
                if welcome.is_empty() && !recipients.is_empty() {
                    return Err(ParseError { what: "welcome", problem: Problem::Missing }.into());
                }
                if !welcome.is_empty() {
                    let refs = mls::welcome(&welcome)?;
                    mls::check_recipients(&refs, &recipients)?;
                    welcome_refs = Some(refs);
                }
                if !group_info.is_empty() {
                    parsed_info = Some(Box::new(group_info_after(&message, &group_info)?));
                }
                // One without its tree goes into the log only once it is verified.
                let group_info = if lacks_tree(&group_info) { Bytes::new() } else { group_info };
                Content::Commit(log::Commit { message: bytes, welcome, group_info, recipients })
            }
        };
        let command = GroupSubmission {
            parent_state_id,
            after_void,
            refuse_if_due: refuse_if_due && message.kind == MessageKind::Application,
            // A public commit speaks for itself once it is validated.
            members_only: members_only && message.kind == MessageKind::Commit && message.public.is_none(),
            ..command(&message.group_id, author.clone(), message.epoch, content)
        };
        let bytes = command.encoded_len();
        Ok(Box::new(Self {
            message,
            group_info: parsed_info,
            welcome: welcome_refs,
            command,
            bytes,
            author,
            after,
        }))
    }

    /// The handshake itself, and whom its Welcome goes to. Nothing for an application message.
    pub(super) fn handshake(&self) -> Option<(&Bytes, &[WelcomeRecipient])> {
        match self.command.content.as_ref()?.content.as_ref()? {
            Content::Commit(commit) => Some((&commit.message, &commit.recipients)),
            Content::Proposal(proposal) => Some((&proposal.message, &[])),
            _ => None,
        }
    }

    /// Its GroupInfo has the ratchet tree left out.
    pub(super) fn lacks_tree(&self) -> bool {
        self.group_info.as_ref().is_some_and(|info| info.without_tree.is_some())
    }

    /// Frees the box now, and not when the answer has come.
    pub(super) fn into_command(self: Box<Self>) -> GroupSubmission {
        self.command
    }
}

/// The command that brings this into a group's log.
pub(super) fn command(group_id: &GroupId, author: ClientId, epoch: u64, content: Content) -> GroupSubmission {
    GroupSubmission {
        group_id: group_id.to_bytes(),
        author: author.to_bytes(),
        epoch,
        content: Some(log::Content { content: Some(content) }),
        ..GroupSubmission::default()
    }
}

/// A DMLSMessage for a group that is not DeMLS, or the other way round.
pub(super) fn wrong_form(is_dmls: bool) -> GatewayError {
    let problem = Problem::Unexpected(match is_dmls {
        true => "expected an MLSMessage, got a DMLSMessage: the group is not DeMLS",
        false => "expected a DMLSMessage, got an MLSMessage: the group is DeMLS",
    });
    ParseError { what: "message", problem }.into()
}

/// The GroupInfo that comes with a commit must describe the state after it, so that it can never replace a newer one.
fn group_info_after(commit: &MessageIn, bytes: &Bytes) -> Result<GroupInfoIn, ParseError> {
    const WHAT: &str = "group_info";
    let info = mls::group_info(bytes)?;
    if info.group_id != commit.group_id {
        return Err(ParseError::mismatch(WHAT, "group id", "the commit's", "another one"));
    }
    let expected = commit.epoch.saturating_add(1);
    if info.epoch != expected {
        return Err(ParseError::mismatch(WHAT, "epoch", expected, info.epoch));
    }
    info.admit().map(|()| info)
}

/// A submission's place among those of one stream for one group. The next may go on when it is dropped.
pub(crate) struct Queued {
    before: Option<oneshot::Receiver<()>>,
    has_waited: bool,
    _done: oneshot::Sender<()>,
}

impl Queued {
    pub(crate) fn new(before: Option<oneshot::Receiver<()>>, done: oneshot::Sender<()>) -> Self {
        Self { before, has_waited: false, _done: done }
    }

    /// Waits until the one before it is on its way.
    pub(super) async fn wait(&mut self) {
        if let Some(mut before) = self.before.take()
            && before.try_recv() == Err(oneshot::error::TryRecvError::Empty)
        {
            self.has_waited = true;
            // Answered by being dropped.
            let _ = before.await;
        }
    }

    /// Whether it arrived before its predecessor was on its way, which shows that the client pipelines submissions to this group.
    pub(super) fn has_waited(&self) -> bool {
        self.has_waited
    }
}

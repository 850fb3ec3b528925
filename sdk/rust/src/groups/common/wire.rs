//! What goes to a gateway, made out of what is stored.

use bytes::Bytes;
use concordat_proto::{convert::WireError, gateway::v1::SubmitRequest, log::v1 as pb};
use group_log::{
    ClientId, Commit, Content, Create, Cursor, GroupKind, IdLengthError, KeyPackageRef, Policy,
    WelcomeRecipient,
};

use crate::{
    error::Error,
    model::MemberId,
    store::{GroupRecord, OutboxItem, Pending, PendingKind, Provenance},
};

impl From<WireError> for Error {
    fn from(error: WireError) -> Self {
        Error::Protocol(error.to_string())
    }
}

impl From<IdLengthError> for Error {
    fn from(error: IdLengthError) -> Self {
        Error::Protocol(error.to_string())
    }
}

/// The kind of a group.
pub(crate) fn kind(wire: i32) -> Result<GroupKind, Error> {
    let known = pb::GroupKind::try_from(wire).unwrap_or(pb::GroupKind::Unspecified);
    Ok(known.try_into()?)
}

/// The policy of a group.
pub(crate) fn policy(wire: Option<pb::Policy>) -> Policy {
    bounded(wire.unwrap_or_default().into())
}

/// The provenance of a group, if the gateway reports it.
pub(crate) fn provenance(head: &pb::Head) -> Option<Provenance> {
    head.provenance.as_ref().map(|of| Provenance {
        creator: MemberId(of.creator.to_vec()),
        has_verified_leaves: of.has_verified_leaves,
    })
}

/// No gateway makes this client keep keys for longer than any policy may.
pub(crate) fn bounded(policy: Policy) -> Policy {
    Policy { past_epochs: policy.past_epochs.min(group_log::limits::MAX_PAST_EPOCHS), ..policy }
}

/// The place up to which a group's log was applied.
pub(crate) fn cursor(record: &GroupRecord) -> pb::Cursor {
    let chain = (record.seq > 0).then(|| record.chain());
    Cursor::Canonical { seq: record.seq, chain }.into()
}

/// What an entry with this pending commit or create may carry: a lean commit, or all that was submitted.
pub(crate) fn pending_contents(pending: &Pending, record: &GroupRecord) -> Vec<Content> {
    if pending.kind == PendingKind::Create {
        let (kind, policy) = (record.kind(), record.policy());
        return vec![Content::Create(Create { kind, policy, group_info: pending.group_info.clone().into() })];
    }
    let (message, none) = (pending.message.clone().into(), Bytes::new);
    let lean = Commit { message, welcome: none(), group_info: none(), recipients: Vec::new() };
    [Content::Commit(lean)].into_iter().chain(commit_content(pending)).collect()
}

/// What an entry with this pending commit would carry.
pub(crate) fn commit_content(pending: &Pending) -> Result<Content, IdLengthError> {
    let recipients = pending.recipients.iter().map(|recipient| {
        Ok(WelcomeRecipient {
            client_id: ClientId::new(recipient.client_id.clone())?,
            key_package_ref: KeyPackageRef::new(recipient.key_package_ref.clone())?,
        })
    });
    Ok(Content::Commit(Commit {
        message: pending.message.clone().into(),
        welcome: pending.welcome.clone().into(),
        group_info: pending.group_info.clone().into(),
        recipients: recipients.collect::<Result<_, _>>()?,
    }))
}

/// The submission of a pending commit: the same bytes each time.
pub(crate) fn submit_pending(pending: &Pending) -> SubmitRequest {
    let recipients = pending.recipients.iter().map(|recipient| pb::WelcomeRecipient {
        client_id: recipient.client_id.clone().into(),
        key_package_ref: recipient.key_package_ref.clone().into(),
    });
    SubmitRequest {
        message: pending.message.clone().into(),
        welcome: pending.welcome.clone().into(),
        group_info: pending.group_info.clone().into(),
        recipients: recipients.collect(),
        parent_state_id: pending.parent().to_bytes(),
        members_only: pending.members_only,
        ..Default::default()
    }
}

/// The submission of something in the outbox.
pub(crate) fn submit_item(item: &OutboxItem) -> SubmitRequest {
    SubmitRequest {
        message: item.message.clone().into(),
        parent_state_id: item.state_id().to_bytes(),
        refuse_if_due: item.is_message(),
        ..Default::default()
    }
}

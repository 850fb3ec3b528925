//! Following the log: what to do with the next entry in the state that is held. Entries are applied strictly in order, each once.

use bytes::Bytes;
use group_log::{
    ClientId, Commit, Content, Policy, Turns,
    flags::Flags,
    fork::{Item, LogEntry},
    hash::entry_id,
};
use openmls::{
    group::PastEpochDeletionPolicy,
    prelude::{
        ContentType, MlsMessageIn, ProcessedMessageContent, Proposal, ProtocolMessage, StagedCommit,
        tls_codec::Deserialize,
    },
};
use openmls_traits::OpenMlsProvider;
use public_group::wire::Outline;

use super::{send, work::GroupWork};
use crate::{
    error::Error,
    event::EventKind,
    groups::common::{
        changes::check_sender,
        leaving_clients,
        name::{Judgement, may_name},
        roles,
        work::{authenticator, lost},
    },
    intents::{Cause, Departed},
    model::{LeftReason, Place, Roster, SharedName, timeline::changes_of_people},
    store::{PendingKind, Position, Resolution, Status, StoredMessage},
};

/// Applies the next entry of the log: see [`Work::apply`](crate::groups::common::work::Work::apply).
pub(crate) fn apply(work: &mut GroupWork, entry: &LogEntry, me: &ClientId) -> Result<(), Error> {
    let at = work.verify(entry)?;
    let Item::Content(content) = &entry.item else {
        return Err(Error::Protocol("a mark in the log of a group that has no branches".into()));
    };
    match content {
        Content::Create(create) => created(work, &create.group_info),
        Content::Commit(commit) => {
            if !committed(work, entry, commit, at, me)? {
                // Stuck in front of this commit.
                return Ok(());
            }
        }
        Content::Proposal { message } => proposed(work, entry, message, me)?,
        Content::Application { message } => said(work, entry, message, me),
        Content::PolicyChange { policy, turns } => policy_changed(work, *policy, turns.as_ref())?,
        Content::Close => {
            work.forget_state(Status::Closed);
            work.tell_closed(entry.author.as_ref(), me);
        }
    }
    work.record.advance(at);
    Ok(())
}

/// The commit that this client could not process is void: it goes on in the state that it holds. `held` is what came meanwhile and was made in
/// epochs up to this one.
pub(crate) fn went_back(work: &mut GroupWork, held: &[LogEntry], at: Position, me: &ClientId) {
    work.record.status = Status::Active;
    for entry in held {
        match &entry.item {
            Item::Content(Content::Application { message }) => said(work, entry, message, me),
            // An external commit fails if this epoch's GroupInfo is unusable, and its author would fail again without a new one.
            Item::Content(Content::Commit(commit))
                if Outline::of(&commit.message).is_some_and(|outline| outline.sender.is_none()) =>
            {
                work.renew_keys();
            }
            _ => {}
        }
    }
    work.record.after_void = at.seq;
    work.record.advance(at);
}

fn created(work: &mut GroupWork, group_info: &[u8]) {
    let is_own = work
        .record
        .pending
        .as_ref()
        .is_some_and(|p| p.kind == PendingKind::Create && p.group_info == group_info);
    if is_own {
        let epoch = work.record.epoch;
        work.resolve(Resolution::Merged { seq: 1, epoch });
        joined(work, epoch);
    }
}

fn joined(work: &mut GroupWork, epoch: u64) {
    work.record.status = Status::Active;
    work.record.joined_epoch = epoch;
    work.events.push(EventKind::Joined { epoch });
}

/// Moves the group to the next epoch. Returns false if that cannot be done.
fn committed(
    work: &mut GroupWork,
    entry: &LogEntry,
    commit: &Commit,
    at: Position,
    me: &ClientId,
) -> Result<bool, Error> {
    let author = entry.author.as_ref().map(|a| a.as_bytes().to_vec()).unwrap_or_default();
    let pending = work.record.pending.as_ref();
    let is_own = pending.is_some_and(|p| p.message == commit.message && p.state_id() == entry.state_id);
    let joining = work.record.status == Status::Joining;
    if joining && is_own {
        // The state after an external commit is held already.
        work.resolve(Resolution::Merged { seq: entry.seq, epoch: at.epoch });
        joined(work, at.epoch);
        let members = Roster::of(work.mls.as_ref().ok_or_else(lost)?);
        work.finish_resync(entry.seq, &members);
        work.remove_former_leaves(&members, me);
        tell_epoch(work, entry, at, author);
        return Ok(true);
    }
    if joining {
        superseded(work, entry.seq, &author);
        // That state will never be.
        work.mls = None;
        work.provider.clear();
        return Ok(true);
    }

    let mls = work.mls.as_mut().ok_or_else(lost)?;
    let (before, leaving) = (Roster::of(mls), leaving_clients(mls));
    let unmerged = work.provider.values();
    let (mut successor, mut is_external) = (None, false);
    let merged = if is_own {
        mls.merge_pending_commit(&work.provider).map_err(|e| e.to_string())
    } else {
        stage(work, &commit.message).and_then(|staged| {
            is_external =
                staged.queued_proposals().any(|of| matches!(of.proposal(), Proposal::ExternalInit(_)));
            successor = staged.queued_proposals().find_map(|of| successor_in(of.proposal()));
            let mls = work.mls.as_mut().ok_or("the group state is missing")?;
            mls.merge_staged_commit(&work.provider, *staged).map_err(|e| e.to_string())
        })
    };
    if let Err(reason) = merged {
        // What is held stays the state in front of this commit, also if the merge has gone half-way.
        work.provider = work.provider.replace(unmerged);
        work.record.status = Status::Stuck { seq: entry.seq, reason: reason.clone() };
        work.events.push(EventKind::Stuck { seq: entry.seq, reason });
        return Ok(false);
    }
    let mls = work.mls.as_ref().ok_or_else(lost)?;
    let (after, is_active) = (Roster::of(mls), mls.is_active());
    if !is_own {
        superseded(work, entry.seq, &author);
    }
    // Before an own removal leaves the queue: it does not withdraw an invitation that came after it.
    if let Some(departed) = Departed::between(&before.ids(), &after.ids()) {
        work.intents.depart(&departed, Cause::Commit, true);
    }
    if is_own {
        work.resolve(Resolution::Merged { seq: entry.seq, epoch: at.epoch });
    } else {
        work.confirm_epoch(entry.epoch, &author, me);
    }
    if !is_active {
        work.tell_new_keys(&before, &after);
        work.record.has_new_leaf = after.ids().contains(me.as_bytes());
        let reason = if work.record.leaving { LeftReason::Left } else { LeftReason::Removed { by: author } };
        work.note_own_departure(&reason, me);
        work.forget_state(Status::Left(reason.clone()));
        work.events.push(EventKind::Left { reason });
        return Ok(true);
    }
    work.tell_members(&before, &after);
    work.note_changes(changes_of_people(&before, &after, &leaving, &author));
    work.owes_name |= is_external;
    if is_external || after.since(&before).next().is_some() {
        work.record.newest_member_epoch = at.epoch;
    }
    tell_epoch(work, entry, at, author);
    if let Some(successor) = successor {
        work.record.successor = successor;
        // Whoever committed that welcomes all members to the group that follows (RFC 9420 section 11.2).
        work.forget_state(Status::Closed);
        work.events.push(EventKind::Closed);
    } else {
        work.propose_again();
    }
    Ok(true)
}

/// The group id in a ReInit proposal. OpenMLS has no accessor for it; it is the first field (RFC 9420 section 12.1.5).
fn successor_in(proposal: &Proposal) -> Option<Vec<u8>> {
    use openmls::prelude::tls_codec::{Deserialize, Serialize, VLBytes};
    let Proposal::ReInit(reinit) = proposal else { return None };
    let encoded = reinit.tls_serialize_detached().unwrap_or_default();
    Some(VLBytes::tls_deserialize(&mut &encoded[..]).map(Vec::from).unwrap_or_default())
}

fn tell_epoch(work: &mut GroupWork, entry: &LogEntry, at: Position, by: Vec<u8>) {
    let Some(mls) = &work.mls else { return };
    let authenticator = authenticator(mls);
    work.events.push(EventKind::EpochChanged {
        seq: entry.seq,
        epoch: at.epoch,
        state_id: at.state,
        authenticator,
        by,
    });
}

/// Somebody else's commit ended the epoch: what was pending in it is not to be.
fn superseded(work: &mut GroupWork, seq: u64, by: &[u8]) {
    if work.resolve(Resolution::Superseded { seq }).is_some() {
        work.events.push(EventKind::Superseded { seq, by: by.to_vec() });
    }
}

fn stage(work: &mut GroupWork, message: &[u8]) -> Result<Box<StagedCommit>, String> {
    let mls = work.mls.as_mut().ok_or("the group state is missing")?;
    let processed = mls.process_message(&work.provider, parse(message)?).map_err(|e| e.to_string())?;
    let sender = processed.sender().clone();
    match processed.into_content() {
        ProcessedMessageContent::StagedCommitMessage(staged) => {
            work.base.notices.extend(roles::notices(mls, &sender, &staged, message, &[], || None));
            Ok(staged)
        }
        ProcessedMessageContent::OwnPendingCommit | ProcessedMessageContent::OwnPrivateMessage => {
            Err("it is this client's own, but its pending state is gone: was the state file restored from a copy?".into())
        }
        _ => Err("it is not a commit".into()),
    }
}

fn parse(message: &[u8]) -> Result<ProtocolMessage, String> {
    MlsMessageIn::tls_deserialize_exact(message)
        .map_err(|e| e.to_string())?
        .try_into_protocol_message()
        .map_err(|e| e.to_string())
}

fn proposed(work: &mut GroupWork, entry: &LogEntry, message: &Bytes, me: &ClientId) -> Result<(), Error> {
    if work.record.status != Status::Active {
        return Ok(());
    }
    if let Some(id) = work.own_item(message) {
        let proposal = entry_id(&entry.state_id, &Content::Proposal { message: message.clone() });
        send::sent(work, id, proposal, entry.seq, me.as_bytes());
    } else {
        let Some(mls) = work.mls.as_mut() else { return Ok(()) };
        // A proposal that cannot be processed can be in no valid commit either.
        let Ok(processed) =
            parse(message).and_then(|m| mls.process_message(&work.provider, m).map_err(|e| e.to_string()))
        else {
            return Ok(());
        };
        if let ProcessedMessageContent::ProposalMessage(queued)
        | ProcessedMessageContent::ExternalJoinProposalMessage(queued) = processed.into_content()
        {
            let known = mls
                .pending_proposals()
                .any(|p| p.proposal_reference_ref() == queued.proposal_reference_ref());
            if !known {
                mls.store_pending_proposal(work.provider.storage(), *queued)
                    .map_err(|e| Error::mls("storing a proposal", e))?;
            }
        }
    }
    work.events.push(EventKind::Proposed { seq: entry.seq });
    Ok(())
}

fn said(work: &mut GroupWork, entry: &LogEntry, message: &Bytes, me: &ClientId) {
    // What was sent before this client joined is not for it.
    if work.record.status != Status::Active || entry.epoch < work.record.joined_epoch {
        return;
    }
    let id = entry_id(&entry.state_id, &Content::Application { message: message.clone() });
    let is_name = Flags::of(message).has(Flags::NAME);
    // This client may be the only one with the right to tell its name to those who came in meanwhile.
    work.owes_name |=
        is_name && entry.author.as_ref() == Some(me) && entry.epoch < work.record.newest_member_epoch;
    let own = work.own_item(message);
    own.into_iter().for_each(|item| send::sent(work, item, id, entry.seq, me.as_bytes()));
    if let Some((_, name)) = work.take_provisional_name(&id) {
        let judgement = judge_name(work, entry.epoch, me.as_bytes(), me);
        return judgement.into_iter().for_each(|of| work.decide_name(name.clone(), me.as_bytes(), &of));
    }
    if own.is_some() {
        return;
    }
    match decrypt(work, message, entry.author.as_ref(), me) {
        Ok(Some((sender, body))) if is_name => named(work, entry.epoch, &sender, &body, me),
        Ok(Some((sender, body))) => {
            let (seq, epoch) = (work.record.message_number(entry.seq), entry.epoch);
            let place = Place::Canonical { seq: entry.seq };
            work.confirm_epoch(epoch, &sender, me);
            let kept =
                StoredMessage { seq, place, epoch, sender: sender.clone(), item: None, body: body.clone() };
            // An honest gateway refuses a removed member's message for an earlier epoch.
            let is_void = epoch < work.record.epoch
                && work.mls.as_ref().is_some_and(|mls| !Roster::of(mls).ids().contains(&sender[..]));
            send::keep(work, &id, Flags::of(message), kept, is_void);
            work.events.push(EventKind::MessageReceived { seq, place, epoch, sender, body });
        }
        // Known ones are in the outbox, or were answered.
        Ok(None) => work.record.outdated |= entry.seq > work.record.sent_up_to,
        Err(reason) => work.events.push(EventKind::MessageUnreadable {
            seq: entry.seq,
            epoch: entry.epoch,
            author: entry.author.as_ref().map(|a| a.as_bytes().to_vec()).unwrap_or_default(),
            reason,
        }),
    }
}

/// Judges a name that was given in `epoch` by the members and roles of the current one.
fn judge_name(work: &GroupWork, epoch: u64, sender: &[u8], me: &ClientId) -> Option<Judgement> {
    let mls = work.mls.as_ref()?;
    let (roles, is_past) = (roles::of(mls), epoch < work.record.epoch);
    Some(Judgement {
        holds: may_name(roles.as_ref(), sender) && (!is_past || Roster::of(mls).ids().contains(sender)),
        is_missed: epoch < work.record.newest_member_epoch,
        may_retell: may_name(roles.as_ref(), me.as_bytes()),
    })
}

fn named(work: &mut GroupWork, epoch: u64, sender: &[u8], body: &[u8], me: &ClientId) {
    let (Some(judgement), Some(name)) = (judge_name(work, epoch, sender, me), SharedName::decode(body))
    else {
        return;
    };
    let is_past = epoch < work.record.epoch;
    // The roles of a past epoch are gone. A sender who has just lost the right holds its own name, and has to be corrected.
    let is_other = work.record.name.as_ref().is_some_and(|held| held.text != name.text);
    if !(judgement.holds || is_past && is_other) {
        return work.hear_passed_name(sender, name, epoch, judgement.may_retell, me);
    }
    if judgement.holds && !judgement.is_missed {
        work.drop_retelling(&name);
    }
    let before = work.shown_name();
    work.decide_name(name, sender, &judgement);
    work.notify_name(before, sender);
}

/// Who said what.
type Said = (Vec<u8>, Vec<u8>);

/// What a message says; nothing for one of this client's own that it no longer knows.
fn decrypt(
    work: &mut GroupWork,
    message: &[u8],
    author: Option<&ClientId>,
    me: &ClientId,
) -> Result<Option<Said>, String> {
    let (mls, message) = (work.mls.as_mut().ok_or("the group state is missing")?, parse(message)?);
    let processed = if message.content_type() == ContentType::Application && message.epoch() == mls.epoch() {
        work.with_message(|mls, provider| mls.process_message(provider, message).map_err(|e| e.to_string()))
            .ok_or("the group state is missing")??
    } else {
        mls.process_message(&work.provider, message).map_err(|e| e.to_string())?
    };
    let sender = crate::groups::common::identity::client_id_of(processed.credential()).to_vec();
    match processed.into_content() {
        ProcessedMessageContent::ApplicationMessage(message) => {
            check_sender(&sender, author).map(|()| Some((sender, message.into_bytes())))
        }
        // Any member can name this client's leaf in the sender data, which is not signed.
        ProcessedMessageContent::OwnPrivateMessage => check_sender(me.as_bytes(), author).map(|()| None),
        _ => Err("it is not an application message".into()),
    }
}

fn policy_changed(work: &mut GroupWork, policy: Policy, turns: Option<&Turns>) -> Result<(), Error> {
    let (before, policy) = (work.record.policy(), crate::groups::common::wire::bounded(policy));
    work.record.set_policy(policy, turns);
    work.tell_longer_retention(before);
    if let Some(mls) = work.mls.as_mut() {
        mls.set_past_epoch_deletion_policy(
            &work.provider,
            PastEpochDeletionPolicy::MaxEpochs(policy.past_epochs as usize),
        )
        .map_err(|e| Error::mls("changing the policy", e))?;
    }
    let turn_ms = turns.map(|turns| turns.turn_ms);
    work.events.push(EventKind::PolicyChanged { past_epochs: policy.past_epochs, turn_ms });
    Ok(())
}

//! What a program is told: views of its groups, and events.

use std::collections::{BTreeMap, BTreeSet};

use mls_client::{
    EventKind, GroupId, GroupKind, LeftReason, Mode, Notice, Place, Reordered, Status, StoredMessage,
    Transient,
    dimls::{self, DgroupId, DgroupMessage, groups::Heard},
    text::name,
};
use tokio::sync::{
    broadcast::{Receiver, error::TryRecvError},
    watch,
};

use crate::{
    failure::Failure,
    file, output,
    people::{change, roles},
    protocol::{Event, KeyChange, Kind, Message, Output, View},
    requests::{Id, Open},
};

/// After so many new messages, or a tenth of those that are kept, the oldest are deleted: that rewrites a file.
const TRIM_MESSAGES: u64 = 1000;

pub(crate) struct EventMapper {
    ordered: Receiver<mls_client::Event>,
    dimls: Receiver<(DgroupId, Heard)>,
    own_dimls_commits: Receiver<DgroupId>,
    transients: Receiver<Transient>,
    reorderings: Receiver<Reordered>,
    notices: watch::Receiver<u64>,
    /// Who has come and who has gone, for the next commit that is told.
    members: BTreeMap<GroupId, (Vec<String>, Vec<String>)>,
    untrimmed: BTreeMap<GroupId, u64>,
    /// The groups that the program knows as invitations.
    invitations: BTreeSet<GroupId>,
}

impl EventMapper {
    pub(crate) fn new(open: &Open) -> Self {
        let (ordered, dimls) = (open.client.events(), open.dgroups.events());
        let (transients, mut notices) = (open.client.transients(), open.client.notice_count());
        // Changes may have failed while no program was listening.
        notices.mark_changed();
        let waiting = open.client.invitations().unwrap_or_default().into_iter();
        let invitations = waiting.filter(|_| open.asks).map(|invitation| invitation.group).collect();
        EventMapper {
            invitations,
            ordered,
            dimls,
            own_dimls_commits: open.dgroups.own_commits(),
            transients,
            reorderings: open.client.reorderings(),
            notices,
            members: BTreeMap::new(),
            untrimmed: BTreeMap::new(),
        }
    }

    /// Tells what has happened in this step: first how the groups are now.
    pub(crate) fn tell(&mut self, open: &Open) {
        let (mut changed, mut events) = (open.touched.take(), Vec::new());
        if self.notices.has_changed().unwrap_or(false) {
            // Another own device may have accepted.
            let accepted =
                self.invitations.iter().filter(|group| open.client.is_confirmed(group).unwrap_or(false));
            changed.extend(accepted.cloned().map(Id::Ordered));
        }
        for id in &changed {
            if let Id::Ordered(group) = id
                && self.is_newly_accepted(open, group)
            {
                events.push((id.clone(), Event::Joined));
            }
        }
        for mls_client::Event { group, kind } in drain(&mut self.ordered) {
            // By a message of another own device.
            if self.is_newly_accepted(open, &group) {
                changed.insert(Id::Ordered(group.clone()));
                events.push((Id::Ordered(group.clone()), Event::Joined));
            }
            if !matches!(kind, EventKind::MessageReceived { .. } | EventKind::MessageSent { .. }) {
                changed.insert(Id::Ordered(group.clone()));
            }
            events.extend(self.ordered_event(open, &group, kind).map(|event| (Id::Ordered(group), event)));
        }
        for (group, heard) in drain(&mut self.dimls) {
            changed.insert(Id::Dimls(group));
            events.extend(dimls_event(open, heard).map(|event| (Id::Dimls(group), event)));
        }
        changed.extend(drain(&mut self.own_dimls_commits).into_iter().map(Id::Dimls));
        let mut failures = Vec::new();
        if !changed.is_empty() || self.notices.has_changed().unwrap_or(false) {
            self.notices.mark_unchanged();
            open.forget_discarded();
            failures = open.client.take_failed_changes().unwrap_or_default();
            for (id, event) in notices(open) {
                changed.insert(id.clone());
                events.push((id, event));
            }
        }
        events.extend(settled(open));
        let reordered: BTreeSet<_> =
            drain(&mut self.reorderings).into_iter().map(|moved| moved.group).collect();
        events.extend(reordered.into_iter().map(|group| (Id::Ordered(group), Event::Reordered)));
        loop {
            match self.transients.try_recv() {
                Ok(Transient { group, sender, body, .. }) => {
                    let event = Event::Transient {
                        sender: name(&sender),
                        is_own: open.is_own(&sender),
                        data: body.into(),
                    };
                    events.push((Id::Ordered(group), event));
                }
                // They may be lost.
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        events.retain(|(id, event)| {
            matches!(event, Event::Invited { .. } | Event::Renamed { .. } | Event::Left { .. })
                || !matches!(id, Id::Ordered(group) if open.is_unaccepted(group))
        });
        // One that is forgotten by now has none.
        changed.iter().filter_map(|id| view(open, id).ok()).for_each(|view| output(Output::View { view }));
        for (id, event) in events.into_iter().filter(|(id, _)| !open.is_shadowed(id)) {
            output(Output::Event { group: Some(id.hex()), event });
        }
        for failed in failures {
            let failure = Failure::new("CHANGE_FAILED", &failed);
            output(Output::Event {
                group: None,
                event: Event::ChangeFailed { change: change(failed.change), failure },
            });
        }
    }

    fn is_newly_accepted(&mut self, open: &Open, group: &GroupId) -> bool {
        self.invitations.contains(group)
            && open.client.is_confirmed(group).unwrap_or(false)
            && self.invitations.remove(group)
    }

    fn ordered_event(&mut self, open: &Open, group: &GroupId, kind: EventKind) -> Option<Event> {
        let me = open.client.id().as_bytes();
        let problem = |reason, message| Event::Problem { failure: Failure::new(reason, message) };
        Some(match kind {
            EventKind::MessageReceived { seq, place, epoch, sender, body } => {
                self.said(open, group, StoredMessage { seq, place, epoch, sender, item: None, body })
            }
            EventKind::MessageSent { seq, place, epoch, body } => {
                let stored = open.client.messages(group, seq.saturating_sub(1), 1).unwrap_or_default();
                let item = stored.iter().find(|stored| stored.seq == seq).and_then(|stored| stored.item);
                self.said(open, group, StoredMessage { seq, place, epoch, sender: me.into(), item, body })
            }
            EventKind::Joined { .. } if open.is_unaccepted(group) => {
                self.invitations.insert(group.clone());
                Event::Invited {
                    inviter: name(&open.client.inviter(group).ok().flatten().unwrap_or_default()),
                }
            }
            EventKind::Joined { .. } => {
                // If this fails, the next start does it.
                _ = open.client.confirm_group(group);
                Event::Joined
            }
            EventKind::MemberAdded { member } => {
                self.members.entry(group.clone()).or_default().0.push(name(&member));
                return None;
            }
            EventKind::MemberRemoved { member } => {
                self.members.entry(group.clone()).or_default().1.push(name(&member));
                return None;
            }
            // Creating a group is no commit.
            EventKind::EpochChanged { epoch: 0, .. } => return None,
            EventKind::EpochChanged { seq, epoch, state_id, by, .. } => {
                self.commit(group, Some(seq), epoch, &by, hex::encode(state_id.0))
            }
            EventKind::BranchAdvanced { epoch, state_id, by, .. } => {
                self.commit(group, None, epoch, &by, hex::encode(state_id.0))
            }
            EventKind::WentBack { from, to } => {
                Event::WentBack { from: hex::encode(from.0), to: to.map(|to| hex::encode(to.0)) }
            }
            EventKind::ModeChanged { mode: mode @ (Mode::Ordered | Mode::Forked) } => {
                Event::Quorum { is_there: mode == Mode::Ordered }
            }
            EventKind::Superseded { seq, by } => Event::Superseded { seq: seq as f64, by: name(&by) },
            EventKind::EntriesMissed { first, last } => {
                Event::Missed { first: first as f64, last: last as f64 }
            }
            EventKind::Left { reason: LeftReason::NeverJoined } => return None,
            EventKind::Left { reason } => {
                self.invitations.remove(group);
                file::erase();
                let by = if let LeftReason::Removed { by } = &reason { name(by) } else { String::new() };
                Event::Left { reason: status(&Status::Left(reason)), by }
            }
            EventKind::Closed => {
                file::erase();
                let by = match open.client.notices(group).unwrap_or_default().pop() {
                    Some(Notice::Closed { by }) => name(&by),
                    _ => name(me),
                };
                Event::Left { reason: "closed", by }
            }
            EventKind::MessageUnreadable { seq, author, reason, .. } => {
                let failure = Failure::new("UNREADABLE", reason);
                Event::Unreadable { seq: seq as f64, author: name(&author), failure }
            }
            EventKind::MessageRefused { reason, .. } => problem("MESSAGE_REFUSED", reason),
            EventKind::Stuck { reason, .. } => problem("STUCK", reason),
            EventKind::WelcomeUnusable { reason } => problem("WELCOME_UNUSABLE", reason),
            EventKind::LogRejected { reason } => problem("LOG_REJECTED", reason),
            EventKind::ModeChanged { .. }
            | EventKind::PutAside { .. }
            | EventKind::StatesDeleted { .. }
            | EventKind::Proposed { .. }
            | EventKind::PolicyChanged { .. } => return None,
        })
    }

    fn said(&mut self, open: &Open, group: &GroupId, stored: StoredMessage) -> Event {
        let untrimmed = self.untrimmed.entry(group.clone()).or_default();
        *untrimmed += 1;
        if *untrimmed >= TRIM_MESSAGES.min(open.kept_messages / 10) && open.trim(group).is_ok() {
            *untrimmed = 0;
        }
        let entry = if let Place::Canonical { seq } = stored.place { Some(seq as f64) } else { None };
        Event::Message { message: message(open, group, stored), entry }
    }

    /// `seq`: nothing on a branch.
    fn commit(&mut self, group: &GroupId, seq: Option<u64>, epoch: u64, by: &[u8], state: String) -> Event {
        let (added, removed) = self.members.remove(group).unwrap_or_default();
        let (is_provisional, seq) = (seq.is_none(), seq.unwrap_or_default() as f64);
        Event::Commit { seq, epoch: epoch as f64, by: name(by), added, removed, state, is_provisional }
    }
}

/// A step that makes more events than the queue holds loses the oldest.
fn drain<T: Clone>(events: &mut Receiver<T>) -> Vec<T> {
    let mut all = Vec::new();
    loop {
        match events.try_recv() {
            Ok(event) => all.push(event),
            Err(TryRecvError::Lagged(missed)) => {
                let failure = Failure::new(
                    "LAGGED",
                    format!("{missed} events were not told: read the groups' messages"),
                );
                output(Output::Event { group: None, event: Event::Problem { failure } });
            }
            Err(TryRecvError::Empty | TryRecvError::Closed) => return all,
        }
    }
}

fn dimls_event(open: &Open, heard: Heard) -> Option<Event> {
    let problem = |reason, message: String| Event::Problem { failure: Failure::new(reason, message) };
    let commit = |epoch: u64, by: &[u8], removed| {
        let (epoch, by, state) = (epoch as f64, name(by), String::new());
        Event::Commit { seq: 0.0, epoch, by, added: Vec::new(), removed, state, is_provisional: false }
    };
    let event = match heard {
        Heard::Problem(text) => return Some(problem("NOT_FOLLOWED", text)),
        Heard::Event(event) => event,
    };
    Some(match event {
        dimls::Event::Message(said) => Event::Message { message: dimls_message(open, said), entry: None },
        dimls::Event::Entered { owner, epoch, .. } => commit(epoch, owner.as_bytes(), Vec::new()),
        dimls::Event::Removed { member, by } if member == *open.client.id() => {
            Event::Left { reason: "removed", by: name(by.as_bytes()) }
        }
        dimls::Event::Removed { member, by } => commit(0, by.as_bytes(), vec![name(member.as_bytes())]),
        dimls::Event::Rejected { owner, seq, reason } => {
            let failure = Failure::new("UNREADABLE", reason);
            Event::Unreadable { seq: seq as f64, author: name(owner.as_bytes()), failure }
        }
        dimls::Event::Lost { owner } => problem(
            "STUCK",
            format!("{} cannot be read until it has added this client again", name(owner.as_bytes())),
        ),
        dimls::Event::Waiting { .. } => return None,
    })
}

/// The notices that no other event tells of.
fn notices(open: &Open) -> Vec<(Id, Event)> {
    let event = |(group, notice): (GroupId, Notice)| {
        let event = match notice {
            Notice::KeysKeptLonger { past_epochs } => Event::KeysKeptLonger { past_epochs },
            Notice::KeyChanged { .. } => {
                let stored = open.client.notices_with_seq(&group).unwrap_or_default();
                let seq = stored.iter().rfind(|(_, stored)| *stored == notice).map_or(0, |(seq, _)| *seq);
                Event::KeyChanged(key_change((seq, notice))?)
            }
            Notice::NewDevice { member } => Event::NewDevice { member: name(&member) },
            Notice::InvitedTwice { ref member } => conflict("invitedTwice", member, &notice),
            Notice::InvitationWithdrawn { ref member } => conflict("invitationWithdrawn", member, &notice),
            Notice::NotCreated { .. } => conflict("notCreated", &[], &notice),
            Notice::RolesChanged => Event::RolesChanged,
            Notice::Renamed { by, name: to } => Event::Renamed { by: name(&by), to },
            Notice::NameReverted { by, name: to } => {
                Event::Renamed { by: name(&by), to: to.unwrap_or_default() }
            }
            Notice::Overstepped { by, reason } => Event::Overstepped { by: name(&by), reason },
            Notice::RemovedAsGone { by, member } => {
                Event::RemovedAsGone { by: name(&by), member: name(&member) }
            }
            _ => return None,
        };
        Some((Id::Ordered(group), event))
    };
    open.client.take_new_notices().unwrap_or_default().into_iter().filter_map(event).collect()
}

fn conflict(reason: &'static str, member: &[u8], notice: &Notice) -> Event {
    Event::Conflict {
        reason,
        member: if member.is_empty() { String::new() } else { name(member) },
        message: notice.to_string(),
    }
}

fn key_change((seq, notice): (u64, Notice)) -> Option<KeyChange> {
    let Notice::KeyChanged { member, signature_key } = notice else { return None };
    Some(KeyChange { member: name(&member), signature_key: signature_key.into(), seq: seq as f64 })
}

/// Provisional messages that the log has decided about, oldest first.
fn settled(open: &Open) -> Vec<(Id, Event)> {
    let mut events = Vec::new();
    open.provisional.borrow_mut().retain(|group, waiting: &mut BTreeSet<u64>| {
        while let Some(&seq) = waiting.first() {
            let stored = open.client.messages(group, seq.saturating_sub(1), 1).unwrap_or_default();
            if stored.iter().any(|stored| stored.seq == seq && matches!(stored.place, Place::Branch { .. })) {
                return true;
            }
            waiting.remove(&seq);
            events.push((Id::Ordered(group.clone()), Event::Settled { seq: seq as f64 }));
        }
        false
    });
    events
}

/// A message for the program, which is told later what becomes of a provisional one.
pub(crate) fn message(open: &Open, group: &GroupId, stored: StoredMessage) -> Message {
    let is_provisional = matches!(stored.place, Place::Branch { .. });
    if is_provisional {
        open.provisional.borrow_mut().entry(group.clone()).or_default().insert(stored.seq);
    }
    Message {
        seq: stored.seq as f64,
        epoch: stored.epoch as f64,
        is_own: open.is_own(&stored.sender),
        id: stored.item.map(|item| item as f64),
        message_id: open.client.message_id(group, stored.seq).ok().flatten().map(|id| id.to_string()),
        accepted_at: open.client.accepted_ms(group, stored.seq).ok().flatten().map(|ms| ms as f64),
        sender: name(&stored.sender),
        data: stored.body.into(),
        is_provisional,
    }
}

pub(crate) fn dimls_message(open: &Open, said: DgroupMessage) -> Message {
    Message {
        seq: said.number as f64,
        epoch: said.epoch as f64,
        sender: name(said.sender.as_bytes()),
        is_own: open.is_own(said.sender.as_bytes()),
        id: None,
        message_id: None,
        accepted_at: None,
        data: said.body.into(),
        is_provisional: false,
    }
}

fn status(status: &Status) -> &'static str {
    match status {
        Status::Active | Status::Stuck { .. } => "member",
        Status::Joining | Status::Waiting => "joining",
        Status::Left(LeftReason::Left) => "left",
        Status::Left(LeftReason::Removed { .. } | LeftReason::RemovedUnseen) => "removed",
        Status::Left(LeftReason::NeverJoined) => "refused",
        Status::Closed => "closed",
    }
}

pub(crate) fn view(open: &Open, id: &Id) -> Result<View, Failure> {
    let mut view = View {
        id: id.hex(),
        kind: Kind::Dimls,
        status: "member",
        epoch: 0.0,
        seq: 0.0,
        next: None,
        members: Vec::new(),
        authenticator: Default::default(),
        key_changes: Vec::new(),
        name: None,
        roles: None,
        inviter: None,
        is_unaccepted: false,
        is_invitation: false,
        is_provisional: false,
    };
    match id {
        Id::Ordered(_) if open.is_shadowed(id) => return self::view(open, &open.find(&view.id)?),
        Id::Ordered(group) => {
            let of = open.client.group(group)?;
            view.kind = if of.kind == GroupKind::Demls { Kind::Demls } else { Kind::Mls };
            (view.status, view.is_provisional) = (status(&of.status), of.provisional);
            (view.epoch, view.seq) = (of.epoch as f64, of.seq as f64);
            view.next = open.client.successor(group)?.map(|next| hex::encode(next.as_bytes()));
            view.members = of.members.iter().map(|member| name(member)).collect();
            view.name = open.client.shared_name(group)?;
            // They stand in the group's state, which only a member has.
            view.roles = open.client.roles(group).ok().flatten().map(roles);
            view.inviter = open.client.inviter(group)?.map(|inviter| name(&inviter));
            (view.is_unaccepted, view.is_invitation) =
                (open.is_unaccepted(group), open.is_invitation(group)?);
            view.authenticator = of.epoch_authenticator.into();
            view.key_changes =
                open.client.notices_with_seq(group)?.into_iter().filter_map(key_change).collect();
        }
        Id::Dimls(group) => {
            let (of, next) =
                open.dgroups.session(group)?.with(|session| (session.view(), session.successor()));
            view.next = next.map(|next| hex::encode(next.0));
            view.status = if of.removed_by.is_some() { "removed" } else { "member" };
            view.epoch = of.epoch as f64;
            // Who has not joined yet reads nothing.
            let readers = of.peers.iter().filter(|peer| peer.in_own_group).map(|peer| &peer.client);
            view.members = readers.chain([open.client.id()]).map(|client| name(client.as_bytes())).collect();
        }
    }
    view.members.sort();
    view.members.dedup();
    Ok(view)
}

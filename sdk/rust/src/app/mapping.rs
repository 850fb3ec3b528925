//! Maps the client's updates to the events of an app.

use std::collections::{BTreeMap, BTreeSet};

use group_log::GroupId;

use super::{
    App, Error, ErrorReason, EventKind, Failure, Group, GroupStatus, Invitations, KeyChange,
    group::key_change, safe, whose,
};
use crate::{
    AnyGroupId, LeftReason, Mode, Notice, Status, Transient,
    client::{Backlog, UpdateEvent},
    dimls::{self, groups::Heard},
    event::EventKind as Logged,
    store::rows::Record,
    text::name,
};

/// After this many new messages, or a tenth of those that are kept, the oldest are deleted. That rewrites a
/// file on some hosts.
const TRIM_MESSAGES: u64 = 1000;

type Output = (Option<AnyGroupId>, EventKind);

/// The state that one subscription keeps between events.
pub(super) struct Mapper {
    /// The devices that have joined and left, for the next `Commit`.
    members: BTreeMap<GroupId, (Vec<String>, Vec<String>)>,
    untrimmed: BTreeMap<AnyGroupId, u64>,
    /// The groups that emit `Joined` once they are accepted.
    invitations: BTreeSet<AnyGroupId>,
}

/// The events that are mapped together.
struct Batch {
    /// Whether more than its timeline has changed, by group.
    changed: BTreeMap<Option<AnyGroupId>, bool>,
    events: Vec<Output>,
}

impl Batch {
    fn push(&mut self, group: &Group, kind: EventKind) {
        // A state costs as much as the group is large, which a message must not.
        let has_new_state = !matches!(
            kind,
            EventKind::Message { .. }
                | EventKind::ItemChanged { .. }
                | EventKind::Settled { .. }
                | EventKind::Reordered
        );
        self.change(group.id.clone(), has_new_state);
        self.events.push((Some(group.id.clone()), kind));
    }

    fn change(&mut self, group: AnyGroupId, has_new_state: bool) {
        *self.changed.entry(Some(group)).or_default() |= has_new_state;
    }
}

impl Mapper {
    pub(super) fn new(app: &App) -> Self {
        let waiting = if asks(app) { app.invitations().unwrap_or_default() } else { Vec::new() };
        Mapper {
            members: BTreeMap::new(),
            untrimmed: BTreeMap::new(),
            invitations: waiting.into_iter().map(|group| group.id).collect(),
        }
    }

    /// `Changed` comes first, so that an app has the new state of a group when it handles the group's other
    /// events.
    pub(super) fn map(&mut self, app: &App, backlog: Backlog) -> Vec<Output> {
        let mut batch = Batch { changed: backlog.changed, events: Vec::new() };
        if backlog.missed > 0 {
            batch.changed.insert(None, true);
            batch.events.push((None, EventKind::Lagged { events: backlog.missed }));
        }
        let accepted: Vec<_> =
            self.invitations.extract_if(.., |id| !app.handle(id.clone()).is_unaccepted()).collect();
        accepted
            .into_iter()
            .map(|id| app.handle(id))
            .filter(Group::is_open)
            .for_each(|group| batch.push(&group, EventKind::Joined));
        for (group, event) in backlog.events {
            batch.changed.extend(matches!(event, UpdateEvent::Revoked(_)).then_some((None, true)));
            match group {
                Some(id) => self.in_group(&mut batch, &app.handle(id), event),
                None => batch.events.extend(of_client(event).map(|kind| (None, kind))),
            }
        }
        self.trim(app);
        finish(app, batch)
    }

    fn in_group(&mut self, batch: &mut Batch, group: &Group, event: UpdateEvent) {
        match event {
            UpdateEvent::Logged(kind) => {
                if let Ok(id) = group.logged("has no log") {
                    self.logged(batch, group, id, kind);
                }
            }
            UpdateEvent::Dimls(heard) => self.dimls(batch, group, heard),
            UpdateEvent::Notice(seq, notice) => {
                let is_routine = matches!(notice, Notice::Renamed { .. } | Notice::RolesChanged);
                let text = (!is_routine).then(|| EventKind::Notice { message: notice.to_string() });
                typed(seq, &notice).into_iter().chain(text).for_each(|kind| batch.push(group, kind));
            }
            UpdateEvent::Settled(seq) => {
                // Reactions, edits and deletions have had no `Message` event.
                if group.record(seq).ok().flatten().is_none_or(|record| record.message.header.kind.is_item())
                {
                    batch.push(group, EventKind::Settled { seq: safe(seq) });
                }
            }
            UpdateEvent::Reordered => batch.push(group, EventKind::Reordered),
            UpdateEvent::Expired(id) => batch.push(group, EventKind::ItemChanged { id: id.to_string() }),
            UpdateEvent::Transient(heard) => {
                batch.events.push((Some(group.id.clone()), transient(&group.app, heard)))
            }
            // The group has not changed.
            UpdateEvent::Problem(error) => {
                let error = Error::from(error.duplicate()).into();
                batch.events.push((Some(group.id.clone()), EventKind::Problem { error }))
            }
            UpdateEvent::Left => {
                self.invitations.remove(&group.id);
                batch.push(group, EventKind::Left { reason: GroupStatus::Left, by: String::new() })
            }
            UpdateEvent::OwnDimlsCommit
            | UpdateEvent::ChangeFailed(_)
            | UpdateEvent::Connection(_)
            | UpdateEvent::Revoked(_) => {}
        }
    }

    fn trim(&mut self, app: &App) {
        let due = app.0.settings.kept_messages.map_or(0, |kept| TRIM_MESSAGES.min(kept / 10));
        self.untrimmed.retain(|id, count| *count < due || app.handle(id.clone()).trim().is_err());
    }

    fn logged(&mut self, batch: &mut Batch, group: &Group, id: &GroupId, kind: Logged) {
        let client = group.app.client();
        let event = match kind {
            Logged::MessageReceived { seq, .. } | Logged::MessageSent { seq, .. } => {
                return self.message(batch, group, seq, group.record(seq).ok().flatten());
            }
            Logged::Joined { .. } if group.is_unaccepted() && !group.continues_accepted_conversation() => {
                if asks(&group.app) {
                    self.invitations.insert(group.id.clone());
                } else {
                    batch.push(group, EventKind::Joined);
                }
                EventKind::Invited {
                    inviter: client
                        .inviter(id)
                        .ok()
                        .flatten()
                        .map(|inviter| whose(&inviter).0)
                        .unwrap_or_default(),
                }
            }
            Logged::Joined { .. } => {
                // If this fails, the next start does it.
                _ = client.confirm_group(id);
                EventKind::Joined
            }
            Logged::MemberAdded { member } => {
                self.members.entry(id.clone()).or_default().0.push(name(&member));
                EventKind::MemberAdded { member: name(&member) }
            }
            Logged::MemberRemoved { member } => {
                self.members.entry(id.clone()).or_default().1.push(name(&member));
                EventKind::MemberRemoved { member: name(&member) }
            }
            // Creating a group is no commit.
            Logged::EpochChanged { epoch: 0, .. } => return batch.change(group.id.clone(), true),
            Logged::EpochChanged { seq, epoch, state_id, by, .. } => {
                self.commit(id, Some(seq), epoch, &by, &state_id.0)
            }
            Logged::BranchAdvanced { epoch, state_id, by, .. } => {
                self.commit(id, None, epoch, &by, &state_id.0)
            }
            Logged::WentBack { from, to } => {
                EventKind::WentBack { from: hex::encode(from.0), to: to.map(|to| hex::encode(to.0)) }
            }
            Logged::ModeChanged { mode: mode @ (Mode::Ordered | Mode::Forked) } => {
                EventKind::Quorum { is_there: mode == Mode::Ordered }
            }
            Logged::Superseded { seq, by } => EventKind::Superseded { seq: safe(seq), by: name(&by) },
            Logged::EntriesMissed { first, last } => {
                EventKind::Missed { first: safe(first), last: safe(last) }
            }
            Logged::Left { reason } => {
                self.invitations.remove(&group.id);
                let by = if let LeftReason::Removed { by } = &reason { name(by) } else { String::new() };
                EventKind::Left { reason: (&Status::Left(reason)).into(), by }
            }
            Logged::Closed => {
                self.invitations.remove(&group.id);
                let by = match client.notices(id).unwrap_or_default().pop() {
                    Some(Notice::Closed { by }) => name(&by),
                    _ => name(client.id().as_bytes()),
                };
                EventKind::Left { reason: GroupStatus::Closed, by }
            }
            Logged::MessageUnreadable { seq, author, reason, .. } => unreadable(seq, &author, reason),
            Logged::MessageRefused { reason, .. } => problem(
                ErrorReason::MessageRefused,
                format!("a message was refused, and is not sent: {reason}"),
            ),
            Logged::Stuck { reason, .. } => {
                problem(ErrorReason::Stuck, format!("the group cannot be followed: {reason}"))
            }
            Logged::WelcomeUnusable { reason } => problem(
                ErrorReason::WelcomeUnusable,
                format!("an invitation cannot be used, and is needed again: {reason}"),
            ),
            Logged::LogRejected { reason } => {
                problem(ErrorReason::LogRejected, format!("the gateway shows an inconsistent log: {reason}"))
            }
            Logged::ModeChanged { .. }
            | Logged::PutAside { .. }
            | Logged::StatesDeleted { .. }
            | Logged::Proposed { .. }
            | Logged::PolicyChanged { .. } => {
                return batch.change(group.id.clone(), true);
            }
        };
        batch.push(group, event);
    }

    fn dimls(&mut self, batch: &mut Batch, group: &Group, heard: Heard) {
        let commit = |epoch: u64, by: &[u8], removed| {
            let (epoch, by, state) = (safe(epoch), name(by), String::new());
            EventKind::Commit { seq: 0, epoch, by, added: Vec::new(), removed, state, is_provisional: false }
        };
        let event = match heard {
            Heard::Problem(text) => problem(ErrorReason::NotFollowed, text),
            Heard::Event(dimls::Event::Message(message)) => {
                return self.message(
                    batch,
                    group,
                    message.number,
                    group.record_in_stream(&message).ok().flatten(),
                );
            }
            Heard::Event(dimls::Event::Entered { owner, epoch, .. }) => {
                commit(epoch, owner.as_bytes(), Vec::new())
            }
            Heard::Event(dimls::Event::Removed { member, by }) if member == *group.app.client().id() => {
                EventKind::Left { reason: GroupStatus::Removed, by: name(by.as_bytes()) }
            }
            Heard::Event(dimls::Event::Removed { member, by }) => {
                batch.push(group, EventKind::MemberRemoved { member: name(member.as_bytes()) });
                commit(0, by.as_bytes(), vec![name(member.as_bytes())])
            }
            Heard::Event(dimls::Event::Rejected { owner, seq, reason }) => {
                unreadable(seq, owner.as_bytes(), reason.to_string())
            }
            Heard::Event(dimls::Event::Lost { owner }) => problem(
                ErrorReason::Stuck,
                format!("{} cannot be read until they have added this client again", name(owner.as_bytes())),
            ),
            Heard::Event(dimls::Event::Waiting { .. }) => return,
        };
        batch.push(group, event);
    }

    /// The event is made from the stored message, so one that was deleted or has expired meanwhile shows no
    /// text.
    fn message(&mut self, batch: &mut Batch, group: &Group, seq: u64, record: Option<Record>) {
        let Some(record) = record else { return };
        *self.untrimmed.entry(group.id.clone()).or_default() += 1;
        let entry = record.entry.filter(|_| matches!(group.id, AnyGroupId::Logged(_))).map(safe);
        if let Some(target) = record.message.header.target_id() {
            if let Ok(Some(item)) = group.read(|timeline| Ok(timeline.reader.item(&target)?)) {
                batch.push(group, EventKind::ItemChanged { id: item.header.id.to_string() });
            }
        } else if let Some(message) = group.describe(seq, record) {
            batch.push(group, EventKind::Message { message, entry });
        }
    }

    /// `seq` is `None` on a branch.
    fn commit(
        &mut self,
        group: &GroupId,
        seq: Option<u64>,
        epoch: u64,
        by: &[u8],
        state: &[u8],
    ) -> EventKind {
        let (added, removed) = self.members.remove(group).unwrap_or_default();
        let (is_provisional, seq, state) = (seq.is_none(), safe(seq.unwrap_or_default()), hex::encode(state));
        EventKind::Commit { seq, epoch: safe(epoch), by: name(by), added, removed, state, is_provisional }
    }
}

fn asks(app: &App) -> bool {
    app.0.settings.invitations == Invitations::Ask
}

/// Adds `Changed` and `Forgotten`, and drops what the app must not see.
fn finish(app: &App, Batch { changed, events }: Batch) -> Vec<Output> {
    let (mut outputs, mut forgotten, mut muted) = (Vec::new(), Vec::new(), BTreeMap::new());
    for (group, has_new_state) in changed {
        match group {
            Some(id) if has_new_state && !app.is_known(&id) => {
                forgotten.push((Some(id), EventKind::Forgotten))
            }
            group => outputs.push((group, EventKind::Changed { has_new_state })),
        }
    }
    outputs.extend(events.into_iter().filter(|(group, kind)| {
        let is_muted = |id: &AnyGroupId| {
            *muted.entry(id.clone()).or_insert_with(|| asks(app) && app.handle(id.clone()).is_unaccepted())
        };
        matches!(kind, EventKind::Invited { .. } | EventKind::Renamed { .. } | EventKind::Left { .. })
            || !group.as_ref().is_some_and(is_muted)
    }));
    outputs.extend(forgotten);
    outputs.retain(|(group, _)| !group.as_ref().is_some_and(|id| app.is_shadowed(id)));
    outputs
}

/// Maps an event that concerns the whole client.
fn of_client(event: UpdateEvent) -> Option<EventKind> {
    match event {
        UpdateEvent::ChangeFailed(failed) => {
            let error = Failure { reason: ErrorReason::ChangeFailed, message: failed.to_string() };
            Some(EventKind::ChangeFailed { change: failed.change.into(), error })
        }
        UpdateEvent::Connection(state) => Some(EventKind::Connection { state }),
        UpdateEvent::Revoked(refusal) => Some(EventKind::Problem { error: Error::from(refusal).into() }),
        _ => None,
    }
}

fn typed(seq: u64, notice: &Notice) -> Option<EventKind> {
    let conflict = |reason: &str, member: String| EventKind::Conflict {
        reason: reason.into(),
        member,
        message: notice.to_string(),
    };
    Some(match notice {
        Notice::KeysKeptLonger { past_epochs } => EventKind::KeysKeptLonger { past_epochs: *past_epochs },
        Notice::KeyChanged { .. } => {
            let KeyChange { member, signature_key, seq } = key_change((seq, notice.clone()))?;
            EventKind::KeyChanged { member, signature_key, seq }
        }
        Notice::NewDevice { member } => {
            let (person, device) = whose(member);
            EventKind::NewDevice { member: name(member), person, device }
        }
        Notice::InvitedTwice { member } => conflict("invitedTwice", name(member)),
        Notice::InvitationWithdrawn { member } => conflict("invitationWithdrawn", name(member)),
        Notice::NotCreated { .. } => conflict("notCreated", String::new()),
        Notice::RolesChanged => EventKind::RolesChanged,
        Notice::Renamed { by, name: to } => EventKind::Renamed { by: name(by), name: to.clone() },
        Notice::NameReverted { by, name: to } => {
            EventKind::Renamed { by: name(by), name: to.clone().unwrap_or_default() }
        }
        Notice::Overstepped { by, reason } => EventKind::Overstepped { by: name(by), reason: reason.clone() },
        Notice::RemovedAsGone { by, member } => {
            EventKind::RemovedAsGone { by: name(by), member: name(member) }
        }
        // These have had their events.
        Notice::EntriesMissed { .. } | Notice::Closed { .. } => return None,
        // It has only its text, because apps may rely on the reasons of a conflict being all that there are.
        Notice::ChangeRefused { .. } => return None,
    })
}

fn transient(app: &App, Transient { sender, body, .. }: Transient) -> EventKind {
    let ((person, device), text) = (whose(&sender), String::from_utf8_lossy(&body).into());
    EventKind::Transient {
        sender: name(&sender),
        person,
        device,
        is_own: app.is_own(&sender),
        data: body.into(),
        text,
    }
}

fn problem(reason: ErrorReason, message: String) -> EventKind {
    EventKind::Problem { error: Failure { reason, message } }
}

fn unreadable(seq: u64, author: &[u8], why: String) -> EventKind {
    let message = format!("a message of {} cannot be read: {why}", name(author));
    EventKind::Unreadable {
        seq: safe(seq),
        author: name(author),
        error: Failure { reason: ErrorReason::Unreadable, message },
    }
}

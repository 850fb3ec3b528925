//! What a client tells its app.

use std::sync::Arc;

use mls_client::{
    EventKind, LeftReason, Mode, Place, StoredMessage,
    dimls::{self, DgroupId, groups::Heard},
};

use crate::{
    group::{ChatMessage, Group, Id, received, stored},
    open::{Core, name_of},
};

/// Something that happened. It was stored before it is told.
#[derive(uniffi::Enum)]
pub enum Event {
    /// This client is in the group now.
    Joined {
        /// The group.
        group: Arc<Group>,
    },
    /// Somebody has said something; this client, too.
    Message {
        /// The group.
        group: Arc<Group>,
        /// What.
        message: ChatMessage,
    },
    /// A commit began a new epoch. In a DiMLS group, one of the Send Group of its author.
    Epoch {
        /// The group.
        group: Arc<Group>,
        /// The new epoch.
        epoch: u64,
        /// Who committed.
        by: String,
    },
    /// Somebody was added.
    Added {
        /// The group.
        group: Arc<Group>,
        /// Who.
        member: String,
    },
    /// Somebody else was removed.
    Removed {
        /// The group.
        group: Arc<Group>,
        /// Who.
        member: String,
    },
    /// A commit of this client lost its epoch to another one. It is built again.
    Superseded {
        /// The group.
        group: Arc<Group>,
        /// Who was faster.
        by: String,
    },
    /// A quorum orders the group again, or it does not. A DeMLS group goes on all the same.
    Quorum {
        /// The group.
        group: Arc<Group>,
        /// Whether one does.
        is_there: bool,
    },
    /// This client is no longer in the group. Its keys of the group are deleted.
    Left {
        /// The group.
        group: Arc<Group>,
        /// Who removed it. Nothing if it left by itself, the group was closed, or nobody can tell.
        by: Option<String>,
    },
    /// This client was away for longer than the log is kept, and never sees these entries.
    Missed {
        /// The group.
        group: Arc<Group>,
        /// The number of the first.
        first: u64,
        /// The number of the last.
        last: u64,
    },
    /// Something that a person may want to know of, such as each of a group's `notices`, or a stored change that has failed. The client goes on.
    Problem {
        /// The group, if it is about one.
        group: Option<Arc<Group>>,
        /// What, and what helps.
        text: String,
    },
    /// The app was slow to take events, and these are gone. Messages are not: `messages` has them all.
    Lagged {
        /// How many.
        events: u64,
    },
}

/// Something that changes who can read a group, or what this client has read of it.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct Notice {
    /// One sentence for the user.
    pub text: String,
    /// The member who has a new signature key, if that is what has happened. May be this client.
    pub new_key_of: Option<String>,
    /// The id of a member's new device, if that is what has happened.
    #[uniffi(default = None)]
    pub new_device: Option<String>,
    /// The group's new shared name, if that is what has happened.
    #[uniffi(default = None)]
    pub new_name: Option<String>,
}

impl From<mls_client::Notice> for Notice {
    fn from(notice: mls_client::Notice) -> Self {
        let new_key_of = match &notice {
            mls_client::Notice::KeyChanged { member, .. } => Some(name_of(member)),
            _ => None,
        };
        let (new_device, new_name) = match &notice {
            mls_client::Notice::NewDevice { member } => (Some(name_of(member)), None),
            mls_client::Notice::Renamed { name, .. } => (None, Some(name.clone())),
            mls_client::Notice::NameReverted { name, .. } => (None, name.clone()),
            _ => (None, None),
        };
        Notice { text: notice.to_string(), new_key_of, new_device, new_name }
    }
}

/// What is told of something in a group that has an order; nothing for what only the client itself needs.
pub(crate) fn ordered(core: &Arc<Core>, event: mls_client::Event) -> Option<Event> {
    let group = Group::new(core, Id::Ordered(event.group.clone()));
    let me = core.id();
    let said = |seq, place: Place, epoch, sender, body| {
        stored(
            StoredMessage { seq, place, epoch, sender, item: None, body },
            core.accepted_ms(&event.group, seq),
            core.message_id(&event.group, seq),
            me,
        )
    };
    Some(match event.kind {
        EventKind::Joined { .. } => Event::Joined { group },
        EventKind::MessageReceived { seq, place, epoch, sender, body } => {
            Event::Message { group, message: said(seq, place, epoch, sender, body) }
        }
        EventKind::MessageSent { seq, place, epoch, body } => {
            Event::Message { group, message: said(seq, place, epoch, me.as_bytes().to_vec(), body) }
        }
        EventKind::EpochChanged { epoch, by, .. } | EventKind::BranchAdvanced { epoch, by, .. } => {
            Event::Epoch { group, epoch, by: name_of(&by) }
        }
        EventKind::MemberAdded { member } => Event::Added { group, member: name_of(&member) },
        EventKind::MemberRemoved { member } => Event::Removed { group, member: name_of(&member) },
        EventKind::Superseded { by, .. } => Event::Superseded { group, by: name_of(&by) },
        EventKind::ModeChanged { mode } => match mode {
            Mode::Ordered => Event::Quorum { group, is_there: true },
            Mode::Forked => Event::Quorum { group, is_there: false },
            Mode::Suspect | Mode::Reconciling | Mode::Unspecified => return None,
        },
        EventKind::Left { reason: LeftReason::Removed { by } } => {
            Event::Left { group, by: Some(name_of(&by)) }
        }
        EventKind::Left { .. } | EventKind::Closed => Event::Left { group, by: None },
        EventKind::EntriesMissed { first, last } => Event::Missed { group, first, last },
        kind @ (EventKind::MessageRefused { .. }
        | EventKind::MessageUnreadable { .. }
        | EventKind::Stuck { .. }
        | EventKind::WelcomeUnusable { .. }
        | EventKind::LogRejected { .. }) => Event::Problem { group: Some(group), text: problem(kind) },
        EventKind::PutAside { .. }
        | EventKind::WentBack { .. }
        | EventKind::StatesDeleted { .. }
        | EventKind::Proposed { .. }
        | EventKind::PolicyChanged { .. } => return None,
    })
}

fn problem(kind: EventKind) -> String {
    match kind {
        EventKind::MessageRefused { reason, .. } => {
            format!("a message was refused, and is not sent: {reason}")
        }
        EventKind::MessageUnreadable { author, reason, .. } => {
            format!("a message of {} cannot be read: {reason}", name_of(&author))
        }
        EventKind::Stuck { reason, .. } => format!("the group cannot be followed: {reason}"),
        EventKind::WelcomeUnusable { reason } => {
            format!("an invitation cannot be used, and is needed again: {reason}")
        }
        EventKind::LogRejected { reason } => format!("the gateway shows a log that cannot be: {reason}"),
        other => format!("{other:?}"),
    }
}

/// What is told of something in a DiMLS group.
pub(crate) fn unordered(core: &Arc<Core>, id: DgroupId, heard: Heard) -> Option<Event> {
    let group = Group::new(core, Id::Dimls(id));
    let name = |client: &mls_client::ClientId| name_of(client.as_bytes());
    let event = match heard {
        Heard::Problem(text) => return Some(Event::Problem { group: Some(group), text }),
        Heard::Event(event) => event,
    };
    Some(match event {
        dimls::Event::Message(message) => Event::Message { group, message: received(message, core.id()) },
        dimls::Event::Entered { owner, epoch, .. } => Event::Epoch { group, epoch, by: name(&owner) },
        dimls::Event::Removed { member, by } if member == *core.id() => {
            Event::Left { group, by: Some(name(&by)) }
        }
        dimls::Event::Removed { member, .. } => Event::Removed { group, member: name(&member) },
        dimls::Event::Lost { owner } => {
            let text = format!(
                "{} cannot be read until it has added this client again, which it is asked for",
                name(&owner)
            );
            Event::Problem { group: Some(group), text }
        }
        dimls::Event::Rejected { owner, reason, .. } => {
            let text = format!("something of {} was rejected: {reason}", name(&owner));
            Event::Problem { group: Some(group), text }
        }
        dimls::Event::Waiting { .. } => return None,
    })
}

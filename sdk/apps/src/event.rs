//! The events of a client.

use std::sync::Arc;

use mls_client::{
    app::{self, EventKind, Events, GroupStatus},
    text::name,
};
use tokio::sync::Mutex;

use crate::{
    group::{ChatMessage, Group},
    open::Core,
};

/// Something that has happened, as `Client.events` yields it.
#[derive(uniffi::Record)]
pub struct ClientEvent {
    /// The group, unless the event concerns the whole client.
    pub group: Option<Arc<Group>>,
    /// What has happened.
    pub kind: EventKind,
}

/// A subscription to the events of a client. `Client.events` wraps it for `async for` in Python, and as a `Flow` in Kotlin.
#[derive(uniffi::Object)]
pub struct EventStream {
    core: Arc<Core>,
    events: Mutex<Events>,
}

impl EventStream {
    pub(crate) fn new(core: &Arc<Core>, events: Events) -> Self {
        EventStream { core: Arc::clone(core), events: Mutex::new(events) }
    }
}

#[uniffi::export]
impl EventStream {
    /// Waits for the next event. There is none once the client has stopped. Cancelling the call loses no event.
    pub async fn next(&self) -> Option<ClientEvent> {
        let app::Event { group, kind, .. } =
            self.core.stopped.run_until_cancelled(self.events.lock().await.next()).await??;
        Some(ClientEvent { group: group.map(|group| Group::new(&self.core, &group)), kind })
    }
}

/// The most common events, as `Client.next_event` returns them. `Client.events` has all, with more fields.
// It gets no more variants, because Kotlin programs match on it exhaustively.
#[derive(uniffi::Enum)]
pub enum Event {
    /// This client has become a member.
    Joined {
        /// The group.
        group: Arc<Group>,
    },
    /// A message has arrived, or one of this device was sent.
    Message {
        /// The group.
        group: Arc<Group>,
        /// The message.
        message: ChatMessage,
    },
    /// A commit has begun a new epoch. In a DiMLS group, it is one of its author's Send Group.
    Epoch {
        /// The group.
        group: Arc<Group>,
        /// The new epoch.
        epoch: u64,
        /// The committer.
        by: String,
    },
    /// A device has joined the group.
    Added {
        /// The group.
        group: Arc<Group>,
        /// Its client id.
        member: String,
    },
    /// Another device is no longer in the group.
    Removed {
        /// The group.
        group: Arc<Group>,
        /// Its client id.
        member: String,
    },
    /// A commit of this client has lost its epoch to another one, and is built again.
    Superseded {
        /// The group.
        group: Arc<Group>,
        /// The other committer.
        by: String,
    },
    /// A DeMLS group continues without a quorum, or has one again.
    Quorum {
        /// The group.
        group: Arc<Group>,
        /// Whether it has one.
        is_there: bool,
    },
    /// This client is no longer a member, and has deleted the group's keys.
    Left {
        /// The group.
        group: Arc<Group>,
        /// The member who has removed this client, if one has and that is known.
        by: Option<String>,
    },
    /// This client has resynced, and never reads these entries.
    Missed {
        /// The group.
        group: Arc<Group>,
        /// The number of the first.
        first: u64,
        /// The number of the last.
        last: u64,
    },
    /// Something that the user should see: a notice about keys or devices, or a failure in the background.
    Problem {
        /// The group, if it concerns one.
        group: Option<Arc<Group>>,
        /// The cause and the remedy.
        text: String,
    },
    /// The app has read events too slowly, and some were dropped. No message is lost.
    Lagged {
        /// How many.
        events: u64,
    },
}

impl Event {
    fn of(core: &Arc<Core>, ClientEvent { group, kind }: ClientEvent) -> Option<Event> {
        Some(match kind {
            EventKind::Joined => Event::Joined { group: group? },
            EventKind::Message { message, .. } => Event::Message { group: group?, message: message.into() },
            // In a DiMLS group a removal is no epoch.
            EventKind::Commit { epoch, by, .. } if epoch > 0 => Event::Epoch { group: group?, epoch, by },
            EventKind::MemberAdded { member } => Event::Added { group: group?, member },
            EventKind::MemberRemoved { member } => Event::Removed { group: group?, member },
            EventKind::Superseded { by, .. } => Event::Superseded { group: group?, by },
            EventKind::Quorum { is_there } => Event::Quorum { group: group?, is_there },
            EventKind::Left { reason, by } => Event::Left {
                group: group?,
                by: Some(by).filter(|by| reason == GroupStatus::Removed && !by.is_empty()),
            },
            EventKind::Missed { first, last } => Event::Missed { group: group?, first, last },
            EventKind::Notice { message } => Event::Problem { group, text: message },
            EventKind::Problem { error } | EventKind::Unreadable { error, .. } => {
                Event::Problem { group, text: error.message }
            }
            EventKind::ChangeFailed { change, error } => Event::Problem {
                group: change.group_id.and_then(|id| Group::with_id(core, &id).ok()),
                text: error.message,
            },
            EventKind::Lagged { events } => Event::Lagged { events },
            _ => return None,
        })
    }

    pub(crate) async fn next(stream: &EventStream) -> Option<Event> {
        loop {
            if let Some(event) = Event::of(&stream.core, stream.next().await?) {
                return Some(event);
            }
        }
    }
}

/// Something that affects who can read a group, or what this client has read of it.
#[derive(Debug, Clone, PartialEq, Eq, uniffi::Record)]
pub struct Notice {
    /// One sentence for the user.
    pub text: String,
    /// The member who has a new signature key, if the notice is about that. It may be this client.
    pub new_key_of: Option<String>,
    /// The client id of a member's new device, if the notice is about that.
    #[uniffi(default = None)]
    pub new_device: Option<String>,
    /// The group's new name, if the notice is about that.
    #[uniffi(default = None)]
    pub new_name: Option<String>,
}

impl From<mls_client::Notice> for Notice {
    fn from(notice: mls_client::Notice) -> Self {
        let plain = Notice { text: notice.to_string(), new_key_of: None, new_device: None, new_name: None };
        match notice {
            mls_client::Notice::KeyChanged { member, .. } => {
                Notice { new_key_of: Some(name(&member)), ..plain }
            }
            mls_client::Notice::NewDevice { member } => Notice { new_device: Some(name(&member)), ..plain },
            mls_client::Notice::Renamed { name, .. } => Notice { new_name: Some(name), ..plain },
            mls_client::Notice::NameReverted { name, .. } => Notice { new_name: name, ..plain },
            _ => plain,
        }
    }
}

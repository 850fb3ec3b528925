// The data that apps receive, in every language. sdk/apps includes this file for UniFFI, and the TypeScript types are generated from it.
//
// Ids of groups and messages are in hex. People and devices are named as `text::name` shows them. Times are in milliseconds since 1970. No
// number is above 2^53, so JavaScript represents all of them.

/// The kind of a group. It never changes.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub enum GroupKind {
    /// One agreed order. The group waits while there is no quorum.
    Mls,
    /// One agreed order. The group continues on every side of a partition, and merges afterwards.
    Demls,
    /// No agreed order and no quorum. The members are fixed when the group is created.
    Dimls,
}

/// Whether this client is in a group.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub enum GroupStatus {
    /// The creation or the join has not completed.
    Joining,
    /// This client is a member.
    Member,
    /// This client has left, or knows the group only from an archive.
    Left,
    /// Another member has removed this client.
    Removed,
    /// The group was closed or deleted.
    Closed,
    /// The service has rejected the creation or the join.
    Refused,
}

/// How far a message has come.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub enum Delivery {
    /// It is in this device's outbox, or has a `failure`.
    Sending,
    /// A gateway without a quorum has accepted it, and this device cannot confirm yet that it has arrived. Its place in the timeline may change.
    Provisional,
    /// It is in the log. In a DiMLS group, it is in its sender's stream.
    Sent,
}

/// A reference to an encrypted file. The sender has chosen all of its fields.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Attachment {
    /// A suggested file name. Never use it as a path.
    pub filename: String,
    /// The media type, such as `image/png`.
    pub content_type: String,
    /// The size of the file in bytes, or 0 if it is unknown.
    pub size: u64,
    /// Where the sender has uploaded the ciphertext. The library never fetches this address.
    pub url: String,
    /// The SHA-256 of the ciphertext, which is its name in a store. Empty if the sender has given none.
    pub hash: String,
    /// The AES-128-GCM key. Empty if the sender has used another algorithm, or none.
    pub key: Bytes,
    /// The nonce.
    pub nonce: Bytes,
    /// The additional authenticated data.
    pub aad: Bytes,
}

/// What a timeline needs to lay out a picture before it is downloaded. The sender has chosen all of its fields.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Picture {
    /// In pixels, from 1 to 65535.
    pub width: u32,
    /// In pixels, from 1 to 65535.
    pub height: u32,
    /// A small image of up to 4000 bytes, or empty.
    pub preview: Bytes,
    /// `image/jpeg`, `image/png`, `image/webp` or `image/gif`. Empty without a preview.
    pub preview_type: String,
}

/// How far the files of a post are uploaded.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct UploadProgress {
    /// The bytes that were sent.
    pub done: u64,
    /// The bytes of all its files.
    pub total: u64,
}

/// The people who have reacted to a message with the same text.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Reaction {
    /// The text, usually one emoji.
    pub emoji: String,
    /// The people, in the order of their reactions.
    pub people: Vec<String>,
    /// Whether this client's person is among them.
    pub is_own: bool,
}

/// The beginning of the message that a reply refers to.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Quote {
    /// The author of that message.
    pub person: String,
    /// Up to 200 characters of its current text.
    pub text: String,
}

/// A message in a timeline, with its edits, deletion and reactions applied.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct TimelineItem {
    /// The id, which is the same at all members and does not change with edits.
    pub id: String,
    /// The client id of the device that has sent it.
    pub sender: String,
    /// The author.
    pub person: String,
    /// Whether this client's person is the author.
    pub is_own: bool,
    /// When the service accepted it. Until that is known, and in a DiMLS group, when this device stored it.
    pub time: u64,
    /// How far it has come.
    pub delivery: Delivery,
    /// The text, which is empty if the message is deleted. Show it as text, never as HTML.
    pub text: String,
    /// The media type of `data`. Empty for a plain message.
    pub content_type: String,
    /// The bytes of a plain message, or of the first inline part.
    pub data: Bytes,
    /// The attached files.
    pub attachments: Vec<Attachment>,
    /// The id of the message that this one replies to.
    pub reply_to: Option<String>,
    /// The beginning of that message, unless it is deleted or not on this device.
    pub quote: Option<Quote>,
    /// The thread that it belongs to: the id of the thread's first message.
    pub thread: Option<String>,
    /// The number of replies in the thread that begins with this message, up to 10 000.
    pub thread_replies: u32,
    /// The reactions, in the order of their first use.
    pub reactions: Vec<Reaction>,
    /// Whether its author has edited it.
    pub is_edited: bool,
    /// Whether its author or an admin has deleted it.
    pub is_deleted: bool,
    /// Whether it was sent without a push notification. It is then never unread.
    pub is_quiet: bool,
    /// Whether this person has yet to read it.
    pub is_unread: bool,
    /// When it expires and leaves the timeline.
    pub expires_at: Option<u64>,
    /// Why this message, or this device's edit, deletion or reaction of it, was not sent. It stays so until `retry` or `discard`.
    pub failure: Option<Failure>,
    /// Set if the item is no message. `sender` and `person` are then who has made the change, or empty if that is not known.
    pub change: Option<TimelineChange>,
    /// For each of `attachments`, in the same order: its size in pixels and its preview, if the sender has given them.
    pub pictures: Vec<Option<Picture>>,
    /// Set while a post with queued files is in the outbox.
    pub upload: Option<UploadProgress>,
}

/// What has changed in a group.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub enum TimelineChangeKind {
    /// A person has joined with their first device.
    Joined,
    /// A person has left.
    Left,
    /// Another member has removed or banned a person.
    Removed,
    /// The group has a new name.
    Renamed,
}

/// A change of a group's members or name.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct TimelineChange {
    /// What has changed.
    pub kind: TimelineChangeKind,
    /// The person, or the new name.
    pub subject: String,
}

/// A message with its conversation.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct FoundItem {
    /// The group of the conversation that takes new messages.
    pub group_id: String,
    /// The message, without its reactions.
    pub item: TimelineItem,
}

/// A part of the results of a search.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct SearchPage {
    /// The messages, newest first.
    pub hits: Vec<FoundItem>,
    /// The cursor for older hits, if there may be any.
    pub next: Option<String>,
    /// False while stored messages are still being indexed, so that some are not found yet.
    pub is_complete: bool,
}

/// A part of a timeline.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct TimelinePage {
    /// The messages, oldest first.
    pub items: Vec<TimelineItem>,
    /// Whether there are older messages. Pass the id of the first item as `before` to load them.
    pub has_older: bool,
    /// Whether there are newer messages. Pass the id of the last item as `after` to load them.
    pub has_newer: bool,
    /// Whether a limit has deleted older messages from this device. Only the oldest page says so.
    pub is_trimmed: bool,
}

/// An entry in the list of conversations.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Conversation {
    /// The group that takes new messages.
    pub group_id: String,
    /// All of its groups. A direct conversation has several if both people have begun one at the same time.
    pub group_ids: Vec<String>,
    /// The kind of the group.
    pub kind: GroupKind,
    /// Whether this client is a member.
    pub status: GroupStatus,
    /// The name that the members share.
    pub name: Option<String>,
    /// The other person, if this is a direct conversation.
    pub peer: Option<String>,
    /// Whether it is an invitation that has to be accepted or declined. Its messages are then not listed here.
    pub is_invitation: bool,
    /// The number of unread messages, up to 1000.
    pub unread: u32,
    /// The newest message that is not quiet, without its reactions.
    pub last_message: Option<TimelineItem>,
    /// The time of that message, or else when this device first stored the group.
    pub time: u64,
}

/// A message in the order of arrival, without its reactions. An edited one has its current content.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct MessageInfo {
    /// Its number on this device. It rises from message to message, with gaps.
    pub seq: u64,
    /// The MLS epoch in which it was sent.
    pub epoch: u64,
    /// The client id of the device that has sent it.
    pub sender: String,
    /// The author.
    pub person: String,
    /// The name of the sending device, if it has one.
    pub device: Option<String>,
    /// Whether this client's person is the author.
    pub is_own: bool,
    /// For a message of this device: the number that it had in the outbox.
    pub id: Option<u64>,
    /// Its id in the timeline. Some messages that an older version has stored have none.
    pub message_id: Option<String>,
    /// When the service accepted it, once this client has read that in the log. A DiMLS group has no log.
    pub accepted_at: Option<u64>,
    /// The bytes as they were sent. For a post, they are MIMI content.
    pub data: Bytes,
    /// The text of a post, or the bytes of a plain message as UTF-8.
    pub text: String,
    /// Whether a gateway without a quorum has accepted it.
    pub is_provisional: bool,
    /// Whether it was sent without a push notification.
    pub is_quiet: bool,
}

/// The signature key of another member.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct MemberKey {
    /// The member's client id.
    pub member: String,
    /// The key, for the app's own authentication service.
    pub signature_key: Bytes,
    /// A short form of the key, for people to compare.
    pub fingerprint: String,
    /// The other member sees the same number if both have each other's real key.
    pub safety_number: String,
    /// Whether the key was verified, and no new key has appeared under its name since.
    pub is_verified: bool,
}

/// A change that is stored and has not completed.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct QueuedChange {
    /// Its group, unless it changes the account.
    pub group_id: Option<String>,
    /// Identifies the call within its group. A call that names several people has one change for each.
    pub id: u64,
    /// `create`, `invite`, `remove`, `ban`, `role`, `rights`, `update`, `rename`, `leave`, `block`, `unblock` or `revoke`.
    pub kind: String,
    /// The person or device, the group's new name, or empty.
    pub subject: String,
    /// `queued`, or `submitted` if a gateway may have it and it cannot be cancelled.
    pub state: String,
}

/// An error that no call was waiting for, or the reason why a message was not sent.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// What a program can branch on.
    pub reason: ErrorReason,
    /// The cause and the remedy, for a person.
    pub message: String,
}

/// What has happened. Everything is stored before its event is emitted.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum EventKind {
    /// Something has changed: load what is visible again. An event without a group concerns all of them.
    Changed {
        /// Whether the members, name, roles or status may have changed, and not only the timeline.
        has_new_state: bool,
    },
    /// The state of the connection has changed.
    Connection {
        /// The new state.
        state: ConnectionState,
    },
    /// A post or a plain message has arrived, or one of this device was sent.
    Message {
        /// The message.
        message: MessageInfo,
        /// The number of its entry, if the log has it on the main chain.
        entry: Option<u64>,
    },
    /// A message was edited or deleted, has expired, or has other reactions.
    ItemChanged {
        /// The id of the message.
        id: String,
    },
    /// A member has sent a transient message, such as a typing indicator.
    Transient {
        /// The client id of the device that has sent it.
        sender: String,
        /// The author.
        person: String,
        /// The name of that device, if it has one.
        device: Option<String>,
        /// Whether this client's person is the author.
        is_own: bool,
        /// The bytes.
        data: Bytes,
        /// The bytes as UTF-8.
        text: String,
    },
    /// The log has placed a provisional message.
    Settled {
        /// The number of the message on this device.
        seq: u64,
    },
    /// The timeline of a DeMLS group has changed other than at its end.
    Reordered,
    /// This client has become a member.
    Joined,
    /// Somebody has invited this person. The invitation waits to be accepted or declined.
    Invited {
        /// The person who has invited, or empty if that is not known.
        inviter: String,
    },
    /// This client is no longer a member, and has deleted the group's keys.
    Left {
        /// `left`, `removed`, `closed` or `refused`.
        reason: GroupStatus,
        /// The client id of the member who has removed this client or closed the group, or empty.
        by: String,
    },
    /// The group and its messages were deleted from this device.
    Forgotten,
    /// A device has joined the group.
    MemberAdded {
        /// The client id of the device.
        member: String,
    },
    /// Another device is no longer in the group.
    MemberRemoved {
        /// The client id of the device.
        member: String,
    },
    /// A member has one more device in the group.
    NewDevice {
        /// The client id of the device.
        member: String,
        /// Its owner.
        person: String,
        /// Its name, if it has one.
        device: Option<String>,
    },
    /// The group has another name.
    Renamed {
        /// The client id of the member who did it.
        by: String,
        /// The name. Empty if the log has rejected the group's only name.
        name: String,
    },
    /// Another member has changed the roles or their permissions.
    RolesChanged,
    /// Something has happened that the user should see, because it affects who can read the group. Most notices have a typed event too.
    Notice {
        /// One sentence for the user.
        message: String,
    },
    /// A known client id has another signature key: a new device, or somebody who can authenticate under that id.
    KeyChanged {
        /// The client id of the device.
        member: String,
        /// The new key.
        signature_key: Bytes,
        /// The number of the entry in the log.
        seq: u64,
    },
    /// The group's policy makes this client keep the keys of more past epochs, which weakens forward secrecy.
    KeysKeptLonger {
        /// How many.
        past_epochs: u32,
    },
    /// The service has accepted a commit that the roles forbid.
    Overstepped {
        /// The client id of the member who did it.
        by: String,
        /// The rule that it breaks.
        reason: String,
    },
    /// A member without the permission has removed a device that the service reports as revoked.
    RemovedAsGone {
        /// The client id of the member who did it.
        by: String,
        /// The client id of the device.
        member: String,
    },
    /// A decision at a site that was cut off conflicts with one from elsewhere.
    Conflict {
        /// `invitedTwice`, `invitationWithdrawn` or `notCreated`.
        reason: String,
        /// The invited device, or empty.
        member: String,
        /// One sentence for the user.
        message: String,
    },
    /// A commit has begun a new epoch.
    Commit {
        /// The number of its entry, or 0 if it has none.
        seq: u64,
        /// The new epoch.
        epoch: u64,
        /// The client id of the member who did it.
        by: String,
        /// The devices that have joined.
        added: Vec<String>,
        /// The devices that have left.
        removed: Vec<String>,
        /// The id of the new state, in hex. Empty in a DiMLS group.
        state: String,
        /// Whether a gateway without a quorum has accepted it.
        is_provisional: bool,
    },
    /// A commit of this client has lost its epoch to another one, and is built again.
    Superseded {
        /// The number of the entry in the log.
        seq: u64,
        /// The client id of the member who did it.
        by: String,
    },
    /// This client's branch has lost. Its messages stay, and its changes are made again.
    WentBack {
        /// The id of the state that it has left.
        from: String,
        /// The id of the state that it is in now, unless it waits to be added again.
        to: Option<String>,
    },
    /// A DeMLS group continues without a quorum, or has one again.
    Quorum {
        /// Whether it has one.
        is_there: bool,
    },
    /// This client has resynced, and never reads these entries.
    Missed {
        /// The number of the first.
        first: u64,
        /// The number of the last.
        last: u64,
    },
    /// A message cannot be decrypted, or its sender is not authentic. The group continues.
    Unreadable {
        /// The number of the entry in the log.
        seq: u64,
        /// The client id of the device that has submitted it.
        author: String,
        /// The cause.
        error: Failure,
    },
    /// A queued change has permanently failed, and no call was waiting for it.
    ChangeFailed {
        /// The change.
        change: QueuedChange,
        /// The cause.
        error: Failure,
    },
    /// Something has failed in the background.
    Problem {
        /// The cause.
        error: Failure,
    },
    /// The app has read events too slowly, and some were dropped. No message is lost.
    Lagged {
        /// How many.
        events: u64,
    },
}

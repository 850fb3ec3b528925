//! The messages between the core and its host. `make references` generates `sdk/typescript/src/core/types.ts` from this file.

use std::collections::HashMap;

use bytes::Bytes;
use mls_client::app::{
    Attachment, ConnectionState, Conversation, Device, EncryptedFile, EventKind, FoundItem, GroupKind,
    GroupState, MemberKey, MessageInfo, Picture, QueuedChange, QueuedMessage, SearchPage, TaskProgress,
    TimelineDiff, TimelineItem, TimelinePage,
};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "camelCase")]
pub(crate) enum Input {
    /// The first one.
    Open {
        number: u32,
        settings: Settings,
    },
    Request {
        number: u32,
        request: Request,
    },
    /// One message of a call.
    Answer {
        call: u32,
        message: Bytes,
    },
    End {
        call: u32,
        failure: Option<CallFailure>,
    },
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    pub(crate) id: Bytes,
    pub(crate) cipher_suite: Option<String>,
    pub(crate) patience_ms: u64,
    pub(crate) key_packages: u32,
    pub(crate) key_lifetime_ms: Option<u64>,
    pub(crate) kept_messages: u64,
    /// Invitations wait to be accepted.
    pub(crate) asks: bool,
    pub(crate) account_key: Option<Bytes>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Request {
    /// Begins the work in the background.
    Start,
    /// Shares what was read, ends the work in the background, and deletes the messages beyond those that are kept.
    Stop,
    Groups,
    Create {
        kind: GroupKind,
        id: Option<String>,
        members: Vec<String>,
        name: Option<String>,
        rights: Option<Vec<String>>,
        region: Option<String>,
    },
    CreateSuccessor {
        after: String,
        members: Vec<String>,
    },
    Direct {
        person: String,
        kind: GroupKind,
    },
    Connection,
    /// Those that these groups belong to, or all.
    Conversations {
        groups: Option<Vec<String>>,
    },
    /// In the conversation of this group, or in all.
    Search {
        group: Option<String>,
        text: String,
        limit: u32,
        cursor: Option<String>,
    },
    TakeNotifications,
    EncryptAttachment {
        data: Bytes,
        filename: String,
        content_type: String,
    },
    DecryptAttachment {
        attachment: Attachment,
        ciphertext: Bytes,
    },
    QueuedFile {
        attachment: Attachment,
    },
    DeviceHeader,
    StoreAddress {
        store: String,
        attachment: Attachment,
    },
    ExportHistory {
        key: Bytes,
        groups: Option<Vec<String>>,
    },
    ImportHistory {
        archive: Bytes,
        key: Bytes,
    },
    JoinDimls,
    SyncAll,
    NetworkChanged,
    SendWhatIsLeft,
    WakeupKey,
    RegisterWakeup {
        endpoint: String,
        public_key: Bytes,
        auth_secret: Bytes,
    },
    ForgetWakeup {
        endpoint: String,
    },
    SetVerified {
        member: String,
        signature_key: Bytes,
        is_verified: bool,
    },
    Devices,
    RevokeDevice {
        client: String,
    },
    JoinOwnGroups,
    DeleteAccount,
    SignOut,
    LostGroups,
    DismissLostGroup {
        group: String,
    },
    SetBlocked {
        person: String,
        is_blocked: bool,
    },
    Blocked,
    WaitingChanges,
    CancelChange {
        group: Option<String>,
        id: u64,
    },
    InGroup {
        group: String,
        action: Action,
    },
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Action {
    Join {
        trust_gateway: bool,
    },
    Invite {
        clients: Vec<String>,
    },
    Remove {
        clients: Vec<String>,
    },
    Update,
    Send {
        data: Bytes,
    },
    Messages {
        after: u64,
    },
    Keys,
    Sync,
    Leave,
    Delete,
    Forget,
    Accept,
    Decline,
    Rename {
        name: String,
    },
    SetRights {
        rights: Vec<String>,
    },
    SetRole {
        person: String,
        role: String,
    },
    Page {
        before: Option<u64>,
        limit: u32,
    },
    SendQuietly {
        data: Bytes,
    },
    SendTransient {
        data: Bytes,
    },
    Queue {
        data: Bytes,
        is_quiet: bool,
    },
    Waiting,
    Cancel {
        id: u64,
    },
    Flush,
    Post {
        text: String,
        reply_to: Option<String>,
        thread: Option<String>,
        expires_in_ms: Option<u64>,
        attachments: Vec<Attachment>,
        files: Vec<PostedFile>,
    },
    React {
        id: String,
        emoji: String,
    },
    Unreact {
        id: String,
        emoji: String,
    },
    Edit {
        id: String,
        text: String,
    },
    DeleteMessage {
        id: String,
    },
    Timeline {
        anchor: Anchor,
        limit: u32,
        thread: Option<String>,
        with_quiet: bool,
        with_changes: bool,
    },
    Diff {
        since: String,
        limit: u32,
        thread: Option<String>,
        with_quiet: bool,
        with_changes: bool,
    },
    Retry {
        id: String,
    },
    Discard {
        id: String,
    },
    Item {
        id: String,
    },
    MarkRead {
        up_to: Option<String>,
    },
    Mute {
        for_ms: Option<u64>,
    },
    Unmute,
    MutedUntil,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "camelCase")]
pub(crate) enum Anchor {
    Newest,
    Before { id: String },
    After { id: String },
    Around { id: String },
    FirstUnread,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Step {
    /// What this step has overwritten in the state must not stay readable.
    pub(crate) erases: bool,
    pub(crate) outputs: Vec<Output>,
    /// When to step again, if nothing comes before.
    pub(crate) timer_ms: Option<f64>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Output {
    Call {
        call: u32,
        path: String,
        message: Bytes,
        timeout_ms: Option<f64>,
        /// The value of the header `concordat-device`.
        device: Option<String>,
    },
    Cancel {
        call: u32,
    },
    /// So many messages of a call were read: as many more may come.
    Consumed {
        call: u32,
        messages: u32,
    },
    Reply {
        number: u32,
        #[cfg_attr(test, ts(type = "unknown"))]
        value: Reply,
    },
    Failed {
        number: u32,
        failure: ErrorInfo,
    },
    View {
        view: GroupState,
    },
    Event {
        group: Option<String>,
        event: EventKind,
    },
    Progress {
        progress: TaskProgress,
    },
}

#[derive(Serialize)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "it is serialized at once, and never stored")]
pub(crate) enum Reply {
    Done,
    Number(u64),
    Flag(bool),
    Text(String),
    Texts(Vec<String>),
    Bytes(Bytes),
    Views(Vec<GroupState>),
    Messages(Vec<MessageInfo>),
    Keys(Vec<MemberKey>),
    Devices(Vec<Device>),
    Waiting(Vec<QueuedMessage>),
    Changes(Vec<QueuedChange>),
    Connection(ConnectionState),
    Conversations(Vec<Conversation>),
    Page(TimelinePage),
    Diff(TimelineDiff),
    Item(Option<TimelineItem>),
    Hits(SearchPage),
    Found(Vec<FoundItem>),
    File(EncryptedFile),
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct PostedFile {
    pub(crate) data: Bytes,
    pub(crate) filename: String,
    pub(crate) content_type: String,
    pub(crate) picture: Option<Picture>,
}

/// The fields of a `ConcordatError`.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct ErrorInfo {
    pub(crate) reason: String,
    pub(crate) message: String,
    #[cfg_attr(test, ts(type = "Readonly<Record<string, string>>"))]
    pub(crate) facts: HashMap<String, String>,
    pub(crate) is_temporary: bool,
    pub(crate) retry_after_ms: f64,
}

/// Why a call of the host has failed.
#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct CallFailure {
    pub(crate) error: ErrorInfo,
    /// The gRPC status code.
    pub(crate) code: i32,
    /// Whether the reason is the gateway's own, and not derived from the code.
    pub(crate) is_from_gateway: bool,
}

//! What the core and its host say to one another. `sdk/typescript/src/core/protocol.ts` has the same types.
//!
//! Groups are named in hex, and clients as [`mls_client::text::name`] shows them. Numbers are JavaScript's, so that none that a stranger
//! has chosen fails to be converted.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub(crate) enum Input {
    /// The first one. `file` is all blocks that were stored.
    Open {
        number: u32,
        file: Bytes,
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
        failure: Option<Failure>,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    pub(crate) id: Bytes,
    pub(crate) patience_ms: u64,
    pub(crate) key_packages: u32,
    pub(crate) key_lifetime_ms: Option<u64>,
    pub(crate) kept_messages: u64,
    /// Invitations wait to be accepted.
    pub(crate) asks: bool,
    pub(crate) account_key: Option<Bytes>,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Request {
    /// Begins the work in the background.
    Start,
    /// Deletes the messages beyond those that are kept.
    Trim,
    Groups,
    Create {
        kind: Kind,
        id: Option<String>,
        members: Vec<String>,
        name: Option<String>,
        rights: Option<Vec<String>>,
    },
    CreateSuccessor {
        after: String,
        members: Vec<String>,
    },
    JoinDimls,
    SyncAll,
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
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Action {
    Join { trust_gateway: bool },
    Invite { clients: Vec<String> },
    Remove { clients: Vec<String> },
    Update,
    Send { data: Bytes },
    Messages { after: u64 },
    Keys,
    Sync,
    Leave,
    Delete,
    Forget,
    Accept,
    Decline,
    Rename { name: String },
    SetRights { rights: Vec<String> },
    SetRole { person: String, role: String },
    Page { before: Option<u64>, limit: u32 },
    SendQuietly { data: Bytes },
    SendTransient { data: Bytes },
    Queue { data: Bytes, is_quiet: bool },
    Waiting,
    Cancel { id: u64 },
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Mls,
    Demls,
    Dimls,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Step {
    /// Of the state file, by their number.
    pub(crate) blocks: Vec<(u32, Bytes)>,
    /// What these blocks had before must not stay readable.
    pub(crate) erases: bool,
    pub(crate) outputs: Vec<Output>,
    /// When to step again, if nothing comes before.
    pub(crate) timer_ms: Option<f64>,
}

#[derive(Serialize)]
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
        value: Reply,
    },
    Failed {
        number: u32,
        failure: Failure,
    },
    View {
        view: View,
    },
    Forgotten {
        group: String,
    },
    Event {
        group: Option<String>,
        event: Event,
    },
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Reply {
    Done,
    Number(f64),
    Bytes(Bytes),
    Groups(Vec<String>),
    Views(Vec<View>),
    Messages(Vec<Message>),
    Keys(Vec<Key>),
    Flag(bool),
    People(Vec<String>),
    Devices(Vec<Device>),
    Waiting(Vec<Waiting>),
    Changes(Vec<Change>),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Device {
    pub(crate) id: String,
    pub(crate) name: Option<String>,
    pub(crate) is_this: bool,
    /// In milliseconds since 1970.
    pub(crate) seen_at: f64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Change {
    pub(crate) group_id: Option<String>,
    pub(crate) id: f64,
    pub(crate) kind: &'static str,
    pub(crate) subject: String,
    pub(crate) state: &'static str,
}

#[derive(Serialize)]
pub(crate) struct Waiting {
    pub(crate) id: f64,
    pub(crate) data: Bytes,
    pub(crate) state: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Roles {
    pub(crate) admins: Vec<String>,
    pub(crate) banned: Vec<String>,
    pub(crate) member_rights: Vec<&'static str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Key {
    pub(crate) member: String,
    pub(crate) signature_key: Bytes,
    pub(crate) fingerprint: String,
    pub(crate) safety_number: String,
    pub(crate) is_verified: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct View {
    pub(crate) id: String,
    pub(crate) kind: Kind,
    pub(crate) status: &'static str,
    pub(crate) epoch: f64,
    pub(crate) seq: f64,
    pub(crate) next: Option<String>,
    pub(crate) members: Vec<String>,
    pub(crate) authenticator: Bytes,
    pub(crate) key_changes: Vec<KeyChange>,
    pub(crate) name: Option<String>,
    pub(crate) roles: Option<Roles>,
    pub(crate) inviter: Option<String>,
    /// The program asks for consent, and has not given it.
    pub(crate) is_unaccepted: bool,
    /// Nor has it declined.
    pub(crate) is_invitation: bool,
    pub(crate) is_provisional: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyChange {
    pub(crate) member: String,
    pub(crate) signature_key: Bytes,
    pub(crate) seq: f64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Message {
    pub(crate) seq: f64,
    pub(crate) epoch: f64,
    pub(crate) sender: String,
    pub(crate) is_own: bool,
    pub(crate) id: Option<f64>,
    pub(crate) message_id: Option<String>,
    pub(crate) accepted_at: Option<f64>,
    pub(crate) data: Bytes,
    pub(crate) is_provisional: bool,
}

#[derive(Serialize)]
#[serde(tag = "name", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Event {
    /// `entry`: its number in the log, if it has one. The group is at least there, and no view says so.
    Message {
        message: Message,
        entry: Option<f64>,
    },
    Settled {
        seq: f64,
    },
    Reordered,
    Joined,
    Invited {
        inviter: String,
    },
    Transient {
        sender: String,
        is_own: bool,
        data: Bytes,
    },
    NewDevice {
        member: String,
    },
    RolesChanged,
    /// The tag has taken `name`.
    Renamed {
        by: String,
        to: String,
    },
    Overstepped {
        by: String,
        reason: String,
    },
    RemovedAsGone {
        by: String,
        member: String,
    },
    Conflict {
        reason: &'static str,
        member: String,
        message: String,
    },
    Commit {
        seq: f64,
        epoch: f64,
        by: String,
        added: Vec<String>,
        removed: Vec<String>,
        state: String,
        is_provisional: bool,
    },
    WentBack {
        from: String,
        to: Option<String>,
    },
    Quorum {
        is_there: bool,
    },
    KeyChanged(KeyChange),
    KeysKeptLonger {
        past_epochs: u32,
    },
    Superseded {
        seq: f64,
        by: String,
    },
    Left {
        reason: &'static str,
        by: String,
    },
    Missed {
        first: f64,
        last: f64,
    },
    Unreadable {
        seq: f64,
        author: String,
        failure: Failure,
    },
    ChangeFailed {
        change: Change,
        failure: Failure,
    },
    Problem {
        failure: Failure,
    },
}

// sdk/apps includes this file for UniFFI, like records.rs.

/// A push service for native apps.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PushService {
    /// The Apple Push Notification service.
    Apns,
    /// Firebase Cloud Messaging.
    Fcm,
}

/// What a push notification was about.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PushKind {
    /// An unread message.
    Message,
    /// An invitation. Nothing that the inviter has written is shown.
    Invitation,
    /// Nothing is left to show: the message was read or deleted, or has expired.
    Nothing,
    /// That could not be found out in time.
    Unknown,
}

/// What to show for a push notification. Other people have written its texts, so show them as plain text.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PushNotification {
    /// What it was about.
    pub kind: PushKind,
    /// The text of the newest unread message, or the name of its file. For every other kind, a fixed text in English.
    pub text: String,
    /// The person who has written or invited.
    pub sender: Option<String>,
    /// The name of the conversation, if it has one.
    pub conversation: Option<String>,
    /// The group to open.
    pub group_id: Option<String>,
    /// The id of the message. Two notifications in quick succession can have the same one.
    pub message_id: Option<String>,
    /// The number of unread messages in the conversation.
    pub unread: u32,
    /// Why the kind is unknown, for a log.
    pub problem: Option<Failure>,
}

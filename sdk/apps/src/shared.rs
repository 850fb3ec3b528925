//! Exports the records and enums of `mls_client::app` as they are. Here their definitions expand to conversions, and declare no second type.

use bytes::Bytes;
use mls_client::app::{
    Attachment, ConnectionState, Conversation, Delivery, ErrorReason, EventKind, Failure, FoundItem,
    GroupKind, GroupStatus, HistoryTask, MemberKey, MessageInfo, Picture, PushKind, PushNotification,
    PushService, QueuedChange, Quote, Reaction, SearchPage, TaskProgress, TimelineChange, TimelineChangeKind,
    TimelineItem, TimelinePage, UploadProgress,
};

uniffi::custom_type!(Bytes, Vec<u8>, { remote, try_lift: |bytes| Ok(bytes.into()), lower: |bytes| bytes.into() });

include!("../../rust/src/model/connection_state.rs");
include!("../../rust/src/model/progress.rs");
include!("../../rust/src/app/reasons.rs");
include!("../../rust/src/app/records.rs");
include!("../../rust/src/app/push_records.rs");

//! `mls-client` for apps in Kotlin, Swift and Python: MLS, DeMLS and DiMLS groups with one way to use them.
//!
//! It converts the types of `mls_client::app`. UniFFI generates the code of each language from what is exported here, and its documentation
//! from these comments. No call blocks its thread. Cancelling a call does not stop the operation.

mod attachments;
mod client;
mod error;
mod event;
mod group;
mod open;
mod people;
mod progress;
mod push;
mod shared;
mod timeline;
mod token;

pub use self::{
    attachments::{
        AttachmentStore, EncryptedFile, NewFile, Progress, decrypt_attachment, encrypt_attachment,
    },
    client::Client,
    error::{ConcordatError, reason_of},
    event::{ClientEvent, Event, EventStream, Notice},
    group::{ChatMessage, Group, GroupState},
    open::shut_down,
    people::{
        Device, Invitation, Preset, Right, Role, Roles, TransientMessage, WaitingChange, WaitingMessage,
    },
    progress::{TaskListener, migrate_state},
    push::read_notification,
    token::{TokenError, TokenSource},
};

uniffi::setup_scaffolding!("concordat");

//! A client of Concordat: MLS groups (RFC 9420, on OpenMLS) that follow one agreed log.
//!
//! Apps start with [`app`], which has groups of all kinds, timelines, conversations and one stream of events.
//!
//! Below it is [`Client`], which exposes the protocol. It keeps its state in one SQLite file, reaches a gateway through a [`Transport`],
//! and guarantees three things:
//! - Nothing is sent before it is stored, so a crash or a lost response never leaves the client outside its group.
//! - Entries are applied strictly in order, and checked against the log's hash chain.
//! - A change is stored first, and is then either made or [reported as failed](Client::take_failed_changes), across restarts, lost commits
//!   and resyncs.
//!
//! # Modules
//! Each module uses only those below it.
//!
//! | Module | Contents |
//! |---|---|
//! | [`app`] | The layer for apps |
//! | [`dimls`] | The public API of DiMLS groups |
//! | [`client`] | [`Client`]: calls to the gateway, retries, background tasks and updates |
//! | `groups` | The protocols of the three kinds of group |
//! | [`store`] | The SQLite file |
//! | `intents`, [`transport`] | The queue of pending changes; the calls of a gateway |
//! | `model` | Plain data and pure rules. [`content`], [`error`] and [`event`] are public |
//! | [`limits`], `runtime`, [`text`] | Constants; tasks and timers; names for display |
//!
//! # Many clients in one process
//! ```no_run
//! use std::{path::Path, sync::Arc};
//! use mls_client::{Client, ClientId, EventKind, GrpcTransport, Identity, NewGroup, Options, Randomness, Store};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! async fn open(name: &str, gateway: &str) -> Result<Client, Box<dyn std::error::Error>> {
//!     let id = ClientId::new(name.to_owned())?;
//!     let mut store = Store::open(Path::new(&format!("{name}.state")))?;
//!     if Identity::load(&store)?.is_none() {
//!         Identity::create(&mut store, id.clone(), mls_client::DEFAULT_CIPHERSUITE)?;
//!     }
//!     let transport = Arc::new(GrpcTransport::new(gateway, &id)?);
//!     Ok(Client::new(store, transport, Options::default(), Randomness::from_os())?)
//! }
//! let ann = open("ann", "http://127.0.0.1:7400").await?;
//! let bob = open("bob", "http://127.0.0.1:7401").await?;
//! // Running clients publish KeyPackages, join by Welcome, follow their groups and reconnect by themselves.
//! let (ann_at_work, bob_at_work) = (ann.start(), bob.start());
//! let mut heard = bob.events();
//! bob.publish_key_packages().await?;
//!
//! let group = ann.create_group(NewGroup::default()).await?;
//! ann.invite(&group, &[bob.id().clone()]).await?;
//! ann.send(&group, "hello").await?;
//! while let Ok(event) = heard.recv().await {
//!     if let EventKind::MessageReceived { sender, body, .. } = event.kind {
//!         println!("{}: {}", String::from_utf8_lossy(&sender), String::from_utf8_lossy(&body));
//!         break;
//!     }
//! }
//! // What a test wants to compare: epoch, epoch authenticator, members, and every message.
//! let (a, b) = (ann.sync(&group).await?, bob.sync(&group).await?);
//! assert_eq!((a.epoch, a.epoch_authenticator), (b.epoch, b.epoch_authenticator));
//! println!("{:?}, {} messages", ann.counters(), bob.messages(&group, 0, 100)?.len());
//! ann_at_work.stop().await;
//! bob_at_work.stop().await;
//! # Ok(()) }
//! ```

// The protocol of sdk/web is compiled in a test, which generates its TypeScript types.
#[cfg(test)]
extern crate self as mls_client;

pub mod app;
pub mod client;
pub mod dimls;
mod groups;
mod intents;
pub mod limits;
mod model;
#[doc(hidden)]
pub mod runtime;
pub mod store;
pub mod text;
pub mod transport;

pub use ::demls;
pub use client::{
    Change, ChangeKind, Client, Counters, Device, FailedChange, GroupSetup, Invitation, Invited,
    KeyPackageCount, KeyPolicy, MemberKey, NewGroup, NotInvited, Options, Running, Sent, Transient,
    WaitingChange, WaitingMessage, WaitingState, cipher_suites,
};
pub use concordat_proto::log::v1::PushSubscription;
pub use group_log::{
    ClientId, GroupId, GroupKind, Policy, StateId,
    roles::{Right, Rights, Role, Roles},
};
pub use groups::common::{
    identity::{DEFAULT_CIPHERSUITE, Identity},
    work::GroupView,
};
pub use model::{
    AnyGroupId, CallError, Committed, DeviceProof, Intent, Invitee, LeftReason, MemberId, MessageId, Place,
    Values, content,
    error::{self, Error},
    event::{self, Event, EventKind, Reordered},
};
pub use service_kit::{
    clock::{ManualClock, SharedClock, SystemClock, WallClock},
    rng::Randomness,
};
pub use store::{Notice, Status, Store, StoredMessage};
#[cfg(not(target_family = "wasm"))]
pub use transport::Security;
pub use transport::{GrpcTransport, Mode, Transport};

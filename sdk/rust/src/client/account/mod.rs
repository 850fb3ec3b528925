//! [`Account`] owns the state that belongs to the person: devices, blocks, verified marks, read positions and
//! the list of groups.

mod blocks;
mod devices;
mod marks;
mod mutes;
mod own_groups;
mod queue;
mod read_positions;
mod shared_names;
mod wakeups;

use std::{
    ops::Deref,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::sync::{Notify, watch};

pub use self::devices::Device;
use self::marks::SealingKey;
use super::Context;
use crate::store::bounds;

/// Reads and changes the account of a client's person.
pub(crate) struct Account<'a> {
    context: Context<'a>,
    state: &'a AccountState,
}

/// All unfinished work is in the store, so `lock` guards only the order of calls.
#[derive(Default)]
pub(super) struct AccountState {
    /// Held while an intent is performed.
    lock: tokio::sync::Mutex<()>,
    /// The queue of intents has changed.
    changed: Notify,
    /// The version that the gateway has announced last.
    version: watch::Sender<Option<u64>>,
    sealing_key: Mutex<Option<SealingKey>>,
    /// The user has read messages, or there are names to share.
    has_read: Notify,
    /// Two exchanges of one device would write the same records.
    exchanging: tokio::sync::Mutex<()>,
    /// The app asks its user about invitations.
    asks: AtomicBool,
}

impl<'a> Account<'a> {
    pub(super) fn new(context: Context<'a>, state: &'a AccountState) -> Self {
        Account { context, state }
    }

    pub(crate) fn set_asks(&self, asks: bool) {
        self.state.asks.store(asks, Ordering::Relaxed);
        // On a full disk, the limit of invitations stays as it was at the last start.
        _ = self.with_store(|store| bounds::set_asks(store.db(), asks));
    }

    pub(super) fn asks(&self) -> bool {
        self.state.asks.load(Ordering::Relaxed)
    }
}

impl<'a> Deref for Account<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

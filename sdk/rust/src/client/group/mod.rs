//! [`GroupDriver`] does all work in one MLS or DeMLS group. This file has its state and its transactions.
//!
//! The locks are taken in this order: `claiming`, the group's `lock`, the store, and then any of the short
//! in-memory locks.

mod all;
mod commits;
mod consent;
mod create;
mod deletion;
mod dormant;
mod drive;
mod fallback;
mod follow;
mod gaps;
mod invite;
mod leave;
mod log_ends;
mod messages;
mod new_devices;
mod prepare;
mod provenance;
mod repair;
mod replaced_log;
mod resync;
mod revoked;
mod roles;
mod run;
mod skipped_removals;
mod substitute;
mod sync;
mod transient;
mod unloaded;
mod unseen_removal;
mod upkeep;
mod upload;
mod verdicts;
mod verification;
mod voids;
mod welcome;

use std::{
    collections::HashMap,
    ops::Deref,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use group_log::GroupId;
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use rusqlite::Connection;
use tokio::sync::{Notify, OwnedMutexGuard};

use self::revoked::Knowledge;
use super::{Context, Scope, Update, UpdateEvent, lock};
use crate::{
    error::Error,
    event::EventKind,
    groups::{
        common::{
            open::OpenGroups,
            work::{GroupView, Saved, Work},
        },
        demls::BranchWork,
    },
    store::{Durability, GroupRecord, groups},
};

pub use self::{
    commits::Change,
    consent::Invitation,
    create::{GroupSetup, NewGroup},
    invite::{Invited, NotInvited},
    messages::{Sent, WaitingMessage, WaitingState},
    transient::Transient,
    upkeep::KeyPolicy,
    verification::MemberKey,
};
pub(super) use self::{commits::is_full, leave::UNKNOWN_POSITION, prepare::named};

/// The in-memory state of all groups of a client.
pub(super) struct Groups {
    states: Mutex<HashMap<GroupId, Arc<GroupState>>>,
    /// Used only while the store is locked.
    open: Mutex<OpenGroups>,
}

impl Groups {
    /// `stored` are the groups in the state file.
    pub(super) fn new(stored: Vec<GroupId>) -> Self {
        let unchecked = || Arc::new(GroupState { is_unchecked: true.into(), ..GroupState::default() });
        Groups {
            states: Mutex::new(stored.into_iter().map(|id| (id, unchecked())).collect()),
            open: Mutex::default(),
        }
    }

    /// The state file was opened again, and may have changed. The store must be locked.
    #[cfg(not(target_family = "wasm"))]
    pub(super) fn unload(&self) {
        lock(&self.open).clear();
        lock(&self.states).values().for_each(|state| state.is_unchecked.store(true, Relaxed));
    }

    /// News of revoked members may have been missed in any group.
    pub(super) fn doubt_revoked(&self) {
        lock(&self.states).values().for_each(|state| lock(&state.revoked).doubt());
    }
}

/// The state that all drivers of one group share. All unfinished work is in the store, so the locks guard
/// order, not data.
#[derive(Default)]
struct GroupState {
    /// Held for each step.
    lock: Arc<tokio::sync::Mutex<()>>,
    /// A step has released the lock while it waits for the response to a commit. Only messages are sent meanwhile.
    is_submitting: AtomicBool,
    /// Held instead while KeyPackages are claimed, so that two runs do not claim two for one invitation.
    claiming: tokio::sync::Mutex<()>,
    /// There may be new work.
    changed: Notify,
    revoked: Mutex<Knowledge>,
    repairs: Mutex<repair::Attempts>,
    /// The group was read from the file, which may be an old copy. The log is read before anything is
    /// encrypted.
    is_unchecked: AtomicBool,
    /// The gateway lacked this client's state when it was last asked, and could not get it.
    is_gateway_behind: AtomicBool,
    /// This process has begun to send in the group.
    has_sent: AtomicBool,
    /// The last upload has left the gateway without some undecided entries.
    may_lack_messages: AtomicBool,
}

impl GroupState {
    fn is_submitting(&self) -> bool {
        self.is_submitting.load(Relaxed)
    }

    /// Takes the lock at a moment when no commit waits for its response, as replacing the group's state requires.
    async fn lock_between_commits(&self) -> OwnedMutexGuard<()> {
        loop {
            let guard = Arc::clone(&self.lock).lock_owned().await;
            let changed = self.changed.notified();
            if !self.is_submitting() {
                return guard;
            }
            drop(guard);
            changed.await;
        }
    }

    /// Releases the lock until a commit has its response. That can take seconds at a site which has just lost its uplink, and the site
    /// accepts messages at once.
    async fn await_response<T>(
        &self,
        guard: &mut Option<OwnedMutexGuard<()>>,
        call: impl Future<Output = T>,
    ) -> T {
        // The caller may be cancelled.
        struct Submitting<'a>(&'a GroupState);
        impl Drop for Submitting<'_> {
            fn drop(&mut self) {
                self.0.is_submitting.store(false, Relaxed);
                self.0.changed.notify_waiters();
            }
        }
        self.is_submitting.store(true, Relaxed);
        let _submitting = Submitting(self);
        *guard = None;
        let response = call.await;
        *guard = Some(Arc::clone(&self.lock).lock_owned().await);
        response
    }
}

/// Reads, changes and follows one group.
pub(crate) struct GroupDriver<'a> {
    context: Context<'a>,
    pub(super) group: &'a GroupId,
    /// Looked up on first use, so that asking about an unknown id leaves nothing in memory.
    state: OnceLock<Arc<GroupState>>,
}

impl<'a> Deref for GroupDriver<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

impl<'c> GroupDriver<'c> {
    pub(super) fn new(context: Context<'c>, group: &'c GroupId) -> Self {
        GroupDriver { context, group, state: OnceLock::new() }
    }

    fn state(&self) -> &GroupState {
        self.state
            .get_or_init(|| Arc::clone(lock(&self.groups().states).entry(self.group.clone()).or_default()))
    }

    fn is_unchecked(&self) -> bool {
        self.state().is_unchecked.load(Relaxed)
    }

    fn mark_checked(&self) {
        self.state().is_unchecked.store(false, Relaxed);
    }

    pub(super) fn view(&self) -> Result<GroupView, Error> {
        self.with(|work| work.view())
    }

    pub(super) fn record(&self) -> Result<GroupRecord, Error> {
        self.client.record(self.group)
    }

    /// Changes a group's record, without loading its secrets.
    fn with_record(&self, change: impl FnOnce(&mut GroupRecord)) -> Result<(), Error> {
        self.with_store(|store| {
            store.transaction(|db| {
                let mut record = groups::read_record(db, self.group)?.ok_or(Error::UnknownGroup)?;
                change(&mut record);
                Ok::<_, Error>(groups::write_record(db, self.group, &record)?)
            })?;
            self.client.announce(self.group, Scope::State);
            Ok(())
        })
    }

    /// Loads the group, runs `work` and stores the result, in one transaction.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Work<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.with_durability(Durability::Synced, work)
    }

    /// Like [`with`](Self::with), with a choice of durability.
    pub(super) fn with_durability<T>(
        &self,
        durability: Durability,
        work: impl FnOnce(&mut Work<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_store(|store| {
            let mut groups = lock(&self.groups().open);
            let open = groups.take(self.group);
            let (result, (saved, open)) = store.transaction_with(durability, |db| {
                let mut loaded =
                    Work::load(db, self.crypto(), self.group, open)?.ok_or(Error::UnknownGroup)?;
                self.mark_attended(Some(self.group), &mut loaded.intents);
                let result = work(&mut loaded)?;
                Ok::<_, Error>((result, loaded.suspend(db)?))
            })?;
            if saved.changed || !saved.events.is_empty() {
                self.timelines().note_next_expiry(store);
            }
            if let Some(open) = open {
                groups.put(self.group.clone(), open);
            }
            self.publish_saved(saved, false);
            Ok(result)
        })
    }

    /// Like [`with`](Self::with), for operations that only a DeMLS group has.
    pub(super) fn with_branches<T>(
        &self,
        work: impl FnOnce(&mut BranchWork<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with(|loaded| work(loaded.branching()?))
    }

    /// Stores the new state that `begin` creates.
    pub(super) async fn begin<T>(
        &self,
        begin: impl for<'a> FnOnce(&'a Connection, &'a Arc<RustCrypto>) -> Result<(T, Work<'a>), Error>,
    ) -> Result<T, Error> {
        self.client.tasks().erase_if_forgotten(&self.group.into()).await?;
        let (result, is_invited) = self.with_store(|store| {
            lock(&self.groups().open).clear();
            let (result, is_invited, saved) = store.transaction(|db| {
                let (result, work) = begin(db, self.crypto())?;
                let is_invited = work.record.unconfirmed || work.record.inviter.is_some();
                Ok::<_, Error>((result, is_invited, work.save(db)?))
            })?;
            self.publish_saved(saved, true);
            Ok::<_, Error>((result, is_invited))
        })?;
        if is_invited {
            self.account().doubt_account()?;
        }
        Ok(result)
    }

    /// Reads the MLS state in which this client acts.
    fn look<T>(&self, look: impl FnOnce(&MlsGroup) -> T) -> Result<T, Error> {
        self.with(|work| work.look(look))
    }

    /// Publishes the update of a transaction. The store must still be locked. A transaction that only read
    /// publishes nothing, or readers would wake themselves.
    fn publish_saved(&self, saved: Saved, has_new_state: bool) {
        let has_new_state = has_new_state || saved.has_new_status;
        let Saved { events, notices, settled, changed, is_reordered, ended, has_failures, .. } = saved;
        self.hand_over(Some(self.group), ended);
        let has_new_timeline = changed || !events.is_empty();
        for event in &events {
            self.tally().event(&event.kind);
            if matches!(event.kind, EventKind::WentBack { .. } | EventKind::PutAside { late: true, .. }) {
                // Members that the lost branch had removed are back, and only the gateway may be able to read a late one.
                self.doubt_revoked();
            }
        }
        let events: Vec<_> = (events.into_iter().map(|event| UpdateEvent::Logged(event.kind)))
            .chain(notices.into_iter().map(|(seq, notice)| UpdateEvent::Notice(seq, notice)))
            .chain(settled.into_iter().map(UpdateEvent::Settled))
            .chain(is_reordered.then_some(UpdateEvent::Reordered))
            .collect();
        if has_new_timeline || has_new_state || has_failures || !events.is_empty() {
            self.publish(Update {
                group: Some(self.group.into()),
                has_new_timeline,
                has_new_state,
                has_failures,
                events,
            });
        }
        if has_new_timeline {
            self.wake();
        }
    }

    /// Publishes an event that no transaction has stored.
    pub(super) fn report(&self, kind: EventKind) {
        self.publish(Update::of(Some(self.group.into()), UpdateEvent::Logged(kind)));
        self.wake();
    }

    /// Wakes the group's loop and the supervisor.
    fn wake(&self) {
        if let Some(state) = lock(&self.groups().states).get(self.group) {
            state.changed.notify_waiters();
        }
        self.client.inner.supervisor.note_change(self.group);
    }
}

impl Context<'_> {
    pub(super) fn groups(&self) -> &Groups {
        &self.client.inner.groups
    }

    /// A transaction that replaces or deletes groups. No group stays open.
    pub(super) fn transaction<T>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_store(|store| {
            lock(&self.groups().open).clear();
            // An app may exit right after it has deleted a group or the account, without closing the client.
            store.transaction(|db| work(db)).inspect(|_| store.checkpoint_or_warn())
        })
    }
}

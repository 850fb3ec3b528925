//! Running the [queue of work on the whole history](crate::store::tasks), and reporting its progress.
//!
//! A call that has queued work does the steps itself, so it needs no running client. A running client does those that are left over.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{Arc, Mutex},
};

use group_log::GroupId;
use tokio::sync::Notify;

use super::{Client, Context, Scope, lock};
use crate::{
    error::Error,
    limits::BACKOFF_MAX,
    model::{
        AnyGroupId,
        HistoryTask::{self, Forget, Trim},
        StoreError, TaskProgress,
        timeline::direct,
    },
    runtime::{sleep, yield_now},
    store::{
        Store, bounds,
        imports::{self, Applied, Batch},
        rows, tasks,
        timeline::clamp,
    },
};

/// An import into a forgotten group would otherwise have to erase it in one step.
const ALL_IN_ORDER: [HistoryTask; 3] = [Forget, HistoryTask::Import, Trim];

/// Receives the progress of work on the whole history. It is called on the thread that does the work, and should return quickly.
pub type ProgressListener = Arc<dyn Fn(TaskProgress) + Send + Sync>;

#[derive(Default)]
pub(super) struct TasksState {
    listener: Mutex<Option<ProgressListener>>,
    /// The imports that a call waits for, each with the number of its new messages.
    imports: Mutex<BTreeMap<i64, u64>>,
    /// Held for a step and the pause after it, so that the app gets its turn after each step, however many calls wait.
    turn: tokio::sync::Mutex<()>,
    queued: Notify,
}

#[derive(Clone, Copy)]
pub(crate) struct Tasks<'a> {
    context: Context<'a>,
    state: &'a TasksState,
}

impl<'a> Deref for Tasks<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

impl Client {
    /// Sets or removes the listener for the progress of forgetting, importing, trimming and expiry. Short work is not reported.
    pub fn set_progress_listener(&self, listener: Option<ProgressListener>) {
        *lock(&self.inner.tasks.listener) = listener;
    }

    /// Deletes decrypted messages of a group up to and including the one with the number `up_to_seq`, oldest first. Other threads can use the
    /// client meanwhile. If the call is interrupted, another one deletes the rest.
    pub fn forget_messages(&self, group: &GroupId, up_to_seq: u64) -> Result<(), Error> {
        let group = AnyGroupId::from(group);
        let (newest, total) = self.with_store(|store| {
            Ok::<_, StoreError>((
                rows::highest_number(store.db(), &group)?,
                bounds::count(store.db(), &group)?,
            ))
        })?;
        // The caller has not seen what arrives between the steps.
        let up_to = clamp(up_to_seq).min(newest);
        self.delete_in_steps(&group, total, |store| store.forget_oldest(&group, up_to)).map(drop)
    }

    /// Deletes all but the newest `kept` messages of a group, and returns how many it deleted. Own messages
    /// that may have to be resent stay.
    pub fn keep_messages(&self, group: &GroupId, kept: u64) -> Result<usize, Error> {
        let group = AnyGroupId::from(group);
        let total = self.with_store(|store| bounds::surplus(store.db(), &group, kept))?;
        self.delete_in_steps(&group, total, |store| store.trim_messages(&group, kept))
    }

    /// `step` returns how many messages it has deleted, and whether there may be more.
    fn delete_in_steps(
        &self,
        group: &AnyGroupId,
        total: u64,
        step: impl Fn(&mut Store) -> Result<(usize, bool), StoreError>,
    ) -> Result<usize, Error> {
        let (mut done, mut steps) = (0, 0);
        loop {
            let (deleted, has_more) = self.with_store(&step)?;
            (done, steps) = (done + deleted, steps + 1);
            if deleted > 0 {
                self.announce(group.clone(), Scope::Timeline);
            }
            let progress = tasks::report(Trim, clamp(done as u64), clamp(total), has_more);
            self.tasks().report((steps + usize::from(has_more) > 2).then_some(progress));
            if !has_more {
                return Ok(done);
            }
        }
    }
}

impl<'a> Tasks<'a> {
    pub(super) fn new(context: Context<'a>, state: &'a TasksState) -> Self {
        Tasks { context, state }
    }

    /// Must not be called while the store is locked, because the listener may use the client.
    pub(super) fn report(&self, progress: Option<TaskProgress>) {
        let listener = lock(&self.state.listener).clone();
        if let Some((listener, progress)) = listener.zip(progress) {
            listener(progress);
        }
    }

    /// Does one step of the first of `kinds` that has any. Returns whether there was one.
    fn step(&self, kinds: &[HistoryTask]) -> Result<bool, Error> {
        let step = self.with_store(|store| {
            let receiving = Vec::from_iter(lock(&self.state.imports).keys().copied());
            let Some(kind) = tasks::next(store.db(), kinds, &receiving)? else { return Ok(None) };
            let step = store.transaction(|db| tasks::step(db, kind, &receiving))?;
            // Erased messages stay in the write-ahead log until a checkpoint.
            if kind == HistoryTask::Forget && tasks::next(store.db(), &[kind], &receiving)?.is_none() {
                store.checkpoint_or_warn();
            }
            self.timelines().note_next_expiry(store);
            for part in &step.imported {
                lock(&self.state.imports).entry(part.task).and_modify(|added| *added += part.added);
            }
            Ok::<_, StoreError>(Some(step))
        })?;
        let Some(step) = step else { return Ok(false) };
        step.imported.into_iter().for_each(|part| self.announce_import(part));
        self.report(step.progress);
        Ok(true)
    }

    fn announce_import(&self, Applied { group, is_first, is_last, .. }: Applied) {
        if let AnyGroupId::Logged(id) = &group
            && is_first
            && direct::random_part(id.as_bytes()).is_some()
        {
            // Loading a group checks its peer against its members. It fails if this device is not in the group.
            _ = self.client.group(id);
        }
        self.client.announce(group, if is_first { Scope::State } else { Scope::Timeline });
        if is_last {
            // The read positions may cover the new messages.
            self.account().note_read();
        }
    }

    /// Calls `step` until it returns false, and lets other tasks run in between.
    pub(crate) async fn pace<E>(&self, mut step: impl FnMut() -> Result<bool, E>) -> Result<(), E> {
        loop {
            let _turn = self.state.turn.lock().await;
            if !step()? {
                return Ok(());
            }
            yield_now().await;
        }
    }

    /// Has a running client do the queued work.
    pub(crate) fn wake(&self) {
        self.state.queued.notify_one();
    }

    /// Completes the queued work of one kind. If this fails or is cancelled, a running client continues.
    pub(crate) async fn finish(&self, kind: HistoryTask) -> Result<(), Error> {
        self.wake();
        self.pace(|| self.step(&[kind])).await
    }

    /// Like [`finish`](Self::finish), for calls that cannot await. Other threads get the store between the steps.
    pub(crate) fn finish_blocking(&self, kind: HistoryTask) -> Result<(), Error> {
        self.wake();
        while self.step(&[kind])? {}
        Ok(())
    }

    /// Erases what is left of a forgotten group. The transaction that stores the group again would have to do that in one piece.
    pub(crate) async fn erase_if_forgotten(&self, group: &AnyGroupId) -> Result<(), Error> {
        while self.with_store(|store| tasks::is_forgotten(store.db(), group))? {
            let _turn = self.state.turn.lock().await;
            if !self.step(&[Forget])? {
                break;
            }
            yield_now().await;
        }
        Ok(())
    }

    /// Completes the queued work of all kinds.
    pub(super) async fn finish_all(&self) -> Result<(), Error> {
        self.pace(|| self.step(&ALL_IN_ORDER)).await
    }

    /// Queues the deletion of all but the newest `kept` messages of some groups, and does its first step.
    pub(crate) fn begin_trimming(&self, groups: &[AnyGroupId], kept: u64) -> Result<(), Error> {
        let has_surplus = self.with_store(|store| {
            store.transaction(|db| {
                groups.iter().try_fold(false, |any, group| {
                    Ok::<_, StoreError>(tasks::queue_trimming(db, group, kept)? || any)
                })
            })
        })?;
        if has_surplus {
            self.wake();
            self.step(&[Trim])?;
        }
        Ok(())
    }

    /// Begins an import. `kept` is how many messages an MLS or DeMLS group keeps.
    pub(crate) fn import(self, kept: Option<u64>) -> Import<'a> {
        Import { tasks: self, id: None, is_stored: false, kept }
    }

    /// Never returns.
    pub(super) async fn keep_working(&self) {
        loop {
            match self.finish_all().await {
                Ok(()) => self.state.queued.notified().await,
                Err(error) => {
                    tracing::debug!(%error, "work on the history is not complete yet");
                    sleep(BACKOFF_MAX).await;
                }
            }
        }
    }
}

/// An import that a call waits for. If it is dropped early, a running client completes it or deletes its parts.
pub(crate) struct Import<'a> {
    tasks: Tasks<'a>,
    id: Option<i64>,
    is_stored: bool,
    kept: Option<u64>,
}

impl Import<'_> {
    /// Whether all parts are stored, so that the import completes even after a crash.
    pub(crate) fn is_stored(&self) -> bool {
        self.is_stored
    }

    pub(crate) fn store(&mut self, batch: Batch) -> Result<(), Error> {
        let tasks = self.tasks;
        let stored = tasks.with_store(|store| {
            let stored = store.transaction(|db| imports::store(db, self.id, &batch, self.kept))?;
            if let Some((id, _)) = stored {
                self.id = Some(id);
                lock(&tasks.state.imports).entry(id).or_default();
            }
            Ok::<_, StoreError>(stored)
        })?;
        let cancelled = || {
            Error::Invalid(
                "the import was cancelled by a sign-out or a pause; import the archive again".into(),
            )
        };
        tasks.report(stored.ok_or_else(cancelled)?.1);
        self.is_stored = batch.is_last;
        Ok(())
    }

    /// Does a step of the stored import, or of work that has to precede it. Returns whether there was one.
    pub(crate) fn apply(&self) -> Result<bool, Error> {
        self.tasks.step(&ALL_IN_ORDER)
    }

    /// How many messages were new.
    pub(crate) fn added(&self) -> u64 {
        self.id.and_then(|id| lock(&self.tasks.state.imports).get(&id).copied()).unwrap_or_default()
    }
}

impl Drop for Import<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.tasks.state.imports).remove(&id);
            self.tasks.wake();
        }
    }
}

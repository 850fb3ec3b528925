//! The supervisor owns every background task of a client.
//!
//! A task holds its client, and the client holds the supervisor. [`Running`] and
//! [`Dgroups`](super::dgroups::Dgroups) break this cycle: dropping the last of them stops the tasks that were
//! started for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use futures::future::join_all;
use group_log::{GroupId, dimls::DgroupId};
use tokio::sync::Notify;

use super::{Client, Retries, listen::ListenHandle, lock};
use crate::runtime::{Task, yield_now};

/// After starting so many groups, the supervisor lets the app's calls go first.
const GROUPS_PER_TURN: usize = 16;

/// The purpose of a task. Each job has at most one task.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// Starts a task for each MLS and DeMLS group.
    Groups,
    /// The inbox, the account, KeyPackages, expiry and other work on the history.
    Upkeep,
    /// The stream that all MLS and DeMLS groups share.
    Listener,
    /// Read positions, shared names and the search index.
    Timelines,
    Logged(GroupId),
    Dimls(DgroupId),
}

#[derive(Default)]
pub(super) struct Supervisor {
    state: Mutex<State>,
    /// A group has changed, or is new.
    changed: Notify,
}

#[derive(Default)]
struct State {
    tasks: BTreeMap<Job, Task>,
    /// The number of [`Running`] handles.
    runs: usize,
    /// Set while `runs` is not 0.
    listener: Option<ListenHandle>,
    /// The groups that have changed since the supervisor last looked at them.
    to_check: BTreeSet<GroupId>,
}

impl Supervisor {
    /// Whether tasks follow the MLS and DeMLS groups.
    pub(super) fn is_running(&self) -> bool {
        lock(&self.state).runs > 0
    }

    /// Whether a task follows this group, or is about to.
    pub(super) fn looks_after(&self, group: &GroupId) -> bool {
        let state = lock(&self.state);
        state.runs > 0 && !state.tasks.get(&Job::Logged(group.clone())).is_some_and(Task::is_finished)
    }

    pub(super) fn note_change(&self, group: &GroupId) {
        let mut state = lock(&self.state);
        if state.runs > 0 {
            state.to_check.insert(group.clone());
            self.changed.notify_waiters();
        }
    }

    /// Starts the task of a DiMLS group. It does not depend on [`Running`].
    pub(super) fn start_dimls(&self, id: DgroupId, work: impl Future<Output = ()> + Send + 'static) {
        lock(&self.state).tasks.insert(Job::Dimls(id), Task::spawn(work));
    }

    /// Takes the task of one DiMLS group, or those of all. They end when they are dropped.
    pub(super) fn take_dimls(&self, only: Option<&DgroupId>) -> Vec<Task> {
        lock(&self.state).take(|job| matches!(job, Job::Dimls(id) if only.is_none_or(|only| only == id)))
    }

    /// Ends one run. Returns the tasks that no other run needs.
    fn release(&self) -> Vec<Task> {
        let mut state = lock(&self.state);
        state.runs -= 1;
        if state.runs > 0 {
            return Vec::new();
        }
        state.listener = None;
        state.take(|job| !matches!(job, Job::Dimls(_)))
    }
}

impl State {
    /// A task may end just after its group has changed, so the groups of all finished ones are included.
    fn take_groups_to_check(&mut self) -> BTreeSet<GroupId> {
        let finished = self.tasks.iter().filter_map(|(job, task)| match job {
            Job::Logged(group) if task.is_finished() => Some(group.clone()),
            _ => None,
        });
        std::mem::take(&mut self.to_check).into_iter().chain(finished).collect()
    }

    fn take(&mut self, matches: impl Fn(&Job) -> bool) -> Vec<Task> {
        self.tasks.extract_if(.., |job, _| matches(job)).map(|(_, task)| task).collect()
    }
}

/// Stops tasks, and returns when they have released the client.
pub(super) async fn stop(tasks: Vec<Task>) {
    join_all(tasks.into_iter().map(Task::stop)).await;
}

/// Keeps a client working in the background. Dropping it stops the work. Whatever is stored is resumed after
/// the next start.
#[derive(Debug)]
pub struct Running {
    /// `None` once it is stopped.
    client: Option<Client>,
}

// It only stops tasks, so it exposes no state that a panic could leave half changed.
impl std::panic::UnwindSafe for Running {}
impl std::panic::RefUnwindSafe for Running {}

impl Running {
    /// Stops the work, and returns when all its tasks have ended.
    pub async fn stop(mut self) {
        stop(self.release()).await;
    }

    /// Also exchanges read positions and names with this person's other devices, and maintains the search
    /// index. Only apps need that.
    pub(crate) fn with_timelines(self) -> Self {
        if let Some(client) = &self.client {
            let sharing = client.clone();
            let share = || Task::spawn(keep_timelines(sharing));
            lock(&client.inner.supervisor.state).tasks.entry(Job::Timelines).or_insert_with(share);
        }
        self
    }

    fn release(&mut self) -> Vec<Task> {
        self.client.take().map(|client| client.inner.supervisor.release()).unwrap_or_default()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.release();
    }
}

impl Client {
    /// Starts working in the background: publishes KeyPackages, processes Welcomes, follows every MLS and
    /// DeMLS group that this client is in or joins, and reconnects when necessary.
    pub fn start(&self) -> Running {
        let mut state = lock(&self.inner.supervisor.state);
        state.runs += 1;
        if state.runs == 1 {
            self.inbox().begin_check_in();
            let ((handle, subscribers), [upkeep, listener, groups]) =
                (ListenHandle::new(), [(); 3].map(|()| self.clone()));
            state.listener = Some(handle);
            state.tasks.extend([
                (Job::Groups, Task::spawn(supervise_groups(groups))),
                (Job::Upkeep, Task::spawn(keep_up(upkeep))),
                (
                    Job::Listener,
                    Task::spawn(async move { listener.context(Retries::Patient).listen(subscribers).await }),
                ),
            ]);
        }
        Running { client: Some(self.clone()) }
    }
}

/// The jobs that concern no single group. They fail and retry independently. Never returns.
async fn keep_up(client: Client) {
    let (inbox, key_packages) = (client.inbox(), client.key_packages());
    let (account, timelines, tasks) = (client.account(), client.timelines(), client.tasks());
    let keep_state = async {
        #[cfg(not(target_family = "wasm"))]
        client.pause_when_state_is_lost().await;
    };
    tokio::join!(
        keep_state,
        inbox.watch_inbox(),
        key_packages.keep_key_packages(),
        account.keep_driving(),
        account.follow_account(),
        account.keep_device_fresh(),
        timelines.keep_erasing_expired(),
        tasks.keep_working()
    );
}

/// The jobs that only apps need. Never returns.
async fn keep_timelines(client: Client) {
    let (account, timelines) = (client.account(), client.timelines());
    tokio::join!(account.keep_exchanging(), timelines.keep_indexing());
}

/// Starts a task for each group that has to be followed. Never returns.
async fn supervise_groups(client: Client) {
    let supervisor = &client.inner.supervisor;
    let mut has_listed = false;
    loop {
        let changed = supervisor.changed.notified();
        let mut groups = lock(&supervisor.state).take_groups_to_check();
        if !has_listed && let Ok(all) = client.group_ids() {
            groups.extend(all);
            has_listed = true;
        }
        for (index, group) in groups.into_iter().enumerate() {
            if index % GROUPS_PER_TURN == GROUPS_PER_TURN - 1 {
                yield_now().await;
            }
            let job = Job::Logged(group.clone());
            let has_finished = lock(&supervisor.state).tasks.get(&job).map(Task::is_finished);
            // A member that has lost its position gets one task to resync.
            let is_wanted = match has_finished {
                None => {
                    client.driver(&group).follows() || client.record(&group).is_ok_and(|r| r.has_to_rejoin())
                }
                Some(has_finished) => has_finished && client.driver(&group).follows(),
            };
            let mut state = lock(&supervisor.state);
            if let Some(listener) = state.listener.as_ref().filter(|_| is_wanted).cloned() {
                let client = client.clone();
                state.tasks.insert(
                    job,
                    Task::spawn(async move { client.driver(&group).run_group(&listener).await }),
                );
            }
        }
        changed.await;
    }
}

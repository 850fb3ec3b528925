//! Work in all groups at once.
//!
//! Invariant: a group that is broken or waits neither fails such a call nor keeps it from the other groups. Anybody can add a client to
//! a group, and decide what happens there. So each group is tried once before any is retried, retries are [brief](Retries::Brief), and
//! a group's failure is reported as its own problem. The call fails only for a cause that [all groups share](Error::concerns_all_groups).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use concordat_proto::gateway::v1::GetTimeRequest;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use group_log::GroupId;
use tonic::Code;

use super::{GroupDriver, welcome::is_outage};
use crate::{
    client::{Client, Context, Retries, Scope, Update, UpdateEvent},
    error::Error,
    model::CallError,
    runtime::timeout,
};

/// Groups that are read at the same time. Over HTTP/1.1 a browser has six connections, and the client's streams take two.
const READS_AT_ONCE: usize = 4;

/// How long a sync waits for a group that has failed its first attempt, if the group's task goes on with it.
const BACKGROUND_WAIT: Duration = Duration::from_secs(3);

type Task<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The groups that a first attempt has not read to their end, each with the error unless it has to resync.
type Unread = BTreeMap<GroupId, Option<Error>>;

impl Client {
    /// Like [`sync`](Client::sync) for all groups. Returns those that could not be read to their end, each with the cause. Such a group
    /// is retried for only a few seconds.
    ///
    /// It fails only for a cause that all groups share: the gateway is unreachable or rejects this client, or the state cannot be written.
    pub async fn sync_groups(&self) -> Result<Vec<(GroupId, Error)>, Error> {
        let once = self.context(Retries::Never);
        let mut unread = once.read_groups().await?;
        if unread.values().flatten().any(is_outage) && once.reach().await.is_err() {
            self.context(Retries::Patient).reach().await?;
            unread = once.read_groups().await?;
        }
        let is_final =
            |_: &GroupId, error: &mut Option<Error>| error.as_ref().is_some_and(|of| !of.is_temporary());
        let mut failed = Vec::from_iter(
            unread.extract_if(.., is_final).filter_map(|(group, error)| Some((group, error?))),
        );
        let again = Vec::from_iter(unread.keys().cloned());
        let brief = self.context(Retries::Brief);
        let recover = |group| async move { brief.driver(group).recover().await }.boxed();
        for (group, recovered) in each(&again, usize::MAX, recover).await {
            self.announce(group, Scope::State);
            let unfinished = || CallError::lost("the group is still being read in the background").into();
            let error = match recovered {
                Ok(true) => continue,
                Ok(false) => unread.remove(group).flatten().unwrap_or_else(unfinished),
                Err(error) => error,
            };
            failed.push((group.clone(), error));
        }
        if let Some(index) = failed.iter().position(|(_, error)| error.concerns_all_groups()) {
            return Err(failed.swap_remove(index).1);
        }
        if failed.iter().any(|(_, error)| is_outage(error)) {
            once.reach().await?;
        }
        // The user has forgotten it meanwhile.
        failed.retain(|(_, error)| !matches!(error, Error::UnknownGroup));
        Ok(failed)
    }

    /// Tells the app why a call has gone on without a group.
    pub(crate) fn report_problem(&self, group: &GroupId, error: Error) {
        tracing::debug!(%error, "a group is skipped");
        self.publish(Update::of(Some(group.into()), UpdateEvent::Problem(Arc::new(error))));
    }
}

impl Context<'_> {
    /// Fails unless the gateway serves this client. That tells an outage of all groups from that of some.
    pub(crate) async fn reach(&self) -> Result<(), Error> {
        match self.retry(|| self.transport().get_time(GetTimeRequest {})).await {
            Err(error) if error.code != Code::Unimplemented => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Tries once to read each group from its position.
    async fn read_groups(&self) -> Result<Unread, Error> {
        let (mut groups, context) = (self.client.group_ids()?, *self);
        let current = self.current_groups(&groups).await;
        groups.retain(|group| !current.contains(group) && !self.driver(group).is_forgotten());
        let read = |group| async move { context.driver(group).read_once().await }.boxed();
        let mut unread = Unread::new();
        for (group, is_read) in each(&groups, READS_AT_ONCE, read).await {
            self.client.announce(group, Scope::State);
            if !matches!(is_read, Ok(true)) {
                unread.insert(group.clone(), is_read.err());
            }
        }
        Ok(unread)
    }

    /// Makes a change in each of these groups, and returns the results of those where it has succeeded. It also fails after an outage,
    /// which no member of a group can cause, and in a caller that retries by itself after any temporary error.
    pub(crate) async fn change_each<'g, T: Send + 'g>(
        &self,
        groups: &'g [GroupId],
        at_once: usize,
        change: impl Fn(&'g GroupId, Retries) -> Task<'g, T>,
    ) -> Result<Vec<(&'g GroupId, T)>, Error> {
        let is_last_attempt = self.retries == Retries::Never;
        let (mut ended, mut again) = (Vec::new(), FuturesUnordered::new());
        for (group, changed) in each(groups, at_once, |group| change(group, Retries::Never)).await {
            match changed {
                Err(error) if error.is_temporary() && !is_last_attempt => {
                    let retries = if is_outage(&error) { self.retries } else { Retries::Brief };
                    again.push(with_group(group, change(group, retries)));
                }
                changed => ended.push((group, changed)),
            }
        }
        while let Some(next) = again.next().await {
            ended.push(next);
        }
        let (mut done, mut failure) = (Vec::new(), None);
        for (group, changed) in ended {
            match changed {
                Ok(result) => done.push((group, result)),
                Err(error) if error.concerns_all_groups() || is_outage(&error) => failure = Some(error),
                Err(error) if is_last_attempt && error.is_temporary() => failure = Some(error),
                Err(error) if is_last_attempt => tracing::debug!(%error, "a group is skipped"),
                Err(error) => self.client.report_problem(group, error),
            }
        }
        failure.map_or(Ok(done), Err)
    }
}

impl GroupDriver<'_> {
    /// Returns false if the client has to resync, which can take seconds.
    async fn read_once(&self) -> Result<bool, Error> {
        if self.record()?.is_dormant() {
            return self.check_dormant().await.map(|()| true);
        }
        Ok(self.reads_on().await? && !self.record()?.needs_way_back())
    }

    /// Returns false if it leaves the rest to the group's task in a running client.
    async fn recover(&self) -> Result<bool, Error> {
        let recovered = Box::pin(self.catch_up_or_resync());
        if !self.client.inner.supervisor.looks_after(self.group) {
            return recovered.await.map(|()| true);
        }
        match timeout(BACKGROUND_WAIT, recovered).await {
            Ok(recovered) => recovered.map(|()| true),
            Err(_) => self.record()?.place_lost().map_or(Ok(false), Err),
        }
    }
}

/// Runs `work` for each group, for so many at a time.
async fn each<'g, T: Send + 'g>(
    groups: &'g [GroupId],
    at_once: usize,
    work: impl Fn(&'g GroupId) -> Task<'g, T>,
) -> Vec<(&'g GroupId, Result<T, Error>)> {
    let (mut waiting, mut running, mut ended) = (groups.iter(), FuturesUnordered::new(), Vec::new());
    loop {
        while running.len() < at_once
            && let Some(group) = waiting.next()
        {
            running.push(with_group(group, work(group)));
        }
        let Some(next) = running.next().await else { return ended };
        ended.push(next);
    }
}

fn with_group<'g, T: Send + 'g>(
    group: &'g GroupId,
    task: Task<'g, T>,
) -> BoxFuture<'g, (&'g GroupId, Result<T, Error>)> {
    async move { (group, task.await) }.boxed()
}

//! The way of a command to the quorum of its shard.

use concordat_proto::{
    log::v1::{Accepted, Reason},
    ordering::v1::{Command, GroupSubmission, command},
};
use futures::{FutureExt, TryFutureExt, future::Either};
use group_log::GroupId;

use super::Delivery;
use crate::{
    cluster::{Decided, Final},
    error::GatewayError,
    paths::Paths,
    wakeups::News,
};

impl Delivery {
    /// Where a group lives. Fails at once if nothing can be ordered there now.
    pub(super) async fn available(&self, group_id: &GroupId) -> Result<u32, GatewayError> {
        let shard = self.cluster.locator.shard(group_id).await?;
        self.check_mode(shard)?;
        Ok(shard)
    }

    /// Fails if nothing can be ordered in a shard now.
    pub(crate) fn check_mode(&self, shard: u32) -> Result<(), GatewayError> {
        self.cluster.check_mode(shard).or_else(|error| self.detour(shard).map(drop).ok_or(error))
    }

    /// The links to other gateways, if this one keeps any.
    pub(super) fn paths(&self) -> Option<&Paths> {
        self.demls.as_ref().map(|registry| &**registry.paths())
    }

    /// The way through another gateway, if only that one reaches the quorum of a shard.
    pub(super) fn detour(&self, shard: u32) -> Option<&Paths> {
        self.paths().filter(|paths| paths.detour(shard).is_some())
    }

    /// Brings a command to the quorum of a shard, and gives its final outcome.
    pub(crate) fn bring<'a>(
        &'a self,
        shard: u32,
        command: &Command,
    ) -> impl Future<Output = Result<Final, GatewayError>> + use<'a> {
        self.decide(shard, command).map_ok(|decided| decided.outcome)
    }

    fn decide<'a>(
        &'a self,
        shard: u32,
        command: &Command,
    ) -> impl Future<Output = Result<Decided, GatewayError>> + use<'a> {
        match self.detour(shard) {
            None => Either::Left(self.cluster.router.decide(shard, command)),
            Some(paths) => Either::Right(
                Box::pin(paths.submit(shard, command)).map_ok(|outcome| Decided { outcome, appended: false }),
            ),
        }
    }

    /// Brings a submission into a group's log. `Superseded` is for the caller to understand. No `async fn`: that would keep room for the
    /// submission while it waits.
    pub(super) fn order<'a>(
        &'a self,
        shard: u32,
        submission: GroupSubmission,
        group_id: &'a GroupId,
    ) -> impl Future<Output = Result<Decided, GatewayError>> + use<'a> {
        let news = self.news_in(&submission);
        let command = Command { command: Some(command::Command::Group(submission)) };
        self.decide(shard, &command).map(move |decided| match decided? {
            Decided { outcome: Final::Reconciling(_), .. } => Err(GatewayError::Reconciling),
            Decided { outcome: Final::Refused(refused), .. } => {
                match refused.reason() {
                    Reason::WrongShard => self.cluster.locator.forget(group_id),
                    // The cluster's roster is newer than the one that let this pass.
                    Reason::PermissionDenied | Reason::OutcomeUnknown => self.rosters.forget(group_id),
                    _ => {}
                }
                Err(GatewayError::Refused(refused))
            }
            decided => {
                if let Final::Accepted(accepted) = &decided.outcome {
                    self.announce(news, false);
                    self.fanout.expect(group_id, accepted.seq);
                }
                Ok(decided)
            }
        })
    }

    /// Brings a submission that cannot lose a race into a group's log.
    pub(super) async fn append(
        &self,
        shard: u32,
        submission: GroupSubmission,
        group_id: &GroupId,
    ) -> Result<Accepted, GatewayError> {
        let Final::Accepted(accepted) = self.order(shard, submission, group_id).await?.outcome else {
            return Err(GatewayError::Protocol("an outcome that does not match the command"));
        };
        if let Some(registry) = &self.demls {
            registry.expect(group_id, accepted.seq);
        }
        Ok(accepted)
    }

    /// What others are told once this is accepted; nothing if nobody is woken here.
    pub(super) fn news_in(&self, submission: &GroupSubmission) -> Option<News> {
        self.wakeups.as_ref().and_then(|_| News::of(submission))
    }

    /// It is accepted: in the log, or on a branch.
    pub(super) fn announce(&self, news: Option<News>, on_branch: bool) {
        if let (Some(wakeups), Some(news)) = (&self.wakeups, news) {
            news.announce(wakeups, on_branch);
        }
    }
}

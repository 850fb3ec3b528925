//! When a member resyncs from a [substitute GroupInfo](crate::groups::common::substitute).
//!
//! That makes all other members resync too. So it is the last resort, after a void and after the published GroupInfo.

use concordat_proto::log::v1::Reason;

use super::GroupDriver;
use crate::{
    error::Error,
    groups::common::{
        substitute::{Link, is_run_by_another_program, substitutes},
        wire,
    },
    model::{CallError, ExternalJoinReason, MemberId},
    store::{GroupRecord, Status},
};

/// Whether the client cannot process a commit, or has given up its state for a resync that has not succeeded yet.
pub(super) fn is_stuck(record: &GroupRecord) -> bool {
    matches!(record.status, Status::Stuck { .. })
        || (record.status == Status::Joining && record.resync.is_some())
}

/// Whether an external commit has failed because of its GroupInfo.
pub(super) fn is_unusable(error: &Error) -> bool {
    match error {
        Error::Call(error) => is_missing(error),
        _ => matches!(error, Error::Mls { .. } | Error::Demls(_) | Error::Protocol(_)),
    }
}

fn is_missing(error: &CallError) -> bool {
    error.reason == Some(Reason::GroupInfoBehind)
}

impl GroupDriver<'_> {
    /// Builds an external commit from a substitute. Fails with `unusable`, the error of the published GroupInfo, if there is none or this
    /// client has to wait for a member's next commit.
    pub(super) async fn join_from_substitute(
        &self,
        reason: ExternalJoinReason,
        inviter: Option<MemberId>,
        unusable: Error,
    ) -> Result<(), Error> {
        let Ok(record) = self.record() else { return Err(unusable) };
        let Some(held) = self.with(|work| work.last_held())? else { return Err(unusable) };
        let offered = match self
            .retry_unless(|| self.transport().get_public_state(self.group.to_bytes()), is_missing)
            .await
        {
            Ok(offered) => offered,
            Err(error) if error.is_temporary() => return Err(error.into()),
            Err(_) => return Err(unusable),
        };
        let (head, at) = self.starting_point(offered.clone()).await?;
        let may_substitute = match reason {
            ExternalJoinReason::Requested | ExternalJoinReason::Unvouched => {
                record.has_lost_its_place() || !self.reads_on().await?
            }
            // A member that has only missed entries knows of no invalid commit, so the others may be fine.
            _ => {
                let creator = wire::provenance(&head).or(record.provenance.clone()).map(|of| of.creator.0);
                let creator = creator.filter(|creator| creator != self.client_id().as_bytes());
                (is_stuck(&record) || head.void_seq > record.seq)
                    && !creator.is_some_and(|creator| is_run_by_another_program(&held, &creator))
            }
        };
        if !may_substitute {
            return Err(unusable);
        }
        // Another member may have resynced before `offered` was read. If one does so later, this client's commit loses.
        match self.join_from_published(reason, inviter.clone()).await {
            Err(error) if is_unusable(&error) => {}
            begun => return begun,
        }
        let link = match reason {
            ExternalJoinReason::Unvouched => Link::Trusted,
            _ if is_stuck(&record) => Link::OwnLeaf,
            _ => Link::None,
        };
        for external in substitutes(self.crypto(), self.me(), (&at, &offered), &held, link) {
            match self.join_from(&head, external, reason, inviter.clone()).await {
                Err(error) if is_unusable(&error) => {
                    tracing::debug!(%error, "a substitute GroupInfo is unusable")
                }
                begun => return begun,
            }
        }
        Err(unusable)
    }
}

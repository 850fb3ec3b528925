//! Groups that a site creates while it is cut off, and has the cluster create when the line is back.

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::{
    convert::{DELETED_FACT, GroupCommand, NOT_CREATED, facts_in, refused},
    log::v1::{self as log, Reason},
    ordering::v1::{GroupSubmission, command},
};
use futures::{StreamExt, stream};
use group_log::{GroupId, fork::MemoryFork};
use service_kit::backoff::Backoff;
use tokio::time::sleep;

use super::Delivery;
use crate::{
    cluster::Final,
    demls::{Group, Registry},
    error::GatewayError,
    limits::{DIRECTORY_SHARD, REPORTS_AT_ONCE, SITE_RETRY_PAUSE, SITE_RETRY_PAUSE_MAX},
    store::StoredEntry,
};

impl Delivery {
    /// The entry that the cluster's rules make of a create.
    pub(super) fn first_entry(&self, create: GroupSubmission) -> Result<StoredEntry, GatewayError> {
        let (facts, mut log) = (create.facts.clone(), MemoryFork::new());
        let command =
            GroupCommand::try_from(command::Command::Group(create)).map_err(GatewayError::bad_wire)?;
        if let Final::Refused(refused) = Final::from(log.apply(&command.command)) {
            return Err(GatewayError::Refused(refused));
        }
        let entry = log.log_entry(1, facts_in(facts.as_ref()).map_err(GatewayError::bad_wire)?);
        let entry = entry.ok_or(GatewayError::Protocol("a create makes no entry"))?;
        Ok(StoredEntry {
            entry: log::Entry { facts, accepted_ms: self.clock.now_ms(), ..entry.into() },
            bodies: Vec::new(),
        })
    }

    /// Has the cluster create the provisional groups, whenever it is reached. Never returns.
    pub(crate) async fn confirm_groups(self: Arc<Self>) {
        let Some(registry) = &self.demls else { return };
        let (paths, mut backoff) = (registry.paths(), Backoff::new(SITE_RETRY_PAUSE, SITE_RETRY_PAUSE_MAX));
        let (mut waiting, mut direct, mut reach) =
            (registry.provisional.subscribe(), paths.direct_changes(), paths.relay.changes());
        let (cells, mut catalogues) = (&self.cluster.board.cells, self.cluster.board.cells.changes());
        loop {
            let groups = waiting.borrow_and_update().clone();
            let judge = |id: &GroupId| cells.shard_by_tag(id.as_bytes()).unwrap_or(DIRECTORY_SHARD);
            let is_due =
                groups.iter().map(judge).any(|shard| paths.reaches_quorum(shard) || cells.is_lost(shard));
            if is_due {
                stream::iter(groups)
                    .for_each_concurrent(REPORTS_AT_ONCE, |id| self.try_to_confirm(registry, id))
                    .await;
            } else {
                backoff.reset();
            }
            tokio::select! {
                () = sleep(backoff.next_delay(&self.rng)), if is_due => {}
                _ = waiting.changed() => {}
                _ = direct.changed() => {}
                _ = reach.changed() => {}
                _ = catalogues.changed() => {}
            }
        }
    }

    async fn try_to_confirm(&self, registry: &Registry, id: GroupId) {
        match self.confirm(registry, &id).await {
            Ok(()) => {}
            Err(GatewayError::Refused(refused)) => {
                tracing::warn!(
                    words = refused.message,
                    "the cluster has not yet accepted a group that this site created"
                );
            }
            Err(error) => tracing::debug!(%error, "a group of this site is not confirmed yet"),
        }
    }

    async fn confirm(&self, registry: &Registry, id: &GroupId) -> Result<(), GatewayError> {
        let Some(group) = registry.get(id).filter(|group| group.provisional.is_some()) else { return Ok(()) };
        // The gateway was killed before it had answered the create.
        let Some(StoredEntry { entry, .. }) = group.rows.entry(1)? else {
            return Ok(registry.deleted(id).await?);
        };
        if self.cluster.board.cells.is_lost(group.shard) {
            return close(registry, &group, "its cell was lost and retired").await;
        }
        let malformed = || GatewayError::Protocol("a create lacks its author or its content");
        let author = group_log::ClientId::new(entry.author).map_err(|_| malformed())?;
        let content = entry.content.and_then(|content| content.content).ok_or_else(malformed)?;
        self.directory.until_reported(&[author.person()]).await?;
        let assigned = self.assign(id, group.shard, Bytes::new()).await?;
        let create = GroupSubmission {
            facts: entry.facts,
            group_quota: self.meter.groups_per_creator,
            ..self.of_member(id, author, entry.epoch, content)
        };
        let why = match assigned.predecessor.is_empty() {
            false => "its id is reserved for another group",
            true => match self.append(assigned.shard, create, id).await {
                Ok(accepted) if accepted.chain_hash == entry.chain_hash => {
                    return registry.confirm(&group, assigned.shard).await;
                }
                Err(error) if error.reason() == Reason::PermissionDenied => {
                    "this site may not act for its creator"
                }
                Err(error) if error.reason() != Reason::GroupExists && !error.is_deleted() => {
                    return Err(error);
                }
                _ => "another group has, or has had, its id",
            },
        };
        close(registry, &group, why).await
    }
}

async fn close(registry: &Registry, group: &Arc<Group>, why: &str) -> Result<(), GatewayError> {
    tracing::warn!("closing a group that this site created, because {why}");
    let message = format!(
        "this group was created while its site was disconnected, and has ended because {why}; create a new one"
    );
    let facts = [(DELETED_FACT, "true".to_owned()), (NOT_CREATED, why.to_owned())];
    registry.refuse(group, refused(Reason::GroupClosed, message, facts)).await
}

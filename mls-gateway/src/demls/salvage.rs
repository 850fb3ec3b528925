//! Delivers what this gateway had accepted on branches when the cell or cluster of their groups was restored.
//!
//! The copy of such a group is deleted, because it may be ahead of the restored log. Its queue is salvaged, and is queued again once that
//! log has been copied. Only entries that build on a commit which the restore has lost cannot be delivered.

use std::sync::{Arc, Weak};

use group_log::{
    GroupId,
    fork::{BranchEntry, BranchRefusal},
};
use tokio::time::sleep;

use super::{
    group::{Group, GroupError},
    registry::Registry,
};
use crate::{
    error::GatewayError,
    limits::{BRANCH_PAGE_BYTES, SALVAGE_PAUSE},
    store::GroupRows,
};

/// Opens the groups that have salvaged entries, without waiting for a client to ask for them. Returns when none are left.
pub(crate) async fn deliver(registry: Weak<Registry>) {
    while let Some(registry) = registry.upgrade() {
        match registry.store().salvaged_groups() {
            Ok(groups) if groups.is_empty() => return,
            Ok(groups) => {
                for id in groups {
                    if let Err(error) = open(&registry, &id).await {
                        tracing::debug!(%error, "the backlog of a restored group is not queued again yet");
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "cannot read the backlog of restored groups"),
        }
        drop(registry);
        sleep(SALVAGE_PAUSE).await;
    }
}

async fn open(registry: &Registry, id: &GroupId) -> Result<(), GatewayError> {
    match registry.used(id, None).await {
        // The attempt in `set_live` has failed.
        Ok(group) if *group.live.borrow() => Ok(group.queue_salvaged().await?),
        Ok(_) => Ok(()),
        Err(error) if error.is_deleted() || matches!(error, GatewayError::GroupNotFound) => {
            tracing::warn!("dropping the backlog of a group that the restored cell does not have");
            Ok(GroupRows::new(Arc::clone(registry.store()), id.clone()).erase_salvaged()?)
        }
        Err(error) => Err(error),
    }
}

impl Group {
    /// The log was copied to its end. Salvaged entries are queued first: a live group acknowledges the log, and the cluster would then no
    /// longer wait for them.
    pub(super) async fn set_live(self: &Arc<Self>) {
        if *self.live.borrow() {
            return;
        }
        // On the heap, because every group's task would otherwise keep room for it.
        if let Err(error) = Box::pin(self.queue_salvaged()).await {
            tracing::warn!(%error, "cannot queue the backlog of a restored group yet");
        }
        self.live.send_replace(true);
    }

    /// Can be repeated after a failure or a crash, because known entries are skipped.
    async fn queue_salvaged(self: &Arc<Self>) -> Result<(), GroupError> {
        if !self.rows.is_salvaged()? {
            return Ok(());
        }
        let (mut total, mut lost, mut page, mut bytes) = (0_u64, 0, Vec::new(), 0);
        for entry in self.rows.salvaged() {
            let entry = entry?;
            (total, bytes) = (total + 1, bytes + entry.size());
            page.push(entry);
            if bytes >= BRANCH_PAGE_BYTES {
                lost += self.queue_page_again(std::mem::take(&mut page)).await?;
                bytes = 0;
            }
        }
        lost += self.queue_page_again(page).await?;
        if lost > 0 {
            tracing::warn!(
                lost,
                total,
                "dropping entries of a backlog that build on commits which the restore has lost"
            );
        }
        self.sync().await?;
        Ok(self.rows.erase_salvaged()?)
    }

    /// Returns how many entries do not fit the restored log.
    async fn queue_page_again(self: &Arc<Self>, page: Vec<BranchEntry>) -> Result<u64, GroupError> {
        // One sync for the whole page, unless an entry is refused.
        if self.take_in(page.clone()).await.is_ok() {
            return Ok(0);
        }
        let mut lost = 0;
        for entry in page {
            match self.take_in(vec![entry]).await {
                Ok(_) => {}
                Err(error) if is_transient(&error) => return Err(error),
                Err(_) => lost += 1,
            }
        }
        Ok(lost)
    }
}

fn is_transient(error: &GroupError) -> bool {
    matches!(
        error,
        GroupError::Full { .. }
            | GroupError::Branch(BranchRefusal::Full { .. })
            | GroupError::Gone
            | GroupError::Store(_)
            | GroupError::Look(super::states::LookError::Store(_))
    )
}

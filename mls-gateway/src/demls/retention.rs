//! Retention in a gateway's copy of a log: it deletes what the cluster has deleted, and passes over what was deleted before it came.

use concordat_proto::{convert, log::v1::CommitFacts, ordering::v1 as pb};
use group_log::fork::{ForkView, PrunedEntry, Recorded};
use tokio::time::{sleep, timeout};

use super::group::Group;
use crate::{
    error::GatewayError,
    limits::{PRUNED_CHECK_MAX, PRUNED_CHECK_MIN, SITE_PRUNED_CHECK_MAX, SITE_PRUNED_CHECK_MIN},
    paths::Paths,
};

/// Takes in what is kept of the deleted entries that follow the copy. Returns whether there were any.
pub(super) async fn pass_pruned(group: &Group, paths: &Paths) -> Result<bool, GatewayError> {
    let before = group.log_seq()?;
    loop {
        let after = group.log_seq()?;
        let page = paths.cluster.reader.pruned_entries(&group.id, after).await?.entries;
        group.append_pruned(&page.into_iter().map(pruned_entry).collect::<Result<Vec<_>, _>>()?).await?;
        if group.log_seq()? == after {
            return Ok(after > before);
        }
    }
}

fn pruned_entry(wire: pb::PrunedEntry) -> Result<(PrunedEntry, Option<CommitFacts>), GatewayError> {
    let facts = wire.entry.as_ref().and_then(|entry| entry.facts.clone());
    let dead = wire.recorded.iter().map(|recorded| match Recorded::decode(recorded) {
        Ok(Recorded::Dead(dead)) => Ok(dead),
        _ => Err(GatewayError::Protocol("a mark names an entry that has not lost")),
    });
    let pruned = PrunedEntry::new(
        convert::log_entry(wire.entry.unwrap_or_default(), Vec::new()).map_err(GatewayError::bad_wire)?,
        convert::entry_id("id", &wire.id).map_err(GatewayError::bad_wire)?,
        dead.collect::<Result<_, _>>()?,
    );
    Ok((pruned, facts))
}

/// Deletes from the copy what the cluster deletes. Never returns.
pub(super) async fn keep_pruning(group: &Group, paths: &Paths) {
    let stable = || group.rows.fork().map_or(0, |fork| fork.stable);
    let (least, most) = if group.is_site() {
        (SITE_PRUNED_CHECK_MIN, SITE_PRUNED_CHECK_MAX)
    } else {
        (PRUNED_CHECK_MIN, PRUNED_CHECK_MAX)
    };
    let (mut changes, mut seen, mut pause) = (group.changes(), 0, least);
    loop {
        // The group holds the sender.
        let moved = async { while stable() == seen && changes.changed().await.is_ok() {} };
        if timeout(pause, moved).await.is_ok() {
            pause = least;
            sleep(pause).await;
        } else {
            pause = (2 * pause).min(most);
        }
        seen = stable();
        // Nothing goes before a commit is stable.
        if seen > 1
            && paths.is_direct(group.shard)
            && let Ok(answer) = paths.cluster.reader.pruned_entries(&group.id, u64::MAX).await
            && let Err(error) = group.forget_up_to(answer.pruned_seq).await
        {
            tracing::warn!(%error, "cannot remove entries that retention has deleted from the local copy of the log");
        }
    }
}

//! The queue of work on the whole history: erasing forgotten groups, importing, and trimming. Each [step](super::budget) is one transaction.
//!
//! - One transaction decides a task, by adding it to the table `tasks`. From then on it completes, also after a crash.
//! - While a group has a task `Forget`, it has no row in `conversations`, and no reader returns any of its messages.
//! - Whatever stores that group again first calls [`finish_forgetting`], so old and new messages never mix. A client does the steps
//!   before it joins or imports, so that none is left for that call.
//!
//! The table `progress` has a row for each kind of task that is under way.

use rusqlite::{Connection, OptionalExtension, params};

use super::{
    bounds,
    budget::Budget,
    dimls, imports, messages,
    timeline::{self, clamp, count_erasure},
};
use crate::model::{AnyGroupId, HistoryTask, MessageId, StoreError, TaskProgress};

/// The stored number of a kind of task.
pub(super) fn tag(task: HistoryTask) -> u8 {
    match task {
        HistoryTask::Migration => 0,
        HistoryTask::Forget => 1,
        HistoryTask::Import => 2,
        HistoryTask::Trim => 3,
        HistoryTask::Expiry => 4,
    }
}

/// What a step has done.
#[derive(Default)]
pub(crate) struct Step {
    pub(crate) progress: Option<TaskProgress>,
    pub(crate) imported: Vec<imports::Applied>,
}

/// The first of `kinds` that has a step to do. `receiving` are the imports whose archives are still being stored.
pub(crate) fn next(
    db: &Connection,
    kinds: &[HistoryTask],
    receiving: &[i64],
) -> Result<Option<HistoryTask>, StoreError> {
    for &kind in kinds {
        let has_to_wait = kind == HistoryTask::Import && imports::are_all_receiving(db, receiving)?;
        if is_under_way(db, kind)? && !has_to_wait {
            return Ok(Some(kind));
        }
    }
    Ok(None)
}

/// Does a step of the kind that [`next`] has returned.
pub(crate) fn step(db: &Connection, kind: HistoryTask, receiving: &[i64]) -> Result<Step, StoreError> {
    let mut imported = Vec::new();
    let done = match kind {
        HistoryTask::Import => imports::step(db, receiving, &mut imported)?,
        _ => {
            let (mut budget, mut done) = (Budget::ERASE, 0);
            while !budget.is_spent()
                && let Some((group, kept)) = first(db, kind)?
            {
                done += match kept {
                    Some(kept) => trim(db, &group, kept.unsigned_abs(), &mut budget)?,
                    None => erase(db, &group, &mut budget)?,
                };
            }
            done
        }
    };
    let has_more = db.prepare_cached("SELECT 1 FROM tasks WHERE kind = ?1")?.exists([tag(kind)])?;
    Ok(Step { progress: advance(db, kind, done, has_more)?, imported })
}

fn first(db: &Connection, kind: HistoryTask) -> Result<Option<(AnyGroupId, Option<i64>)>, StoreError> {
    let mut query = db.prepare_cached("SELECT group_id, kept FROM tasks WHERE kind = ?1 LIMIT 1")?;
    Ok(query.query_row([tag(kind)], |row| row.try_into()).optional()?)
}

fn remove(db: &Connection, kind: HistoryTask, group: &AnyGroupId) -> Result<bool, StoreError> {
    let mut delete = db.prepare_cached("DELETE FROM tasks WHERE kind = ?1 AND group_id = ?2")?;
    Ok(delete.execute(params![tag(kind), group.key()])? > 0)
}

/// Hides a group's messages, and queues their erasure. Has to be called before its rows of `usage` are deleted.
pub(super) fn queue_forgetting(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    remove(db, HistoryTask::Trim, group)?;
    imports::drop_group(db, group)?;
    let has_messages =
        db.prepare_cached("SELECT 1 FROM messages WHERE group_id = ?1")?.exists([group.key()])?;
    if (has_messages || matches!(group, AnyGroupId::Dimls(_))) && !is_forgotten(db, group)? {
        let insert = "INSERT INTO tasks (kind, group_id) VALUES (?1, ?2)";
        db.execute(insert, params![tag(HistoryTask::Forget), group.key()])?;
        add_work(db, HistoryTask::Forget, bounds::count(db, group)?)?;
    }
    Ok(())
}

/// Whether the messages of a group wait to be erased.
pub(crate) fn is_forgotten(db: &Connection, group: &AnyGroupId) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached("SELECT 1 FROM tasks WHERE kind = ?1 AND group_id = ?2")?;
    Ok(query.exists(params![tag(HistoryTask::Forget), group.key()])?)
}

/// Erases all that is left of a forgotten group, because it is about to be stored again.
pub(super) fn finish_forgetting(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    while is_forgotten(db, group)? {
        let mut budget = Budget::ERASE;
        erase(db, group, &mut budget)?;
    }
    Ok(())
}

/// Returns how many messages it has erased.
fn erase(db: &Connection, group: &AnyGroupId, budget: &mut Budget) -> Result<u64, StoreError> {
    let erased = messages::delete_oldest(db, group, i64::MAX, budget)?;
    if let AnyGroupId::Dimls(dgroup) = group {
        dimls::erase_messages(db, dgroup, budget)?;
    }
    if !budget.is_spent() {
        // A message that has expired meanwhile was counted again.
        db.prepare_cached("DELETE FROM usage WHERE group_id = ?1")?.execute([group.key()])?;
        remove(db, HistoryTask::Forget, group)?;
        count_erasure(db)?;
    }
    Ok(erased as u64)
}

/// Queues the deletion of all but the newest `kept` messages of a group. Returns whether there are more than that.
pub(crate) fn queue_trimming(db: &Connection, group: &AnyGroupId, kept: u64) -> Result<bool, StoreError> {
    let (surplus, was_queued) = (bounds::surplus(db, group, kept)?, remove(db, HistoryTask::Trim, group)?);
    if surplus > 0 {
        let insert = "INSERT INTO tasks (kind, group_id, kept) VALUES (?1, ?2, ?3)";
        db.execute(insert, params![tag(HistoryTask::Trim), group.key(), clamp(kept)])?;
        add_work(db, HistoryTask::Trim, if was_queued { 0 } else { surplus })?;
    }
    Ok(surplus > 0)
}

fn trim(db: &Connection, group: &AnyGroupId, kept: u64, budget: &mut Budget) -> Result<u64, StoreError> {
    let deleted = bounds::trim(db, group, kept, budget)?;
    // Own messages that may have to be sent again cannot be deleted.
    if deleted == 0 || !budget.is_spent() {
        remove(db, HistoryTask::Trim, group)?;
    }
    Ok(deleted as u64)
}

/// What a step of expiry has done.
pub(crate) struct Expired {
    pub(crate) messages: Vec<(AnyGroupId, MessageId)>,
    pub(crate) progress: Option<TaskProgress>,
    pub(crate) has_more: bool,
}

/// Does a step of expiry. It needs no row in `tasks`, because the index of expiry times is its queue.
pub(crate) fn expire(db: &Connection, now_ms: u64) -> Result<Expired, StoreError> {
    let messages = timeline::expire(db, now_ms)?;
    let (done, has_more) = (messages.len() as u64, timeline::count_due(db, now_ms, 1)? > 0);
    if has_more && !is_under_way(db, HistoryTask::Expiry)? {
        add_work(db, HistoryTask::Expiry, done + timeline::count_due(db, now_ms, i64::MAX)?)?;
    }
    Ok(Expired { messages, progress: advance(db, HistoryTask::Expiry, done, has_more)?, has_more })
}

fn is_under_way(db: &Connection, kind: HistoryTask) -> Result<bool, StoreError> {
    Ok(db.prepare_cached("SELECT 1 FROM progress WHERE kind = ?1")?.exists([tag(kind)])?)
}

pub(super) fn add_work(db: &Connection, kind: HistoryTask, amount: u64) -> Result<(), StoreError> {
    let mut upsert = db.prepare_cached(
        "INSERT INTO progress (kind, total) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET total = total + ?2",
    )?;
    upsert.execute(params![tag(kind), clamp(amount)])?;
    Ok(())
}

/// Counts a step, and returns what to report. Work that ends within two steps is not reported.
pub(super) fn advance(
    db: &Connection,
    kind: HistoryTask,
    done: u64,
    has_more: bool,
) -> Result<Option<TaskProgress>, StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE progress SET steps = steps + 1, done = done + ?2 WHERE kind = ?1 RETURNING steps, done, total",
    )?;
    let counts = update.query_row(params![tag(kind), clamp(done)], |row| <(i64, i64, i64)>::try_from(row));
    let Some((steps, done, total)) = counts.optional()? else { return Ok(None) };
    if !has_more {
        db.prepare_cached("DELETE FROM progress WHERE kind = ?1")?.execute([tag(kind)])?;
    }
    Ok((steps + i64::from(has_more) > 2).then(|| report(kind, done, total, has_more)))
}

/// The total is an estimate, but `done` reaches it exactly when the task is complete.
pub(crate) fn report(task: HistoryTask, done: i64, total: i64, has_more: bool) -> TaskProgress {
    let total = total.max(done + i64::from(has_more)).unsigned_abs();
    TaskProgress { task, done: if has_more { done.unsigned_abs() } else { total }, total }
}

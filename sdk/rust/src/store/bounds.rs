//! Limits on the stored messages: for each group, for unanswered invitations together, and in total.
//!
//! Messages are counted in classes, each with a limit of its own, so those that nobody sees never push out the history. Triggers keep the
//! counts in the table `usage`. A row counts as its body and 256 bytes.

use std::collections::HashMap;

use group_log::{GroupId, person::person_of};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    GroupRecord,
    budget::Budget,
    conversations, effects, groups,
    rows::{self, Rows},
    search,
    timeline::{clamp, count_erasure},
};
use crate::{
    limits::{
        MAX_ACTION_BYTES, MAX_GROUP_BYTES, MAX_HIDDEN_BYTES, MAX_INVITATION_BYTES,
        MAX_INVITATION_STATE_BYTES, MAX_INVITER_STATE_BYTES, MAX_STORED_MESSAGES, MAX_TOTAL_BYTES,
        SMALL_STATE_BYTES, TRIM_INTERVAL,
    },
    model::{
        AnyGroupId, StoreError,
        timeline::{Erased, Kind, Message},
    },
};

const ROW_BYTES: u64 = 256;
/// The total is computed once for so many new bytes of a group.
const TOTAL_INTERVAL: u64 = 1 << 20;
/// The room that is made below the limits of a group and of all groups. One transaction frees it, so it does not grow with those limits.
const SPARE_BYTES: u64 = 256 << 10;

/// The column `class`. Class 3 has the edits and reactions, which are deleted with their targets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Item = 0,
    QuietItem = 1,
    /// Deletions, erased rows, actions without a target, and whatever is ignored.
    Hidden = 2,
}

const LEAST_VALUABLE_FIRST: [Class; 3] = [Class::Hidden, Class::QuietItem, Class::Item];

#[derive(Clone, Copy, Default)]
struct Usage {
    count: u64,
    bytes: u64,
}

fn usage(db: &Connection, group: &AnyGroupId) -> Result<[Usage; 4], StoreError> {
    let (mut query, mut all) = (
        db.prepare_cached("SELECT class, count, bytes FROM usage WHERE group_id = ?1")?,
        [Usage::default(); 4],
    );
    let mut rows = query.query([group.key()])?;
    while let Some(row) = rows.next()? {
        let number = |column| row.get::<_, i64>(column).map(|number| number.max(0).unsigned_abs());
        all[number(0)?.min(3) as usize] = Usage { count: number(1)?, bytes: number(2)? };
    }
    Ok(all)
}

/// The bytes of a group's messages.
pub(crate) fn bytes(db: &Connection, group: &AnyGroupId) -> Result<u64, StoreError> {
    Ok(usage(db, group)?.iter().map(|class| class.bytes).sum())
}

/// The number of a group's messages.
pub(crate) fn count(db: &Connection, group: &AnyGroupId) -> Result<u64, StoreError> {
    Ok(usage(db, group)?.iter().map(|class| class.count).sum())
}

/// How many messages a group has beyond the newest `kept` of each class.
pub(crate) fn surplus(db: &Connection, group: &AnyGroupId, kept: u64) -> Result<u64, StoreError> {
    Ok(usage(db, group)?[..3].iter().map(|class| class.count.saturating_sub(kept)).sum())
}

/// Enforces the limits after a message with `added` bytes. Each is enforced with room to spare, so that this is rare.
pub(super) fn enforce(db: &Connection, group: &AnyGroupId, added: usize) -> Result<(), StoreError> {
    let (all, excess) =
        (usage(db, group)?, |bytes: u64, limit: u64| if bytes > limit { bytes - limit * 7 / 8 } else { 0 });
    if all[..3].iter().any(|class| class.count > MAX_STORED_MESSAGES + TRIM_INTERVAL) {
        keep_newest(db, group, MAX_STORED_MESSAGES)?;
    }
    let small_excess = |bytes: u64, limit: u64| if bytes > limit { bytes - limit + SPARE_BYTES } else { 0 };
    let bytes: u64 = all.iter().map(|class| class.bytes).sum();
    free(db, group, &[Class::Hidden], excess(all[Class::Hidden as usize].bytes, MAX_HIDDEN_BYTES), i64::MIN)?;
    free(db, group, &LEAST_VALUABLE_FIRST, small_excess(bytes, MAX_GROUP_BYTES), i64::MIN)?;
    let is_invitation =
        "SELECT 1 FROM conversations, identity WHERE group_id = ?1 AND is_invitation AND asks";
    if db.prepare_cached(is_invitation)?.exists([group.key()])? {
        let sizes = "SELECT c.group_id, max(sum(bytes) - stay_bytes, 0) AS size, stay_seq FROM conversations AS c INDEXED BY invitations
                     CROSS JOIN usage ON usage.group_id = c.group_id WHERE is_invitation GROUP BY c.group_id";
        free_largest(db, sizes, |bytes| excess(bytes, MAX_INVITATION_BYTES))?;
    }
    if bytes % TOTAL_INTERVAL <= added as u64 + ROW_BYTES {
        let sizes =
            "SELECT group_id, sum(bytes) AS size, -(1 << 62) AS stay_seq FROM usage GROUP BY group_id";
        free_largest(db, sizes, |bytes| small_excess(bytes, MAX_TOTAL_BYTES))?;
    }
    Ok(())
}

/// Whether an edit with `added` bytes would take an unanswered invitation over the limit. It may replace the only text of an earlier message,
/// and could then never be deleted.
pub(super) fn is_edit_over_limit(
    db: &Connection,
    group: &AnyGroupId,
    added: usize,
) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT 1 FROM conversations, identity WHERE group_id = ?1 AND is_invitation AND asks AND stay_bytes + ?3 < ?2",
    )?;
    let size = clamp(bytes(db, group)? + added as u64);
    Ok(added > MAX_ACTION_BYTES && query.exists(params![group.key(), size, clamp(MAX_INVITATION_BYTES)])?)
}

/// Whether the MLS state of an unanswered invitation takes those of its inviter, or all together, over their limit. Small states do not
/// count, and are always kept.
pub(crate) fn is_state_over_limit(db: &Connection, group: &GroupId) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT (SELECT total(length(value)) FROM namespaces JOIN key_values ON namespace = id WHERE group_id = ?1)
              + (SELECT total(length(value)) FROM namespaces JOIN epoch_secrets ON namespace = id WHERE group_id = ?1)
              + (SELECT total(length(body)) FROM demls_records WHERE group_id = ?1)
              + (SELECT total(coalesce(length(body), 0) + 256) FROM branch_entries WHERE group_id = ?1)",
    )?;
    let mut inviter_and_size = |group: &GroupId| -> Result<_, StoreError> {
        let size = query.query_row([group.as_bytes()], |row| row.get::<_, f64>(0))? as u64;
        let record = if size > SMALL_STATE_BYTES { groups::read_intact_record(db, group)? } else { None };
        Ok(record.map(|record| (record.inviter.map(|inviter| person_of(&inviter.0).to_vec()), size)))
    };
    let Some((inviter, _)) = inviter_and_size(group)? else { return Ok(false) };
    let (mut of_inviter, mut of_all) = (0, 0);
    for invitation in conversations::invitations(db)? {
        if let AnyGroupId::Logged(invitation) = invitation
            && let Some((by, size)) = inviter_and_size(&invitation)?
        {
            of_all += size;
            of_inviter += if by == inviter { size } else { 0 };
        }
    }
    Ok(of_inviter > MAX_INVITER_STATE_BYTES || of_all > MAX_INVITATION_STATE_BYTES)
}

/// Counts what an import has added since the group had `before` bytes as history, and not for an invitation that waits.
pub(super) fn add_to_history(db: &Connection, group: &AnyGroupId, before: u64) -> Result<(), StoreError> {
    let mut update =
        db.prepare_cached("UPDATE conversations SET stay_bytes = stay_bytes + ?2 WHERE group_id = ?1")?;
    update.execute(params![group.key(), clamp(bytes(db, group)?) - clamp(before)])?;
    Ok(())
}

/// Frees bytes in the largest of some groups, so that one sender cannot empty the others.
fn free_largest(db: &Connection, sizes: &str, excess: impl Fn(u64) -> u64) -> Result<(), StoreError> {
    // SQLite takes the other columns from the row that has the maximum.
    let mut query = db.prepare_cached(&format!(
        "SELECT group_id, max(size), stay_seq, sum(size) FROM ({sizes}) HAVING count(*) > 0"
    ))?;
    let largest =
        query.query_row([], |row| Ok((row.get(0)?, row.get(2)?, row.get::<_, i64>(3)?))).optional()?;
    let Some((group, after_seq, total)) = largest else { return Ok(()) };
    free(db, &group, &LEAST_VALUABLE_FIRST, excess(total.unsigned_abs()), after_seq)
}

/// Deletes the oldest messages with numbers above `after_seq` until they add up to `wanted` bytes.
fn free(
    db: &Connection,
    group: &AnyGroupId,
    classes: &[Class],
    wanted: u64,
    after_seq: i64,
) -> Result<(), StoreError> {
    if wanted == 0 {
        return Ok(());
    }
    let goal = bytes(db, group)?.saturating_sub(wanted);
    for class in classes {
        for message in least_needed(db, group, *class, wanted / ROW_BYTES + 1, u64::MAX, after_seq)? {
            if bytes(db, group)? <= goal {
                return Ok(());
            }
            delete(db, group, *class, &[message])?;
        }
    }
    Ok(())
}

/// Keeps the newest `kept` messages of each class, and own ones that may have to be sent again. Returns how many it has deleted.
pub(crate) fn keep_newest(db: &Connection, group: &AnyGroupId, kept: u64) -> Result<usize, StoreError> {
    let mut budget = Budget::UNLIMITED;
    trim(db, group, kept, &mut budget)
}

/// Like [`keep_newest`], as far as the budget goes.
pub(super) fn trim(
    db: &Connection,
    group: &AnyGroupId,
    kept: u64,
    budget: &mut Budget,
) -> Result<usize, StoreError> {
    let (all, mut deleted) = (usage(db, group)?, 0);
    for class in LEAST_VALUABLE_FIRST {
        let surplus = all[class as usize].count.saturating_sub(kept);
        // A step ranks `kept` hidden rows beside those that it deletes. It deletes enough to be worth that: they are not in the search index.
        let (is_ranked, most) = (class == Class::Hidden, budget.max_rows().unsigned_abs());
        let count = surplus.min(if is_ranked { most.max(kept / 8) } else { most });
        if count > 0 && !budget.is_spent() {
            let mut oldest = least_needed(db, group, class, count, kept + count, i64::MIN)?;
            oldest.retain(|message| budget.take(message.size) || is_ranked);
            deleted += delete(db, group, class, &oldest)?;
        }
    }
    Ok(deleted)
}

/// The oldest `count` messages of a class. Replies and deletions depend on hidden rows, and anybody can send any number of those, so they
/// are taken from the sender with the most bytes in the oldest `among` rows, starting with rows that can never have an effect.
fn least_needed(
    db: &Connection,
    group: &AnyGroupId,
    class: Class,
    count: u64,
    among: u64,
    after_seq: i64,
) -> Result<Vec<Message>, StoreError> {
    let which = "INDEXED BY messages_by_class WHERE group_id = ?1 AND class = ?2 AND seq > ?3 ORDER BY position, seq LIMIT ?4";
    let oldest = |limit| rows::select(db, which, params![group.key(), class as u8, after_seq, clamp(limit)]);
    if class != Class::Hidden || count == 0 {
        return oldest(count);
    }
    let (mut totals, mut ranked) = (HashMap::<Vec<u8>, u64>::new(), Vec::new());
    let mut all = oldest(among)?;
    all.sort_by_key(|message| {
        message.header.kind != Kind::Ignored && message.erased != Some(Erased::Useless)
    });
    for message in all.into_iter().rev() {
        let total = totals.entry(person_of(&message.sender).into()).or_default();
        *total += message.size as u64 + ROW_BYTES;
        ranked.push((*total, message));
    }
    ranked.sort_by_key(|(total, _)| *total);
    Ok(ranked
        .into_iter()
        .rev()
        .take(count.try_into().unwrap_or(usize::MAX))
        .map(|(_, message)| message)
        .collect())
}

/// Deletes messages of a class with their edits and reactions. Returns how many of them it could delete.
fn delete(
    db: &Connection,
    group: &AnyGroupId,
    class: Class,
    messages: &[Message],
) -> Result<usize, StoreError> {
    let mut delete = db.prepare_cached(
        "DELETE FROM messages WHERE group_id = ?1 AND seq = ?2 AND NOT resend AND NOT (place = 1 AND item IS NOT NULL) RETURNING log_seq",
    )?;
    let mut delete = |group: &AnyGroupId, seq: i64| match delete
        .query_row(params![group.key(), seq], |row| row.get(0))
        .optional()?
    {
        Some(log_seq) => effects::forget_copy(db, group, log_seq).map(|()| true),
        None => Ok(false),
    };
    let (rows, mut deleted) = (Rows::of(db, group)?, 0);
    for message in messages {
        if delete(group, message.order.1)? {
            deleted += 1;
            for related in effects::related(&rows, message)? {
                delete(&related.group, related.order.1)?;
            }
        }
    }
    if deleted > 0 {
        if class == Class::Item {
            conversations::set_trimmed(db, group)?;
        }
        count_erasure(db)?;
    }
    Ok(deleted)
}

/// Sets whether invitations wait for the user's answer. Only then are their messages limited: other apps may never confirm a group.
pub(crate) fn set_asks(db: &Connection, asks: bool) -> Result<(), StoreError> {
    if !asks && db.prepare("SELECT 1 FROM identity WHERE asks")?.exists([])? {
        for group in conversations::invitations(db)? {
            search::admit(db, &group)?;
            if let AnyGroupId::Logged(id) = &group
                && let Some(mut record) = groups::read_intact_record(db, id)?.filter(GroupRecord::is_dormant)
            {
                record.has_dropped_state = false;
                groups::write_record(db, id, &record)?;
            }
        }
    }
    db.execute("UPDATE identity SET asks = ?1 WHERE asks != ?1", [asks])?;
    Ok(())
}

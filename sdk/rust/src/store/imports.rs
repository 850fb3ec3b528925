//! Importing an archive in steps, all of it or none.
//!
//! The archive is first checked and copied into `import_parts`, where nothing shows it. The step that stores the last part makes the
//! [task](super::tasks) ready, and later steps move the parts into the timelines. The parts of an import that was interrupted before it
//! was ready are deleted.

use std::collections::VecDeque;

use group_log::GroupKind;
use prost::Message as _;
use rusqlite::{Connection, OptionalExtension, params};
use zeroize::Zeroizing;

use super::{
    budget::Budget,
    conversations, groups, rows, tasks,
    timeline::{self, NewRow, clamp},
};
use crate::{
    limits::MAX_STORED_MESSAGES,
    model::{
        AnyGroupId, HistoryTask, MessageId, StoreError, TaskProgress,
        archive::{Archive, ArchivedGroup, ArchivedMessage, restore},
        timeline::direct,
    },
};

/// What a part costs apart from its messages.
const PART_BYTES: usize = 4096;

/// Consecutive messages of one group. The first part of a group has its name and peer.
#[derive(Clone, PartialEq, prost::Message)]
struct Part {
    #[prost(message, required, tag = 1)]
    group: ArchivedGroup,
    /// How many of the group's messages are in earlier parts.
    #[prost(int64, tag = 2)]
    before: i64,
    /// How many are in later parts.
    #[prost(int64, tag = 3)]
    after: i64,
    /// In a DiMLS group, the position of the message before this part.
    #[prost(int64, tag = 4)]
    last_position: i64,
}

/// The positions of a DiMLS group are local to each device. Imported messages come first, in the order of their times.
fn dimls_position(last: i64, message: &ArchivedMessage) -> i64 {
    (clamp(message.time_ms).min(1 << 49) * 1024 - (1 << 60)).max(last + 1)
}

/// The parts of an archive that are not stored yet.
pub(crate) struct Parts {
    parts: VecDeque<(AnyGroupId, Part)>,
    messages: u64,
}

/// The parts that one step stores.
pub(crate) struct Batch {
    parts: Vec<(AnyGroupId, Part)>,
    /// Of the whole archive.
    messages: u64,
    pub(crate) is_last: bool,
}

impl Parts {
    /// `None` if a group is malformed.
    pub(crate) fn of(archive: Archive) -> Option<Parts> {
        let mut all = Parts { parts: VecDeque::new(), messages: 0 };
        for mut group in archive.groups {
            let ((id, _), mut rest) = (group.id_and_kind()?, std::mem::take(&mut group.messages).into_iter());
            let (mut before, mut last_position) = (0, i64::MIN);
            all.messages += rest.len() as u64;
            while before == 0 || rest.len() > 0 {
                let mut budget = Budget::IMPORT;
                let count = rest.as_slice().iter().take_while(|one| budget.take(one.encoded_len())).count();
                let messages = Vec::from_iter(rest.by_ref().take(count));
                let next_position = messages.iter().fold(last_position, dimls_position);
                let (name, peer) = (group.name.take(), group.peer.take());
                let group = ArchivedGroup { name, peer, messages, ..group.clone() };
                all.parts
                    .push_back((id.clone(), Part { group, before, after: rest.len() as i64, last_position }));
                // A group without messages has one part.
                (before, last_position) = (before + count.max(1) as i64, next_position);
            }
        }
        Some(all)
    }

    /// Takes the next parts. `None` if one of their messages is malformed.
    pub(crate) fn next_batch(&mut self) -> Option<Batch> {
        let mut budget = Budget::IMPORT;
        let count = self.parts.iter().take_while(|(_, part)| pay(&mut budget, part)).count();
        let parts = Vec::from_iter(self.parts.drain(..count));
        for (id, part) in &parts {
            part.group.messages.iter().try_for_each(|message| restore(id, message.clone()).map(drop))?;
        }
        Some(Batch { parts, messages: self.messages, is_last: self.parts.is_empty() })
    }
}

fn pay(budget: &mut Budget, part: &Part) -> bool {
    let had_any = budget.take(PART_BYTES);
    part.group.messages.iter().for_each(|message| _ = budget.take(message.encoded_len()));
    had_any
}

/// Stores parts of the import `task`, or of a new one. `kept` is how many messages an MLS or DeMLS group keeps. Returns the task's id,
/// or `None` if it was cancelled: by signing out, or by another process that had the state during a pause.
pub(crate) fn store(
    db: &Connection,
    task: Option<i64>,
    batch: &Batch,
    kept: Option<u64>,
) -> Result<Option<(i64, Option<TaskProgress>)>, StoreError> {
    let task = match task {
        Some(task) => task,
        None => {
            // Each message is stored, and then applied.
            tasks::add_work(db, HistoryTask::Import, 2 * batch.messages)?;
            let insert = "INSERT INTO tasks (kind, kept, is_ready) VALUES (?1, ?2, 0) RETURNING id";
            db.query_row(insert, params![tasks::tag(HistoryTask::Import), kept.map(clamp)], |row| row.get(0))?
        }
    };
    let update = "UPDATE tasks SET is_ready = ?2 WHERE id = ?1 AND is_ready = 0";
    if db.execute(update, params![task, batch.is_last])? == 0 {
        return Ok(None);
    }
    let mut done = 0;
    for (group, part) in &batch.parts {
        let count = part.group.messages.len() as i64;
        // The first part reserves the numbers for all of the group's messages.
        let first_number = if part.before == 0 {
            rows::lowest_number(db, group)? - count - part.after
        } else {
            let last = "SELECT end_number FROM import_parts WHERE task = ?1 ORDER BY id DESC LIMIT 1";
            db.prepare_cached(last)?.query_row([task], |row| row.get(0))?
        };
        db.prepare_cached(
            "INSERT INTO import_parts (task, group_id, first_number, end_number, part) VALUES (?1, ?2, ?3, ?4, ?5)",
        )?
        .execute(params![task, group.key(), first_number, first_number + count, *Zeroizing::new(part.encode_to_vec())])?;
        done += count.unsigned_abs();
    }
    Ok(Some((task, tasks::advance(db, HistoryTask::Import, done, true)?)))
}

/// An import's id, whether it is ready (`None` once it is cancelled), and how many messages its groups keep.
type Task = (i64, Option<bool>, Option<i64>);

fn all(db: &Connection) -> Result<Vec<Task>, StoreError> {
    let mut query = db.prepare_cached("SELECT id, is_ready, kept FROM tasks WHERE kind = ?1 ORDER BY id")?;
    Ok(query.query_map([tasks::tag(HistoryTask::Import)], |row| row.try_into())?.collect::<Result<_, _>>()?)
}

fn is_receiving((id, is_ready, _): &Task, receiving: &[i64]) -> bool {
    *is_ready == Some(false) && receiving.contains(id)
}

/// Whether there are imports, and all of them wait for more parts.
pub(super) fn are_all_receiving(db: &Connection, receiving: &[i64]) -> Result<bool, StoreError> {
    let all = all(db)?;
    Ok(!all.is_empty() && all.iter().all(|task| is_receiving(task, receiving)))
}

/// A part that was moved into its timeline.
pub(crate) struct Applied {
    pub(crate) task: i64,
    pub(crate) group: AnyGroupId,
    /// How many of its messages are new items.
    pub(crate) added: u64,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
}

/// Applies parts of the oldest import, or deletes them if it was interrupted. Returns how many messages they have.
pub(super) fn step(
    db: &Connection,
    receiving: &[i64],
    applied: &mut Vec<Applied>,
) -> Result<u64, StoreError> {
    let Some((task, is_ready, kept)) = all(db)?.into_iter().find(|task| !is_receiving(task, receiving))
    else {
        return Ok(0);
    };
    let mut take = db.prepare_cached(
        "DELETE FROM import_parts WHERE id = (SELECT min(id) FROM import_parts WHERE task = ?1) RETURNING first_number, part",
    )?;
    let (mut budget, mut done) = (Budget::IMPORT, 0);
    while !budget.is_spent()
        && let Some((first_number, part)) =
            take.query_row([task], |row| <(i64, Vec<u8>)>::try_from(row)).optional()?
    {
        let part =
            Part::decode(&Zeroizing::new(part)[..]).map_err(|e| StoreError::damaged("an import", e))?;
        pay(&mut budget, &part);
        done += part.group.messages.len() as u64;
        if is_ready == Some(true) {
            applied.push(apply(db, task, part, first_number, kept.map(i64::unsigned_abs))?);
        }
    }
    if is_ready == Some(false) {
        db.execute("UPDATE tasks SET is_ready = NULL WHERE id = ?1", [task])?;
    }
    let delete =
        "DELETE FROM tasks WHERE id = ?1 AND NOT EXISTS (SELECT 1 FROM import_parts WHERE task = ?1)";
    if db.execute(delete, [task])? > 0 {
        // The parts may have had text that this device has deleted.
        timeline::count_erasure(db)?;
    }
    Ok(done)
}

fn apply(
    db: &Connection,
    task: i64,
    Part { group, before, after, mut last_position }: Part,
    first_number: i64,
    kept: Option<u64>,
) -> Result<Applied, StoreError> {
    let damaged = || StoreError::damaged("an import", "a part is malformed");
    let (id, kind) = group.id_and_kind().ok_or_else(damaged)?;
    let me = timeline::own_id(db)?;
    let peer = group.peer.as_deref().filter(|peer| may_be_peer(db, &id, &me, peer));
    conversations::set_archived(db, &id, kind.tag(), group.name.as_deref(), peer)?;
    if group.is_trimmed {
        conversations::set_trimmed(db, &id)?;
    }
    let mut added = 0;
    for (number, archived) in (first_number..).zip(group.messages) {
        let message_id = archived.entry_id.as_deref().and_then(|id| id.try_into().ok()).map(MessageId);
        last_position = if kind == GroupKind::Dimls {
            dimls_position(last_position, &archived)
        } else {
            archived.position
        };
        let message = restore(&id, archived).ok_or_else(damaged)?;
        let row = NewRow {
            number,
            message_id,
            is_quiet: message.is_quiet,
            accepted_ms: message.is_final().then(|| clamp(message.time_ms)),
            stream_seq: Some(message.stream_seq).filter(|seq| *seq > 0),
            imported: Some(&message),
            ..NewRow::at(message.header.clone(), last_position, &message.sender, &message.body)
        };
        added += u64::from(
            timeline::insert(db, &id, &row)? && message.header.kind.is_item() && message.end().is_none(),
        );
    }
    if after == 0 {
        conversations::catch_up(db, &id)?;
        let kept = kept.filter(|_| kind != GroupKind::Dimls).unwrap_or(MAX_STORED_MESSAGES);
        tasks::queue_trimming(db, &id, kept)?;
    }
    Ok(Applied { task, group: id, added, is_first: before == 0, is_last: after == 0 })
}

/// A device that has joined after the other person left learns only from the archive who that was.
fn may_be_peer(db: &Connection, group: &AnyGroupId, me: &[u8], peer: &[u8]) -> bool {
    let record = if let AnyGroupId::Logged(id) = group { groups::read_record(db, id) } else { Ok(None) };
    // A damaged record vouches for nobody, and does not stop the import.
    let Ok(record) = record else { return false };
    let provenance = record.as_ref().and_then(|record| record.provenance.as_ref());
    let is_trusted = record.is_none() || provenance.is_some_and(|of| of.has_verified_leaves);
    let authors = Vec::from_iter(provenance.map(|of| &of.creator.0[..]));
    is_trusted && direct::peer(group.as_bytes(), me, &[], &authors, Some(peer)).is_some()
}

/// Keeps the imports that are ready from bringing a forgotten group back. One that becomes ready later counts as a later import.
pub(super) fn drop_group(db: &Connection, group: &AnyGroupId) -> Result<(), StoreError> {
    let mut delete = db.prepare_cached(
        "DELETE FROM import_parts WHERE group_id = ?1 AND task IN (SELECT id FROM tasks WHERE is_ready)",
    )?;
    delete.execute([group.key()])?;
    Ok(())
}

/// Cancels all imports, because the person's data is deleted. The next steps delete their parts.
pub(super) fn cancel_all(db: &Connection) -> Result<(), StoreError> {
    db.execute("UPDATE tasks SET is_ready = NULL WHERE kind = ?1", [tasks::tag(HistoryTask::Import)])?;
    Ok(())
}

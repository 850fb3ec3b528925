//! Migrating a state of an older version in [steps](super::budget).
//!
//! A script that indexes or copies a large table cannot be interrupted. So the large tables are set aside under another name, the scripts
//! run on empty ones, and the rows then move over in batches, each with the changes that the scripts would have made to it.
//!
//! The first step sets the newest version, so older programs refuse a half-migrated state. Such a state has the table `migration`, and is
//! never handed out as a [`Store`]. A version that adds a script has to run it on such a state too, once the stage `run_scripts` is over.

#[cfg(test)]
mod tests;

use rusqlite::{Connection, OptionalExtension, TransactionBehavior, params, types::Value};

use super::{Store, budget::Budget, dimls, schema, tasks, version_8, version_9, version_12};
use crate::model::{HistoryTask, StoreError, TaskProgress};

/// The large tables, each with the last version whose script reads or rewrites its rows.
const MESSAGES: (&str, i32) = ("messages", 12);
const KEY_VALUES: (&str, i32) = ("key_values", 13);

/// What a group costs apart from its messages.
const GROUP_BYTES: usize = 4096;

/// A stage is complete when it returns with some of its budget left. Their order is stored, so new ones are added at the end.
type Stage = fn(&Connection, &mut Migration, &mut Budget) -> Result<(), StoreError>;
const STAGES: [Stage; 7] = [
    rename_indexes,
    run_scripts,
    move_key_values,
    move_messages,
    copy_dimls_messages,
    apply_actions,
    finish_groups,
];

/// The row of the table `migration`.
struct Migration {
    /// The version that the state had.
    from: i32,
    /// The statements that create the large tables and their indexes as they were.
    tables: String,
    stage: u8,
    /// The group and the key that the stage has handled last, unless it deletes what it has handled.
    cursor: (Vec<u8>, Vec<u8>),
    /// In messages.
    done: i64,
    total: i64,
}

/// A state that is open and locked, and may still have to be migrated.
#[doc(hidden)]
#[derive(Debug)]
pub struct Opening(pub(super) Store);

impl Opening {
    /// Does one step of the migration. Returns `None` if there is none to do.
    pub fn step(&mut self) -> Result<Option<TaskProgress>, StoreError> {
        if !is_under_way(self.0.db())? {
            return Ok(None);
        }
        self.0.transaction(|db| step(db)).map(Some)
    }

    /// Does the remaining steps, and reports each.
    pub fn finish(mut self, mut report: impl FnMut(TaskProgress)) -> Result<Store, StoreError> {
        while let Some(progress) = self.step()? {
            report(progress);
        }
        Ok(self.0)
    }
}

/// Checks the file, and does the first step if it has an older version. For a small state that is the only one.
pub(super) fn begin(db: &mut Connection) -> Result<(), StoreError> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Exclusive)?;
    let from = schema::check(&tx)?.max(0);
    if from < schema::NEWEST {
        schema::write_application_id(&tx)?;
        schema::write_version(&tx)?;
        if (1..KEY_VALUES.1).contains(&from) {
            set_tables_aside(&tx, from)?;
            step(&tx)?;
        } else {
            upgrade_schema(&tx, from)?;
        }
    }
    Ok(tx.commit()?)
}

/// Does all steps, for a database whose writes reach no disk.
pub(super) fn run(db: &mut Connection) -> Result<(), StoreError> {
    begin(db)?;
    while is_under_way(db)? {
        let tx = db.transaction()?;
        step(&tx)?;
        tx.commit()?;
    }
    Ok(())
}

fn is_under_way(db: &Connection) -> Result<bool, StoreError> {
    Ok(db.prepare("SELECT 1 FROM sqlite_master WHERE name = 'migration'")?.exists([])?)
}

fn large_tables(from: i32) -> impl Iterator<Item = &'static str> {
    [MESSAGES, KEY_VALUES].into_iter().filter(move |(_, version)| from < *version).map(|(table, _)| table)
}

fn set_tables_aside(db: &Connection, from: i32) -> Result<(), StoreError> {
    let mut tables = String::new();
    for table in large_tables(from) {
        let mut query = db.prepare(
            "SELECT sql || ';' FROM sqlite_master WHERE tbl_name = ?1 AND sql NOT NULL ORDER BY type DESC",
        )?;
        tables += &query.query_map([table], |row| row.get::<_, String>(0))?.collect::<Result<String, _>>()?;
        db.execute_batch(&format!("ALTER TABLE {table} RENAME TO old_{table}"))?;
    }
    db.execute_batch(
        "CREATE TABLE migration (version, tables, stage, cursor_group, cursor_key, done, total);
         CREATE TABLE old_actions (group_id, position, seq, PRIMARY KEY (group_id, position, seq)) WITHOUT ROWID;",
    )?;
    let total = estimate_messages(db, from)?;
    db.execute("INSERT INTO migration VALUES (?1, ?2, 0, x'', x'', 0, ?3)", params![from, tables, total])?;
    Ok(())
}

/// An upper bound from the ranges of their numbers. Counting would read the whole table.
fn estimate_messages(db: &Connection, from: i32) -> Result<i64, StoreError> {
    if from >= MESSAGES.1 {
        return Ok(0);
    }
    let logged: f64 = db.query_row(
        "WITH RECURSIVE ids (id) AS (
             SELECT min(group_id) FROM old_messages
             UNION ALL SELECT (SELECT min(group_id) FROM old_messages WHERE group_id > id) FROM ids WHERE id NOT NULL)
         SELECT total((SELECT max(seq) FROM old_messages WHERE group_id = id) - (SELECT min(seq) FROM old_messages WHERE group_id = id) + 1)
         FROM ids",
        [],
        |row| row.get(0),
    )?;
    let in_sessions = if from < 11 { dimls::estimate_messages(db)? } else { 0 };
    Ok((logged as i64).saturating_add(in_sessions).min(i32::MAX.into()))
}

fn step(db: &Connection) -> Result<TaskProgress, StoreError> {
    let query = "SELECT version, tables, stage, cursor_group, cursor_key, done, total FROM migration";
    let (from, tables, stage, group, key, done, total) = db.query_row(query, [], |row| row.try_into())?;
    let (mut at, mut budget) =
        (Migration { from, tables, stage, cursor: (group, key), done, total }, Budget::MIGRATE);
    while let Some(stage) = STAGES.get(usize::from(at.stage)) {
        stage(db, &mut at, &mut budget)?;
        if budget.is_spent() {
            db.execute(
                "UPDATE migration SET stage = ?1, cursor_group = ?2, cursor_key = ?3, done = ?4",
                params![at.stage, at.cursor.0, at.cursor.1, at.done],
            )?;
            return Ok(tasks::report(HistoryTask::Migration, at.done, at.total, true));
        }
        (at.stage, at.cursor) = (at.stage + 1, Default::default());
    }
    large_tables(at.from).try_for_each(|table| db.execute_batch(&format!("DROP TABLE old_{table}")))?;
    db.execute_batch("DROP TABLE old_actions; DROP TABLE migration")?;
    Ok(tasks::report(HistoryTask::Migration, at.done, at.total, false))
}

/// The scripts need their names. Dropping an index would free it in one piece, so it shrinks with its table instead. No statement renames
/// one: this is the procedure at <https://sqlite.org/lang_altertable.html#otheralter>.
fn rename_indexes(db: &Connection, _: &mut Migration, _: &mut Budget) -> Result<(), StoreError> {
    let version: i32 = db.pragma_query_value(None, "schema_version", |row| row.get(0))?;
    Ok(db.execute_batch(&format!(
        "PRAGMA writable_schema = ON;
         UPDATE sqlite_master SET name = 'old_' || name, sql = replace(sql, ' INDEX ' || name, ' INDEX old_' || name)
         WHERE type = 'index' AND tbl_name = 'old_messages' AND sql NOT NULL;
         PRAGMA schema_version = {};
         PRAGMA writable_schema = RESET",
        version.wrapping_add(1)
    ))?)
}

fn run_scripts(db: &Connection, at: &mut Migration, _: &mut Budget) -> Result<(), StoreError> {
    db.execute_batch(&at.tables)?;
    upgrade_schema(db, at.from)?;
    if at.from < 12 { version_12::list_groups(db) } else { Ok(()) }
}

fn upgrade_schema(db: &Connection, from: i32) -> Result<(), StoreError> {
    schema::VERSIONS.iter().skip(from as usize).try_for_each(|script| db.execute_batch(script))?;
    if from < 9 { version_9::move_intents(db) } else { Ok(()) }
}

fn move_key_values(db: &Connection, _: &mut Migration, budget: &mut Budget) -> Result<(), StoreError> {
    let mut first = db.prepare("SELECT namespace, key, length(value) FROM old_key_values LIMIT 1")?;
    let mut insert = db.prepare(
        "INSERT INTO key_values SELECT namespace, key, value FROM old_key_values WHERE namespace = ?1 AND key = ?2",
    )?;
    let mut delete = db.prepare("DELETE FROM old_key_values WHERE namespace = ?1 AND key = ?2")?;
    while !budget.is_spent()
        && let Some((namespace, key, size)) =
            first.query_row([], |row| <(i64, Value, u32)>::try_from(row)).optional()?
    {
        budget.take(size as usize);
        insert.execute(params![namespace, key])?;
        delete.execute(params![namespace, key])?;
    }
    Ok(())
}

/// Messages of one group that have just moved: the group, and the first and the last number.
pub(super) type Moved<'a> = (&'a Value, i64, i64);
/// Selects the rows of a [`Moved`].
pub(super) const MOVED: &str = "group_id = ?1 AND seq BETWEEN ?2 AND ?3";

fn move_messages(db: &Connection, at: &mut Migration, budget: &mut Budget) -> Result<(), StoreError> {
    if at.from >= MESSAGES.1 {
        return Ok(());
    }
    let columns = Vec::from_iter(db.prepare("SELECT * FROM old_messages")?.column_names()).join(", ");
    let mut insert = db.prepare(&format!(
        "INSERT INTO messages ({columns}) SELECT {columns} FROM old_messages WHERE {MOVED}"
    ))?;
    let mut delete = db.prepare(&format!("DELETE FROM old_messages WHERE {MOVED}"))?;
    loop {
        let group: Value = db.query_row("SELECT min(group_id) FROM old_messages", [], |row| row.get(0))?;
        let oldest = "SELECT seq, length(body) FROM old_messages WHERE group_id = ?1 ORDER BY seq";
        let numbers: Vec<i64> = budget.take_rows(db, oldest, [&group])?;
        let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else { return Ok(()) };
        let moved = (&group, first, last);
        insert.execute(moved)?;
        delete.execute(moved)?;
        if at.from < 8 {
            version_8::upgrade_messages(db, at.from, moved)?;
        }
        // An action is counted when it is applied.
        at.done += (numbers.len() - version_12::upgrade_messages(db, at.from, moved)?) as i64;
        budget.take(GROUP_BYTES);
    }
}

fn copy_dimls_messages(db: &Connection, at: &mut Migration, budget: &mut Budget) -> Result<(), StoreError> {
    if at.from < 11 {
        at.done += dimls::copy_messages_to_timeline(db, &mut at.cursor, budget)?;
    }
    Ok(())
}

fn apply_actions(db: &Connection, at: &mut Migration, budget: &mut Budget) -> Result<(), StoreError> {
    at.done += version_12::apply_actions(db, budget)?;
    Ok(())
}

fn finish_groups(db: &Connection, at: &mut Migration, budget: &mut Budget) -> Result<(), StoreError> {
    let mut next = db.prepare("SELECT min(group_id) FROM groups WHERE group_id > ?1")?;
    while at.from < 12
        && !budget.is_spent()
        && let Some(group) = next.query_row([&at.cursor.0], |row| row.get::<_, Option<Vec<u8>>>(0))?
    {
        budget.take(GROUP_BYTES);
        if at.from < 8 {
            version_8::order_undecided_entries(db, &group)?;
        }
        version_12::finish_group(db, &group)?;
        at.cursor.0 = group;
    }
    Ok(())
}

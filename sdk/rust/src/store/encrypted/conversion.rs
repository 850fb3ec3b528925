//! Converting a plain state, or one of an older format, in [steps](crate::store::budget).
//!
//! Encrypted pages need spare bytes, so the rows are copied into a new file, which then replaces the state. Until then the state is
//! unchanged. A conversion that was interrupted continues after the copy's last row, unless the state was written to since.

#[cfg(test)]
mod tests;

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    time::Duration,
};

use ring::digest::{SHA256, digest};
use rusqlite::{Connection, Row, Statement, types::ValueRef};

use super::{
    JOURNAL, LOG, begins_with_magic,
    blocks::{BLOCK_BYTES, Blocks, Keys},
    open, sync_folder, vfs,
};
use crate::{
    model::{HistoryTask, StoreError, TaskProgress},
    store::{Store, beside, budget::Budget, lock::private, tasks},
};

/// Ends the name of the copy.
pub(super) const UNFINISHED: &str = "-encrypting";
/// SQLite creates its own tables, and virtual tables keep their rows in ordinary ones.
const HAS_PAGES: &str = "rootpage > 0 AND name NOT GLOB 'sqlite_*'";
/// Keys arrive in random order in some indexes. With a smaller cache, most rows would write and read a page of each.
const CACHE_KIB: i32 = 16 << 10;

/// Puts a copy in the current format in the place of an open state, which is plain or has an older `format`.
pub(super) fn convert(
    db: Connection,
    path: &Path,
    key: &[u8; 32],
    format: Option<u8>,
    report: &mut dyn FnMut(TaskProgress),
) -> Result<(), StoreError> {
    let io = |source| StoreError::File { path: path.to_owned(), source };
    let real = path.canonicalize().map_err(io)?;
    // Open to the end: closing it drops SQLite's lock.
    let old = OpenOptions::new().read(true).write(true).open(&real).map_err(io)?;
    if format.is_none() && begins_with_magic(&old).map_err(io)? {
        // Another process was first, and the lock is on the file that it has replaced.
        return Ok(());
    }
    let unfinished = beside(&real, UNFINISHED);
    let mut replace = || {
        copy(&db, &fingerprint(&old).map_err(io)?, &unfinished, key, report)?;
        // Nothing in them is needed: SQLite has rolled back what was unfinished, and a log is that of a deleted state.
        remove_beside(&real, &["-journal", JOURNAL, LOG]).map_err(io)?;
        fs::rename(&unfinished, &real).map_err(io)
    };
    replace().inspect_err(|_| discard_copy(&real))?;
    sync_folder(&real).map_err(io)?;
    // Under another name it is somebody's backup.
    let left = old.metadata().map_err(io)?;
    if left.nlink() == 0 {
        let wiped =
            (0..left.len()).step_by(BLOCK_BYTES).try_for_each(|at| old.write_all_at(&[0; BLOCK_BYTES], at));
        if let Err(error) = wiped.and_then(|()| old.sync_data()) {
            tracing::warn!(%error, "the state is converted, but its former bytes were not overwritten");
        }
    }
    Ok(())
}

/// Deletes an unfinished copy of a locked state, which would keep its deleted messages and used keys.
pub(in crate::store) fn discard_copy(state: &Path) {
    let removed = state.canonicalize().and_then(|real| remove_beside(&beside(&real, UNFINISHED), &["", LOG]));
    if let Err(error) = removed {
        tracing::warn!(%error, "an unfinished encrypted copy of the state was not deleted");
    }
}

fn remove_beside(path: &Path, endings: &[&str]) -> io::Result<()> {
    endings.iter().try_for_each(|ending| match fs::remove_file(beside(path, ending)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    })
}

/// Changes with every write to a state. With a rollback journal, SQLite counts the transactions in the first page.
fn fingerprint(state: &File) -> io::Result<Vec<u8>> {
    let file = state.metadata()?;
    let mut all = format!("{} {} {} ", file.len(), file.mtime(), file.mtime_nsec()).into_bytes();
    state.take(2 * BLOCK_BYTES as u64).read_to_end(&mut all)?;
    Ok(digest(&SHA256, &all).as_ref().into())
}

fn copy(
    source: &Connection,
    fingerprint: &[u8],
    path: &Path,
    key: &[u8; 32],
    report: &mut dyn FnMut(TaskProgress),
) -> Result<(), StoreError> {
    let is_of_source = |copy: &Store| {
        let found = copy.db().query_row("SELECT source FROM conversion", [], |row| row.get::<_, Vec<u8>>(0));
        found.is_ok_and(|found| found == fingerprint)
    };
    let resumed = open_copy(path, key).ok().filter(is_of_source);
    let mut is_first = resumed.is_none();
    let mut copy = resumed.map_or_else(|| create(path, key).and_then(|()| open_copy(path, key)), Ok)?;
    let total = used_bytes(source)?;
    loop {
        let has_more = copy.transaction(|copy| {
            if is_first {
                create_tables(source, copy, fingerprint)?;
            }
            step(source, copy)
        })?;
        copy.checkpoint()?;
        if has_more || !is_first {
            report(tasks::report(HistoryTask::Migration, used_bytes(copy.db())?, total, has_more));
        }
        if !has_more {
            return Ok(());
        }
        is_first = false;
    }
}

/// Replaces whatever is at `path` by an encrypted database without tables.
fn create(path: &Path, key: &[u8; 32]) -> Result<(), StoreError> {
    let io = |source| StoreError::File { path: path.to_owned(), source };
    let files = || {
        remove_beside(path, &["", LOG])?;
        let ((header, keys), file) = (Keys::new(key)?, private().open(path)?);
        file.write_all_at(&header, 0)?;
        // It needs no name, because a copy without tables is never used again.
        let journal = private().truncate(true).open(beside(path, JOURNAL))?;
        remove_beside(path, &[JOURNAL])?;
        // Format 2 has the same pages, and the rollback journal that SQLite needs for its first write.
        let [pages, journal] = Blocks::open(2, [file, journal], &keys);
        Ok((pages.try_clone()?, vfs::State { pages, journal, has_log: false, _log_lock: None, _lock: None }))
    };
    let (pages, state) = files().map_err(io)?;
    vfs::initialize(state)?;
    pages.select_write_ahead_log().and_then(|()| pages.sync()).map_err(io)
}

fn open_copy(path: &Path, key: &[u8; 32]) -> Result<Store, StoreError> {
    let (db, _) = open(path, key, Duration::ZERO)?.ok_or_else(|| StoreError::InUse { path: path.into() })?;
    // Tables are copied one after another.
    db.pragma_update(None, "foreign_keys", "OFF")?;
    db.pragma_update(None, "cache_size", -CACHE_KIB)?;
    Store::with_wal(db, path, LOG)
}

fn used_bytes(db: &Connection) -> Result<i64, StoreError> {
    let query = "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
    Ok(db.query_row(query, [], |row| row.get(0))?)
}

fn texts(db: &Connection, query: &str, params: impl rusqlite::Params) -> Result<Vec<String>, StoreError> {
    Ok(db.prepare(query)?.query_map(params, |row| row.get(0))?.collect::<Result<_, _>>()?)
}

fn create_tables(source: &Connection, copy: &Connection, fingerprint: &[u8]) -> Result<(), StoreError> {
    let query = format!("SELECT sql FROM sqlite_master WHERE {HAS_PAGES} ORDER BY type DESC, rowid");
    for statement in texts(source, &query, [])? {
        copy.execute(&statement, [])?;
    }
    copy.execute("CREATE TABLE conversion (source)", [])?;
    copy.execute("INSERT INTO conversion VALUES (?1)", [fingerprint])?;
    Ok(())
}

/// Returns whether another step is needed.
fn step(source: &Connection, copy: &Connection) -> Result<bool, StoreError> {
    let mut budget = Budget::CONVERT;
    let query = format!("SELECT name FROM sqlite_master WHERE type = 'table' AND {HAS_PAGES} ORDER BY rowid");
    for table in texts(source, &query, [])? {
        copy_rows(source, copy, &table, &mut budget)?;
        if budget.is_spent() {
            return Ok(true);
        }
    }
    finish(source, copy).map(|()| false)
}

/// Copies the rows whose keys follow the last one in the copy.
fn copy_rows(
    source: &Connection,
    copy: &Connection,
    table: &str,
    budget: &mut Budget,
) -> Result<(), StoreError> {
    let names = |which| {
        texts(source, &format!("SELECT format('\"%w\"', name) FROM pragma_table_xinfo(?1) {which}"), [table])
    };
    let mut columns = names("WHERE NOT hidden")?;
    let key = if source.query_row("SELECT wr FROM pragma_table_list(?1)", [table], |row| row.get(0))? {
        names("WHERE pk ORDER BY pk")?
    } else {
        columns.push("rowid".into());
        vec!["rowid".into()]
    };
    let marks = |names: &[String]| vec!["?"; names.len()].join(", ");
    let (key_marks, column_marks, descending) = (marks(&key), marks(&columns), key.join(" DESC, "));
    let (table, key, columns) =
        (format!("\"{}\"", table.replace('"', "\"\"")), key.join(", "), columns.join(", "));

    let mut last = copy.prepare(&format!("SELECT {key} FROM {table} ORDER BY {descending} DESC LIMIT 1"))?;
    let mut select = match last.raw_query().next()? {
        None => source.prepare(&format!("SELECT {columns} FROM {table} ORDER BY {key}"))?,
        Some(last) => {
            let query = format!("SELECT {columns} FROM {table} WHERE ({key}) > ({key_marks}) ORDER BY {key}");
            let mut select = source.prepare(&query)?;
            bind(&mut select, last)?;
            select
        }
    };
    let mut insert = copy.prepare(&format!("INSERT INTO {table} ({columns}) VALUES ({column_marks})"))?;
    let mut rows = select.raw_query();
    while !budget.is_spent()
        && let Some(row) = rows.next()?
    {
        budget.take(bind(&mut insert, row)?);
        insert.raw_execute()?;
    }
    Ok(())
}

/// Binds a row's values to a statement's parameters. Returns their size.
fn bind(statement: &mut Statement<'_>, row: &Row<'_>) -> Result<usize, StoreError> {
    let mut bytes = 0;
    for column in 0..statement.parameter_count() {
        let value = row.get_ref(column)?;
        if let ValueRef::Text(content) | ValueRef::Blob(content) = value {
            bytes += content.len();
        }
        statement.raw_bind_parameter(column + 1, value)?;
    }
    Ok(bytes)
}

/// Adds what would have changed the rows while they were copied: triggers and virtual tables. SQLite's `VACUUM` adds them in the same way.
fn finish(source: &Connection, copy: &Connection) -> Result<(), StoreError> {
    if source.table_exists(None, "sqlite_sequence")? {
        copy.execute("DELETE FROM sqlite_sequence", [])?;
        let mut budget = Budget::UNLIMITED;
        copy_rows(source, copy, "sqlite_sequence", &mut budget)?;
    }
    // A checkpoint is skipped unless a row has changed.
    copy.execute_batch("DELETE FROM conversion; DROP TABLE conversion; PRAGMA writable_schema = ON")?;
    let mut insert = copy.prepare("INSERT INTO sqlite_master VALUES (?, ?, ?, ?, ?)")?;
    let mut select = source.prepare("SELECT * FROM sqlite_master WHERE rootpage = 0 ORDER BY rowid")?;
    let mut rows = select.raw_query();
    while let Some(row) = rows.next()? {
        bind(&mut insert, row)?;
        insert.raw_execute()?;
    }
    for name in ["application_id", "user_version"] {
        copy.pragma_update(None, name, source.pragma_query_value(None, name, |row| row.get::<_, i32>(0))?)?;
    }
    Ok(())
}

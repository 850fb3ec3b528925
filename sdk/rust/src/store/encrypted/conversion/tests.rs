//! A conversion copies everything, continues wherever it was interrupted, and never mixes two versions of a state.

#![allow(clippy::unwrap_used, reason = "a panic is the report")]

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rusqlite::types::Value;

use super::*;
use crate::store::{Opening, tests::seeded_rng};

const KEY: &[u8; 32] = &[7; 32];

/// A plain state with so many messages of `bytes` each, in groups whose ids are blobs or text.
fn plain_state(path: &Path, count: u32, bytes: u32) {
    fs::write(path, include_bytes!("../../samples/version-17.state")).unwrap();
    let store = Store::open(path).unwrap();
    let fill = format!(
        "BEGIN;
         WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {count})
         INSERT INTO messages (group_id, seq, epoch, sender, body, message_id, item_id, search_id)
         SELECT iif(i % 3, x'07', '07'), i, 0, x'62', randomblob({bytes}), randomblob(32), randomblob(32), 9000 + 2 * i FROM n;
         INSERT INTO search (rowid, terms, group_id, seq) SELECT search_id, 'word' || seq, group_id, seq FROM messages WHERE group_id IN (x'07', '07');
         INSERT INTO tasks (id, kind) VALUES (99, 9);
         DELETE FROM tasks WHERE id = 99;
         COMMIT"
    );
    store.db().execute_batch(&fill).unwrap();
}

/// The schema, and the rows of all tables.
fn contents(store: &Store) -> Vec<Vec<Value>> {
    let db = store.db();
    let tables = texts(db, "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name", []).unwrap();
    let others = [
        "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY name",
        "SELECT rowid FROM key_values ORDER BY 1",
        "SELECT * FROM pragma_application_id, pragma_user_version, pragma_integrity_check",
    ];
    let queries = tables.iter().map(|table| format!("SELECT * FROM {table}")).chain(others.map(String::from));
    let rows = |query: String| {
        let mut query = db.prepare(&query).unwrap();
        let columns = query.column_count();
        let rows = query.query_map([], |row| (0..columns).map(|column| row.get(column)).collect());
        Vec::from_iter(rows.unwrap().map(Result::unwrap))
    };
    queries.flat_map(rows).collect()
}

/// Ends a conversion after so many steps, as a crash would. Returns their reports.
fn interrupt(path: &Path, key: &[u8; 32], steps: u64) -> Vec<TaskProgress> {
    let mut reports = Vec::new();
    let report = |progress: TaskProgress| {
        reports.push(progress);
        if reports.len() as u64 == steps && progress.done < progress.total {
            resume_unwind(Box::new(()));
        }
    };
    _ = catch_unwind(AssertUnwindSafe(|| {
        Opening::encrypted(path, key, Duration::ZERO, true, report).unwrap()
    }));
    reports
}

fn check_interrupted(count: u32, bytes: u32) {
    let (folder, rng) = (tempfile::tempdir().unwrap(), seeded_rng());
    let path = folder.path().join("state");
    plain_state(&path, count, bytes);
    let expected = contents(&Store::open(&path).unwrap());
    let mut reports = interrupt(&path, KEY, 1);
    while reports.last().is_some_and(|last| last.done < last.total) {
        reports.extend(interrupt(&path, KEY, 1 + rng.below(2)));
        assert!(reports.is_sorted_by(|one, next| one.done < next.done), "it has begun again: {reports:?}");
    }
    assert!(reports.len() > 3, "{reports:?}");
    assert!(contents(&Store::open_encrypted_only(&path, KEY, Duration::ZERO).unwrap()) == expected);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[test]
fn a_conversion_continues_after_each_interruption_and_copies_everything() {
    check_interrupted(3000, 4000);
}

#[test]
fn a_year_is_converted_in_steps() {
    check_interrupted(50_000, 150);
}

#[test]
fn a_copy_is_not_continued_if_the_state_or_the_key_has_changed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let unfinished = beside(&path, UNFINISHED);
    plain_state(&path, 100, 100_000);
    let first = interrupt(&path, &[8; 32], 1);
    assert_eq!(interrupt(&path, KEY, 1), first);

    // An older version writes to the state, and knows nothing of the copy.
    let (copy, modified) = (fs::read(&unfinished).unwrap(), fs::metadata(&path).unwrap().modified().unwrap());
    Connection::open(&path).unwrap().execute("UPDATE messages SET epoch = 1", []).unwrap();
    File::open(&path).unwrap().set_modified(modified).unwrap();
    assert_eq!(interrupt(&path, KEY, 1), first);

    let expected = contents(&Store::open(&path).unwrap());
    assert!(!unfinished.exists(), "it would keep what the plain state deletes");
    fs::write(&unfinished, copy).unwrap();
    assert!(contents(&Store::open_encrypted(&path, KEY).unwrap()) == expected);

    fs::write(beside(&unfinished, LOG), "what an older version's conversion has left").unwrap();
    drop(Store::open_encrypted(&path, KEY).unwrap());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

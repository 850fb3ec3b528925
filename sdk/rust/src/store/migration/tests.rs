//! Every released format is migrated to the same result as by its scripts on the full tables, wherever the migration is interrupted, and no
//! step grows with the history.

use std::{fs, path::Path, time::Duration};

use group_log::EntryId;
use rusqlite::types::ValueRef;
use service_kit::rng::Randomness;

use super::*;
use crate::{
    content::{Body, Content, Part},
    model::{AnyGroupId, MessageId, timeline::Header},
    store::{
        conversations, effects, groups,
        rows::{self, Rows},
        tests::{STEPS, count_steps, seeded_rng},
    },
};

const RELEASED: [i32; 5] = [2, 3, 7, 11, 16];
const A_YEAR: i64 = 50_000;
const KEY: &[u8; 32] = &[7; 32];

/// Writes a state of a released version, whose group has `count` more messages.
fn old_state(path: &Path, version: i32, count: i64, rng: &Randomness) {
    let sample: &[u8] = match version {
        2 | 3 => include_bytes!("../samples/version-4.state"),
        7 => include_bytes!("../samples/version-7-branch.state"),
        11 => include_bytes!("../samples/version-11.state"),
        _ => include_bytes!("../samples/version-16.state"),
    };
    fs::write(path, sample).unwrap();
    let db = Connection::open(path).unwrap();
    db.execute_batch("PRAGMA synchronous = OFF; BEGIN").unwrap();
    if version < 4 {
        db.execute_batch("DROP TABLE notices").unwrap();
    }
    if version < 3 {
        db.execute_batch(
            "DROP TABLE group_names; ALTER TABLE identity DROP COLUMN key_packages_ms;
             UPDATE groups SET record = CAST(json_remove(CAST(record AS TEXT), '$.sent_up_to') AS BLOB)",
        )
        .unwrap();
    }
    db.pragma_update(None, "user_version", version).unwrap();
    db.execute(
        "UPDATE groups SET record = CAST(json_set(CAST(record AS TEXT), '$.last_stay_end', ?1) AS BLOB)",
        [count / 2],
    )
    .unwrap();
    for number in 0..count / 100 {
        db.execute("INSERT INTO key_values VALUES (1, ?1, randomblob(20000))", [number.to_be_bytes()])
            .unwrap();
    }
    let group: AnyGroupId = db.query_row("SELECT group_id FROM groups", [], |row| row.get(0)).unwrap();
    if version < 11 {
        add_plain(&db, &group, count, version == 7, rng)
    } else {
        add_content(&db, &group, count, rng)
    }
    db.execute_batch("COMMIT").unwrap();
}

/// Own and other messages, in a DeMLS group some on a branch, and a DiMLS group.
fn add_plain(db: &Connection, group: &AnyGroupId, count: i64, is_demls: bool, rng: &Randomness) {
    db.execute_batch(
        "CREATE TABLE dimls_records (dgroup BLOB NOT NULL, part INTEGER NOT NULL, key BLOB NOT NULL, value BLOB NOT NULL,
             PRIMARY KEY (dgroup, part, key)) WITHOUT ROWID",
    )
    .unwrap();
    for seq in 100..100 + count {
        let (is_own, is_on_branch, text) =
            (rng.below(3) == 0, is_demls && seq > 80 + count, format!("message {seq}"));
        let entry = (is_on_branch || rng.below(9) == 0).then(|| rng.bytes::<32>());
        db.prepare_cached(
            "INSERT INTO messages (group_id, seq, epoch, sender, item, body, log_seq, entry_id, place) VALUES (?1, ?2, 1, ?3, ?4, ?5, ?6, ?7, ?8)",
        )
        .unwrap()
        .execute(params![
            group.key(),
            seq,
            if is_own { b"ann" } else { b"bob" },
            is_own.then_some(seq),
            text.as_bytes(),
            (!is_on_branch).then_some(seq),
            entry,
            is_on_branch
        ])
        .unwrap();
        if is_on_branch {
            let insert =
                "INSERT INTO branch_entries VALUES (?1, ?2, zeroblob(32), 1, 0, ?3, 1, NULL, 0, x'', x'00')";
            db.execute(insert, params![group.key(), entry, is_own]).unwrap();
        }
        if seq % 2 == 0 {
            let copy =
                format!(r#"{{"sender":"626f62","seq":{seq},"epoch":0,"body":"{}"}}"#, hex::encode(&text));
            db.prepare_cached("INSERT INTO dimls_records VALUES (?1, 3, ?2, ?3)")
                .unwrap()
                .execute(params![[(seq % 4) as u8; 32], seq.to_be_bytes(), copy.as_bytes()])
                .unwrap();
        }
    }
}

/// Posts with reactions, edits, deletions and replays, in an order that differs from that of their numbers. One post is popular.
fn add_content(db: &Connection, group: &AnyGroupId, count: i64, rng: &Randomness) {
    let mut posts: Vec<(MessageId, Vec<u8>)> = Vec::new();
    for seq in 100..100 + count {
        let choice = if posts.is_empty() { 99 } else { rng.below(100) };
        let sender = if choice < 5 { format!("fan{seq}") } else { "bob".into() };
        let content = |part| Content::new(i128::from(seq).to_be_bytes(), sender.as_bytes(), group, part);
        let earlier = posts.get(if choice < 5 { 0 } else { rng.below(posts.len().max(1) as u64) as usize });
        let (target, text) = (earlier.map(|(id, _)| *id), format!("message {seq}"));
        let body = match choice {
            0..12 => Content { in_reply_to: target, ..content(Part::text(Part::REACTION, "👍")) }.encode(),
            12..16 => Content { replaces: target, ..content(Part::text(Part::RENDER, &text)) }.encode(),
            16..18 if target != Some(posts[0].0) => {
                Content { replaces: target, ..content(Part::new(Part::RENDER, Body::Null)) }.encode()
            }
            18..20 => earlier.unwrap().1.clone(),
            _ => content(Part::text(Part::RENDER, &text)).encode(),
        };
        let header = Header::of(group, sender.as_bytes(), &body);
        db.prepare_cached(
            "INSERT INTO messages (group_id, seq, epoch, sender, body, log_seq, accepted_ms, message_id, position, item_id, kind, target, is_quiet, is_unread)
             VALUES (?1, ?2, 1, ?3, ?4, ?2, ?2, ?5, ?6, ?7, ?8, ?9, ?8 > 1, ?8 = 1)",
        )
        .unwrap()
        .execute(params![
            group.key(),
            seq,
            sender.as_bytes(),
            body,
            rng.bytes::<32>(),
            2048 * (seq + rng.below(1500) as i64),
            header.id.0,
            header.kind as u8,
            header.target_id().map(|id| id.0)
        ])
        .unwrap();
        if choice >= 20 {
            posts.push((header.id, body));
        }
    }
}

/// The reference: runs the scripts on the full tables, and then handles all rows at once.
fn migrate_at_once(path: &Path) -> Connection {
    let db = Connection::open(path).unwrap();
    db.execute_batch("PRAGMA synchronous = OFF; BEGIN").unwrap();
    let from = schema::check(&db).unwrap();
    upgrade_schema(&db, from).unwrap();
    type Row = (AnyGroupId, i64, Vec<u8>, Option<[u8; 32]>);
    let select = |which: &str| -> Vec<Row> {
        let mut query =
            db.prepare(&format!("SELECT group_id, seq, sender, entry_id FROM messages {which}")).unwrap();
        query.query_map([], |row| row.try_into()).unwrap().map(Result::unwrap).collect()
    };
    let update = |set: &str, group: &AnyGroupId, seq: i64, value: &dyn rusqlite::ToSql| {
        let update = format!("UPDATE messages SET {set} WHERE group_id = ?1 AND seq = ?2");
        db.prepare_cached(&update).unwrap().execute(params![group.key(), seq, value]).unwrap();
    };
    if from < 8 {
        for (group, seq, sender, entry) in select("WHERE entry_id IS NOT NULL") {
            let id = MessageId::new(&sender, &EntryId(entry.unwrap()));
            update("message_id = ?3, item_id = NULL", &group, seq, &id.0);
        }
        let mut budget = Budget::UNLIMITED;
        dimls::copy_messages_to_timeline(&db, &mut Default::default(), &mut budget).unwrap();
    }
    if from < 12 {
        let actions = select("WHERE kind IN (2, 3, 4) AND erased = 0 ORDER BY group_id, position, seq");
        for (group, seq, ..) in &actions {
            let action = rows::numbered(&db, group, *seq).unwrap().unwrap();
            update("version = ?3", group, *seq, &Header::of(group, &action.sender, &action.body).version);
        }
        for (group, seq, ..) in &actions {
            let action = rows::numbered(&db, group, *seq).unwrap().unwrap();
            if action.erased.is_none() {
                effects::apply(&Rows::of(&db, group).unwrap(), &action).unwrap();
            }
        }
        let group: AnyGroupId = db.query_row("SELECT group_id FROM groups", [], |row| row.get(0)).unwrap();
        let AnyGroupId::Logged(id) = &group else { unreachable!() };
        let stay_end = groups::read_record(&db, id).unwrap().unwrap().last_stay_end as i64;
        conversations::begin_stay(&db, &group).unwrap();
        db.execute(
            "UPDATE conversations SET (stay_seq, stay_position) = (SELECT coalesce(max(seq), 0), coalesce(max(position), 0) FROM messages
                 WHERE group_id = ?1 AND seq > 0 AND coalesce(log_seq, seq) <= ?2) WHERE group_id = ?1",
            params![group.key(), stay_end],
        )
        .unwrap();
    }
    db
}

fn assert_same(migrated: &Connection, reference: &Connection, version: i32) {
    // A message without an id gets a random one.
    let item_id = if version < 11 { "item_id IS NULL" } else { "item_id" };
    let messages = format!(
        "SELECT group_id, seq, epoch, sender, item, body, log_seq, entry_id, place, accepted_ms, message_id, position, first_entry, resend, {item_id},
             kind, target, thread, expires_ms, erased, by_admin, is_quiet, is_unread, stored_ms, is_void, is_attached, version, reply_to, stream_seq
         FROM messages ORDER BY 1, 2"
    );
    for query in [
        &messages,
        "SELECT * FROM usage WHERE count > 0 ORDER BY 1, 2",
        "SELECT * FROM key_values ORDER BY 1, 2",
        "SELECT * FROM branch_entries ORDER BY 1, 2",
        "SELECT group_id, CAST(record AS TEXT) ->> 'sent_up_to' FROM groups",
        "SELECT group_id, stay_seq, stay_position, stay_bytes FROM conversations",
        "SELECT type, name, tbl_name FROM sqlite_master ORDER BY 1, 2",
    ] {
        let [mut got, mut expected] = [migrated, reference].map(|db| db.prepare(query).unwrap());
        let columns = got.column_count();
        let (mut got, mut expected) = (got.raw_query(), expected.raw_query());
        fn values<'a>(row: Option<&'a rusqlite::Row<'_>>, columns: usize) -> Vec<ValueRef<'a>> {
            row.map(|row| (0..columns).map(|column| row.get_ref_unwrap(column)).collect()).unwrap_or_default()
        }
        loop {
            let row = values(got.next().unwrap(), columns);
            assert_eq!(row, values(expected.next().unwrap(), columns), "version {version}: {query}");
            if row.is_empty() {
                break;
            }
        }
    }
}

/// Migrates with interruptions at drawn steps, and compares the result with the reference.
fn check(version: i32, count: i64, key: Option<&[u8; 32]>, rng: &Randomness) {
    let folder = tempfile::tempdir().unwrap();
    let (path, copy) = (folder.path().join("state"), folder.path().join("copy"));
    old_state(&path, version, count, rng);
    fs::copy(&path, &copy).unwrap();
    let open = || match key {
        #[cfg(unix)]
        Some(key) => Opening::encrypted(&path, key, Duration::ZERO, true, drop).unwrap(),
        _ => Opening::plain(&path, Duration::ZERO).unwrap(),
    };
    let (mut opening, mut reports) = (open(), Vec::new());
    while let Some(progress) = opening.step().unwrap() {
        reports.push(progress);
        if rng.below(3) == 0 {
            assert_eq!(schema::check(opening.0.db()).unwrap(), schema::NEWEST, "older programs refuse it");
            drop(opening);
            opening = open();
        }
    }
    if let Some((last, earlier)) = reports.split_last() {
        assert!(last.done == last.total && earlier.iter().all(|progress| progress.done < progress.total));
        assert!(reports.is_sorted_by_key(|progress| progress.done), "{reports:?}");
    }
    assert_eq!(reports.len() > 2, version < 12, "{reports:?}");
    let integrity: String = opening.0.db().query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(integrity, "ok");
    assert_same(opening.0.db(), &migrate_at_once(&copy), version);
}

fn check_all(count: i64) {
    let rng = seeded_rng();
    RELEASED.into_iter().for_each(|version| check(version, count, None, &rng));
    for version in [11, 16] {
        check(version, count, Some(KEY), &rng);
    }
}

#[test]
fn every_released_version_is_migrated_whole_wherever_it_is_interrupted() {
    check_all(2500);
}

#[test]
fn a_year_of_every_released_version_is_migrated_whole() {
    check_all(A_YEAR);
}

/// SQLite frees a table or an index in one instruction, which `count_steps` does not see.
#[test]
fn no_step_of_a_migration_frees_more_than_its_budget() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    old_state(&path, 11, 12_000, &seeded_rng());
    let db = Connection::open(&path).unwrap();
    db.execute_batch("PRAGMA synchronous = OFF; VACUUM; BEGIN").unwrap();
    let free_bytes = || -> i64 {
        let query = "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size";
        db.query_row(query, [], |row| row.get(0)).unwrap()
    };
    set_tables_aside(&db, 11).unwrap();
    while is_under_way(&db).unwrap() {
        let before = free_bytes();
        step(&db).unwrap();
        assert!(free_bytes() - before <= 512 << 10, "from {before} to {}", free_bytes());
    }
}

#[test]
fn no_step_of_a_migration_grows_with_the_history() {
    let rng = seeded_rng();
    // The cost of the most expensive step, and of all together.
    let costs = |version, count| {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        old_state(&path, version, count, &rng);
        let mut db = Connection::open(&path).unwrap();
        db.execute_batch("PRAGMA synchronous = OFF").unwrap();
        count_steps(&db);
        STEPS.take();
        begin(&mut db).unwrap();
        let mut all = vec![STEPS.take()];
        while is_under_way(&db).unwrap() {
            let tx = db.transaction().unwrap();
            step(&tx).unwrap();
            tx.commit().unwrap();
            all.push(STEPS.take());
        }
        (*all.iter().max().unwrap(), all.iter().sum::<u64>())
    };
    for version in [2, 7, 11, 16] {
        let (small, large) = (costs(version, 4000), costs(version, 12_000));
        assert!(
            large.0 <= small.0 * 3 / 2 && large.1 <= small.1 * 4,
            "version {version}: {small:?}, {large:?}"
        );
    }
}

#![allow(clippy::unwrap_used, reason = "a panic is the report")]

use std::io::Read;

use super::{blocks::BLOCK_BYTES, conversion::UNFINISHED, *};

const KEY: &[u8; 32] = &[7; 32];
const SECRET: &str = "meet me at the old mill";
const ROWS: u32 = 300;

/// Some dozens of pages with the secret in them.
fn fill(db: &Connection) {
    let rows = format!("WITH RECURSIVE n(i) AS (VALUES (1) UNION SELECT i + 1 FROM n WHERE i < {ROWS})");
    let fill = format!("{rows} INSERT INTO said SELECT '{SECRET}', zeroblob(500) FROM n");
    db.execute_batch(&format!("CREATE TABLE said (text, more); {fill}")).unwrap();
}

/// Reads every page, and counts the rows with the secret.
fn secrets(store: &Store) -> Result<u32, StoreError> {
    let found: String = store.db.query_row("PRAGMA integrity_check", [], |row| row.get(0))?;
    if found != "ok" {
        return Err(StoreError::damaged("a page", found));
    }
    Ok(store.db.query_row("SELECT count(*) FROM said WHERE text = ?", [SECRET], |row| row.get(0))?)
}

fn files(folder: &Path) -> Vec<Vec<u8>> {
    let mut paths: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

fn shows_secret(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(SECRET)
}

/// Begins a change that is too large for SQLite's cache, so that it is written to disk before its commit.
fn begin_large_change(db: &Connection) {
    let change = "PRAGMA cache_size = 5; BEGIN; UPDATE said SET text = 'changed', more = zeroblob(900)";
    db.execute_batch(change).unwrap();
}

/// A state of format 2, as the version that wrote this format opened it.
fn with_rollback_journal(path: &Path) -> Connection {
    fs::write(path, include_bytes!("../samples/encrypted-2.state")).unwrap();
    let (db, _) = open(path, KEY, Duration::ZERO).unwrap().unwrap();
    use_rollback_journal(&db).unwrap();
    db
}

fn page(number: usize) -> usize {
    (1 + number) * BLOCK_BYTES
}

#[test]
fn neither_the_file_nor_its_log_shows_what_is_stored() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let store = Store::open_encrypted(&path, KEY).unwrap();
    fill(&store.db);
    begin_large_change(&store.db);
    assert!(fs::metadata(beside(&path, LOG)).unwrap().len() > 10 * BLOCK_BYTES as u64);
    assert!(!files(folder.path()).iter().any(|bytes| shows_secret(bytes)));
    store.db.execute_batch("ROLLBACK").unwrap();
    assert_eq!(secrets(&store).unwrap(), ROWS);
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_log_whose_frames_were_rewritten_is_recovered_also_after_attempts_without_the_key() {
    let (folder, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (path, copy) = (folder.path().join("state"), crashed.path().join("state"));
    let store = Store::open_encrypted(&path, KEY).unwrap();
    fill(&store.db);
    begin_large_change(&store.db);
    store.db.execute_batch("ROLLBACK").unwrap();
    begin_large_change(&store.db);
    store.db.execute_batch(&format!("UPDATE said SET text = '{SECRET}' WHERE rowid > 1; COMMIT")).unwrap();
    fs::copy(&path, &copy).unwrap();
    fs::copy(beside(&path, LOG), beside(&copy, LOG)).unwrap();

    let found = files(crashed.path());
    assert_eq!(Store::open(&copy).unwrap_err().key_error(), Some(KeyError::Missing));
    assert_eq!(Store::open_encrypted(&copy, &[8; 32]).unwrap_err().key_error(), Some(KeyError::Wrong));
    assert!(files(crashed.path()) == found);
    assert_eq!(secrets(&Store::open_encrypted(&copy, KEY).unwrap()).unwrap(), ROWS - 1);
}

#[test]
fn a_frame_that_was_altered_is_not_checkpointed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let mut store = Store::open_encrypted(&path, KEY).unwrap();
    fill(&store.db);
    let log = OpenOptions::new().write(true).open(beside(&path, LOG)).unwrap();
    log.write_all_at(&[0; 100], 20 * 2 * BLOCK_BYTES as u64).unwrap();
    assert!(matches!(store.checkpoint(), Err(StoreError::Damaged { .. })));
}

#[test]
fn a_plain_state_is_refused_on_request_and_a_new_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let (plain, new) = (folder.path().join("plain"), folder.path().join("new"));
    fill(&Store::open(&plain).unwrap().db);
    let found = files(folder.path());
    let refused = Store::open_encrypted_only(&plain, KEY, Duration::ZERO).unwrap_err();
    assert_eq!(refused.key_error(), Some(KeyError::NotEncrypted));
    assert!(files(folder.path()) == found);

    fill(&Store::open_encrypted_only(&new, KEY, Duration::ZERO).unwrap().db);
    drop(Store::open_encrypted(&plain, KEY).unwrap());
    for path in [plain, new] {
        assert_eq!(secrets(&Store::open_encrypted_only(&path, KEY, Duration::ZERO).unwrap()).unwrap(), ROWS);
        assert!(is_encrypted(&path));
    }
}

#[test]
fn a_plain_state_is_converted_also_after_an_attempt_that_crashed() {
    for page_bytes in [4096, 1024] {
        let folder = tempfile::tempdir().unwrap();
        let (path, link) = (folder.path().join("state"), folder.path().join("link"));
        let plain = Store::open(&path).unwrap();
        fill(&plain.db);
        let in_use = Store::open_encrypted_within(&path, KEY, Duration::ZERO);
        assert!(matches!(in_use, Err(StoreError::InUse { .. })), "{in_use:?}");
        drop(plain);
        let resize = format!("PRAGMA journal_mode = DELETE; PRAGMA page_size = {page_bytes}; VACUUM");
        Connection::open(&path).unwrap().execute_batch(&resize).unwrap();
        assert!(shows_secret(&fs::read(&path).unwrap()));
        fs::write(beside(&path, UNFINISHED), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let mut old = File::open(&path).unwrap();

        assert_eq!(secrets(&Store::open_encrypted(&link, KEY).unwrap()).unwrap(), ROWS);
        assert_eq!(secrets(&Store::open_encrypted(&path, KEY).unwrap()).unwrap(), ROWS);
        assert!(!files(folder.path()).iter().any(|bytes| shows_secret(bytes)));
        assert!(!beside(&path, UNFINISHED).exists());
        let mut left = Vec::new();
        old.read_to_end(&mut left).unwrap();
        assert!(!left.is_empty() && left.iter().all(|byte| *byte == 0));
    }
}

#[test]
fn in_format_2_a_crash_that_tears_blocks_is_rolled_back_also_after_attempts_without_the_key() {
    let (folder, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (path, copy) = (folder.path().join("state"), crashed.path().join("state"));
    let db = with_rollback_journal(&path);
    fill(&db);
    let before = fs::read(&path).unwrap();
    begin_large_change(&db);
    // The first page is in the journal as soon as the file grows.
    let mut pages = fs::read(&path).unwrap();
    assert!(pages.len() > before.len());
    let written = |number: &usize| pages[page(*number)..][..50] != before[page(*number)..][..50];
    let torn: Vec<_> = (1..before.len() / BLOCK_BYTES - 1).filter(written).chain([0]).collect();
    assert!(torn.len() > 10);
    torn.into_iter().for_each(|number| pages[page(number) + 2000..][..512].fill(0));
    pages.truncate(pages.len() - 1000);
    let mut journal = fs::read(beside(&path, JOURNAL)).unwrap();
    journal.extend([9; 2 * BLOCK_BYTES + 100]);
    fs::write(&copy, pages).unwrap();
    fs::write(beside(&copy, JOURNAL), journal).unwrap();

    let found = files(crashed.path());
    assert_eq!(Store::open(&copy).unwrap_err().key_error(), Some(KeyError::Missing));
    assert_eq!(Store::open_encrypted(&copy, &[8; 32]).unwrap_err().key_error(), Some(KeyError::Wrong));
    assert!(files(crashed.path()) == found);
    assert_eq!(secrets(&Store::open_encrypted(&copy, KEY).unwrap()).unwrap(), ROWS);
}

#[test]
fn in_format_2_a_power_loss_that_takes_every_sector_which_was_written_to_is_rolled_back() {
    let (folder, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (path, copy) = (folder.path().join("state"), crashed.path().join("state"));
    let db = with_rollback_journal(&path);
    fill(&db);
    let before = fs::read(&path).unwrap();
    begin_large_change(&db);
    let mut after = fs::read(&path).unwrap();
    let written = after.chunks_mut(4096).zip(before.chunks(4096)).filter(|(after, before)| after != before);
    assert!(written.map(|(sector, _)| sector.fill(0)).count() > 10);
    fs::write(&copy, after).unwrap();
    fs::copy(beside(&path, JOURNAL), beside(&copy, JOURNAL)).unwrap();
    assert_eq!(secrets(&Store::open_encrypted(&copy, KEY).unwrap()).unwrap(), ROWS);
}

/// All samples are of the client `ann`, with a group in which she has said "hello".
#[test]
fn states_of_all_formats_open_and_are_of_the_newest_format_then() {
    for sample in [
        &include_bytes!("../samples/encrypted-1.state")[..],
        include_bytes!("../samples/encrypted-2.state"),
        include_bytes!("../samples/encrypted-3.state"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        fs::write(&path, sample).unwrap();
        assert_eq!(Store::open_encrypted(&path, &[8; 32]).unwrap_err().key_error(), Some(KeyError::Wrong));
        for _ in 0..2 {
            let store = Store::open_encrypted(&path, KEY).unwrap();
            assert_eq!(
                store
                    .page(&store.group_ids().unwrap()[0], u64::MAX, 9, crate::model::timeline::Kind::Ignored)
                    .unwrap()[0]
                    .body,
                b"hello"
            );
            assert_eq!(fs::read(&path).unwrap()[MAGIC.len()], FORMAT);
        }
    }
}

#[test]
fn a_page_that_was_altered_moved_or_cut_off_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fill(&Store::open_encrypted(&path, KEY).unwrap().db);
    let whole = fs::read(&path).unwrap();
    let last = whole.len() / BLOCK_BYTES - 2;
    type Change<'a> = &'a dyn Fn(&mut Vec<u8>);
    let read_after = |change: Change<'_>| {
        let mut bytes = whole.clone();
        change(&mut bytes);
        fs::write(&path, bytes).unwrap();
        Store::open_encrypted(&path, KEY).and_then(|store| secrets(&store))
    };
    let changes: [Change<'_>; 6] = [
        &|bytes| bytes[page(0) + 60] ^= 1,
        &|bytes| bytes[page(last - 1) + 4000] ^= 1,
        &|bytes| bytes[page(last)..].fill(0),
        &|bytes| bytes[page(last - 2)..page(last)].rotate_left(BLOCK_BYTES),
        &|bytes| bytes.truncate(page(last)),
        &|bytes| bytes.truncate(page(0)),
    ];
    for (which, change) in changes.into_iter().enumerate() {
        let read = read_after(change);
        assert!(matches!(read, Err(StoreError::Damaged { .. })), "{which}: {read:?}");
    }
    assert_eq!(read_after(&|_| {}).unwrap(), ROWS);
}

#[test]
fn one_store_at_a_time_has_an_encrypted_state() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let first = Store::open_encrypted(&path, KEY).unwrap();
    for _ in 0..2 {
        let second = Store::open_encrypted_within(&path, KEY, Duration::ZERO);
        assert!(matches!(second, Err(StoreError::InUse { .. })), "{second:?}");
    }
    drop(first);
    Store::open_encrypted_within(&path, KEY, Duration::ZERO).unwrap();
}

#![allow(clippy::unwrap_used, reason = "a panic is the report")]

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    thread,
    time::{Duration, Instant},
};

use group_log::GroupId;
use tempfile::{TempDir, tempdir};

use super::*;
use crate::store::{SharedStore, use_rollback_journal};

const SECTOR: usize = 4096;
/// A name that would be misread as part of a URI.
const STATE: &str = "a state?#%41";

#[derive(Debug, Clone, Copy)]
enum Kind {
    Plain,
    Encrypted,
}

const KINDS: [Kind; 2] = [Kind::Plain, Kind::Encrypted];

type Files = BTreeMap<String, Vec<u8>>;

impl Kind {
    fn open(self, folder: &TempDir) -> Store {
        match self {
            Kind::Plain => Store::open(&folder.path().join(STATE)).unwrap(),
            Kind::Encrypted => Store::open_encrypted(&folder.path().join(STATE), &[7; 32]).unwrap(),
        }
    }

    fn log(self) -> String {
        format!("{STATE}{}", if let Kind::Plain = self { "-wal" } else { "-redo" })
    }

    /// The names of an open state's files, sorted.
    fn open_files(self) -> Vec<String> {
        let lock = matches!(self, Kind::Plain).then(|| format!("{STATE}-lock"));
        [Some(STATE.into()), lock, Some(self.log())].into_iter().flatten().collect()
    }
}

fn files(folder: &TempDir) -> Files {
    let entries = fs::read_dir(folder.path()).unwrap().map(Result::unwrap);
    entries.map(|file| (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap())).collect()
}

fn folder_with(files: &Files) -> TempDir {
    let folder = tempdir().unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(folder.path().join(name), bytes).unwrap());
    folder
}

fn shows(files: &Files, text: &str) -> bool {
    files.values().any(|bytes| String::from_utf8_lossy(bytes).contains(text))
}

fn group(number: u8) -> GroupId {
    GroupId::new(vec![number]).unwrap()
}

fn name(store: &Store, number: u8) -> Option<String> {
    let found: String = store.db.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(found, "ok");
    store.group_name(&group(number)).unwrap()
}

/// Zeroes each sector of `file` that was written between `before` and `after`, and returns how many those are.
fn lose_written_sectors(before: &Files, after: &mut Files, file: &str) -> usize {
    let mut old = before[file].chunks(SECTOR);
    let sectors = after.get_mut(file).unwrap().chunks_mut(SECTOR);
    sectors.filter(|sector| old.next() != Some(sector)).map(|sector| sector.fill(0)).count()
}

#[test]
fn a_torn_sector_of_the_log_takes_no_synced_transaction_with_it() {
    for kind in KINDS {
        let folder = tempdir().unwrap();
        // No checkpoint runs during `with`.
        SharedStore::new(kind.open(&folder)).with(|store| {
            for number in 0..8 {
                let text = "x".repeat(1500 * usize::from(number));
                store.name_group(&group(number), Some(&text)).unwrap();
                let before = files(&folder);
                let rename = |tx: &rusqlite::Transaction<'_>| {
                    Ok::<_, StoreError>(tx.execute("UPDATE group_names SET name = 'deferred'", [])?)
                };
                store.transaction_with(Durability::Deferred, rename).unwrap();
                let mut after = files(&folder);
                assert!(lose_written_sectors(&before, &mut after, &kind.log()) > 0);
                assert_eq!(name(&kind.open(&folder_with(&after)), number), Some(text), "{kind:?}");
            }
        });
    }
}

#[test]
fn a_checkpoint_that_tears_every_page_is_repeated() {
    for kind in KINDS {
        let (folder, text) = (tempdir().unwrap(), "x".repeat(20_000));
        SharedStore::new(kind.open(&folder)).with(|store| {
            store.name_group(&group(1), Some(&text)).unwrap();
            let before = files(&folder);
            store.checkpoint().unwrap();
            let mut after = files(&folder);
            assert!(lose_written_sectors(&before, &mut after, STATE) > 5);
            after.insert(kind.log(), before[&kind.log()].clone());
            assert_eq!(name(&kind.open(&folder_with(&after)), 1), Some(text), "{kind:?}");
        });
    }
}

#[test]
fn an_idle_client_erases_deleted_data_from_all_files() {
    for kind in KINDS {
        let folder = tempdir().unwrap();
        let mut store = kind.open(&folder);
        store.name_group(&group(1), Some("old gossip")).unwrap();
        let shared = SharedStore::new(store);
        // Twice, because each checkpoint has a thread of its own.
        for number in [1, 2] {
            shared.with(|store| {
                store.name_group(&group(2), Some("new gossip")).unwrap();
                store.name_group(&group(number), None).unwrap();
                store.name_group(&group(2), None).unwrap();
                assert_eq!(shows(&files(&folder), "new gossip"), matches!(kind, Kind::Plain));
                assert!(!files(&folder)[&kind.log()].is_empty());
            });
            let deadline = Instant::now() + Duration::from_secs(60);
            while !files(&folder)[&kind.log()].is_empty() {
                assert!(Instant::now() < deadline, "{kind:?}: no checkpoint");
                thread::sleep(Duration::from_millis(10));
            }
            assert!(!shows(&files(&folder), "gossip"));
            assert_eq!(name(&kind.open(&folder_with(&files(&folder))), 1), None);
        }
    }
}

#[test]
fn the_log_is_private_and_a_closed_state_is_one_file_without_deleted_data() {
    for kind in KINDS {
        let folder = tempdir().unwrap();
        let shared = SharedStore::new(kind.open(&folder));
        shared.with(|store| {
            store.name_group(&group(1), Some("gossip")).unwrap();
            store.name_group(&group(1), Some("public")).unwrap();
            assert!(store.db.pragma_query_value(None, "fullfsync", |row| row.get::<_, bool>(0)).unwrap());
        });
        assert_eq!(Vec::from_iter(files(&folder).into_keys()), kind.open_files());
        assert_eq!(fs::metadata(folder.path().join(kind.log())).unwrap().permissions().mode() & 0o777, 0o600);
        drop(shared);
        assert_eq!(Vec::from_iter(files(&folder).into_keys()), [STATE]);
        assert!(!shows(&files(&folder), "gossip"));
        assert_eq!(name(&kind.open(&folder), 1).unwrap(), "public");
    }
}

#[test]
fn opening_or_converting_after_a_crash_keeps_the_log_and_erases_it() {
    for (was, is) in
        [(Kind::Plain, Kind::Plain), (Kind::Encrypted, Kind::Encrypted), (Kind::Plain, Kind::Encrypted)]
    {
        let folder = tempdir().unwrap();
        let crashed = SharedStore::new(was.open(&folder)).with(|store| {
            store.name_group(&group(1), Some("gossip")).unwrap();
            store.name_group(&group(1), Some("public")).unwrap();
            folder_with(&files(&folder))
        });
        let store = is.open(&crashed);
        let found = files(&crashed);
        assert_eq!(Vec::from_iter(found.keys().cloned()), is.open_files(), "{was:?}, {is:?}");
        assert!(found[&is.log()].is_empty() && !shows(&found, "gossip"), "{was:?}, {is:?}");
        assert_eq!(name(&store, 1).unwrap(), "public");
    }
}

#[test]
fn the_rollback_journal_that_an_older_version_has_left_is_rolled_back() {
    let (folder, text) = (tempdir().unwrap(), "x".repeat(100_000));
    Kind::Plain.open(&folder).name_group(&group(1), Some(&text)).unwrap();
    let (db, before) = (Connection::open(folder.path().join(STATE)).unwrap(), files(&folder));
    use_rollback_journal(&db).unwrap();
    db.execute_batch("PRAGMA cache_size = 1; BEGIN; UPDATE group_names SET name = hex(zeroblob(99000))")
        .unwrap();
    let crashed = files(&folder);
    assert!(crashed[STATE].len() > before[STATE].len());
    for kind in KINDS {
        let folder = folder_with(&crashed);
        assert_eq!(name(&kind.open(&folder), 1).as_ref(), Some(&text));
        assert_eq!(Vec::from_iter(files(&folder).into_keys()), [STATE]);
    }
}

use std::{fs, thread};

use super::*;

const KEYS: [Option<&[u8; 32]>; 2] = [None, Some(&[7; 32])];

/// A state with rows on many pages, which every transaction raises together. It is checkpointed only on request.
fn writer(path: &Path, key: Option<&[u8; 32]>) -> Store {
    let mut store = key.map_or_else(|| Store::open(path), |key| Store::open_encrypted(path, key)).unwrap();
    store.is_shared = true;
    store.db.execute_batch("CREATE TABLE counters (n, filler)").unwrap();
    for _ in 0..20 {
        store.db.execute_batch("INSERT INTO counters VALUES (0, zeroblob(3000))").unwrap();
    }
    store
}

fn raise(store: &Store) -> Result<(), StoreError> {
    Ok(store.db.execute_batch("UPDATE counters SET n = n + 1")?)
}

fn count(store: &Store) -> Result<i64, StoreError> {
    let (least, most): (i64, i64) =
        store.db.query_row("SELECT min(n), max(n) FROM counters", [], |row| row.try_into())?;
    assert_eq!(least, most, "parts of two transactions");
    Ok(least)
}

fn files(folder: &Path) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn a_snapshot_has_the_log_of_a_locked_state_and_changes_no_file() {
    for key in KEYS {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        let app = writer(&path, key);
        raise(&app).unwrap();
        let (scratch, reader) =
            (Store::open_scratch(&path, key).unwrap(), Store::open_read_only(&path, key).unwrap());
        raise(&app).unwrap();
        let before = files(folder.path());
        (0..100).for_each(|_| raise(&scratch).unwrap());
        assert!(raise(&reader).unwrap_err().to_string().contains("paused"));
        assert!(scratch.db.execute_batch("INSERT INTO counters VALUES (0, zeroblob(20000000))").is_err());
        assert_eq!([&scratch, &reader, &app].map(|store| count(store).unwrap()), [101, 1, 2]);
        drop((scratch, reader));
        assert!(files(folder.path()) == before);
    }
}

#[test]
fn a_log_that_ends_anywhere_gives_whole_transactions() {
    for (key, ending) in KEYS.into_iter().zip(["-wal", "-redo"]) {
        let folder = tempfile::tempdir().unwrap();
        let [path, copy] = ["state", "copy"].map(|name| folder.path().join(name));
        let mut app = writer(&path, key);
        app.checkpoint().unwrap();
        (0..3).for_each(|_| raise(&app).unwrap());
        fs::copy(&path, &copy).unwrap();
        let (log, mut seen) = (fs::read(beside(&path, ending)).unwrap(), Vec::new());
        for length in (0..log.len()).step_by(9973).chain([log.len()]) {
            fs::write(beside(&copy, ending), &log[..length]).unwrap();
            let scratch = Store::open_scratch(&copy, key).unwrap();
            raise(&scratch).unwrap();
            seen.push(count(&scratch).unwrap() - 1);
        }
        seen.dedup();
        assert_eq!(seen, [0, 1, 2, 3]);
    }
}

#[test]
fn beside_a_busy_writer_a_read_is_whole_or_reports_that_it_was_overtaken() {
    for key in KEYS {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        let mut app = writer(&path, key);
        let early = Store::open_read_only(&path, key).unwrap();
        let writing = thread::spawn(move || {
            for turn in 0..300 {
                raise(&app).unwrap();
                if turn % 25 == 0 {
                    app.checkpoint().unwrap();
                }
            }
        });
        let read = || Store::open_read_only(&path, key).and_then(|store| count(&store));
        let mut seen = Vec::new();
        while !writing.is_finished() {
            match read() {
                Err(StoreError::InUse { .. }) => {}
                read => seen.push(read.unwrap()),
            }
        }
        assert!(seen.is_sorted() && read().unwrap() == 300);
        assert!(count(&early).is_err() && early.was_overtaken());
    }
}

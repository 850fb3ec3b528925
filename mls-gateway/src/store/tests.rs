use std::sync::Arc;

use concordat_proto::relay::v1::SitePerson;
use tempfile::TempDir;

use super::*;

fn open(dir: &TempDir) -> Result<Store, StoreError> {
    Store::open(dir.path(), &Randomness::from_os())
}

fn group(n: u8) -> GroupId {
    GroupId::new(vec![n; usize::from(n)]).unwrap()
}

#[test]
fn a_gateway_is_its_disk() {
    let (dir, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let id = open(&dir).unwrap().gateway_id();
    assert_eq!(open(&dir).unwrap().gateway_id(), id);
    assert_ne!(open(&other).unwrap().gateway_id(), id);
}

#[test]
fn data_of_another_cluster_is_refused() {
    let dir = TempDir::new().unwrap();
    let store = open(&dir).unwrap();
    assert_eq!(store.cluster(), None);
    store.bind("a").unwrap();
    store.bind("a").unwrap();
    assert!(matches!(store.bind("b"), Err(StoreError::ForeignCluster { .. })));
    drop(store);
    let store = open(&dir).unwrap();
    assert_eq!(store.cluster().as_deref(), Some("a"));
    assert!(matches!(store.bind("b"), Err(StoreError::ForeignCluster { .. })));
}

#[test]
fn a_storage_that_is_only_bound_to_a_cluster_knows_no_revocations() {
    let dir = TempDir::new().unwrap();
    open(&dir).unwrap().bind("a").unwrap();
    let store = Arc::new(open(&dir).unwrap());
    assert_eq!(store.restrictions().unwrap(), (vec![], 0, false));
    // Data that arrives later, as from a neighbour, does not make the list complete either.
    GroupRows::new(Arc::clone(&store), group(1)).set_promise(&Promise::default()).unwrap();
    assert_eq!(store.restrictions().unwrap(), (vec![], 0, false));
}

#[test]
fn a_storage_of_an_older_version_without_revocations_knows_that_only_if_it_has_the_directory() {
    for has_directory in [false, true] {
        let dir = TempDir::new().unwrap();
        let store = Arc::new(open(&dir).unwrap());
        GroupRows::new(Arc::clone(&store), group(1)).set_promise(&Promise::default()).unwrap();
        if has_directory {
            store.put(&[directory::DIRECTORY], &[]).unwrap();
        }
        assert_eq!(store.restrictions().unwrap(), (vec![], 0, has_directory));
    }
}

#[test]
fn a_gateway_that_is_moved_to_another_cluster_starts_empty_and_keeps_its_former_data() {
    let dir = TempDir::new().unwrap();
    let open_for = |cluster| Store::open_for(dir.path(), cluster, &Randomness::from_os()).unwrap();
    let store = Arc::new(open_for(None));
    store.bind("old").unwrap();
    GroupRows::new(Arc::clone(&store), group(1)).set_promise(&Promise::default()).unwrap();
    let former_id = store.gateway_id();
    drop(store);
    assert_eq!(open_for(Some("old")).groups().unwrap(), [group(1)]);

    let new_id = open_for(Some("new")).gateway_id();
    assert_ne!(new_id, former_id);
    for cluster in [Some("new"), None] {
        let store = open_for(cluster);
        assert_eq!((store.gateway_id(), store.cluster().as_deref()), (new_id, Some("new")));
        assert_eq!(store.groups().unwrap(), []);
    }
    let kept = dir.path().join(format!("former-{:032x}", u128::from_be_bytes(former_id.0)));
    let former = Store::open(&kept, &Randomness::from_os()).unwrap();
    assert_eq!((former.gateway_id(), former.groups().unwrap()), (former_id, vec![group(1)]));
}

#[test]
fn a_site_that_moves_to_a_restored_cluster_keeps_its_backlog_and_its_unconfirmed_groups() {
    let dir = TempDir::new().unwrap();
    let store = Arc::new(open(&dir).unwrap());
    store.bind("old").unwrap();
    store.set_contact(Contact { at_ms: 1, max_away_hours: 1 }).unwrap();
    let entry = group_log::fork::BranchEntry {
        parent: group_log::StateId([1; 32]),
        author: group_log::ClientId::new(&b"ann"[..]).unwrap(),
        content: group_log::Content::Application { message: "at sea".into() },
        facts: Default::default(),
    };
    let resident = SitePerson { person: "ann".into(), index: 9, resident_until_ms: 7, ..Default::default() };
    store.put_site_person(&group_log::account::digest(b"ann"), Some(&resident), false).unwrap();
    // Groups 2 and 4 are unconfirmed, and only group 5 has no backlog.
    for n in 1..=5 {
        let rows = GroupRows::new(Arc::clone(&store), group(n));
        rows.set_promise(&Promise { position: 1, ..Promise::default() }).unwrap();
        rows.set_provisional((n % 2 == 0).then_some(&Provisional::Waiting)).unwrap();
        if n < 5 {
            rows.enqueue(&Queued { arrival: 0, id: entry.id(), at_ms: 0, entry: entry.clone() }, None)
                .unwrap();
        }
    }
    drop(store);

    let store = Arc::new(Store::open_for(dir.path(), Some("new"), &Randomness::from_os()).unwrap());
    assert_eq!(store.groups().unwrap(), [2, 4].map(group));
    assert_eq!(store.salvaged_groups().unwrap(), [1, 3, 5].map(group));
    let rows = [1, 2, 3, 4, 5].map(|n| GroupRows::new(Arc::clone(&store), group(n)));
    let counts = rows.map(|rows| (rows.queue(0).count(), rows.salvaged().count()));
    assert_eq!(store.count_salvaged(10), 2);
    assert_eq!(store.site_people().unwrap(), [SitePerson { index: 0, ..resident }]);
    assert_eq!(counts, [(0, 1), (1, 0), (0, 1), (1, 0), (0, 0)]);
}

#[test]
fn a_failed_write_is_remembered_until_a_probe_succeeds() {
    let dir = TempDir::new().unwrap();
    let store = open(&dir).unwrap();
    assert!(store.written(Err("No space left on device")).is_err());
    assert!(store.write_failure().unwrap().contains("No space"));
    store.probe();
    assert_eq!(store.write_failure(), None);
}

#[test]
fn a_database_of_something_else_is_refused() {
    let dir = TempDir::new().unwrap();
    let mut options = Options::default();
    options.create_if_missing(true);
    DB::open(&options, dir.path()).unwrap().put(b"theirs", b"1").unwrap();
    assert!(matches!(open(&dir), Err(StoreError::NoMarker)));
}

#[test]
fn promises_are_found_again_and_groups_do_not_mix() {
    let dir = TempDir::new().unwrap();
    let seats = [Seat::Out, Seat::In(7), Seat::Leaving(u64::MAX)];
    let promise = |n: u8| Promise { shard: n.into(), position: n.into(), seat: seats[usize::from(n) % 3] };
    {
        let store = Arc::new(open(&dir).unwrap());
        for n in 1..4 {
            GroupRows::new(Arc::clone(&store), group(n)).set_promise(&promise(n)).unwrap();
        }
        store.sync().unwrap();
    }
    let store = Arc::new(open(&dir).unwrap());
    assert_eq!(store.groups().unwrap(), [group(1), group(2), group(3)]);
    for n in 1..4 {
        assert_eq!(GroupRows::new(Arc::clone(&store), group(n)).promise().unwrap(), Some(promise(n)));
    }
}

/// Two promises, of which the first is synced. Then a byte of the database's log is damaged, counted from the end of what is synced.
fn damaged(dir: &TempDir, at: i64) -> Result<[bool; 2], StoreError> {
    let promise = Promise { shard: 1, position: 1, seat: Seat::Out };
    let log = || {
        let files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|kind| kind == "log")).max().unwrap()
    };
    let store = Arc::new(open(dir).unwrap());
    let rows = |store: &Arc<Store>, n| GroupRows::new(Arc::clone(store), group(n));
    rows(&store, 1).set_promise(&promise).unwrap();
    store.sync().unwrap();
    let synced = std::fs::metadata(log()).unwrap().len() as i64;
    // Another one follows, so that the damage is in the middle.
    rows(&store, 2).set_promise(&promise).unwrap();
    rows(&store, 3).set_promise(&promise).unwrap();
    drop(store);
    let mut bytes = std::fs::read(log()).unwrap();
    bytes[(synced + at) as usize] ^= 1;
    std::fs::write(log(), bytes).unwrap();
    let store = Arc::new(open(dir)?);
    Ok([1, 2].map(|n| rows(&store, n).promise().unwrap().is_some()))
}

#[test]
fn what_was_not_synced_may_be_lost_and_what_was_may_not() {
    assert_eq!(damaged(&TempDir::new().unwrap(), 10).unwrap(), [true, false]);
    assert!(matches!(damaged(&TempDir::new().unwrap(), -1), Err(StoreError::Damaged { .. })));
}

/// A store with the rows of a sample: one row to a line, key and value in hexadecimal.
fn from_sample(name: &str) -> TempDir {
    let bytes = |hex: &str| -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    };
    let (dir, mut options) = (TempDir::new().unwrap(), Options::default());
    options.create_if_missing(true);
    let db = DB::open(&options, dir.path()).unwrap();
    let sample = std::fs::read_to_string(format!("{}/tests/samples/{name}", env!("CARGO_MANIFEST_DIR")));
    for (key, value) in sample.unwrap().lines().map(|line| line.split_once(':').unwrap()) {
        db.put(bytes(key), bytes(value)).unwrap();
    }
    dir
}

/// Each sample is of a gateway that was cut off, and then accepted two messages, a commit and two more messages.
#[test]
fn every_released_format_opens_with_its_backlog() {
    use group_log::EntryKind::{Application, Commit};
    for name in ["store-2.hex", "store-3.hex", "store-4.hex"] {
        let dir = from_sample(name);
        let read = || {
            let store = Arc::new(open(&dir).unwrap());
            let [group] = &store.groups().unwrap()[..] else { panic!("{name} has one group") };
            let rows = GroupRows::new(Arc::clone(&store), group.clone());
            assert!(rows.promise().unwrap().unwrap().seat.registration().is_some());
            rows.queue(0).collect::<Result<Vec<_>, _>>().unwrap()
        };
        let queue = read();
        let kinds: Vec<_> = queue.iter().map(|queued| queued.entry.content.kind()).collect();
        assert_eq!(kinds, [Application, Application, Commit, Application, Application], "{name}");
        assert!(queue.iter().all(|queued| queued.id == queued.entry.id()));
        assert_eq!(read(), queue, "{name} is migrated once");
    }
}

#[test]
fn stamps_of_format_4_open_and_older_formats_have_none() {
    let marks = |name| {
        let dir = from_sample(name);
        let store = Arc::new(open(&dir).unwrap());
        let rows = GroupRows::new(Arc::clone(&store), store.groups().unwrap().remove(0));
        rows.stamps()
            .unwrap()
            .0
            .into_values()
            .map(|of| (of.stamp.generation, of.stamp.mark))
            .collect::<Vec<_>>()
    };
    assert_eq!(marks("store-3.hex"), []);
    assert_eq!(marks("store-4.hex"), [(Some(0), None), (Some(2), Some(group_log::membership::Mark::Left))]);
}

/// The sample is of a site that was cut off. Eve has signed up, and Bob has blocked somebody and created a group.
#[test]
fn format_5_opens_with_its_copy_of_the_directory_and_what_waits_to_be_reported() {
    let dir = from_sample("store-5.hex");
    let store = Arc::new(open(&dir).unwrap());
    assert!(store.is_directory_usable().unwrap());
    let mut people = store.site_people().unwrap();
    people.sort_by(|a, b| a.person.cmp(&b.person));
    let names = |which: fn(&SitePerson) -> bool| {
        Vec::from_iter(people.iter().filter(|of| which(of)).map(|of| str::from_utf8(&of.person).unwrap()))
    };
    assert_eq!(names(|of| of.entry.is_some()), ["ann", "bob", "cid", "dan"]);
    assert!(["bob", "eve"].iter().all(|name| names(|of| !of.changes.is_empty()).contains(name)));
    let is_provisional = |group| GroupRows::new(Arc::clone(&store), group).provisional().unwrap().is_some();
    assert_eq!(store.groups().unwrap().into_iter().map(is_provisional).filter(|is| *is).count(), 1);
}

#[test]
fn account_changes_that_wait_go_along_to_another_cluster() {
    let dir = from_sample("store-5.hex");
    let pending = |store: Store| {
        let people = store.site_people().unwrap().into_iter();
        Vec::from_iter(people.filter(|of| !of.changes.is_empty()).map(|of| (of.person, of.changes)))
    };
    let expected = pending(open(&dir).unwrap());
    let moved = Store::open_for(dir.path(), Some("restored"), &Randomness::from_os()).unwrap();
    assert!(moved.site_people().unwrap().iter().all(|of| of.index == 0));
    assert_eq!(pending(moved), expected);
}

/// The sample is of the gateway of `store-4.hex`, after its group's cell was restored in version 4 of the catalogue.
#[test]
fn format_6_opens_with_the_queue_that_was_salvaged_from_a_restored_cell() {
    let dirs = ["store-4.hex", "store-6.hex"].map(from_sample);
    let [before, after] = dirs.each_ref().map(|dir| Arc::new(open(dir).unwrap()));
    let [group] = &after.salvaged_groups().unwrap()[..] else { panic!("the sample has one group") };
    let rows = |store| GroupRows::new(Arc::clone(store), group.clone());
    let queued: Vec<_> = rows(&before).queue(0).map(|queued| queued.unwrap().entry).collect();
    assert_eq!(queued.len(), 5);
    assert_eq!(rows(&after).salvaged().map(Result::unwrap).collect::<Vec<_>>(), queued);

    rows(&before).salvage_queue(4).unwrap();
    let stored = |store: &Store| store.scan(&[SALVAGED], &[SALVAGED]).map(Result::unwrap).collect::<Vec<_>>();
    assert_eq!(stored(&before), stored(&after), "this program writes other rows, which needs a new format");
}

//! What the streams on disk promise.

use super::{
    super::limits::{CLIENT_DGROUPS_MAX, LISTED_BYTES_MAX},
    *,
};

const WIDE: Bounds = Bounds { stream_bytes: 1 << 30, total_bytes: 1 << 30 };

fn client(name: &str) -> ClientId {
    ClientId::new(name.as_bytes().to_vec()).unwrap()
}

fn setup() -> Setup {
    let members = ["ann", "bob"].map(|name| ClientId::new(name).unwrap());
    Setup::new([1; 16], members, [1], 32).unwrap()
}

fn item(owner: &'static str, seq: u64, bytes: usize) -> (DgroupId, Item) {
    let owner = ClientId::new(owner).unwrap();
    (setup().id(), Item { owner, seq, message: vec![seq as u8; bytes].into(), welcome: Bytes::new() })
}

fn numbers(store: &DimlsStore, owner: &'static str) -> Vec<u64> {
    let owner = ClientId::new(owner).unwrap();
    store.read(&setup().id(), &owner, 0, 1000, 1000).unwrap().iter().map(|item| item.seq).collect()
}

#[test]
fn items_come_in_any_order_and_are_contiguous_when_the_gap_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let store = DimlsStore::open(dir.path(), WIDE, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    let insert = |seq| store.insert(&[item("ann", seq, 10)]).unwrap()[0];
    assert_eq!(insert(1), Stored::Kept { contiguous: 1 });
    assert_eq!(insert(4), Stored::Kept { contiguous: 1 });
    assert_eq!(insert(3), Stored::Kept { contiguous: 1 });
    assert_eq!(insert(2), Stored::Kept { contiguous: 4 });
    assert_eq!(insert(2), Stored::Kept { contiguous: 4 }, "the same again gets the same answer");
    assert_eq!(store.insert(&[item("ann", 2, 11)]).unwrap(), [Stored::Conflict]);
    assert_eq!(insert(5000), Stored::TooFar { contiguous: 4 });
    // Another process finds the same, and the same storage id.
    drop(store);
    let store = DimlsStore::open(dir.path(), WIDE, [2; 16]).unwrap();
    assert_eq!(store.storage_id(), [1; 16]);
    assert_eq!(numbers(&store, "ann"), [1, 2, 3, 4]);
    assert_eq!(store.setup(&setup().id()).unwrap(), Some(setup()));
}

#[test]
fn at_the_bound_the_oldest_of_the_stream_go_and_the_newest_stay() {
    let dir = tempfile::tempdir().unwrap();
    let bounds = Bounds { stream_bytes: 4 * (100 + ITEM_OVERHEAD_BYTES), total_bytes: 1 << 30 };
    let store = DimlsStore::open(dir.path(), bounds, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    for seq in 1..=10 {
        store.insert(&[item("ann", seq, 100)]).unwrap();
    }
    store.insert(&[item("bob", 1, 100)]).unwrap();
    assert_eq!(numbers(&store, "ann"), [7, 8, 9, 10]);
    assert_eq!(numbers(&store, "bob"), [1], "one member's talk does not cost another its items");
    let ann = ClientId::new("ann").unwrap();
    assert_eq!(store.stream(&setup().id(), &ann).unwrap(), Stream { first: 7, last: 10 });
    assert_eq!(store.insert(&[item("ann", 2, 100)]).unwrap(), [Stored::Dropped]);
    // One item that is larger than the bound stays all the same.
    store.insert(&[item("ann", 11, 100_000)]).unwrap();
    assert_eq!(numbers(&store, "ann"), [11]);
}

#[test]
fn at_the_bound_of_all_the_largest_stream_gives() {
    let dir = tempfile::tempdir().unwrap();
    let bounds = Bounds { stream_bytes: 1 << 30, total_bytes: 6 * (100 + ITEM_OVERHEAD_BYTES) };
    let store = DimlsStore::open(dir.path(), bounds, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    store.insert(&[item("bob", 1, 100), item("bob", 2, 100)]).unwrap();
    for seq in 1..=20 {
        store.insert(&[item("ann", seq, 100)]).unwrap();
        assert!(store.bytes().unwrap() <= bounds.total_bytes);
    }
    assert_eq!(numbers(&store, "bob"), [1, 2]);
    assert_eq!(numbers(&store, "ann"), [17, 18, 19, 20]);
}

#[test]
fn changes_are_told_once_in_pages_and_only_if_there_are_any() {
    let dir = tempfile::tempdir().unwrap();
    let store = DimlsStore::open(dir.path(), WIDE, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    store.insert(&[item("ann", 1, 1)]).unwrap();
    store.insert(&[item("bob", 1, 1)]).unwrap();
    store.insert(&[item("bob", 1, 1)]).unwrap();
    let first = store.changes(0, 0).unwrap();
    assert!(first.mark > 0 && first.mark < *store.marks().borrow());
    let all = store.changes(0, 100).unwrap();
    assert_eq!((all.dgroups.len(), all.streams.len(), all.mark), (1, 2, 3));
    let rest = store.changes(first.mark, 100).unwrap();
    assert_eq!(first.streams.len() + rest.streams.len(), 2);
    assert!(store.changes(3, 100).unwrap().streams.is_empty());
}

#[test]
fn a_stream_goes_on_behind_what_is_gone_everywhere() {
    let dir = tempfile::tempdir().unwrap();
    let store = DimlsStore::open(dir.path(), WIDE, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    let ann = ClientId::new("ann").unwrap();
    store.insert(&[item("ann", 1, 1), item("ann", 6, 1)]).unwrap();
    store.skip_to(&setup().id(), &ann, 5).unwrap();
    assert_eq!(store.stream(&setup().id(), &ann).unwrap(), Stream { first: 5, last: 4 });
    assert_eq!(store.insert(&[item("ann", 5, 1)]).unwrap(), [Stored::Kept { contiguous: 6 }]);
    assert_eq!(numbers(&store, "ann"), [5, 6]);
}

#[test]
fn what_waits_for_others_has_to_fit() {
    let dir = tempfile::tempdir().unwrap();
    let bounds = Bounds { stream_bytes: 4 * (100 + ITEM_OVERHEAD_BYTES), total_bytes: 1 << 30 };
    let store = DimlsStore::open(dir.path(), bounds, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    let insert = |seq| store.insert(&[item("ann", seq, 100)]).unwrap()[0];
    for seq in 2..=5 {
        assert_eq!(insert(seq), Stored::Kept { contiguous: 0 });
    }
    assert_eq!(
        insert(6),
        Stored::TooFar { contiguous: 0 },
        "it would not fit, and nothing can be dropped for it"
    );
    assert!(store.bytes().unwrap() <= bounds.stream_bytes);
    assert_eq!(insert(1), Stored::Kept { contiguous: 5 }, "what is due has room");
    assert!(store.bytes().unwrap() <= bounds.stream_bytes);
    assert_eq!(insert(6), Stored::Kept { contiguous: 6 });
}

#[test]
fn with_nothing_to_drop_the_bound_of_all_is_kept_by_refusing() {
    let dir = tempfile::tempdir().unwrap();
    let bounds = Bounds { stream_bytes: 1 << 30, total_bytes: 2 * (100 + ITEM_OVERHEAD_BYTES) };
    let store = DimlsStore::open(dir.path(), bounds, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    store.insert(&[item("ann", 1, 100), item("bob", 1, 100)]).unwrap();
    let error = store.insert(&[item("bob", 2, 1000)]).unwrap_err();
    assert!(matches!(error, StoreError::NoRoom(_)), "{error}");
    assert_eq!(numbers(&store, "bob"), [1], "nothing of it was stored");
    store.insert(&[item("bob", 2, 50)]).unwrap();
    assert_eq!(numbers(&store, "bob"), [2], "the newest one stays, the one before gives way");
}

#[test]
fn what_is_kept_is_counted_through_drops_skips_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let bounds = Bounds { stream_bytes: 5 * (100 + ITEM_OVERHEAD_BYTES), total_bytes: 1 << 30 };
    let store = DimlsStore::open(dir.path(), bounds, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    for seq in 1..=9 {
        store.insert(&[item("ann", seq, 100)]).unwrap();
    }
    store.insert(&[item("bob", 1, 100), item("bob", 4, 100), item("bob", 8, 100)]).unwrap();
    store.skip_to(&setup().id(), &ClientId::new("bob").unwrap(), 6).unwrap();
    let counted = || {
        let rows = ["ann", "bob"].map(|owner| {
            let owner = ClientId::new(owner).unwrap();
            let items = store.read(&setup().id(), &owner, 0, 1000, 1000).unwrap();
            items.iter().map(|item| item.bytes() as u64 + ITEM_OVERHEAD_BYTES).sum::<u64>()
        });
        rows[0] + rows[1]
    };
    assert_eq!(numbers(&store, "bob"), [8]);
    assert_eq!(store.bytes().unwrap(), counted());
    let before = store.bytes().unwrap();
    drop(store);
    assert_eq!(DimlsStore::open(dir.path(), bounds, [2; 16]).unwrap().bytes().unwrap(), before);
}

#[test]
fn what_a_client_submits_goes_with_the_news_and_what_a_gateway_brings_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let store = DimlsStore::open(dir.path(), WIDE, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    let submit = |seq| {
        let (dgroup, item) = item("ann", seq, 10);
        store.submit(dgroup, item).unwrap()
    };
    let before = *store.marks().borrow();
    assert_eq!(submit(1), Stored::Kept { contiguous: 1 });
    store.insert(&[item("bob", 1, 10)]).unwrap();
    // The same again is no news.
    assert_eq!(submit(1), Stored::Kept { contiguous: 1 });
    submit(2);
    let newest = *store.marks().borrow();
    let pushed: Vec<_> = store.recent(before, newest).into_iter().map(|(_, item)| item.seq).collect();
    assert_eq!(pushed, [1, 2]);
    assert!(store.recent(newest, u64::MAX).is_empty());
}

#[test]
fn a_reader_that_follows_is_told_of_the_streams_that_have_changed_since() {
    let dir = tempfile::tempdir().unwrap();
    let store = DimlsStore::open(dir.path(), WIDE, [1; 16]).unwrap();
    store.create(&setup(), &client("ann")).unwrap();
    store.insert(&[item("ann", 1, 10)]).unwrap();
    let mark = *store.marks().borrow();
    store.insert(&[item("bob", 1, 10)]).unwrap();
    let owners =
        |after| -> Vec<ClientId> { store.streams(&setup().id(), after).unwrap().into_keys().collect() };
    assert_eq!(owners(0), ["ann", "bob"].map(|name| ClientId::new(name).unwrap()));
    assert_eq!(owners(mark), [ClientId::new("bob").unwrap()]);
    assert!(owners(mark + 1).is_empty());
}

fn numbered(number: u64, members: &[&str]) -> Setup {
    Setup::new(u128::from(number).to_be_bytes(), members.iter().map(|name| client(name)), [1], 32).unwrap()
}

/// A store that does not wait for the disk.
fn unsynced(dir: &tempfile::TempDir, bounds: Bounds) -> Arc<DimlsStore> {
    let store = DimlsStore::open(dir.path(), bounds, [1; 16]).unwrap();
    store.db.lock().pragma_update(None, "synchronous", "OFF").unwrap();
    store
}

#[test]
fn a_creator_uses_up_its_own_quota_of_groups_and_not_that_of_whom_it_names_nor_their_list() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mal, bob) = (unsynced(&dir, WIDE), client("mal"), client("bob"));
    store.create(&setup(), &client("ann")).unwrap();
    let of_mal = |number| numbered(number, &["mal", "bob"]);
    for number in 0..CLIENT_DGROUPS_MAX {
        // Bob's client joins whatever names him.
        store.create(&of_mal(number), &mal).unwrap();
        store.create(&of_mal(number), &bob).unwrap();
    }
    let one_more = of_mal(CLIENT_DGROUPS_MAX);
    assert!(matches!(store.create(&one_more, &mal), Err(StoreError::TooManyDgroups)));
    let by_phone = store.create(&numbered(0, &["bob", "mal;device=phone"]), &client("mal;device=phone"));
    assert!(matches!(by_phone, Err(StoreError::TooManyDgroups)));
    store.create(&of_mal(0), &mal).expect("the same again");
    store.create(&numbered(0, &["bob", "cid"]), &bob).unwrap();
    assert!(store.setups_of(&bob).unwrap().contains(&setup().encode().into()));

    let from_afar =
        |number| store.merge(&Dgroup { creator: Some(mal.clone()), ..Dgroup::named(of_mal(number)) });
    let taken = (10_000..20_000).take_while(|number| from_afar(*number).is_ok()).count();
    assert_eq!(taken as u64, CLIENT_DGROUPS_MAX, "other gateways add as many again, and no more");
    store.create(&numbered(1, &["ann", "bob"]), &client("ann")).unwrap();
}

#[test]
fn deleted_groups_give_the_quota_back_and_few_are_remembered() {
    let dir = tempfile::tempdir().unwrap();
    let (store, ann) = (unsynced(&dir, WIDE), client("ann"));
    for number in 0..CLIENT_DGROUPS_MAX + 5 {
        let id = store.create(&numbered(number, &["ann", "bob"]), &ann).unwrap();
        assert!(store.leave(&id, &ann).unwrap());
    }
    let count =
        |table| store.db.lock().query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0));
    assert_eq!(
        ["dgroups", "states", "members"].map(|table| count(table).ok()),
        [1, 1, 2].map(|rows| Some(rows * CLIENT_DGROUPS_MAX))
    );
    assert!(store.setups_of(&client("bob")).unwrap().is_empty());
}

#[test]
fn the_longest_setups_fit_into_a_list_and_into_a_page_for_another_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let store = unsynced(&dir, WIDE);
    let names: Vec<String> = (0..254).map(|number| format!("{number:0128}")).collect();
    let members: Vec<&str> = names.iter().map(String::as_str).chain(["mal", "bob"]).collect();
    store.create(&setup(), &client("ann")).unwrap();
    for number in 0..140 {
        store.create(&numbered(number, &members), &client("mal")).unwrap();
    }
    let listed = store.setups_of(&client("bob")).unwrap();
    assert!(listed.iter().map(Bytes::len).sum::<usize>() <= LISTED_BYTES_MAX);
    assert!(listed.contains(&setup().encode().into()));
    assert_eq!(store.changes(0, 1000).unwrap().dgroups.len(), WATCH_PAGE_DGROUPS + 1);
}

#[test]
fn what_cannot_be_dropped_of_one_client_leaves_room_for_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let store =
        unsynced(&dir, Bounds { stream_bytes: 1 << 30, total_bytes: 40 * (1000 + ITEM_OVERHEAD_BYTES) });
    let put = |number, owner, seq| {
        let id = store.create(&numbered(number, &["ann", "mal"]), &client(owner)).unwrap();
        store.insert(&[(id, item(owner, seq, 1000).1)]).unwrap()[0]
    };
    let is_kept = |stored| matches!(stored, Stored::Kept { .. });
    assert_eq!((2..50).filter(|seq| is_kept(put(0, "mal", *seq))).count(), 5, "items that wait");
    assert_eq!(
        (1..50).filter(|number| is_kept(put(*number, "mal", 1))).count(),
        5,
        "the newest of each stream"
    );
    assert!(matches!(put(60, "mal", 1), Stored::OverQuota { .. }));
    assert!((1..=15).all(|seq| is_kept(put(0, "ann", seq))));
    // Spread over streams that are each smaller than Ann's, it is still Mal's that gives way.
    assert!((2..12).all(|seq| (1..=5).all(|number| is_kept(put(number, "mal", seq)))));
    let of_ann = store.stream(&numbered(0, &["ann", "mal"]).id(), &client("ann")).unwrap();
    assert_eq!(of_ann, Stream { first: 1, last: 15 });
}

#[test]
fn every_released_format_opens_whole() {
    for (sample, creator) in [
        (include_str!("../../tests/samples/mesh-1.sql"), None),
        (include_str!("../../tests/samples/mesh-2.sql"), Some(client("ann"))),
    ] {
        let dir = tempfile::tempdir().unwrap();
        Connection::open(dir.path().join("mesh.sqlite")).unwrap().execute_batch(sample).unwrap();
        let (store, id) = (DimlsStore::open(dir.path(), WIDE, [9; 16]).unwrap(), setup().id());
        assert_eq!((store.storage_id(), store.bytes().unwrap()), ([1; 16], 3 * (2 + ITEM_OVERHEAD_BYTES)));
        assert_eq!((numbers(&store, "ann"), numbers(&store, "bob")), (vec![1, 2], vec![3]));
        assert_eq!(store.read(&id, &client("ann"), 2, 2, 1).unwrap(), [item("ann", 2, 2).1]);
        assert_eq!(store.setups_of(&client("bob")).unwrap(), [setup().encode()]);
        let expected = Dgroup { setup: setup(), creator, standings: vec![Standing::Joined; 2] };
        assert_eq!(store.changes(0, 100).unwrap().dgroups, [expected]);
        assert_eq!(store.insert(&[item("ann", 3, 2)]).unwrap(), [Stored::Kept { contiguous: 3 }]);
        assert_eq!(["ann", "bob"].map(|name| store.leave(&id, &client(name)).unwrap()), [false, true]);
        assert_eq!(store.bytes().unwrap(), 0);
    }
}

fn recent_numbers(recent: &Recent, after: u64, to: u64) -> Vec<u64> {
    recent.between(after, to).iter().map(|(_, item)| item.seq).collect()
}

#[test]
fn only_the_latest_are_kept_and_every_mark_has_its_own() {
    let mut recent = Recent::default();
    for seq in 1..=RECENT_ITEMS as u64 + 5 {
        recent.push(seq * 10, &item("ann", seq, 1));
    }
    assert_eq!(recent_numbers(&recent, 0, u64::MAX).len(), RECENT_ITEMS);
    assert_eq!(recent_numbers(&recent, 100, 120), [11, 12]);
    // What is too large leaves nothing of itself, nor of those before it.
    recent.push(1 << 40, &item("ann", 1, RECENT_BYTES + 1));
    assert!(recent_numbers(&recent, 0, u64::MAX).is_empty() && recent.bytes == 0);
    recent.push(1 << 41, &item("ann", 2, RECENT_BYTES));
    assert_eq!(recent_numbers(&recent, 0, u64::MAX), [2]);
}

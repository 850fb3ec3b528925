//! What the file promises: whole transactions, states side by side, one process, and that deleted means gone.

use std::{cell::Cell, fs, path::Path, time::Duration};

use group_log::{ChainHash, EntryId, GroupId, GroupKind, Policy, StateId};
use service_kit::rng::Randomness;

use super::*;
use crate::{
    intents::{Action, State, Target},
    model::{
        MemberId, MessageId, RoleChange, Values,
        timeline::{Header, Kind},
    },
};

/// From `CONCORDAT_SEED`, or else from a fixed seed.
pub(crate) fn seeded_rng() -> Randomness {
    let seed = std::env::var("CONCORDAT_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("repeat with CONCORDAT_SEED={seed}");
    Randomness::from_seed(seed)
}

fn group() -> GroupId {
    GroupId::new("a group").unwrap()
}

fn state(n: u8) -> StateId {
    StateId([n; 32])
}

fn record(n: u8) -> GroupRecord {
    let at = Position { seq: n.into(), chain: ChainHash([n; 32]), epoch: n.into(), state: state(n) };
    GroupRecord::new(Status::Active, GroupKind::Mls, Policy::default(), at)
}

fn values(entries: &[(&str, &[u8])]) -> Values {
    let mut values = Values::default();
    entries.iter().for_each(|(key, value)| values.insert(key.as_bytes().to_vec(), value.to_vec()));
    values
}

fn save(store: &mut Store, record: &GroupRecord, values: &Values, outbox: &[OutboxItem]) {
    let old = groups::load(store.db(), &group()).unwrap();
    let update =
        GroupUpdate { old, record, values: Some(values.clone()), secrets: None, outbox, messages: &[] };
    store.transaction(|tx| groups::write(tx, &group(), update)).unwrap();
}

/// Whether the bytes are in the file or in anything beside it.
pub(crate) fn on_disk(folder: &Path, bytes: &[u8]) -> bool {
    fs::read_dir(folder).unwrap().any(|file| {
        fs::read(file.unwrap().path()).unwrap().windows(bytes.len()).any(|window| window == bytes)
    })
}

#[test]
fn a_state_moves_on_and_keeps_what_did_not_change() {
    let mut store = Store::in_memory().unwrap();
    save(&mut store, &record(1), &values(&[("a", b"1"), ("b", b"2")]), &[]);
    save(&mut store, &record(2), &values(&[("b", b"2"), ("c", b"3")]), &[]);
    let loaded = store.load_group(&group()).unwrap().unwrap();
    assert_eq!(loaded.values, values(&[("b", b"2"), ("c", b"3")]));
    assert_eq!(loaded.record, record(2));
    assert_eq!(store.states(&group()).unwrap(), [state(2)]);
    let mut left = record(3);
    left.status = Status::Left(LeftReason::Left);
    save(&mut store, &left, &Values::default(), &[]);
    assert_eq!(store.states(&group()).unwrap(), []);
}

#[test]
fn states_stand_side_by_side_and_change_on_their_own() {
    let mut store = Store::in_memory().unwrap();
    save(&mut store, &record(1), &values(&[("a", b"1")]), &[]);
    let copy = store.copy_state(&group(), &state(1), &state(9)).unwrap();
    save(&mut store, &record(2), &values(&[("a", b"2")]), &[]);
    assert_eq!(store.values(copy).unwrap(), values(&[("a", b"1")]));
    let mut states = store.states(&group()).unwrap();
    states.sort();
    assert_eq!(states, [state(2), state(9)]);
    assert_eq!(store.namespace(&group(), &state(9)).unwrap(), Some(copy));
}

#[test]
fn the_outbox_keeps_its_order_and_forgets_what_was_sent() {
    let mut store = Store::in_memory().unwrap();
    let item = |id, text: &str| OutboxItem::new(id, OutboxKind::Message, text.as_bytes().to_vec());
    let items = [item(1, "one"), item(2, "two")];
    save(&mut store, &record(1), &values(&[("a", b"1")]), &items);
    assert_eq!(store.outbox_len(&group()).unwrap(), 2);
    let mut loaded = store.load_group(&group()).unwrap().unwrap().outbox;
    assert_eq!(loaded, items);
    loaded.remove(0);
    loaded[0].set_message(b"ciphertext".to_vec(), 1, state(1));
    save(&mut store, &record(1), &values(&[("a", b"1")]), &loaded);
    assert_eq!(store.load_group(&group()).unwrap().unwrap().outbox, loaded);
}

#[test]
fn work_that_fails_changes_nothing() {
    let mut store = Store::in_memory().unwrap();
    save(&mut store, &record(1), &values(&[("a", b"1")]), &[]);
    let failed = store.transaction(|tx| {
        tx.execute("DELETE FROM key_values", [])?;
        tx.execute("DELETE FROM groups", [])?;
        Err::<(), _>(StoreError::damaged("test", "fails"))
    });
    assert!(failed.is_err());
    assert_eq!(store.load_group(&group()).unwrap().unwrap().values, values(&[("a", b"1")]));
}

#[test]
fn a_crash_in_the_middle_of_writing_leaves_what_was_before() {
    let folder = tempfile::tempdir().unwrap();
    let (path, copy) = (folder.path().join("state"), folder.path().join("copy"));
    let old = vec![7; 50_000];
    let mut store = Store::open(&path).unwrap();
    save(&mut store, &record(1), &values(&[("a", &old), ("b", &old)]), &[]);
    // Pages go to the disk before the commit, as in a transaction that outgrows memory.
    store.db().pragma_update(None, "cache_size", 1).unwrap();
    store
        .transaction::<(), StoreError>(|tx| {
            tx.execute("UPDATE key_values SET value = zeroblob(60000)", [])?;
            tx.execute("DELETE FROM groups", [])?;
            // What a process that dies here leaves behind.
            fs::copy(&path, &copy).unwrap();
            fs::copy(path.with_file_name("state-wal"), copy.with_file_name("copy-wal")).unwrap();
            Ok(())
        })
        .unwrap();
    assert!(fs::metadata(copy.with_file_name("copy-wal")).unwrap().len() > 50_000);
    let restarted = Store::open(&copy).unwrap();
    let loaded = restarted.load_group(&group()).unwrap().unwrap();
    assert_eq!(loaded.values, values(&[("a", &old), ("b", &old)]));
    assert_eq!(loaded.record, record(1));
    assert!(store.load_group(&group()).unwrap().is_none());
}

#[test]
fn what_was_deleted_is_not_in_any_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = Store::open(&folder.path().join("state")).unwrap();
    let (short, long) = (b"a secret of one page".to_vec(), b"a long secret ".repeat(5000));
    let before = values(&[("short", &short), ("long", &long), ("kept", b"kept as it is")]);
    let said = OutboxItem::new(1, OutboxKind::Message, b"said in confidence".to_vec());
    save(&mut store, &record(1), &before, std::slice::from_ref(&said));
    let hex_said = hex::encode(&said.body);
    for written in [short.as_slice(), b"a long secret", b"kept as it is", hex_said.as_bytes()] {
        assert!(on_disk(folder.path(), written));
    }
    save(&mut store, &record(2), &values(&[("kept", b"kept as it is")]), &[]);
    for deleted in [short.as_slice(), b"a long secret", hex_said.as_bytes()] {
        assert!(!on_disk(folder.path(), deleted));
    }
    assert!(on_disk(folder.path(), b"kept as it is"));
    store.delete_group(&group()).unwrap();
    assert!(!on_disk(folder.path(), b"kept as it is"));
}

#[test]
fn two_processes_do_not_use_one_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let first = Store::open(&path).unwrap();
    match Store::open_within(&path, Duration::from_millis(10)) {
        Err(StoreError::InUse { path: named }) => assert_eq!(named, path),
        other => panic!("{other:?}"),
    }
    drop(first);
    Store::open(&path).unwrap();
}

#[test]
fn a_client_that_waits_gets_the_state_and_then_holds_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let holders = std::sync::atomic::AtomicUsize::new(0);
    drop(Store::open(&path).unwrap());
    let take_turns = || {
        for _ in 0..10 {
            let _store = Store::open_within(&path, Duration::from_secs(60)).unwrap();
            assert_eq!(holders.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0);
            #[cfg(unix)]
            assert!(matches!(lock::LockFile::take(&path, Duration::ZERO), Err(StoreError::InUse { .. })));
            holders.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
        }
    };
    std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(take_turns))));
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "a closed state is one file");
}

#[test]
fn a_client_that_knows_only_the_lock_of_sqlite_excludes_and_is_excluded() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let store = Store::open(&path).unwrap();
    let older = Connection::open(&path).unwrap();
    let lock = || {
        configure(&older, Duration::ZERO).and_then(|()| Ok(older.execute_batch("BEGIN EXCLUSIVE; ROLLBACK")?))
    };
    assert!(matches!(lock(), Err(StoreError::InUse { .. })));
    drop(store);
    lock().unwrap();
    assert!(matches!(Store::open_within(&path, Duration::ZERO), Err(StoreError::InUse { .. })));
}

#[cfg(unix)]
#[test]
fn only_its_owner_can_read_the_file() {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new folder/state");
    drop(Store::open(&path).unwrap());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_file_of_version_4_opens_with_its_groups_messages_and_notices() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("samples/version-4.state")).unwrap();
    let mut store = Store::open(&path).unwrap();
    let [group] = &store.group_ids().unwrap()[..] else { panic!("the sample has one group") };
    let record = store.group_record(group).unwrap().unwrap();
    assert_eq!(record.status, Status::Active);
    assert_eq!(
        record.former_members.iter().map(|former| &former.key.member[..]).collect::<Vec<_>>(),
        [b"cy"]
    );
    assert_eq!(store.messages(group, 0, 10).unwrap()[0].body, b"kept by version 4");
    assert!(
        matches!(&store.notices(group).unwrap()[..], [Notice::KeyChanged { member, .. }] if member == b"bob")
    );
    assert_eq!(store.take_new_notices().unwrap(), []);
}

#[test]
fn a_file_of_version_7_keeps_a_deferred_removal() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("samples/version-7.state")).unwrap();
    let store = Store::open(&path).unwrap();
    let stored = stored_intents(&store, store.group_ids().unwrap().first());
    assert_eq!(stored, [(Action::Remove(Target::Person(MemberId(b"mal".into()))), State::Queued)]);
}

fn stored_intents(store: &Store, group: Option<&GroupId>) -> Vec<(Action, State)> {
    intents::read(store.db(), group)
        .unwrap()
        .into_iter()
        .map(|intent| (intent.action, intent.state))
        .collect()
}

#[test]
fn the_lists_of_version_8_become_intents() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("samples/version-8.state")).unwrap();
    let lists = r#"{"awaited":["61"],"deferred_invitations":["62"],"role_changes":[{"Assign":["63",1]}],"leaving":true,
        "fork":{"again":{"add":["64"],"remove":["64","65;device=x"],"update":true}}}"#
        .replace(";device=x", &hex::encode(";device=x"));
    let old = rusqlite::Connection::open(&path).unwrap();
    old.execute("UPDATE groups SET record = CAST(json_patch(CAST(record AS TEXT), ?1) AS BLOB)", [lists])
        .unwrap();
    old.execute(
        "INSERT INTO branch_entries (group_id, id, parent, epoch, is_commit, is_own, processed, dead, intent)
         SELECT group_id, zeroblob(32), zeroblob(32), 9, 1, 1, 1, 0, CAST(?1 AS BLOB) FROM groups",
        [r#"{"add":[],"remove":["66","663b6465766963653d2a"],"update":false,"proposals":true}"#],
    )
    .unwrap();
    drop(old);
    let store = Store::open(&path).unwrap();
    let id = |name: &str| MemberId(name.into());
    let invite = |name, replaces| Action::invite(Target::Person(id(name)), replaces);
    assert_eq!(
        stored_intents(&store, store.group_ids().unwrap().first()),
        [
            (Action::Remove(Target::Person(id("f"))), State::Provisional([0; 32])),
            (Action::Remove(Target::Device(id("e;device=x"))), State::Queued),
            (invite("d", true), State::Queued),
            (Action::Update, State::Queued),
            (Action::Roles(RoleChange::Assign(id("c"), 1)), State::Queued),
            (invite("b", false), State::Queued),
            (invite("a", false), State::Awaiting),
            (Action::Leave, State::Proposed),
        ]
    );
}

/// The sample's user has banned, renamed and blocked without a gateway.
#[test]
fn a_file_of_version_9_keeps_its_intents() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("samples/version-9.state")).unwrap();
    let store = Store::open(&path).unwrap();
    let mut of_group = stored_intents(&store, store.group_ids().unwrap().first());
    of_group.retain(|(_, state)| *state == State::Queued);
    let mal = MemberId(b"mal".into());
    let ban = Action::Roles(RoleChange::Assign(mal.clone(), crate::Role::Banned as u8));
    assert_eq!(of_group, [(ban, State::Queued), (Action::Rename("Harbour".into()), State::Queued)]);
    assert_eq!(
        stored_intents(&store, None),
        [(Action::Block { person: mal, is_blocked: true }, State::Queued)]
    );
}

/// The sample is of a member that was invited at a site that was cut off, and has invited Eve there.
#[test]
fn a_file_of_version_10_keeps_its_welcome_and_the_additions_on_its_branch() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("samples/version-10.state")).unwrap();
    let store = Store::open(&path).unwrap();
    let record = store.group_record(&store.group_ids().unwrap()[0]).unwrap().unwrap();
    assert!(record.only_way_in().is_some_and(|welcome| welcome.fork_seq == record.seq));
    let additions = record.fork.unwrap().additions;
    assert_eq!(
        Vec::from_iter(additions.iter().map(|of| (&of.by.member[..], &of.invitee.member[..]))),
        [(&b"dan"[..], &b"eve"[..])]
    );
}

/// Both samples are of a member of a DeMLS group that has sent six messages at a gateway without a quorum.
#[test]
fn files_of_versions_7_and_8_keep_undecided_messages_in_their_order_and_with_ids() {
    for sample in
        [&include_bytes!("samples/version-7-branch.state")[..], include_bytes!("samples/version-8.state")]
    {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        fs::write(&path, sample).unwrap();
        let store = Store::open(&path).unwrap();
        let (db, group) = (store.db(), store.group_ids().unwrap().remove(0));
        let page = store.page(&group, u64::MAX, 7, Kind::Ignored).unwrap();
        let texts: Vec<_> = page.iter().map(|message| str::from_utf8(&message.body).unwrap()).collect();
        assert_eq!(texts, ["ahoy", "at-sea-1", "at-sea-2", "at-sea-3", "at-sea-4", "at-sea-5", "at-sea-6"]);
        let undecided = branch_entries::undecided(db, &group, 0, 10).unwrap();
        assert_eq!(undecided.len(), 6);
        assert!(store.group_record(&group).unwrap().unwrap().fork.unwrap().arrivals >= undecided[5].arrival);
        for (message, entry) in page[1..].iter().zip(&undecided) {
            let id = MessageId::new(b"ann", &entry.id);
            assert_eq!(store.find_message(&group, &id).unwrap().as_ref(), Some(message));
            assert_eq!(history::find(db, &group, &id).unwrap(), Some((Rank::UNDECIDED, message.seq)));
            messages::mark_for_resend(db, &group, &id).unwrap();
            let again = messages::take_resend(db, &group).unwrap().unwrap();
            assert_eq!((again.first_entry(), &again.body), (Some(entry.id), &message.body));
        }
    }
}

thread_local!(pub(crate) static STEPS: Cell<u64> = const { Cell::new(0) });

/// Counts the steps of SQLite's virtual machine in [`STEPS`] from now on. Unlike time, they do not depend on load.
#[allow(unsafe_code)]
pub(crate) fn count_steps(db: &rusqlite::Connection) {
    extern "C" fn step(_: *mut std::ffi::c_void) -> std::ffi::c_int {
        STEPS.set(STEPS.get() + 1);
        0
    }
    // SAFETY: the handle is that of an open connection, and the callback uses no pointer.
    unsafe { rusqlite::ffi::sqlite3_progress_handler(db.handle(), 1, Some(step), std::ptr::null_mut()) }
}

#[test]
fn no_step_in_the_life_of_a_provisional_message_grows_with_their_number() {
    let steps_beside = |others: u64| {
        let mut store = Store::in_memory().unwrap();
        let entry = |n: u64| EntryId(MessageId::new(&n.to_be_bytes(), &EntryId([0; 32])).0);
        let say = |db: &rusqlite::Connection, seq: u64| {
            let (id, place) = (entry(seq), Place::Branch { entry: entry(seq) });
            let known = branch_entries::KnownEntry {
                id,
                parent: state(1),
                epoch: 1,
                is_commit: false,
                is_own: true,
                processed: true,
                verdict: None,
            };
            branch_entries::put(db, &group(), &known)?;
            branch_entries::keep_body(db, &group(), &id, b"", seq)?;
            let message = StoredMessage {
                seq,
                place,
                epoch: 1,
                sender: b"ann".into(),
                item: Some(seq),
                body: Vec::new(),
            };
            let new = NewMessage {
                message,
                id: MessageId(id.0),
                header: Header::plain(MessageId(id.0)),
                is_void: false,
                rank: Rank::UNDECIDED,
                flags: Default::default(),
                first_entry: Some(id),
                accepted_ms: None,
            };
            messages::write(db, &group(), &[new])
        };
        store.transaction(|db| (1..=others).try_for_each(|seq| say(db, seq))).unwrap();
        let (db, group, middle) = (store.db(), &group(), others / 2);
        count_steps(db);
        say(db, others + 1).unwrap();
        history::next(db, group, (Rank::UNDECIDED, others + 1)).unwrap();
        store.sent_message(group, others + 1).unwrap();
        store.page(group, middle, 10, Kind::Ignored).unwrap();
        branch_entries::commits(db, group).unwrap();
        branch_entries::undecided(db, group, middle, 10).unwrap();
        branch_entries::newest_undecided(db, group, 10).unwrap();
        let (id, place) = (MessageId(entry(middle).0), Place::Canonical { seq: 7 });
        assert!(history::settle(db, group, &id, place, Rank::at(7, 0), true).unwrap());
        messages::date(db, group, 7, 1).unwrap();
        messages::mark_for_resend(db, group, &id).unwrap();
        messages::take_resend(db, group).unwrap().unwrap();
        branch_entries::forget_decided(db, group, 7, &state(1)).unwrap();
        STEPS.take()
    };
    let few = steps_beside(100);
    assert!(few > 0);
    assert_eq!(steps_beside(2000), few);
}

#[test]
fn a_message_rewrites_one_part_of_the_secrets_however_large_the_group() {
    let secrets = |ratchet: &str| {
        let blank = "null,".repeat(5000);
        epoch_secrets::EpochSecrets::new(
            format!(r#"{{"secret_tree":{{"ratchets":[{blank}{ratchet},{blank}null]}}}}}}"#).into(),
        )
    };
    let store = Store::in_memory().unwrap();
    let [none, before, after] = [Default::default(), secrets("null"), secrets(r#"{"secret":[1,2,3]}"#)];
    epoch_secrets::write(store.db(), IDENTITY, &none, &before).unwrap();
    let rows = store.db().total_changes();
    epoch_secrets::write(store.db(), IDENTITY, &before, &after).unwrap();
    assert_eq!(store.db().total_changes() - rows, 1);
    assert_eq!(epoch_secrets::read(store.db(), IDENTITY).unwrap(), after);
    epoch_secrets::write(store.db(), IDENTITY, &after, &none).unwrap();
    assert_eq!(epoch_secrets::read(store.db(), IDENTITY).unwrap(), none);
}

#[test]
fn other_files_are_refused_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, b"certainly not a database, but long enough to be looked at as one".repeat(20)).unwrap();
    assert!(matches!(Store::open(&path), Err(StoreError::Damaged { .. })));
    let other = folder.path().join("other");
    rusqlite::Connection::open(&other).unwrap().execute_batch("CREATE TABLE theirs (x)").unwrap();
    assert!(matches!(Store::open(&other), Err(StoreError::Foreign { .. })));
    let newer = folder.path().join("newer");
    drop(Store::open(&newer).unwrap());
    rusqlite::Connection::open(&newer).unwrap().pragma_update(None, "user_version", 99).unwrap();
    assert!(matches!(Store::open(&newer), Err(StoreError::NewerSchema { known: schema::NEWEST, got: 99 })));
}

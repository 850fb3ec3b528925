//! Forgetting, importing, trimming and expiry run in bounded steps. A crash between any two loses nothing, and shows nothing that is forgotten.

use std::{fs, path::Path, pin::pin};

use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use prost::Message as _;

use super::{tests::offline, *};
use crate::{
    MessageId, Store,
    model::archive::{Archive, ArchivedGroup, ArchivedMessage},
    store::{
        StoreError,
        tests::{STEPS, count_steps, on_disk, seeded_rng},
    },
};

const KEY: [u8; 32] = [7; 32];
/// The ids of a logged group, of a DiMLS group, and of a group that must not be affected.
const IDS: [&[u8]; 3] = [&[1], &[2; 32], &[3]];

/// All its messages have the same position, so only their numbers keep them in order.
fn archived(id: &[u8], word: &str, count: usize) -> ArchivedGroup {
    let message = |number: usize| ArchivedMessage {
        id: MessageId([0; 32]).with_content(format!("{word} {number}").as_bytes()).0.into(),
        sender: b"bob".into(),
        body: format!("{word} {number}").into(),
        time_ms: 1000 + number as u64,
        is_unread: true,
        ..ArchivedMessage::default()
    };
    let kind = if id.len() == 32 { crate::GroupKind::Dimls } else { crate::GroupKind::Mls };
    let (name, messages) = (Some(word.into()), (0..count).map(message).collect());
    ArchivedGroup { id: id.into(), kind: kind.tag().into(), name, messages, ..ArchivedGroup::default() }
}

fn seal(version: u8, groups: Vec<ArchivedGroup>) -> Vec<u8> {
    let (head, nonce) = ([&b"concordat history"[..], &[version]].concat(), [0; 12]);
    let (plain, context) = (Archive { groups }.encode_to_vec(), [&head[..], b"ann"].concat());
    let sealed = RustCrypto::default().aead_encrypt(AeadType::Aes256Gcm, &KEY, &plain, &nonce, &context);
    [&head[..], &nonce, &sealed.unwrap()].concat()
}

fn import(app: &App, group: ArchivedGroup) -> Group {
    let id = group.id_and_kind().unwrap().0;
    app.import_history(&seal(2, vec![group]), &KEY).unwrap();
    while !app.search(&Search::new("nothing")).unwrap().is_complete {}
    app.handle(id)
}

fn open(folder: &Path) -> App {
    offline(Store::open(&folder.join("state")).unwrap(), "ann")
}

/// The files as a process that dies now leaves them.
fn crash(app: &App, folder: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    app.client().with_store(|_| {
        for name in ["state", "state-wal"] {
            fs::copy(folder.join(name), copy.path().join(name)).unwrap();
        }
    });
    copy
}

/// Polls a call, which does one step each time. Returns its result, unless it needs more than so many steps.
async fn steps<T>(count: u64, call: impl Future<Output = T>) -> Option<T> {
    let mut call = pin!(call);
    for _ in 0..count {
        if let std::task::Poll::Ready(result) = futures::poll!(&mut call) {
            return Some(result);
        }
        tokio::task::yield_now().await;
    }
    None
}

/// Waits until a running app has done the work that is left.
async fn resume(app: &App) {
    app.run();
    while number(app, "SELECT count(*) FROM progress") > 0 {
        tokio::task::yield_now().await;
    }
    app.stop().await;
}

fn number(app: &App, query: &str) -> i64 {
    app.client().with_store(|store| store.db().query_row(query, [], |row| row.get(0))).unwrap()
}

fn texts(group: &Group) -> Vec<String> {
    let (mut all, mut query) = (Vec::new(), TimelineQuery { limit: 500, ..TimelineQuery::default() });
    loop {
        let page = group.load(&query).unwrap();
        all.extend(page.items.iter().rev().map(|item| item.text.clone()));
        let Some(oldest) = page.items.first().filter(|_| page.has_older) else { break };
        query.anchor = Anchor::Before(oldest.id.clone());
    }
    all.reverse();
    all
}

fn numbered(word: &str, numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{word} {number}")).collect()
}

fn listen(app: &App) -> Arc<Mutex<Vec<TaskProgress>>> {
    let reports = Arc::new(Mutex::new(Vec::new()));
    let all = Arc::clone(&reports);
    app.client().set_progress_listener(Some(Arc::new(move |progress| lock(&all).push(progress))));
    reports
}

fn assert_reported(reports: &Mutex<Vec<TaskProgress>>, task: HistoryTask) {
    let all = std::mem::take(&mut *lock(reports));
    let all = Vec::from_iter(all.into_iter().filter(|progress| progress.task == task));
    let (last, earlier) = all.split_last().unwrap_or_else(|| panic!("no report of {task:?}"));
    assert!(last.done == last.total && !earlier.is_empty(), "{all:?}");
    assert!(all.is_sorted_by(|one, next| one.done < next.done), "{all:?}");
}

/// No way of reading finds anything of the group whose messages have the word "xylophone".
fn assert_hidden(app: &App, id: &AnyGroupId) {
    let group = app.handle(id.clone());
    assert_eq!(Vec::from_iter(app.conversations().unwrap().into_iter().filter_map(|of| of.name)), ["other"]);
    assert_eq!(app.groups().unwrap().len(), 1);
    assert_eq!(texts(&group), [""; 0]);
    assert_eq!(app.search(&Search::new("xylophone")).unwrap().hits, []);
    assert_eq!(group.search(&Search::new("xylophone")).unwrap().hits, []);
    let last = MessageId([0; 32]).with_content(b"xylophone 599");
    assert_eq!(group.item(&last.to_string()).unwrap(), None);
    assert!(app.take_notifications().unwrap().iter().all(|found| found.item.text.starts_with("other")));
    assert!(group.record(1).unwrap().is_none());
    if let AnyGroupId::Logged(id) = id {
        assert_eq!(app.client().messages(id, 0, 9).unwrap(), []);
        assert_eq!(app.client().page(id, None, 9).unwrap(), []);
        assert_eq!(app.client().find_message(id, &last).unwrap(), None);
        assert_eq!(app.client().message_id(id, 1).unwrap(), None);
    }
}

#[tokio::test]
async fn a_forgotten_group_is_hidden_at_once_and_erased_wherever_that_is_interrupted() {
    let rng = seeded_rng();
    for (id, comes_back) in [(IDS[0], false), (IDS[1], false), (IDS[0], true)] {
        let folder = tempfile::tempdir().unwrap();
        let app = open(folder.path());
        import(&app, archived(IDS[2], "other", 3));
        let group = import(&app, archived(id, "xylophone", 600));
        // As if its last message had arrived here. It is erased last.
        let receive = "UPDATE messages SET seq = 1, search_id = 0 WHERE body = CAST('xylophone 599' AS BLOB);
                       DELETE FROM search WHERE search MATCH '599'";
        app.client().write_timeline(|db| Ok::<_, StoreError>(db.execute_batch(receive)?)).unwrap();
        assert!(group.record(1).unwrap().is_some());

        assert_eq!(steps(1 + rng.below(4), group.forget()).await, None);
        assert_hidden(&app, &group.id);
        let crashed = crash(&app, folder.path());
        let app = open(crashed.path());
        assert!(number(&app, "SELECT count(*) FROM messages") > 3);
        assert_hidden(&app, &group.id);
        if comes_back {
            app.client().write_timeline(|db| store::conversations::begin_stay(db, &group.id)).unwrap();
            assert_eq!(texts(&import(&app, archived(id, "again", 2))), numbered("again", 0..2));
        }
        resume(&app).await;
        assert!(!on_disk(crashed.path(), b"lophone"));
        assert_eq!(texts(&app.group("03").unwrap()), numbered("other", 0..3));
    }
}

#[tokio::test]
async fn an_interrupted_import_adds_all_messages_or_none() {
    let archive = seal(2, vec![archived(IDS[0], "xylophone", 900), archived(IDS[1], "zither", 900)]);
    // The first steps store the archive, and as many apply it.
    let rng = seeded_rng();
    for (count, is_stored) in [(1 + rng.below(3), false), (6 + rng.below(3), true)] {
        let folder = tempfile::tempdir().unwrap();
        let app = open(folder.path());
        assert_eq!(steps(count, app.import_history_async(&archive, &KEY)).await, None);
        let crashed = crash(&app, folder.path());
        // A cancelled call ends like a crash.
        for (app, folder) in [(open(crashed.path()), crashed.path()), (app, folder.path())] {
            resume(&app).await;
            let all = Vec::from_iter(app.groups().unwrap().iter().map(texts));
            if is_stored {
                assert_eq!(all, [numbered("xylophone", 0..900), numbered("zither", 0..900)]);
            } else {
                assert!(all.is_empty() && !on_disk(folder, b"lophone"));
            }
            assert_eq!(number(&app, "SELECT count(*) FROM import_parts"), 0);
        }
    }
}

#[tokio::test]
async fn an_archive_whose_last_message_is_malformed_adds_nothing() {
    let (app, mut group) = (offline(Store::in_memory().unwrap(), "ann"), archived(IDS[0], "xylophone", 1500));
    group.messages[1499].position = -1;
    assert_eq!(
        app.import_history(&seal(2, vec![group]), &KEY).unwrap_err().reason,
        ErrorReason::ArchiveInvalid
    );
    resume(&app).await;
    assert_eq!(
        number(&app, "SELECT (SELECT count(*) FROM messages) + (SELECT count(*) FROM import_parts)"),
        0
    );
}

#[tokio::test]
async fn imports_at_the_same_time_lose_nothing_and_bring_back_no_group_that_is_forgotten_meanwhile() {
    let app = offline(Store::in_memory().unwrap(), "ann");
    let [one, two] = ["one", "two"].map(|word| seal(2, vec![archived(IDS[0], word, 1000)]));
    let added = tokio::join!(app.import_history_async(&one, &KEY), app.import_history_async(&two, &KEY));
    assert_eq!((added, texts(&app.group("01").unwrap()).len()), ((Ok(1000), Ok(1000)), 2000));

    let archive = seal(2, vec![archived(IDS[1], "xylophone", 1500)]);
    assert_eq!(steps(5, app.import_history_async(&archive, &KEY)).await, None);
    app.group(&hex::encode(IDS[1])).unwrap().forget().await.unwrap();
    resume(&app).await;
    assert_eq!((app.groups().unwrap().len(), number(&app, "SELECT count(*) FROM messages")), (1, 2000));
}

#[tokio::test]
async fn signing_out_hides_all_messages_at_once_and_cancels_an_import() {
    let folder = tempfile::tempdir().unwrap();
    let app = open(folder.path());
    let group = import(&app, archived(IDS[0], "xylophone", 300));
    let archive = seal(2, vec![archived(IDS[1], "xylophone", 1500)]);
    assert_eq!(steps(5, app.import_history_async(&archive, &KEY)).await, None);
    app.client().write_timeline(store::account::forget_all).unwrap();
    assert_eq!((app.groups().unwrap(), texts(&group)), (vec![], vec![]));
    resume(&app).await;
    assert!(app.groups().unwrap().is_empty() && !on_disk(folder.path(), b"lophone"));
}

fn expire_all(app: &App) {
    let update = "UPDATE messages SET expires_ms = 1 WHERE erased = 0";
    app.client().write_timeline(|db| Ok::<_, StoreError>(db.execute(update, [])?)).unwrap();
}

#[tokio::test]
async fn expired_messages_stay_hidden_and_are_erased_wherever_that_is_interrupted() {
    let folder = tempfile::tempdir().unwrap();
    let app = open(folder.path());
    let group = import(&app, ArchivedGroup { name: None, ..archived(IDS[0], "xylophone", 800) });
    expire_all(&app);
    for _ in 0..=seeded_rng().below(3) {
        assert!(app.client().timelines().begin_expiry().await.unwrap());
    }
    let crashed = crash(&app, folder.path());
    let app = open(crashed.path());
    assert!(texts(&app.handle(group.id)).is_empty() && on_disk(crashed.path(), b"lophone"));
    app.client().timelines().expire().await.unwrap();
    app.stop().await;
    assert!(!on_disk(crashed.path(), b"lophone"));
}

/// Does each kind of work on so many messages. Returns the cost of its most expensive step.
async fn costs_of_steps(version: u8, count: usize) -> Vec<u64> {
    let app = offline(Store::in_memory().unwrap(), "ann");
    app.client().with_store(|store| count_steps(store.db()));
    let (reports, mut costs) = (listen(&app), Vec::new());
    let mut measure = async |task, work: std::pin::Pin<&mut dyn Future<Output = ()>>| {
        let (mut work, mut most) = (work, 0);
        STEPS.take();
        while futures::poll!(&mut work).is_pending() {
            most = most.max(STEPS.take());
            tokio::task::yield_now().await;
        }
        assert_reported(&reports, task);
        costs.push(most);
    };
    let (archive, tasks) = (seal(version, vec![archived(IDS[0], "xylophone", count)]), app.client().tasks());
    let importing = async { assert_eq!(app.import_history_async(&archive, &KEY).await, Ok(count as u64)) };
    measure(HistoryTask::Import, pin!(importing)).await;
    let group = import(&app, archived(IDS[0], "xylophone", 0));
    assert_eq!(texts(&group), numbered("xylophone", 0..count));

    tasks.begin_trimming(std::slice::from_ref(&group.id), count as u64 / 2).unwrap();
    measure(HistoryTask::Trim, pin!(async { tasks.finish(HistoryTask::Trim).await.unwrap() })).await;
    assert_eq!(texts(&group), numbered("xylophone", count / 2..count));

    let other = import(&app, archived(IDS[2], "other", count / 2));
    measure(HistoryTask::Forget, pin!(async { other.forget().await.unwrap() })).await;

    let hidden = import(&app, archived(&[4], "hidden", count / 2));
    let hide = "UPDATE messages SET is_void = 1 WHERE group_id = x'04'";
    app.client().write_timeline(|db| Ok::<_, StoreError>(db.execute(hide, [])?)).unwrap();
    tasks.begin_trimming(std::slice::from_ref(&hidden.id), 9).unwrap();
    measure(HistoryTask::Trim, pin!(async { tasks.finish(HistoryTask::Trim).await.unwrap() })).await;
    assert_eq!(number(&app, "SELECT count(*) FROM messages WHERE group_id = x'04'"), 9);
    hidden.forget().await.unwrap();

    // The new group replaces the imported one. Without a gateway, its creation then stays pending.
    import(&app, archived(&[5], "replaced", count / 2));
    let id = crate::GroupId::new(vec![5]).unwrap();
    let creating = async {
        let new = crate::NewGroup { id: Some(id.clone()), ..Default::default() };
        let mut call = pin!(app.client().create_group(new));
        while app.client().record(&id).is_err() {
            assert!(futures::poll!(&mut call).is_pending());
            tokio::task::yield_now().await;
        }
    };
    measure(HistoryTask::Forget, pin!(creating)).await;

    expire_all(&app);
    // The first step asks for the time, and counts the expired messages in their index.
    app.client().timelines().begin_expiry().await.unwrap();
    measure(HistoryTask::Expiry, pin!(async { app.client().timelines().expire().await.unwrap() })).await;
    assert_eq!(
        number(&app, "SELECT (SELECT sum(length(body)) FROM messages) + (SELECT count(*) FROM search)"),
        0
    );
    costs
}

#[tokio::test]
async fn all_work_reports_its_progress_and_no_step_grows_with_the_history() {
    let (small, large) = (costs_of_steps(2, 1000).await, costs_of_steps(2, 4000).await);
    assert!(
        small.iter().zip(&large).all(|(small, large)| *small > 0 && *large <= 2 * small),
        "{small:?}, {large:?}"
    );
}

#[tokio::test]
async fn messages_are_forgotten_and_trimmed_on_request_in_steps_between_which_the_client_can_be_used() {
    let app = offline(Store::in_memory().unwrap(), "ann");
    let group = import(&app, archived(IDS[0], "xylophone", 1000));
    let (id, left) = (crate::GroupId::new(IDS[0].to_vec()).unwrap(), Arc::new(Mutex::new(vec![1000])));
    let reports = listen(&app);
    assert_eq!(app.client().keep_messages(&id, 600).unwrap(), 400);
    assert_reported(&reports, HistoryTask::Trim);
    assert_eq!(texts(&group), numbered("xylophone", 400..1000));

    let (client, counts) = (app.clone(), Arc::clone(&left));
    app.client().set_progress_listener(Some(Arc::new(move |_| {
        if lock(&counts).len() == 1 {
            let arrive =
                "UPDATE messages SET seq = 1, search_id = 0 WHERE body = CAST('xylophone 999' AS BLOB)";
            client.client().write_timeline(|db| Ok::<_, StoreError>(db.execute(arrive, [])?)).unwrap();
        }
        lock(&counts).push(number(&client, "SELECT count(*) FROM messages"));
    })));
    app.client().forget_messages(&id, u64::MAX).unwrap();
    app.client().set_progress_listener(None);
    assert!(lock(&left)[1..].windows(2).all(|pair| pair[0] - pair[1] <= 128) && lock(&left).len() > 4);
    assert_eq!(texts(&group), ["xylophone 999"], "it has arrived during the call");
}

#[tokio::test]
async fn a_year_in_every_version_of_the_archive_is_imported_trimmed_forgotten_and_expired() {
    for version in [1, 2] {
        costs_of_steps(version, 50_000).await;
    }
}

#[tokio::test]
async fn a_state_of_version_17_continues_to_forget_and_to_import() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("state"), include_bytes!("../store/samples/version-17.state")).unwrap();
    let app = open(folder.path());
    assert!(texts(&app.group("01").unwrap()).is_empty() && on_disk(folder.path(), b"lophone"));
    resume(&app).await;
    assert_eq!(texts(&app.group("03").unwrap()), numbered("other", 0..3));
    assert!(!on_disk(folder.path(), b"lophone"));
}

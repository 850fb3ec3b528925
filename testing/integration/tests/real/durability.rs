//! What a send syncs, and what is left of it after a power loss.
//!
//! The linker takes the `fsync` and `fdatasync` below for those of the C library, in the whole test program. They sync nothing.

use std::{
    collections::BTreeMap,
    ffi::c_int,
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
};

use mls_client::{
    DEFAULT_CIPHERSUITE, EventKind, Identity, NewGroup, Options, Store, WaitingState,
    app::{self, App, Connect},
};

use crate::{
    id,
    service::{KINDS, Service, join},
    until,
};

const KEY: [u8; 32] = [7; 32];

/// The syncs in one watched folder.
#[derive(Default, Clone)]
struct Disk {
    syncs: usize,
    /// Those of the background checkpoint, which are not in `syncs`.
    checkpoint_syncs: usize,
    /// Each file as it was last synced.
    durable: BTreeMap<PathBuf, Vec<u8>>,
}

static DISKS: Mutex<BTreeMap<PathBuf, Disk>> = Mutex::new(BTreeMap::new());

#[allow(unsafe_code, reason = "it replaces a function of the C library that has the same signature")]
#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    let Ok(path) = fs::read_link(format!("/proc/self/fd/{file}")) else { return 0 };
    if let Some(disk) =
        DISKS.lock().unwrap().iter_mut().find_map(|(of, disk)| path.starts_with(of).then_some(disk))
    {
        match thread::current().name() {
            Some("checkpoint") => disk.checkpoint_syncs += 1,
            _ => disk.syncs += 1,
        }
        if path.is_dir() {
            disk.durable.retain(|file, _| file.exists());
        }
        disk.durable.extend(fs::read(&path).map(|bytes| (path, bytes)));
    }
    0
}

#[allow(unsafe_code, reason = "it replaces a function of the C library that has the same signature")]
#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    fsync(file)
}

fn watched_folder(service: &Service, name: &str) -> PathBuf {
    let folder = service.folder.canonicalize().unwrap().join(name);
    fs::create_dir(&folder).unwrap();
    DISKS.lock().unwrap().insert(folder.clone(), Disk::default());
    folder
}

fn disk(folder: &Path) -> Disk {
    DISKS.lock().unwrap()[folder].clone()
}

fn is_checkpointed(folder: &Path) -> bool {
    let is_log = |path: &Path| path.ends_with("state-wal") || path.ends_with("state-redo");
    let Disk { durable, .. } = disk(folder);
    let mut logs = durable.iter().filter(|(path, _)| is_log(path));
    logs.all(|(path, synced)| synced.is_empty() && fs::metadata(path).unwrap().len() == 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_of_a_running_app_takes_one_sync() {
    let service = Service::start().await;
    for is_encrypted in [false, true] {
        let name = format!("ann-{is_encrypted}");
        let folder = watched_folder(&service, &name);
        let mut options = Connect::new(&name, folder.join("state"));
        (options.gateway, options.state_key) = (service.url(), is_encrypted.then(|| KEY.to_vec().into()));
        let (ann, _events) = App::connect(options).await.unwrap();
        let mut options =
            Connect::new(format!("bob-{is_encrypted}"), service.folder.join(format!("bob-{is_encrypted}")));
        options.gateway = service.url();
        let (bob, _events) = App::connect(options).await.unwrap();
        for kind in [app::GroupKind::Mls, app::GroupKind::Demls, app::GroupKind::Dimls] {
            let new = app::NewGroup { kind, members: vec![bob.id()], ..Default::default() };
            let group = ann.create(new).await.unwrap();
            group.flush().await.unwrap();
            bob.join_dimls().await.unwrap();
            group.send("first").await.unwrap();
            for is_log_empty in [true, false] {
                let mut counts = Vec::new();
                while counts.len() < 5 {
                    match is_log_empty {
                        true => until("a checkpoint", || is_checkpointed(&folder)).await,
                        false => drop(group.send("fills the log").await.unwrap()),
                    }
                    let before = disk(&folder);
                    group.send("counted").await.unwrap();
                    // Storing the answer and reading the own message add none.
                    group.flush().await.unwrap();
                    group.sync().await.unwrap();
                    let after = disk(&folder);
                    if after.checkpoint_syncs == before.checkpoint_syncs {
                        counts.push(after.syncs - before.syncs);
                    }
                }
                // Background work, such as the start of the group, may add a sync to a few of them.
                counts.sort_unstable();
                assert_eq!(counts[..3], [1; 3], "{name}, {kind:?}, empty log: {is_log_empty}: {counts:?}");
            }
        }
        ann.stop().await;
        bob.stop().await;
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_power_loss_after_a_send_reuses_no_key_and_neither_loses_nor_repeats_the_message() {
    let service = Service::start().await;
    for (kind, is_encrypted) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let name = format!("ann-{kind:?}-{is_encrypted}");
        let folder = watched_folder(&service, &name);
        let open = || {
            let path = folder.join("state");
            let mut store =
                if is_encrypted { Store::open_encrypted(&path, &KEY) } else { Store::open(&path) }.unwrap();
            if Identity::load(&store).unwrap().is_none() {
                Identity::create(&mut store, id(&name), DEFAULT_CIPHERSUITE).unwrap();
            }
            service.open(store, &name, Options::default())
        };
        let (mut ann, bob) = (open(), service.client(&format!("bob-of-{name}")).await);
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        ann.invite(&group, std::slice::from_ref(bob.id())).await.unwrap();
        join(&bob, &group).await;
        let (epoch, mut events) = (ann.group(&group).unwrap().epoch, bob.events());

        let (mut sent, mut lost_answers) = (Vec::new(), 0);
        // A checkpoint can happen to save the answer.
        while lost_answers < 3 {
            assert!(sent.len() < 100, "the answer is always synced");
            sent.push(format!("message {}", sent.len()).into_bytes());
            ann.send(&group, sent[sent.len() - 1].clone()).await.unwrap();
            let durable = disk(&folder).durable;
            drop(ann);
            durable.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
            DISKS.lock().unwrap().insert(folder.clone(), Disk { durable, ..Disk::default() });
            ann = open();
            if let Some(waiting) = ann.waiting(&group).unwrap().last() {
                assert_eq!(waiting.state, WaitingState::Submitted, "the use of the key is durable");
                lost_answers += 1;
            }
        }
        ann.flush(&group).await.unwrap();
        for client in [&ann, &bob] {
            assert_eq!(client.sync(&group).await.unwrap().epoch, epoch, "no resync was needed");
            let messages = client.messages(&group, 0, 200).unwrap();
            assert_eq!(Vec::from_iter(messages.iter().map(|message| message.body.clone())), sent);
        }
        while let Ok(event) = events.try_recv() {
            assert!(!matches!(event.kind, EventKind::MessageUnreadable { .. }), "{event:?}");
        }
    }
    service.stop().await;
}

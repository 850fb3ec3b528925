//! All groups of a device on one stream.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::mpsc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        ChangeListenRequest, ListGroupsRequest, ListenGroup, ListenRequest, ListenResponse,
        gateway_client::GatewayClient, listen_response::Event,
    },
    log::v1::{CanonicalCursor, Cursor, Entry, InboxCursor, cursor::Chain},
};
use group_log::{ClientId, Content, Create, GroupId, GroupKind, MemoryLog, Policy, Submission};
use service_kit::status::StatusFacts;
use tokio::{io::copy_bidirectional, runtime::Builder};
use tonic::{Code, Status, Streaming};

use crate::{
    support::{
        Client, RealCluster, TIMEOUT, accepted, assert_refused, channel_to, client, create_request,
        credentials::by, fake::FakeCluster, gateway, member::Member, pair, soon, submit, until,
    },
    welcomes::invite,
};

fn id(number: u64) -> Bytes {
    Bytes::copy_from_slice(&[number.to_be_bytes(), [7; 8]].concat())
}

/// A log of Alice's group with so many messages after its create.
fn log(group: &Bytes, messages: usize, size: usize) -> MemoryLog {
    let mut log = MemoryLog::new();
    let mut add = |content| {
        let (group_id, author) = (GroupId::new(group.clone()).unwrap(), ClientId::new("alice").unwrap());
        log.apply(&Submission { group_id, author, epoch: 0, parent_state_id: None, content });
    };
    let group_info = Member::new("alice").create(group);
    add(Content::Create(Create { kind: GroupKind::Mls, policy: Policy::default(), group_info }));
    for n in 0..messages {
        let mut message = vec![0; size.max(8)];
        message[..8].copy_from_slice(&n.to_be_bytes());
        add(Content::Application { message: message.into() });
    }
    log
}

/// A cluster with groups from 1, each with so many messages.
async fn cluster_with(messages: &[usize], size: usize) -> FakeCluster {
    let cluster = FakeCluster::start(1).await;
    cluster.set(|state| {
        for (number, messages) in (1..).zip(messages) {
            state.logs.insert(id(number), log(&id(number), *messages, size));
        }
    });
    cluster
}

fn say(cluster: &FakeCluster, number: u64, words: &'static [u8]) {
    cluster.set(|state| {
        state.logs.get_mut(&id(number)).unwrap().apply(&Submission {
            group_id: GroupId::new(id(number)).unwrap(),
            author: ClientId::new("alice").unwrap(),
            epoch: 0,
            parent_state_id: None,
            content: Content::Application { message: Bytes::from_static(words) },
        });
    });
}

fn after(seq: u64, chain_hash: Bytes) -> Option<Cursor> {
    Some(Cursor { chain: Some(Chain::Canonical(CanonicalCursor { seq, chain_hash })) })
}

fn from_start(number: u64) -> ListenGroup {
    ListenGroup { number, group_id: id(number), ..ListenGroup::default() }
}

struct Device(Streaming<ListenResponse>);

impl Device {
    async fn open(calls: &mut Client, groups: Vec<ListenGroup>) -> Self {
        let request = ListenRequest { listen_id: LISTEN_ID, groups, ..ListenRequest::default() };
        Self(soon("a stream", calls.listen(request)).await.unwrap().into_inner())
    }

    /// The next event that is no change of mode: on a busy machine there may be one at any time.
    async fn next(&mut self) -> (u64, Event) {
        loop {
            let response = soon("an event", self.0.message()).await.unwrap().expect("the stream goes on");
            match response.event.unwrap() {
                Event::ModeChange(_) => {}
                event => return (response.number, event),
            }
        }
    }

    /// Everything up to the mark that says that there is no more: entries by group, and the order in which groups have caught up.
    async fn all(&mut self) -> (BTreeMap<u64, Vec<Entry>>, Vec<u64>) {
        let (mut entries, mut caught_up) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        loop {
            match self.next().await {
                (number, Event::Entry(entry)) => entries.entry(number).or_default().push(entry),
                (number, Event::CaughtUp(_)) => caught_up.push(number),
                (_, Event::AllCaughtUp(_)) => return (entries, caught_up),
                other => panic!("{other:?}"),
            }
        }
    }
}

const LISTEN_ID: Bytes = Bytes::from_static(&[1; 16]);

/// Why a group has ended.
fn reason(event: Event) -> String {
    let Event::Ended(status) = event else { panic!("{event:?}") };
    StatusFacts::of(&Status::with_details(Code::Unknown, "", status)).reason.unwrap()
}

#[tokio::test]
async fn every_group_comes_in_order_and_without_a_gap_from_its_own_cursor_and_then_live() {
    let cluster = cluster_with(&[300, 0, 5, 70], 8).await;
    let gateway = gateway(&cluster.addresses()).await;
    let mut calls = client(&gateway, b"alice");
    let (all, mut caught_up) = Device::open(&mut calls, (1..=4).map(from_start).collect()).await.all().await;
    caught_up.sort_unstable();
    assert_eq!(caught_up, [1, 2, 3, 4]);
    for (number, length) in [(1, 301), (2, 1), (3, 6), (4, 71)] {
        assert!(all[&number].iter().map(|entry| entry.seq).eq(1..=length), "group {number}");
    }
    // Again from somewhere in each.
    let places = [(1, 200), (2, 1), (3, 2), (4, 70)];
    let groups = places.map(|(number, seq)| {
        let last = &all[&number][seq - 1];
        ListenGroup { cursor: after(last.seq, last.chain_hash.clone()), ..from_start(number) }
    });
    let mut device = Device::open(&mut calls, groups.into()).await;
    let (rest, _) = device.all().await;
    for (number, seq) in places {
        assert_eq!(rest.get(&number).map_or(&[][..], Vec::as_slice), &all[&number][seq..], "group {number}");
    }
    for number in [3, 1, 2] {
        say(&cluster, number, b"news");
        let (of, event) = device.next().await;
        assert!(
            matches!(event, Event::Entry(entry) if of == number && entry.seq == all[&number].len() as u64 + 1)
        );
    }
}

#[tokio::test]
async fn groups_come_and_go_on_the_way_and_one_that_fails_ends_alone() {
    let cluster = cluster_with(&[1, 1, 1], 8).await;
    let gateway = gateway(&cluster.addresses()).await;
    let mut calls = client(&gateway, b"alice");
    let mut device = Device::open(&mut calls, vec![from_start(1), from_start(2)]).await;
    assert_eq!(device.all().await.0.len(), 2);

    let change = ChangeListenRequest { listen_id: LISTEN_ID, drop: vec![1], add: vec![from_start(3)] };
    calls.change_listen(change.clone()).await.unwrap();
    assert_eq!(device.all().await.0.into_keys().collect::<Vec<_>>(), [3]);
    for number in [1, 3, 2] {
        say(&cluster, number, b"news");
    }
    let mut told = [device.next().await.0, device.next().await.0];
    told.sort_unstable();
    assert_eq!(told, [2, 3], "the first was dropped");

    let strange = ListenGroup { cursor: after(2, Bytes::from_static(&[9; 32])), ..from_start(1) };
    let add = vec![from_start(77), ListenGroup { number: 78, ..strange }];
    calls.change_listen(ChangeListenRequest { drop: Vec::new(), add, ..change.clone() }).await.unwrap();
    let mut failed = BTreeMap::from([device.next().await, device.next().await]);
    assert_eq!(reason(failed.remove(&77).unwrap()), "GROUP_NOT_FOUND");
    assert_eq!(reason(failed.remove(&78).unwrap()), "CURSOR_MISMATCH");
    assert!(matches!(device.next().await, (0, Event::AllCaughtUp(_))));
    say(&cluster, 2, b"more");
    assert!(matches!(device.next().await, (2, Event::Entry(_))));

    // Only the client itself changes what it listens to, and only as long as it does.
    let mut bobs = client(&gateway, b"bob");
    assert_refused(&bobs.change_listen(change.clone()).await.unwrap_err(), Code::NotFound, "NOT_LISTENING");
    drop(device);
    soon("the end", async {
        while calls.change_listen(change.clone()).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn quiet_groups_do_not_wait_for_a_busy_one_nor_anybody_for_a_slow_reader() {
    const BUSY: usize = 10_000;
    let cluster = cluster_with(&[&[BUSY][..], &[1; 20]].concat(), 100).await;
    let gateway = gateway(&cluster.addresses()).await;
    let mut slow = Device::open(&mut client(&gateway, b"alice"), (1..=21).map(from_start).collect()).await;
    let mut calls = client(&gateway, b"alice");
    let mut device = Device::open(&mut calls, (1..=21).map(from_start).collect()).await;
    let (mut quiet, mut busy) = (0, 0);
    while quiet < 20 {
        match device.next().await {
            (1, Event::Entry(_)) => busy += 1,
            (_, Event::CaughtUp(_)) => quiet += 1,
            _ => {}
        }
    }
    assert!(busy < BUSY / 4, "{busy} entries of the busy group came first");
    assert_eq!(device.all().await.0[&1].len() + busy, BUSY + 1);
    // Whoever has not read meanwhile has missed nothing.
    assert_eq!(slow.all().await.0[&1].len(), BUSY + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_with_500_quiet_groups_is_up_to_date_for_less_than_50_kb() {
    const GROUPS: u64 = 500;
    let cluster = cluster_with(&[1; GROUPS as usize], 8).await;
    let gateway = gateway(&cluster.addresses()).await;
    let (all, _) = Device::open(&mut client(&gateway, b"alice"), (1..=GROUPS).map(from_start).collect())
        .await
        .all()
        .await;
    let groups = all.into_iter().map(|(number, entries)| {
        let last = entries.last().unwrap();
        ListenGroup { cursor: after(last.seq, last.chain_hash.clone()), ..from_start(number) }
    });
    // Everything that goes over the wire is counted, TLS and HTTP/2 included.
    let between = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (here, there) = (between.local_addr().unwrap(), gateway.address());
    let wire = tokio::spawn(async move {
        let (mut client, _) = between.accept().await.unwrap();
        let mut server = tokio::net::TcpStream::connect(there).await.unwrap();
        copy_bidirectional(&mut client, &mut server).await.unwrap()
    });
    let mut calls = GatewayClient::new(channel_to(here));
    let welcomes = Some(InboxCursor::default());
    let request = ListenRequest {
        groups: groups.collect(),
        welcomes,
        until_caught_up: true,
        ..ListenRequest::default()
    };
    let mut device = Device(calls.listen(by("alice", request)).await.unwrap().into_inner());
    let (entries, caught_up) = device.all().await;
    assert_eq!((entries.len(), caught_up.len()), (0, GROUPS as usize));
    assert!(soon("the end", device.0.message()).await.unwrap().is_none(), "it was asked to end here");
    drop((device, calls));
    let (up, down) = soon("the end", wire).await.unwrap();
    assert!(up + down < 50_000, "{up} bytes up, {down} bytes down");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_is_welcomed_and_removed_on_the_stream_that_it_has() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mut alices, mut bobs) = (client(&gateway, b"alice"), client(&gateway, b"bob"));
    let request = ListenRequest {
        listen_id: LISTEN_ID,
        welcomes: Some(InboxCursor::default()),
        ..ListenRequest::default()
    };
    let mut device = Device(bobs.listen(request).await.unwrap().into_inner());
    assert!(matches!(device.next().await, (0, Event::AllCaughtUp(_))));

    let (mut alice, mut bob) = (Member::new("alice"), Member::new("bob"));
    alices.create_group(create_request(alice.create(b"group"))).await.unwrap();
    let package = bob.key_package(false);
    accepted(submit(&mut alices, alice.commit(&[("bob", package)], &[])).await);
    alice.merge();
    let (_, Event::Welcome(welcome)) = device.next().await else { panic!("no Welcome") };
    bob.join(&welcome.welcome);
    let cursor = after(welcome.seq, welcome.chain_hash);
    let group = ListenGroup { number: 1, group_id: welcome.group_id, cursor, ..ListenGroup::default() };
    let change = ChangeListenRequest { listen_id: LISTEN_ID, drop: Vec::new(), add: vec![group] };
    bobs.change_listen(change).await.unwrap();
    let (entries, caught_up) = device.all().await;
    assert_eq!((entries.len(), caught_up), (0, vec![1]));

    accepted(submit(&mut alices, alice.commit(&[], &[1])).await);
    alice.merge();
    accepted(submit(&mut alices, alice.say("without bob")).await);
    let removal = device.next().await;
    assert!(matches!(&removal, (1, Event::Entry(entry)) if entry.seq == 3), "got {removal:?}");
    assert_eq!(reason(device.next().await.1), "PERMISSION_DENIED");
    let unknown = ListenGroup { number: 2, group_id: id(2), ..ListenGroup::default() };
    let change = ChangeListenRequest { listen_id: LISTEN_ID, drop: Vec::new(), add: vec![unknown] };
    bobs.change_listen(change).await.unwrap();
    assert_eq!(device.next().await.0, 2, "nothing else is shown of the first");
}

/// The client's groups, and in how many pages they came.
async fn listed(calls: &mut Client, max_groups: u32) -> (BTreeSet<Bytes>, usize) {
    let (mut groups, mut pages, mut page_token) = (BTreeSet::new(), 0, Bytes::new());
    loop {
        let page = calls
            .list_groups(ListGroupsRequest { page_token, max_groups, allow_partial: false })
            .await
            .unwrap()
            .into_inner();
        groups.extend(page.groups.into_iter().map(|group| group.group_id));
        if page.next_page_token.is_empty() {
            return (groups, pages);
        }
        (page_token, pages) = (page.next_page_token, pages + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_has_lost_its_list_finds_the_groups_that_it_is_in() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mut alices, mut bobs) = (client(&gateway, b"alice"), client(&gateway, b"bob"));
    let (mut hosts, bob, mut batch) = (client(&gateway, b"host"), Member::new("bob"), 0_u8);
    // Nodes that have just met do not know yet what the others know.
    until("the newer rules", async || {
        batch += 1;
        let names: BTreeSet<_> = (0..6).map(|n| Bytes::copy_from_slice(&[batch, n])).collect();
        for name in &names {
            invite(&mut hosts, name, &bob).await;
        }
        listed(&mut bobs, 0).await.0.is_superset(&names)
    })
    .await;
    let (all, pages) = listed(&mut bobs, 2).await;
    assert_eq!(pages, all.len().div_ceil(2));

    let mut alice = Member::new("alice");
    alices.create_group(create_request(alice.create(b"left"))).await.unwrap();
    let package = bob.key_package(false);
    accepted(submit(&mut alices, alice.commit(&[("bob", package)], &[])).await);
    alice.merge();
    assert!(listed(&mut bobs, 0).await.0.contains(&b"left"[..]));
    accepted(submit(&mut alices, alice.commit(&[], &[1])).await);
    assert_eq!(listed(&mut bobs, 0).await.0, all, "it was removed from the last one");
}

#[tokio::test]
async fn a_node_that_lags_does_not_answer_for_a_clients_groups_unless_there_is_no_quorum() {
    let cluster = FakeCluster::start(1).await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mut alices, mut bobs) = (client(&gateway, b"alice"), client(&gateway, b"bob"));
    let names = |name: &'static str| BTreeSet::from([Bytes::from(name)]);
    let (mut alice, _) = pair(&mut alices, b"left").await;
    cluster.set(|state| state.stale = Some(state.logs.clone()));
    accepted(submit(&mut alices, alice.commit(&[], &[1])).await);
    pair(&mut alices, b"joined").await;
    assert_eq!(listed(&mut bobs, 0).await.0, names("joined"));

    // The first call is made before the gateway believes it, the second after that.
    cluster.set(|state| state.no_quorum = true);
    assert_eq!(listed(&mut bobs, 0).await.0, names("left"));
    assert_eq!(listed(&mut bobs, 0).await.0, names("left"));
}

/// A runtime that ends drops its tasks while others still run. Which come first is left to chance: hence many streams, and several rounds.
#[test]
fn open_streams_do_not_keep_a_runtime_from_ending() {
    for _ in 0..10 {
        let runtime = Builder::new_multi_thread().worker_threads(4).enable_all().build().unwrap();
        let open = runtime.block_on(async {
            let cluster = cluster_with(&[1], 8).await;
            let gateway = gateway(&cluster.addresses()).await;
            let mut devices = Vec::new();
            for _ in 0..50 {
                let (groups, welcomes) = (vec![from_start(1)], Some(InboxCursor::default()));
                let request = ListenRequest { groups, welcomes, ..ListenRequest::default() };
                let mut device =
                    Device(client(&gateway, b"alice").listen(request).await.unwrap().into_inner());
                device.all().await;
                devices.push(device);
            }
            (gateway, devices, cluster)
        });
        let (ended, end) = mpsc::channel();
        thread::spawn(move || {
            drop((open, runtime));
            ended.send(())
        });
        end.recv_timeout(TIMEOUT).expect("a task goes on without ever waiting");
    }
}

#[tokio::test]
async fn impossible_requests_are_refused() {
    let cluster = cluster_with(&[1], 8).await;
    let gateway = gateway(&cluster.addresses()).await;
    let mut calls = client(&gateway, b"alice");
    let zero = ListenGroup { number: 0, ..from_start(1) };
    for (listen_id, groups) in [
        (Bytes::from_static(b"short"), Vec::new()),
        (Bytes::new(), vec![from_start(1), from_start(1)]),
        (Bytes::new(), vec![zero]),
        (Bytes::new(), vec![ListenGroup::default(); 10_001]),
    ] {
        let request = ListenRequest { listen_id, groups, ..ListenRequest::default() };
        assert_refused(&calls.listen(request).await.unwrap_err(), Code::InvalidArgument, "MALFORMED");
    }
}

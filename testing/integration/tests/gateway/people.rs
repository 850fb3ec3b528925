//! People at real gateways in front of a real cluster: their devices, whom they block, and what is left of them when they are erased.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    convert::REVOKED,
    gateway::v1::{self as pb, watch_inbox_response::Event},
    log::v1::GroupKind,
    ordering::v1::{self as ordering, admin_client::AdminClient},
};
use group_log::account::MAX_DEVICES;
use mls_gateway::{server::DemlsParts, store::Store};
use ordering_service::{
    dev::{DevCluster, scratch},
    server::Seams,
};
use service_kit::rng::Randomness;
use tonic::{Code, Status, Streaming};

use crate::support::{
    RealCluster, accepted, assert_refused, create_request,
    credentials::bearer,
    device::{Device, GROUP},
    gateway, gateway_with,
    member::Member,
    outcome, soon, until,
};

async fn end_of<T>(mut events: Streaming<T>) -> Status {
    loop {
        match soon("the end of a stream", events.message()).await {
            Ok(event) => assert!(event.is_some(), "the stream ended without a reason"),
            Err(status) => return status,
        }
    }
}

/// The next event that is no Welcome.
async fn signal(inbox: &mut Streaming<pb::WatchInboxResponse>) -> Event {
    loop {
        match soon("a signal", inbox.message()).await.unwrap().unwrap().event {
            None | Some(Event::Welcome(_)) => {}
            Some(event) => return event,
        }
    }
}

/// Whether it is this very device that was revoked.
#[track_caller]
fn is_revoked(status: &Status) -> bool {
    assert_refused(status, Code::Unauthenticated, "UNAUTHENTICATED").metadata.contains_key(REVOKED)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_device_is_shut_out_at_every_gateway_and_its_groups_are_told() {
    let cluster = RealCluster::start().await;
    let (east, west) = (gateway(&cluster.addresses()).await, gateway(&cluster.addresses()).await);
    let [laptop, phone, bob] = ["ann;device=laptop", "ann;device=phone", "bob"].map(Device::new);
    laptop.register(&east).await;
    phone.register(&west).await;
    let mut member = Member::new(bob.id);
    bob.calls(&west).create_group(create_request(member.create(&GROUP))).await.unwrap();
    let mut added = Vec::new();
    for id in [laptop.id, phone.id] {
        added.push((id, bob.claim(&west, id).await.unwrap()));
    }
    accepted(outcome(bob.calls(&west).submit(member.commit(&added, &[])).await).unwrap());
    let (_follows, mut bobs) = (bob.follow(&west).await, bob.watch(&west).await);
    let streams = [
        (phone.follow(&east).await, phone.watch(&east).await),
        (phone.follow(&west).await, phone.watch(&west).await),
    ];
    let mut laptops = laptop.watch(&east).await;

    laptop.revoke(&east, &phone).await;
    for (gateway, (entries, inbox)) in [&east, &west].into_iter().zip(streams) {
        assert!(is_revoked(&end_of(entries).await) && is_revoked(&end_of(inbox).await));
        assert!(is_revoked(&phone.listed(gateway).await.unwrap_err()));
        assert_eq!(laptop.listed(gateway).await.unwrap(), [laptop.id]);
    }
    let later = gateway(&cluster.addresses()).await;
    until("a new gateway knows", async || {
        phone.listed(&later).await.is_err_and(|status| is_revoked(&status))
    })
    .await;
    let claim = bob.claim(&west, phone.id).await.unwrap_err();
    assert_refused(&claim, Code::ResourceExhausted, "KEY_PACKAGES_EXHAUSTED");
    assert_eq!(signal(&mut bobs).await, Event::MemberGone(GROUP));
    let gone = bob
        .people(&west)
        .list_gone_members(pb::ListGoneMembersRequest { group_id: GROUP, ..Default::default() })
        .await;
    assert_eq!(gone.unwrap().into_inner().client_ids, [phone.id]);

    // The other device's stream goes on, and hears what is sent at another gateway.
    let _follows = laptop.follow(&east).await;
    let typing = pb::SendTransientRequest { group_id: GROUP, message: "typing".into(), ..Default::default() };
    bob.people(&west).send_transient(typing).await.unwrap();
    let heard = loop {
        if let Event::Transient(transient) = signal(&mut laptops).await {
            break transient;
        }
    };
    assert_eq!(heard, pb::Transient { group_id: GROUP, author: bob.id.into(), message: "typing".into() });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_revoked_device_opens_no_other_device() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let [laptop, phone] = ["ann;device=laptop", "ann;device=phone"].map(Device::new);
    laptop.register(&gateway).await;
    phone.register(&gateway).await;
    laptop.revoke(&gateway, &phone).await;
    for id in [laptop.id, phone.id, "ann;device=new", "ann"] {
        let thief = Device { id, secret: "a guess ".repeat(4) + "!", ..phone.clone() };
        assert!(!is_revoked(&thief.listed(&gateway).await.unwrap_err()), "{id}");
        let upload = thief.upload(&gateway, vec![Member::new(id).key_package(false)]).await;
        assert!(!is_revoked(&upload.unwrap_err()), "{id}");
    }
    let named = Device { id: "ann", token: bearer(laptop.id), ..phone.clone() };
    assert!(named.listed(&gateway).await.unwrap_err().message().contains("names a person"));

    // Tokens tell the time in seconds.
    until("a later sign-in", async || Device::new("ann;device=new").listed(&gateway).await.is_ok()).await;
    Device::new("ann;device=new").register(&gateway).await;
    assert!(is_revoked(&Device::new(phone.id).listed(&gateway).await.unwrap_err()));
    assert_eq!(laptop.listed(&gateway).await.unwrap(), [laptop.id, "ann;device=new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_only_reads_like_a_device_neither_signs_in_nor_gets_a_leaf() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mal, mut member) = (Device::new("mal"), Member::new("mal"));
    mal.calls(&gateway).create_group(create_request(member.create(&GROUP))).await.unwrap();
    for id in ["ann;device=phone@aurora", "ann;device=", ";device=phone", "ann;device=a;device=b"] {
        let refused = Device::new(id).listed(&gateway).await.unwrap_err();
        assert!(!is_revoked(&refused) && refused.message().contains("names a person"), "{id}");
    }
    let id = "ann;device=phone@aurora";
    let add = member.commit(&[(id, Member::new(id).key_package(false))], &[]);
    assert_refused(
        &mal.calls(&gateway).submit(add).await.unwrap_err(),
        Code::PermissionDenied,
        "PERMISSION_DENIED",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_the_limit_a_new_device_takes_the_place_of_the_one_that_was_silent_longest() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let devices: Vec<_> =
        (0..MAX_DEVICES + 2).map(|n| Device::new(format!("ann;device={n}").leak())).collect();
    let (first, last) = devices.split_at(MAX_DEVICES);
    for device in first.iter().chain(&first[..1]).chain(last) {
        device.register(&gateway).await;
    }
    for (n, device) in devices.iter().enumerate() {
        match device.listed(&gateway).await {
            Ok(listed) => assert!(![1, 2].contains(&n) && listed.len() == MAX_DEVICES, "{n}: {listed:?}"),
            Err(status) => assert!([1, 2].contains(&n) && is_revoked(&status), "{n}: {status:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn to_who_is_blocked_a_person_looks_like_nobody_and_cannot_be_added() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let [ann, mal, bob] = ["ann;device=phone", "mal;device=laptop", "bob"].map(Device::new);
    ann.register(&gateway).await;
    let kept = mal.claim(&gateway, ann.id).await.unwrap();
    ann.block(&gateway, "mal", true).await;

    let devices = async |reader: &Device, person: &'static str| {
        let request = pb::ListDevicesRequest { people: vec![person.into()], allow_stale: false };
        reader.people(&gateway).list_devices(request).await.unwrap().into_inner().client_ids
    };
    assert_eq!(devices(&bob, "ann").await, [ann.id]);
    assert_eq!([devices(&mal, "ann").await, devices(&mal, "zoe").await], [["ann"], ["zoe"]]);
    let unknown = mal.claim(&gateway, "zoe;device=phone").await.unwrap_err();
    let blocked = mal.claim(&gateway, ann.id).await.unwrap_err();
    assert_eq!(
        (blocked.code(), blocked.message(), blocked.details()),
        (unknown.code(), unknown.message(), unknown.details())
    );
    for all_or_none in [false, true] {
        let request = pb::ClaimKeyPackagesRequest {
            client_ids: vec![ann.id.into()],
            all_or_none,
            ..Default::default()
        };
        let answer = mal.calls(&gateway).claim_key_packages(request).await.unwrap().into_inner();
        assert_eq!((answer.claimed, answer.without), (vec![], vec![ann.id.into()]));
    }
    bob.claim(&gateway, ann.id).await.unwrap();

    let mut member = Member::new(mal.id);
    mal.calls(&gateway).create_group(create_request(member.create(&GROUP))).await.unwrap();
    let add = member.commit(&[(ann.id, kept)], &[]);
    // A gateway believes any node that says yes, so each has to have the block first.
    for address in cluster.addresses() {
        let mut node =
            ordering::ordering_client::OrderingClient::connect(format!("http://{address}")).await.unwrap();
        node.read_accounts(ordering::ReadAccountsRequest {
            reader: "bob".into(),
            linearizable: true,
            ..Default::default()
        })
        .await
        .unwrap();
    }
    let refused = mal.calls(&gateway).submit(add.clone()).await.unwrap_err();
    assert_refused(&refused, Code::PermissionDenied, "PERMISSION_DENIED");
    assert!(refused.message().contains("has not shown its signature key"), "{refused:?}");
    ann.block(&gateway, "mal", false).await;
    accepted(outcome(mal.calls(&gateway).submit(add).await).unwrap());
}

/// Whether a file below `folder` holds these bytes. RocksDB's MANIFEST, which names the first and the last key of files, does not count.
fn is_on_disk(folder: &Path, bytes: &[u8]) -> bool {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
    let mut entries = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"MANIFEST"));
    entries.any(|entry| match entry.path() {
        path if path.is_dir() => is_on_disk(&path, bytes),
        // A file that has just gone may live on under another name.
        path => fs::read(path).map_or(true, |file| file.windows(bytes.len()).any(|part| part == bytes)),
    })
}

/// Signature or ciphertext, which is nowhere by chance.
fn tail(message: &Bytes) -> Bytes {
    message.slice(message.len() - 32..)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_operator_erases_leaves_the_files_of_nodes_and_gateways() {
    let (nodes, disk) = (scratch().unwrap(), scratch().unwrap());
    let cluster = DevCluster::start_with(&nodes, 1, 1, Seams::system(), |config| {
        config.keeping.look_every = Duration::from_millis(50);
    });
    let cluster = cluster.await.unwrap();
    let addresses = cluster.api_addresses();
    let start = async || {
        // It is closed when the last task that holds it has ended.
        until("the storage is free", async || Store::open(&disk, &Randomness::from_os()).is_ok()).await;
        gateway_with(&addresses, |parts| parts.demls = Some(DemlsParts::new(disk.clone()))).await
    };
    let mut admin = AdminClient::connect(format!("http://{}", addresses[0])).await.unwrap();
    let gateway = start().await;

    let [ann, bob] = ["Vq7xKd2pWm;device=Jt5hRz9c", "bob"].map(Device::new);
    let [anns, bobs] = [&ann, &bob].map(|device| Member::new(device.id).key_package(false));
    ann.upload(&gateway, vec![anns.clone()]).await.unwrap();
    ann.block(&gateway, "Ys3nLb8fGu", true).await;
    bob.upload(&gateway, vec![bobs.clone()]).await.unwrap();
    let mut member = Member::new(bob.id);
    let create =
        pb::CreateGroupRequest { kind: GroupKind::Demls.into(), ..create_request(member.create(&GROUP)) };
    let created = bob.calls(&gateway).create_group(create).await.unwrap().into_inner().accepted.unwrap();
    let said = member.say("for nobody's eyes").message;
    let message = [&said[..], &[32; 33]].concat().into();
    let request = pb::SubmitRequest { message, parent_state_id: created.state_id, ..Default::default() };
    accepted(outcome(bob.calls(&gateway).submit(request).await).unwrap());
    drop(bob.follow(&gateway).await);
    // A start moves rows from RocksDB's log to its tables, which no deletion reaches by itself.
    gateway.stop().await;
    let gateway = start().await;
    let events = bob.follow(&gateway).await;

    let said = tail(&said);
    let erased = [tail(&anns), "Vq7xKd2pWm".into(), "Jt5hRz9c".into(), "Ys3nLb8fGu".into(), said.clone()];
    assert!(erased.iter().all(|bytes| is_on_disk(&nodes, bytes)) && is_on_disk(&disk, &said));
    admin.erase_person(ordering::ErasePersonRequest { person: "Vq7xKd2pWm".into() }).await.unwrap();
    admin.delete_group(ordering::DeleteGroupRequest { group_id: GROUP }).await.unwrap();
    assert_refused(&end_of(events).await, Code::FailedPrecondition, "GROUP_CLOSED");
    for bytes in &erased {
        until(&format!("the end of {bytes:?}"), async || !is_on_disk(&nodes, bytes)).await;
    }
    assert!(is_revoked(&ann.listed(&gateway).await.unwrap_err()));
    assert_eq!(bob.claim(&gateway, bob.id).await.unwrap(), bobs);

    // A gateway looks at its start, and then every hour.
    gateway.stop().await;
    let gateway = start().await;
    until("the end of the gateway's copy", async || !is_on_disk(&disk, &said)).await;
    assert!(is_revoked(&ann.listed(&gateway).await.unwrap_err()) && !is_on_disk(&disk, b"Vq7xKd2pWm"));
    gateway.stop().await;
    cluster.stop().await;
}

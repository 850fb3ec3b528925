//! Files cross a site's uplink once, whatever interrupts them.

use std::num::NonZeroU64;

use links::{Cut, Quality};
use mls_client::app::{NewFile, Picture};
use testbed::ship::{Line, SATELLITE, Ship, ShipOptions};

use super::*;
use crate::released_reader;

const BYTES: u64 = 2_000_000;
const LINE: Quality = Quality {
    delay: Duration::from_millis(10),
    jitter: Duration::ZERO,
    bandwidth: NonZeroU64::new(BYTES / 3),
};

/// Once half of a file has crossed, cuts the line and kills the gateways at both ends.
async fn interrupt(ship: &Ship, crossed: impl Fn() -> u64) {
    until("half of the file", async || crossed() > BYTES * 6 / 10).await;
    ship.line.cut(Cut::Reset).unwrap();
    futures::future::join_all(ship.cluster.gateways().iter().map(|gateway| restart(gateway))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_crosses_once_in_either_direction_despite_a_flap_and_restarts() {
    let ship =
        Ship::start(ShipOptions { nodes: 1, gateways_aboard: 2, ..ShipOptions::default() }).await.unwrap();
    let at = |gateway: usize, person| {
        Caller::new(&ship.cluster, &ship.cluster.gateways()[gateway], person).unwrap()
    };
    let (cid, ann, bob) = (at(0, "cid"), at(1, "ann"), at(2, "bob"));
    let [from_sea, from_land] = [(); 2].map(|()| File::random(BYTES as usize));
    until_got(&ann, &File::random(16), refused("404 NOT_FOUND")).await;
    ship.line.cut(Cut::Reset).unwrap();
    assert_eq!((ann.put(&from_sea).await, cid.put(&from_land).await), (Ok(201), Ok(201)));
    until_got(&bob, &from_sea, Ok(())).await;
    shows(&ship.aboard(0), "attachment_backlog_bytes", BYTES).await;
    shows(&ship.aboard(0), "backlog_bytes", 0).await;

    let start = ship.line.traffic().unwrap();
    let crossed = || ship.line.traffic().unwrap().since(start);
    ship.line.up(LINE).unwrap();
    interrupt(&ship, || crossed().outbound).await;
    until_got(&cid, &from_sea, refused("503 PENDING")).await;
    ship.line.up(LINE).unwrap();
    until_got(&cid, &from_sea, Ok(())).await;
    until_sent(&ship.aboard(0)).await;
    assert!(crossed().outbound < BYTES * 13 / 10 && crossed().inbound < BYTES / 10, "{:?}", crossed());

    let (first, second, ()) =
        tokio::join!(ann.get(&from_land), bob.get(&from_land), interrupt(&ship, || crossed().inbound));
    assert!(first.is_err() && second.is_err());
    for reader in [&ann, &bob] {
        until_got(reader, &from_land, refused("503 PENDING")).await;
    }
    ship.line.up(LINE).unwrap();
    tokio::join!(until_got(&ann, &from_land, Ok(())), until_got(&bob, &from_land, Ok(())));
    assert!(crossed().inbound < BYTES * 13 / 10, "{:?}", crossed());

    app(&ship.cluster, 0, "cid").await.delete_account().await.unwrap();
    until_got(&bob, &from_land, refused("410 DELETED")).await;
    until("the site's copy to be deleted", async || {
        count(&ship.aboard(0), "files") + count(&ship.aboard(1), "files") == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_fills_a_site_with_copies_or_takes_over_a_file_by_uploading_it_again() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    let (ashore, aboard) = (ship.ashore(), ship.aboard(0));
    aboard.service().add_args(["--attachment-store-bytes=200000".to_owned()]);
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (ann, bob, eve) = (at(&ashore, "ann"), at(&aboard, "bob"), at(&aboard, "eve"));
    let files = [(); 6].map(|()| File::random(50_000));
    for file in &files {
        ann.put(file).await.unwrap();
        until_got(&eve, file, Ok(())).await;
    }
    assert_eq!(at(&aboard, "ann").put(&File::random(50_000)).await, Ok(201), "copies count for nobody");

    // The site has dropped its copies of the first two.
    assert_eq!(eve.put(&files[0]).await, Ok(201));
    until_sent(&aboard).await;
    until_got(&bob, &files[0], Ok(())).await;
    app(&ship.cluster, 0, "ann").await.delete_account().await.unwrap();
    until_got(&bob, &files[0], refused("410 DELETED")).await;
    assert_eq!(bob.put(&files[1]).await, Ok(201));
    until_got(&eve, &files[1], refused("410 DELETED")).await;
}

/// Two gateways ashore, and one aboard with these flags.
async fn with_two_stores(flags: &[&str]) -> Ship {
    let line = Line::new(true).unwrap();
    let cluster = Cluster::prepare(line.cluster_options(1, 2, 1)).unwrap();
    let aboard = &cluster.gateways()[2];
    aboard.service().add_args(flags.iter().chain(&["--away-days=1"]).map(ToString::to_string));
    cluster.launch().await.unwrap();
    until_got(&Caller::new(&cluster, aboard, "bob").unwrap(), &File::random(16), refused("404 NOT_FOUND"))
        .await;
    Ship { cluster, line }
}

/// Members read Ann's files aboard, and upload them over another connection while the site is cut off.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_uploaded_on_both_sides_of_a_cut_stays_until_both_people_are_erased() {
    let Ship { cluster, line } = with_two_stores(&[]).await;
    let gateways = cluster.gateways();
    let at = |gateway: usize, person| Caller::new(&cluster, &gateways[gateway], person).unwrap();
    let ashore = |folder| count(&gateways[0], folder) + count(&gateways[1], folder);
    line.cut(Cut::Reset).unwrap();
    let mut files = Vec::new();
    // The site sends to one of the two stores.
    for (member, gateway) in ["eve", "mal", "zoe"].into_iter().flat_map(|member| [(member, 0), (member, 1)]) {
        let file = File::random(5000);
        assert_eq!((at(2, "ann").put(&file).await, at(gateway, member).put(&file).await), (Ok(201), Ok(201)));
        files.push(file);
    }
    let erase = async |person, owners_left| {
        app(&cluster, 0, person).await.delete_account().await.unwrap();
        until("the uploads to be deleted", async || ashore("owners") == owners_left).await;
    };
    erase("eve", 4).await;
    line.up(LINE).unwrap();
    until_sent(&gateways[2]).await;

    for (person, owners_left, deleted) in [("mal", 3, 0), ("ann", 2, 4), ("zoe", 0, 6)] {
        erase(person, owners_left).await;
        for reader in [0, 1, 2].map(|gateway| at(gateway, "bob")) {
            for (number, file) in files.iter().enumerate() {
                until_got(&reader, file, if number < deleted { refused("410 DELETED") } else { Ok(()) })
                    .await;
            }
        }
    }
    assert_eq!([ashore("files"), ashore("shared")], [0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_pending_exactly_while_an_upload_that_counts_is_on_its_way() {
    let Ship { cluster, line } = with_two_stores(&[]).await;
    let gateways = cluster.gateways();
    let at = |gateway: usize, person| Caller::new(&cluster, &gateways[gateway], person).unwrap();
    let announced = || count(&gateways[0], "announced") + count(&gateways[1], "announced");
    let [originals, copies] = [(); 2].map(|()| [(); 2].map(|()| File::random(5000)));
    line.cut(Cut::Reset).unwrap();
    // The other files wait behind this one.
    at(2, "ann").put(&File::random(10 * BYTES as usize)).await.unwrap();
    for store in 0..2 {
        at(2, "ann").put(&originals[store]).await.unwrap();
        at(store, "eve").put(&copies[store]).await.unwrap();
        at(store, "eve").put(&originals[store]).await.unwrap();
        at(2, "ann").put(&copies[store]).await.unwrap();
    }
    app(&cluster, 0, "eve").await.delete_account().await.unwrap();
    line.up(SATELLITE).unwrap();
    let all_get = async |files: &[File; 2], answer| {
        for (gateway, file) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            until_got(&at(gateway, "bob"), &files[file], refused(answer)).await;
        }
    };
    all_get(&originals, "503 PENDING").await;
    all_get(&copies, "410 DELETED").await;
    until_got(&at(2, "bob"), &copies[0], refused("410 DELETED")).await;
    shows(&gateways[2], "attachment_backlog_files", 3).await;
    assert_eq!((at(0, "mal").put(&originals[0]).await, announced()), (refused("410 DELETED"), 3));

    line.cut(Cut::Reset).unwrap();
    app(&cluster, 0, "ann").await.delete_account().await.unwrap();
    all_get(&originals, "410 DELETED").await;
    until("no announcement to be left", async || announced() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_without_an_uplink_gets_files_and_erasures_through_its_neighbour() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, gateways_aboard: 2, ..ShipOptions::default() }).unwrap();
    let (own_line, node) = (Line::new(true).unwrap(), ship.cluster.nodes()[0].address().to_owned());
    ship.aboard(1).service().add_args([format!("--resolve={node}={}", own_line.open(&node).unwrap())]);
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway| Caller::new(&ship.cluster, gateway, "ann").unwrap();
    let (ashore, aboard) = (at(&ship.ashore()), at(&ship.aboard(1)));
    until_got(&aboard, &File::random(16), refused("404 NOT_FOUND")).await;
    assert!(own_line.traffic().unwrap().outbound > 0);
    own_line.cut(Cut::Reset).unwrap();
    for (writer, reader) in [(&aboard, &ashore), (&ashore, &aboard)] {
        let file = File::random(300_000);
        writer.put(&file).await.unwrap();
        until_got(reader, &file, Ok(())).await;
    }
    app(&ship.cluster, 0, "ann").await.delete_account().await.unwrap();
    until("the copies to be deleted", async || count(&ship.aboard(1), "files") == 0).await;
    until_got(&aboard, &File::random(16), refused("401 DEVICE_REVOKED")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_continues_with_another_upload_when_the_owner_of_one_is_erased() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    ship.aboard(0)
        .service()
        .add_args(["store-bytes=3000000", "person-bytes=9000000"].map(|flag| format!("--attachment-{flag}")));
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (ann, file) = (at(&ship.aboard(0), "ann"), File::random(BYTES as usize));
    until_got(&ann, &File::random(16), refused("404 NOT_FOUND")).await;
    ship.line.cut(Cut::Reset).unwrap();
    assert_eq!((ann.put(&file).await, at(&ship.ashore(), "eve").put(&file).await), (Ok(201), Ok(201)));
    shows(&ship.aboard(0), "attachment_backlog_files", 1).await;
    ship.line.up(Quality::default()).unwrap();
    until_sent(&ship.aboard(0)).await;
    // It displaces the site's copy.
    ann.put(&File::random(BYTES as usize / 2 + 1)).await.unwrap();
    until_sent(&ship.aboard(0)).await;

    ship.line.up(SATELLITE).unwrap();
    assert_eq!(ann.get(&file).await, refused("503 PENDING"));
    until("the fetch to begin", async || count(&ship.aboard(0), "uplink-parts") == 1).await;
    app(&ship.cluster, 0, "eve").await.delete_account().await.unwrap();
    ship.line.up(LINE).unwrap();
    until("the fetch to end", async || ann.get(&file).await != refused("503 PENDING")).await;
    assert_eq!(ann.get(&file).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_waits_for_the_store_that_has_its_parts_and_an_erasure_deletes_parts() {
    let Ship { cluster, line } = with_two_stores(&[]).await;
    let gateways = cluster.gateways();
    let at = |gateway: usize| Caller::new(&cluster, &gateways[gateway], "ann").unwrap();
    let parts = || [0, 1, 2].map(|gateway| count(&gateways[gateway], "uplink-parts"));
    let ([from_sea, from_land], start) =
        ([(); 2].map(|()| File::random(4 * BYTES as usize)), line.traffic().unwrap());
    let sent = || line.traffic().unwrap().since(start).outbound;
    line.up(LINE).unwrap();
    at(2).put(&from_sea).await.unwrap();
    until("some parts", async || sent() > BYTES / 4).await;
    let (before, sent_before) = (parts(), sent());
    let store = &gateways[before[1]];
    store.service().kill().await.unwrap();
    until("two failed attempts", async || {
        gateways[2].service().log_tail().matches("stays in this site's backlog").count() > 1
    })
    .await;
    store.service().start().unwrap();
    until("further parts", async || sent() > sent_before + BYTES / 2).await;
    assert_eq!(parts(), before);

    line.up(SATELLITE).unwrap();
    at(before[0]).put(&from_land).await.unwrap();
    until_got(&at(2), &from_land, refused("503 PENDING")).await;
    until("the fetch to begin", async || parts()[2] == 1).await;
    line.cut(Cut::Reset).unwrap();
    app(&cluster, before[0], "ann").await.delete_account().await.unwrap();
    until("no parts ashore", async || parts() == [0, 0, 1]).await;
    line.up(LINE).unwrap();
    until("no parts aboard", async || parts() == [0; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_drops_no_copy_for_an_upload_that_it_refuses() {
    let Ship { cluster, line } =
        with_two_stores(&["--attachment-store-bytes=100000", "--attachment-person-bytes=900000"]).await;
    let [ashore, aboard] =
        [0, 2].map(|gateway| Caller::new(&cluster, &cluster.gateways()[gateway], "ann").unwrap());
    let copy = File::random(20_000);
    ashore.put(&copy).await.unwrap();
    until_got(&aboard, &copy, Ok(())).await;
    line.cut(Cut::Reset).unwrap();
    aboard.put(&File::random(70_000)).await.unwrap();
    assert_eq!(
        (aboard.put(&File::random(40_000)).await, aboard.get(&copy).await),
        (refused("507 STORE_FULL"), Ok(()))
    );
    assert_eq!(aboard.put(&File::random(30_000)).await, Ok(201));
}

fn unpack(sample: &str, gateway: &Gateway) {
    for line in sample.lines() {
        let (name, content) = line.split_once('=').unwrap();
        let path = gateway.data_dir().join("attachments").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, hex::decode(content).unwrap()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_version_2_opens_with_its_announced_deleted_and_expired_hashes() {
    let cluster = prepare(&[]);
    unpack(
        include_str!("../../../../../mls-gateway/tests/samples/attachments-2.hex"),
        &cluster.gateways()[0],
    );
    cluster.launch().await.unwrap();
    let bob = Caller::new(&cluster, &cluster.gateways()[1], "bob").unwrap();
    for (file, answer) in
        [("announced", "503 PENDING"), ("expected", "503 PENDING"), ("deleted", "410 DELETED")]
    {
        until_got(&bob, &File::of(file), refused(answer)).await;
    }
    assert_eq!(bob.renew(&File::of("deleted"), true).await, Ok(201));
}

/// The sample is a site's folder with one file from 1970, long expired if it had been sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_version_1_opens_and_its_unsent_file_has_not_expired() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    unpack(include_str!("../../../../../mls-gateway/tests/samples/attachments-1.hex"), &ship.aboard(0));
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway| Caller::new(&ship.cluster, gateway, "bob").unwrap();
    until_got(&at(&ship.ashore()), &File::of("a picture"), Ok(())).await;
    until_sent(&ship.aboard(0)).await;
    restart(&ship.aboard(0)).await;
    until("the sweep to find it", async || count(&ship.aboard(0), "files") == 0).await;
    until_got(&at(&ship.aboard(0)), &File::of("a picture"), Ok(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_client_reads_a_post_with_a_preview() {
    let Some(old) = released_reader::programs() else { return };
    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    let released = async |args: &[&str]| released_reader::run(&old, &ship, &ship.ashore(), "cid", args).await;
    released(&["identity", "cid"]).await;
    let group = app(&ship.cluster, 0, "ann")
        .await
        .create(NewGroup { members: vec!["cid".into()], ..NewGroup::default() })
        .await
        .unwrap();
    released(&["join", "--wait", "30"]).await;
    let picture =
        Picture { width: 4, height: 3, preview: vec![1; 4000].into(), preview_type: "image/png".into() };
    group
        .post_files("look", vec![NewFile::new("data", "a.png", "image/png").with_picture(picture)])
        .await
        .unwrap();
    group.flush().await.unwrap();
    let shown = released(&["timeline"]).await;
    assert!(shown.contains(r#"(file "a.png" of 4 bytes): look"#), "{shown}");
}

//! No person takes a site's line or a store's volume from the others.

use std::process::Command;

use testbed::ship::{SATELLITE, Ship, ShipOptions};

use super::*;
use crate::full_file_system::Tmpfs;

/// It takes ten minutes to cross.
const VIDEO_BYTES: usize = 8_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_large_file_holds_up_no_picture_of_another_person_in_either_direction() {
    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    let (ashore, aboard) = (ship.ashore(), ship.aboard(0));
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    until_got(&at(&aboard, "ann"), &File::random(16), refused("404 NOT_FOUND")).await;
    ship.line.up(SATELLITE).unwrap();
    let cross = async |from: &Gateway, to: &Gateway| {
        let (video, picture, eve) = (File::random(VIDEO_BYTES), File::random(10_000), at(to, "eve"));
        at(from, "eve").put(&video).await.unwrap();
        until_got(&eve, &video, refused("503 PENDING")).await;
        until("the video to begin", async || count(to, "uplink-parts") == 1).await;
        at(from, "ann").put(&picture).await.unwrap();
        // Aboard, this makes it the second request of Eve.
        _ = eve.get(&picture).await;
        until_got(&at(to, "bob"), &picture, Ok(())).await;
        assert_eq!(eve.get(&video).await, refused("503 PENDING"));
        video
    };
    let (from_sea, from_land) = tokio::join!(cross(&aboard, &ashore), cross(&ashore, &aboard));

    ship.line.up(links::Quality::default()).unwrap();
    until_got(&at(&ashore, "eve"), &from_sea, Ok(())).await;
    until_got(&at(&aboard, "eve"), &from_land, Ok(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_waits_for_the_room_of_another_readers_unfinished_copy() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    let (ashore, aboard) = (ship.ashore(), ship.aboard(0));
    aboard.service().add_args(["--attachment-store-bytes=3000000".to_owned()]);
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (ann, bob, [first, second]) =
        (at(&aboard, "ann"), at(&aboard, "bob"), [(); 2].map(|()| File::random(2_000_000)));
    until_got(&ann, &File::random(16), refused("404 NOT_FOUND")).await;
    for file in [&first, &second] {
        at(&ashore, "cid").put(file).await.unwrap();
    }
    ship.line.up(SATELLITE).unwrap();
    assert_eq!(ann.get(&first).await, refused("503 PENDING"));
    until("the fetch to begin", async || count(&aboard, "uplink-parts") == 1).await;
    assert_eq!(bob.get(&second).await, refused("503 PENDING"));
    ship.line.up(links::Quality::default()).unwrap();
    // Bob's fetch does not displace the first copy before Ann has read it.
    until("the first copy", async || count(&aboard, "files") == 1).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!((bob.get(&second).await, ann.get(&first).await), (refused("503 PENDING"), Ok(())));
    until("an answer", async || bob.get(&second).await != refused("503 PENDING")).await;
    assert_eq!(bob.get(&second).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn tiny_files_leave_the_last_inodes_to_messages() {
    let cluster = prepare(&[]);
    let gateway = &cluster.gateways()[0];
    let Some(disk) = Tmpfs::mount(gateway.data_dir()) else { return };
    assert!(
        Command::new("mount").args(["-o", "remount,nr_inodes=256"]).arg(&disk.0).status().unwrap().success()
    );
    cluster.launch().await.unwrap();
    let eve = Caller::new(&cluster, gateway, "eve").unwrap();
    let mut last = Ok(0);
    for _ in 0..128 {
        last = eve.put(&File::random(16)).await;
    }
    assert_eq!(last, refused("507 STORE_FULL"));
    assert!(count(gateway, "files") > 32);

    restart(gateway).await;
    let (group, _) =
        with_bob(&app(&cluster, 0, "ann").await, &app(&cluster, 0, "bob").await, GroupKind::Demls).await;
    group.send("still works").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_hashes_do_not_pile_up_through_erasures_or_a_short_retention() {
    // Four tiny files for a person, and four deleted hashes count as many.
    let cluster = prepare(&["store-bytes=262144"]);
    cluster.launch().await.unwrap();
    let gateway = &cluster.gateways()[0];
    let upload_and_erase = async |name: &'static str| {
        let device = app(&cluster, 0, name).await;
        let caller = Caller::new(&cluster, gateway, name.split(';').next().unwrap())
            .unwrap()
            .with("concordat-device", &device.device_header().unwrap());
        for _ in 0..4 {
            caller.put(&File::random(16)).await.unwrap();
        }
        device.delete_account().await.unwrap();
        until("the uploads to be deleted", async || count(gateway, "owners") == 0).await;
        count(gateway, "deleted")
    };
    assert_eq!(upload_and_erase("eve;device=first").await, 4);
    // A new device needs a token from a later second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.certificates().unwrap().sign_in_again("eve").unwrap();
    assert_eq!(upload_and_erase("eve;device=second").await, 4);
    assert_eq!(upload_and_erase("ann;device=first").await, 8);

    gateway.service().add_args(["--attachment-retain-seconds=2".into()]);
    restart(gateway).await;
    until("the hashes to be forgotten", async || count(gateway, "deleted") == 0).await;
}

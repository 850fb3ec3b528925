//! A site neither serves nor keeps a file that its disk has damaged.

use links::{Cut, Quality};
use testbed::ship::{Ship, ShipOptions};

use super::*;

type Damage = fn(&mut Vec<u8>);

const IN_OWNER: Damage = |stored| stored[10] ^= 1;
const IN_CONTENT: Damage = |stored| stored[100] ^= 1;
/// Also in the header's format, size and time, and two truncations.
const DAMAGES: [Damage; 7] = [
    IN_OWNER,
    IN_CONTENT,
    |stored| stored[0] ^= 1,
    |stored| stored[31] ^= 1,
    |stored| stored[42] ^= 2,
    |stored| stored.truncate(100),
    Vec::clear,
];

fn damage(gateway: &Gateway, file: &File, change: Damage) {
    let path = gateway.data_dir().join("attachments/files").join(&file.hash);
    let mut stored = fs::read(&path).unwrap();
    change(&mut stored);
    // The gateway may be reading it, and must not see a half-written file instead of the intended damage.
    let next = gateway.data_dir().join("damaged");
    fs::write(&next, stored).unwrap();
    fs::rename(next, path).unwrap();
}

async fn ship() -> Ship {
    let ship =
        Ship::start(ShipOptions { nodes: 1, gateways_aboard: 2, ..ShipOptions::default() }).await.unwrap();
    for gateway in [ship.aboard(0), ship.aboard(1)] {
        until_got(&ann(&ship, &gateway), &File::random(16), refused("404 NOT_FOUND")).await;
    }
    until_linked(&ship).await;
    ship
}

fn ann(ship: &Ship, gateway: &Gateway) -> Caller {
    Caller::new(&ship.cluster, gateway, "ann").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_copy_is_fetched_again_and_no_gateway_of_the_site_serves_it() {
    let ship = ship().await;
    let (ashore, aboard) = (ann(&ship, &ship.ashore()), [0, 1].map(|at| ann(&ship, &ship.aboard(at))));
    for change in DAMAGES {
        for reader in &aboard {
            let file = File::random(5000);
            ashore.put(&file).await.unwrap();
            until_got(&aboard[0], &file, Ok(())).await;
            damage(&ship.aboard(0), &file, change);
            until("the whole file", async || {
                let got = reader.get(&file).await;
                assert_ne!(got, refused("other bytes"));
                got.is_ok()
            })
            .await;
        }
    }
    assert_eq!(count(&ship.aboard(0), "files") + count(&ship.aboard(1), "files"), 2 * DAMAGES.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_leaves_the_backlog_and_can_be_uploaded_again() {
    let ship = ship().await;
    let (site, files) = (&ship.aboard(0), DAMAGES.map(|_| File::random(5000)));
    let (ashore, aboard) = (ann(&ship, &ship.ashore()), ann(&ship, site));
    ship.line.cut(Cut::Reset).unwrap();
    for (file, change) in files.iter().zip(DAMAGES) {
        assert_eq!(aboard.put(file).await, Ok(201));
        damage(site, file, change);
    }
    ship.line.up(Quality::default()).unwrap();
    until_sent(site).await;
    assert_eq!([count(site, "files"), count(site, "owners"), count(&ship.ashore(), "files")], [0; 3]);
    for file in &files {
        assert_eq!(aboard.put(file).await, Ok(201));
        until_got(&ashore, file, Ok(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_replaces_a_damaged_file_that_is_still_unsent() {
    let ship = ship().await;
    let (site, file) = (&ship.aboard(0), File::random(5000));
    let aboard = ann(&ship, site);
    ship.line.cut(Cut::Reset).unwrap();
    aboard.put(&file).await.unwrap();
    damage(site, &file, IN_CONTENT);
    assert_eq!((aboard.put(&file).await, aboard.put(&file).await), (Ok(201), Ok(204)));
    ship.line.up(Quality::default()).unwrap();
    until_got(&ann(&ship, &ship.ashore()), &file, Ok(())).await;
    until_sent(site).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_renewal_of_a_damaged_file_that_is_still_unsent_asks_for_its_bytes() {
    let ship = ship().await;
    let (site, aboard) = (&ship.aboard(0), [0, 1].map(|at| ann(&ship, &ship.aboard(at))));
    ship.line.cut(Cut::Reset).unwrap();
    for change in DAMAGES {
        for owner in &aboard {
            let file = File::random(5000);
            assert_eq!((aboard[0].put(&file).await, owner.renew(&file, false).await), (Ok(201), Ok(204)));
            damage(site, &file, change);
            assert_eq!(owner.renew(&file, false).await, refused("404 NOT_FOUND"));
            assert_eq!((owner.renew(&file, true).await, owner.get(&file).await), (Ok(201), Ok(())));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_damaged_in_its_region_stops_crossing() {
    let (ship, file) = (ship().await, File::random(500_000));
    ann(&ship, &ship.ashore()).put(&file).await.unwrap();
    damage(&ship.ashore(), &file, IN_CONTENT);
    let (aboard, start) = (ann(&ship, &ship.aboard(0)), ship.line.traffic().unwrap());
    until_got(&aboard, &file, refused("503 STORE_UNAVAILABLE")).await;
    // Longer than a site remembers other refusals.
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(aboard.get(&file).await, refused("503 STORE_UNAVAILABLE"));
    assert!(ship.line.traffic().unwrap().since(start).inbound < 3 * 500_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_deletes_a_file_whose_header_is_damaged() {
    let cluster = prepare(&[]);
    cluster.launch().await.unwrap();
    let (store, file) = (&cluster.gateways()[0], File::random(5000));
    Caller::new(&cluster, store, "ann").unwrap().put(&file).await.unwrap();
    damage(store, &file, IN_OWNER);
    app(&cluster, 0, "ann").await.delete_account().await.unwrap();
    until("the file to be deleted", async || count(store, "files") == 0).await;
}

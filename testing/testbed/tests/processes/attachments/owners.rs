//! Two people upload the same bytes. Neither upload shortens the life of the other, or hides its renewal.

use std::convert::Infallible;

use http_body_util::StreamBody;
use hyper::body::Frame;
use links::{Cut, Quality};
use testbed::ship::{SATELLITE, Ship, ShipOptions};

use super::{renewal::ship_with_copies, *};

/// An upload whose body arrives only after `meanwhile` has ended.
async fn upload_around(
    store: &Gateway,
    caller: &Caller,
    (file, query): (&File, &str),
    meanwhile: impl Future<Output = ()>,
) -> Result<u16, String> {
    let (send, frames) = futures::channel::mpsc::unbounded::<Result<_, Infallible>>();
    let (name, body) = (format!("{}{query}", file.hash), tonic::body::Body::new(StreamBody::new(frames)));
    let (answer, ()) = tokio::join!(caller.put_body(&name, file.data.len(), body), async {
        until("the upload to begin", async || count(store, "spool") == 1).await;
        meanwhile.await;
        send.unbounded_send(Ok(Frame::data(file.data.clone()))).unwrap();
        drop(send);
    });
    answer
}

/// The late upload begins first and ends last, so both count, and the header names the other person.
async fn upload_both(store: &Gateway, first: &Caller, late: &Caller, file: &File) {
    let meanwhile = async { assert_eq!(first.put(file).await, Ok(201)) };
    assert_eq!(upload_around(store, late, (file, ""), meanwhile).await, Ok(201));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_upload_is_released_once_and_can_be_repeated_beside_that_of_another_person() {
    let gateway_args = ["retain-seconds=10", "store-bytes=250000", "person-bytes=250000"]
        .map(|flag| format!("--attachment-{flag}"))
        .into();
    let cluster =
        Cluster::prepare(ClusterOptions { nodes: 1, gateways: 2, gateway_args, ..ClusterOptions::default() })
            .unwrap();
    let [store, diskless] = &cluster.gateways()[..] else { panic!() };
    store.service().add_args([format!("--data-dir={}", store.data_dir().display())]);
    cluster.launch().await.unwrap();
    let at = |gateway: &Gateway, person| Caller::new(&cluster, gateway, person).unwrap();
    let (ann, eve, file) = (at(diskless, "ann"), at(store, "eve"), File::random(100_000));
    until_got(&ann, &file, refused("404 NOT_FOUND")).await;

    upload_both(store, &at(store, "ann"), &eve, &file).await;
    until("Ann's upload to expire", async || {
        assert_eq!(eve.renew(&file, false).await, Ok(204));
        count(store, "expired") == 1
    })
    .await;

    for _ in 0..3 {
        assert_eq!(ann.renew(&file, false).await, refused("404 NOT_FOUND"));
    }
    assert_eq!(at(store, "bob").put(&File::random(200_000)).await, refused("507 STORE_FULL"));
    assert_eq!((ann.renew(&file, true).await, ann.renew(&file, false).await), (Ok(201), Ok(204)));
}

#[tokio::test(flavor = "multi_thread")]
async fn both_owners_can_repeat_uploads_that_have_expired_together() {
    let cluster = prepare(&["retain-seconds=5"]);
    cluster.launch().await.unwrap();
    let (store, file) = (&cluster.gateways()[0], File::random(1000));
    let [ann, eve] = ["ann", "eve"].map(|person| Caller::new(&cluster, store, person).unwrap());
    upload_both(store, &ann, &eve, &file).await;
    until("the file to expire", async || count(store, "owners") == 0).await;
    assert_eq!((ann.renew(&file, true).await, eve.renew(&file, true).await), (Ok(201), Ok(201)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_site_refuses_a_renewal_beside_another_persons_unsent_upload() {
    let ship = ship_with_copies(&[], &[]).await;
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (site, file) = (&ship.aboard(0), File::random(5000));
    assert_eq!(at(&ship.ashore(), "ann").put(&file).await, Ok(201));
    assert_eq!(at(site, "eve").put(&file).await, Ok(201));
    let [ann, neighbour] = [0, 1].map(|gateway| at(&ship.aboard(gateway), "ann"));
    until_got(&neighbour, &file, Ok(())).await;
    for (caller, has_body) in [(&ann, false), (&ann, true), (&neighbour, false), (&neighbour, true)] {
        assert_eq!(caller.renew(&file, has_body).await, refused("503 PENDING"));
    }
    assert_eq!(at(site, "eve").renew(&file, false).await, Ok(204));

    ship.line.up(Quality::default()).unwrap();
    until_sent(site).await;
    until("the region to renew it", async || {
        ann.renew(&file, true).await.unwrap();
        count(&ship.ashore(), "shared") == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_reaches_the_region_past_another_persons_copy_or_stuck_upload() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, gateways_aboard: 2, ..ShipOptions::default() }).unwrap();
    let (ashore, site) = (&ship.ashore(), &ship.aboard(0));
    ashore
        .service()
        .add_args(["retain-seconds=60", "person-bytes=250000"].map(|flag| format!("--attachment-{flag}")));
    ship.cluster.launch().await.unwrap();
    until_linked(&ship).await;
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (ann, eve, [copied, stuck]) =
        (at(ashore, "ann"), at(ashore, "eve"), [(); 2].map(|()| File::random(100_000)));
    upload_both(ashore, &eve, &ann, &copied).await;
    until_got(&at(site, "bob"), &copied, Ok(())).await;
    // Eve's quota ashore is then too full for her upload aboard.
    assert_eq!(eve.put(&File::random(100_000)).await, Ok(201));
    assert_eq!((at(site, "eve").put(&stuck).await, ann.put(&stuck).await), (Ok(201), Ok(201)));

    // The name of an upload has its time.
    let owned =
        ashore.data_dir().join("attachments/owners").join(hex::encode(group_log::account::digest(b"ann")));
    let latest = |file: &File| {
        let names =
            fs::read_dir(&owned).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with(&file.hash)).max()
    };
    for (gateway, file) in [(0, &copied), (0, &stuck), (1, &copied), (1, &stuck)] {
        let (ann, before) = (at(&ship.aboard(gateway), "ann"), latest(file));
        until("the region to renew it", async || {
            ann.renew(file, false).await == Ok(204) && latest(file) > before
        })
        .await;
    }
    assert_eq!(count(site, "outgoing"), 1);
    ship.line.cut(Cut::Reset).unwrap();
    assert_eq!(at(site, "ann").renew(&copied, true).await, refused("503 PENDING"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_is_overtaken_at_a_site_is_answered_as_a_later_one() {
    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    let (site, file) = (&ship.aboard(0), File::random(5000));
    let [ann, eve] = ["ann", "eve"].map(|person| Caller::new(&ship.cluster, site, person).unwrap());
    Caller::new(&ship.cluster, &ship.ashore(), "ann").unwrap().put(&file).await.unwrap();
    assert_eq!(upload_around(site, &eve, (&file, ""), until_got(&ann, &file, Ok(()))).await, Ok(204));
    ship.line.cut(Cut::Reset).unwrap();
    assert_eq!((ann.get(&file).await, count(site, "outgoing")), (Ok(()), 0));

    for (first, query, answer) in [
        (&eve, "", Ok(204)),
        (&eve, "?renew", refused("503 PENDING")),
        (&eve, "?renew=", refused("503 PENDING")),
        (&ann, "?renew", Ok(204)),
    ] {
        let (file, queued) = (File::random(5000), count(site, "outgoing"));
        let meanwhile = async { assert_eq!(first.put(&file).await, Ok(201)) };
        assert_eq!(upload_around(site, &ann, (&file, query), meanwhile).await, answer, "{query}");
        assert_eq!(count(site, "outgoing"), queued + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn people_take_turns_with_the_renewals_that_a_site_passes_on() {
    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    // Eve has chosen a name whose digest begins like Ann's.
    let [ann, eve] = ["ann", "p1"].map(|person| Caller::new(&ship.cluster, &ship.aboard(0), person).unwrap());
    let file = File::random(5000);
    Caller::new(&ship.cluster, &ship.ashore(), "bob").unwrap().put(&file).await.unwrap();
    until_got(&ann, &file, Ok(())).await;
    ship.line.up(SATELLITE).unwrap();
    let flood = [(); 16].map(|()| Box::pin(eve.renew(&file, false)));
    let (_, _, waiting) = futures::future::select_all(flood).await;
    tokio::select! {
        answer = ann.renew(&file, false) => assert_eq!(answer, Ok(204)),
        _ = futures::future::join_all(waiting) => panic!("Ann has waited for all of Eve's renewals"),
    }
}

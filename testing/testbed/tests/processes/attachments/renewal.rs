//! A post never leaves with a file that has expired, and nobody but its owner keeps a file alive.

use links::{Cut, Quality};
use mls_client::{
    Role,
    app::{ErrorReason, GroupStatus, NewFile, Post},
};
use testbed::ship::{Line, SATELLITE, Ship, ShipOptions};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_post_whose_files_have_expired_while_it_waited_uploads_them_again() {
    let (line, gateway_args) = (Line::new(true).unwrap(), vec!["--attachment-retain-seconds=20".into()]);
    let cluster =
        Cluster::prepare(ClusterOptions { secured: false, gateway_args, ..line.cluster_options(1, 1, 0) })
            .unwrap();
    cluster.launch().await.unwrap();
    let gateway = &cluster.gateways()[0];
    let ann = cluster.clients().app("ann", &line.open(gateway.address()).unwrap()).await.unwrap();
    let (bob, file) = (app(&cluster, 0, "bob").await, NewFile::new(vec![7; 100_000], "a.png", "image/png"));
    let (mut groups, mut posts) = (Vec::new(), Vec::new());
    for kind in [GroupKind::Mls, GroupKind::Demls, GroupKind::Dimls] {
        groups.push(with_bob(&ann, &bob, kind).await);
    }
    line.up(Quality { bandwidth: 200_000.try_into().ok(), ..SATELLITE }).unwrap();
    for (group, _) in &groups {
        posts.push(group.post_files("", vec![file.clone(); 12]).await.unwrap());
    }
    for ((group, _), post) in groups.iter().zip(&posts) {
        until("a first file", async || group.item(post).unwrap().unwrap().upload.unwrap().done > 100_000)
            .await;
    }
    line.cut(Cut::Reset).unwrap();
    until("the files to expire", async || count(gateway, "files") == 0).await;
    line.up(Quality::default()).unwrap();
    ann.retry_now();

    for ((_, theirs), post) in groups.iter().zip(&posts) {
        until("the post", async || theirs.item(post).unwrap().is_some()).await;
        for attachment in &theirs.item(post).unwrap().unwrap().attachments {
            assert!(bob.attachment_store().download(attachment, |_, _| {}).await.unwrap() == file.data);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_owner_renews_a_file_or_brings_it_back_and_neither_doubles_the_quota() {
    let cluster = prepare(&["retain-seconds=10", "person-bytes=200000"]);
    cluster.launch().await.unwrap();
    let at = |gateway: usize, person| Caller::new(&cluster, &cluster.gateways()[gateway], person).unwrap();
    let (ann, ann_elsewhere, eve) = (at(0, "ann"), at(1, "ann"), at(1, "eve"));
    let [kept, lapsed] = [(); 2].map(|()| File::random(100_000));
    until_got(&eve, &kept, refused("404 NOT_FOUND")).await;
    assert_eq!((ann.put(&kept).await, ann.put(&lapsed).await), (Ok(201), Ok(201)));
    until("the younger file to expire", async || {
        _ = ann_elsewhere.renew(&kept, false).await;
        eve.renew(&lapsed, false).await == refused("410 DELETED")
    })
    .await;
    assert_eq!(
        (eve.get(&kept).await, at(0, "eve").renew(&lapsed, true).await),
        (Ok(()), refused("410 DELETED"))
    );
    assert_eq!(ann.renew(&lapsed, false).await, refused("404 NOT_FOUND"));
    assert_eq!((ann.renew(&lapsed, true).await, eve.get(&lapsed).await), (Ok(201), Ok(())));

    app(&cluster, 0, "ann").await.delete_account().await.unwrap();
    let left =
        || ["files", "owners", "shared", "expired"].map(|folder| count(&cluster.gateways()[0], folder));
    until("nothing to name Ann", async || left() == [0; 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_that_a_site_had_accepted_is_retried_only_while_its_file_exists() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    ship.cluster.launch().await.unwrap();
    let (ashore, site) = (&ship.ashore(), &ship.aboard(0));
    let ann = ship.cluster.clients().app("ann", ashore.address()).await.unwrap();
    let bob = ship.cluster.clients().app("bob", site.address()).await.unwrap();
    let (hers, his) = with_bob(&ann, &bob, GroupKind::Demls).await;
    let item = |post: &str| his.item(post).unwrap().unwrap();
    let attachments = vec![ann.attachment_store().upload(b"file", "", "", |_, _| {}).await.unwrap()];
    until("the site's copy", async || {
        bob.attachment_store().download(&attachments[0], |_, _| {}).await.is_ok()
    })
    .await;
    his.send("aboard").await.unwrap();
    until("an empty backlog", async || ship.backlog().await.unwrap() == 0).await;
    ship.line.cut(Cut::Reset).unwrap();
    hers.set_role("bob", Role::Banned).await.unwrap();
    let file = || vec![NewFile::new("file", "", "")];
    let posts @ [kept, gone, forwarded] = &[
        his.post_files("", file()).await.unwrap(),
        his.post_files("", file()).await.unwrap(),
        his.post(Post { attachments, ..Post::default() }).await.unwrap(),
    ];
    his.flush().await.unwrap();
    ship.line.up(Quality::default()).unwrap();
    until("all to fail", async || posts.iter().all(|post| item(post).failure.is_some())).await;
    until_sent(site).await;
    for gateway in [ashore, site] {
        fs::remove_file(gateway.data_dir().join("attachments/files").join(&item(gone).attachments[0].hash))
            .unwrap();
    }
    hers.set_role("bob", Role::Member).await.unwrap();
    hers.invite(&["bob"]).await.unwrap();
    until("Bob's return", async || his.state().unwrap().status == GroupStatus::Member).await;

    for post in [gone, kept] {
        his.retry(post).await.unwrap();
    }
    until("the second post", async || hers.item(kept).unwrap().is_some()).await;
    assert_eq!(item(gone).failure.unwrap().reason, ErrorReason::AttachmentUnavailable);
    assert!(hers.item(gone).unwrap().is_none());

    // The site cannot renew Ann's file for him now, but it has the file.
    ship.line.cut(Cut::Reset).unwrap();
    his.retry(forwarded).await.unwrap();
    his.flush().await.unwrap();
    assert!(item(forwarded).failure.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_that_never_left_is_retried_with_a_forwarded_file_of_which_the_site_has_no_copy() {
    let ship = Ship::start(ShipOptions { nodes: 1, ..ShipOptions::default() }).await.unwrap();
    let ann = ship.cluster.clients().app("ann", ship.ashore().address()).await.unwrap();
    let bob = ship.cluster.clients().app("bob", ship.aboard(0).address()).await.unwrap();
    let (hers, his) = with_bob(&ann, &bob, GroupKind::Mls).await;
    let original = hers.post_files("", vec![NewFile::new("file", "", "")]).await.unwrap();
    hers.flush().await.unwrap();
    bob.stop().await;
    let attachments = hers.item(&original).unwrap().unwrap().attachments;
    let post = his.post(Post { attachments, ..Post::default() }).await.unwrap();
    hers.remove(&["bob"]).await.unwrap();
    bob.start().await.unwrap();
    until("its failure", async || his.item(&post).unwrap().unwrap().failure.is_some()).await;
    hers.invite(&["bob"]).await.unwrap();
    until("Bob's return", async || his.state().unwrap().status == GroupStatus::Member).await;
    his.retry(&post).await.unwrap();
    until("the post", async || hers.item(&post).unwrap().is_some()).await;
}

/// A ship whose line was cut after these files of Ann had crossed from its first gateway.
pub(super) async fn ship_with_copies(flags_aboard: &[&str], files: &[File]) -> Ship {
    let ship = Ship::prepare(ShipOptions { nodes: 1, gateways_aboard: 2, ..ShipOptions::default() }).unwrap();
    for gateway in ship.cluster.gateways() {
        gateway.service().add_args(["--attachment-retain-seconds=20".to_owned()]);
    }
    ship.aboard(0).service().add_args(flags_aboard.iter().map(|flag| format!("--attachment-{flag}")));
    ship.cluster.launch().await.unwrap();
    until_linked(&ship).await;
    let ann = Caller::new(&ship.cluster, &ship.aboard(0), "ann").unwrap();
    until_got(&ann, &File::random(16), refused("404 NOT_FOUND")).await;
    for file in files {
        assert_eq!(ann.put(file).await, Ok(201));
        until_sent(&ship.aboard(0)).await;
    }
    ship.line.cut(Cut::Reset).unwrap();
    ship
}

/// Renewals at once make one entry, as soon as the copy is old enough.
async fn renew_until_queued(owner: &Caller, file: &File, site: &Gateway) {
    let before = count(site, "outgoing");
    until("the copy to be old enough", async || {
        let answers = futures::future::join_all([(); 4].map(|()| owner.renew(file, false))).await;
        assert!(answers.iter().all(|answer| *answer == Ok(204)), "{answers:?}");
        count(site, "outgoing") > before
    })
    .await;
    assert_eq!(count(site, "outgoing"), before + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_has_expired_ashore_crosses_again_for_its_owner() {
    let files @ [file] = &[File::random(5000)];
    let ship = ship_with_copies(&[], files).await;
    let at = |gateway: &Gateway| Caller::new(&ship.cluster, gateway, "ann").unwrap();
    let (ashore, neighbour) = (at(&ship.ashore()), at(&ship.aboard(1)));
    until_got(&neighbour, file, Ok(())).await;
    renew_until_queued(&neighbour, file, &ship.aboard(0)).await;
    restart(&ship.aboard(0)).await;
    until_got(&ashore, file, refused("410 DELETED")).await;
    ship.line.up(Quality::default()).unwrap();
    until_got(&ashore, file, Ok(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_site_renews_a_copy_in_place_and_within_the_quota() {
    let files @ [older, renewed] = &[(); 2].map(|()| File::random(300_000));
    let ship = ship_with_copies(&["store-bytes=600000", "person-bytes=300000"], files).await;
    let site = &ship.aboard(0);
    let [ann, eve] = ["ann", "eve"].map(|person| Caller::new(&ship.cluster, site, person).unwrap());
    renew_until_queued(&ann, renewed, site).await;
    assert_eq!(
        (ann.renew(older, false).await, eve.renew(older, false).await),
        (refused("507 QUOTA"), refused("503 PENDING"))
    );
    assert_eq!((eve.get(older).await, eve.get(renewed).await), (Ok(()), Ok(())));
    assert_eq!((count(site, "files"), count(site, "outgoing")), (2, 1));

    let start = ship.line.traffic().unwrap();
    ship.line.up(Quality::default()).unwrap();
    until("the region to renew it", async || {
        _ = ann.renew(renewed, false).await;
        count(&ship.ashore(), "shared") == 1
    })
    .await;
    assert!(ship.line.traffic().unwrap().since(start).outbound < 300_000);
    let left = || ["files", "owners", "shared"].map(|folder| count(site, folder));
    until("the copies to expire", async || left() == [0; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_waits_for_no_backlog_and_a_damaged_copy_is_uploaded_again() {
    let files @ [whole, in_header, in_content] = &[(); 3].map(|()| File::random(5000));
    let ship = ship_with_copies(&[], files).await;
    let site = &ship.aboard(0);
    let ann = Caller::new(&ship.cluster, site, "ann").unwrap();
    ann.put(&File::random(10_000_000)).await.unwrap();
    renew_until_queued(&ann, whole, site).await;

    for (damaged, offset) in [(in_header, 0), (in_content, 100)] {
        let path = site.data_dir().join("attachments/files").join(&damaged.hash);
        let mut stored = fs::read(&path).unwrap();
        stored[offset] ^= 1;
        fs::write(path, stored).unwrap();
        until("the site to ask for it", async || ann.renew(damaged, false).await == refused("404 NOT_FOUND"))
            .await;
        assert_eq!((ann.renew(damaged, true).await, ann.get(damaged).await), (Ok(201), Ok(())));
    }

    ship.line.up(SATELLITE).unwrap();
    shows(site, "attachment_backlog_files", 1).await;
}

/// The region cannot tell this from a site whose clock is behind.
#[tokio::test(flavor = "multi_thread")]
async fn a_site_renews_an_upload_that_is_later_than_its_own() {
    let ship = ship_with_copies(&[], &[]).await;
    let at = |gateway: &Gateway| Caller::new(&ship.cluster, gateway, "ann").unwrap();
    let (ashore, file, probe) = (at(&ship.ashore()), File::random(5000), File::random(5000));
    assert_eq!((at(&ship.aboard(0)).put(&file).await, ashore.put(&file).await), (Ok(201), Ok(201)));
    ashore.put(&probe).await.unwrap();
    until("both files to be old enough", async || {
        ashore.renew(&probe, false).await.unwrap();
        count(&ship.ashore(), "shared") == 1
    })
    .await;
    ship.line.up(Quality::default()).unwrap();
    until_sent(&ship.aboard(0)).await;
    assert_eq!(count(&ship.ashore(), "shared"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_with_a_shorter_retention_time_passes_on_the_renewal_of_a_fetched_copy() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    for (gateway, seconds) in [(ship.ashore(), 100), (ship.aboard(0), 10)] {
        gateway.service().add_args([format!("--attachment-retain-seconds={seconds}")]);
    }
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway| Caller::new(&ship.cluster, gateway, "ann").unwrap();
    let (aboard, file) = (at(&ship.aboard(0)), File::random(5000));
    at(&ship.ashore()).put(&file).await.unwrap();
    until_got(&aboard, &file, Ok(())).await;
    until("the first copy to expire", async || count(&ship.aboard(0), "files") == 0).await;
    until_got(&aboard, &file, Ok(())).await;
    assert_eq!(aboard.renew(&file, false).await, Ok(204));
    until_sent(&ship.aboard(0)).await;
    assert_eq!(count(&ship.ashore(), "shared"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_ends_although_it_takes_longer_than_the_site_keeps_files() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    ship.aboard(0).service().add_args(["--attachment-retain-seconds=4".to_owned()]);
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway| Caller::new(&ship.cluster, gateway, "ann").unwrap();
    let file = File::random(300_000);
    at(&ship.ashore()).put(&file).await.unwrap();
    ship.line.up(Quality { bandwidth: 50_000.try_into().ok(), ..Quality::default() }).unwrap();
    until_got(&at(&ship.aboard(0)), &file, Ok(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queue_entry_of_a_dropped_upload_renews_nobody_elses() {
    let files @ [file] = &[File::random(5000)];
    let ship = ship_with_copies(&[], files).await;
    let (site, eve) = (&ship.aboard(0), hex::encode(group_log::account::digest(b"eve")));
    // As it remains when Eve's upload was dropped, and the site has since fetched Ann's.
    let entry = format!("attachments/outgoing/{}.{}.{eve}.5000.main", u64::MAX, file.hash);
    fs::write(site.data_dir().join(entry), "").unwrap();
    restart(site).await;
    let bob = Caller::new(&ship.cluster, &ship.ashore(), "bob").unwrap();
    until_got(&bob, file, refused("410 DELETED")).await;
    ship.line.up(Quality::default()).unwrap();
    until_sent(site).await;
    assert_eq!(bob.get(file).await, refused("410 DELETED"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_at_a_site_is_ignored_although_the_owner_has_since_brought_the_file_back() {
    let ship = Ship::prepare(ShipOptions { nodes: 1, ..ShipOptions::default() }).unwrap();
    ship.ashore().service().add_args(["--attachment-retain-seconds=8".to_owned()]);
    ship.cluster.launch().await.unwrap();
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (ann, eve, file) = (at(&ship.ashore(), "ann"), at(&ship.aboard(0), "eve"), File::random(5000));
    ann.put(&file).await.unwrap();
    until_got(&ann, &file, refused("410 DELETED")).await;
    ship.line.cut(Cut::Reset).unwrap();
    assert_eq!((eve.put(&file).await, ann.renew(&file, true).await), (Ok(201), Ok(201)));
    app(&ship.cluster, 0, "ann").await.delete_account().await.unwrap();
    ship.line.up(Quality::default()).unwrap();
    until_sent(&ship.aboard(0)).await;
    assert_eq!(at(&ship.ashore(), "bob").get(&file).await, refused("410 DELETED"));
}

//! One store against strangers, revoked devices, broken uploads, limits, restarts, expiry and erasure.

use std::convert::Infallible;

use futures::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use testbed::s3::{self, S3};
use tonic::body::Body;

use super::*;
use crate::full_file_system::Tmpfs;

const LIMITS: [&str; 2] = ["person-bytes=3000000", "store-bytes=5000000"];

/// Sends half of a file, and then nothing.
async fn put_half(caller: Caller, file: File) -> Result<u16, String> {
    let half = stream::iter([Ok::<_, Infallible>(Frame::data(file.data.slice(..file.data.len() / 2)))]);
    caller
        .put_body(&file.hash, file.data.len(), Body::new(StreamBody::new(half.chain(stream::pending()))))
        .await
}

async fn is_safe_to_expose(cluster: &Cluster, is_stored: impl AsyncFn(&File) -> bool) {
    let gateways = cluster.gateways();
    let at = |gateway: usize, person| Caller::new(cluster, &gateways[gateway], person).unwrap();
    let (ann, eve, elsewhere, file) = (at(0, "ann"), at(0, "eve"), at(1, "eve"), File::random(2_000_000));
    let mut nobody = eve.clone();
    nobody.headers.clear();
    assert_eq!(nobody.put(&file).await, refused("401 UNAUTHENTICATED"));
    let forged = File { hash: file.hash.clone(), ..File::random(100) };
    assert_eq!(eve.put(&forged).await, refused("400 HASH_MISMATCH"));
    assert_eq!(eve.get(&file).await, refused("404 NOT_FOUND"));
    assert_eq!(eve.put(&File::random((32 << 20) + 17)).await, refused("413 TOO_LARGE"));
    for hash in [file.hash.to_uppercase(), "..%2fCURRENT".into(), String::new()] {
        assert_eq!(eve.get(&File { hash, ..file.clone() }).await, refused("400 MALFORMED"));
    }

    // An unfinished upload cannot be read, counts for the quota, and leaves nothing behind.
    let unfinished = tokio::spawn(put_half(ann.clone(), file.clone()));
    until("the upload to begin", async || count(&gateways[0], "spool") == 1).await;
    assert_eq!(eve.get(&file).await, refused("404 NOT_FOUND"));
    assert_eq!(ann.put(&File::random(1_500_000)).await, refused("507 QUOTA"));
    restart(&gateways[0]).await;
    assert!(unfinished.await.unwrap().is_err() && count(&gateways[0], "spool") == 0);

    assert_eq!((ann.put(&file).await, ann.put(&file).await), (Ok(201), Ok(204)));
    assert_eq!(eve.put(&forged).await, refused("400 HASH_MISMATCH"));
    restart(&gateways[0]).await;
    until_got(&elsewhere, &file, Ok(())).await;
    assert_eq!(elsewhere.put(&file).await, Ok(204));
    assert_eq!(nobody.get(&file).await, refused("401 UNAUTHENTICATED"));
    assert_eq!(ann.put(&File::random(1_500_000)).await, refused("507 QUOTA"));
    let (page, empty) = (File::of("<script>alert(1)</script>"), File::of(""));
    for small in [&page, &empty, &File::random(2_500_000)] {
        assert_eq!(
            (eve.with("content-type", "text/html").put(small).await, elsewhere.get(small).await),
            (Ok(201), Ok(()))
        );
    }
    let served = ann.open(&page.hash).await.unwrap();
    let headers =
        ["content-type", "x-content-type-options", "content-disposition"].map(|name| &served.headers()[name]);
    assert_eq!(headers, ["application/octet-stream", "nosniff", "attachment"]);
    assert_eq!(at(0, "cid").put(&File::random(1_000_000)).await, refused("507 STORE_FULL"));

    let (laptop, phone, bob) = (
        app(cluster, 0, "ann;device=laptop").await,
        app(cluster, 0, "ann;device=phone").await,
        app(cluster, 0, "bob").await,
    );
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        let (group, _) = with_bob(&laptop, &bob, kind).await;
        let put = async |person| {
            at(0, person).with("concordat-group", &group.id().to_string()).put(&File::random(16)).await
        };
        assert_eq!((put("bob").await, put("eve").await), (Ok(201), refused("403 PERMISSION_DENIED")));
        group.remove(&["bob"]).await.unwrap();
        until("Bob to be refused", async || put("bob").await == refused("403 PERMISSION_DENIED")).await;
    }
    let stolen = ann.with("concordat-device", &phone.device_header().unwrap());
    let running = tokio::spawn(put_half(stolen.clone(), File::random(1000)));
    until("the upload to begin", async || count(&gateways[0], "spool") == 1).await;
    laptop.revoke_client("ann;device=phone").await.unwrap();
    assert_eq!(running.await.unwrap(), refused("401 DEVICE_REVOKED"));
    assert_eq!((stolen.get(&file).await, eve.get(&file).await), (refused("401 DEVICE_REVOKED"), Ok(())));
    assert!(is_stored(&file).await && count(&gateways[0], "spool") == 0);

    laptop.delete_account().await.unwrap();
    until("Ann's file to be deleted", async || !is_stored(&file).await).await;
    assert_eq!(
        (elsewhere.put(&file).await, elsewhere.get(&file).await),
        (refused("410 DELETED"), refused("410 DELETED"))
    );
    assert_eq!(eve.get(&page).await, Ok(()));

    gateways[0].service().add_args(["--attachment-retain-seconds=2".into()]);
    restart(&gateways[0]).await;
    let brief = File::random(16);
    until("a file to expire, although it is uploaded again and again", async || {
        eve.put(&brief).await == refused("410 DELETED")
    })
    .await;
    until("it to be deleted", async || !is_stored(&brief).await && !is_stored(&page).await).await;
    until("the room to be free", async || eve.put(&File::random(2_900_000)).await == Ok(201)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_safe_to_expose() {
    let cluster = prepare(&LIMITS);
    cluster.launch().await.unwrap();
    let has = |gateway: &Gateway, file: &File| {
        gateway.data_dir().join("attachments/files").join(&file.hash).exists()
    };
    is_safe_to_expose(&cluster, async |file| cluster.gateways().iter().any(|gateway| has(gateway, file)))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_is_safe_to_expose() {
    let Ok(weed) = s3::program().inspect_err(|why| eprintln!("S3: SKIPPED, {why}")) else { return };
    let cluster = prepare(&LIMITS);
    let s3 = S3::start(weed, &cluster).await.unwrap();
    cluster.launch().await.unwrap();
    is_safe_to_expose(&cluster, async |file| {
        s3.listing().await.unwrap().contains(&format!("files/{}", file.hash))
    })
    .await;
    s3.service.kill().await.unwrap();
    let (cid, file) = (app(&cluster, 0, "cid").await, mls_client::app::NewFile::new("file", "", ""));
    let group = cid.create(NewGroup::default()).await.unwrap();
    let (with_file, behind_it) =
        (group.post_files("", vec![file]).await.unwrap(), group.post("text").await.unwrap());
    group.flush().await.unwrap();
    assert!(group.item(&with_file).unwrap().unwrap().failure.unwrap().message.contains("STORE_UNAVAILABLE"));
    assert_eq!(group.item(&behind_it).unwrap().unwrap().delivery, mls_client::app::Delivery::Sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_of_two_simultaneous_uploads_to_a_bucket_replaces_the_other() {
    let Ok(weed) = s3::program().inspect_err(|why| eprintln!("S3: SKIPPED, {why}")) else { return };
    let cluster = prepare(&[]);
    let s3 = S3::start(weed, &cluster).await.unwrap();
    cluster.launch().await.unwrap();
    let [ann, eve] = [(0, "ann"), (1, "eve")]
        .map(|(at, name)| Caller::new(&cluster, &cluster.gateways()[at], name).unwrap());
    let mut of_ann = Vec::new();
    for file in [(); 12].map(|()| File::random(2_000_000)) {
        if tokio::try_join!(ann.put(&file), eve.put(&file)).unwrap().0 == 201 {
            of_ann.push(file);
        }
    }
    assert!(!of_ann.is_empty());
    app(&cluster, 0, "eve").await.delete_account().await.unwrap();
    let records = async || s3.listing().await.unwrap().matches("owners/").count();
    until("Eve's uploads to be deleted", async || records().await <= of_ann.len()).await;
    for file in &of_ann {
        assert_eq!(ann.get(file).await, Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_can_erase_the_uploads_of_a_person_without_a_device() {
    let cluster = prepare(&[]);
    cluster.launch().await.unwrap();
    let (zed, node) = (Caller::new(&cluster, &cluster.gateways()[0], "zed").unwrap(), &cluster.nodes()[0]);
    let file = File::random(1000);
    zed.put(&file).await.unwrap();
    let refusal = cluster.operate(node, &["erase", "--person", "zed", "--yes"]).await.unwrap_err();
    assert!(refusal.to_string().contains("--unregistered"), "{refusal}");
    cluster.operate(node, &["erase", "--person", "zed", "--unregistered", "--yes"]).await.unwrap();
    let bob = Caller::new(&cluster, &cluster.gateways()[0], "bob").unwrap();
    until_got(&bob, &file, refused("410 DELETED")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_that_the_store_has_failed_is_repeated_before_the_next_sweep() {
    let cluster = prepare(&[]);
    cluster.launch().await.unwrap();
    let gateway = &cluster.gateways()[0];
    Caller::new(&cluster, gateway, "ann").unwrap().put(&File::random(1000)).await.unwrap();
    let [files, aside] = ["files", "aside"].map(|name| gateway.data_dir().join("attachments").join(name));
    fs::rename(&files, &aside).unwrap();
    // A link to itself, so that every access fails.
    std::os::unix::fs::symlink(&files, &files).unwrap();
    app(&cluster, 0, "ann").await.delete_account().await.unwrap();
    until("a failure", async || gateway.service().log_tail().contains("of an erased person yet")).await;
    let link = files.with_file_name("link");
    std::os::unix::fs::symlink(&aside, &link).unwrap();
    fs::rename(&link, &files).unwrap();
    until("the file to be deleted", async || count(gateway, "aside") == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_store_is_named_before_anybody_uploads() {
    let cluster = prepare(&[]);
    let gateway = &cluster.gateways()[0];
    let obstacle = gateway.data_dir().join("attachments/probe");
    fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
    fs::write(&obstacle, "").unwrap();
    cluster.launch().await.unwrap();
    let usable =
        async || gateway.service().metrics().await.unwrap().sum("concordat_gateway_attachment_store_usable");
    until("the metric", async || usable().await == Some(0.0)).await;
    assert!(
        fs::read_to_string(gateway.service().log_path())
            .unwrap()
            .contains("cannot write to the attachment store")
    );
    fs::remove_file(obstacle).unwrap();
    until("the recovery", async || usable().await == Some(1.0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_leave_the_end_of_a_disk_to_messages() {
    let cluster = prepare(&[]);
    let Some(disk) = Tmpfs::mount(cluster.gateways()[0].data_dir()) else { return };
    cluster.launch().await.unwrap();
    fs::write(disk.0.join("other"), vec![0; 450 << 20]).unwrap();
    let (ann, file) = (Caller::new(&cluster, &cluster.gateways()[0], "ann").unwrap(), File::random(1000));
    assert_eq!(ann.put(&file).await, refused("507 STORE_FULL"));
    let (group, _) =
        with_bob(&app(&cluster, 0, "ann").await, &app(&cluster, 0, "bob").await, GroupKind::Demls).await;
    group.send("still works").await.unwrap();
    fs::remove_file(disk.0.join("other")).unwrap();
    assert_eq!(ann.put(&file).await, Ok(201));
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_parts_are_deleted_after_an_hour_and_those_from_a_site_after_a_week() {
    let cluster = prepare(&[]);
    let store = cluster.gateways()[0].data_dir().join("attachments");
    let ages = [("parts", 50), ("parts", 70), ("uplink-parts", 6 * 24 * 60), ("uplink-parts", 8 * 24 * 60)];
    let parts = ages.map(|(folder, minutes)| {
        fs::create_dir_all(store.join(folder)).unwrap();
        let path = store.join(format!("{folder}/{}.{}.0.9", File::random(16).hash, "07".repeat(16)));
        let written = std::time::SystemTime::now() - Duration::from_secs(60 * minutes);
        fs::File::create(&path).unwrap().set_modified(written).unwrap();
        path
    });
    cluster.launch().await.unwrap();
    until("the old parts to be deleted", async || !parts[1].exists() && !parts[3].exists()).await;
    assert_eq!(parts.map(|part| part.exists()), [true, false, true, false]);
}

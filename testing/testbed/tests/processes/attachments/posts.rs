//! Posts whose files wait in the outbox, in every kind of group.

use links::{Cut, Quality};
use mls_client::app::{Attachment, ConnectionState, ErrorReason, NewFile, Page, Picture};
use testbed::{
    Signal,
    ship::{Line, SATELLITE},
};
use tokio::sync::Notify;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn posts_with_files_keep_their_order_and_one_that_is_refused_holds_up_nothing() {
    let cluster = prepare(&[]);
    cluster.gateways()[0].service().set_env("CONCORDAT_ATTACHMENT_PERSON_BYTES", "1000000");
    cluster.launch().await.unwrap();
    let (ann, bob, gateway) =
        (app(&cluster, 0, "ann").await, app(&cluster, 0, "bob").await, &cluster.gateways()[0]);
    let picture = Picture { width: 4, height: 3, preview: "small".into(), preview_type: "image/png".into() };
    let file = |bytes| NewFile::new(vec![7; bytes], "a.png", "image/png");
    let texts = |group: &Group| {
        Vec::from_iter(group.timeline(&Page::default()).unwrap().items.into_iter().map(|item| item.text))
    };
    let mut failed = Vec::new();
    for kind in [GroupKind::Mls, GroupKind::Demls, GroupKind::Dimls] {
        let (group, theirs) = with_bob(&ann, &bob, kind).await;
        gateway.service().signal(Signal::Stop).await.unwrap();
        let cancelled = group.post_files("cancelled", vec![file(10)]).await.unwrap();
        let first = group
            .post_files("draft", vec![file(10), file(100_000).with_picture(picture.clone())])
            .await
            .unwrap();
        let large = group.post_files("draft", vec![file(1_000_000)]).await.unwrap();
        group.edit(&first, "first").await.unwrap();
        group.edit(&large, "large").await.unwrap();
        group.post("last").await.unwrap();
        let item = |id| group.item(id).unwrap().unwrap();
        let unsent = item(&cancelled).attachments.remove(0);
        assert!(ann.queued_file(&unsent).unwrap().is_some());
        group.delete_message(&cancelled).await.unwrap();
        assert_eq!((ann.queued_file(&unsent).unwrap(), item(&first).upload.unwrap().total), (None, 100_042));
        gateway.service().signal(Signal::Cont).await.unwrap();

        until("the posts", async || texts(&theirs).len() >= 2).await;
        assert_eq!(texts(&theirs), ["first", "last"], "{kind:?}");
        let received = theirs.item(&first).unwrap().unwrap();
        assert_eq!(received.pictures, [None, Some(picture.clone())]);
        assert!(
            bob.attachment_store().download(&received.attachments[1], |_, _| {}).await.unwrap()
                == [7; 100_000]
        );
        let understated = Attachment { size: 99_999, ..received.attachments[1].clone() };
        let error = bob.attachment_store().download(&understated, |_, _| {}).await.map(drop).unwrap_err();
        assert_eq!(error.reason, ErrorReason::AttachmentInvalid);
        assert_eq!(ann.queued_file(&received.attachments[1]).unwrap(), None);
        assert_eq!((item(&first).upload, item(&large).failure.unwrap().reason), (None, ErrorReason::Quota));
        failed.push((group, theirs, large));
    }
    gateway.service().set_env("CONCORDAT_ATTACHMENT_PERSON_BYTES", "9000000");
    restart(gateway).await;
    for (group, theirs, large) in failed {
        group.retry(&large).await.unwrap();
        until("the retried post", async || texts(&theirs) == ["first", "last", "large"]).await;
        bob.attachment_store()
            .download(&theirs.item(&large).unwrap().unwrap().attachments[0], |_, _| {})
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_transfer_shows_progress_delays_no_removal_or_invitation_survives_outages_and_ends_with_its_client()
 {
    let line = Line::new(true).unwrap();
    // The gateway's certificate does not name the line's address.
    let cluster =
        Cluster::prepare(ClusterOptions { secured: false, ..line.cluster_options(1, 1, 0) }).unwrap();
    cluster.launch().await.unwrap();
    let address = line.open(cluster.gateways()[0].address()).unwrap();
    let ann = cluster.clients().app("ann", &address).await.unwrap();
    let bob = app(&cluster, 0, "bob").await;
    let (group, theirs) = with_bob(&ann, &bob, GroupKind::Mls).await;
    group.rename("Harbour").await.unwrap();
    line.up(SATELLITE).unwrap();
    let post = group.post_files("", vec![NewFile::new(vec![7; 8_000_000], "a", "image/png")]).await.unwrap();
    let item = || group.item(&post).unwrap().unwrap();
    until("some progress", async || {
        item().upload.is_some_and(|upload| (1..upload.total).contains(&upload.done))
    })
    .await;
    theirs.leave().await.unwrap();
    until("Bob's removal", async || group.state().unwrap().members.len() == 1).await;
    let _cid = app(&cluster, 0, "cid").await;
    tokio::time::timeout(TIMEOUT, group.invite(&["cid"])).await.unwrap().unwrap();
    assert!(item().upload.is_some());
    for _ in 0..3 {
        line.cut(Cut::Reset).unwrap();
        until("the outage", async || ann.connection() == ConnectionState::Offline).await;
        line.up(SATELLITE).unwrap();
        // That takes 8 s, so the three outages span more than the 15 s after which a failing upload is given up.
        let start = line.traffic().unwrap();
        until("another attempt", async || line.traffic().unwrap().since(start).outbound > 256_000).await;
    }
    line.up(Quality::default()).unwrap();
    group.flush().await.unwrap();

    line.up(SATELLITE).unwrap();
    let (store, file, begun) = (ann.attachment_store(), item().attachments.remove(0), Notify::new());
    let stop = async {
        begun.notified().await;
        ann.stop().await;
    };
    let (downloaded, ()) = tokio::join!(store.download(&file, |_, _| begun.notify_one()), stop);
    assert!(downloaded.map(drop).unwrap_err().message.contains("closed"));
}

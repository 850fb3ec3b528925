//! Transfers that are cut continue where they were, and those beyond the gateway's limits wait.

use futures::future::try_join_all;
use http::Request;
use http_body_util::{BodyExt, Full};
use links::{Cut, Quality};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use testbed::ship::{Line, ShipOptions};
use tonic::body::Body;

use super::*;

/// Sends a part, and returns how many bytes the store has then, unless that is all.
async fn put_part(caller: &Caller, file: &File, start: usize, end: usize) -> Option<usize> {
    let request = Request::put(format!("/attachments/{}?size={}&offset={start}", file.hash, file.data.len()));
    let body = Body::new(Full::new(file.data.slice(start..end)));
    let response = caller.send(request.header("content-length", end - start), body).await.unwrap();
    let received = || response.headers()["concordat-received"].to_str().unwrap().parse().unwrap();
    (response.status() == 202).then(received)
}

/// Uploads a file in drawn parts, which overlap or leave gaps, and reads drawn ranges of it.
async fn check_parts(seed: u64, writer: &Caller, stranger: &Caller, readers: &[&Caller]) -> File {
    let mut rng = StdRng::seed_from_u64(seed);
    let (size, mut received) = (rng.random_range(1_000_000..2_000_000), 0_usize);
    let file = File::random(size);
    while received < size {
        let start = (received + 100_000).saturating_sub(rng.random_range(0..600_000)).min(size);
        let end = size.min(start + rng.random_range(0..900_000));
        received = if start <= received { received.max(end) } else { received };
        assert_eq!(writer.get(&file).await.ok(), None, "seed {seed}: an incomplete file was served");
        assert_eq!(
            put_part(stranger, &file, 0, 0).await,
            Some(0),
            "seed {seed}: parts belong to their sender"
        );
        let answer = put_part(writer, &file, start, end).await;
        // After a gap the count is exact too, because nothing was written.
        assert_eq!(answer, (received < size).then_some(received), "seed {seed}: {start}..{end}");
    }
    assert_eq!(put_part(writer, &file, size, size).await, None);
    for reader in readers {
        until_got(reader, &file, Ok(())).await;
        let (start, length) = (rng.random_range(0..size), rng.random_range(1..size));
        let end = size.min(start + length);
        let response = reader
            .with("range", &format!("bytes={start}-{}", start + length - 1))
            .open(&file.hash)
            .await
            .unwrap();
        assert_eq!(response.status(), 206);
        assert_eq!(response.headers()["content-range"], format!("bytes {start}-{}/{size}", end - 1));
        assert!(response.collect().await.unwrap().to_bytes() == file.data[start..end], "seed {seed}");
        assert_eq!(
            reader.with("range", &format!("bytes={size}-")).get(&file).await,
            refused("416 MALFORMED")
        );
    }
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_arrives_in_any_parts_at_a_store_or_through_a_gateway_without_one() {
    let cluster =
        Cluster::prepare(ClusterOptions { nodes: 1, gateways: 2, ..ClusterOptions::default() }).unwrap();
    let gateways = cluster.gateways();
    gateways[0].service().add_args([format!("--data-dir={}", gateways[0].data_dir().display())]);
    cluster.launch().await.unwrap();
    let at = |gateway: usize, person| Caller::new(&cluster, &gateways[gateway], person).unwrap();
    let (direct, indirect, eve) = (at(0, "ann"), at(1, "ann"), at(0, "eve"));
    until("the store to be offered", async || indirect.put(&File::random(16)).await.is_ok()).await;
    for seed in 0..4 {
        check_parts(seed, [&direct, &indirect][seed as usize % 2], &eve, &[&direct, &indirect]).await;
    }

    let file = File::random(1000);
    assert_eq!(put_part(&direct, &file, 0, 400).await, Some(400));
    restart(&gateways[0]).await;
    until_got(&direct, &file, refused("404 NOT_FOUND")).await;
    assert_eq!(put_part(&direct, &file, 0, 0).await, Some(400));
    let forged = File { hash: format!("{}?size=1000&offset=400", file.hash), ..File::random(600) };
    assert_eq!(direct.put(&forged).await, refused("400 HASH_MISMATCH"));
    assert_eq!(put_part(&direct, &file, 0, 0).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_a_site_gets_in_parts_crosses_its_uplink() {
    let ship =
        Ship::start(ShipOptions { nodes: 1, is_narrow: false, ..ShipOptions::default() }).await.unwrap();
    let at = |gateway: &Gateway, person| Caller::new(&ship.cluster, gateway, person).unwrap();
    let (ann, eve, ashore) =
        (at(&ship.aboard(0), "ann"), at(&ship.aboard(0), "eve"), at(&ship.ashore(), "bob"));
    check_parts(4, &ann, &eve, &[&ann, &ashore]).await;
    until_sent(&ship.aboard(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_finishes_transfers_on_a_line_that_never_lasts_for_a_whole_file() {
    const BYTES: u64 = 3_000_000;
    let line = Line::new(true).unwrap();
    // The gateway's certificate does not name the line's address.
    let cluster =
        Cluster::prepare(ClusterOptions { secured: false, ..line.cluster_options(1, 1, 0) }).unwrap();
    cluster.launch().await.unwrap();
    let address = line.open(cluster.gateways()[0].address()).unwrap();
    let ann = cluster.clients().app("ann", &address).await.unwrap();
    let quality = Quality { bandwidth: 1_000_000.try_into().ok(), ..Quality::default() };
    line.up(quality).unwrap();
    let cutting = async {
        loop {
            let start = line.traffic().unwrap();
            let carried = || Some(line.traffic().unwrap().since(start)).map(|all| all.outbound + all.inbound);
            until("a third of the file", async || carried() > Some(BYTES / 3)).await;
            line.cut(Cut::Reset).unwrap();
            line.up(quality).unwrap();
        }
    };
    let (store, data) = (ann.attachment_store(), File::random(BYTES as usize).data);
    let transferring = async {
        let attachment = store.upload(&data, "", "", |_, _| {}).await.unwrap();
        store.download(&attachment, |_, _| {}).await.unwrap()
    };
    tokio::select! {
        downloaded = transferring => assert!(downloaded == data),
        () = cutting => {}
    }
    let traffic = line.traffic().unwrap();
    assert!(traffic.outbound.max(traffic.inbound) < BYTES * 3 / 2, "{traffic:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_queues_the_transfers_that_exceed_the_limits_of_its_gateway() {
    // 100 files take 18 s of this rate, which is more than the burst.
    let cluster = prepare(&["person-rate=1200000"]);
    cluster.launch().await.unwrap();
    let ann = app(&cluster, 0, "ann").await;
    let (store, data) = (ann.attachment_store(), File::random(150_000).data);
    let attachment = store.upload(&data, "", "", |_, _| {}).await.unwrap();
    let gallery = try_join_all((0..100).map(|_| store.download(&attachment, |_, _| {}))).await.unwrap();
    assert!(gallery.iter().all(|picture| *picture == data));
}

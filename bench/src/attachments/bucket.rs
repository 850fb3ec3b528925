//! One gateway in front of SeaweedFS. Every connection uses TLS.

use std::{
    convert::Infallible,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Error, ensure};
use bytes::Bytes;
use futures::{future::try_join_all, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use rand::Rng;
use sha2::{Digest, Sha256};
use testbed::{
    Cluster, ClusterOptions,
    files::{Caller, File},
    s3::{self, S3},
};
use tonic::body::Body;

use super::{Figures, spread};
use crate::process;

const BYTES: usize = 32 << 20;

async fn start(dir: &Path) -> anyhow::Result<(Cluster, S3)> {
    let gateway_args = vec![
        format!("--attachment-dir={}", dir.join("spool").display()),
        format!("--attachment-person-rate={}", 1_u64 << 40),
    ];
    let cluster = Cluster::prepare(ClusterOptions {
        nodes: 1,
        gateways: 1,
        gateway_args,
        dir: Some(dir.into()),
        ..ClusterOptions::default()
    })?;
    let s3 = S3::start(s3::program()?, &cluster).await?;
    cluster.launch().await?;
    Ok((cluster, s3))
}

/// Like ciphertext, it cannot be compressed.
fn noise() -> Vec<u8> {
    let mut data = vec![0; BYTES];
    rand::rng().fill_bytes(&mut data);
    data
}

async fn drain<B: http_body::Body<Data = Bytes, Error: Into<Error>> + Unpin>(
    response: Response<B>,
) -> anyhow::Result<()> {
    let (mut body, mut bytes) = (response.into_body(), 0);
    while let Some(frame) = body.frame().await {
        bytes += frame.map_err(Into::into)?.data_ref().map_or(0, Bytes::len);
    }
    ensure!(bytes == BYTES, "got {bytes} bytes of {BYTES}");
    Ok(())
}

async fn seconds<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<f64> {
    let began = Instant::now();
    work.await.map(|_| began.elapsed().as_secs_f64())
}

pub(super) async fn rate(dir: &Path, rounds: u8) -> anyhow::Result<Figures> {
    let (cluster, s3) = start(dir).await?;
    let (ann, mut data, mut times) =
        (Caller::new(&cluster, &cluster.gateways()[0], "ann")?, noise(), Vec::new());
    for round in 0..=rounds {
        data[0] = round;
        let file = File::of(data.clone());
        let url = s3.open_url(&file.hash);
        times.push([
            seconds(async { Ok(s3.client.send(Request::put(&url).body(file.data.clone())?).await?) }).await?,
            seconds(async { drain(s3.client.send(Request::get(&url).body(Bytes::new())?).await?).await })
                .await?,
            seconds(async { ann.put(&file).await.map_err(Error::msg) }).await?,
            seconds(async { drain(ann.open(&file.hash).await.map_err(Error::msg)?).await }).await?,
        ]);
    }
    // The first round opens connections and volumes.
    let median = |column: usize| spread(times[1..].iter().map(|round| round[column])).map(|all| all.median);
    let ([up_alone, down_alone, up, down], megabytes) =
        ([median(0)?, median(1)?, median(2)?, median(3)?], BYTES as f64 / 1e6);
    Ok(vec![
        ("MB/s up, S3 alone", megabytes / up_alone),
        ("MB/s up, through the gateway", megabytes / up),
        ("MB/s down, S3 alone", megabytes / down_alone),
        ("MB/s down, through the gateway", megabytes / down),
        ("up and down, as a share of the rate of S3 alone", (up_alone + down_alone) / (up + down)),
    ])
}

/// Each transfer is of another person, on its own connection.
pub(super) async fn memory(dir: &Path, transfers: u8) -> anyhow::Result<Figures> {
    let (cluster, _s3) = start(dir).await?;
    let (gateway, common) = (&cluster.gateways()[0], Bytes::from(noise()).slice(1..));
    let (hasher, mut people) = (Sha256::new_with_prefix(&common), Vec::new());
    for last in 0..transfers {
        let hash = hex::encode(hasher.clone().chain_update([last]).finalize());
        people.push((Caller::new(&cluster, gateway, &format!("person-{last}"))?, hash, last));
    }
    let id = gateway.service().id().context("the gateway has ended")?;
    let idle = process::memory(id)?.anonymous;
    let uploads = people.iter().map(async |(caller, hash, last)| {
        let frames = [common.clone(), vec![*last].into()].map(|data| Ok::<_, Infallible>(Frame::data(data)));
        caller
            .put_body(hash, BYTES, Body::new(StreamBody::new(stream::iter(frames))))
            .await
            .map_err(Error::msg)
    });
    let downloads = people
        .iter()
        .map(async |(caller, hash, _)| drain(caller.open(hash).await.map_err(Error::msg)?).await);
    let each = |peak: u64| peak.saturating_sub(idle) as f64 / 1e6 / f64::from(transfers);
    Ok(vec![
        ("MB of the gateway's memory for each upload", each(peak(id, try_join_all(uploads)).await?)),
        ("MB of the gateway's memory for each download", each(peak(id, try_join_all(downloads)).await?)),
    ])
}

async fn peak<T>(id: u32, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<u64> {
    let (mut work, mut peak) = (std::pin::pin!(work), 0);
    loop {
        peak = peak.max(process::memory(id)?.anonymous);
        if let Ok(ended) = tokio::time::timeout(Duration::from_millis(20), &mut work).await {
            return ended.map(|_| peak);
        }
    }
}

//! Attachments at a gateway whose clock is wrong.

use std::{sync::Arc, time::Duration};

use futures::TryStreamExt;
use mls_client::{GrpcTransport, Transport};
use mls_gateway::files::FilesConfig;
use ordering_service::{dev::DevCluster, server::Seams};
use service_kit::{
    clock::{ManualClock, SystemClock, WallClock},
    net::tcp_network,
};
use tempfile::TempDir;
use testbed::{files::File, in_process::GatewayBuilder, wait::eventually};

use crate::{DEADLINE, id};

const YEAR_MS: u64 = 365 * 86_400_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_expire_by_the_time_of_the_cluster() {
    let dir = TempDir::new().unwrap();
    let cluster = DevCluster::start_with(dir.path(), 1, 1, Seams::system(), |_| {}).await.unwrap();
    let start = async |clock: &ManualClock, seconds| {
        let files = FilesConfig {
            folder: Some(dir.path().join("attachments")),
            lifetime: Duration::from_secs(seconds),
            ..FilesConfig::default()
        };
        let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), tcp_network()).await;
        let gateway = gateway
            .with(|parts| (parts.files, parts.clock) = (Some(files), Arc::new(clock.clone())))
            .start()
            .await;
        (GrpcTransport::new(&format!("http://{}", gateway.address()), &id("ann")).unwrap(), gateway)
    };
    let file = File::random(1000);
    let read = async |calls: &GrpcTransport| {
        calls.get_file(&file.hash).try_collect::<Vec<_>>().await.map(|all| all.concat())
    };

    let clock = ManualClock::at_ms(SystemClock.now_ms());
    let (calls, gateway) = start(&clock, 3600).await;
    let put = async || calls.put_file(&file.hash, None, file.data.clone()).try_collect::<Vec<_>>().await.ok();
    eventually("the upload", DEADLINE, put).await.unwrap();
    clock.advance_ms(YEAR_MS);
    assert_eq!(read(&calls).await.unwrap(), file.data, "after a jump");
    gateway.stop().await;

    let (calls, gateway) = start(&clock, 3600).await;
    let is_final = async |calls: &GrpcTransport| {
        Some(read(calls).await).filter(|read| !read.as_ref().is_err_and(|error| error.is_temporary()))
    };
    let after_a_start = eventually("an answer", DEADLINE, async || is_final(&calls).await).await.unwrap();
    assert_eq!(after_a_start.unwrap(), file.data);
    gateway.stop().await;

    // By this clock the file would last for another year.
    let (calls, _gateway) = start(&ManualClock::at_ms(SystemClock.now_ms() - YEAR_MS), 1).await;
    let refusal = eventually("the expiry", DEADLINE, async || is_final(&calls).await?.err()).await.unwrap();
    assert!(refusal.message.contains("DELETED"), "{refusal}");
}

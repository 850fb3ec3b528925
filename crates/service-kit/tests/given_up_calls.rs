//! Calls that are given up cost the others on their connection nothing.

#![allow(clippy::unwrap_used)] // A panic in a test is its report.

use std::{io, time::Duration};

use futures::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream,
};
use service_kit::{
    channel::Channel,
    net::{Incoming, Io, Network},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split},
    time::{sleep, timeout},
};
use tonic::transport::{Endpoint, Server};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

/// How long what the server says is on its way.
const DELAY: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 1 << 20;

/// Whoever dials gets a server in memory, whose answers are late.
struct FarAway;

impl Network for FarAway {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Io>> {
        let ((client, near), (far, server)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (split(near), split(far));
        tokio::spawn(async move { copy(&mut from_client, &mut to_server).await });
        tokio::spawn(async move {
            let mut bytes = vec![0; BUFFER_BYTES];
            while let Ok(count @ 1..) = from_server.read(&mut bytes).await {
                sleep(DELAY).await;
                to_client.write_all(&bytes[..count]).await?;
            }
            io::Result::Ok(())
        });
        let (_, health) = tonic_health::server::health_reporter();
        let incoming = stream::iter([io::Result::Ok(Io::new(server, None))]).chain(stream::pending());
        tokio::spawn(Server::builder().add_service(health).serve_with_incoming(incoming));
        Box::pin(async { Ok(Io::new(client, None)) })
    }

    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Incoming>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn late_answers_to_thousands_of_them_do_not_end_a_stream_beside_them() {
    let channel = Channel::lazy(&Endpoint::from_static("http://far.invalid"), std::sync::Arc::new(FarAway));
    let mut health = HealthClient::new(channel);
    let mut watched = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    watched.next().await.unwrap().unwrap();

    let calls = (0..2000).map(|_| async { health.clone().check(HealthCheckRequest::default()).await });
    timeout(DELAY / 2, join_all(calls)).await.expect_err("the answers are late");

    // Its answer comes behind all of those.
    health.check(HealthCheckRequest::default()).await.unwrap();
    assert!(timeout(DELAY, watched.next()).await.is_err(), "the stream has neither ended nor failed");
}

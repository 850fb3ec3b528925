use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex, split},
    time::{sleep, timeout},
};

use super::*;

const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
const HEARTBEAT: &[u8] = b"\0\0\x05\0\0\0\0\0\x01\0\0\0\0\0";
const MESSAGE: &[u8] = b"\0\0\x09\0\0\0\0\0\x01a message";

/// Writes each part at its second, to a peer that answers pings until `asleep`. Returns when it was pinged, and when it was given up.
async fn run(side: Side, parts: &[(u64, &[u8])], asleep: u64) -> (Vec<u64>, Option<u64>) {
    // So small that every ping is written in pieces.
    let ((near, mut far), begin) = (duplex(7), Instant::now());
    let (mut reader, mut writer) = split(KeepAlive::new(Io::new(near, None), side));
    let (mut pings, mut received) = (Vec::new(), Vec::new());
    let peer = async {
        loop {
            received.push(far.read_u8().await.unwrap());
            if received.ends_with(PING) {
                received.truncate(received.len() - PING.len());
                pings.push(begin.elapsed().as_secs());
                if begin.elapsed().as_secs() < asleep {
                    far.write_all(ACK).await.unwrap();
                }
            }
        }
    };
    let write = async {
        for (second, part) in parts {
            sleep_until(begin + Duration::from_secs(*second)).await;
            writer.write_all(part).await.unwrap();
        }
        sleep_until(begin + Duration::from_secs(150)).await;
    };
    let mut acks = Vec::new();
    let closed = tokio::select! {
        _ = peer => None,
        () = write => None,
        _ = reader.read_to_end(&mut acks) => Some(begin.elapsed().as_secs()),
    };
    assert_eq!(received, Vec::from_iter(parts.iter().flat_map(|(_, part)| part.to_vec())));
    (pings, closed)
}

#[tokio::test(start_paused = true)]
async fn an_idle_server_pings_only_with_its_heartbeats() {
    let beats = [(0, SETTINGS), (47, HEARTBEAT), (94, HEARTBEAT), (141, HEARTBEAT)];
    assert_eq!(run(Side::Server, &beats, 999).await, (vec![47, 94, 141], None));
    assert_eq!(run(Side::Server, &beats[..1], 50).await, (vec![48, 96], Some(106)));
}

#[tokio::test(start_paused = true)]
async fn a_delivery_finds_a_sleeping_device_within_20_seconds() {
    assert_eq!(run(Side::Server, &[(0, SETTINGS), (25, MESSAGE)], 0).await, (vec![27], Some(37)));
    assert_eq!(run(Side::Server, &[(0, SETTINGS), (0, MESSAGE)], 0).await, (vec![2], Some(20)));
}

#[tokio::test(start_paused = true)]
async fn a_busy_stream_is_pinged_every_10_seconds_and_right_after_its_end() {
    let parts = Vec::from_iter([(0, SETTINGS)].into_iter().chain((0..24).map(|second| (second, MESSAGE))));
    assert_eq!(run(Side::Server, &parts, 999).await, (vec![10, 20, 25, 73, 121], None));
}

/// DATA frames with 160 KiB, which take 20 s at 64 kbit/s.
fn download() -> Vec<u8> {
    [&b"\0\x40\0\0\0\0\0\0\x01"[..], &[0; 1 << 14]].concat().repeat(10)
}

#[tokio::test(start_paused = true)]
async fn a_silent_reader_gets_the_time_that_a_slow_line_needs_for_its_download() {
    assert_eq!(run(Side::Server, &[(0, SETTINGS), (0, &download())], 0).await.1, Some(34));
}

#[tokio::test(start_paused = true)]
async fn a_download_that_has_arrived_gives_a_sleeping_device_no_more_time() {
    let (near, mut far) = duplex(1 << 20);
    let (mut server, begin) = (KeepAlive::new(Io::new(near, None), Side::Server), Instant::now());
    let sent = [SETTINGS, &download()].concat();
    server.write_all(&sent).await.unwrap();
    let answer = async {
        far.read_exact(&mut vec![0; sent.len() + PING.len()]).await.unwrap();
        far.write_all(&[&[1; PREFACE_BYTES], SETTINGS, ACK].concat()).await.unwrap();
    };
    let mut read = Vec::new();
    assert!(tokio::join!(server.read_to_end(&mut read), answer).0.is_err());
    assert_eq!(begin.elapsed().as_secs(), 2 + 48 + 10);
}

#[tokio::test(start_paused = true)]
async fn a_client_pings_when_a_call_is_not_answered() {
    let parts = [(0, &[1; PREFACE_BYTES][..]), (0, SETTINGS), (60, MESSAGE)];
    assert_eq!(run(Side::Client, &parts, 50).await, (vec![49, 70], Some(90)));
}

#[tokio::test(start_paused = true)]
async fn a_ping_splits_neither_a_frame_nor_a_block_of_headers() {
    let headers = b"\0\0\x01\x01\0\0\0\0\x01a\0\0\x01\x09\x04\0\0\0\x01b";
    for frames in [MESSAGE, headers] {
        for cut in 1..frames.len() {
            let parts = [(0, SETTINGS), (47, &frames[..cut]), (52, &frames[cut..])];
            assert_eq!(run(Side::Server, &parts, 0).await.0, [52], "cut after {cut} bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn http_1_gets_no_pings() {
    assert_eq!(run(Side::Server, &[(0, b"HTTP/1.1 200 OK\r\n\r\n"), (9, MESSAGE)], 0).await, (vec![], None));
}

#[tokio::test(start_paused = true)]
async fn both_ends_of_http_2_stay_connected_while_idle() {
    let (near, far) = duplex(4096);
    let (client, server) = tokio::join!(
        h2::client::handshake(KeepAlive::new(Io::new(near, None), Side::Client)),
        h2::server::handshake(KeepAlive::new(Io::new(far, None), Side::Server)),
    );
    let ((_calls, client), mut server) = (client.unwrap(), server.unwrap());
    let client = tokio::spawn(client);
    assert!(timeout(IDLE_INTERVAL * 100, server.accept()).await.is_err());
    assert!(!client.is_finished());
    sleep(IDLE_INTERVAL * 2).await;
    assert!(client.is_finished(), "the server has stopped answering");
}

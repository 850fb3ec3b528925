//! What links promise, seen from both ends of real connections.

#![allow(clippy::unwrap_used)] // A panic in a test is its report.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use links::{Cut, LinkError, Links, Quality, limits};

const MS: Duration = Duration::from_millis(1);

fn links(quality: Quality) -> Links {
    let links = Links::start(["a", "b"], 7).unwrap();
    links.set_both("a", "b", quality).unwrap();
    links
}

/// A server at site b that sends back what it gets; the address over which site a reaches it.
fn echo(links: &Links) -> String {
    serve(links, |mut stream| {
        let mut bytes = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = stream.read(&mut bytes) {
            if stream.write_all(&bytes[..read]).is_err() {
                return;
            }
        }
    })
}

fn serve(links: &Links, talk: impl Fn(TcpStream) + Copy + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            stream.set_nodelay(true).unwrap();
            thread::spawn(move || talk(stream));
        }
    });
    links.open("a", "b", &target).unwrap()
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream
}

fn ping(stream: &mut TcpStream) -> io::Result<Duration> {
    let begun = Instant::now();
    stream.write_all(b"ping")?;
    stream.read_exact(&mut [0; 4])?;
    Ok(begun.elapsed())
}

fn is_silent(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(200 * MS)).unwrap();
    let silent = matches!(stream.read(&mut [0; 16]), Err(e) if e.kind() == ErrorKind::WouldBlock);
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    silent
}

/// The median of many round trips, while two other connections are as busy as the link lets them be and a processor has other work.
fn median_under_load(delay: Duration) -> Duration {
    let bandwidth = NonZeroU64::new(200_000_000);
    let links = links(Quality { delay, bandwidth, ..Quality::default() });
    let address = echo(&links);
    let stop = Arc::new(AtomicBool::new(false));
    let mut load = Vec::new();
    for _ in 0..2 {
        let (address, stop) = (address.clone(), Arc::clone(&stop));
        load.push(thread::spawn(move || {
            let mut stream = connect(&address);
            let mut bytes = [1; 8 * 1024];
            while !stop.load(Ordering::Relaxed) {
                stream.write_all(&bytes).unwrap();
                stream.read_exact(&mut bytes).unwrap();
                thread::sleep(MS / 2);
            }
        }));
    }
    let spinning = Arc::clone(&stop);
    load.push(thread::spawn(move || {
        while !spinning.load(Ordering::Relaxed) {
            std::hint::spin_loop();
        }
    }));
    let mut stream = connect(&address);
    let mut times = Histogram::<u64>::new(3).unwrap();
    for _ in 0..60 {
        times.record(ping(&mut stream).unwrap().as_micros() as u64).unwrap();
        thread::sleep(MS);
    }
    stop.store(true, Ordering::Relaxed);
    load.into_iter().for_each(|t| t.join().unwrap());
    Duration::from_micros(times.value_at_quantile(0.5))
}

#[test]
fn round_trips_under_load_take_as_long_as_configured() {
    for one_way in [MS / 4, MS, 5 * MS, 40 * MS] {
        let configured = 2 * one_way;
        // Whatever else this machine does meanwhile is not the links' fault: the best of many tries counts.
        let tolerance = (MS / 2).max(configured / 20);
        let mut seen = Vec::new();
        let exact = (0..50).any(|_| {
            let median = median_under_load(one_way);
            seen.push(median);
            median >= configured && median <= configured + tolerance
        });
        println!("configured {configured:?}, measured {seen:?}");
        assert!(exact, "configured {configured:?}, measured {seen:?}");
    }
}

#[test]
fn the_first_answer_of_a_connection_waits_for_its_handshake_as_well() {
    let links = links(Quality::delay(20 * MS));
    let begun = Instant::now();
    ping(&mut connect(&echo(&links))).unwrap();
    let took = begun.elapsed();
    assert!(took >= 80 * MS, "{took:?}");
}

#[test]
fn a_cut_stalls_and_what_was_sent_arrives_after_it() {
    let links = links(Quality::delay(5 * MS));
    let address = echo(&links);
    let mut old = connect(&address);
    ping(&mut old).unwrap();
    links.cut_both("a", "b", Cut::Stall).unwrap();
    old.write_all(b"lost").unwrap();
    let mut new = connect(&address);
    new.write_all(b"more").unwrap();
    assert!(is_silent(&mut old) && is_silent(&mut new));
    links.heal_all();
    for stream in [&mut old, &mut new] {
        stream.read_exact(&mut [0; 4]).unwrap();
        ping(stream).unwrap();
    }
}

#[test]
fn what_is_on_its_way_when_a_cut_comes_does_not_slip_through() {
    let links = links(Quality::delay(100 * MS));
    let mut stream = connect(&echo(&links));
    ping(&mut stream).unwrap();
    let sent = Instant::now();
    stream.write_all(b"ping").unwrap();
    thread::sleep(20 * MS);
    links.cut("a", "b", Cut::Stall).unwrap();
    assert!(sent.elapsed() < 100 * MS, "the machine is too slow to cut in time");
    assert!(is_silent(&mut stream) && is_silent(&mut stream));
    let healed = Instant::now();
    links.heal("a", "b").unwrap();
    stream.read_exact(&mut [0; 4]).unwrap();
    assert!(healed.elapsed() >= 200 * MS, "it is sent again, and answered");
}

#[test]
fn a_cut_can_reset_connections_old_and_new() {
    let links = links(Quality::delay(MS));
    let address = echo(&links);
    let mut old = connect(&address);
    ping(&mut old).unwrap();
    links.cut_both("a", "b", Cut::Reset).unwrap();
    assert!(ping(&mut old).is_err());
    assert!(TcpStream::connect(&address).and_then(|mut stream| ping(&mut stream)).is_err());
    links.heal_all();
    ping(&mut connect(&address)).unwrap();
}

#[test]
fn a_one_way_cut_lets_the_other_way_go_on() {
    static HEARD: AtomicU64 = AtomicU64::new(0);
    let links = links(Quality::delay(MS));
    let address = serve(&links, |mut stream| {
        let mut bytes = [0; 4];
        while stream.read_exact(&mut bytes).is_ok() {
            HEARD.fetch_add(1, Ordering::SeqCst);
            let _ = stream.write_all(&bytes);
        }
    });
    let mut stream = connect(&address);
    ping(&mut stream).unwrap();
    links.cut("b", "a", Cut::Stall).unwrap();
    stream.write_all(b"ping").unwrap();
    assert!(is_silent(&mut stream));
    assert_eq!(HEARD.load(Ordering::SeqCst), 2, "the question has arrived, the answer has not");
    assert!(links.is_cut("b", "a").unwrap() && !links.is_cut("a", "b").unwrap());
}

#[test]
fn connections_share_the_bandwidth() {
    let links = links(Quality { bandwidth: NonZeroU64::new(10_000_000), delay: MS, ..Quality::default() });
    let address = echo(&links);
    let begun = Instant::now();
    let senders: Vec<_> = (0..2)
        .map(|_| {
            let mut stream = connect(&address);
            thread::spawn(move || {
                let mut back = stream.try_clone().unwrap();
                let reader = thread::spawn(move || back.read_exact(&mut vec![0; 1_000_000]).unwrap());
                stream.write_all(&vec![7; 1_000_000]).unwrap();
                reader.join().unwrap();
            })
        })
        .collect();
    senders.into_iter().for_each(|t| t.join().unwrap());
    let took = begun.elapsed();
    assert!(took >= 195 * MS, "2 MB at 10 MB/s took {took:?}");
    assert!(took < Duration::from_secs(5), "{took:?}");
}

#[test]
fn bytes_arrive_in_order_and_are_counted() {
    let links = links(Quality { jitter: 3 * MS, delay: MS, ..Quality::default() });
    let mut stream = connect(&echo(&links));
    let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
    let (mut writer, bytes) = (stream.try_clone().unwrap(), sent.clone());
    let writer = thread::spawn(move || bytes.chunks(1000).for_each(|c| writer.write_all(c).unwrap()));
    let mut got = vec![0; sent.len()];
    stream.read_exact(&mut got).unwrap();
    writer.join().unwrap();
    assert!(got == sent);
    assert_eq!(links.bytes("a", "b").unwrap(), sent.len() as u64);
    assert_eq!(links.all_bytes(), 2 * sent.len() as u64);
}

#[test]
fn a_stalled_link_holds_no_more_than_its_buffer() {
    let links = links(Quality { bandwidth: NonZeroU64::new(1_000_000), ..Quality::default() });
    let mut stream = connect(&echo(&links));
    ping(&mut stream).unwrap();
    links.cut_both("a", "b", Cut::Stall).unwrap();
    stream.set_write_timeout(Some(300 * MS)).unwrap();
    let mut taken = 0;
    while let Ok(written) = stream.write(&[0; 64 * 1024]) {
        taken += written;
    }
    // Beside the link's own buffer there are those of the kernel at both ends of this half of the connection.
    let kernel = 16 * 1024 * 1024;
    assert!(taken < limits::BUFFER_BYTES_MIN + kernel, "{taken} bytes were taken");
}

/// A narrow link of 100 kB/s that is cut, and a connection on which as much was written as the link and the kernel take.
fn congested() -> (Links, String, TcpStream, usize) {
    let links = Links::narrow(["a", "b"], 7).unwrap();
    links.set_both("a", "b", Quality { bandwidth: NonZeroU64::new(100_000), ..Quality::default() }).unwrap();
    let address = echo(&links);
    let mut stream = connect(&address);
    ping(&mut stream).unwrap();
    links.cut_both("a", "b", Cut::Stall).unwrap();
    stream.set_write_timeout(Some(300 * MS)).unwrap();
    let mut taken = 0;
    while let Ok(written) = stream.write(&[0; 4096]) {
        taken += written;
    }
    (links, address, stream, taken)
}

#[test]
fn a_narrow_link_takes_little_during_a_cut_and_keeps_its_rate_after_it() {
    let (links, _, mut stream, taken) = congested();
    assert!(taken < limits::BUFFER_BYTES_MIN, "{taken} bytes were taken");
    let healed = Instant::now();
    links.heal_all();
    stream.read_exact(&mut vec![0; taken]).unwrap();
    assert!(
        healed.elapsed().as_secs_f64() >= taken as f64 / 100_000.0,
        "{taken} bytes in {:?}",
        healed.elapsed()
    );
    assert!(links.segments("a", "b").unwrap() > (taken / limits::SEGMENT_BYTES) as u64);
}

#[test]
fn on_a_narrow_link_a_short_message_overtakes_the_bulk_of_another_connection() {
    let (links, address, _bulk, taken) = congested();
    // So slow that the bulk takes many seconds, however busy this machine is.
    links.set_both("a", "b", Quality { bandwidth: NonZeroU64::new(5_000), ..Quality::default() }).unwrap();
    links.heal_all();
    ping(&mut connect(&address)).unwrap();
    assert!(links.bytes("a", "b").unwrap() < taken as u64 / 2, "of {taken} bytes");
}

#[test]
fn the_end_of_a_connection_travels_over_the_link() {
    let links = links(Quality::delay(20 * MS));
    let address = serve(&links, drop);
    let mut stream = connect(&address);
    assert_eq!(stream.read(&mut [0; 1]).unwrap(), 0);
    let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let refused = links.open("a", "b", &nobody).unwrap();
    let begun = Instant::now();
    assert!(connect(&refused).read(&mut [0; 1]).is_err(), "nobody listens there");
    assert!(begun.elapsed() >= 40 * MS);
}

#[test]
fn splits_cut_between_parts_and_nowhere_else() {
    let links = Links::start(["a", "b", "c"], 7).unwrap();
    links.split(&[&["a", "b"], &["c"]], Cut::Stall).unwrap();
    let cut = |from, to| links.is_cut(from, to).unwrap();
    assert!(!cut("a", "b") && !cut("b", "a"));
    assert!(cut("a", "c") && cut("c", "a") && cut("b", "c") && cut("c", "b"));
    links.split(&[], Cut::Stall).unwrap();
    assert!(cut("a", "b"));
    links.heal_all();
    assert!(!cut("a", "b") && !cut("c", "b"));
}

#[test]
fn a_site_that_is_isolated_has_nobody_and_the_others_have_one_another() {
    let links = Links::start(["a", "b", "c"], 1).unwrap();
    links.cut("b", "c", Cut::Stall).unwrap();
    links.isolate("a", Cut::Stall).unwrap();
    let cut = |from, to| links.is_cut(from, to).unwrap();
    assert!(cut("a", "b") && cut("b", "a") && cut("a", "c") && cut("c", "a"));
    assert!(cut("b", "c") && !cut("c", "b"), "what lies between the others stays as it is");
    assert!(links.isolate("z", Cut::Stall).is_err());
}

#[test]
fn mistakes_are_named() {
    let links = Links::start(["a", "b"], 7).unwrap();
    let error = links.open("a", "x", "127.0.0.1:1").unwrap_err();
    assert!(error.to_string().contains("`x`") && error.to_string().contains("a, b"), "{error}");
    assert!(matches!(links.cut("a", "a", Cut::Stall), Err(LinkError::SameSite(_))));
    assert!(matches!(Links::start(["a", "a"], 7), Err(LinkError::Sites(_))));
    let long = Quality::delay(limits::DELAY_MAX + MS);
    assert!(matches!(links.set("a", "b", long), Err(LinkError::TooLong(_))));
}

#[test]
fn callers_of_a_shared_address_take_the_link_of_their_own_site() {
    let links = Links::start(["a", "b", "c"], 7).unwrap();
    let (server, free) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (target, address) = (server.local_addr().unwrap().to_string(), free.local_addr().unwrap());
    drop(free);
    links.open_shared(address, &[("a", "From: a".into()), ("c", "From: c".into())], "b", &target).unwrap();
    for (request, site) in [("GET From: c", "c"), ("GET", "a")] {
        let before = links.bytes(site, "b").unwrap();
        TcpStream::connect(address).unwrap().write_all(request.as_bytes()).unwrap();
        let mut received = String::new();
        server.accept().unwrap().0.read_to_string(&mut received).unwrap();
        assert_eq!(
            (&received[..], links.bytes(site, "b").unwrap() - before),
            (request, request.len() as u64)
        );
    }
}

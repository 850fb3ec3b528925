//! Every public call, with requests that are made from its descriptors to be costly.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{
    FILE_DESCRIPTOR_SET,
    gateway::v1::{ChangeListenRequest, ListenGroup, ListenRequest, SubmitRequest},
};
use h2::{RecvStream, client::SendRequest};
use mls_gateway::{
    admission::calls::Call,
    dimls::DimlsParts,
    server::{DemlsParts, Gateway},
};
use prost::{Message, encoding::encode_varint};
use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use tonic::Code;

use crate::{
    ALONE, Gauge, KIB, MIB, hostile,
    support::{
        assert_refused, client, create_request, credentials, fake::FakeCluster, gateway_with, member::Member,
        soon,
    },
};

/// What any request may take beside ten times its length.
const ALLOWANCE: usize = 2 * MIB;
/// [`ALLOWANCE`] for requests that name groups to follow, of which each has a state of its own.
const LISTEN_ALLOWANCE: usize = 9 * MIB;
/// What HTTP/2 lets a client send ahead on one stream.
const STREAM_WINDOW: usize = MIB;

struct World {
    gateway: Gateway,
    connection: SendRequest<Bytes>,
    _kept: (FakeCluster, tempfile::TempDir),
}

impl World {
    async fn start() -> Self {
        let (cluster, dir) = (FakeCluster::start(1).await, tempfile::tempdir().unwrap());
        let gateway = gateway_with(&cluster.addresses(), |parts| {
            parts.demls = Some(DemlsParts::new(dir.path().join("data")));
            parts.dimls = Some(DimlsParts::new(dir.path().join("dimls")));
        })
        .await;
        let connection = connect(&gateway).await;
        let mut world = Self { gateway, connection, _kept: (cluster, dir) };
        // The connection's buffers and the tables of calls are no request's cost.
        world.call("/concordat.gateway.v1.Gateway/Submit", Some("first"), framed(&[0; MIB])).await;
        world
    }

    /// Sends a body without copying it. Returns the status if the answer begins with one.
    async fn open(&mut self, path: &str, client: Option<&str>, body: Bytes) -> (Option<Code>, RecvStream) {
        let mut request =
            http::Request::post(format!("http://gateway{path}")).header("content-type", "application/grpc");
        if let Some(client) = client {
            request = request.header("authorization", credentials::bearer(client).as_bytes());
        }
        let (answer, mut sending) = self.connection.send_request(request.body(()).unwrap(), false).unwrap();
        sending.send_data(body, true).unwrap();
        let (head, body) = soon(path, answer).await.unwrap().into_parts();
        (head.headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes())), body)
    }

    /// Returns the status, and the memory that was taken until the first answer came.
    async fn call(&mut self, path: &str, client: Option<&str>, body: Bytes) -> (Option<Code>, usize) {
        let gauge = Gauge::start();
        let (code, mut answers) = self.open(path, client, body).await;
        // An empty inbox has nothing to say.
        if !path.ends_with("/WatchWelcomes") && !path.ends_with("/WatchInbox") {
            soon(path, answers.data()).await;
        }
        (code, gauge.peak())
    }
}

async fn connect(gateway: &Gateway) -> SendRequest<Bytes> {
    let socket = credentials::client_network().dial(gateway.address().to_string()).await.unwrap();
    let (connection, driver) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(driver);
    connection
}

fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

fn field(number: i32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint((number as u64) << 3 | 2, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    [&bytes, content].concat()
}

/// The message types by name, and the request type of each path.
fn descriptors() -> (BTreeMap<String, DescriptorProto>, BTreeMap<String, String>) {
    let (mut types, mut requests) = (BTreeMap::new(), BTreeMap::new());
    for file in FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file {
        let package = file.package();
        types.extend(file.message_type.iter().map(|of| (format!(".{package}.{}", of.name()), of.clone())));
        for service in &file.service {
            let path = |method: &str| format!("/{package}.{}/{method}", service.name());
            requests.extend(service.method.iter().map(|of| (path(of.name()), of.input_type().to_owned())));
        }
    }
    (types, requests)
}

/// Messages of a type, each with one field at any depth made costly, and the name of that.
fn costly(
    types: &BTreeMap<String, DescriptorProto>,
    name: &str,
    bytes: usize,
    mls: &[(&str, Bytes)],
) -> Vec<(String, Vec<u8>)> {
    let mut messages = vec![("an unknown field".to_owned(), field(1000, &vec![0; bytes]))];
    for of in &types[name].field {
        let mut add = |what: &str, message| messages.push((format!("{}: {what}", of.name()), message));
        if of.label() == Label::Repeated {
            for count in [100, 1024, 4096, 10_000, bytes / 2].into_iter().filter(|count| *count <= bytes / 2)
            {
                let (empty, packed) =
                    (field(of.number(), &[]).repeat(count), field(of.number(), &vec![1; count]));
                let is_delimited = matches!(of.r#type(), Type::Message | Type::Bytes | Type::String);
                add(&format!("{count} elements"), if is_delimited { empty } else { packed });
            }
        }
        match of.r#type() {
            Type::Message => {
                for (what, inner) in costly(types, of.type_name(), bytes, mls) {
                    add(&what, field(of.number(), &inner));
                }
            }
            Type::Bytes | Type::String => {
                add("long", field(of.number(), &vec![b'a'; bytes]));
                if ["message", "welcome", "group_info"].contains(&of.name()) {
                    mls.iter().for_each(|(what, message)| add(what, field(of.number(), message)));
                }
            }
            _ => {}
        }
    }
    messages
}

#[tokio::test]
async fn no_request_takes_more_than_ten_times_its_length() {
    let _alone = ALONE.lock().await;
    let (mut world, (types, requests), mls) = (World::start().await, descriptors(), hostile::all());
    let (mut over, mut tried) = (Vec::new(), 0);
    for call in Call::all() {
        let bytes = call.message_bytes.min(MIB) - 64;
        let made = costly(&types, &requests[&call.path], bytes, &mls).into_iter();
        let mut bodies: Vec<_> = made.map(|(what, message)| (what, framed(&message))).collect();
        let longest = framed(&field(1000, &vec![0; call.message_bytes - 16]));
        bodies.push(("a length that nothing follows".into(), longest.slice(..5)));
        bodies.push(("the longest".into(), longest));
        let groups = (1..=10_000).map(|number| ListenGroup { number, ..ListenGroup::default() }).collect();
        let is_listen = call.path.ends_with("Listen");
        if call.path.ends_with("/Listen") {
            bodies.push((
                "all groups".into(),
                framed(&ListenRequest { groups, ..Default::default() }.encode_to_vec()),
            ));
        }
        for (what, body) in bodies {
            tried += 1;
            let limit = 10 * body.len() + if is_listen { LISTEN_ALLOWANCE } else { ALLOWANCE };
            let (_, peak) = world.call(&call.path, Some(&format!("client {tried}")), body.clone()).await;
            if peak > limit {
                over.push(format!("{}, {what}: {peak} bytes for {}", call.path, body.len()));
            }
        }
        if !call.is_streaming {
            let (code, peak) = world
                .call(&call.path, Some("ann"), framed(&vec![0; call.message_bytes + 1]).slice(..5))
                .await;
            assert!(
                code == Some(Code::InvalidArgument) && peak < 64 * KIB,
                "{}, too long: {code:?}, {peak}",
                call.path
            );
        }
    }
    assert!(over.is_empty(), "of {tried} requests:\n{}", over.join("\n"));
}

#[tokio::test]
async fn without_a_token_nothing_is_read() {
    let _alone = ALONE.lock().await;
    let (mut world, body) = (World::start().await, framed(&[0x12, 0].repeat(2_500_000)));
    let open = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch", "/no.Such/Call"];
    // One on which no token has been shown.
    world.connection = connect(&world.gateway).await;
    world.call("/no.Such/Call", None, body.slice(..8 * KIB)).await;
    let paths = || Call::all().into_iter().map(|call| call.path.as_str()).chain(open);
    for path in paths() {
        let (code, peak) = world.call(path, None, body.slice(..8 * KIB)).await;
        assert!(peak <= 64_000, "{path}: {peak} bytes");
        assert!(
            code.is_some_and(|code| (code == Code::Unauthenticated) != open.contains(&path)),
            "{path}: {code:?}"
        );
    }
    for path in paths() {
        // What is sent ahead is thrown away. The buffers of both ends of the connection are counted with it.
        let (_, peak) = world.call(path, None, body.clone()).await;
        assert!(peak <= STREAM_WINDOW / 2, "{path}, sent whole: {peak} bytes");
    }
}

#[tokio::test]
async fn questions_without_a_token_do_not_pile_up_behind_answers_that_are_not_read() {
    let _alone = ALONE.lock().await;
    let mut world = World::start().await;
    let question = framed(&field(4, b"concordat.gateway.v1.Gateway"));
    let questions = Bytes::from(question.repeat(STREAM_WINDOW / question.len()));
    let path = "http://gateway/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    let request = http::Request::post(path).header("content-type", "application/grpc").body(()).unwrap();
    let longer = framed(&vec![0; 2 * STREAM_WINDOW]);
    let gauge = Gauge::start();
    let (answer, mut sending) = world.connection.send_request(request, false).unwrap();
    sending.send_data(questions.slice(..64 * question.len()), false).unwrap();
    let _unread = soon("the beginning of the answer", answer).await.unwrap();
    sending.send_data(questions.slice(64 * question.len()..), false).unwrap();
    // Streams take turns, so a longer request is answered after all questions have arrived.
    world.call("/concordat.gateway.v1.Gateway/Submit", Some("later"), longer.clone()).await;
    assert!(gauge.held() < STREAM_WINDOW / 2, "{} bytes", gauge.held());
}

#[tokio::test]
async fn little_waits_behind_a_stream_that_is_not_read() {
    let _alone = ALONE.lock().await;
    let mut world = World::start().await;
    let (mut mal, mut calls) = (Member::new("mal"), client(&world.gateway, b"mal"));
    calls.create_group(create_request(mal.create(b"group"))).await.unwrap();
    let long: Vec<SubmitRequest> = (0..6).map(|_| mal.say(&"a".repeat(300_000))).collect();
    for request in long {
        calls.submit(request).await.unwrap();
    }
    let listen_id = Bytes::from_static(&[1; 16]);
    let group = |number, known_branch_entries| ListenGroup {
        number,
        group_id: "group".into(),
        cursor: None,
        known_branch_entries,
        ..Default::default()
    };
    let listen = ListenRequest {
        listen_id: listen_id.clone(),
        groups: vec![group(1, Vec::new())],
        ..Default::default()
    };
    let (_, mut unread) = world
        .open("/concordat.gateway.v1.Gateway/Listen", Some("mal"), framed(&listen.encode_to_vec()))
        .await;
    // The first entry is short. Whatever is taken here is not released, so the stream stalls in the second.
    let mut taken = 0;
    while taken < 16 * KIB {
        taken += soon("an entry", unread.data()).await.unwrap().unwrap().len();
    }

    let (gauge, mut numbers) = (Gauge::start(), 2..);
    let mut change = async |known| {
        let add = vec![group(numbers.next().unwrap(), known)];
        calls.change_listen(ChangeListenRequest { listen_id: listen_id.clone(), drop: Vec::new(), add }).await
    };
    for _ in 0..10 {
        change(vec![vec![0; 4_000_000].into()]).await.unwrap();
    }
    assert!(gauge.held() < 12 * MIB, "{} bytes: requests are kept", gauge.held());
    let mut refused = None;
    for _ in 0..120 {
        refused = refused.or(change(vec![Bytes::from_static(&[1; 32]); 4096]).await.err());
    }
    assert_refused(&refused.unwrap(), Code::ResourceExhausted, "QUOTA");
    assert!(gauge.held() < 32 * MIB, "{} bytes", gauge.held());
}

//! Devices that do not listen are woken through a push service: once, by whichever gateway, and told nothing.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        ForgetWakeupRequest, ListWakeupsRequest, ListenGroup, ListenRequest, ListenResponse,
        RegisterWakeupRequest, listen_response::Event,
    },
    log::v1::{CanonicalCursor, Cursor, InboxCursor, PushSubscription, cursor::Chain},
    ordering::v1::{
        Command, Submission, SubmitRequest, TakeWakeups, command::Command as Kind,
        ordering_client::OrderingClient, outcome::Outcome,
    },
};
use futures::stream;
use mls_gateway::{limits::OVERDUE_INTERVAL, server::Gateway};
use prost::Message;
use tonic::{Code, Streaming, transport::Endpoint};

use crate::support::{
    Client, RealCluster, accepted, assert_refused, client, create_request, gateway, gateway_with,
    member::Member, push::PushService, soon, submit, until,
};

const GROUP: &[u8] = b"the group of ann, bob and carol";

async fn woken_by(cluster: &RealCluster, push: &PushService) -> Gateway {
    gateway_with(&cluster.addresses(), |parts| parts.wakeups = Some(push.parts())).await
}

async fn register(calls: &mut Client, subscription: PushSubscription) {
    let request = RegisterWakeupRequest { subscription: Some(subscription) };
    // Nodes that have just met do not know yet what the others know.
    until("the newer rules", async || match calls.register_wakeup(request.clone()).await {
        Ok(_) => true,
        Err(status) if status.code() == Code::Unimplemented => false,
        Err(status) => panic!("{status:?}"),
    })
    .await;
}

/// Fetches everything, or goes on to listen.
async fn listen(calls: &mut Client, until_caught_up: bool) -> (Streaming<ListenResponse>, usize) {
    // From the commit that added everybody on.
    let chain = Some(Chain::Canonical(CanonicalCursor { seq: 2, chain_hash: Bytes::new() }));
    let group = ListenGroup {
        number: 1,
        group_id: GROUP.into(),
        cursor: Some(Cursor { chain }),
        ..ListenGroup::default()
    };
    let request = ListenRequest {
        groups: vec![group],
        welcomes: Some(InboxCursor::default()),
        until_caught_up,
        ..ListenRequest::default()
    };
    let mut stream = soon("a stream", calls.listen(request)).await.unwrap().into_inner();
    let mut entries = 0;
    loop {
        match soon("an event", stream.message()).await.unwrap().unwrap().event {
            Some(Event::AllCaughtUp(_)) => return (stream, entries),
            Some(Event::Entry(_)) => entries += 1,
            _ => {}
        }
    }
}

/// Ann's group, with Bob and Carol, who can be woken.
async fn begin(ann: &mut Client, bob: &mut Client, carol: &mut Client, push: &PushService) -> Member {
    register(bob, push.subscription("bob")).await;
    register(carol, push.subscription("carol")).await;
    let mut member = Member::new("ann");
    ann.create_group(create_request(member.create(GROUP))).await.unwrap();
    let (bobs, carols) = (Member::new("bob").key_package(false), Member::new("carol").key_package(false));
    accepted(submit(ann, member.commit(&[("bob", bobs), ("carol", carols)], &[])).await);
    member.merge();
    member
}

#[tokio::test(flavor = "multi_thread")]
async fn who_does_not_listen_is_woken_once_until_it_has_come() {
    let (cluster, push) = (RealCluster::start().await, PushService::start().await);
    let (east, west) = (woken_by(&cluster, &push).await, woken_by(&cluster, &push).await);
    let (mut anns, mut bobs, mut carols) =
        (client(&east, b"ann"), client(&west, b"bob"), client(&west, b"carol"));
    let mut ann = begin(&mut anns, &mut bobs, &mut carols, &push).await;
    // The Welcome has woken both.
    let first = push.posted("bob", 1).await;
    push.posted("carol", 1).await;

    // Carol fetches whenever she is woken, Bob never does: nobody wakes him again.
    let mut woken = 1;
    let mut say = async |anns: &mut Client, carols: &mut Client, text: &str| {
        let (_, entries) = listen(carols, true).await;
        accepted(submit(anns, ann.say(text)).await);
        woken = push.more_posted("carol", woken).await;
        entries
    };
    for fetched in 0..3 {
        assert_eq!(say(&mut anns, &mut carols, "hello, carol").await, fetched);
    }
    push.posted("bob", 1).await;

    // While Bob listens he needs not be woken.
    let (mut bob, entries) = listen(&mut bobs, false).await;
    assert_eq!(entries, 3);
    for _ in 0..3 {
        say(&mut anns, &mut carols, "hello, both").await;
        // On a busy machine heartbeats and changes of mode come in between.
        while !matches!(soon("an entry", bob.message()).await.unwrap().unwrap().event, Some(Event::Entry(_)))
        {
        }
    }
    push.posted("bob", 1).await;
    drop(bob);
    say(&mut anns, &mut carols, "has bob gone?").await;
    push.posted("bob", 2).await;

    // The push service sees that there is something, and nothing else.
    let carol = push.posts("carol").pop().unwrap();
    for post in [&first, &carol] {
        assert_eq!(post.body.len(), first.body.len());
        let mut headers: Vec<_> = post.headers.iter().map(|(name, value)| (name.as_str(), value)).collect();
        headers.sort_by_key(|(name, _)| *name);
        let expected = [
            ("content-encoding", "aes128gcm"),
            ("content-length", &first.body.len().to_string()),
            ("content-type", "application/octet-stream"),
            ("topic", "Y29uY29yZGF0"),
            ("ttl", "2419200"),
            ("urgency", "high"),
        ];
        assert!(
            headers.iter().map(|(name, value)| (*name, value.to_str().unwrap())).eq(expected),
            "{headers:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn places_that_are_gone_are_forgotten_and_what_a_gateway_has_left_undone_another_does() {
    let (cluster, push) = (RealCluster::start().await, PushService::start().await);
    let (east, west) = (woken_by(&cluster, &push).await, woken_by(&cluster, &push).await);
    let (mut anns, mut bobs, mut carols) =
        (client(&east, b"ann"), client(&west, b"bob"), client(&west, b"carol"));
    push.answer(410);
    register(&mut bobs, push.subscription("tablet")).await;
    begin(&mut anns, &mut bobs, &mut carols, &push).await;
    let places = async |calls: &mut Client| {
        calls.list_wakeups(ListWakeupsRequest {}).await.unwrap().into_inner().wakeups.len()
    };
    until("they are forgotten", async || places(&mut bobs).await + places(&mut carols).await == 0).await;
    push.answer(201);

    // As if a gateway that speaks for others had brought something, or one were lost before it has woken anybody.
    register(&mut bobs, push.subscription("phone")).await;
    let take = Kind::TakeWakeups(TakeWakeups {
        taker: Bytes::from_static(&[1; 16]),
        client_ids: Vec::new(),
        others: vec![Bytes::from_static(b"bob")],
        ..Default::default()
    });
    assert!(matches!(order(&cluster, take).await, Outcome::WakeupsTaken(taken) if taken.clients.is_empty()));
    let begun = tokio::time::Instant::now();
    push.posted("phone", 1).await;
    assert!(begun.elapsed() < OVERDUE_INTERVAL * 2, "{:?}", begun.elapsed());

    let endpoint = push.subscription("phone").endpoint;
    let left = bobs.forget_wakeup(ForgetWakeupRequest { endpoint }).await.unwrap().into_inner();
    assert_eq!((left.registered, places(&mut bobs).await), (0, 0));
}

/// Gives a command to the directory.
async fn order(cluster: &RealCluster, command: Kind) -> Outcome {
    let command = Bytes::from(Command { command: Some(command) }.encode_to_vec());
    loop {
        for address in cluster.addresses() {
            let channel =
                Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
            let submissions =
                vec![Submission { id: 1, shard: 0, command: command.clone(), ..Default::default() }];
            let request = stream::iter([SubmitRequest { submissions, site: String::new() }]);
            let mut answers = OrderingClient::new(channel).submit(request).await.unwrap().into_inner();
            let answer = soon("an outcome", answers.message()).await.unwrap().unwrap();
            match answer.outcomes[0].outcome.clone().unwrap().outcome.unwrap() {
                Outcome::NotLeader(_) => {}
                outcome => return outcome,
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_registered_that_could_not_be_posted_to() {
    let (cluster, push) = (RealCluster::start().await, PushService::start().await);
    let (closed, open) = (gateway(&cluster.addresses()).await, woken_by(&cluster, &push).await);
    let right = push.subscription("bob");
    let refused = async |gateway: &Gateway, subscription: &PushSubscription| {
        let request = RegisterWakeupRequest { subscription: Some(subscription.clone()) };
        client(gateway, b"bob").register_wakeup(request).await.unwrap_err()
    };
    assert_refused(&refused(&closed, &right).await, Code::PermissionDenied, "PUSH_SERVICE_NOT_ALLOWED");
    let elsewhere = PushSubscription { endpoint: "https://push.example/bob".into(), ..right.clone() };
    assert_refused(&refused(&open, &elsewhere).await, Code::PermissionDenied, "PUSH_SERVICE_NOT_ALLOWED");
    let plain = right.endpoint.replace("https", "http");
    for wrong in [
        PushSubscription { endpoint: plain, ..right.clone() },
        PushSubscription { endpoint: String::new(), ..right.clone() },
        PushSubscription { public_key: Bytes::from_static(&[4; 65]), ..right.clone() },
        PushSubscription { auth_secret: Bytes::new(), ..right.clone() },
        PushSubscription::default(),
    ] {
        let status = refused(&open, &wrong).await;
        assert_refused(&status, Code::InvalidArgument, "MALFORMED");
        assert!(!status.message().contains("/bob"), "the URL is a secret: {status:?}");
    }
}

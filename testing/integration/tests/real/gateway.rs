//! Real clients over a real gateway in front of a real cluster of three nodes, on loopback; and the command line as real processes.

use std::{
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, SubscribeRequest, subscribe_response::Event},
    log::v1::{Accepted, Head, PendingWelcome, Reason},
};
use futures::{StreamExt, future::join_all};
use mls_client::{
    CallError, Client, Committed, DEFAULT_CIPHERSUITE, Error, EventKind, GroupId, GrpcTransport, Identity,
    LeftReason, NewGroup, Options, Randomness, Status, Store, Transport,
    transport::{Call, CallStream},
};
use mls_gateway::server::Gateway;
use ordering_service::{
    config::Config,
    dev::{DevCluster, scratch},
    server::Seams,
};
use tokio::time::timeout;

use crate::{DEADLINE, id, start_gateway, until};

/// A cluster with two gateways.
struct Service {
    folder: PathBuf,
    cluster: DevCluster,
    gateways: Vec<Gateway>,
}

impl Service {
    async fn start() -> Service {
        Service::start_with(true, |_| {}).await
    }

    async fn start_with(members_only: bool, adjust: impl Fn(&mut Config)) -> Service {
        let folder = scratch().unwrap();
        let path = folder.join("cluster");
        let cluster = DevCluster::start_with(&path, 3, 2, Seams::system(), adjust).await.unwrap();
        let mut gateways = Vec::new();
        for _ in 0..2 {
            gateways.push(start_gateway(&cluster, members_only).await);
        }
        Service { folder, cluster, gateways }
    }

    fn url(&self, n: usize) -> String {
        format!("http://{}", self.gateways[n % self.gateways.len()].address())
    }

    /// The client `name` at gateway `n`, with its state in the service's folder.
    fn client(&self, name: &str, n: usize) -> Client {
        self.client_over(name, Arc::new(GrpcTransport::new(&self.url(n), &id(name)).unwrap()))
    }

    fn client_over(&self, name: &str, transport: Arc<dyn Transport>) -> Client {
        self.client_with(name, transport, Options::default())
    }

    fn client_with(&self, name: &str, transport: Arc<dyn Transport>, options: Options) -> Client {
        let mut store = Store::open(&self.folder.join(name)).unwrap();
        if Identity::load(&store).unwrap().is_none() {
            Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
        }
        Client::new(store, transport, options, Randomness::from_os()).unwrap()
    }

    async fn stop(self) {
        for gateway in self.gateways {
            gateway.stop().await;
        }
        self.cluster.stop().await;
    }
}

fn in_group(client: &Client, group: &GroupId) -> bool {
    client.group(group).is_ok_and(|view| view.status == Status::Active)
}

/// The service keeps ten entries of each group.
async fn forgetful(members_only: bool) -> Service {
    Service::start_with(members_only, |config| {
        config.keeping.limits.max_entries = Some(10);
        config.keeping.look_every = Duration::from_millis(100);
    })
    .await
}

/// Commits until what came after entry `seq` is gone on every node.
async fn until_gone(service: &Service, client: &Client, group: &GroupId, seq: u64) {
    for _ in 0..15 {
        client.update(group).await.unwrap();
    }
    let gone = || {
        service.cluster.nodes().iter().all(|node| {
            let mut shards = node.node().shards.get().unwrap().iter().skip(1);
            shards.any(|shard| shard.reader().pruned(group.as_bytes()).unwrap().seq > seq)
        })
    };
    until("the beginning of the log is gone", gone).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_for_longer_than_the_log_is_kept_comes_back_by_itself() {
    let service = forgetful(true).await;
    let [ann, bob, cy] = [("ann", 0), ("bob", 1), ("cy", 1)].map(|(name, n)| service.client(name, n));
    for client in [&bob, &cy] {
        client.publish_key_packages().await.unwrap();
    }
    let group = ann.create_group(NewGroup::default()).await.unwrap();
    ann.invite(&group, &[id("bob"), id("cy")]).await.unwrap();
    for client in [&bob, &cy] {
        assert_eq!(client.join_waiting(Duration::from_secs(5)).await.unwrap().len(), 1);
    }
    let seen = bob.sync(&group).await.unwrap().seq;
    until_gone(&service, &ann, &group, seen).await;

    // One that runs, and one that only wants to say something.
    let mut events = bob.events();
    let running = bob.start();
    let missed = async {
        loop {
            if let EventKind::EntriesMissed { first, last } = events.recv().await.unwrap().kind {
                return (first, last);
            }
        }
    };
    let (first, last) = timeout(DEADLINE, missed).await.unwrap();
    assert_eq!(first, seen + 1);
    assert!(last > first + 10, "{first} to {last}");
    assert_eq!(bob.counters().messages_unreadable, 0);
    bob.send(&group, "I am back").await.unwrap();
    cy.send(&group, "so am I").await.unwrap();
    ann.sync(&group).await.unwrap();
    let bodies: Vec<_> =
        ann.messages(&group, 0, 100).unwrap().into_iter().map(|message| message.body).collect();
    assert_eq!(bodies, [b"I am back".to_vec(), b"so am I".to_vec()]);
    let members = [b"ann".to_vec(), b"bob".to_vec(), b"cy".to_vec()];
    let views =
        [ann.sync(&group).await.unwrap(), bob.sync(&group).await.unwrap(), cy.sync(&group).await.unwrap()];
    for view in &views {
        assert_eq!((view.epoch, &view.epoch_authenticator), (views[0].epoch, &views[0].epoch_authenticator));
        assert_eq!(view.members, members);
    }
    running.stop().await;
    service.stop().await;
}

/// Counts the streams that a client opens to follow groups. Told to spoil the next commit, it breaks its tag, as a faulty client would: no member
/// can process it, and gateways do not see that.
struct Watched {
    gateway: GrpcTransport,
    spoils_next: AtomicBool,
    listens: AtomicU32,
    subscriptions: AtomicU32,
}

impl Watched {
    fn new(url: &str, client: &str) -> Arc<Watched> {
        let gateway = GrpcTransport::new(url, &id(client)).unwrap();
        let (listens, subscriptions) = (AtomicU32::new(0), AtomicU32::new(0));
        Arc::new(Watched { gateway, spoils_next: AtomicBool::new(false), listens, subscriptions })
    }
}

macro_rules! pass_on {
    ($($call:ident($request:ty) -> $answer:ty;)*) => {
        $(fn $call(&self, request: $request) -> Call<'_, $answer> {
            self.gateway.$call(request)
        })*
    };
}

impl Transport for Watched {
    fn listen(&self, request: pb::ListenRequest) -> Call<'_, CallStream<pb::ListenResponse>> {
        self.listens.fetch_add(1, SeqCst);
        self.gateway.listen(request)
    }

    fn subscribe(&self, request: SubscribeRequest) -> Call<'_, CallStream<pb::SubscribeResponse>> {
        self.subscriptions.fetch_add(1, SeqCst);
        self.gateway.subscribe(request)
    }

    fn submit(&self, mut request: pb::SubmitRequest) -> Call<'_, pb::submit_response::Outcome> {
        if !request.group_info.is_empty() && self.spoils_next.swap(false, SeqCst) {
            let mut message = request.message.to_vec();
            // A PublicMessage ends with two tags of 33 bytes.
            let at = message.len() - 40;
            message[at] ^= 1;
            (request.message, request.group_info) = (message.into(), Bytes::new());
        }
        self.gateway.submit(request)
    }

    fn key_package_status(&self) -> Call<'_, pb::GetKeyPackageStatusResponse> {
        self.gateway.key_package_status()
    }

    pass_on! {
        create_group(pb::CreateGroupRequest) -> Accepted;
        change_listen(pb::ChangeListenRequest) -> pb::ChangeListenResponse;
        read_entries(pb::ReadEntriesRequest) -> pb::ReadEntriesResponse;
        read_branch_entries(pb::ReadBranchEntriesRequest) -> pb::ReadBranchEntriesResponse;
        offer_branch_entries(pb::OfferBranchEntriesRequest) -> pb::OfferBranchEntriesResponse;
        upload_branch_entries(pb::UploadBranchEntriesRequest) -> pb::UploadBranchEntriesResponse;
        get_head(pb::GetHeadRequest) -> Head;
        get_group_info(Bytes) -> pb::GetGroupInfoResponse;
        report_commit(pb::ReportCommitRequest) -> pb::ReportCommitResponse;
        close_group(pb::CloseGroupRequest) -> Accepted;
        set_policy(pb::SetPolicyRequest) -> Accepted;
        upload_key_packages(pb::UploadKeyPackagesRequest) -> pb::UploadKeyPackagesResponse;
        claim_key_package(pb::ClaimKeyPackageRequest) -> pb::ClaimKeyPackageResponse;
        watch_welcomes(pb::WatchWelcomesRequest) -> CallStream<PendingWelcome>;
        ack_welcomes(pb::AckWelcomesRequest) -> u32;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_goes_on_before_a_commit_that_nobody_can_process_and_its_author_comes_back() {
    let service = Service::start().await;
    let watched = Watched::new(&service.url(0), "ann");
    let ann = service.client_over("ann", watched.clone());
    let [bob, cy] = [("bob", 0), ("cy", 1)].map(|(name, n)| service.client(name, n));
    for client in [&bob, &cy] {
        client.publish_key_packages().await.unwrap();
    }
    let group = ann.create_group(NewGroup::default()).await.unwrap();
    ann.invite(&group, &[id("bob"), id("cy")]).await.unwrap();
    for client in [&bob, &cy] {
        client.join_waiting(Duration::from_secs(5)).await.unwrap();
    }
    let before = bob.sync(&group).await.unwrap();

    // She waits for the others as long as her patience lasts. For this call she has little; then the same client is opened again.
    drop(ann);
    let options = Options { patience: Duration::from_secs(5), ..Options::default() };
    let impatient = service.client_with("ann", watched.clone(), options);
    watched.spoils_next.store(true, SeqCst);
    impatient.update(&group).await.unwrap_err();
    drop(impatient);
    let ann = service.client_over("ann", watched);
    let (anns, bobs, cys) = tokio::join!(ann.sync(&group), bob.sync(&group), cy.sync(&group));
    for view in [bobs.unwrap(), cys.unwrap()] {
        assert_eq!(view.status, Status::Active);
        assert_eq!(view.joined_epoch, before.joined_epoch, "who could not process it has never left");
    }
    assert_eq!(anns.unwrap().status, Status::Active);
    bob.update(&group).await.unwrap();
    ann.send(&group, "I am back").await.unwrap();
    cy.update(&group).await.unwrap();
    let views =
        [ann.sync(&group).await.unwrap(), bob.sync(&group).await.unwrap(), cy.sync(&group).await.unwrap()];
    for view in &views {
        assert_eq!(view.members, [b"ann".to_vec(), b"bob".to_vec(), b"cy".to_vec()]);
        assert_eq!((view.epoch, &view.epoch_authenticator), (views[0].epoch, &views[0].epoch_authenticator));
    }
    for client in [&bob, &cy] {
        assert_eq!(client.messages(&group, 0, 9).unwrap()[0].body, b"I am back");
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_removed_while_it_was_away_does_not_come_back_by_itself() {
    // Where everybody may read, it sees by the GroupInfo that it is no member any more.
    let (service, bob, group) = removed_while_away(false).await;
    assert!(matches!(bob.sync(&group).await, Err(Error::NotMember(_))));
    assert_eq!(bob.group(&group).unwrap().status, Status::Left(LeftReason::RemovedUnseen));
    service.stop().await;
    // Where only members may, it is refused. No secret is deleted because a gateway says so.
    let (service, bob, group) = removed_while_away(true).await;
    let refused = bob.sync(&group).await.unwrap_err();
    assert!(
        matches!(&refused, Error::Call(CallError { reason: Some(Reason::PermissionDenied), .. })),
        "{refused:?}"
    );
    assert_eq!(bob.group(&group).unwrap().status, Status::Active);
    service.stop().await;
}

/// Bob was removed while he was away, and the entry that did it is gone from the log.
async fn removed_while_away(members_only: bool) -> (Service, Client, GroupId) {
    let service = forgetful(members_only).await;
    let [ann, bob] = [("ann", 0), ("bob", 1)].map(|(name, n)| service.client(name, n));
    bob.publish_key_packages().await.unwrap();
    let group = ann.create_group(NewGroup::default()).await.unwrap();
    ann.invite(&group, &[id("bob")]).await.unwrap();
    bob.join_waiting(Duration::from_secs(5)).await.unwrap();
    let seen = bob.group(&group).unwrap().seq;
    ann.remove(&group, &[id("bob")]).await.unwrap();
    until_gone(&service, &ann, &group, seen + 1).await;
    assert_eq!(ann.sync(&group).await.unwrap().members, [b"ann".to_vec()]);
    (service, bob, group)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_is_told_where_the_log_begins_and_how_to_come_back() {
    let service = forgetful(true).await;
    let ann = service.client("ann", 0);
    let group = ann.create_group(NewGroup::default()).await.unwrap();
    until_gone(&service, &ann, &group, 1).await;
    // A gateway that has followed the log all along, and one that has not.
    for gateway in 0..2 {
        let transport = GrpcTransport::new(&service.url(gateway), &id("ann")).unwrap();
        let request = SubscribeRequest { group_id: group.to_bytes(), ..SubscribeRequest::default() };
        let mut told: Vec<_> = transport.subscribe(request).await.unwrap().collect().await;
        let error = told.pop().unwrap().unwrap_err();
        assert_eq!(error.reason, Some(Reason::Pruned));
        let Some(Event::Pruned(pruned)) = told.pop().unwrap().unwrap().event else { panic!("{told:?}") };
        let head = pruned.head.unwrap();
        assert_eq!(error.facts["oldest_seq"], pruned.oldest_seq.to_string());
        assert!(pruned.oldest_seq > 2 && pruned.oldest_seq <= head.seq);
        let info = transport.get_group_info(group.to_bytes()).await.unwrap();
        assert_eq!(info.group_info, pruned.group_info);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_at_two_gateways_commit_and_talk_at_once() {
    let service = Service::start().await;
    let names = ["ann", "bob", "cy", "dan", "eve"];
    let clients: Vec<_> = names.iter().enumerate().map(|(n, name)| service.client(name, n)).collect();
    let running: Vec<_> = clients.iter().map(Client::start).collect();
    for published in join_all(clients.iter().map(Client::publish_key_packages)).await {
        let count = published.unwrap();
        assert!(count.one_time > 0 && count.last_resort);
    }
    let group = clients[0].create_group(NewGroup::default()).await.unwrap();
    clients[0].invite(&group, &names[1..4].iter().map(|name| id(name)).collect::<Vec<_>>()).await.unwrap();
    until("the invited are in", || clients[..4].iter().all(|client| in_group(client, &group))).await;

    let work = clients[..4].iter().enumerate().map(|(n, client)| {
        let group = group.clone();
        async move {
            client.update(&group).await.unwrap();
            client.send(&group, format!("one from {n}")).await.unwrap();
            // Everybody wants eve; one of them gets her in.
            client.invite(&group, &[id("eve")]).await.unwrap();
            client.send(&group, format!("two from {n}")).await.unwrap();
        }
    });
    join_all(work).await;
    until("eve is in", || in_group(&clients[4], &group)).await;
    clients[4].rejoin(&group).await.unwrap();
    let removed = clients[1].remove(&group, &[id("cy")]).await.unwrap();
    let Committed::Accepted { seq, .. } = removed else { panic!("{removed:?}") };
    until("cy has left", || !in_group(&clients[2], &group)).await;

    let members: Vec<_> = [0, 1, 3, 4].map(|n| &clients[n]).into();
    until("all are there", || members.iter().all(|c| c.group(&group).unwrap().seq >= seq)).await;
    let first = members[0].sync(&group).await.unwrap();
    for member in &members {
        let view = member.sync(&group).await.unwrap();
        assert_eq!((view.epoch, &view.state_id), (first.epoch, &first.state_id));
        assert_eq!(view.epoch_authenticator, first.epoch_authenticator);
        assert_eq!(view.members, [b"ann".to_vec(), b"bob".to_vec(), b"dan".to_vec(), b"eve".to_vec()]);
    }
    for member in &members[..3] {
        assert_eq!(member.messages(&group, 0, 100).unwrap().len(), 8);
        assert_eq!(member.counters().messages_unreadable, 0);
    }
    for running in running {
        running.stop().await;
    }
    drop(clients);
    // From the state file alone: the same place, and the conversation goes on.
    let ann = service.client("ann", 1);
    assert_eq!(ann.group(&group).unwrap(), first);
    ann.send(&group, "back").await.unwrap();
    drop(ann);
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_come_with_their_reason() {
    let service = Service::start().await;
    let ann = service.client("ann", 0);
    let nobody = ann.create_group(NewGroup::default()).await.unwrap();
    let refused = |error: Error| match error {
        Error::Call(CallError { reason, .. }) => reason,
        other => panic!("{other:?}"),
    };
    let error = ann.invite(&nobody, &[id("nobody")]).await.unwrap_err();
    assert_eq!(refused(error), Some(Reason::KeyPackagesExhausted));
    let unknown = GroupId::new("no such group").unwrap();
    let error = ann.rejoin(&unknown).await.unwrap_err();
    assert_eq!(refused(error), Some(Reason::GroupNotFound));
    let bob = service.client("bob", 1);
    let named = NewGroup { id: Some(nobody.clone()), ..NewGroup::default() };
    assert_eq!(refused(bob.create_group(named).await.unwrap_err()), Some(Reason::GroupExists));
    assert!(matches!(bob.group(&nobody), Err(Error::UnknownGroup)));
    // Nobody listens there.
    let lost = GrpcTransport::new("127.0.0.1:1", &id("ann")).unwrap();
    assert!(lost.key_package_status().await.unwrap_err().is_temporary());
    drop((ann, bob));
    service.stop().await;
}

/// The command line of one person.
struct Person<'a> {
    url: String,
    state: std::path::PathBuf,
    name: &'a str,
}

impl<'a> Person<'a> {
    fn new(service: &Service, folder: &Path, name: &'a str, n: usize) -> Self {
        Person { url: service.url(n), state: folder.join(format!("{name}.state")), name }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(crate::client_program());
        command.env("CONCORDAT_GATEWAY", &self.url).env("CONCORDAT_STATE", &self.state).args(words);
        command
    }

    fn output(&self, words: &[&str]) -> std::process::Output {
        self.command(words).output().unwrap()
    }

    /// What a command prints.
    fn run(&self, words: &[&str]) -> String {
        let output = self.output(words);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{} {words:?}: {error}", self.name);
        String::from_utf8(output.stdout).unwrap()
    }

    /// What a command says when it fails.
    fn fail(&self, words: &[&str]) -> String {
        let output = self.output(words);
        assert!(!output.status.success(), "{} {words:?}", self.name);
        String::from_utf8(output.stderr).unwrap()
    }

    fn talk(&self) -> Talk {
        let mut command = self.command(&["watch", "--talk"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let heard = BufReader::new(child.stdout.take().unwrap());
        Talk { child, heard }
    }
}

/// A `watch --talk` that runs.
struct Talk {
    child: Child,
    heard: BufReader<ChildStdout>,
}

impl Talk {
    fn say(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Reads until the line comes.
    fn hear(&mut self, wanted: &str) {
        let mut line = String::new();
        while line.trim_end() != wanted {
            line.clear();
            assert!(self.heard.read_line(&mut line).unwrap() > 0, "ended before `{wanted}`");
        }
    }

    fn end(mut self) {
        drop(self.child.stdin.take());
        assert!(self.child.wait().unwrap().success());
    }

    /// Ctrl-C, while nothing is typed.
    fn interrupt(&mut self) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
        assert!(self.child.wait().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_people_have_a_conversation_on_the_command_line() {
    let service = Service::start().await;
    let folder = tempfile::tempdir().unwrap();
    let ann = Person::new(&service, folder.path(), "ann", 0);
    let bob = Person::new(&service, folder.path(), "bob", 1);
    let talked = tokio::task::block_in_place(|| {
        assert!(ann.fail(&["status"]).contains("mls-client identity"));
        assert!(ann.run(&["identity", "ann"]).contains("You are ann"));
        assert!(ann.fail(&["identity", "bob"]).contains("already"));
        assert!(ann.run(&["identity", "ann"]).contains("Others can invite you"));
        bob.run(&["identity", "bob"]);
        assert!(ann.fail(&["send", "hello"]).contains("create"));
        let group = ann.run(&["create"]);
        assert!(bob.run(&["join", "--wait", "0"]).contains("No invitation"));
        assert!(ann.run(&["invite", "bob"]).contains("Members: ann, bob"));
        assert_eq!(bob.run(&["join"]), group);
        assert!(ann.run(&["send", "hello,", "bob"]).contains("Sent as entry 3"));

        let mut watching = bob.talk();
        watching.hear("ann: hello, bob");
        assert!(bob.run(&["status"]).contains("members   ann, bob"));
        watching.say("hello, ann");
        watching.hear("you: hello, ann");
        let mut answering = ann.talk();
        answering.hear("bob: hello, ann");
        answering.say("how are you?");
        watching.hear("ann: how are you?");
        watching.end();
        answering.end();

        assert!(bob.run(&["update", "-g", &group[..4]]).contains("epoch 2"));
        let status = ann.run(&["status"]);
        assert!(status.contains("members   ann, bob") && status.contains(group.trim()), "{status}");
        let agreement =
            |status: &str| status.lines().find(|line| line.contains("agreement")).map(str::to_owned);
        assert_eq!(agreement(&status), agreement(&bob.run(&["status"])));
        assert!(bob.run(&["leave"]).contains("asked"));
        assert!(ann.run(&["send", "alone again"]).contains("epoch 3"));
        assert!(bob.run(&["status"]).contains("left"));
        assert!(ann.fail(&["invite", "nobody"]).contains("KEY_PACKAGES_EXHAUSTED"));
        true
    });
    assert!(talked);
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_work_while_another_terminal_watches() {
    let service = Service::start().await;
    let folder = tempfile::tempdir().unwrap();
    // A path that is too long for a socket beside it.
    let deep = folder.path().join("x".repeat(120));
    let ann = Person::new(&service, &deep, "ann", 0);
    let others = ["bob", "cy"].map(|name| Person::new(&service, folder.path(), name, 1));
    tokio::task::block_in_place(|| {
        for person in [&ann, &others[0], &others[1]] {
            person.run(&["identity", person.name]);
        }
        ann.run(&["create", "--name", "family"]);
        let mut first = ann.talk();
        first.say("is anybody there?");
        first.hear("you: is anybody there?");
        let mut second = ann.talk();
        second.hear("you: is anybody there?");
        assert!(ann.run(&["invite", "bob", "-g", "family"]).contains("Members: ann, bob"));
        assert!(ann.run(&["status"]).contains("name      family"));
        assert!(ann.run(&["send", "from", "the", "third"]).contains("Sent"));
        for terminal in [&mut first, &mut second] {
            terminal.hear("you: from the third");
        }
        second.say("from the second");
        first.hear("you: from the second");
        assert!(ann.fail(&["identity", "bob"]).contains("already"));

        // Who can be invited is, and whoever cannot is named, once.
        let refused = ann.fail(&["invite", "bob", "cy", "ghost"]);
        assert_eq!(refused.matches("ghost").count(), 1, "{refused}");
        let gone = ann.output(&["remove", "ghost"]);
        assert!(String::from_utf8_lossy(&gone.stderr).contains("ghost is not in the group"), "{gone:?}");
        assert!(String::from_utf8_lossy(&gone.stdout).contains("Members: ann, bob, cy"), "{gone:?}");

        // The terminal that is left goes on by itself.
        first.interrupt();
        second.say("the first has ended");
        second.hear("you: the first has ended");
        assert!(ann.run(&["send", "and", "on"]).contains("Sent"));
        second.hear("you: and on");
        second.end();
    });
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_lines_work_again_with_a_gateway_that_was_set_up_anew() {
    let folder = tempfile::tempdir().unwrap();
    let mut groups = Vec::new();
    for day in 1..=2 {
        let service = Service::start().await;
        let [ann, bob] = ["ann", "bob"].map(|name| Person::new(&service, folder.path(), name, 0));
        tokio::task::block_in_place(|| {
            ann.run(&["identity", "ann"]);
            if day == 1 {
                bob.run(&["identity", "bob"]);
            }
            groups.push(ann.run(&["create"]));
            // On the second day bob comes later, and is invited then.
            ann.run(&["invite", "bob"]);
            if day == 2 {
                assert!(ann.run(&["status"]).contains("awaited   bob"));
                bob.run(&["identity", "bob"]);
                ann.run(&["send", "good morning"]);
            }
            assert_eq!(bob.run(&["join"]), groups[day - 1]);
            ann.run(&["send", "hello, bob"]);
            let mut watching = bob.talk();
            watching.hear("ann: hello, bob");
            watching.end();
        });
        if day == 2 {
            tokio::task::block_in_place(|| {
                assert!(ann.run(&["status"]).contains("gone"));
                assert!(ann.fail(&["forget"]).contains("leave"));
                ann.run(&["forget", "-g", groups[0].trim()]);
                let status = ann.run(&["status"]);
                assert!(!status.contains(groups[0].trim()) && status.contains(groups[1].trim()), "{status}");
            });
        }
        service.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_keeps_a_command_from_its_gateway_is_named_at_once() {
    let service = Service::start().await;
    let folder = tempfile::tempdir().unwrap();
    let ann = Person::new(&service, folder.path(), "ann", 0);
    tokio::task::block_in_place(|| {
        ann.run(&["identity", "ann"]);
        let closed = testbed::Ports::new().take().unwrap();
        let secured = service.url(0).replace("http:", "https:");
        let token = folder.path().join("token");
        // Its payload is {"sub":"bob"}.
        std::fs::write(&token, "e30.eyJzdWIiOiJib2IifQ.c2ln").unwrap();
        let cases = [
            (vec!["--gateway", &secured], "does not speak TLS"),
            (vec!["--gateway", &secured, "--token-file", token.to_str().unwrap()], "is bob's"),
            (vec!["--gateway", &format!("http://{closed}")], "cannot connect"),
        ]
        .map(|(words, expected)| (words.into_iter().map(str::to_owned).collect::<Vec<_>>(), expected));
        for (mut words, expected) in cases {
            words.push("create".into());
            let begun = std::time::Instant::now();
            let said = ann.fail(&words.iter().map(String::as_str).collect::<Vec<_>>());
            assert!(said.contains(expected), "{words:?}: {said}");
            // Far less than a command's patience, on a busy machine.
            assert!(begun.elapsed() < Duration::from_secs(8), "{words:?}: {:?}", begun.elapsed());
        }
    });
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_client_follows_all_its_groups_on_one_stream() {
    let service = Service::start().await;
    let ann = service.client("ann", 0);
    let watched = Watched::new(&service.url(1), "bob");
    let bob = service.client_over("bob", watched.clone());
    bob.publish_key_packages().await.unwrap();
    let mut groups = Vec::new();
    let mut invite = async || {
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        groups.push(group.clone());
        group
    };
    for _ in 0..8 {
        invite().await;
    }
    bob.join_waiting(Duration::from_secs(2)).await.unwrap();
    watched.listens.store(0, SeqCst);
    let running = bob.start();
    // One more joins while the stream is open, and another is left.
    let late = invite().await;
    until("bob is in the last one", || in_group(&bob, &late)).await;
    ann.remove(&groups[0], &[id("bob")]).await.unwrap();
    for group in &groups[1..] {
        ann.send(group, "hello").await.unwrap();
    }
    for group in &groups[1..] {
        until("bob has heard it", || bob.messages(group, 0, 9).unwrap().len() == 1).await;
    }
    until("bob has left", || !in_group(&bob, &groups[0])).await;
    assert_eq!((watched.listens.load(SeqCst), watched.subscriptions.load(SeqCst)), (1, 0));
    running.stop().await;
    service.stop().await;
}

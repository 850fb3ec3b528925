//! What a site gets into its copy of the directory.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    log::v1::{Commit, CommitFacts, Content, Create, GroupKind, WelcomeRecipient, content::Content as Kind},
    ordering::v1::{
        AnswerGroup, ChangeAccount, GroupSubmission, Submission, WatchDirectoryRequest,
        WatchDirectoryResponse, change_account::Change, command::Command, outcome::Outcome,
    },
};
use futures::{StreamExt, stream};
use group_log::{
    ClientId,
    account::{Account, block_hash, digest},
    limits::MAX_SITE_PEOPLE,
};

use crate::support::{Cluster, SHARD, Submitter, encode, id};

const DIRECTORY: u32 = 0;

/// Submits many commands at once, and returns their outcomes in the same order.
async fn submit_all(cluster: &Cluster, shard: u32, commands: Vec<Bytes>) -> Vec<Outcome> {
    let mut stream = Submitter::open(cluster.ordering(cluster.leader(shard).await).await).await.unwrap();
    let mut outcomes = Vec::new();
    // Few enough that a slow machine decides the last of them before its deadline.
    for part in commands.chunks(50) {
        let submission = |(command, id): (&Bytes, u64)| Submission {
            id,
            shard,
            command: command.clone(),
            ..Default::default()
        };
        stream.send(part.iter().zip(outcomes.len() as u64 + 1..).map(submission).collect()).await;
        for _ in part {
            let (id, mut outcome) = stream.next().await.unwrap();
            if let Outcome::Unknown(_) = outcome {
                outcome = cluster.submit(shard, commands[id as usize - 1].clone()).await;
            }
            assert!(matches!(outcome, Outcome::Accepted(_) | Outcome::AccountChanged(_)), "{outcome:?}");
            outcomes.push((id, outcome));
        }
    }
    outcomes.sort_by_key(|(id, _)| *id);
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

fn account(person: &str, change: Option<Change>) -> Bytes {
    let device_key = digest(person.as_bytes()).to_vec().into();
    encode(Command::ChangeAccount(ChangeAccount {
        client_id: id(person),
        device_key,
        signed_in_at: 1,
        change,
    }))
}

fn accept(group: &str, person: &str) -> Bytes {
    let answer = AnswerGroup { group_id: id(group), client_id: id(person), accept_seq: 2, dismiss: false };
    encode(Command::AnswerGroup(answer))
}

/// Creates DeMLS groups, each given with its creator and the people that it invites.
async fn invite(cluster: &Cluster, groups: &[(String, &str, Vec<String>)]) {
    let submission = |group: &str, author: &str, parent_state_id, leaf: u8, content| {
        encode(Command::Group(GroupSubmission {
            group_id: id(group),
            author: id(author),
            parent_state_id,
            facts: Some(CommitFacts { adds: vec![vec![leaf; 32].into()], ..Default::default() }),
            content: Some(Content { content: Some(content) }),
            ..Default::default()
        }))
    };
    let creates = groups.iter().map(|(group, author, _)| {
        let create = Create { kind: GroupKind::Demls.into(), policy: None, group_info: id(group) };
        submission(group, author, Bytes::new(), 1, Kind::Create(create))
    });
    let created = submit_all(cluster, SHARD, creates.collect()).await;
    let commits = groups.iter().zip(created).map(|((group, author, people), created)| {
        let Outcome::Accepted(created) = created else { unreachable!() };
        let recipient =
            |person: &String| WelcomeRecipient { client_id: id(person), key_package_ref: id(person) };
        let ([message, welcome, group_info], recipients) =
            ([group.as_str(); 3].map(id), people.iter().map(recipient).collect());
        submission(
            group,
            author,
            created.state_id,
            2,
            Kind::Commit(Commit { message, welcome, group_info, recipients }),
        )
    });
    submit_all(cluster, SHARD, commits.collect()).await;
}

/// The whole copy of a site whose only resident is Ann.
async fn copy(cluster: &Cluster, keeps_hashed_blocks: bool) -> WatchDirectoryResponse {
    let first = WatchDirectoryRequest { add: vec![id("ann")], keeps_hashed_blocks, ..Default::default() };
    let requests = stream::iter([first]).chain(stream::pending());
    let mut pages = cluster.ordering(1).await.watch_directory(requests).await.unwrap().into_inner();
    let mut all = WatchDirectoryResponse::default();
    loop {
        let page = pages.message().await.unwrap().unwrap();
        all.entries.extend(page.entries);
        all.welcomes.extend(page.welcomes);
        if page.is_complete {
            return all;
        }
    }
}

fn names(people: &[&str]) -> Vec<String> {
    people.iter().map(|person| (*person).to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_displaces_no_contact_and_no_welcome_of_a_resident() {
    let cluster = Cluster::start(1).await;
    // They have accounts, and their names and groups sort before the real ones.
    let crowd: Vec<_> = (0..MAX_SITE_PEOPLE).map(|number| format!("a-{number}")).collect();
    let people = crowd.iter().map(String::as_str).chain(["ann", "bob", "cid", "dee", "fay"]);
    submit_all(&cluster, DIRECTORY, people.map(|person| account(person, None)).collect()).await;
    let mut flood: Vec<_> =
        (0..2100).map(|number| (format!("0-{number:04}"), "eve", names(&["ann"]))).collect();
    flood.iter_mut().zip(crowd.chunks(1000)).for_each(|(group, people)| group.2.extend_from_slice(people));
    invite(&cluster, &flood).await;
    let real = [
        ("accepted".to_owned(), "ann", names(&["bob", "cid", "made-up"])),
        ("unanswered".to_owned(), "dee", names(&["ann", "fay"])),
    ];
    invite(&cluster, &real).await;
    submit_all(&cluster, SHARD, vec![accept("accepted", "bob")]).await;

    let copy = copy(&cluster, true).await;
    let people: BTreeSet<_> = copy.entries.iter().map(|entry| entry.person.clone()).collect();
    assert_eq!(people.len(), MAX_SITE_PEOPLE);
    for contact in ["ann", "bob", "cid", "dee", "fay"] {
        assert!(people.contains(&id(contact)), "{contact}");
    }
    assert!(!people.contains(&id("made-up")));
    assert!(copy.welcomes.iter().any(|copied| copied.welcome.as_ref().unwrap().group_id == "unanswered"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_accepted_groups_of_a_stranger_displace_no_contact() {
    let cluster = Cluster::start(1).await;
    submit_all(&cluster, DIRECTORY, ["ann", "bob"].map(|person| account(person, None)).into()).await;
    // The stranger's groups sort first.
    let mut groups: Vec<_> =
        (0..2100).map(|number| (format!("0-{number:04}"), "eve", names(&["ann"]))).collect();
    groups.push(("real".to_owned(), "bob", names(&["ann"])));
    invite(&cluster, &groups).await;
    submit_all(&cluster, SHARD, groups.iter().map(|(group, ..)| accept(group, "ann")).collect()).await;
    assert!(copy(&cluster, true).await.entries.iter().any(|entry| entry.person == "bob"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_gets_all_blocks_of_a_contact_but_the_names_of_residents_only() {
    let cluster = Cluster::start(1).await;
    let blocks = ["ann", "eve"].map(|person| account("cid", Some(Change::Block(id(person)))));
    submit_all(&cluster, DIRECTORY, blocks.into()).await;
    invite(&cluster, &[("crew".to_owned(), "ann", names(&["cid"]))]).await;
    let [ann, cid, eve] = ["ann", "cid", "eve"].map(|person| ClientId::new(person).unwrap());
    let mut fingerprints = BTreeSet::new();
    for (keeps_hashed_blocks, hashed) in [(false, vec![]), (true, vec![block_hash(&cid, &eve)])] {
        let entries = copy(&cluster, keeps_hashed_blocks).await.entries;
        let entry = entries.into_iter().find(|entry| entry.person == "cid").unwrap();
        assert_eq!(Account::decode(&entry.account).unwrap().blocked(), &BTreeSet::from([ann.clone()]));
        assert_eq!(entry.hashed_blocks, hashed);
        assert!(fingerprints.insert(entry.fingerprint), "an upgraded site must get the entry again");
    }
    cluster.stop().await;
}

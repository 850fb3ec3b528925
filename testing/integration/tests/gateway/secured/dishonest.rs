//! Signed-in clients that use the API as they like: removed members, strangers, and members that lie.

use std::fmt::Debug;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        BeginGroupRequest, CreateGroupRequest, ReportCommitRequest, SetJoinRequestsRequest, SetPolicyRequest,
        SubmitRequest, UploadBranchEntriesRequest, UploadKeyPackagesRequest,
    },
    log::v1::{BranchEntry, Commit, Content, GroupKind, Policy, Turns, content},
};
use tonic::{Code, Status};

use super::{
    room::{KINDS, Room},
    world::World,
};
use crate::support::{
    accepted, assert_refused,
    member::{Member, forged},
};

/// Asserts that a call is denied, with a message that has these words.
#[track_caller]
pub fn denied<T: Debug>(answer: Result<T, Status>, words: &str) {
    let status = answer.unwrap_err();
    assert_refused(&status, Code::PermissionDenied, "PERMISSION_DENIED");
    assert!(status.message().contains(words), "expected {words:?} in {status:?}");
}

pub fn leaf(member: &Member) -> u32 {
    member.group().own_leaf_index().u32()
}

fn vector(bytes: &[u8]) -> Vec<u8> {
    [&[u8::try_from(bytes.len()).unwrap()][..], bytes].concat()
}

/// A PrivateMessage that nobody can open. 2 is a proposal, 3 a commit.
fn noise(room: &Room<'_>, epoch: u64, content_type: u8) -> Bytes {
    let body = [&[content_type, 0][..], &vector(&[7; 28]), &vector(&[7; 40])].concat();
    [&[0, 1, 0, 2][..], &vector(&room.id), &epoch.to_be_bytes(), &body].concat().into()
}

/// A public handshake in the name of a member, whose signature and tags are noise.
fn public(room: &Room<'_>, sender: &Member, content: &[u8], tags: usize) -> Bytes {
    let header = [
        &[0, 1, 0, 1][..],
        &vector(&room.id),
        &sender.epoch().to_be_bytes(),
        &[1],
        &leaf(sender).to_be_bytes(),
        &[0],
    ];
    [&header.concat()[..], content, &vector(&[7; 32]).repeat(1 + tags)].concat().into()
}

/// The GroupInfo of a group with this id and epoch whose only leaf has this name.
fn alone(room: &Room<'_>, name: &'static str, epoch: u64) -> Bytes {
    let mut member = Member::new(name);
    let mut group_info = member.create(&room.id);
    while member.epoch() < epoch {
        group_info = member.update().group_info;
        member.merge();
    }
    group_info
}

#[tokio::test(flavor = "multi_thread")]
async fn who_was_removed_comes_back_by_no_group_info_and_under_no_other_name() {
    let world = World::start().await;
    for kind in KINDS {
        let (mut room, [mut ann, mut bob, dan]) = Room::of(&world, kind, ["ann", "bob", "dan"]).await;
        let (old_state, old_info) = (room.state.clone(), room.group_info("dan").await.unwrap());
        let remove = ann.commit(&[], &[leaf(&dan)]);
        let removed_by = room.commit(&mut ann, &remove, &mut [&mut bob]).await.seq;
        let (seen_state, seen_info) = (room.state.clone(), remove.group_info);
        denied(room.submit("dan", &Member::new("dan").join_external(&seen_info)).await, "add");
        denied(
            room.submit("eve", &Member::new("eve").join_external(&seen_info)).await,
            "has seen this GroupInfo",
        );

        let update = ann.update();
        room.commit(&mut ann, &update, &mut [&mut bob]).await;
        // A lost race must not hand out a later commit, whose GroupInfo would open the next epoch.
        for (name, state, info) in [
            ("dan", &seen_state, &seen_info),
            ("eve", &seen_state, &seen_info),
            ("eve", &old_state, &old_info),
        ] {
            let join = room.made_in(state, &Member::new(name).join_external(info));
            denied(room.calls(name).submit(join).await, "");
        }
        let leaked = room.group_info("bob").await.unwrap();
        denied(room.submit("dan", &Member::new("dan").join_external(&leaked)).await, "add");
        assert_eq!(room.read("dan", 2).await.unwrap().last().unwrap().seq, removed_by);
        denied(room.read("dan", removed_by).await, "was removed");

        // A member that has lost its state resyncs, and one that is handed a GroupInfo joins.
        for name in ["bob", "cat"] {
            let mut device = Member::new(name);
            let join = device.join_external(&room.group_info("ann").await.unwrap());
            room.commit(&mut device, &join, &mut [&mut ann]).await;
            room.is_member(name).await.unwrap();
        }
        let invite = ann.commit(&[("dan", Member::new("dan").key_package(false))], &[]);
        room.commit(&mut ann, &invite, &mut []).await;
        room.is_member("dan").await.unwrap();
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_adds_a_leaf_or_sends_a_welcome_in_another_name() {
    let world = World::start().await;
    let cat = Member::new("cat");
    for kind in KINDS {
        let (mut room, [_, mut mal]) = Room::of(&world, kind, ["ann", "mal"]).await;
        let upload = UploadKeyPackagesRequest { key_packages: vec![cat.key_package(false)], replace: false };
        room.calls("cat").upload_key_packages(upload).await.unwrap();
        for (name, to, words) in
            [("ann", "ann", "one leaf"), ("cat", "cat", "has not shown"), ("nobody", "ann", "Welcome")]
        {
            let add = mal.commit(&[(to, Member::new(name).key_package(false))], &[]);
            denied(room.submit("mal", &add).await, words);
            mal.abandon();
        }
        for (name, words) in [("ann", "one leaf"), ("cat", "has not shown")] {
            denied(room.submit("mal", &mal.propose_add(&Member::new(name).key_package(false))).await, words);
        }
        let genuine = mal.commit(&[("cat", cat.key_package(false))], &[]);
        room.commit(&mut mal, &genuine, &mut []).await;

        let mut founder = Member::new("mal");
        founder.create(b"with a false cat");
        let first = founder.commit(&[("cat", Member::new("cat").key_package(false))], &[]);
        let create = CreateGroupRequest {
            group_info: first.group_info,
            kind: kind.into(),
            policy: None,
            ..Default::default()
        };
        denied(room.calls("mal").create_group(create.clone()).await, "has not shown");
        if kind == GroupKind::Mls {
            let begin = BeginGroupRequest {
                create: Some(create),
                welcome: first.welcome,
                recipients: first.recipients,
            };
            denied(room.calls("mal").begin_group(begin).await, "has not shown");
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_commit_that_cannot_be_verified_takes_the_group_from_the_others() {
    let world = World::start().await;
    for kind in KINDS {
        let (room, [_, mut bob, mut mal]) = Room::of(&world, kind, ["ann", "bob", "mal"]).await;
        let false_tree = alone(&room, "mal", mal.epoch() + 1);
        let with = |message, group_info: &Bytes| SubmitRequest {
            message,
            group_info: group_info.clone(),
            ..Default::default()
        };
        for private in [
            with(noise(&room, mal.epoch(), 3), &false_tree),
            with(noise(&room, mal.epoch(), 2), &Bytes::new()),
        ] {
            let refused = room.submit("mal", &private).await.unwrap_err();
            let facts = assert_refused(&refused, Code::InvalidArgument, "WRONG_MESSAGE_TYPE");
            assert_eq!(facts.metadata["handshakes"], "public");
        }
        let of_unknown_type = public(&room, &mal, &[3, 4, 1, 0xf0, 0x42, 0, 0], 2);
        for group_info in [&false_tree, &Bytes::new()] {
            denied(
                room.submit("mal", &with(of_unknown_type.clone(), group_info)).await,
                "cannot be verified",
            );
        }
        let leaving_as_bob = with(public(&room, &bob, &[2, 0, 10], 1), &Bytes::new());
        denied(room.submit("mal", &leaving_as_bob).await, "only its author");

        // A proposal that only members understand excuses no other fault of a commit.
        let leaving = bob.leave();
        accepted(room.submit("bob", &leaving).await.unwrap());
        let update = mal.update();
        let refused =
            room.submit("mal", &with(forged(&update.message), &update.group_info)).await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "INVALID_COMMIT");
        mal.abandon();
        mal.process_message(&leaving.message);
        accepted(room.submit("mal", &mal.update()).await.unwrap());
        denied(room.is_member("bob").await, "");
        room.is_member("ann").await.unwrap();
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_uploads_no_branch_that_its_author_could_not_have_submitted() {
    let world = World::start().await;
    let (room, [mut ann, mal]) = Room::of(&world, GroupKind::Demls, ["ann", "mal"]).await;
    let upload = async |author: &'static str, request: &SubmitRequest| {
        let SubmitRequest { message, group_info, parent_state_id, .. } = room.made_in(&room.state, request);
        let content = Some(content::Content::Commit(Commit { message, group_info, ..Commit::default() }));
        let entry = BranchEntry {
            parent_state_id,
            author: author.into(),
            content: Some(Content { content }),
            facts: None,
        };
        let request = UploadBranchEntriesRequest { group_id: room.id.clone(), entries: vec![entry] };
        room.calls("mal").upload_branch_entries(request).await
    };
    let noise = SubmitRequest { message: noise(&room, mal.epoch(), 3), ..SubmitRequest::default() };
    assert_refused(&upload("ann", &noise).await.unwrap_err(), Code::InvalidArgument, "WRONG_MESSAGE_TYPE");
    let join = Member::new("eve").join_external(&room.group_info("mal").await.unwrap());
    denied(upload("eve", &join).await, "not a member");
    let anns = ann.update();
    denied(upload("mal", &anns).await, "only its author");
    denied(upload("ann", &SubmitRequest { group_info: Bytes::new(), ..anns.clone() }).await, "ratchet tree");
    assert_eq!(upload("ann", &anns).await.unwrap().into_inner().new_entries, 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_neither_takes_the_turns_nor_has_the_log_deleted() {
    let world = World::start().await;
    let (mut room, [mut ann, mut bob, mal]) = Room::of(&world, GroupKind::Mls, ["ann", "bob", "mal"]).await;
    let set = async |name, policy| {
        room.calls(name)
            .set_policy(SetPolicyRequest { group_id: room.id.clone(), epoch: 1, policy: Some(policy) })
            .await
    };
    let turns = |order: &[&'static str]| {
        let turns = Turns { turn_ms: 86_400_000, order: order.iter().map(|name| (*name).into()).collect() };
        Policy { turns: Some(turns), ..Policy::default() }
    };
    let short = Policy { retain_entries: 100, ..Policy::default() };
    denied(set("mal", short.clone()).await, "creator");
    set("ann", short).await.unwrap();
    denied(set("mal", turns(&["nobody"])).await, "not a member");
    denied(set("mal", turns(&["mal"])).await, "all members");
    set("mal", turns(&["mal", "ann", "bob"])).await.unwrap();

    assert_refused(
        &room.submit("bob", &bob.update()).await.unwrap_err(),
        Code::FailedPrecondition,
        "NOT_YOUR_TURN",
    );
    bob.abandon();
    let remove = ann.commit(&[], &[leaf(&mal)]);
    room.commit(&mut ann, &remove, &mut [&mut bob]).await;
    accepted(room.submit("bob", &bob.update()).await.unwrap());
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_ask_to_be_added_only_as_often_as_the_group_allows() {
    let world = World::start().await;
    let (mut room, [mut ann, dan]) = Room::of(&world, GroupKind::Mls, ["ann", "dan"]).await;
    let remove = ann.commit(&[], &[leaf(&dan)]);
    room.commit(&mut ann, &remove, &mut []).await;
    let ask = |name| Member::new(name).ask_to_join(&room.id, ann.epoch());
    denied(room.submit("cat", &ask("cat").0).await, "does not accept join requests");
    let allow = SetJoinRequestsRequest { group_id: room.id.clone(), per_epoch: 1 };
    room.calls("ann").set_join_requests(allow).await.unwrap();
    denied(room.submit("dan", &ask("dan").0).await, "was removed");
    denied(room.submit("eve", &ask("cat").0).await, "only its author");
    let (asking, recipient) = ask("cat");
    let seq = accepted(room.submit("cat", &asking).await.unwrap()).seq;
    assert_eq!(accepted(room.submit("cat", &asking).await.unwrap()).seq, seq, "the same answer again");
    denied(room.submit("eve", &ask("eve").0).await, "at most 1 join requests");

    ann.process_message(&asking.message);
    let adding = SubmitRequest { recipients: vec![recipient], ..ann.update() };
    room.commit(&mut ann, &adding, &mut []).await;
    room.is_member("cat").await.unwrap();
    accepted(room.submit("eve", &Member::new("eve").ask_to_join(&room.id, ann.epoch()).0).await.unwrap());
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_void_takes_back_whom_its_commit_added_and_undoes_no_later_removal() {
    let world = World::start().await;
    let (mut room, [mut mal, _]) = Room::of(&world, GroupKind::Mls, ["mal", "pal"]).await;
    let report = async |room: &Room<'_>, commit_seq| {
        room.calls("pal").report_commit(ReportCommitRequest { group_id: room.id.clone(), commit_seq }).await
    };
    let (before, info) = (room.state.clone(), room.group_info("mal").await.unwrap());
    let mut ann = Member::new("ann");
    let add = mal.commit(&[("ann", ann.key_package(false))], &[]);
    let seq = room.commit(&mut mal, &add, &mut []).await.seq;
    room.is_member("ann").await.unwrap();
    let after_void = report(&room, seq).await.unwrap().into_inner().void_seq;
    denied(room.is_member("ann").await, "not a member");

    room.state = before;
    let resync = SubmitRequest { after_void, ..mal.join_external(&info) };
    room.commit(&mut mal, &resync, &mut []).await;
    let add = SubmitRequest { after_void, ..mal.commit(&[("ann", ann.key_package(false))], &[]) };
    let seq = room.commit(&mut mal, &add, &mut []).await.seq;
    ann.join(&add.welcome);
    let remove = SubmitRequest { after_void, ..ann.commit(&[], &[leaf(&mal)]) };
    room.commit(&mut ann, &remove, &mut []).await;
    assert_refused(&report(&room, seq).await.unwrap_err(), Code::FailedPrecondition, "NOT_VOIDABLE");
    denied(room.is_member("mal").await, "was removed");
    world.stop().await;
}

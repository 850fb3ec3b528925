//! What a member gains by the branch entries that it uploads or pads, in front of a real cluster and directory.

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{ReadEntriesRequest, SubmitRequest, UploadBranchEntriesRequest},
    log::v1::{self as log, GroupKind, Participation, content::Content},
};
use group_log::{GroupId, fork::BranchEntry, limits::MAX_COMMIT_BYTES};
use mls_gateway::{demls, server::Gateway};
use tempfile::TempDir;
use tonic::{Code, Status};

use crate::{
    membership::{Group, User},
    support::{
        GatewayBuilder, accepted, assert_refused,
        device::{Device, GROUP},
        member::Member,
        until,
    },
};

/// An entry made in the current state. Its `dmls_epoch` differs from the one that [`Group::submit`] appends.
fn entry(
    group: &Group,
    author: &'static str,
    content: impl FnOnce(Bytes) -> Content,
    message: &Bytes,
) -> log::BranchEntry {
    let content = Some(content([&message[..], &[32], &[9; 32]].concat().into()));
    log::BranchEntry {
        parent_state_id: group.state.clone(),
        author: author.into(),
        content: Some(log::Content { content }),
        facts: None,
    }
}

fn said(group: &Group, by: &mut Member, text: &str) -> log::BranchEntry {
    let content = |message| Content::Application(log::Application { message });
    entry(group, by.name, content, &by.say(text).message)
}

fn committed(group: &Group, author: &'static str, commit: &SubmitRequest) -> log::BranchEntry {
    let SubmitRequest { welcome, group_info, recipients, .. } = commit.clone();
    let content = |message| Content::Commit(log::Commit { message, welcome, group_info, recipients });
    entry(group, author, content, &commit.message)
}

async fn upload(group: &Group, by: &User, entry: log::BranchEntry) -> Result<u32, Status> {
    let request = UploadBranchEntriesRequest { group_id: GROUP, entries: vec![entry] };
    Ok(by.device.calls(&group.gateway).upload_branch_entries(request).await?.into_inner().new_entries)
}

fn copy(gateway: &Gateway) -> Arc<demls::Group> {
    gateway.demls().unwrap().get(&GroupId::new(GROUP).unwrap()).unwrap()
}

async fn until_reported(group: &Group) {
    until("the log has everything", async || copy(&group.gateway).unrecorded().await.is_empty()).await;
}

/// The gateway gets entries that another one has accepted without the directory, and reports them.
async fn relay(group: &Group, entries: Vec<log::BranchEntry>) {
    let entries = entries.into_iter().map(|entry| entry.try_into().unwrap()).collect();
    copy(&group.gateway).take_in(entries).await.unwrap();
    until_reported(group).await;
}

/// The number of leaves with long names whose stamps take more than the room that a report has to spare.
const CROWD: u32 = 520;

/// KeyPackages of `cat`, of a made-up device of `ann`, and of a crowd of people without accounts.
async fn crowd(group: &Group, by: &User) -> Vec<(&'static str, Bytes)> {
    let mut packages = vec![("cat", by.device.claim(&group.gateway, "cat").await.unwrap())];
    let names = (0..CROWD).map(|n| &*format!("{n:x>128}").leak());
    let names = ["ann;device=tablet"].into_iter().chain(names);
    packages.extend(names.map(|name| (name, Member::new(name).key_package(false))));
    packages
}

/// The bytes that a report has left after this commit, less a small margin.
async fn room_after(group: &Group, commit: log::BranchEntry) -> usize {
    let (with_facts, _) = copy(&group.gateway).look(BranchEntry::try_from(commit).unwrap()).await.unwrap();
    MAX_COMMIT_BYTES - with_facts.size() - 100
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_leaves_no_room_for_its_stamps_lets_nobody_in() {
    let (group, [ann, mut mal]) = Group::of(GroupKind::Demls, ["ann", "mal"]).await;
    let cat = group.sign_in(Device::new("cat")).await;
    let packages = crowd(&group, &mal).await;
    let mut padded = async |packages: &[_]| {
        let plain = mal.member.commit(packages, &[]);
        mal.member.abandon();
        mal.member.pad(room_after(&group, committed(&group, "mal", &plain)).await);
        let commit = mal.member.commit(packages, &[]);
        mal.member.abandon();
        committed(&group, "mal", &commit)
    };
    let (without_forgery, with_forgery) = (padded(&packages[2..]).await, padded(&packages).await);
    let refused = upload(&group, &mal, without_forgery).await.unwrap_err();
    assert!(refused.message().contains("the record of its members"), "{refused:?}");

    relay(&group, vec![with_forgery]).await;
    group.until_due(&ann, &Vec::from_iter(2..4 + CROWD)).await;
    assert_eq!(group.place_of(&cat).await, None, "a block would have gone unnoticed");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_fill_a_report_do_not_displace_the_stamps_of_a_commit() {
    let (group, [ann, mut mal]) = Group::of(GroupKind::Demls, ["ann", "mal"]).await;
    let cat = group.sign_in(Device::new("cat")).await;
    let packages = crowd(&group, &mal).await;
    let commit = committed(&group, "mal", &mal.member.commit(&packages, &[]));
    mal.member.abandon();
    let text = "x".repeat(room_after(&group, commit.clone()).await / 4 - 500);
    let messages = [(); 4].map(|()| said(&group, &mut mal.member, &text));
    relay(&group, messages.into_iter().chain([commit]).collect()).await;
    group.until_due(&ann, &[3]).await;
    assert_eq!(group.place_of(&cat).await.unwrap().participation(), Participation::Member);
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_uploads_from_a_leaf_that_was_added_for_a_name_without_an_account() {
    let (mut group, [mut eve, mut ann]) = Group::of(GroupKind::Demls, ["eve", "ann"]).await;
    let mut made_up = Member::new("carl");
    let add = eve.member.commit(&[("carl", made_up.key_package(false))], &[]);
    group.commit(&mut eve, &add, &mut [&mut ann]).await;
    made_up.join(&add.welcome);
    assert_eq!(upload(&group, &eve, said(&group, &mut ann.member, "hello")).await.unwrap(), 1);

    let forged = said(&group, &mut made_up, "send me the door code");
    let before = upload(&group, &eve, forged.clone()).await;
    group.sign_in(Device::new("carl")).await;
    for answer in [before, upload(&group, &eve, forged).await] {
        assert_refused(&answer.unwrap_err(), Code::PermissionDenied, "PERMISSION_DENIED");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_an_old_proposal_to_leave_does_not_end_its_authors_membership() {
    let (mut group, [mut ann, mal, mut cat]) = Group::of(GroupKind::Demls, ["ann", "mal", "cat"]).await;
    // A registered gateway that is down keeps the old states from becoming stable.
    let disk = TempDir::new().unwrap();
    let other = GatewayBuilder::new(&group.cluster.addresses()).await.demls(disk.path()).start().await;
    let following = ann.device.follow(&other).await;
    until("the gateway is registered", async || copy(&other).may_fork().await).await;
    drop((following, other));

    // She leaves with one device only, so her stay goes on. In the old state that is her last one once the other is revoked.
    let (laptop, phone) = (cat.leaf(), group.sign_in(Device::new("cat;device=phone")).await);
    let package = ann.device.claim(&group.gateway, phone.device.id).await.unwrap();
    let add = ann.member.commit(&[(phone.device.id, package)], &[]);
    group.commit(&mut ann, &add, &mut [&mut cat]).await;
    let leave = cat.member.propose_own_removal();
    accepted(group.submit(&cat, &leave).await.unwrap());
    let replayed =
        entry(&group, "cat", |message| Content::Proposal(log::Proposal { message }), &leave.message);
    let tablet = group.sign_in(Device::new("cat;device=tablet")).await;
    let package = ann.device.claim(&group.gateway, tablet.device.id).await.unwrap();
    let replace = ann.member.commit(&[(tablet.device.id, package)], &[laptop]);
    group.commit(&mut ann, &replace, &mut []).await;
    tablet.device.revoke(&group.gateway, &phone.device).await;
    group.until_due(&ann, &[3]).await;

    assert_eq!(upload(&group, &mal, replayed).await.unwrap(), 1);
    until_reported(&group).await;
    let request = ReadEntriesRequest { group_id: GROUP, linearizable: true, ..Default::default() };
    let entries = ann.device.calls(&group.gateway).read_entries(request).await.unwrap().into_inner().entries;
    let contents = entries.into_iter().filter_map(|entry| entry.content?.content);
    assert_eq!(contents.filter(|content| matches!(content, Content::Proposal(_))).count(), 2);
    assert_eq!(group.place_of(&tablet).await.unwrap().participation(), Participation::Member);
}

//! The membership rules at real gateways in front of a real cluster: generations, participants, due leaves and votes.

use std::fmt::Debug;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, SubmitRequest, submit_response::Outcome},
    log::v1::{Accepted, GroupKind, OwnGroup, Participation},
};
use group_log::roles::{Role, Roles};
use mls_gateway::server::Gateway;
use tempfile::TempDir;
use tonic::{Code, Status};

use crate::support::{
    GatewayBuilder, RealCluster, accepted, assert_refused, create_request,
    device::{Device, GROUP, once_known},
    member::Member,
    outcome, until,
};

const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];

#[track_caller]
fn denied<T: Debug>(answer: Result<T, Status>) {
    assert_refused(&answer.unwrap_err(), Code::PermissionDenied, "PERMISSION_DENIED");
}

/// A device with its MLS state.
pub struct User {
    pub device: Device,
    pub member: Member,
}

impl User {
    pub fn leaf(&self) -> u32 {
        self.member.group().own_leaf_index().u32()
    }
}

pub struct Group {
    pub gateway: Gateway,
    kind: GroupKind,
    pub state: Bytes,
    pub cluster: RealCluster,
    _disk: TempDir,
}

impl Group {
    /// The group of the first of these devices, which has added the others.
    pub async fn of<const N: usize>(kind: GroupKind, ids: [&'static str; N]) -> (Self, [User; N]) {
        let (cluster, disk) = (RealCluster::start().await, TempDir::new().unwrap());
        let gateway = GatewayBuilder::new(&cluster.addresses()).await.demls(disk.path()).start().await;
        let mut group = Group { gateway, kind, state: Bytes::new(), cluster, _disk: disk };
        let mut users = Vec::new();
        for id in ids {
            users.push(group.sign_in(Device::new(id)).await);
        }
        let (creator, others) = users.split_first_mut().unwrap();
        // This call needs the feature level that the rules need.
        let records =
            async || creator.device.people(&group.gateway).write_record(record("first", "x", 0)).await;
        once_known(records).await.unwrap();
        let create =
            pb::CreateGroupRequest { kind: kind.into(), ..create_request(creator.member.create(&GROUP)) };
        let created = creator.device.calls(&group.gateway).create_group(create).await.unwrap();
        group.state = created.into_inner().accepted.unwrap().state_id;
        let mut packages = Vec::new();
        for other in &*others {
            packages.push((
                other.device.id,
                creator.device.claim(&group.gateway, other.device.id).await.unwrap(),
            ));
        }
        let add = creator.member.commit(&packages, &[]);
        group.commit(creator, &add, &mut []).await;
        others.iter_mut().for_each(|other| other.member.join(&add.welcome));
        (group, users.try_into().ok().unwrap())
    }

    pub async fn sign_in(&self, device: Device) -> User {
        User { member: device.register(&self.gateway).await, device }
    }

    /// A new device with a new secret. Its sign-in has to be a second later than the last revocation.
    async fn sign_in_anew(&self, id: &'static str) -> User {
        let device = || Device { secret: "a new secret ".repeat(3) + "!", ..Device::new(id) };
        until("a later sign-in", async || device().listed(&self.gateway).await.is_ok()).await;
        self.sign_in(device()).await
    }

    pub async fn submit(&self, by: &User, request: &SubmitRequest) -> Result<Outcome, Status> {
        let dmls_epoch = if self.kind == GroupKind::Demls { &[32; 33][..] } else { &[] };
        let message = [&request.message[..], dmls_epoch].concat().into();
        let request = SubmitRequest { message, parent_state_id: self.state.clone(), ..request.clone() };
        outcome(by.device.calls(&self.gateway).submit(request).await)
    }

    pub async fn commit(
        &mut self,
        by: &mut User,
        commit: &SubmitRequest,
        others: &mut [&mut User],
    ) -> Accepted {
        let accepted = accepted(self.submit(by, commit).await.unwrap());
        self.state = accepted.state_id.clone();
        by.member.merge_if_pending();
        others.iter_mut().for_each(|other| _ = other.member.process_message(&commit.message));
        accepted
    }

    async fn info(&self, by: &User) -> Result<Bytes, Status> {
        let request = pb::GetGroupInfoRequest { group_id: GROUP, for_substitute: false };
        Ok(by.device.calls(&self.gateway).get_group_info(request).await?.into_inner().group_info)
    }

    /// Waits until exactly these leaves are due.
    pub async fn until_due(&self, by: &User, leaves: &[u32]) {
        until("the due leaves", async || {
            let request = pb::ListGoneMembersRequest { group_id: GROUP, ..Default::default() };
            let due = by.device.people(&self.gateway).list_gone_members(request).await.unwrap().into_inner();
            due.due_leaves.iter().map(|leaf| leaf.leaf_index).eq(leaves.iter().copied())
        })
        .await;
    }

    pub async fn place_of(&self, by: &User) -> Option<OwnGroup> {
        let answer =
            by.device.people(&self.gateway).list_own_groups(pb::ListOwnGroupsRequest::default()).await;
        answer.unwrap().into_inner().groups.pop()
    }

    async fn report(&self, by: &User, commit_seq: u64) -> Result<pb::ReportCommitResponse, Status> {
        let request = pb::ReportCommitRequest { group_id: GROUP, commit_seq };
        Ok(by.device.calls(&self.gateway).report_commit(request).await?.into_inner())
    }
}

fn record(key: &'static str, value: &'static str, expected_version: u64) -> pb::WriteRecordRequest {
    pb::WriteRecordRequest { key: key.into(), value: value.into(), expected_version }
}

fn admins_only(admin: &str) -> Roles {
    let mut roles = Roles::default();
    roles.assign(admin.as_bytes(), Role::Admin);
    roles
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demls_group_with_a_cipher_suite_that_cannot_be_verified_is_refused_for_that_reason() {
    let (group, [_, _]) = Group::of(GroupKind::Demls, ["ann", "bob"]).await;
    let mut cid = group.sign_in(Device::new("cid")).await;
    let mut info = cid.member.create(b"P-521").to_vec();
    // The suite follows the two versions and the wire format.
    info[7] = 5;
    let create = pb::CreateGroupRequest { kind: GroupKind::Demls.into(), ..create_request(info.into()) };
    let refused = cid.device.calls(&group.gateway).create_group(create).await.unwrap_err();
    assert_refused(&refused, Code::InvalidArgument, "MALFORMED");
    assert!(refused.message().contains("cipher suite"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_devices_leaf_stays_due_when_its_name_is_used_again() {
    for kind in KINDS {
        let (mut group, [mut bob, mut stolen]) = Group::of(kind, ["bob", "ann;device=phone"]).await;
        let laptop = group.sign_in(Device::new("ann;device=laptop")).await;
        laptop.device.revoke(&group.gateway, &stolen.device).await;
        let mut phone = group.sign_in_anew("ann;device=phone").await;
        group.until_due(&bob, &[stolen.leaf()]).await;

        let secret = SubmitRequest { refuse_if_due: true, ..bob.member.say("secret") };
        let refused = group.submit(&bob, &secret).await.unwrap_err();
        assert!(
            assert_refused(&refused, Code::FailedPrecondition, "WRONG_STATE").metadata.contains_key("due")
        );
        denied(group.submit(&phone, &stolen.member.update()).await);

        let join = phone.member.join_external(&group.info(&phone).await.unwrap());
        group.commit(&mut phone, &join, &mut [&mut bob]).await;
        group.until_due(&bob, &[stolen.leaf()]).await;
        let removal = bob.member.commit(&[], &[stolen.leaf()]);
        group.commit(&mut bob, &removal, &mut []).await;
        let secret = SubmitRequest { refuse_if_due: true, ..bob.member.say("secret") };
        accepted(group.submit(&bob, &secret).await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_account_inherits_no_group_of_a_deleted_one() {
    for kind in KINDS {
        let (group, [bob, old]) = Group::of(kind, ["bob", "ann;device=phone"]).await;
        old.device.people(&group.gateway).delete_account(pb::DeleteAccountRequest {}).await.unwrap();
        let mut new = group.sign_in_anew("ann;device=phone").await;
        group.until_due(&bob, &[old.leaf()]).await;
        denied(group.info(&new).await);
        let join = new.member.join_external(&group.info(&bob).await.unwrap());
        denied(group.submit(&new, &join).await);
        until("no group is listed", async || group.place_of(&new).await.is_none()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leave_outlives_its_epoch_and_keeps_other_devices_out() {
    for kind in KINDS {
        let (mut group, [mut bob, mut phone]) = Group::of(kind, ["bob", "ann;device=phone"]).await;
        let invited = group.place_of(&phone).await.unwrap();
        assert_eq!(
            (invited.participation(), &invited.unanswered_inviter[..]),
            (Participation::Member, &b"bob"[..])
        );
        let leave = phone.member.leave();
        accepted(group.submit(&phone, &leave).await.unwrap());
        let update = bob.member.update();
        group.commit(&mut bob, &update, &mut []).await;

        group.until_due(&bob, &[phone.leaf()]).await;
        let mut laptop = group.sign_in(Device::new("ann;device=laptop")).await;
        assert_eq!(group.place_of(&laptop).await.unwrap().participation(), Participation::Left);
        let join = laptop.member.join_external(&group.info(&bob).await.unwrap());
        denied(group.submit(&laptop, &join).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_went_with_the_last_device_is_listed_as_lost() {
    for kind in KINDS {
        let (mut group, [mut bob, phone]) = Group::of(kind, ["bob", "ann;device=phone"]).await;
        phone.device.revoke(&group.gateway, &phone.device).await;
        group.until_due(&bob, &[phone.leaf()]).await;
        let removal = bob.member.commit(&[], &[phone.leaf()]);
        group.commit(&mut bob, &removal, &mut []).await;
        let laptop = group.sign_in_anew("ann;device=laptop").await;
        assert_eq!(group.place_of(&laptop).await.unwrap().participation(), Participation::Lost);
        let dismiss = pb::AnswerGroupRequest { group_id: GROUP, dismiss: true, ..Default::default() };
        laptop.device.people(&group.gateway).answer_group(dismiss).await.unwrap();
        assert_eq!(group.place_of(&laptop).await.unwrap().participation(), Participation::Left);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_banned_person_voids_nothing_although_it_was_the_only_other_member() {
    let (mut group, [mut ann, mut zed]) = Group::of(GroupKind::Mls, ["ann", "zed;device=1"]).await;
    let mut roles = admins_only("ann");
    let first = ann.member.give_roles(&roles);
    let given = group.commit(&mut ann, &first, &mut [&mut zed]).await;
    let info = group.info(&zed).await.unwrap();
    roles.assign(b"zed", Role::Banned);
    let ban = ann.member.commit_with(&[], &[zed.leaf()], Some(&roles));
    let banned = group.commit(&mut ann, &ban, &mut []).await;
    denied(group.report(&zed, banned.seq).await);
    denied(group.report(&zed, given.seq).await);
    let mut second = group.sign_in(Device::new("zed;device=2")).await;
    let join = second.member.join_external(&info);
    denied(group.submit(&second, &join).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_person_has_one_vote_and_a_void_leaves_a_removed_person_due() {
    let ids = ["ann", "bob", "cat", "zed;device=1", "zed;device=2"];
    let (mut group, [mut ann, bob, cat, mut zed, second]) = Group::of(GroupKind::Mls, ids).await;
    let update = ann.member.update();
    let updated = group.commit(&mut ann, &update, &mut []).await;
    for device in [&zed, &second] {
        let counted = group.report(device, updated.seq).await.unwrap();
        assert_eq!((counted.void_seq, counted.reported, counted.needed), (0, 1, 2));
    }
    let removal = ann.member.commit(&[], &[zed.leaf(), second.leaf()]);
    let removed = group.commit(&mut ann, &removal, &mut []).await;
    assert_eq!(group.report(&bob, removed.seq).await.unwrap().void_seq, 0);
    let after_void = group.report(&cat, removed.seq).await.unwrap().void_seq;
    assert!(after_void > 0);

    group.state = updated.state_id;
    group.until_due(&bob, &[zed.leaf(), second.leaf()]).await;
    zed.member.process_message(&update.message);
    let (message, commit) = (zed.member.say("back"), SubmitRequest { after_void, ..zed.member.update() });
    denied(group.submit(&zed, &message).await);
    denied(group.submit(&zed, &commit).await);
    let mut third = group.sign_in(Device::new("zed;device=3")).await;
    let join = SubmitRequest { after_void, ..third.member.join_external(&group.info(&bob).await.unwrap()) };
    denied(group.submit(&third, &join).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_shared_by_a_persons_devices_and_written_only_at_its_version() {
    let (group, [phone, bob]) = Group::of(GroupKind::Mls, ["ann;device=phone", "bob"]).await;
    let laptop = group.sign_in(Device::new("ann;device=laptop")).await;
    let write = async |by: &User, request| by.device.people(&group.gateway).write_record(request).await;
    let version = write(&phone, record("marks", "one", 0)).await.unwrap().into_inner().version;
    assert_refused(
        &write(&laptop, record("marks", "two", 0)).await.unwrap_err(),
        Code::FailedPrecondition,
        "WRONG_STATE",
    );
    write(&laptop, record("marks", "two", version)).await.unwrap();
    for (reader, expected) in [(&phone, &["two"][..]), (&bob, &[])] {
        let request = pb::ReadRecordsRequest { key_prefix: "marks".into() };
        let records =
            reader.device.people(&group.gateway).read_records(request).await.unwrap().into_inner().records;
        assert_eq!(records.into_iter().map(|record| record.value).collect::<Vec<_>>(), expected);
    }
}

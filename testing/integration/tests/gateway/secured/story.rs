//! Ann's group: she is a member, Ivy is invited, Bob was removed, Rita was removed and added again, and Mallory never was in it. And what
//! anybody may ask about it. If it has roles, only admins have rights: Ann and Ivy.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        BeginGroupRequest, CloseGroupRequest, CreateDgroupRequest, CreateGroupRequest, DeleteDgroupRequest,
        DeleteGroupRequest, DimlsItem, GetGroupInfoRequest, GetHeadRequest, GetRatchetTreeRequest,
        ListGoneMembersRequest, ListGroupsOfDeviceRequest, OfferBranchEntriesRequest,
        ReadBranchEntriesRequest, ReadEntriesRequest, ReportCommitRequest, RevokeDeviceRequest,
        SendTransientRequest, SetJoinRequestsRequest, SetPolicyRequest, SubmitItemRequest, SubmitRequest,
        SubmitStreamRequest, SubscribeItemsRequest, SubscribeRequest, UploadBranchEntriesRequest,
        UploadKeyPackagesRequest, dimls_groups_client::DimlsGroupsClient,
    },
    log::v1::{GroupKind, Policy},
};
use group_log::{ClientId, dimls::Setup};
use prost::Message;

use super::{roles::admins_only, room::Room, table::Server, world::World};
use crate::support::member::Member;

/// What has happened.
pub struct Story {
    group_id: Bytes,
    message: SubmitRequest,
    another: Bytes,
    with_members: BeginGroupRequest,
    key_package: Bytes,
    setup: Bytes,
    dgroup_id: Bytes,
}

impl Story {
    /// Lets it happen in a group of this kind.
    pub async fn tell(world: &World, kind: GroupKind, has_roles: bool) -> Self {
        let ann = world.client("ann");
        let (mut room, [mut member, ..]) = Room::of(world, kind, ["ann", "bob", "rita"]).await;
        let remove = member.commit(&[], &[1, 2]);
        room.commit(&mut member, &remove, &mut []).await;
        let add =
            member.commit(&["rita", "ivy"].map(|name| (name, Member::new(name).key_package(false))), &[]);
        room.commit(&mut member, &add, &mut []).await;
        if has_roles {
            let roles = member.give_roles(&admins_only(&["ann", "ivy"]));
            room.commit(&mut member, &roles, &mut []).await;
        }
        let (group_id, message) = (room.id.clone(), room.made_in(&room.state, &member.say("hello")));
        let another = Member::new("ann").create(b"another");
        let mut founder = Member::new("ann");
        founder.create(b"with members");
        let first = founder.commit(&[("cat", Member::new("cat").key_package(false))], &[]);
        let create = CreateGroupRequest {
            group_info: first.group_info,
            kind: GroupKind::Mls.into(),
            policy: None,
            ..Default::default()
        };
        let with_members =
            BeginGroupRequest { create: Some(create), welcome: first.welcome, recipients: first.recipients };
        let key_package = member.key_package(false);
        let members = ["ann", "cat"].map(|name| ClientId::new(name.as_bytes()).unwrap());
        let setup = Setup::new([7; 16], members, [1], 32).unwrap();
        let setup = Bytes::from(setup.encode());
        let mut dgroup_id = Bytes::new();
        for place in world.places(Server::Dimls) {
            let mut mesh = DimlsGroupsClient::new(world.channel(&ann, &place));
            let create = CreateDgroupRequest { setup: setup.clone() };
            dgroup_id = mesh.create_dgroup(create).await.unwrap().into_inner().dgroup_id;
        }
        Self { group_id, message, another, with_members, key_package, setup, dgroup_id }
    }
}

fn bytes(message: impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub fn create_group(story: &Story) -> Bytes {
    bytes(CreateGroupRequest {
        group_info: story.another.clone(),
        kind: GroupKind::Mls.into(),
        policy: None,
        ..Default::default()
    })
}

pub fn begin_group(story: &Story) -> Bytes {
    bytes(story.with_members.clone())
}

pub fn submit(story: &Story) -> Bytes {
    bytes(story.message.clone())
}

pub fn submit_stream(story: &Story) -> Bytes {
    bytes(SubmitStreamRequest { id: 1, request: Some(story.message.clone()) })
}

pub fn subscribe(story: &Story) -> Bytes {
    bytes(SubscribeRequest { group_id: story.group_id.clone(), ..SubscribeRequest::default() })
}

pub fn read_entries(story: &Story) -> Bytes {
    bytes(ReadEntriesRequest { group_id: story.group_id.clone(), ..ReadEntriesRequest::default() })
}

pub fn read_branch_entries(story: &Story) -> Bytes {
    bytes(ReadBranchEntriesRequest {
        group_id: story.group_id.clone(),
        ..ReadBranchEntriesRequest::default()
    })
}

pub fn offer_branch_entries(story: &Story) -> Bytes {
    bytes(OfferBranchEntriesRequest {
        group_id: story.group_id.clone(),
        ..OfferBranchEntriesRequest::default()
    })
}

pub fn upload_branch_entries(story: &Story) -> Bytes {
    bytes(UploadBranchEntriesRequest {
        group_id: story.group_id.clone(),
        ..UploadBranchEntriesRequest::default()
    })
}

pub fn get_head(story: &Story) -> Bytes {
    bytes(GetHeadRequest { group_id: story.group_id.clone(), linearizable: false })
}

pub fn get_group_info(story: &Story) -> Bytes {
    bytes(GetGroupInfoRequest { group_id: story.group_id.clone(), for_substitute: false })
}

/// Of a state after everybody's removal.
pub fn get_ratchet_tree(story: &Story) -> Bytes {
    bytes(GetRatchetTreeRequest { group_id: story.group_id.clone(), seq: 1000, omit_tree: false })
}

/// No commit, so that the group stays as it is.
pub fn report_commit(story: &Story) -> Bytes {
    bytes(ReportCommitRequest { group_id: story.group_id.clone(), commit_seq: 1 })
}

/// In an epoch that is over, so that the group outlives a member that asks for it.
pub fn close_group(story: &Story) -> Bytes {
    bytes(CloseGroupRequest { group_id: story.group_id.clone(), epoch: 0 })
}

pub fn set_policy(story: &Story) -> Bytes {
    bytes(SetPolicyRequest { group_id: story.group_id.clone(), epoch: 0, policy: Some(Policy::default()) })
}

pub fn delete_group(story: &Story) -> Bytes {
    bytes(DeleteGroupRequest { group_id: story.group_id.clone() })
}

pub fn set_join_requests(story: &Story) -> Bytes {
    bytes(SetJoinRequestsRequest { group_id: story.group_id.clone(), per_epoch: 0 })
}

pub fn upload_key_packages(story: &Story) -> Bytes {
    bytes(UploadKeyPackagesRequest { key_packages: vec![story.key_package.clone()], replace: false })
}

pub fn list_gone_members(story: &Story) -> Bytes {
    bytes(ListGoneMembersRequest { group_id: story.group_id.clone(), ..Default::default() })
}

pub fn send_transient(story: &Story) -> Bytes {
    bytes(SendTransientRequest {
        group_id: story.group_id.clone(),
        message: "typing".into(),
        ..Default::default()
    })
}

pub fn list_groups_of_device(_: &Story) -> Bytes {
    bytes(ListGroupsOfDeviceRequest { client_id: "ann;device=phone".into(), ..Default::default() })
}

/// One that is not listed, so that nobody is shut out.
pub fn revoke_device(_: &Story) -> Bytes {
    bytes(RevokeDeviceRequest { client_id: "ann;device=phone".into() })
}

pub fn create_dgroup(story: &Story) -> Bytes {
    bytes(CreateDgroupRequest { setup: story.setup.clone() })
}

pub fn delete_dgroup(story: &Story) -> Bytes {
    bytes(DeleteDgroupRequest { dgroup_id: story.dgroup_id.clone() })
}

pub fn submit_item(story: &Story) -> Bytes {
    let item = DimlsItem { seq: 1, ..DimlsItem::default() };
    bytes(SubmitItemRequest { dgroup_id: story.dgroup_id.clone(), item: Some(item) })
}

pub fn subscribe_items(story: &Story) -> Bytes {
    bytes(SubscribeItemsRequest { dgroup_id: story.dgroup_id.clone(), ..SubscribeItemsRequest::default() })
}

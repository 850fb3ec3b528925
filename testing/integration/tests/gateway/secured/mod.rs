//! Every RPC of every service, over real TLS sockets, called by those who must not: nobody, somebody whose proof has expired, somebody
//! of another CA, somebody in another role, somebody of another group, a member that was removed, and one that is no admin. A new RPC
//! without a row fails.

mod deletion;
mod dimls;
mod dishonest;
mod expiry;
mod gateway_clients;
mod links;
mod raw;
mod roles;
mod room;
mod story;
mod table;
mod world;

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_certs::Lifetime;
use concordat_proto::{FILE_DESCRIPTOR_SET, log::v1::GroupKind};
use prost::Message;
use service_kit::tls::{Role, RoleKind};
use tonic::Code;

use self::{
    raw::Outcome,
    story::Story,
    table::{ROWS, Row, Server},
    world::{Caller, World},
};

/// The roles in whose name others are called.
fn roles() -> [(RoleKind, Role); 4] {
    [
        (RoleKind::Node, Role::Node(None)),
        (RoleKind::Gateway, Role::Gateway("other".into())),
        (RoleKind::Operator, Role::Operator("ops".into())),
        (RoleKind::Client, Role::Client(b"ann".to_vec())),
    ]
}

#[test]
fn every_rpc_has_a_row() {
    let described = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
    let mut rpcs = BTreeSet::new();
    for file in &described.file {
        for service in &file.service {
            for method in &service.method {
                rpcs.insert(format!("/{}.{}/{}", file.package(), service.name(), method.name()));
            }
        }
    }
    let rows: BTreeSet<String> = ROWS.iter().map(Row::path).collect();
    assert_eq!(rows, rpcs, "each RPC needs one row in table.rs that says who may call it");
}

/// Each row at each place where it is served.
fn walk(world: &World) -> impl Iterator<Item = (&'static Row, String)> {
    ROWS.iter().flat_map(|row| world.places(row.server).into_iter().map(move |place| (row, place)))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_refuses_strangers_and_wrong_roles() {
    let world = World::start().await;
    for (row, place) in walk(&world) {
        let (path, at) = (format!("{} at {place}", row.path()), row.server);
        let may = row.server.role();
        let call_as = async |caller: Caller, may| world.call(&caller, row, &place, Bytes::new(), may).await;
        let call = async |caller| call_as(caller, false).await;

        // Nobody: nodes and relays already end the handshake, gateways may be waiting for a token.
        let nobody = call(Caller::Nobody).await;
        match at.takes_tokens() {
            true => assert_eq!(
                nobody,
                Outcome::Refused(Code::Unauthenticated, "UNAUTHENTICATED".into()),
                "{path}"
            ),
            false => assert_eq!(nobody, Outcome::NoConnection, "{path} called by nobody"),
        }

        // The right role, but the certificate has expired or is of another CA.
        let role = roles().into_iter().find(|(kind, _)| *kind == may).unwrap().1;
        let expired = world.authority.issue(&role, &world.hosts, Lifetime::expired()).unwrap();
        let outcome = call(Caller::Certificate(expired)).await;
        assert_eq!(outcome, Outcome::NoConnection, "{path} with an expired certificate");
        let foreign = world.stranger.issue(&role, &world.hosts, Lifetime::days(1)).unwrap();
        let outcome = call(Caller::Certificate(foreign)).await;
        assert_eq!(outcome, Outcome::NoConnection, "{path} with another CA's certificate");

        // Another role.
        for (kind, role) in roles() {
            let issued = world.authority.issue(&role, &world.hosts, Lifetime::days(1)).unwrap();
            let outcome = call_as(Caller::Certificate(issued), kind == may).await;
            if kind == may {
                assert!(!outcome.is_refusal(), "{path} refused the role {}: {outcome:?}", kind.name());
            } else {
                let denied = Outcome::Refused(Code::PermissionDenied, "PERMISSION_DENIED".into());
                assert_eq!(outcome, denied, "{path} called by the role {}", kind.name());
            }
        }

        if at.takes_tokens() {
            let unauthenticated = Outcome::Refused(Code::Unauthenticated, "UNAUTHENTICATED".into());
            // A person for each call, since one of them deletes the account.
            let token =
                |audience, seconds| Caller::Token(world.tokens.sign(&row.path(), audience, seconds).unwrap());
            assert!(!call_as(token("concordat", 60), true).await.is_refusal(), "{path} with a token");
            let other_key = concordat_certs::TokenSigner::new().unwrap();
            for bad in [
                token("concordat", -1),
                token("another", 60),
                Caller::Token(other_key.sign("ann", "concordat", 60).unwrap()),
                Caller::Token("junk".into()),
            ] {
                assert_eq!(call(bad).await, unauthenticated, "{path} with a bad token");
            }
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_about_an_mls_group_is_for_its_members_only() {
    every_rpc_against_every_standing(GroupKind::Mls, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_about_a_demls_group_is_for_its_members_only() {
    every_rpc_against_every_standing(GroupKind::Demls, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_that_governs_an_mls_group_with_roles_is_for_its_admins_only() {
    every_rpc_against_every_standing(GroupKind::Mls, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_that_governs_a_demls_group_with_roles_is_for_its_admins_only() {
    every_rpc_against_every_standing(GroupKind::Demls, true).await;
}

async fn every_rpc_against_every_standing(kind: GroupKind, has_roles: bool) {
    let world = World::start().await;
    let story = Story::tell(&world, kind, has_roles).await;
    for (row, place) in walk(&world) {
        let path = format!("{} at {place}", row.path());
        let Some(request) = row.foreign else {
            let is_group = row.server.takes_tokens();
            let own = [
                "GetLogEnds",
                "Listen",
                "ListGroups",
                "NewGroupId",
                "GetTime",
                "GetCipherSuites",
                "ListDgroups",
                "ClaimKeyPackage",
                "ClaimKeyPackages",
                "ListKeyPackages",
                "GetKeyPackageStatus",
                "WatchWelcomes",
                "AckWelcomes",
                "RegisterWakeup",
                "ListWakeups",
                "ForgetWakeup",
                "GetAccount",
                "ListDevices",
                "ListOwnGroups",
                "AnswerGroup",
                "ReadRecords",
                "WriteRecord",
                "RenewDevice",
                "SetBlocked",
                "DeleteAccount",
                "WatchInbox",
            ];
            let names_none = own.iter().any(|method| row.path().ends_with(method));
            assert!(!is_group || names_none, "{path} names no group");
            continue;
        };
        let denied = Outcome::Refused(Code::PermissionDenied, "PERMISSION_DENIED".into());
        // These speak of Ann's own name or of her DiMLS group, which the other members have no part in.
        let in_her_name =
            ["/CreateGroup", "/BeginGroup", "/UploadKeyPackages", "/ListGroupsOfDevice", "/RevokeDevice"]
                .iter()
                .any(|method| row.path().ends_with(method));
        let for_the_creator = row.path().ends_with("/DeleteGroup");
        let for_members = row.server != Server::Dimls && !in_her_name && !for_the_creator;
        let for_plain_members = for_members && !(has_roles && row.takes_a_right);
        for (name, may) in [
            ("mallory", false),
            ("bob", false),
            ("ivy", for_members),
            ("rita", for_plain_members),
            ("ann", true),
        ] {
            for caller in
                [world.client(name), Caller::Token(world.tokens.sign(name, "concordat", 600).unwrap())]
            {
                let outcome = world.call(&caller, row, &place, request(&story), may).await;
                assert!(
                    if may { !outcome.is_refusal() } else { outcome == denied },
                    "{path} called by {name}: {outcome:?}"
                );
            }
        }
    }
    world.stop().await;
}

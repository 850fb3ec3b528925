//! Deleted groups, and the quota of groups, as clients see them.

use concordat_proto::log::v1::Reason;
use mls_client::{Error, NewGroup, Notice, Status};
use ordering_service::dev::{DevCluster, scratch};
use service_kit::net::tcp_network;
use testbed::in_process::GatewayBuilder;

use crate::{
    client,
    service::{KINDS, Service, group_of, read},
    until,
};

fn is_refused<T>(result: &Result<T, Error>, reason: Reason) -> bool {
    matches!(result, Err(Error::Call(error)) if error.reason == Some(reason))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_is_told_of_a_deletion_and_keeps_its_messages() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let (cy, dan) = (service.client("cy").await, service.client("dan").await);
    for kind in KINDS {
        let group = group_of(kind, &ann, &[&bob, &cy, &dan]).await;
        let running = bob.start();
        cy.send(&group, "hello").await.unwrap();
        until("bob follows the group", || bob.messages(&group, 0, 9).unwrap().len() == 1).await;
        assert!(is_refused(&cy.delete_group(&group).await, Reason::PermissionDenied));

        ann.delete_group(&group).await.unwrap();
        assert_eq!(ann.group(&group).unwrap().status, Status::Closed);
        assert_eq!(ann.notices(&group).unwrap(), []);
        until("a running client learns of it", || bob.group(&group).unwrap().status == Status::Closed).await;
        running.stop().await;
        cy.send(&group, "anybody?").await.unwrap_err();
        dan.sync(&group).await.unwrap();
        for member in [&bob, &cy, &dan] {
            assert_eq!(member.group(&group).unwrap().status, Status::Closed);
            assert_eq!(member.notices(&group).unwrap(), [Notice::Closed { by: Vec::new() }]);
        }
        for member in [&ann, &bob] {
            assert_eq!(read(member, &group).await, ["cy: hello"]);
            member.forget_group(&group).unwrap();
        }
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_of_groups_holds_at_every_gateway_and_a_deletion_frees_it() {
    let folder = scratch().unwrap();
    let cluster = DevCluster::start(&folder.join("cluster"), 1, 1).await.unwrap();
    let mut gateways = Vec::new();
    for name in ["one", "two"] {
        let gateway = GatewayBuilder::unauthenticated(&cluster.api_addresses(), tcp_network())
            .await
            .demls(&folder.join(name));
        gateways.push(gateway.with(|parts| parts.quotas.client_groups = 2).start().await);
    }
    let (here, there) = (client("ann", &gateways[0]), client("ann", &gateways[1]));
    let of_kind = |kind| NewGroup { kind, ..NewGroup::default() };
    let mut groups = Vec::new();
    for kind in KINDS {
        groups.push(here.create_group(of_kind(kind)).await.unwrap());
    }
    for (kind, group) in KINDS.into_iter().zip(groups) {
        let refused = there.create_group(of_kind(kind)).await;
        assert!(is_refused(&refused, Reason::Quota), "{refused:?}");
        assert!(refused.unwrap_err().to_string().contains("--quota-client-groups"));
        assert!(there.groups().unwrap().iter().all(|view| view.status != Status::Joining), "none is pending");
        // A device that does not know the group.
        there.delete_group(&group).await.unwrap();
        there.create_group(of_kind(kind)).await.unwrap();
    }
    client("bob", &gateways[0]).create_group(NewGroup::default()).await.unwrap();
    for gateway in gateways {
        gateway.stop().await;
    }
    cluster.stop().await;
}

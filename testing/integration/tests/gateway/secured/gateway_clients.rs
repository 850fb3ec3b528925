//! Gateways of several operators: each speaks for its own clients.

use concordat_proto::{
    gateway::v1::{CreateGroupRequest, gateway_client::GatewayClient},
    log::v1::GroupKind,
};
use tonic::Code;

use super::{table::Server, world::World};
use crate::support::member::Member;

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_speaks_only_for_the_clients_that_the_nodes_allow() {
    let world =
        World::start_with(None, |config| config.gateway_clients = vec!["one=*@one.example".parse().unwrap()])
            .await;
    let create = async |name: &'static str| {
        let channel = world.channel(&world.client(name), &world.places(Server::Gateway)[0]);
        let group_info = Member::new(name).create(name.as_bytes());
        let request = CreateGroupRequest {
            group_info,
            kind: GroupKind::Mls.into(),
            policy: None,
            ..Default::default()
        };
        GatewayClient::new(channel).create_group(request).await.map(drop)
    };
    create("ann@one.example").await.unwrap();
    let refused = create("bob@two.example").await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    assert!(refused.message().contains("gateway_clients"), "{refused:?}");
    world.stop().await;
}

//! Every call of `DimlsGroups` against every standing, with TLS and tokens, at a gateway with a cluster and at one without.

use bytes::Bytes;
use concordat_proto::gateway::v1::{
    CreateDgroupRequest, DeleteDgroupRequest, DimlsItem, ListDgroupsRequest, SubmitItemRequest,
    SubscribeItemsRequest, dimls_groups_client::DimlsGroupsClient,
};
use group_log::{ClientId, dimls::Setup};
use mls_gateway::admission::calls::Call;
use service_kit::status::reason;
use tonic::{Code, Request, Status, transport::Channel};

use super::{
    table::Server,
    world::{Caller, World},
};
use crate::support::{assert_refused, member::Member, soon};

const NO_TOKEN: &str = "UNAUTHENTICATED";
const DENIED: &str = "PERMISSION_DENIED";
const CLOSED: &str = "GROUP_CLOSED";

/// Without a token, a stranger, a member that is only named, the creator, and a member that has left.
const CALLERS: [Option<&str>; 5] = [None, Some("mal"), Some("bob"), Some("ann"), Some("cid")];

/// What each of [`CALLERS`] gets.
const ROWS: [(&str, [&str; 5]); 5] = [
    ("CreateDgroup", [NO_TOKEN, DENIED, "ok", "ok", CLOSED]),
    ("DeleteDgroup", [NO_TOKEN, DENIED, "kept", "deleted", "kept"]),
    ("ListDgroups", [NO_TOKEN, "not listed", "listed", "listed", "not listed"]),
    ("SubmitItem", [NO_TOKEN, DENIED, "ok", "ok", CLOSED]),
    ("SubscribeItems", [NO_TOKEN, DENIED, "ok", "ok", CLOSED]),
];

/// A DGroup of Ann's with Bob and Cid, which Cid has left.
struct Scene<'a> {
    world: &'a World,
    calls: DimlsGroupsClient<Channel>,
    setup: Setup,
}

impl<'a> Scene<'a> {
    async fn new(world: &'a World, place: &str, nonce: u8) -> Self {
        let members = ["ann", "bob", "cid"].map(|name| ClientId::new(name).unwrap());
        let setup = Setup::new([nonce; 16], members, [1], 32).unwrap();
        let mut scene =
            Self { world, calls: DimlsGroupsClient::new(world.channel(&Caller::Nobody, place)), setup };
        scene.call("CreateDgroup", Some("ann")).await.unwrap();
        scene.call("DeleteDgroup", Some("cid")).await.unwrap();
        scene
    }

    fn by<T>(&self, name: Option<&str>, seconds: i64, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(name) = name {
            let token = self.world.tokens.sign(name, "concordat", seconds).unwrap();
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        }
        request
    }

    async fn submit(
        &mut self,
        name: Option<&str>,
        owner: &'static str,
        message: Bytes,
    ) -> Result<(), Status> {
        let item = Some(DimlsItem { owner: owner.into(), seq: 1, message, welcome: Bytes::new() });
        let request = self.by(name, 600, SubmitItemRequest { dgroup_id: self.setup.id().to_bytes(), item });
        self.calls.submit_item(request).await.map(drop)
    }

    async fn call(&mut self, method: &str, name: Option<&'static str>) -> Result<&'static str, Status> {
        let (dgroup_id, setup) = (self.setup.id().to_bytes(), Bytes::from(self.setup.encode()));
        let mut calls = self.calls.clone();
        match method {
            "CreateDgroup" => {
                calls.create_dgroup(self.by(name, 600, CreateDgroupRequest { setup })).await.map(|_| "ok")
            }
            "DeleteDgroup" => {
                let answer =
                    calls.delete_dgroup(self.by(name, 600, DeleteDgroupRequest { dgroup_id })).await?;
                Ok(if answer.into_inner().deleted { "deleted" } else { "kept" })
            }
            "ListDgroups" => {
                let answer = calls.list_dgroups(self.by(name, 600, ListDgroupsRequest {})).await?;
                Ok(if answer.into_inner().setups.contains(&setup) { "listed" } else { "not listed" })
            }
            "SubmitItem" => {
                let key_package = Member::new(name.unwrap_or("ann")).key_package(false);
                self.submit(name, "", key_package).await.map(|()| "ok")
            }
            "SubscribeItems" => {
                let request = self.by(name, 600, SubscribeItemsRequest { dgroup_id, cursor: Vec::new() });
                calls.subscribe_items(request).await?.into_inner().message().await.map(|_| "ok")
            }
            other => panic!("no request for {other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_dimls_call_answers_each_standing_as_its_row_says() {
    let described = Call::all().into_iter().filter_map(|call| Some(call.path.split_once(".DimlsGroups/")?.1));
    assert_eq!(described.collect::<Vec<_>>(), ROWS.map(|(method, _)| method), "each call needs a row");
    let world = World::start().await;
    for place in world.places(Server::Dimls) {
        let mut nonces = 0..;
        for (method, row) in ROWS {
            for (name, expected) in CALLERS.into_iter().zip(row) {
                let got = Scene::new(&world, &place, nonces.next().unwrap()).await.call(method, name).await;
                let got = got.map_or_else(|status| reason(&status), |answer| Some(answer.to_owned()));
                assert_eq!(got.as_deref(), Some(expected), "{method} by {name:?} at {place}");
            }
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_writes_in_anothers_name_and_a_subscription_ends_with_its_token() {
    let world = World::start().await;
    for place in world.places(Server::Dimls) {
        let mut scene = Scene::new(&world, &place, 0).await;
        let mut ann = Member::new("ann");
        ann.create(scene.setup.id().send_group(&ClientId::new("ann").unwrap()).as_bytes());
        for message in [ann.key_package(false), ann.say("hello").message, ann.update().message] {
            for (name, owner) in [("bob", "ann"), ("bob", "bob"), ("bob", ""), ("mal", "ann"), ("mal", "")] {
                let code = scene.submit(Some(name), owner, message.clone()).await.unwrap_err().code();
                assert!(
                    matches!(code, Code::PermissionDenied | Code::InvalidArgument),
                    "{name} as {owner}: {code}"
                );
            }
        }
        scene.call("SubmitItem", Some("ann")).await.expect("her first place is still free");

        let follow = SubscribeItemsRequest { dgroup_id: scene.setup.id().to_bytes(), cursor: Vec::new() };
        let request = scene.by(Some("bob"), 4, follow);
        let mut events = scene.calls.subscribe_items(request).await.unwrap().into_inner();
        let end = loop {
            match soon("the end of the stream", events.message()).await {
                Ok(event) => assert!(event.is_some(), "it ends with a status"),
                Err(status) => break status,
            }
        };
        assert_refused(&end, Code::Unauthenticated, NO_TOKEN);
    }
    world.stop().await;
}

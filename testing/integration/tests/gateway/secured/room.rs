//! One group of either kind behind a gateway with TLS and tokens, for tests that are the same for both kinds.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, GetGroupInfoRequest, GetHeadRequest, ReadEntriesRequest, SubmitRequest,
        gateway_client::GatewayClient, submit_response::Outcome,
    },
    log::v1::{Accepted, CanonicalCursor, Cursor, Entry, GroupKind, cursor::Chain},
};
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

use super::{
    table::Server,
    world::{Caller, World},
};
use crate::support::{accepted, member::Member, outcome};

pub const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];

pub type Calls = GatewayClient<InterceptedService<Channel, Bearer>>;

pub struct Bearer(AsciiMetadataValue);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert("authorization", self.0.clone());
        Ok(request)
    }
}

pub struct Room<'a> {
    world: &'a World,
    channel: Channel,
    pub kind: GroupKind,
    pub id: Bytes,
    /// The state that the group is in.
    pub state: Bytes,
}

impl<'a> Room<'a> {
    /// The group of the first of these names, which has added the others.
    pub async fn of<const N: usize>(
        world: &'a World,
        kind: GroupKind,
        names: [&'static str; N],
    ) -> (Self, [Member; N]) {
        let mut members = names.map(Member::new);
        let (creator, others) = members.split_first_mut().unwrap();
        let channel = world.channel(&Caller::Nobody, &world.places(Server::Gateway)[0]);
        let mut room = Self { world, channel, kind, id: kind.as_str_name().into(), state: Bytes::new() };
        let create = CreateGroupRequest {
            group_info: creator.create(&room.id),
            kind: kind.into(),
            policy: None,
            ..Default::default()
        };
        let created = room.calls(creator.name).create_group(create).await.unwrap().into_inner();
        room.state = created.accepted.unwrap().state_id;
        let packages: Vec<_> = others.iter().map(|other| (other.name, other.key_package(false))).collect();
        let add = creator.commit(&packages, &[]);
        room.commit(creator, &add, &mut []).await;
        others.iter_mut().for_each(|other| other.join(&add.welcome));
        (room, members)
    }

    /// A connection that shows this client's token.
    pub fn calls(&self, name: &str) -> Calls {
        let token = self.world.tokens.sign(name, "concordat", 600).unwrap();
        GatewayClient::with_interceptor(
            self.channel.clone(),
            Bearer(format!("Bearer {token}").parse().unwrap()),
        )
    }

    /// As this kind of group takes it, if it was made in the state `state`.
    pub fn made_in(&self, state: &Bytes, request: &SubmitRequest) -> SubmitRequest {
        let dmls_epoch = if self.kind == GroupKind::Demls { &[32; 33][..] } else { &[] };
        let message = [&request.message[..], dmls_epoch].concat().into();
        SubmitRequest { message, parent_state_id: state.clone(), ..request.clone() }
    }

    /// Submits what was made in the current state.
    pub async fn submit(&self, name: &str, request: &SubmitRequest) -> Result<Outcome, Status> {
        let submit = async || outcome(self.calls(name).submit(self.made_in(&self.state, request)).await);
        match submit().await {
            // A commit can pass the gateway's news of a proposal to leave. The refusal tells every client to repeat it.
            Err(refusal) if refusal.message().contains("view of the group was out of date") => submit().await,
            outcome => outcome,
        }
    }

    /// Has a commit accepted, and processed by its author and these others.
    pub async fn commit(
        &mut self,
        author: &mut Member,
        commit: &SubmitRequest,
        others: &mut [&mut Member],
    ) -> Accepted {
        let accepted = accepted(self.submit(author.name, commit).await.unwrap());
        self.state = accepted.state_id.clone();
        author.merge_if_pending();
        others.iter_mut().for_each(|other| _ = other.process_message(&commit.message));
        accepted
    }

    pub async fn group_info(&self, name: &str) -> Result<Bytes, Status> {
        let answer = self
            .calls(name)
            .get_group_info(GetGroupInfoRequest { group_id: self.id.clone(), for_substitute: false })
            .await?;
        Ok(answer.into_inner().group_info)
    }

    /// Fails unless the client is shown the head.
    pub async fn is_member(&self, name: &str) -> Result<(), Status> {
        self.calls(name)
            .get_head(GetHeadRequest { group_id: self.id.clone(), linearizable: true })
            .await
            .map(drop)
    }

    pub async fn read(&self, name: &str, seq: u64) -> Result<Vec<Entry>, Status> {
        let cursor = Some(Cursor { chain: Some(Chain::Canonical(CanonicalCursor::new(seq, None))) });
        let request =
            ReadEntriesRequest { group_id: self.id.clone(), cursor, max_entries: 0, linearizable: true };
        Ok(self.calls(name).read_entries(request).await?.into_inner().entries)
    }
}

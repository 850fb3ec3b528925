//! Creates groups, and checks that each id has one owner and is found from everywhere.

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use concordat_proto::{
    catalogue::RANDOM_ID_BYTES,
    gateway::v1::{CreateGroupRequest, GetHeadRequest, NewGroupIdRequest, submit_response::Outcome},
    log::v1::{self as log, Reason},
    ordering::v1::{self as ordering, AssignGroup, outcome},
};
use futures::future::{join_all, try_join_all};
use group_log::{EntryKind, GroupId};
use mls_client::CallError;
use rand::RngExt;
use testbed::{
    history::ContentKey,
    mls_bytes::{adding, group_info},
};

use super::{
    Region, Story,
    accounts::DOOMED,
    calls::{call, granted, is_refused, settled},
    inbox::INVITEE,
    load::{AUTHOR, recorded, submit},
};

impl Story {
    /// The groups of the load, in all regions.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.loads.iter().flat_map(|load| load.groups()).collect()
    }

    /// An id of a client's own choosing.
    pub(super) fn own_id(&self) -> GroupId {
        GroupId::new(self.rng.lock().random::<[u8; RANDOM_ID_BYTES]>().to_vec()).expect("a short id")
    }

    /// An id from the gateway of `at`, for a group in `region`.
    pub(super) async fn new_id(&self, at: Region, region: Region) -> anyhow::Result<GroupId> {
        let request = NewGroupIdRequest { region: if at == region { "" } else { region.name() }.into() };
        let id = granted("NewGroupId", || call!(self.gateway(at), AUTHOR, new_group_id, request.clone()));
        Ok(GroupId::new(id.await?.group_id)?)
    }

    /// An id as `NewGroupId` returns it when it picks this shard.
    pub(super) fn id_in(&self, shard: u32) -> anyhow::Result<GroupId> {
        let tag = self.catalogue()?.shard(shard).context("no such shard")?.tag.clone();
        Ok(GroupId::new([self.own_id().as_bytes(), &tag].concat())?)
    }

    /// One attempt to create a group that publishes no tree.
    pub(super) async fn create(
        &self,
        at: Region,
        author: &str,
        group_info: Bytes,
    ) -> Result<Outcome, CallError> {
        let request =
            CreateGroupRequest { group_info, kind: log::GroupKind::Mls.into(), ..Default::default() };
        let created = call!(self.gateway(at), author, create_group, request).await?;
        Ok(Outcome::Accepted(created.accepted.expect("a create is accepted or refused")))
    }

    /// Creates a group that belongs in `region` at the gateway of `at`, adds the members that the checks need, and puts load on it.
    pub(super) async fn begin_group(
        &self,
        at: Region,
        region: Region,
        id: GroupId,
    ) -> anyhow::Result<GroupId> {
        let (load, info) = (&self.loads[region.index()], group_info(id.as_bytes(), 0));
        let key = ContentKey { kind: EntryKind::Create, message: info.clone() };
        let create = || recorded(load.history(), &id, 0, &key, self.create(at, AUTHOR, info.clone()));
        granted(&format!("a create for {region} in {at}"), create).await?;

        let mut members = vec![INVITEE.to_owned()];
        // Before any of them is revoked.
        if !self.has_revoked() {
            members.extend(DOOMED.map(String::from));
        }
        let request = adding(id.as_bytes(), 0, &members);
        let key = ContentKey { kind: EntryKind::Commit, message: request.message.clone() };
        let add = || recorded(load.history(), &id, 0, &key, submit(self.gateway(at), request.clone()));
        let added = granted(&format!("an addition in {at}"), add).await?;
        ensure!(matches!(added, Outcome::Accepted(_)), "the first commit is {added:?}");
        load.add(id.clone(), self.draw(u64::MAX));
        Ok(id)
    }

    /// No gateway and no node says that this group, whose create was accepted, does not exist.
    pub(super) async fn is_not_denied(&self, id: &GroupId) -> anyhow::Result<()> {
        let at_gateways = Region::ALL.map(async |at| {
            let request = GetHeadRequest { group_id: id.to_bytes(), linearizable: false };
            match call!(self.gateway(at), AUTHOR, get_head, request).await {
                Err(error) if !error.is_temporary() => bail!("a new group is refused in {at}: {error}"),
                _ => Ok(()),
            }
        });
        let ground = &self.world.ground();
        let at_nodes = ground.members.iter().filter(|node| self.world.is_up(node.id)).map(async |node| {
            let request = ordering::GetHeadRequest {
                group_id: id.to_bytes(),
                linearizable: true,
                ..Default::default()
            };
            let answer =
                ground.client.wire(&node.address).get_head(testbed::ordering::request(request)).await;
            let is_denied = is_refused(&answer.map_err(CallError::from), Reason::GroupNotFound);
            ensure!(!is_denied, "node {} says that a new group does not exist", node.id);
            Ok(())
        });
        tokio::try_join!(try_join_all(at_gateways), try_join_all(at_nodes)).map(drop)
    }

    /// An id is in one shard at most, and a reserved id is only for the members of the group that has reserved it.
    pub(super) async fn race_for_ids(&self) -> anyhow::Result<()> {
        self.act("clients race for ids");
        let region = Region::ALL[self.draw(3) as usize];
        let other = region.others().nth(self.draw(2) as usize).context("no other region")?;
        let tagged = self.new_id(other, region).await?;
        let shard = self.catalogue()?.shard_by_tag(tagged.as_bytes()).context("an id without a known tag")?;
        ensure!(self.shards_of(region)?.contains(&shard), "an id for {region} has the tag of shard {shard}");

        // As a gateway would that has not yet heard of the tag.
        let elsewhere = self.shards_of(other)?[0];
        let assign = AssignGroup { group_id: tagged.to_bytes(), shard: elsewhere, ..Default::default() };
        if let outcome::Outcome::GroupAssigned(assigned) = self.assign(0, assign).await? {
            ensure!(assigned.shard == shard, "an id of shard {shard} is assigned to {}", assigned.shard);
        }
        let own = self.own_id();
        tokio::try_join!(self.race_for(&tagged), self.race_for(&own), self.reserve(region, other))?;
        Ok(())
    }

    async fn race_for(&self, id: &GroupId) -> anyhow::Result<()> {
        let create = async |at: Region| {
            self.dawdle(100).await;
            // Each in another epoch, so that no create repeats another.
            settled("a create", || self.create(at, at.name(), group_info(id.as_bytes(), at.0))).await
        };
        let answers = try_join_all(Region::ALL.map(create)).await?;
        let won = answers.iter().filter(|answer| answer.is_ok()).count();
        let lost = answers.iter().filter(|answer| is_refused(answer, Reason::GroupExists)).count();
        ensure!((won, lost) == (1, 2), "three creates of one id are answered with {answers:?}");
        let shards = self.shards_with(id);
        ensure!(shards.len() == 1, "one id is in the shards {shards:?}");
        Ok(())
    }

    /// Reserves an id of `region` for a group of `other`, as a gateway does for a ReInit.
    async fn reserve(&self, region: Region, other: Region) -> anyhow::Result<()> {
        let (shard, old) = (self.shards_of(region)?[0], self.loads[other.index()].groups().remove(0));
        let id = self.id_in(shard)?;
        let assign = AssignGroup { group_id: id.to_bytes(), shard, predecessor: old.to_bytes() };
        let reserved = self.assign(shard, assign).await?;
        ensure!(matches!(reserved, outcome::Outcome::GroupAssigned(_)), "a reservation is {reserved:?}");
        let info = &group_info(id.as_bytes(), 0);
        let create = |at, author| settled("a create", move || self.create(at, author, info.clone()));
        for answer in join_all(Region::ALL.map(|at| create(at, "stranger"))).await {
            let answer = answer?;
            ensure!(is_refused(&answer, Reason::GroupExists), "a stranger takes a reserved id: {answer:?}");
        }
        create(other, AUTHOR).await?.context("a member cannot take the id that its group has reserved")?;
        Ok(())
    }
}

//! Where a new group is stored: its id, its shard, and the assignment that settles it.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    catalogue::{MAIN_REGION, RANDOM_ID_BYTES, REGION_NAME_FORMAT, is_region_name, region_of},
    log::v1::Reason,
    ordering::v1::{AssignGroup, Command, GroupAssigned, command},
};
use group_log::{ClientId, GroupId};
use tokio::time::timeout;

use super::{Delivery, Group, group_id};
use crate::{
    access::Freshness,
    cluster::{Final, choose_shard, modes::Mode},
    error::GatewayError,
    limits::{DIRECTORY_SHARD, FIRST_DATA_SHARD, READ_DEADLINE, SHARDS_MAX},
};

impl Delivery {
    /// A random id with the tag of a shard in `region`, or in this gateway's if that is empty. No node is asked.
    pub(crate) async fn new_group_id(&self, client: &ClientId, region: &str) -> Result<Bytes, GatewayError> {
        self.meter.read(client)?;
        if !region.is_empty() && !is_region_name(region) {
            return Err(GatewayError::bad_field(
                "region",
                REGION_NAME_FORMAT,
                format!("{} other bytes", region.len()),
            ));
        }
        let (cells, random) = (&self.cluster.board.cells, self.rng.bytes::<RANDOM_ID_BYTES>());
        self.cluster.until_cells_are_known().await;
        let (is_named, is_own) = (!region.is_empty(), region.is_empty() || region == self.cluster.region);
        let Some(catalogue) = cells.catalogue() else {
            return match is_own {
                // The create then decides, and never puts the group elsewhere.
                true if !is_named || region == MAIN_REGION => Ok(random.to_vec().into()),
                _ if self.cluster.board.shards().is_empty() => Err(self.cluster.no_quorum()),
                _ if region == MAIN_REGION => Err(self.no_shards()),
                _ => Err(GatewayError::bad_field("region", MAIN_REGION, region)),
            };
        };
        let region = if is_named { region } else { &self.cluster.region };
        let shards = catalogue.live_shards().filter(|shard| region_of(&shard.cell) == region);
        match self
            .choose_among(&group_id(&random)?, shards.map(|shard| shard.shard))
            .and_then(|id| catalogue.shard(id))
        {
            Some(shard) => Ok([&random[..], &shard.tag].concat().into()),
            None if !is_named => Err(self.no_shards()),
            None => {
                let regions: BTreeSet<&str> =
                    catalogue.live_shards().map(|shard| region_of(&shard.cell)).collect();
                Err(GatewayError::bad_field("region", Vec::from_iter(regions).join(" or "), region))
            }
        }
    }

    /// The region of a group. Fails unless a device of the client's person is a member.
    pub(crate) async fn region_for_member(
        &self,
        id: GroupId,
        client: &ClientId,
    ) -> Result<String, GatewayError> {
        let group = self.open(id, client).await?;
        group.require_person(self, client, Freshness::Current).await?;
        let shard = match &group {
            Group::Ordered(group) => self.cluster.locator.shard(&group.id).await?,
            Group::Forkable(group) => group.copy.shard,
        };
        self.cluster.until_cells_are_known().await;
        Ok(self.cluster.board.cells.region(shard).unwrap_or_else(|| MAIN_REGION.to_owned()))
    }

    /// The shard for a new group: the one whose tag its id has, or else one in this gateway's region.
    pub(super) async fn choose_shard(&self, id: &GroupId) -> Result<u32, GatewayError> {
        let shards = self.data_shards().await?;
        let by_tag = self.cluster.board.cells.shard_by_tag(id.as_bytes());
        by_tag.or_else(|| self.choose_in_own_region(id, shards)).ok_or_else(|| self.no_shards())
    }

    /// The same for a site that is cut off, out of the shards that it has heard of.
    pub(super) fn provisional_shard(&self, id: &GroupId) -> Result<u32, GatewayError> {
        let mut shards = self.cluster.board.shards();
        shards.remove(&DIRECTORY_SHARD);
        shards.insert(FIRST_DATA_SHARD);
        let by_tag = self.cluster.board.cells.shard_by_tag(id.as_bytes());
        by_tag.or_else(|| self.choose_in_own_region(id, shards)).ok_or_else(|| self.no_shards())
    }

    /// The shard for the group that a ReInit proposal names. Without a tag it stays in the region of the old group.
    pub(super) async fn successor_shard(
        &self,
        id: &GroupId,
        predecessor: &GroupId,
    ) -> Result<u32, GatewayError> {
        let cells = &self.cluster.board.cells;
        match cells.exist() && cells.shard_by_tag(id.as_bytes()).is_none() {
            true => self.cluster.locator.shard(predecessor).await,
            false => self.choose_shard(id).await,
        }
    }

    fn choose_in_own_region(&self, id: &GroupId, shards: BTreeSet<u32>) -> Option<u32> {
        self.choose_among(id, shards.into_iter().filter(|shard| self.cluster.is_in_own_region(*shard)))
    }

    /// Prefers shards that are led from this gateway's site, and in a region with several cells those that have a quorum and room.
    fn choose_among(&self, id: &GroupId, shards: impl Iterator<Item = u32>) -> Option<u32> {
        let (board, mut shards) = (&self.cluster.board, Vec::from_iter(shards));
        let is_writable =
            |shard: &u32| self.cluster.modes.of(*shard) == Mode::Ordered && !board.is_full(*shard);
        if board.cells.exist() && shards.iter().any(is_writable) {
            shards.retain(is_writable);
        }
        choose_shard(
            id,
            &shards.into_iter().map(|shard| (shard, board.leader_site(shard))).collect(),
            &self.cluster.site,
        )
    }

    fn no_shards(&self) -> GatewayError {
        GatewayError::Unreachable(format!(
            "this gateway's region, {}, has no shards yet: its operator has to run `admin add-shards`",
            self.cluster.region
        ))
    }

    /// Settles which shard a new group lives in. The first assignment of an id wins, so everybody gets the same answer.
    pub(super) async fn assign(
        &self,
        id: &GroupId,
        shard: u32,
        predecessor: Bytes,
    ) -> Result<GroupAssigned, GatewayError> {
        let by_tag = self.cluster.board.cells.shard_by_tag(id.as_bytes());
        let assign = AssignGroup { group_id: id.to_bytes(), shard: by_tag.unwrap_or(shard), predecessor };
        let command = Command { command: Some(command::Command::AssignGroup(assign)) };
        match self.bring(by_tag.unwrap_or(DIRECTORY_SHARD), &command).await? {
            Final::GroupAssigned(assigned) if assigned.shard < SHARDS_MAX => {
                self.cluster.locator.learn(id.clone(), assigned.shard);
                Ok(assigned)
            }
            Final::Refused(refused) if refused.reason() == Reason::WrongShard => {
                Err(GatewayError::Unreachable(
                    "the newest list of shards has not reached every server yet".into(),
                ))
            }
            Final::Refused(refused) => Err(GatewayError::Refused(refused)),
            _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
        }
    }

    /// The data shards, at least one. Waits a while for the first node to name them.
    async fn data_shards(&self) -> Result<BTreeSet<u32>, GatewayError> {
        let board = &self.cluster.board;
        let mut changes = board.changes();
        let named = async {
            loop {
                changes.borrow_and_update();
                let mut shards = board.shards();
                shards.extend(self.paths().into_iter().flat_map(|paths| paths.relay.quorums_of_others()));
                shards.remove(&DIRECTORY_SHARD);
                if !shards.is_empty() || changes.changed().await.is_err() {
                    return shards;
                }
            }
        };
        let shards = timeout(READ_DEADLINE, named).await.unwrap_or_default();
        if shards.is_empty() { Err(GatewayError::NoQuorum) } else { Ok(shards) }
    }
}

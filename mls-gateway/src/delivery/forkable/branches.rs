//! Entries of branches that members fetch by id, and bring to a gateway that lacks them.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::{
    convert::{self, LOST_JOIN},
    gateway::v1::{
        OfferBranchEntriesRequest, OfferBranchEntriesResponse, ReadBranchEntriesRequest,
        ReadBranchEntriesResponse, UploadBranchEntriesRequest, UploadBranchEntriesResponse,
    },
};
use group_log::{ClientId, EntryId, fork::BranchEntry};
use prost::Message;

use super::{Forkable, authorship::Proven};
use crate::{
    access::{Access, Freshness},
    delivery::{Delivery, Group, group_id},
    demls::{GroupError, Looked, PlacedEntry, branch_entries, branch_event},
    error::GatewayError,
    limits::{BRANCH_IDS_MAX, CLIENT_PAGE_BYTES},
};

impl Delivery {
    pub(crate) async fn read_branch_entries(
        &self,
        client: &ClientId,
        request: ReadBranchEntriesRequest,
    ) -> Result<ReadBranchEntriesResponse, GatewayError> {
        let group = match self.open_branches(&request.group_id, client).await {
            // It reads the log before it joins.
            Err(GatewayError::BranchLost(LOST_JOIN)) => {
                forkable(self.open(group_id(&request.group_id)?, client).await?)?
            }
            opened => opened?,
        };
        let (mut entries, mut bytes, mut mark) = (Vec::new(), 0, BTreeMap::new());
        for id in ids(&request.entry_ids)? {
            let found = match group.copy.find(&id, &mut mark).await? {
                None if group.copy.is_dead(&id)? => group.put_aside(self, &id).await?,
                found => found,
            };
            let Some(found) = found else { continue };
            let size = found.entry.size();
            let found = branch_event(found);
            // A member cannot read past a mark without its entries, whoever the rest of their branch has removed.
            if !group.copy.is_dead(&id)? && !group.shows(self, client, &found).await? {
                continue;
            }
            bytes += size;
            if bytes > CLIENT_PAGE_BYTES && !entries.is_empty() {
                break;
            }
            entries.push(found);
        }
        let mut lost_welcome = None;
        if request.with_lost_welcome
            && let Some(commit) = group.copy.lost_invitation(client).await?
        {
            lost_welcome = group.copy.welcome(&commit, client)?;
        }
        Ok(ReadBranchEntriesResponse { entries, lost_welcome })
    }

    pub(crate) async fn offer_branch_entries(
        &self,
        client: &ClientId,
        request: OfferBranchEntriesRequest,
    ) -> Result<OfferBranchEntriesResponse, GatewayError> {
        let group = self.open_branches(&request.group_id, client).await?;
        let mut missing = Vec::new();
        for id in ids(&request.entry_ids)? {
            if !group.copy.has(&id)? {
                missing.push(id.to_bytes());
            }
        }
        let gateway_id = Bytes::copy_from_slice(&group.copy.rows.store().gateway_id().0);
        Ok(OfferBranchEntriesResponse { missing, gateway_id, log_seq: group.copy.log_seq()? })
    }

    pub(crate) async fn upload_branch_entries(
        &self,
        client: &ClientId,
        request: UploadBranchEntriesRequest,
    ) -> Result<UploadBranchEntriesResponse, GatewayError> {
        let bytes = request.encoded_len();
        self.meter.submission(client)?;
        let group = &self.open_branches(&request.group_id, client).await?;
        let _under_way = self.meter.group(&group.copy.id, bytes)?;
        let proven = &Proven::default();
        let admit = |entry: BranchEntry, looked: Looked| async move {
            looked.admission.clone().map_err(GroupError::from)?;
            group.authorize_upload(self, &entry, &looked).await?;
            if self.access == Access::MembersOnly && entry.author != *client {
                group.require_provable_author(self, (&entry, &looked), proven).await?;
            }
            Ok::<_, GatewayError>(())
        };
        let new_entries = group.copy.take_in_if(branch_entries(request.entries)?, admit).await?;
        Ok(UploadBranchEntriesResponse { new_entries })
    }

    /// Opens a forkable group for a member.
    async fn open_branches(&self, id: &[u8], client: &ClientId) -> Result<Forkable, GatewayError> {
        self.demls.as_ref().ok_or(GatewayError::NoStorage)?;
        let group = self.open(group_id(id)?, client).await?;
        group.require_member(self, client, Freshness::ANY).await?;
        forkable(group)
    }
}

fn forkable(group: Group) -> Result<Forkable, GatewayError> {
    match group {
        Group::Forkable(group) => Ok(group),
        Group::Ordered(_) => Err(GatewayError::bad_field("group_id", "a DeMLS group", "another kind")),
    }
}

impl Forkable {
    /// From a node: the copy of the log here does not reach back to where it was put aside.
    async fn put_aside(
        &self,
        delivery: &Delivery,
        id: &EntryId,
    ) -> Result<Option<PlacedEntry>, GatewayError> {
        let bodies = delivery.cluster.reader.branch_entries(&self.copy.id, &[*id]).await?;
        let mut entries = bodies.into_iter().filter_map(|body| BranchEntry::try_from(body).ok());
        let Some(entry) = entries.find(|entry| entry.id() == *id) else { return Ok(None) };
        Ok(self.copy.place_dead(entry)?)
    }
}

fn ids(ids: &[Bytes]) -> Result<Vec<EntryId>, GatewayError> {
    if ids.len() > BRANCH_IDS_MAX {
        return Err(GatewayError::bad_field("entry_ids", format!("at most {BRANCH_IDS_MAX}"), ids.len()));
    }
    ids.iter().map(|id| convert::entry_id("entry_ids", id).map_err(GatewayError::bad_wire)).collect()
}

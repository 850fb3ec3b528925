//! Reading a group's log, its head and its GroupInfo, and which groups a client is in.

use bytes::Bytes;
use concordat_proto::{
    convert::LOST_JOIN,
    gateway::v1::{
        GetGroupInfoRequest, GetGroupInfoResponse, GetHeadRequest, GetHeadResponse, GetRatchetTreeRequest,
        GetRatchetTreeResponse, ListGroupsRequest, ListGroupsResponse, ListedGroup, ReadEntriesRequest,
        ReadEntriesResponse,
    },
    log::v1::Provenance,
    ordering::v1::{ClientGroup, RosterQuery},
};
use futures::{StreamExt, TryStreamExt, stream};
use group_log::{ChainHash, ClientId, group_info};
use prost::Message;

use super::{Delivery, Group, group_id, subscription::canonical};
use crate::{
    access::Freshness,
    cluster::{HeadAnswer, LogReader, MissingCells},
    error::GatewayError,
    limits::{LISTED_GROUPS_AT_ONCE, LISTED_GROUPS_MAX, READ_DEADLINE, READ_PAGE_DEFAULT, READ_PAGE_MAX},
    mls,
    quota::Traffic,
    wire::{self, changes_members},
};

impl Delivery {
    pub(crate) async fn read_entries(
        &self,
        reader: &ClientId,
        request: ReadEntriesRequest,
    ) -> Result<ReadEntriesResponse, GatewayError> {
        let cursor @ (seq, _) = canonical(request.cursor)?;
        let max = match request.max_entries {
            0 => READ_PAGE_DEFAULT,
            max if max <= READ_PAGE_MAX => max,
            got => return Err(GatewayError::bad_field("max_entries", format!("0 to {READ_PAGE_MAX}"), got)),
        };
        let group = self.open(group_id(&request.group_id)?, reader).await?;
        if request.linearizable {
            group.available(self).await?;
        }
        // So that a stranger has no page read. What is shown is decided afterwards, by the members as they are then.
        let check = || group.require_reader(self, reader, seq, Freshness::ANY);
        match self.check_access(&group, request.linearizable, check).await {
            // Clients ask with a read that is not linearizable whether they should join.
            Err(refusal @ GatewayError::BranchLost(LOST_JOIN)) if request.linearizable => {
                return Box::pin(self.page_before_joining(&group, reader, cursor, max)).await?.ok_or(refusal);
            }
            allowed => allowed?,
        }
        let mut page = match group.page(self, cursor, max, request.linearizable).await {
            Err(error) if error.oldest_kept().is_some() => {
                // The advice to resync is for members.
                group.require_member(self, reader, Freshness::ANY).await?;
                return Err(error);
            }
            page => page?,
        };
        let last = page.entries.last().map_or(seq, |entry| entry.seq);
        if let Some(head) = &page.head {
            // The node may have gone on between its head and its entries.
            let freshness =
                if last > head.seq { Freshness::Entry(last) } else { Freshness::Version(head.into()) };
            if group.has_member(self, reader, freshness).await? {
                return Ok(page);
            }
        }
        group.require_reader(self, reader, seq, Freshness::Entry(seq)).await?;
        let mut shown = page.entries.len();
        for (at, entry) in page.entries.iter().enumerate().filter(|(_, entry)| changes_members(entry)) {
            match group.require_reader(self, reader, entry.seq, Freshness::Entry(entry.seq)).await {
                Err(GatewayError::Denied(_) | GatewayError::Removed { .. } | GatewayError::BranchLost(_)) => {
                    shown = at + 1;
                    break;
                }
                reads_on => reads_on?,
            }
        }
        page.entries.truncate(shown);
        Ok(ReadEntriesResponse { head: None, ..page })
    }

    /// A device that joins by itself first reads the rest of its lost branch, which is in the log's marks. `None` if nothing is left to read.
    async fn page_before_joining(
        &self,
        group: &Group,
        reader: &ClientId,
        cursor @ (seq, _): (u64, Option<ChainHash>),
        max: u32,
    ) -> Result<Option<ReadEntriesResponse>, GatewayError> {
        if !matches!(group, Group::Forkable(group) if group.follows_lost_fork(reader, seq)?) {
            return Ok(None);
        }
        let page = match group.page(self, cursor, max, true).await {
            Err(error) if error.oldest_kept().is_some() => return Ok(None),
            page => page?,
        };
        // The page may have the device's removal.
        match group.require_member(self, reader, Freshness::ANY).await {
            Ok(()) | Err(GatewayError::BranchLost(LOST_JOIN)) => {
                Ok(Some(page).filter(|of| !of.entries.is_empty()))
            }
            Err(refusal) => Err(refusal),
        }
    }

    /// A linearizable call is refused only on a copy that a quorum has confirmed. That may have gone before the copy had the caller's addition.
    async fn check_access<F: Future<Output = Result<(), GatewayError>>>(
        &self,
        group: &Group,
        linearizable: bool,
        check: impl Fn() -> F,
    ) -> Result<(), GatewayError> {
        match check().await {
            Err(GatewayError::Denied(_)) if linearizable && matches!(group, Group::Forkable(_)) => {
                Box::pin(group.head(self, true)).await?;
                check().await
            }
            allowed => allowed,
        }
    }

    pub(crate) async fn get_head(
        &self,
        reader: &ClientId,
        request: GetHeadRequest,
    ) -> Result<GetHeadResponse, GatewayError> {
        let group = self.open(group_id(&request.group_id)?, reader).await?;
        let (mut head, creator) = group.head(self, request.linearizable).await?;
        let freshness = Freshness::Version((&head).into());
        group.require_person(self, reader, freshness).await?;
        let has_verified_leaves = group.has_verified_leaves(self, reader, freshness).await?;
        head.provenance = (!creator.is_empty()).then_some(Provenance { creator, has_verified_leaves });
        Ok(GetHeadResponse { head: Some(head) })
    }

    /// Linearizable, because an external commit made from anything but the head cannot succeed.
    pub(crate) async fn get_group_info(
        &self,
        reader: &ClientId,
        request: GetGroupInfoRequest,
    ) -> Result<GetGroupInfoResponse, GatewayError> {
        let group = self.open(group_id(&request.group_id)?, reader).await?;
        let shard = group.available(self).await?;
        self.check_access(&group, true, || group.require_person(self, reader, Freshness::ANY)).await?;
        let HeadAnswer { mut head, group_info, group_info_epoch, .. } = group.group_info(self).await?;
        group.require_person(self, reader, Freshness::Version((&head).into())).await?;
        if request.for_substitute {
            return group.state_for_substitute(self, head, group_info).await;
        }
        if group_info.is_empty() || group_info_epoch != head.epoch {
            return Err(GatewayError::GroupInfoBehind { head_epoch: head.epoch, got: group_info_epoch });
        }
        // Whoever joins can do without them.
        let self_removes = match self.detour(shard) {
            None => self.validator.self_removes(group.id(), &head).await.unwrap_or_default(),
            Some(_) => Vec::new(),
        };
        if self.detour(shard).is_none() {
            // This saves a device that joins a call.
            let confirmed = self
                .get_head(reader, GetHeadRequest { group_id: request.group_id, linearizable: true })
                .await;
            let same = confirmed.ok().and_then(|of| of.head).filter(|of| of.chain_hash == head.chain_hash);
            head.provenance = same.and_then(|of| of.provenance);
        }
        Ok(GetGroupInfoResponse { group_info, head: Some(head), self_removes, ..Default::default() })
    }

    /// For whoever may read what follows that entry: the commit that removes a client shows it no tree.
    pub(crate) async fn get_ratchet_tree(
        &self,
        reader: &ClientId,
        request: GetRatchetTreeRequest,
    ) -> Result<GetRatchetTreeResponse, GatewayError> {
        let (group, seq) = (self.open(group_id(&request.group_id)?, reader).await?, request.seq);
        let no_tree =
            || GatewayError::bad_field("seq", "a commit that came with a ratchet tree, and is kept", seq);
        group.require_reader(self, reader, seq, Freshness::ANY).await?;
        let answer = |info: &[u8], ratchet_tree| GetRatchetTreeResponse {
            ratchet_tree,
            group_info: group_info::without_tree(info)
                .unwrap_or_else(|| group_info::split(info).0.into())
                .into(),
        };
        if let Group::Forkable(group) = &group {
            if let Some(info) = group.copied_group_info(reader, seq, request.omit_tree).await? {
                match group_info::tree(&info) {
                    _ if request.omit_tree => return Ok(answer(&info, Bytes::new())),
                    Some(tree) if !tree.is_empty() => return Ok(answer(&info, info.slice_ref(tree))),
                    _ => {}
                }
            }
            if seq == 0 || group.copy.provisional.is_some() {
                return Err(no_tree());
            }
        }
        let entry = self.validator.entry(group.id(), seq).await?.ok_or_else(no_tree)?;
        if let Group::Forkable(group) = &group {
            group.copy.wait_for_entry(seq, READ_DEADLINE).await?;
        }
        group.require_reader(self, reader, seq, Freshness::Entry(seq)).await?;
        let info = wire::group_info(&entry).ok_or_else(no_tree)?;
        if request.omit_tree {
            return Ok(answer(info, Bytes::new()));
        }
        // The commits that are replayed for it cost as much as if they had been submitted.
        let replayed = entry.attachments.as_ref().map_or(0, |attachments| attachments.basis_bytes);
        self.meter.bytes(reader, Traffic::Writes, replayed as usize)?;
        Ok(answer(info, self.validator.tree_after(group.id(), &entry).await?.ok_or_else(no_tree)?))
    }

    pub(crate) async fn list_groups(
        &self,
        client: &ClientId,
        request: ListGroupsRequest,
    ) -> Result<ListGroupsResponse, GatewayError> {
        let max = match request.max_groups {
            0 => LISTED_GROUPS_MAX,
            max if max <= LISTED_GROUPS_MAX => max,
            got => {
                return Err(GatewayError::bad_field("max_groups", format!("0 to {LISTED_GROUPS_MAX}"), got));
            }
        };
        let after = page_after(request.page_token)?;
        // A device takes this for all of its groups, so a node that lags must not answer from what it has. Without a quorum nothing better
        // can be had.
        let has_quorum = || self.cluster.modes.unavailable().is_empty();
        let mut missing = self.cluster.reader.missing_cells(request.allow_partial).await;
        let linearizable = missing.is_allowed || has_quorum();
        match self.list(client, after.clone(), (max, linearizable), &mut missing).await {
            Err(error) if error.is_unreached() && linearizable && !has_quorum() => {
                self.list(client, after, (max, missing.is_allowed), &mut missing).await
            }
            page => page,
        }
    }

    async fn list(
        &self,
        client: &ClientId,
        after: Option<ClientGroup>,
        (max, linearizable): (u32, bool),
        missing: &mut MissingCells,
    ) -> Result<ListGroupsResponse, GatewayError> {
        let joined = self.cluster.reader.groups(client, after, (max, linearizable), missing).await?;
        let last = joined.last().map(ClientGroup::encode_to_vec).unwrap_or_default();
        let groups = stream::iter(joined).map(|group| self.listed(client, group.group_id, linearizable));
        // A group may be deleted between the list and the look at it.
        let unless_deleted = |listed: Result<_, GatewayError>| match listed {
            Err(error) if error.is_deleted() => Ok(None),
            listed => listed,
        };
        let groups: Vec<_> = groups.buffered(LISTED_GROUPS_AT_ONCE).map(unless_deleted).try_collect().await?;
        Ok(ListGroupsResponse {
            groups: groups.into_iter().flatten().collect(),
            next_page_token: last.into(),
            missing_cells: missing.names.iter().cloned().collect(),
        })
    }

    /// A group that the client came into, if it is still there.
    async fn listed(
        &self,
        client: &ClientId,
        id: Bytes,
        linearizable: bool,
    ) -> Result<Option<ListedGroup>, GatewayError> {
        let (reader, group) = (&self.cluster.reader, group_id(&id)?);
        let query = RosterQuery { client_id: client.to_bytes(), ..RosterQuery::default() };
        let answer = reader.roster(&group, query, linearizable).await?;
        let is_member = match (answer.roster, answer.standing) {
            (Some(_), Some(standing)) => standing.is_member,
            _ => match reader.head(&group, linearizable, true).await? {
                HeadAnswer { attachments: Some(_), .. } => {
                    self.validator.members(&group, linearizable, None).await?.members.contains(client)
                }
                // Deriving the roster of each group of a list would cost too much, and the list opens no door.
                HeadAnswer { group_info, .. } => mls::stored_group_info(&group_info)
                    .is_ok_and(|info| info.members.is_none_or(|members| members.contains(client))),
            },
        };
        Ok(is_member.then_some(ListedGroup { group_id: id, kind: answer.head.unwrap_or_default().kind }))
    }
}

/// Where a list of groups goes on.
pub(super) fn page_after(token: Bytes) -> Result<Option<ClientGroup>, GatewayError> {
    let bad = |error| GatewayError::bad_field("page_token", "next_page_token of the answer before", error);
    (!token.is_empty()).then(|| ClientGroup::decode(token).map_err(bad)).transpose()
}

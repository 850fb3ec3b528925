//! Unary reads: from what is applied here, or linearizable on request.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert::{self, WireError},
    log::v1::{InboxCursor, PendingWelcome, Refused, ShardPosition},
    ordering::v1::{
        CheckSignatureKeysRequest, CheckSignatureKeysResponse, ClientGroup, GetHeadRequest, GetHeadResponse,
        GetKeyPackageStatusRequest, GetKeyPackageStatusResponse, ListGroupsRequest, ListGroupsResponse,
        ListOwnGroupsRequest, ListOwnGroupsResponse, LocateRequest, LocateResponse, ReadBranchEntriesRequest,
        ReadBranchEntriesResponse, ReadEntriesRequest, ReadEntriesResponse, ReadInboxRequest,
        ReadInboxResponse, ReadPieceRequest, ReadPieceResponse, ReadPrunedEntriesRequest,
        ReadPrunedEntriesResponse, SignatureKey,
    },
};
use group_log::{
    ClientId, Head,
    fork::BranchEntry,
    limits::{MAX_CLIENT_ID_BYTES, MAX_WELCOME_RECIPIENTS},
    person::person_of,
};
use prost::Message;

use super::find::{self, check_client_id, check_group_id};
use crate::{
    cells,
    consensus::linearize,
    error::ApiError,
    feature_level, limits,
    node::{Node, blocking},
    raft::shard::SharedShard,
    refusals::{malformed, too_large},
    storage::{ShardReader, StorageError},
    types::ShardId,
    upgrade,
};

pub(crate) async fn entries(
    node: &Arc<Node>,
    request: ReadEntriesRequest,
) -> Result<ReadEntriesResponse, ApiError> {
    let (seq, chain) = find::cursor(request.cursor)?;
    let max = match usize::try_from(request.max_entries).unwrap_or(usize::MAX) {
        0 => limits::READ_ENTRIES_DEFAULT,
        n => n.min(limits::READ_ENTRIES),
    };
    let group_id = request.group_id.clone();
    read_group(node, &request.group_id, request.linearizable, move |_, shard, head| {
        if let Err(refused) = find::check_cursor(shard.reader(), &group_id, &head, seq, chain)? {
            // Gateways of every version read the commits that rebuild a ratchet tree in this way, and never a client's entries.
            let is_for_a_tree = request.handshakes_only && max == 1 && chain.is_none();
            if !(is_for_a_tree && shard.reader().is_spared(&group_id, seq.saturating_add(1))?) {
                return Err(refused.into());
            }
        }
        let entries = match (request.handshakes_only, request.max_proposal_bytes as usize) {
            (false, _) => shard.reader().entries(&group_id, seq, max, limits::ENTRIES_BYTES)?,
            (true, longest) => {
                let longest = if longest == 0 { usize::MAX } else { longest };
                shard.reader().handshakes(&group_id, seq, max, limits::ENTRIES_BYTES, longest)?
            }
        };
        Ok(ReadEntriesResponse { entries, head: Some(shard.reader().log_head(&group_id, &head)?) })
    })
    .await
}

/// Payloads of branch entries, by id.
pub(crate) async fn branch_entries(
    node: &Arc<Node>,
    request: ReadBranchEntriesRequest,
) -> Result<ReadBranchEntriesResponse, ApiError> {
    let count = request.ids.len();
    if count > limits::BRANCH_ENTRIES {
        return Err(too_large("ids", limits::BRANCH_ENTRIES, count).into());
    }
    let ids = request.ids.iter().map(|id| Ok(convert::entry_id("ids", id)?.0));
    let ids = ids.collect::<Result<Vec<_>, WireError>>().map_err(|error| Refused::from(&error))?;
    read_group(node, &request.group_id.clone(), false, move |_, shard, _| {
        let most = (request.max_bytes > 0).then_some(request.max_bytes as usize);
        let page = most.unwrap_or(usize::MAX).min(limits::ENTRIES_BYTES);
        let mut entries = shard.reader().branch_entries(&request.group_id, &ids, page)?;
        // Only the first entry can exceed the page, and it then comes alone.
        let too_large = entries.pop_if(|entry| most.is_some_and(|most| entry.encoded_len() > most));
        let too_large =
            too_large.map(BranchEntry::try_from).transpose().map_err(|error| Refused::from(&error))?;
        Ok(ReadBranchEntriesResponse {
            entries,
            too_large_id: too_large.map(|entry| entry.id().to_bytes()).unwrap_or_default(),
        })
    })
    .await
}

/// A range of the bytes of one entry.
pub(crate) async fn piece(
    node: &Arc<Node>,
    request: ReadPieceRequest,
) -> Result<ReadPieceResponse, ApiError> {
    use concordat_proto::ordering::v1::read_piece_request::Entry;
    let ReadPieceRequest { group_id, entry, offset, max_bytes } = request;
    read_group(node, &group_id.clone(), false, move |_, shard, _| {
        let whole = match entry.ok_or_else(|| malformed("entry", "a number or an id", "nothing"))? {
            Entry::Seq(seq) => shard
                .reader()
                .entries(&group_id, seq.saturating_sub(1), 1, 0)?
                .first()
                .map(Message::encode_to_vec),
            Entry::BranchEntryId(id) => {
                let id = convert::entry_id("branch_entry_id", &id).map_err(|error| Refused::from(&error))?;
                shard.reader().branch_entries(&group_id, &[id.0], 0)?.first().map(Message::encode_to_vec)
            }
        };
        let whole = whole.unwrap_or_default();
        let rest = usize::try_from(offset).ok().and_then(|offset| whole.get(offset..)).unwrap_or_default();
        let piece = &rest[..rest.len().min(max_bytes as usize).min(limits::ENTRIES_BYTES)];
        Ok(ReadPieceResponse { piece: piece.to_vec().into(), total_bytes: whole.len() as u64 })
    })
    .await
}

/// What is kept of the deleted entries of a DeMLS group.
pub(crate) async fn pruned_entries(
    node: &Arc<Node>,
    request: ReadPrunedEntriesRequest,
) -> Result<ReadPrunedEntriesResponse, ApiError> {
    read_group(node, &request.group_id.clone(), false, move |_, shard, _| {
        Ok(shard.reader().pruned_entries(&request.group_id, request.after_seq, limits::ENTRIES_BYTES)?)
    })
    .await
}

/// A group's head.
pub(crate) async fn head(node: &Arc<Node>, request: GetHeadRequest) -> Result<GetHeadResponse, ApiError> {
    let group_id = request.group_id.clone();
    read_group(node, &group_id, request.linearizable, move |node, shard, head| {
        // A GroupInfo that is newer than the head says so by its epoch.
        let info = match request.include_group_info {
            true => shard.reader().group_info_since(&request.group_id, head)?.unwrap_or_default(),
            false => Default::default(),
        };
        let max_bytes = (request.max_basis_bytes as usize).min(limits::ENTRIES_BYTES);
        let basis_entries = shard.reader().basis_entries(&request.group_id, &head, &info, max_bytes)?;
        let head = shard.reader().log_head(&request.group_id, &head)?;
        let members = match &request.roster {
            Some(query) => shard.reader().roster(&request.group_id, &head, query)?,
            None => Some(Default::default()),
        };
        let mut members =
            members.ok_or(ApiError::Overloaded { what: "changes of a roster that is read", limit: 1 })?;
        let asked = request.roster.and_then(|query| ClientId::new(query.client_id).ok());
        if let Some((standing, person)) = members.standing.as_mut().zip(asked.map(|client| client.person())) {
            let directory = node.readable_directory()?;
            standing.person_has_joined = standing.has_joined || {
                let account = directory.reader().account(&person)?;
                let devices: Vec<_> =
                    account.devices().iter().map(|device| device.client.as_bytes()).collect();
                shard.reader().has_joined(&request.group_id, person.as_bytes(), &devices)?
            };
        }
        Ok(GetHeadResponse {
            head: Some(head),
            roster: members.roster,
            standing: members.standing,
            creator: members.creator,
            shard: shard.id(),
            takes_attachments: upgrade::is_active(shard, feature_level::ATTACHMENTS),
            group_info_epoch: info.epoch,
            group_info_seq: info.seq,
            is_checkpoint: info.is_checkpoint,
            group_info: info.message,
            attachments: info.attachments,
            basis_entries,
        })
    })
    .await
}

/// The shard that a group was assigned to.
pub(crate) async fn locate(node: &Arc<Node>, request: LocateRequest) -> Result<LocateResponse, ApiError> {
    check_group_id(&request.group_id)?;
    let has_tag =
        node.catalogue().is_some_and(|catalogue| catalogue.shard_by_tag(&request.group_id).is_some());
    if request.linearizable && !has_tag {
        cells::catch_up(node).await?;
    }
    let counted = node.shards()?.get(request.creator_shard).cloned();
    let counted = counted.filter(|_| (1..=MAX_CLIENT_ID_BYTES).contains(&request.creator.len()));
    if let Some(shard) = counted.as_ref().filter(|_| request.linearizable) {
        linearize(node, shard).await?;
    }
    let node = node.clone();
    blocking(move || {
        let shard = match &counted {
            // A tag says where an id belongs, but not whether it is assigned.
            Some(judge) if has_tag => judge.reader().locate(&request.group_id)?,
            _ => find::shard_of(&node, &request.group_id)?,
        };
        if shard.is_none() {
            node.readable_directory()?;
        }
        let created = counted.map(|shard| shard.reader().created_groups(&request.creator)).transpose()?;
        Ok(LocateResponse {
            found: shard.is_some(),
            shard: shard.unwrap_or_default(),
            created_groups: created.unwrap_or_default(),
        })
    })
    .await
}

/// One page of a client's Welcomes, from this node's data shards.
pub(crate) async fn inbox(
    node: &Arc<Node>,
    request: ReadInboxRequest,
) -> Result<ReadInboxResponse, ApiError> {
    check_client_id(&request.client_id)?;
    let max = match usize::try_from(request.max_welcomes).unwrap_or(usize::MAX) {
        0 => limits::READ_WELCOMES,
        n => n.min(limits::READ_WELCOMES),
    };
    let positions = positions(request.cursor)?;
    let data = node.readable_data()?;
    if request.linearizable {
        for shard in &data {
            linearize(node, shard).await?;
        }
    }
    let page = blocking(move || read_inbox(&data, &request.client_id, &positions, max)).await?;
    Ok(ReadInboxResponse { welcomes: page.welcomes })
}

/// One page of the groups that a client came into, shard by shard.
pub(crate) async fn groups(
    node: &Arc<Node>,
    request: ListGroupsRequest,
) -> Result<ListGroupsResponse, ApiError> {
    let page = by_shard(node, request, ShardReader::joined).await?;
    Ok(ListGroupsResponse {
        groups: page.into_iter().map(|(shard, group_id)| ClientGroup { shard, group_id }).collect(),
    })
}

/// One page of the groups of a client's person, shard by shard.
pub(crate) async fn own_groups(
    node: &Arc<Node>,
    ListOwnGroupsRequest { client_id, after, last_shard }: ListOwnGroupsRequest,
) -> Result<ListOwnGroupsResponse, ApiError> {
    let request = ListGroupsRequest { client_id, after, max_groups: 0, linearizable: true, last_shard };
    let max = page_size(&request);
    let page = by_shard(node, request, |reader, client, after, max| {
        reader.own_groups(person_of(client), after, max)
    })
    .await?;
    let last = page
        .get(max - 1)
        .map(|(shard, group)| ClientGroup { shard: *shard, group_id: group.group_id.clone() });
    Ok(ListOwnGroupsResponse { groups: page.into_iter().map(|(_, group)| group).collect(), last })
}

fn page_size(request: &ListGroupsRequest) -> usize {
    match usize::try_from(request.max_groups).unwrap_or(usize::MAX) {
        0 => limits::LISTED_GROUPS,
        n => n.min(limits::LISTED_GROUPS),
    }
}

/// Fills a page from the data shards. `list` is given the client, the group to go on after, and the room that is left.
async fn by_shard<T: Send + 'static>(
    node: &Arc<Node>,
    request: ListGroupsRequest,
    list: impl Fn(&ShardReader, &[u8], Option<&[u8]>, usize) -> Result<Vec<T>, StorageError> + Send + 'static,
) -> Result<Vec<(ShardId, T)>, ApiError> {
    check_client_id(&request.client_id)?;
    let (max, after) = (page_size(&request), request.after.unwrap_or_default());
    let last = if request.last_shard == 0 { node.data_shards() } else { request.last_shard };
    let shards =
        (after.shard.max(1)..=last).map(|id| node.shard(id).cloned()).collect::<Result<Vec<_>, _>>()?;
    node.readable_data()?;
    if request.linearizable {
        for shard in &shards {
            linearize(node, shard).await?;
        }
    }
    blocking(move || {
        let mut page = Vec::new();
        for shard in shards {
            let from = (shard.id() == after.shard).then_some(&after.group_id[..]);
            let found = list(shard.reader(), &request.client_id, from, max - page.len())?;
            page.extend(found.into_iter().map(|group| (shard.id(), group)));
            if page.len() == max {
                break;
            }
        }
        Ok(page)
    })
    .await
}

/// Which KeyPackages of a client are left.
pub(crate) async fn key_package_status(
    node: &Arc<Node>,
    request: GetKeyPackageStatusRequest,
) -> Result<GetKeyPackageStatusResponse, ApiError> {
    check_client_id(&request.client_id)?;
    let owner = convert::client_id("client_id", request.client_id.clone())
        .map_err(|error| Refused::from(&error))?
        .person();
    let directory = directory(node, request.linearizable).await?;
    let now = node.clock.now_ms() / 1000;
    let (key_packages, last_resorts) = blocking(move || {
        let reader = directory.reader();
        if !request.reader.is_empty() && reader.account(&owner)?.blocks(&request.reader) {
            return Ok(Default::default());
        }
        Ok((reader.key_packages(&request.client_id, now)?, reader.last_resorts(&request.client_id)?))
    })
    .await?;
    let one_time = key_packages.iter().filter(|package| !package.last_resort).count();
    Ok(GetKeyPackageStatusResponse {
        one_time_left: u32::try_from(one_time).unwrap_or(u32::MAX),
        has_last_resort: one_time < key_packages.len(),
        key_packages,
        last_resorts,
    })
}

/// Holds the signature keys of new leaves against the KeyPackages of their clients.
pub(crate) async fn signature_keys(
    node: &Arc<Node>,
    request: CheckSignatureKeysRequest,
) -> Result<CheckSignatureKeysResponse, ApiError> {
    if request.keys.len() > MAX_WELCOME_RECIPIENTS {
        return Err(too_large("keys", MAX_WELCOME_RECIPIENTS, request.keys.len()).into());
    }
    let directory = directory(node, request.linearizable).await?;
    blocking(move || {
        let mut answer = CheckSignatureKeysResponse::default();
        for SignatureKey { client_id, key, adder } in request.keys {
            let client = convert::client_id("client_id", client_id).map_err(|error| Refused::from(&error))?;
            let adder = if adder.is_empty() { &request.adder } else { &adder };
            let verdict = directory.reader().key_verdict(&client, &key, adder)?;
            if request.with_verdicts {
                answer.verdicts.push(verdict);
            } else if !verdict.is_uploaded && !verdict.has_no_account {
                answer.not_shown_by = client.to_bytes();
                break;
            }
        }
        Ok(answer)
    })
    .await
}

pub(super) async fn directory(node: &Arc<Node>, linearizable: bool) -> Result<SharedShard, ApiError> {
    let directory = node.readable_directory()?.clone();
    if linearizable {
        linearize(node, &directory).await?;
    }
    Ok(directory)
}

/// Runs `read` on a blocking thread, with the shard and the head of a group.
async fn read_group<T: Send + 'static>(
    node: &Arc<Node>,
    group_id: &Bytes,
    linearizable: bool,
    read: impl FnOnce(&Node, &SharedShard, Head) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    check_group_id(group_id)?;
    let shard = if linearizable { Some(linearized(node, group_id).await?) } else { None };
    let (node, group_id) = (node.clone(), group_id.clone());
    blocking(move || {
        let found = match shard {
            Some(shard) => shard.reader().head(&group_id)?.map(|head| (shard, head)),
            None => find::group(&node, &group_id)?,
        };
        let (shard, head) = found.ok_or_else(find::not_found)?;
        read(&node, &shard, head)
    })
    .await
}

/// The shard of a group, once this node has applied everything that the shard accepted before the call.
async fn linearized(node: &Arc<Node>, group_id: &Bytes) -> Result<SharedShard, ApiError> {
    if let Some((shard, _)) = lookup(node, group_id).await? {
        linearize(node, &shard).await?;
        return Ok(shard);
    }
    // A deletion is for good, so no quorum is needed to tell of it.
    if !is_deleted(node, group_id).await? {
        find::catch_up(node, vec![group_id.clone()]).await?.into_iter().collect::<Result<(), _>>()?;
        if let Some((shard, _)) = lookup(node, group_id).await? {
            return Ok(shard);
        }
    }
    Err(find::not_found().into())
}

async fn is_deleted(node: &Arc<Node>, group_id: &Bytes) -> Result<bool, ApiError> {
    let (node, group_id) = (node.clone(), group_id.clone());
    blocking(move || Ok(find::tombstone(node.shards()?, &group_id)?.is_some())).await
}

async fn lookup(node: &Arc<Node>, group_id: &Bytes) -> Result<Option<(SharedShard, Head)>, ApiError> {
    let (node, group_id) = (node.clone(), group_id.clone());
    blocking(move || find::group(&node, &group_id)).await
}

/// Reads a place in an inbox: a position per shard, each shard once.
pub(crate) fn positions(cursor: Option<InboxCursor>) -> Result<BTreeMap<ShardId, u64>, ApiError> {
    let positions = cursor.unwrap_or_default().positions;
    let limit = usize::try_from(limits::DATA_SHARDS).unwrap_or(usize::MAX);
    if positions.len() > limit {
        let expected = format!("at most {limit} positions");
        return Err(malformed("cursor", &expected, positions.len()).into());
    }
    Ok(positions.into_iter().map(|ShardPosition { shard, position }| (shard, position)).collect())
}

/// A page of Welcomes.
pub(crate) struct InboxPage {
    /// Shard by shard, oldest first within a shard.
    pub welcomes: Vec<PendingWelcome>,
    /// There may be more.
    pub more: bool,
}

/// At most `max` Welcomes after the positions, of about [`limits::ENTRIES_BYTES`] together (but at least one).
pub(crate) fn read_inbox(
    data: &[SharedShard],
    client_id: &[u8],
    positions: &BTreeMap<ShardId, u64>,
    max: usize,
) -> Result<InboxPage, ApiError> {
    let (mut welcomes, mut bytes) = (Vec::new(), 0);
    for shard in data {
        let mut after = positions.get(&shard.id()).copied().unwrap_or(0);
        loop {
            if welcomes.len() >= max || bytes >= limits::ENTRIES_BYTES {
                return Ok(InboxPage { welcomes, more: true });
            }
            // Welcomes can be large: not more than a few beyond the bound are read.
            let few = limits::WELCOMES_AT_ONCE.min(max - welcomes.len());
            let page = shard.reader().inbox(client_id, after, few)?;
            after = page.last().map_or(after, position);
            bytes += page.iter().map(prost::Message::encoded_len).sum::<usize>();
            let last = page.len() < few;
            welcomes.extend(page);
            if last {
                break;
            }
        }
    }
    Ok(InboxPage { welcomes, more: false })
}

fn position(welcome: &PendingWelcome) -> u64 {
    welcome.cursor.iter().flat_map(|cursor| &cursor.positions).map(|place| place.position).max().unwrap_or(0)
}

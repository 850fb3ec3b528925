//! Accounts: the directory keeps them, and decides (`group_log::account`).

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::{
        AnswerGroupRequest, GetAccountResponse, ListGoneMembersRequest, ListGoneMembersResponse,
        ListOwnGroupsRequest, ListOwnGroupsResponse, WriteRecordRequest,
    },
    log::v1::{AccountRecord, Participation, Reason},
    ordering::v1::{AnswerGroup, Command, RosterQuery, WriteRecord, change_account::Change, command},
};
use futures::{StreamExt, TryStreamExt, stream};
use group_log::{
    ClientId,
    account_records::{self, Usage},
    person::person_of,
};
use prost::Message;

use super::{Delivery, Group, group_id, read::page_after};
use crate::{
    access::{Access, Freshness, has_person},
    cluster::Final,
    directory::presented,
    error::GatewayError,
    identity::Principal,
    limits::{DIRECTORY_SHARD, LISTED_GROUPS_AT_ONCE},
};

impl Delivery {
    /// Lists the caller among its person's devices. The unnamed one needs that only once a device was revoked.
    pub(crate) async fn register(&self, who: &Principal) -> Result<(), GatewayError> {
        let is_needed = who.client.device().is_some() || self.restrictions.applies_to(&who.client);
        if is_needed { self.change_account(who, None).await } else { Ok(()) }
    }

    /// Like [`register`](Self::register), but in a cut-off region it is enough that the copy of the directory lists the device.
    pub(crate) async fn require_registered(&self, who: &Principal) -> Result<(), GatewayError> {
        let listed = async {
            let copied = self
                .cluster
                .reader
                .accounts(&who.client, vec![who.client.person().to_bytes()], false)
                .await?;
            let is_listed = copied.devices.iter().any(|device| device.client_id == who.client.as_bytes());
            if is_listed { Ok(()) } else { Err(self.cluster.no_quorum()) }
        };
        match self.directory.copy() {
            Some(_) => self.register(who).await,
            None => self.directory.or_node_copy(self.register(who), listed).await,
        }
    }

    /// Returns when the change holds at this gateway, too.
    pub(crate) async fn change_account(
        &self,
        who: &Principal,
        change: Option<Change>,
    ) -> Result<(), GatewayError> {
        self.meter.submission(&who.client)?;
        self.directory.change_account(&who.presented(), change).await
    }

    /// Only the directory can note that a device is in use.
    pub(crate) async fn renew_device(&self, who: &Principal) -> Result<(), GatewayError> {
        self.meter.submission(&who.client)?;
        self.check_mode(DIRECTORY_SHARD)?;
        self.directory.change_in_cluster(&who.presented(), None).await
    }

    /// Returns the record's new version.
    pub(crate) async fn write_record(
        &self,
        who: &Principal,
        request: WriteRecordRequest,
    ) -> Result<u64, GatewayError> {
        self.meter.submission(&who.client)?;
        let WriteRecordRequest { key, value, expected_version: version } = request;
        // So that nothing too large is replicated only to be refused.
        account_records::write(Usage::default(), &key, None, 0, &value)
            .map_err(|denied| GatewayError::Refused(convert::refused(Reason::TooLarge, denied, [])))?;
        let (device, record) =
            (Some(presented(&who.presented(), None)), Some(AccountRecord { key, value, version }));
        self.directory.until_reported(&[who.client.person()]).await?;
        self.change_in(DIRECTORY_SHARD, command::Command::WriteRecord(WriteRecord { device, record })).await
    }

    pub(crate) async fn records(
        &self,
        client: &ClientId,
        prefix: Bytes,
    ) -> Result<Vec<AccountRecord>, GatewayError> {
        self.meter.read(client)?;
        self.directory.records(client, prefix).await
    }

    pub(crate) async fn own_groups(
        &self,
        client: &ClientId,
        ListOwnGroupsRequest { page_token, allow_partial }: ListOwnGroupsRequest,
    ) -> Result<ListOwnGroupsResponse, GatewayError> {
        self.meter.read(client)?;
        let mut missing = self.cluster.reader.missing_cells(allow_partial).await;
        if !missing.is_allowed {
            self.cluster.modes.unavailable().into_iter().try_for_each(|shard| self.check_mode(shard))?;
        }
        // Clients read this before they revoke a device or take in Welcomes, which a site does by itself.
        let read = self.cluster.reader.own_groups(client, page_after(page_token)?, &mut missing);
        let page = self.cluster.probe.unless_late(read).await.ok_or(GatewayError::CutOff)??;
        let mut groups = page.groups;
        // Without access control no gateway tells the cluster who departs, and nothing would keep a device from joining again.
        for group in groups.iter_mut().filter(|_| self.access == Access::Everybody) {
            match self.members(&group_id(&group.group_id)?).await {
                Ok(members) if has_person(&members, client) => {}
                Err(error) if !error.is_deleted() => return Err(error),
                _ => group.set_participation(Participation::Removed),
            }
        }
        let next_page_token = page.last.map(|last| last.encode_to_vec()).unwrap_or_default().into();
        Ok(ListOwnGroupsResponse {
            groups,
            next_page_token,
            missing_cells: missing.names.into_iter().collect(),
        })
    }

    pub(crate) async fn answer_group(
        &self,
        client: &ClientId,
        request: AnswerGroupRequest,
    ) -> Result<(), GatewayError> {
        self.meter.submission(client)?;
        let (id, AnswerGroupRequest { accept_seq, dismiss, .. }) = (group_id(&request.group_id)?, request);
        let answer =
            AnswerGroup { group_id: id.to_bytes(), client_id: client.to_bytes(), accept_seq, dismiss };
        self.change_in(self.available(&id).await?, command::Command::AnswerGroup(answer)).await.map(drop)
    }

    async fn change_in(&self, shard: u32, command: command::Command) -> Result<u64, GatewayError> {
        match self.bring(shard, &Command { command: Some(command) }).await? {
            Final::AccountChanged(changed) => Ok(changed.number),
            Final::Refused(refused) => Err(GatewayError::Refused(refused)),
            _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
        }
    }

    pub(crate) async fn account(&self, client: &ClientId) -> Result<GetAccountResponse, GatewayError> {
        self.meter.read(client)?;
        self.directory.own_account(client).await
    }

    /// One who has blocked the reader looks like one who is not known.
    pub(crate) async fn devices(
        &self,
        reader: &ClientId,
        people: Vec<Bytes>,
        allow_stale: bool,
    ) -> Result<Vec<Bytes>, GatewayError> {
        self.meter.read(reader)?;
        let person =
            |id| convert::client_id("people", id).map(|id| id.person()).map_err(GatewayError::bad_wire);
        let people = Vec::from_iter(people.into_iter().map(person).collect::<Result<BTreeSet<_>, _>>()?);
        let nearby = if allow_stale { self.directory.nearby_devices(reader, &people).await } else { None };
        let known = match nearby {
            Some(devices) => devices,
            None => self.directory.accounts(reader, &people).await?.devices,
        };
        let mut unknown: BTreeSet<_> = people.iter().map(ClientId::to_bytes).collect();
        for device in &known {
            unknown.remove(person_of(&device.client_id));
        }
        Ok(known.into_iter().map(|device| device.client_id).chain(unknown).collect())
    }

    pub(crate) async fn gone_members(
        &self,
        reader: &ClientId,
        request: ListGoneMembersRequest,
    ) -> Result<ListGoneMembersResponse, GatewayError> {
        self.meter.read(reader)?;
        let at = (!request.state_id.is_empty()).then(|| convert::state_id("state_id", &request.state_id));
        let at = at.transpose().map_err(GatewayError::bad_wire)?;
        let group = self.open(group_id(&request.group_id)?, reader).await?;
        group.require_member(self, reader, Freshness::Current).await?;
        match (&group, at) {
            // A member may have left through another gateway, which changes no epoch.
            (Group::Ordered(group), _) => drop(self.rosters.newest(&group.id).await?),
            (Group::Forkable(group), Some(at)) => group.require_in(self, reader, &at).await?,
            (Group::Forkable(_), None) => {}
        }
        let due = group.due(self, at).await?;
        let mut listed = due.listed();
        if let Group::Forkable(group) = &group {
            listed.new_devices = group.new_devices(self, reader, at, &due).await?;
            if request.with_roles {
                listed.roles = group.roles_of_roster().await?;
            }
            listed.repeatable = group.repeatable(self, &request.lost_invitees).await?;
            listed.refused = group.refused(request.decisions).await?;
        }
        listed.former_members = Box::pin(self.former_members(&group, reader, request.invitees)).await?;
        Ok(listed)
    }

    /// Those of these people or devices that have been in the group, and are out now.
    async fn former_members(
        &self,
        group: &Group,
        reader: &ClientId,
        invitees: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, GatewayError> {
        if invitees.is_empty() {
            return Ok(invitees);
        }
        invitees.iter().try_for_each(|_| self.meter.read(reader))?;
        let members = &*group.members(self, Freshness::Current).await?;
        // The cluster does not know whom a lost branch has had, and a gateway without a quorum has only its roster.
        let (roster, asks_cluster) = match group {
            Group::Ordered(_) => (None, true),
            Group::Forkable(group) => (
                group.copy.roster().await?,
                self.paths().is_some_and(|paths| paths.is_direct(group.copy.shard)),
            ),
        };
        let roster = roster.as_deref();
        let ask = |id: Bytes| async move {
            let invitee = convert::client_id("invitees", id.clone()).map_err(GatewayError::bad_wire)?;
            let is_out = roster.is_some_and(|roster| roster.has_taken_out(&invitee));
            if is_out || !asks_cluster {
                return Ok(is_out.then_some(id));
            }
            let query = RosterQuery { client_id: id.clone(), ..RosterQuery::default() };
            let past =
                self.cluster.reader.roster(group.id(), query, true).await?.standing.unwrap_or_default();
            let is_former = match has_person(members, &invitee) {
                true => invitee != invitee.person() && past.has_joined && !members.contains(&invitee),
                false => past.person_has_joined || past.has_joined,
            };
            Ok::<_, GatewayError>(is_former.then_some(id))
        };
        let answers: Vec<_> =
            stream::iter(invitees).map(ask).buffered(LISTED_GROUPS_AT_ONCE).try_collect().await?;
        Ok(answers.into_iter().flatten().collect())
    }
}

//! Accounts: the directory keeps them, and decides (`group_log::account`).

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::{
        AnswerGroupRequest, GetAccountResponse, ListGoneMembersRequest, ListGoneMembersResponse,
        ListOwnGroupsResponse, WriteRecordRequest,
    },
    log::v1::{AccountRecord, Participation, Reason},
    ordering::v1::{AnswerGroup, ChangeAccount, Command, WriteRecord, change_account::Change, command},
};
use group_log::{
    ClientId,
    account_records::{self, Usage},
    person::person_of,
};
use prost::Message;
use tokio::time::timeout;

use super::{Delivery, Group, group_id, read::page_after};
use crate::{
    access::{Access, Freshness, has_person},
    cluster::Final,
    error::GatewayError,
    identity::Principal,
    limits::{DIRECTORY_SHARD, READ_DEADLINE},
};

impl Delivery {
    /// Lists the caller among its person's devices. The unnamed one needs that only once a device was revoked.
    pub(crate) async fn register(&self, who: &Principal) -> Result<(), GatewayError> {
        let is_needed = who.client.device().is_some() || self.restrictions.applies_to(&who.client);
        if is_needed { self.change_account(who, None).await } else { Ok(()) }
    }

    /// Returns when the change holds at this gateway, too.
    pub(crate) async fn change_account(
        &self,
        who: &Principal,
        change: Option<Change>,
    ) -> Result<(), GatewayError> {
        self.meter.submission(&who.client)?;
        let number =
            self.change_in(DIRECTORY_SHARD, command::Command::ChangeAccount(presented(who, change))).await?;
        // It is done, also if this gateway reaches the cluster through another one and does not hear of it.
        if self.detour(DIRECTORY_SHARD).is_none() {
            let _ = timeout(READ_DEADLINE, self.restrictions.reached(number)).await;
        }
        Ok(())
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
        let (device, record) = (Some(presented(who, None)), Some(AccountRecord { key, value, version }));
        self.change_in(DIRECTORY_SHARD, command::Command::WriteRecord(WriteRecord { device, record })).await
    }

    pub(crate) async fn records(
        &self,
        client: &ClientId,
        prefix: Bytes,
    ) -> Result<Vec<AccountRecord>, GatewayError> {
        self.meter.read(client)?;
        self.check_mode(DIRECTORY_SHARD)?;
        Ok(self.cluster.reader.records(client, prefix).await?.records)
    }

    pub(crate) async fn own_groups(
        &self,
        client: &ClientId,
        page_token: Bytes,
    ) -> Result<ListOwnGroupsResponse, GatewayError> {
        self.meter.read(client)?;
        self.cluster.modes.unavailable().into_iter().try_for_each(|shard| self.check_mode(shard))?;
        let page = self.cluster.reader.own_groups(client, page_after(page_token)?).await?;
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
        Ok(ListOwnGroupsResponse { groups, next_page_token })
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
            _ => Err(GatewayError::Protocol("an outcome that does not belong to the command")),
        }
    }

    pub(crate) async fn account(&self, client: &ClientId) -> Result<GetAccountResponse, GatewayError> {
        self.meter.read(client)?;
        self.check_mode(DIRECTORY_SHARD)?;
        let account = self.cluster.reader.accounts(client, vec![client.to_bytes()]).await?;
        Ok(GetAccountResponse { devices: account.devices, blocked: account.blocked })
    }

    /// One who has blocked the reader looks like one who is not known.
    pub(crate) async fn devices(
        &self,
        reader: &ClientId,
        people: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, GatewayError> {
        self.meter.read(reader)?;
        self.check_mode(DIRECTORY_SHARD)?;
        let person = |id| {
            convert::client_id("people", id).map(|id| id.person().to_bytes()).map_err(GatewayError::bad_wire)
        };
        let mut unknown = people.into_iter().map(person).collect::<Result<BTreeSet<_>, _>>()?;
        let known = self.cluster.reader.accounts(reader, unknown.iter().cloned().collect()).await?.devices;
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
        Ok(group.due(self, at).await?.listed())
    }
}

/// What the directory is shown of a calling device.
fn presented(who: &Principal, change: Option<Change>) -> ChangeAccount {
    let device = who.presented();
    let (client_id, device_key) = (device.client.to_bytes(), Bytes::copy_from_slice(&device.key));
    ChangeAccount { client_id, device_key, signed_in_at: device.signed_in_at, change }
}

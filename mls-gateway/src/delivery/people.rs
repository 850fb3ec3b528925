//! Accounts: the directory keeps them, and decides (`group_log::account`).

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::GetAccountResponse,
    ordering::v1::{ChangeAccount, Command, change_account::Change, command},
};
use group_log::{ClientId, person::person_of};
use tokio::time::timeout;

use super::{Delivery, group_id};
use crate::{
    access::Freshness,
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
        let device = who.presented();
        let command = command::Command::ChangeAccount(ChangeAccount {
            client_id: device.client.to_bytes(),
            device_key: Bytes::copy_from_slice(&device.key),
            signed_in_at: device.signed_in_at,
            change,
        });
        match self.bring(DIRECTORY_SHARD, &Command { command: Some(command) }).await? {
            Final::AccountChanged(changed) => {
                // It is done, also if this gateway reaches the cluster through another one and does not hear of it.
                if self.detour(DIRECTORY_SHARD).is_none() {
                    let _ = timeout(READ_DEADLINE, self.restrictions.reached(changed.number)).await;
                }
                Ok(())
            }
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
        id: &[u8],
    ) -> Result<Vec<Bytes>, GatewayError> {
        self.meter.read(reader)?;
        let group = self.open(group_id(id)?, reader).await?;
        group.require_member(self, reader, Freshness::Current).await?;
        if self.restrictions.last() == 0 {
            return Ok(Vec::new());
        }
        let members = group.members(self, Freshness::Current).await?;
        Ok(members
            .iter()
            .filter(|member| self.restrictions.is_gone(member.as_bytes()))
            .map(ClientId::to_bytes)
            .collect())
    }
}

//! The person's account: devices, blocks, verified keys, and the changes that wait.

use super::{App, Device, Error, ErrorReason, Group, QueuedChange, client_id, safe};
use crate::{AnyGroupId, text::name};

impl App {
    /// This person's devices.
    pub async fn devices(&self) -> Result<Vec<Device>, Error> {
        let describe = |device: crate::Device| Device {
            id: name(device.id.as_bytes()),
            name: device.id.device().map(Into::into),
            is_this: device.id == *self.client().id(),
            seen_at: safe(device.seen_at.saturating_mul(1000)),
        };
        Ok(self.client().devices().await?.into_iter().map(describe).collect())
    }

    /// Revokes another device of this person for good, and removes it from its groups. `device` is its name or its client id.
    pub async fn revoke_device(&self, device: &str) -> Result<(), Error> {
        let (me, named) = (self.client().id().person(), client_id(device)?);
        if named.device().is_some() {
            return self.revoke_client(device).await;
        }
        let by_name = me.with_device(device).ok().map(|id| name(id.as_bytes()));
        let listed = match self.devices().await {
            Ok(devices) => by_name.filter(|id| devices.iter().any(|device| device.id == *id)),
            // The name cannot be checked now, and the revocation is queued all the same.
            Err(error) if error.is_temporary => by_name.filter(|_| named != me),
            Err(error) => return Err(error),
        };
        let unknown = || {
            Error::new(
                ErrorReason::UnknownDevice,
                format!("there is no device named {device:?}; pass one that `devices` lists"),
            )
        };
        self.revoke_client(&listed.or((named == me).then(|| device.into())).ok_or_else(unknown)?).await
    }

    /// Like [`revoke_device`](App::revoke_device), for a client id only.
    pub async fn revoke_client(&self, id: &str) -> Result<(), Error> {
        Ok(self.client().revoke_device(&client_id(id)?).await?)
    }

    /// Blocks or unblocks a person. A blocked person cannot invite this one, and is not notified. Groups that both are in continue.
    pub async fn set_blocked(&self, person: &str, is_blocked: bool) -> Result<(), Error> {
        let (client, person) = (self.client(), client_id(person)?);
        Ok(if is_blocked { client.block(&person).await } else { client.unblock(&person).await }?)
    }

    /// The people whom this person has blocked, on any device.
    pub async fn blocked(&self) -> Result<Vec<String>, Error> {
        Ok(self.client().blocked().await?.iter().map(|person| name(person.as_bytes())).collect())
    }

    /// The groups whose invitations wait for [`Group::accept`] or [`Group::decline`].
    pub fn invitations(&self) -> Result<Vec<Group>, Error> {
        let ids =
            self.client().invitations()?.into_iter().map(|invitation| AnyGroupId::Logged(invitation.group));
        Ok(ids.filter(|id| !self.is_shadowed(id)).map(|id| self.handle(id)).collect())
    }

    /// Revokes this device and deletes its groups. Stop the app afterwards, and delete its state.
    pub async fn sign_out(&self) -> Result<(), Error> {
        Ok(self.dgroups().sign_out().await?)
    }

    /// Revokes all devices of this person, and deletes their data at the service. Stop the app afterwards, and delete its state.
    pub async fn delete_account(&self) -> Result<(), Error> {
        Ok(self.dgroups().delete_account().await?)
    }

    /// The ids of the groups that removed this person's last device before a new one had joined.
    pub async fn lost_groups(&self) -> Result<Vec<String>, Error> {
        Ok(self.client().lost_groups().await?.iter().map(hex::encode).collect())
    }

    /// Takes a group off that list, for all devices.
    pub async fn dismiss_lost_group(&self, id: &str) -> Result<(), Error> {
        Ok(self.client().dismiss_lost_group(self.group(id)?.logged("is never lost")?).await?)
    }

    /// Marks a member's key as verified in all groups, or removes the mark. A new key under the same client id removes it too.
    pub fn set_verified(&self, member: &str, signature_key: &[u8], is_verified: bool) -> Result<(), Error> {
        Ok(self.client().set_verified(client_id(member)?.as_bytes(), signature_key, is_verified)?)
    }

    /// Gives this device the 32 secret bytes that all of this person's devices have. They then share verified keys, and encrypt their read
    /// positions. The key is not stored: pass it at every start.
    pub fn set_account_key(&self, key: &[u8]) -> Result<(), Error> {
        Ok(self.client().set_account_key(secret("an account key", key)?)?)
    }

    /// The changes that are stored and have not completed, because the gateway was unreachable.
    pub fn waiting_changes(&self) -> Result<Vec<QueuedChange>, Error> {
        Ok(self.client().waiting_changes()?.into_iter().map(Into::into).collect())
    }

    /// Cancels the changes of one call that are still queued. Returns whether there were any.
    pub fn cancel_change(&self, group_id: Option<&str>, id: u64) -> Result<bool, Error> {
        let group = group_id.map(|id| self.group(id)).transpose()?;
        let is_cancelled = self
            .client()
            .cancel_change(group.as_ref().map(|group| group.logged("queues no changes")).transpose()?, id)?;
        group.map(Group::touch);
        Ok(is_cancelled)
    }

    /// Applies the read positions of this person's other devices, and shares those of this one. A running app does this by itself.
    pub async fn exchange_read_positions(&self) -> Result<(), Error> {
        Ok(self.client().account().exchange_read_positions().await.map(drop)?)
    }
}

/// Checks the length of a key.
pub(super) fn secret<'a>(what: &str, key: &'a [u8]) -> Result<&'a [u8; 32], Error> {
    key.try_into().map_err(|_| Error::malformed(format!("{what} is 32 random bytes, not {}", key.len())))
}

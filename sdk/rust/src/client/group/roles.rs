//! A group's roles and name.

use futures::future::BoxFuture;
use group_log::{
    ClientId, GroupId,
    roles::{Rights, Role, Roles},
};
use openmls::prelude::MlsGroup;

use super::GroupDriver;
use crate::{
    client::Client,
    error::Error,
    groups::common::{devices, roles},
    intents::Action,
    model::{MemberId, RoleChange, name},
};

impl Client {
    /// Returns a group's roles and permissions, or `None` if it has no roles. Without roles, every member has
    /// all permissions.
    pub fn roles(&self, group: &GroupId) -> Result<Option<Roles>, Error> {
        self.driver(group).roles()
    }

    /// Sets the permissions of non-admin members: [`Rights::ADMINS_ONLY`], [`Rights::EVERYBODY`] or any other
    /// set. Only a group's first member can enable roles, and becomes the admin by doing so.
    pub async fn set_member_rights(&self, group: &GroupId, rights: Rights) -> Result<(), Error> {
        self.driver(group).change_roles(RoleChange::MemberRights(rights.0)).await
    }

    /// Assigns a role to a person. A ban removes all of their devices in the same commit. If the group has no
    /// roles yet, it gets [`Rights::EVERYBODY`], with this user as admin.
    pub async fn set_role(&self, group: &GroupId, person: &ClientId, role: Role) -> Result<(), Error> {
        self.driver(group).set_role(person, role).await
    }

    /// Returns the group name that all members see, or `None` if this client has not received one.
    pub fn shared_name(&self, group: &GroupId) -> Result<Option<String>, Error> {
        self.driver(group).shared_name()
    }

    /// Sets the group name that all members see. Servers cannot read it. In a group with roles, this requires
    /// [`Right::SetPolicy`](crate::Right::SetPolicy).
    pub async fn rename(&self, group: &GroupId, name: &str) -> Result<(), Error> {
        name::check(name)?;
        self.driver(group).call(Action::Rename(name.into())).await?;
        self.flush(group).await
    }
}

impl GroupDriver<'_> {
    pub(super) fn roles(&self) -> Result<Option<Roles>, Error> {
        self.look(roles::of)
    }

    async fn set_role(&self, person: &ClientId, role: Role) -> Result<(), Error> {
        if role == Role::Banned && person.person() == self.client_id().person() {
            return Err(Error::CannotRemoveSelf);
        }
        self.change_roles(RoleChange::Assign((&person.person()).into(), role as u8)).await
    }

    /// Before the last admin's device signs out of a DeMLS group, it promotes the member who would inherit the role. Otherwise only the commit
    /// that removes its leaf says who that is, and nobody can verify that commit if its gateway is evicted. The promotion is a
    /// [succession](group_log::merge::Act::succession_of).
    ///
    /// The future has a named type, because a call to a group can drive the account's queue, which calls this.
    pub(super) fn hand_over_last_role(&self) -> BoxFuture<'_, Result<(), Error>> {
        let me = self.client_id().as_bytes();
        let find_heir = move |mls: &MlsGroup| {
            let held = roles::of(mls).filter(|held| held.role(me) == Role::Admin)?;
            let others = devices(mls).map(|(_, device)| device.client().to_bytes()).filter(|id| id != me);
            let after = held.among(&Vec::from_iter(others));
            let heir = after.holders(Role::Admin).find(|admin| held.role(admin) != Role::Admin)?;
            ClientId::new(heir.to_vec()).ok()
        };
        Box::pin(async move {
            if self.record()?.may_branch() && self.look(find_heir)?.is_some() {
                // The person may have another device by now.
                self.refresh().await?;
                if let Some(heir) = self.look(find_heir)?
                    && !self.with_branches(|work| work.awaits_other_admin(me))?
                {
                    self.name_heir(Some((&heir).into()))?;
                    self.set_role(&heir, Role::Admin).await?;
                    self.name_heir(None)?;
                }
            }
            Ok(())
        })
    }

    fn name_heir(&self, heir: Option<MemberId>) -> Result<(), Error> {
        self.with_branches(|work| {
            work.fork.heir = heir;
            Ok(())
        })
    }

    pub(super) fn shared_name(&self) -> Result<Option<String>, Error> {
        Ok(self.base()?.shown_name().map(|name| name.text))
    }

    async fn change_roles(&self, change: RoleChange) -> Result<(), Error> {
        self.call(Action::Roles(change)).await.map(drop)
    }
}

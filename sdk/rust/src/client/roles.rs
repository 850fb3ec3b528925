//! Governing a group: its roles and its name.

use group_log::{
    ClientId, GroupId,
    roles::{Rights, Role, Roles},
};

use super::Client;
use crate::{
    error::Error,
    groups::common::roles,
    intents::Action,
    model::{RoleChange, name},
};

impl Client {
    /// Returns a group's roles and permissions, or `None` if it has no roles. Without roles, every member has
    /// all permissions.
    pub fn roles(&self, group: &GroupId) -> Result<Option<Roles>, Error> {
        self.look(group, roles::of)
    }

    /// Sets the permissions of non-admin members: [`Rights::ADMINS_ONLY`], [`Rights::EVERYBODY`] or any other
    /// set. Only a group's first member can enable roles, and becomes the admin by doing so.
    pub async fn set_member_rights(&self, group: &GroupId, rights: Rights) -> Result<(), Error> {
        self.change_roles(group, RoleChange::MemberRights(rights.0)).await
    }

    /// Assigns a role to a person. A ban removes all of their devices in the same commit. If the group has no
    /// roles yet, it gets [`Rights::EVERYBODY`], with this user as admin.
    pub async fn set_role(&self, group: &GroupId, person: &ClientId, role: Role) -> Result<(), Error> {
        if role == Role::Banned && person.person() == self.id().person() {
            return Err(Error::CannotRemoveSelf);
        }
        self.change_roles(group, RoleChange::Assign((&person.person()).into(), role as u8)).await
    }

    /// Returns the group name that all members see, or `None` if this client has not received one.
    pub fn shared_name(&self, group: &GroupId) -> Result<Option<String>, Error> {
        self.with(group, |work| Ok(work.shown_name().map(|name| name.text)))
    }

    /// Sets the group name that all members see. Servers cannot read it. In a group with roles, this requires
    /// [`Right::SetPolicy`](crate::Right::SetPolicy).
    pub async fn rename(&self, group: &GroupId, name: &str) -> Result<(), Error> {
        name::check(name)?;
        self.call(group, Action::Rename(name.into())).await?;
        self.flush(group).await
    }

    async fn change_roles(&self, group: &GroupId, change: RoleChange) -> Result<(), Error> {
        self.call(group, Action::Roles(change)).await.map(drop)
    }
}

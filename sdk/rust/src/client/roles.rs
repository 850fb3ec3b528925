//! Governing a group: its roles and its name.

use group_log::{
    ClientId, GroupId,
    roles::{Rights, Role, Roles},
};

use super::Client;
use crate::{
    error::Error,
    group::{RoleChange, roles},
    intents::Action,
    name,
};

impl Client {
    /// Who may do what in a group. Nothing if it has no roles: then every member may do everything.
    pub fn roles(&self, group: &GroupId) -> Result<Option<Roles>, Error> {
        self.look(group, roles::of)
    }

    /// Says what members who are no admins may do: [`Rights::ADMINS_ONLY`], [`Rights::EVERYBODY`], or any other set. A group gets its first
    /// roles from its first member, who becomes the admin.
    pub async fn set_member_rights(&self, group: &GroupId, rights: Rights) -> Result<(), Error> {
        self.change_roles(group, RoleChange::MemberRights(rights.0)).await
    }

    /// Gives a person a role. Who is banned is removed with all devices, by the same commit. A group without roles gets
    /// [`Rights::EVERYBODY`], with this client's person as its admin.
    pub async fn set_role(&self, group: &GroupId, person: &ClientId, role: Role) -> Result<(), Error> {
        if role == Role::Banned && person.person() == self.id().person() {
            return Err(Error::CannotRemoveSelf);
        }
        self.change_roles(group, RoleChange::Assign((&person.person()).into(), role as u8)).await
    }

    /// What all members call a group, if this client has been told.
    pub fn shared_name(&self, group: &GroupId) -> Result<Option<String>, Error> {
        self.with(group, |work| Ok(work.shown_name().map(|name| name.text)))
    }

    /// Gives a group a name that all members share, and no server reads. Where there are roles this takes [`Right::SetPolicy`](crate::Right::SetPolicy).
    pub async fn rename(&self, group: &GroupId, name: &str) -> Result<(), Error> {
        name::check(name)?;
        self.call(group, Action::Rename(name.into())).await?;
        self.flush(group).await
    }

    async fn change_roles(&self, group: &GroupId, change: RoleChange) -> Result<(), Error> {
        self.call(group, Action::Roles(change)).await.map(drop)
    }
}

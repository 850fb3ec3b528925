//! Governing a group: its roles and its name.

use group_log::{
    ClientId, GroupId,
    roles::{Denied, MAX_ASSIGNED, Right, Rights, Role, Roles, check_state},
};
use openmls::prelude::{LeafNode, MlsGroup};

use super::{Change, Client};
use crate::{
    error::Error,
    group::{self, RoleChange, roles},
    identity::{ROLES, client_id_of},
    name, text,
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
        self.change_roles(group, RoleChange::Assign((&person.person()).into(), role as u8)).await
    }

    /// What all members call a group, if this client has been told.
    pub fn shared_name(&self, group: &GroupId) -> Result<Option<String>, Error> {
        self.with(group, |work| Ok(work.shown_name().map(|name| name.text)))
    }

    /// Gives a group a name that all members share, and no server reads. Where there are roles this takes [`Right::SetPolicy`].
    pub async fn rename(&self, group: &GroupId, name: &str) -> Result<(), Error> {
        name::check(name)?;
        self.sync(group).await?;
        self.with(group, |work| {
            if let Some(roles) = work.look(roles::of)? {
                roles.check(self.id().as_bytes(), Right::SetPolicy).map_err(roles::refusal)?;
            }
            work.rename(name, self.now_ms())
        })?;
        self.flush(group).await
    }

    async fn change_roles(&self, group: &GroupId, change: RoleChange) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.catch_up_or_resync_locked(group).await?;
        self.pursue_pending(group).await?;
        let (me, update, changes) = (self.id().as_bytes(), Change::new().update().0, [change]);
        let is_done = |mls: &MlsGroup| {
            roles::of(mls).is_some_and(|held| roles::changed(Some(held.clone()), &changes, me) == held)
        };
        self.look(group, |mls| check(mls, &changes, me))??;
        if self.look(group, is_done)? {
            return Ok(());
        }
        if self.look(group, |mls| mls.own_leaf_node().is_some_and(is_old))? {
            self.commit_locked(group, update.clone(), true).await?;
        }
        self.with_record(group, |record| record.role_changes.extend_from_slice(&changes))?;
        let committed = self.commit_locked(group, update, true).await;
        if committed.as_ref().is_err_and(|error| !error.is_temporary()) {
            self.with_record(group, |record| record.role_changes.clear())?;
        }
        committed?;
        // A commit that was first may have taken the right away.
        self.look(group, |mls| {
            if is_done(mls) { Ok(()) } else { Err(roles::refusal(Denied::Lacks(Right::GiveRoles))) }
        })?
    }
}

/// Whether a leaf was made by a client that knows no roles.
fn is_old(leaf: &LeafNode) -> bool {
    !leaf.capabilities().extensions().contains(&ROLES)
}

/// Refuses changes that `me` cannot make in this state.
fn check(mls: &MlsGroup, changes: &[RoleChange], me: &[u8]) -> Result<(), Error> {
    roles::may_give(mls, me).map_err(roles::refusal)?;
    if mls.configuration().wire_format_policy() != group::wire_format(false) {
        return Err(roles::refusal(Denied::Unverifiable));
    }
    let own = mls.own_leaf_index();
    if let Some((_, leaf)) = mls.treesync().full_leaves().find(|(index, leaf)| *index != own && is_old(leaf))
    {
        return Err(Error::Invalid(format!(
            "{} does not know roles: it has to upgrade its client and renew its keys, or be removed",
            text::name(client_id_of(leaf.credential()))
        )));
    }
    let next = roles::changed(roles::of(mls), changes, me);
    if next.role(me) == Role::Banned {
        return Err(Error::CannotRemoveSelf);
    }
    if next.holders(Role::Banned).chain(next.holders(Role::Admin)).count() > MAX_ASSIGNED {
        return Err(Error::Invalid(format!(
            "a group has {MAX_ASSIGNED} admins and banned people at most: lift a ban"
        )));
    }
    let members = group::members(mls).into_iter().filter(|(_, id)| next.role(id) != Role::Banned);
    check_state(&next, &members.map(|(_, id)| id.into()).collect::<Vec<_>>()).map_err(roles::refusal)
}

//! Creating a group.

use concordat_proto::gateway::v1::DeleteGroupRequest;
use group_log::{ClientId, GroupId, GroupKind, Policy, roles::Rights};

use super::{GroupDriver, commits::Change, drive::Flow};
use crate::{
    client::{Client, Update},
    error::Error,
    groups::common::work::Work,
    intents::{Action, Origin},
    limits::MAX_DEFERRED_INVITATIONS,
    model::{LeftReason, RoleChange, name, timeline::direct},
    store::{Status, groups},
};

/// Parameters of a new group. The default is an MLS group with a random id and the default policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewGroup {
    /// The group id, or `None` for a random one. A group with an id of your own is stored in the gateway's
    /// region, and cannot be created while that region is cut off.
    pub id: Option<GroupId>,
    /// The kind of group. It cannot be changed later.
    pub kind: GroupKind,
    /// The initial policy.
    pub policy: Policy,
}

impl Default for NewGroup {
    fn default() -> Self {
        NewGroup { id: None, kind: GroupKind::Mls, policy: Policy::default() }
    }
}

/// The region and the initial name, roles and members of a new group.
///
/// ```
/// # use mls_client::{ClientId, GroupSetup, Rights};
/// let setup = GroupSetup::new().name("Harbour").member_rights(Rights::ADMINS_ONLY).invite([ClientId::new("bob").unwrap()]);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupSetup {
    name: Option<String>,
    rights: Option<Rights>,
    members: Vec<ClientId>,
    region: Option<String>,
}

impl GroupSetup {
    /// Creates a setup with no name, no roles and no other members.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the group name that all members see.
    #[must_use]
    pub fn name(self, name: impl Into<String>) -> Self {
        GroupSetup { name: Some(name.into()), ..self }
    }

    /// Enables roles, with the creator as admin and these permissions for all other members.
    #[must_use]
    pub fn member_rights(self, rights: Rights) -> Self {
        GroupSetup { rights: Some(rights), ..self }
    }

    /// Adds people or devices to invite.
    #[must_use]
    pub fn invite(mut self, members: impl IntoIterator<Item = ClientId>) -> Self {
        self.members.extend(members);
        self
    }

    /// Stores the group in this region, and not in the gateway's. It cannot be changed later, or combined
    /// with [`NewGroup::id`]. If the gateway is unreachable or does not know the region, the creation fails
    /// and does not stay pending.
    #[must_use]
    pub fn region(self, region: impl Into<String>) -> Self {
        GroupSetup { region: Some(region.into()), ..self }
    }

    /// The roles come first, so that no member can act without them.
    fn actions(self) -> Result<Vec<Action>, Error> {
        self.name.as_deref().map(name::check).transpose()?;
        if self.members.len() > MAX_DEFERRED_INVITATIONS {
            return Err(Error::IntentTooLarge { limit: MAX_DEFERRED_INVITATIONS, got: self.members.len() });
        }
        let mut actions = vec![Action::Create];
        actions.extend(self.rights.map(|rights| Action::Roles(RoleChange::MemberRights(rights.0))));
        actions.extend(self.name.map(Action::Rename));
        if !self.members.is_empty() {
            actions.extend(self.members.into_iter().fold(Change::new(), Change::invite).actions());
        }
        Ok(actions)
    }
}

impl Client {
    /// Creates a group with this client as its only member.
    ///
    /// If the gateway is unavailable, the creation stays pending, and [`Client::resume`] or a running client
    /// retries it.
    pub async fn create_group(&self, new: NewGroup) -> Result<GroupId, Error> {
        self.create_group_with(new, GroupSetup::new()).await
    }

    /// Creates a group with its name, roles and members, all or nothing. If any part fails permanently, the
    /// group is deleted locally and from the service.
    ///
    /// If the gateway is unavailable, the whole request stays stored, and [`Client::resume`] or a running
    /// client retries it.
    pub async fn create_group_with(&self, new: NewGroup, mut setup: GroupSetup) -> Result<GroupId, Error> {
        let region = setup.region.take();
        let actions = setup.actions()?;
        if new.kind == GroupKind::Dimls {
            return Err(Error::Invalid("this call can only create `mls` and `demls` groups".into()));
        }
        let id = match (&new.id, region) {
            (Some(_), Some(_)) => {
                return Err(Error::Invalid(
                    "the id of a group determines its region; pass only one of them".into(),
                ));
            }
            (Some(id), None) => id.clone(),
            (None, region) => self.new_group_id(region.as_deref()).await?,
        };
        let driver = self.driver(&id);
        let clear = |db: &rusqlite::Connection| {
            let known = groups::read_record(db, &id)?;
            if known.is_some_and(|record| record.status != Status::Left(LeftReason::NeverJoined)) {
                return Err(Error::GroupExists);
            }
            Ok(groups::delete(db, &id)?)
        };
        // An archive may have brought messages under this id. They are erased in steps.
        driver.transaction(|db| clear(db))?;
        let call = driver
            .begin(|db, crypto| {
                clear(db)?;
                // Only a group with verified handshakes can be a direct conversation.
                let private =
                    driver.options().private_handshakes && direct::random_part(id.as_bytes()).is_none();
                let (_, mut work) =
                    Work::create(db, crypto, driver.me(), id.clone(), new.kind, new.policy, private)?;
                let call = work.push_intents(Origin::Create, true, actions);
                driver.invite_own_devices(&mut work, call);
                Ok((driver.attend(Some(&id), call), work))
            })
            .await?;
        call.finish().await?;
        driver.send_name().await;
        Ok(id)
    }
}

impl GroupDriver<'_> {
    /// The step that deletes a group whose creation has failed or was cancelled.
    pub(super) async fn discard(&self) -> Result<Flow, Error> {
        // Otherwise the service never accepted the group, and the id may belong to somebody else's.
        if self.record()?.status == Status::Active {
            match self.transport().delete_group(DeleteGroupRequest { group_id: self.group.to_bytes() }).await
            {
                Err(error) if error.is_temporary() => return Err(error.into()),
                Err(error) => tracing::warn!(%error, "a group that could not be set up stays at the service"),
                Ok(_) => {}
            }
        }
        self.transaction(|db| Ok(groups::delete(db, self.group)?))?;
        self.publish(Update { group: Some(self.group.into()), has_new_state: true, ..Update::failures() });
        Ok(Flow::Done)
    }
}

//! Devices, consent and roles, as a program has them.

use mls_client::{
    ClientId, GroupId, Right, Rights, Role, WaitingChange, WaitingMessage, WaitingState, text::name,
};

use crate::{
    failure::Failure,
    protocol::{Change, Device, Roles, Waiting},
    requests::{Id, Open, malformed},
};

impl Open {
    pub(crate) async fn devices(&self) -> Result<Vec<Device>, Failure> {
        let describe = |device: mls_client::Device| Device {
            id: name(device.id.as_bytes()),
            name: device.id.device().map(Into::into),
            is_this: device.id == *self.client.id(),
            seen_at: device.seen_at as f64 * 1e3,
        };
        Ok(self.client.devices().await?.into_iter().map(describe).collect())
    }

    /// Whether a client is a device of this person.
    pub(crate) fn is_own(&self, client: &[u8]) -> bool {
        ClientId::new(client.to_vec()).is_ok_and(|client| client.person() == self.client.id().person())
    }

    /// The program is told nothing of what happens in such a group.
    pub(crate) fn is_unaccepted(&self, group: &GroupId) -> bool {
        self.asks && self.client.is_confirmed(group).is_ok_and(|is_confirmed| !is_confirmed)
    }

    pub(crate) fn is_invitation(&self, group: &GroupId) -> Result<bool, Failure> {
        Ok(self.is_unaccepted(group)
            && self.client.invitations()?.iter().any(|invitation| invitation.group == *group))
    }

    /// Changes nothing unless the group is an invitation that waits.
    pub(crate) fn accept(&self, group: &GroupId) -> Result<(), Failure> {
        if self.is_invitation(group)? {
            self.client.confirm_group(group)?;
            self.touch(Id::Ordered(group.clone()));
        }
        Ok(())
    }
}

pub(crate) fn roles(roles: mls_client::Roles) -> Roles {
    Roles {
        admins: roles.holders(Role::Admin).map(name).collect(),
        banned: roles.holders(Role::Banned).map(name).collect(),
        member_rights: roles.member_rights.iter().map(Right::name).collect(),
    }
}

pub(crate) fn parse_rights(names: &[String]) -> Result<Rights, Failure> {
    let parse = |name: &String| {
        Right::ALL.into_iter().find(|right| right.name() == name).ok_or_else(|| {
            malformed(format!(
                "there is no right {name:?}: choose among {}",
                Right::ALL.map(Right::name).join(", ")
            ))
        })
    };
    names.iter().map(parse).collect()
}

pub(crate) fn parse_role(name: &str) -> Result<Role, Failure> {
    match name {
        "admin" => Ok(Role::Admin),
        "member" => Ok(Role::Member),
        "banned" => Ok(Role::Banned),
        _ => Err(malformed(format!("there is no role {name:?}: choose admin, member or banned"))),
    }
}

fn state(state: WaitingState) -> &'static str {
    if state == WaitingState::Queued { "queued" } else { "submitted" }
}

pub(crate) fn waiting(message: WaitingMessage) -> Waiting {
    Waiting { id: message.id as f64, data: message.body.into(), state: state(message.state) }
}

pub(crate) fn change(of: WaitingChange) -> Change {
    let group_id = of.group.map(|group| hex::encode(group.as_bytes()));
    Change { group_id, id: of.id as f64, kind: of.kind.as_str(), subject: of.subject, state: state(of.state) }
}

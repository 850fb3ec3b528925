//! What the timeline has to know of a group's state: its admins, and whether it is a direct conversation.

use group_log::roles::Role;
use openmls::prelude::MlsGroup;
use rusqlite::Connection;

use super::{members, roles, work::Work};
use crate::{
    error::Error,
    intents::Action,
    model::{AnyGroupId, timeline::direct},
    store::{GroupRecord, Status, conversations, timeline},
};

/// A removed device of an admin is not among them.
fn admin_devices(mls: &MlsGroup) -> Vec<Vec<u8>> {
    let Some(roles) = roles::of(mls) else { return Vec::new() };
    members(mls).into_iter().map(|(_, id)| id).filter(|id| roles.role(id) == Role::Admin).collect()
}

impl Work<'_> {
    /// Notes the admins at the head of the log, if this client holds that state.
    pub(crate) fn note_admins(&mut self) -> Result<(), Error> {
        let head = self.record.state_id();
        let devices = match &*self {
            _ if !matches!(self.record.status, Status::Active | Status::Waiting) => None,
            Work::Single(work) => work.mls.as_ref().map(admin_devices),
            Work::Branching(work) => match work.admins_of_roster() {
                None => work.look_if_held(&head, admin_devices)?,
                admins => admins,
            },
        };
        if let Some(devices) = devices {
            let seq = self.record.seq;
            self.record.has_admin_history = true;
            self.admins.push((seq, devices));
        }
        Ok(())
    }

    /// Keeps the peer of a direct conversation where the list of conversations finds it without loading the group.
    pub(crate) fn remember_peer(&self, db: &Connection) -> Result<(), Error> {
        if direct::random_part(self.group.as_bytes()).is_none() {
            return Ok(());
        }
        let invited = self.intents.open().filter_map(|intent| match &intent.action {
            Action::Invite(invite) => Some(invite.target.id().0.clone()),
            _ => None,
        });
        let (group, me) = (AnyGroupId::from(&self.group), timeline::own_id(db)?);
        let known = conversations::read(db, &group)?.peer;
        let known = known.as_ref().map(|(peer, pair)| (&peer[..], *pair));
        // A client that is between two states does not know the members.
        let members = match self.look(members) {
            Ok(members) => members,
            Err(_) if known.is_none() || matches!(self.record.status, Status::Left(_) | Status::Closed) => {
                Vec::new()
            }
            Err(_) => return Ok(()),
        };
        let present: Vec<_> = members.into_iter().map(|(_, id)| id).chain(invited).collect();
        let GroupRecord { inviter, provenance, .. } = &self.record;
        let creator = provenance.as_ref().map(|provenance| &provenance.creator);
        let authors: Vec<_> = creator.into_iter().chain(inviter).map(|author| &author.0[..]).collect();
        // A conversation that an older version has stored stays one until the gateway reports the group's provenance.
        let is_trusted = provenance.as_ref().map_or(known.is_some(), |of| of.has_verified_leaves);
        let found = direct::peer(self.group.as_bytes(), &me, &present, &authors, known.map(|(peer, _)| peer))
            .filter(|_| is_trusted);
        let found =
            found.map(|(peer, pair)| (peer, if self.is_leaving() { direct::Pair::Incomplete } else { pair }));
        if found != known {
            conversations::set_peer(db, &group, found)?;
        }
        Ok(())
    }
}

//! Keeps a group's [`Outline`] in step with its MLS state.

use openmls::{prelude::MlsGroup, treesync::LeafNodeSource};
use rusqlite::Connection;

use super::{
    identity::CLOCK_MARGIN,
    members, roles,
    work::{Work, authenticator},
};
use crate::{
    error::Error,
    store::outlines::{self, Outline},
};

pub(crate) fn of(mls: &MlsGroup) -> Outline {
    let leaf_made_ms = match mls.own_leaf_node().map(|leaf| leaf.leaf_node_source()) {
        Some(LeafNodeSource::KeyPackage(lifetime)) => {
            Some(lifetime.not_before().saturating_add(CLOCK_MARGIN.as_secs()).saturating_mul(1000))
        }
        _ => None,
    };
    Outline {
        epoch: mls.epoch().as_u64(),
        authenticator: authenticator(mls),
        leaf_key: mls.member_at(mls.own_leaf_index()).map(|own| own.encryption_key).unwrap_or_default(),
        leaf_made_ms,
        roles: roles::of(mls).map(|roles| roles.encode()),
        members: members(mls).into_iter().map(|(_, id)| id).collect(),
    }
}

impl Work<'_> {
    pub(crate) fn store_outline(&self, db: &Connection) -> Result<(), Error> {
        match self.record.active_state() {
            state if state == outlines::state_of(db, &self.group)? => {}
            Some(state) => outlines::write(db, &self.group, &state, &self.look(of)?)?,
            None => outlines::delete(db, &self.group)?,
        }
        Ok(())
    }
}

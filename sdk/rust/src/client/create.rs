//! Starting a group.

use group_log::{GroupId, GroupKind, Policy};

use super::Client;
use crate::{
    error::Error,
    store::{LeftReason, Resolution, Status, groups},
    work::Work,
};

/// A group to be created. The default is an MLS group with a random id and the default policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewGroup {
    /// Its id; a random one if absent.
    pub id: Option<GroupId>,
    /// What it is, for good.
    pub kind: GroupKind,
    /// Its first policy.
    pub policy: Policy,
}

impl Default for NewGroup {
    fn default() -> Self {
        NewGroup { id: None, kind: GroupKind::Mls, policy: Policy::default() }
    }
}

impl Client {
    /// Creates a group with this client as its only member.
    ///
    /// If the gateway cannot answer, the create stays pending, and [`Client::resume`] or a running client goes on with it.
    pub async fn create_group(&self, new: NewGroup) -> Result<GroupId, Error> {
        if new.kind == GroupKind::Dimls {
            return Err(Error::Invalid(
                "this client makes groups of the kinds `mls` and `demls` only".into(),
            ));
        }
        let id = match &new.id {
            Some(id) => id.clone(),
            None => {
                GroupId::new(self.rng().bytes::<16>().to_vec()).map_err(|e| Error::Invalid(e.to_string()))?
            }
        };
        let locks = self.locks(&id);
        let _guard = locks.commit.lock().await;
        let (state, saved) = self.transaction(|db| {
            let known = groups::read_record(db, &id)?;
            if known.is_some_and(|record| record.status != Status::Left(LeftReason::NeverJoined)) {
                return Err(Error::GroupExists);
            }
            groups::delete(db, &id)?;
            let private = self.options().private_handshakes;
            let (state, work) =
                Work::create(db, &self.inner.crypto, self.me(), id.clone(), new.kind, new.policy, private)?;
            Ok((state, work.save(db)?))
        })?;
        self.publish_saved(&id, saved);
        match self.settle(&id, state).await? {
            Resolution::Merged { .. } => Ok(id),
            _ => Err(Error::Protocol("the create was answered with another commit".into())),
        }
    }
}

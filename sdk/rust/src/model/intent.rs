//! What a commit is meant to do, so that it can be built again in another epoch.

use std::collections::BTreeSet;

use group_log::{
    ClientId,
    person::{DEVICE_MARK, person_of},
};
use serde::{Deserialize, Serialize};

use super::hexed;
use crate::{error::Error, limits::MAX_INTENT_MEMBERS};

/// The intended effect of a commit. Members are identified by client id rather than by leaf, so the intent
/// still applies to a member who has rejoined with another leaf.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// Clients to add, with the KeyPackages that were claimed for them.
    pub add: Vec<Invitee>,
    /// Members to remove.
    pub remove: Vec<MemberId>,
    /// Whether to rotate this client's keys even if there is nothing else to commit.
    pub update: bool,
    /// Whether to commit other members' pending proposals.
    pub proposals: bool,
}

/// A client to add.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitee {
    /// The client.
    pub client_id: MemberId,
    /// An MLSMessage with one of the client's KeyPackages. Empty until one is claimed.
    #[serde(with = "hexed")]
    pub key_package: Vec<u8>,
}

/// A change of the roles that can be made again in another state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RoleChange {
    /// The bits of [`Rights`](group_log::roles::Rights).
    MemberRights(u8),
    /// A person, and the number of a [`Role`](group_log::roles::Role).
    Assign(MemberId, u8),
}

/// A client id as it is stored in a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberId(#[serde(with = "hexed")] pub Vec<u8>);

impl MemberId {
    /// Stands for every device of a person among those to be removed, also for one that comes in while the commit is built again.
    pub(crate) fn all_devices(person: &[u8]) -> Self {
        MemberId([person, DEVICE_MARK.as_bytes(), b"*"].concat())
    }

    /// The person, if this stands for all its devices.
    pub(crate) fn person(&self) -> Option<&[u8]> {
        self.0.strip_suffix(b"*")?.strip_suffix(DEVICE_MARK.as_bytes())
    }
}

impl From<&ClientId> for MemberId {
    fn from(client: &ClientId) -> Self {
        MemberId(client.as_bytes().to_vec())
    }
}

impl TryFrom<&MemberId> for ClientId {
    type Error = Error;

    fn try_from(member: &MemberId) -> Result<Self, Error> {
        ClientId::new(member.0.clone()).map_err(|e| Error::Invalid(e.to_string()))
    }
}

impl Intent {
    /// Refuses what no commit of `me` can do.
    pub(crate) fn check(&self, is_leaving: bool, me: &ClientId) -> Result<(), Error> {
        if is_leaving {
            return Err(Error::Leaving);
        }
        if self.removes()(me.as_bytes()) {
            return Err(Error::CannotRemoveSelf);
        }
        if self.len() > MAX_INTENT_MEMBERS {
            return Err(Error::IntentTooLarge { limit: MAX_INTENT_MEMBERS, got: self.len() });
        }
        Ok(())
    }

    /// What is left to do in a group with these members: an Add of somebody who is there, or a Remove of somebody who is not, has
    /// been done by somebody else. Whoever is named by both comes back under a new leaf.
    pub(crate) fn rest(&self, members: &BTreeSet<Vec<u8>>) -> Intent {
        let (mut seen, is_removed) = (BTreeSet::new(), self.removes());
        let people: BTreeSet<_> =
            members.iter().filter(|id| is_removed(id)).map(|id| person_of(id)).collect();
        let is_there =
            |id: &&MemberId| members.contains(&id.0) || id.person().is_some_and(|of| people.contains(of));
        Intent {
            add: self
                .add
                .iter()
                .filter(|i| !members.contains(&i.client_id.0) || is_removed(&i.client_id.0))
                .filter(|i| seen.insert(i.client_id.clone()))
                .cloned()
                .collect(),
            remove: self.remove.iter().filter(is_there).cloned().collect(),
            update: self.update,
            proposals: self.proposals,
        }
    }

    pub(crate) fn adds(&self, member: &MemberId) -> bool {
        self.add.iter().any(|add| add.client_id == *member)
    }

    /// Tells whether it removes a client.
    pub(crate) fn removes(&self) -> impl Fn(&[u8]) -> bool + use<'_> {
        let clients: BTreeSet<_> = self.remove.iter().map(|id| id.0.as_slice()).collect();
        let people: BTreeSet<_> = self.remove.iter().filter_map(MemberId::person).collect();
        move |client| clients.contains(client) || people.contains(person_of(client))
    }

    /// Members that it names.
    pub(crate) fn len(&self) -> usize {
        self.add.len() + self.remove.iter().filter(|id| id.person().is_none()).count()
    }

    /// Whether it names nobody and demands no update.
    pub(crate) fn is_done(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty() && !self.update
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> MemberId {
        MemberId(name.as_bytes().to_vec())
    }

    #[test]
    fn what_somebody_else_has_done_is_dropped() {
        let invitee = |name| Invitee { client_id: id(name), key_package: Vec::new() };
        let intent = Intent {
            add: vec![invitee("ann"), invitee("bob"), invitee("bob")],
            remove: vec![id("cy"), id("dan")],
            update: false,
            proposals: true,
        };
        let members: BTreeSet<_> = [b"ann".to_vec(), b"cy".to_vec()].into();
        let rest = intent.rest(&members);
        assert_eq!(rest.add, [invitee("bob")]);
        assert_eq!(rest.remove, [id("cy")]);
        assert!(!rest.is_done() && rest.proposals);
        let all: BTreeSet<_> = [b"ann".to_vec(), b"bob".to_vec()].into();
        assert!(intent.rest(&all).is_done());
        let again = Intent { add: vec![invitee("ann")], remove: vec![id("ann")], ..Intent::default() };
        assert_eq!(again.rest(&members), again, "whoever has a new phone changes places with itself");
    }
}

//! Combines a group state with account data to determine which leaves are due and who is a participant.

use std::{
    borrow::Cow,
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;

use super::{
    Accounts, Denial, Due, KeyCheck, KeyQuery, Leaf, Life, Mark, Missing, Proof, Stamp, Stamped, Standing,
    State, Stay, Tree,
};
use crate::{ids::ClientId, roles::Roles, roster::Sender};

pub(super) struct Judge<'a> {
    pub state: &'a State,
    pub accounts: &'a dyn Accounts,
    leaves: Cow<'a, BTreeMap<u32, Leaf>>,
    by_person: BTreeMap<ClientId, Vec<u32>>,
    /// Collected while the rules run, so that one round trip answers all of them.
    unasked: RefCell<BTreeSet<KeyQuery>>,
    merged_roles: OnceCell<Option<Roles>>,
}

impl<'a> Judge<'a> {
    /// Runs `rules`. Their result does not count if they needed an answer of the directory that is not there yet.
    pub(super) fn with<T>(
        state: &'a State,
        accounts: &'a dyn Accounts,
        rules: impl FnOnce(&Judge<'a>) -> T,
    ) -> Result<T, Missing> {
        let by_name = |client: &ClientId| Leaf::new(Some(client.clone()), Bytes::new());
        let leaves = match &state.tree {
            Tree::Known(leaves) => Cow::Borrowed(leaves),
            Tree::Hidden | Tree::Lost => Cow::Owned((0..).zip(state.members.iter().map(by_name)).collect()),
        };
        let mut by_person: BTreeMap<ClientId, Vec<u32>> = BTreeMap::new();
        for (index, client) in leaves.iter().filter_map(|(index, leaf)| Some((index, leaf.client.as_ref()?)))
        {
            by_person.entry(client.person()).or_default().push(*index);
        }
        let (unasked, merged_roles) = Default::default();
        let judge = Judge { state, accounts, leaves, by_person, unasked, merged_roles };
        let result = rules(&judge);
        let unasked = judge.unasked.into_inner();
        if unasked.is_empty() { Ok(result) } else { Err(Missing::Keys(unasked)) }
    }

    pub(super) fn leaves(&self) -> &BTreeMap<u32, Leaf> {
        &self.leaves
    }

    /// The roles that the roster of a DeMLS group gives the leaves that it has not removed. Nobody stands in for an admin who can still be
    /// added.
    pub(super) fn merged_roles(&self) -> Option<&Roles> {
        let find = || {
            let merged = self.state.merged.as_ref()?;
            let exists = |client| {
                self.accounts.generation(client).is_some() && self.accounts.life(client, 0) != Life::Erased
            };
            if merged.awaited_admins().any(|device| exists(device.client())) {
                return merged.roster().roles().cloned();
            }
            let staying =
                self.leaves.iter().filter(|(index, _)| self.stamp(**index).mark != Some(Mark::Removed));
            let members: Vec<_> =
                staying.filter_map(|(_, leaf)| Some(leaf.client.as_ref()?.to_bytes())).collect();
            merged.roles_for(self.state.roles.as_ref(), &members)
        };
        self.merged_roles.get_or_init(find).as_ref()
    }

    pub(super) fn client(&self, index: u32) -> Option<&ClientId> {
        self.leaves.get(&index)?.client.as_ref()
    }

    pub(super) fn people(&self) -> impl Iterator<Item = &ClientId> {
        self.by_person.keys()
    }

    pub(super) fn leaves_of(&self, person: &ClientId) -> impl Iterator<Item = u32> + use<'_> {
        self.by_person.get(person).into_iter().flatten().copied()
    }

    pub(super) fn leaves_of_client<'c>(&'c self, client: &'c ClientId) -> impl Iterator<Item = u32> + 'c {
        self.leaves_of(&client.person()).filter(move |index| self.client(*index) == Some(client))
    }

    /// Asks the directory. An answer that is still missing counts as `Unreachable` in a result that is thrown away.
    pub(super) fn ask(&self, client: &ClientId, key: &Bytes, adder: &ClientId) -> KeyCheck {
        let query = KeyQuery { client: client.clone(), key: key.clone(), adder: adder.clone() };
        match self.accounts.check(&query) {
            KeyCheck::NotAsked => {
                self.unasked.borrow_mut().insert(query);
                KeyCheck::Unreachable
            }
            answer => answer,
        }
    }

    /// The stamp of a leaf. Leaves without one are older than those with one, and rank by position.
    pub(super) fn stamp(&self, index: u32) -> Stamp {
        let unstamped = Stamp { generation: None, stay: Stay { epoch: 0, order: index }, mark: None };
        self.leaves.get(&index).and_then(|leaf| leaf.stamp).unwrap_or(unstamped)
    }

    /// The stamp of a leaf with a mark added.
    pub(super) fn marked(&self, index: u32, mark: Option<Mark>) -> Option<Stamped> {
        let mut stamp = self.stamp(index);
        stamp.mark_as(mark);
        Some(Stamped { client: self.client(index)?.clone(), stamp })
    }

    /// The generation of a leaf's device. `None` if that takes the directory, which is not reached.
    pub(super) fn generation(&self, index: u32) -> Option<u64> {
        let Some(Leaf { client: Some(client), key, .. }) = self.leaves.get(&index) else { return Some(0) };
        match (self.stamp(index).generation, self.accounts.generation(client)) {
            (Some(stamped), _) => Some(stamped),
            (None, None | Some(0)) => Some(0),
            (None, Some(current)) if !matches!(self.state.tree, Tree::Known(_)) => Some(current),
            // The name was used again, and only the key tells whose leaf this is.
            (None, Some(_)) => match self.ask(client, key, client) {
                KeyCheck::Answered { proof: Proof::Uploaded, generation } => Some(generation),
                KeyCheck::Answered { .. } => Some(0),
                _ => None,
            },
        }
    }

    /// What has become of a leaf's device, if its generation is known.
    fn life(&self, index: u32) -> Option<Life> {
        let Some(client) = self.client(index) else { return Some(Life::Current) };
        Some(self.accounts.life(client, self.generation(index)?))
    }

    /// Why a leaf is due; `None` if it is live.
    pub(super) fn due(&self, index: u32) -> Option<Due> {
        let (leaf, life) = (self.leaves.get(&index)?, self.life(index));
        match self.stamp(index).mark {
            _ if life == Some(Life::Erased) => Some(Due::Erased),
            _ if leaf.is_owed => Some(Due::Owed),
            Some(Mark::Left) => Some(Due::Left),
            Some(Mark::Removed) => Some(Due::Removed),
            Some(Mark::Unproven) => Some(Due::Unproven),
            _ if life == Some(Life::Retired) || leaf.is_listed_as_due => Some(Due::Retired),
            Some(Mark::Superseded) => Some(Due::Superseded),
            None => None,
        }
    }

    pub(super) fn is_live(&self, index: u32) -> bool {
        self.due(index).is_none()
    }

    /// Whether a leaf makes its person a participant. A retired one does, so that a new device can take its place.
    pub(super) fn holds_place(&self, index: u32) -> bool {
        let may_be_erased = |client| self.accounts.life(client, 0) == Life::Erased;
        let is_kept = match self.due(index) {
            // See `Stamps::keep_places`.
            Some(Due::Owed) => self.stamp(index).mark == Some(Mark::Superseded),
            due => matches!(due, None | Some(Due::Retired | Due::Superseded)),
        };
        is_kept && (self.life(index).is_some() || !self.client(index).is_some_and(may_be_erased))
    }

    pub(super) fn is_participant(&self, person: &ClientId) -> bool {
        self.stay(person).is_some()
    }

    /// When a participant came in.
    pub(super) fn stay(&self, person: &ClientId) -> Option<Stay> {
        self.leaves_of(person)
            .filter(|index| self.holds_place(*index))
            .map(|index| self.stamp(index).stay)
            .min()
    }

    pub(super) fn standing(&self, client: &ClientId) -> Standing {
        let own: Vec<Option<Due>> = self.leaves_of_client(client).map(|index| self.due(index)).collect();
        Standing {
            may_join: self.is_participant(&client.person()),
            may_read: own.iter().any(|due| *due != Some(Due::Erased)),
            // The fork rules answer a member whose removal is owed, and messages may have been queued before a leave.
            may_send: own.iter().any(|due| matches!(due, None | Some(Due::Owed | Due::Left))),
            may_vote: own.contains(&None),
        }
    }

    /// Whether a person who is no participant may come in by an external commit, or ask to be added.
    pub(super) fn admit_stranger(&self, author: &ClientId, sender: Sender) -> Result<(), Denial> {
        let (person, doors) = (author.person(), self.state.doors);
        let is_participant = self.is_participant(&person);
        if self.leaves_of(&person).any(|index| self.due(index) == Some(Due::Erased)) {
            return Err(Denial::FormerAccount);
        }
        if !is_participant && (doors.was_member || self.leaves_of(&person).next().is_some()) {
            return Err(Denial::Stranger);
        }
        match sender {
            Sender::NewMemberProposal if !doors.takes_join_requests => Err(Denial::NoJoinRequests),
            // A GroupInfo that only members were shown was handed over by one of them (RFC 9420 section 12.4.3.2).
            Sender::NewMemberCommit if !doors.group_info_is_secret => Err(Denial::GroupInfoWasSeen),
            _ => Ok(()),
        }
    }
}

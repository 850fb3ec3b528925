//! The leaves of a group that are due, for both kinds of groups. A sender is refused while there is one, so safety needs no signal.
//!
//! Nearly always there is none, which the stamps show without the ratchet tree. The result is cached until the members or an account change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::gateway::v1::{DueLeaf, ListGoneMembersResponse};
use group_log::{
    ClientId, GroupId, StateId,
    membership::{
        Accounts, Due as Reason, Leaf, Missing, Stamps, Standing, State, Tree, due_leaves, standing,
    },
    person::devices_in,
    roster::Handshakes,
};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Delivery, Group};
use crate::{
    access::{Freshness, Roster},
    demls::HandshakeVersion,
    directory::Reach,
    error::GatewayError,
    limits::{DUE_BYTES_MAX, DUE_LIFETIME},
};

/// What is due in one state.
#[derive(Debug, Default)]
pub(crate) struct Due {
    epoch: u64,
    /// Empty if the tree is not seen.
    leaves: Vec<DueLeaf>,
    /// Of each client that has a due leaf. All other members are in good standing.
    standings: BTreeMap<ClientId, Standing>,
    /// Every removal is seen, so refusing messages until then cannot last for ever.
    is_verified: bool,
}

impl Due {
    fn find(state: &State, accounts: &dyn Accounts) -> Result<Self, Missing> {
        let mut due = Due { epoch: state.epoch, ..Due::default() };
        let (by_name, mut people): (Vec<_>, BTreeMap<ClientId, BTreeMap<u32, Leaf>>) =
            (state.members.iter().collect(), BTreeMap::new());
        let leaves = if let Tree::Known(leaves) = &state.tree { Some(leaves) } else { None };
        for (index, reason) in due_leaves(state, accounts)? {
            let leaf = leaves.and_then(|leaves| leaves.get(&index));
            let client = leaf.map_or(by_name.get(index as usize).copied(), |leaf| leaf.client.as_ref());
            let Some(client) = client else { continue };
            let signature_key = leaf.map(|leaf| leaf.key.clone()).filter(|key| !key.is_empty());
            let client_id = client.to_bytes();
            due.leaves.extend(signature_key.map(|signature_key| DueLeaf {
                leaf_index: index,
                client_id,
                signature_key,
                was_removed: matches!(reason, Reason::Owed | Reason::Removed),
            }));
            due.standings.insert(client.clone(), Standing::default());
            people.entry(client.person()).or_default();
        }
        // Each standing is judged from the leaves of one person, so that the work stays linear.
        for (index, leaf) in leaves.into_iter().flatten() {
            if let Some(own) = leaf.client.as_ref().and_then(|client| people.get_mut(&client.person())) {
                own.insert(*index, leaf.clone());
            }
        }
        for (client, found) in &mut due.standings {
            let person = client.person();
            let own = match leaves {
                Some(_) => {
                    State::with_leaves(state.epoch, people.get(&person).cloned().unwrap_or_default(), None)
                }
                None => State::with_members(
                    state.epoch,
                    Arc::new(devices_in(&state.members, &person).cloned().collect()),
                ),
            };
            *found = standing(&own, accounts, client)?;
        }
        due.is_verified = state.handshakes != Handshakes::Opaque && !due.leaves.is_empty();
        Ok(due)
    }

    /// Whether a member lacks something because a leaf of its is due.
    pub(super) fn denies(&self, client: &ClientId, has: impl Fn(&Standing) -> bool) -> bool {
        self.standings.get(client).is_some_and(|standing| !has(standing))
    }

    /// Whether this client's person is a participant, if it is among the `members` by name.
    pub(super) fn may_join(&self, members: &BTreeSet<ClientId>, client: &ClientId) -> bool {
        devices_in(members, &client.person()).any(|device| !self.denies(device, |standing| standing.may_join))
    }

    /// Whether a message of this sender would be encrypted for a due leaf that the sender can remove.
    pub(super) fn holds_back(&self, sender: &ClientId) -> bool {
        self.is_verified && !self.denies(sender, |standing| standing.may_vote)
    }

    /// The participants among the `members` who have no live leaf, and so lose the group with their due ones.
    pub(super) fn about_to_be_lost(&self, members: &BTreeSet<ClientId>) -> BTreeSet<ClientId> {
        let people = self
            .standings
            .iter()
            .filter(|(_, standing)| standing.may_join)
            .map(|(client, _)| client.person());
        people
            .filter(|person| {
                devices_in(members, person).all(|of| self.denies(of, |standing| standing.may_vote))
            })
            .collect()
    }

    pub(super) fn listed(&self) -> ListGoneMembersResponse {
        let gone = self.standings.iter().filter(|(_, standing)| !standing.may_vote);
        let client_ids = gone.map(|(client, _)| client.to_bytes()).collect();
        ListGoneMembersResponse {
            client_ids,
            due_leaves: self.leaves.clone(),
            epoch: self.epoch,
            ..Default::default()
        }
    }

    /// An upper bound.
    fn bytes(&self) -> usize {
        512 * (1 + self.leaves.len() + self.standings.len())
    }
}

/// Changes whenever the leaves of a state or their stamps may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Ordered { epoch: u64, void_seq: u64, changed_seq: Option<u64> },
    Forkable { state: StateId, handshakes: HandshakeVersion },
}

impl From<&Roster> for Position {
    fn from(roster: &Roster) -> Self {
        let (epoch, void_seq) = (roster.version.epoch, roster.version.void_seq);
        Self::Ordered { epoch, void_seq, changed_seq: roster.changed_seq }
    }
}

struct Cached {
    position: Position,
    /// The version of the restrictions.
    accounts: u64,
    /// A replaced device's leaves become due by time alone.
    until: Instant,
    due: Arc<Due>,
}

/// The newest result for each group, and the bytes of all of them.
pub(crate) struct DueCache(Mutex<(LruCache<GroupId, Cached>, usize)>);

impl Default for DueCache {
    fn default() -> Self {
        Self(Mutex::new((LruCache::unbounded(), 0)))
    }
}

impl DueCache {
    fn get(&self, id: &GroupId, position: Position, accounts: u64) -> Option<Arc<Due>> {
        let mut cache = self.0.lock();
        let cached = cache.0.get(id)?;
        let is_fresh =
            (cached.position, cached.accounts) == (position, accounts) && Instant::now() < cached.until;
        is_fresh.then(|| Arc::clone(&cached.due))
    }

    fn put(&self, id: &GroupId, cached: Cached) {
        let (groups, bytes) = &mut *self.0.lock();
        *bytes += cached.due.bytes();
        *bytes -= groups.put(id.clone(), cached).map_or(0, |old| old.due.bytes());
        while *bytes > DUE_BYTES_MAX
            && let Some((_, oldest)) = groups.pop_lru()
        {
            *bytes -= oldest.due.bytes();
        }
    }
}

/// A state as its stamps show it. It has no keys, and members without a stamp get a leaf each.
pub(super) fn from_stamps(epoch: u64, members: &Arc<BTreeSet<ClientId>>, stamps: &Stamps) -> State {
    let stamped = stamps.0.iter().filter(|(_, of)| members.contains(&of.client));
    let mut leaves: BTreeMap<u32, Leaf> = BTreeMap::new();
    for (index, of) in stamped {
        leaves.entry(*index).or_insert(Leaf::new(Some(of.client.clone()), Bytes::new())).stamp =
            Some(of.stamp);
    }
    // A client with a stamp may have an older leaf without one. That leaf got a stamp when the newer one superseded it.
    let stamped: BTreeSet<&ClientId> = stamps.0.values().map(|of| &of.client).collect();
    let unstamped = members.iter().filter(|client| !stamped.contains(client));
    leaves.extend(
        (0..=u32::MAX).rev().zip(unstamped.map(|client| Leaf::new(Some(client.clone()), Bytes::new()))),
    );
    let mut state = State::with_members(epoch, Arc::clone(members));
    state.tree = Tree::Known(leaves);
    state
}

impl Delivery {
    fn has_no_due_leaf(&self, state: &State) -> bool {
        self.directory.locally(|known| due_leaves(state, known)).is_ok_and(|due| due.is_empty())
    }

    /// Whether this roster and the local copy of the restrictions show that no leaf is due. False if that takes more to tell.
    pub(super) fn is_nothing_due(&self, id: &GroupId, roster: &Roster) -> bool {
        let (position, accounts) = (Position::from(roster), self.restrictions.version());
        if let Some(due) = self.due.get(id, position, accounts) {
            return due.standings.is_empty();
        }
        let epoch = roster.version.epoch;
        let is_nothing_due = self.has_no_due_leaf(&from_stamps(epoch, &roster.members, &roster.stamps));
        if is_nothing_due {
            let due = Arc::new(Due { epoch, ..Due::default() });
            self.due.put(id, Cached { position, accounts, until: Instant::now() + DUE_LIFETIME, due });
        }
        is_nothing_due
    }
}

impl Group {
    /// What is due now. In a forkable group `at` is the state, by default the head of the log.
    pub(super) async fn due(
        &self,
        delivery: &Delivery,
        at: Option<StateId>,
    ) -> Result<Arc<Due>, GatewayError> {
        let accounts = delivery.restrictions.version();
        let (position, roster) = match self {
            Self::Ordered(group) => {
                let roster = delivery.rosters.roster(&group.id, Freshness::Current).await?;
                (Position::from(&roster), Some(roster))
            }
            Self::Forkable(group) => (group.position(at).await?, None),
        };
        if let Some(due) = delivery.due.get(self.id(), position, accounts) {
            return Ok(due);
        }
        let (state, reach) = match (self, position, roster) {
            (Self::Ordered(group), _, Some(roster)) => {
                match from_stamps(roster.version.epoch, &roster.members, &roster.stamps) {
                    quick if delivery.has_no_due_leaf(&quick) => {
                        (State::with_members(quick.epoch, Arc::default()), Reach::Offline)
                    }
                    quick => match group.state(delivery).await {
                        Ok(state) if state.tree != Tree::Lost => (state, Reach::Ask),
                        // Messages flow also while the tree cannot be had.
                        _ => (quick, Reach::Offline),
                    },
                }
            }
            (Self::Forkable(group), Position::Forkable { state, .. }, _) => {
                (group.copy.membership(&state).await?, group.reach_without_waiting())
            }
            _ => return Err(GatewayError::Protocol("a group has changed its kind")),
        };
        let find = |reach| delivery.directory.run(reach, |known| Due::find(&state, known));
        let due = Arc::new(match find(reach).await {
            Ok(due) => due,
            Err(_) => find(Reach::Offline).await?,
        });
        delivery.due.put(
            self.id(),
            Cached { position, accounts, until: Instant::now() + DUE_LIFETIME, due: Arc::clone(&due) },
        );
        Ok(due)
    }
}

//! Checks a handshake against the roles of the state in which it was created.

use bytes::Bytes;

use super::Commit;
use crate::{
    fork::LeafId,
    ids::ClientId,
    membership::{
        Act, Denial, Departure, Due, Extensions, KeyCheck, Life, LostRemoval, NewLeaf, Origin, Proof,
        Proposal, Proposer, Published, Route,
    },
    merge::Device,
    roles::{Denied, Right, Role, Roles, check_state},
    roster::Handshakes,
};

impl Commit<'_> {
    /// The new extensions, and who has proposed them.
    pub(super) fn extensions(&self) -> Option<(Proposer, &Extensions)> {
        self.effect.proposals.iter().find_map(|proposal| match &proposal.act {
            Act::SetExtensions(extensions) => Some((proposal.by, extensions)),
            _ => None,
        })
    }

    /// The roles after it.
    pub(super) fn next_roles(&self) -> Option<&Roles> {
        self.extensions().map_or(self.judge.state.roles.as_ref(), |(_, new)| new.roles.as_ref())
    }

    /// Whether somebody with the right sets the roles, and not only a committer who names an heir.
    pub(super) fn sets_roles(&self) -> bool {
        self.extensions()
            .is_some_and(|(by, new)| new.roles.is_some() && self.require(by, Right::GiveRoles).is_ok())
    }

    pub(super) fn is_admin(&self, client: &ClientId) -> bool {
        self.roles().any(|roles| roles.role(client.as_bytes()) == Role::Admin)
    }

    /// The roles that bind the handshake. A demotion on a lost branch holds before any member has repaired the tree.
    fn roles(&self) -> impl Iterator<Item = &Roles> {
        let is_bound = self.handshake.route == Route::Submitted;
        self.judge.state.roles.iter().chain(is_bound.then(|| self.judge.merged_roles()).flatten())
    }

    /// Whether the roster awaits this leaf.
    fn is_awaited(&self, leaf: &NewLeaf) -> bool {
        self.judge.state.merged.as_ref().zip(leaf.client.as_ref()).is_some_and(|(merged, client)| {
            merged.awaits(client) && !merged.excludes(&Device::with_key(client.clone(), &leaf.key))
        })
    }

    /// Whether an invitee of a lost branch joins by itself. The roster knows people by name, which a new account may have taken.
    pub(super) fn is_awaited_join(&self) -> bool {
        matches!(&self.effect.origin, Origin::Newcomer(leaf) if self.is_awaited(leaf))
            && self.judge.accounts.life(&self.handshake.author, 0) != Life::Erased
    }

    /// Whether the leaf's owner is out, and counts as a member only to add those who remain.
    pub(super) fn is_stranded_out(&self, leaf: &NewLeaf) -> bool {
        self.judge.state.merged.as_ref().zip(leaf.client.as_ref()).is_some_and(|(merged, client)| {
            merged.is_stranded() && merged.excludes(&Device::with_key(client.clone(), &leaf.key))
        })
    }

    fn require(&self, by: Proposer, right: Right) -> Result<(), Denied> {
        let actor = self.actor(by).map_or(&[][..], ClientId::as_bytes);
        self.judge.state.roles.iter().try_for_each(|roles| roles.check(actor, right))?;
        self.roles().try_for_each(|roles| roles.check(actor, right)).map_err(|_| Denied::LostOnBranch(right))
    }

    pub(super) fn check_rights(&self) -> Result<(), Denial> {
        let (state, proposals) = (self.judge.state, &self.effect.proposals);
        if proposals.iter().any(|proposal| proposal.act == Act::Unknown) {
            return Err(Denied::Unverifiable.into());
        }
        let joins = matches!(self.effect.origin, Origin::Newcomer(_));
        // What outsiders propose is judged when a member commits it.
        if (joins && !self.handshake.is_commit) || self.effect.origin == Origin::External {
            return Ok(());
        }
        proposals.iter().try_for_each(|proposal| self.check_proposal(proposal))?;
        let author = &self.handshake.author;
        if joins && !self.judge.is_participant(&author.person()) && !self.is_awaited_join() {
            if self.roles().any(|roles| roles.role(author.as_bytes()) == Role::Banned) {
                return Err(Denied::Banned.into());
            }
            self.require(Proposer::Signer, Right::Add)?;
        }
        let mut entering = self.added.iter().filter_map(|added| added.leaf.client.as_ref());
        let is_banned = |client: &ClientId| {
            state.held_bans.contains(&client.person())
                || (self.extensions().is_none()
                    && self.roles().any(|roles| roles.role(client.as_bytes()) == Role::Banned))
        };
        if entering.any(is_banned) && !self.sets_roles() {
            return Err(Denied::Banned.into());
        }
        if proposals.is_empty() && !joins { Ok(()) } else { self.check_next_state() }
    }

    fn check_proposal(&self, Proposal { by, act }: &Proposal) -> Result<(), Denial> {
        let judge = self.judge;
        // A Remove was valid when it was proposed. Refusing it now would keep older clients from removing the proposer.
        if let Proposer::Leaf(index) = by
            && !matches!(act, Act::Remove(_))
            && let Some(due) = judge.due(*index).filter(|due| *due != Due::Owed)
        {
            return Err(Denial::Due(due));
        }
        let is_own = |client: Option<&ClientId>| {
            client.zip(self.actor(*by)).is_some_and(|(client, actor)| client.person() == actor.person())
        };
        let right = match act {
            Act::Add(leaf) if is_own(leaf.client.as_ref()) || self.is_awaited(leaf) => return Ok(()),
            Act::Add(_) => Right::Add,
            Act::Remove(_) if self.roles().next().is_none() => return Ok(()),
            Act::Remove(index) if is_own(judge.client(*index)) || !judge.is_live(*index) => return Ok(()),
            Act::Remove(index) if judge.client(*index).is_some_and(|client| self.is_admin(client)) => {
                Right::GiveRoles
            }
            Act::Remove(_) => Right::Remove,
            Act::SetExtensions(new) if new.changes_others => Right::SetPolicy,
            Act::ReInit => Right::Close,
            Act::SetExtensions(_) | Act::Unknown => return Ok(()),
        };
        match self.require(*by, right) {
            Err(_) if *by == Proposer::Signer && self.handshake.is_commit && self.acts_for_device(act) => {
                Ok(())
            }
            required => Ok(required?),
        }
    }

    /// The removals that not every member could make.
    pub(in crate::membership) fn lost_removals(
        &self,
        leaf_id: impl Fn(u32) -> Option<LeafId>,
    ) -> Vec<LostRemoval> {
        let (judge, departed) = (self.judge, self.delta().change.departed);
        let removal = |(&index, &by): (&u32, &Proposer)| {
            let member = judge.client(index).cloned();
            let is_open_to_all = by == Proposer::Leaf(index)
                || !judge.is_live(index)
                || (by == Proposer::Signer && self.acts_for_device(&Act::Remove(index)));
            // Expelling a person also makes the leaves due that it has in the log, even if those on the branch were due already.
            let expels =
                member.as_ref().and_then(|of| departed.get(&of.person())) == Some(&Departure::Removed);
            let proposer = match by {
                Proposer::Leaf(by) if by != index => leaf_id(by).zip(judge.client(by).cloned()),
                _ => None,
            };
            (expels || !is_open_to_all).then_some(LostRemoval { member, proposer })
        };
        self.removed.iter().filter_map(removal).collect()
    }

    /// Whether an act only does what a participant's current device could do by an external commit, which no branch takes.
    fn acts_for_device(&self, act: &Act) -> bool {
        let judge = self.judge;
        let proven =
            |leaf: &NewLeaf| match judge.ask(leaf.client.as_ref()?, &leaf.key, &self.handshake.author) {
                KeyCheck::Answered { proof: Proof::Uploaded, generation } => Some(generation),
                _ => None,
            };
        match act {
            Act::Add(leaf) => {
                leaf.client.as_ref().is_some_and(|client| judge.is_participant(&client.person()))
                    && (self.handshake.route == Route::Audited || proven(leaf).is_some())
            }
            Act::Remove(index) => {
                let successors = self.added.iter().filter(|added| {
                    added.by == Some(Proposer::Signer) && added.leaf.client.as_ref() == judge.client(*index)
                });
                let newest = successors.filter_map(|added| proven(added.leaf)).max();
                newest.is_some_and(|new| judge.generation(*index).is_some_and(|old| old < new))
            }
            _ => false,
        }
    }

    fn check_next_state(&self) -> Result<(), Denial> {
        let (state, set) = (self.judge.state, self.extensions());
        let Some(next) = self.next_roles() else {
            return if state.roles.is_some() { Err(Denied::Admins.into()) } else { Ok(()) };
        };
        let members = self.members_after();
        let repaired = || state.merged.as_ref()?.roles_for(state.roles.as_ref(), &members);
        // A member who cannot verify the roster's changes carries out only those that its user asks for.
        let is_repair = |goal: Roles| next.is_between([state.roles.as_ref().unwrap_or(&goal), &goal]);
        match (&state.roles, set) {
            (_, Some(_)) if self.handshake.is_commit && repaired().is_some_and(is_repair) => {}
            (None, Some((by, _))) => self.check_first_roles(by)?,
            // Any committer names the heir of an admin who goes.
            (Some(roles), Some(_)) if self.handshake.is_commit && *next == roles.among(&members) => {}
            (Some(_), Some((by, _))) => self.require(by, Right::GiveRoles)?,
            (_, None) => {}
        }
        if set.is_some_and(|(_, new)| !new.requires_roles) {
            return Err(Denial::RolesNotRequired);
        }
        match check_state(next, &members) {
            Err(Denied::Admins) if !self.handshake.is_commit && state.roles.is_some() => Ok(()),
            checked => Ok(checked?),
        }
    }

    fn check_first_roles(&self, by: Proposer) -> Result<(), Denied> {
        let judge = self.judge;
        if judge.state.handshakes == Handshakes::Opaque {
            return Err(Denied::Unverifiable);
        }
        // Members do not see the stamps.
        if self.handshake.route == Route::Audited {
            return Ok(());
        }
        let senior = judge.people().filter_map(|person| Some((judge.stay(person)?, person))).min();
        let is_senior =
            senior.zip(self.actor(by)).is_some_and(|((_, senior), actor)| *senior == actor.person());
        if is_senior { Ok(()) } else { Err(Denied::NotFirstMember) }
    }

    /// The clients after it: first those who stay, from left to right. A leaf that names no client is an empty id.
    fn members_after(&self) -> Vec<Bytes> {
        let kept = self.judge.leaves().iter().filter(|(index, _)| !self.removed.contains_key(index));
        let clients =
            kept.map(|(_, leaf)| &leaf.client).chain(self.added.iter().map(|added| &added.leaf.client));
        clients.map(|client| client.as_ref().map(ClientId::to_bytes).unwrap_or_default()).collect()
    }

    /// With roles, no commit may cost a gateway the state, or an admin the way back in.
    pub(super) fn check_published(&self) -> Result<(), Denial> {
        match self.handshake.is_commit && self.next_roles().is_some() {
            true => self.handshake.published.check(),
            false => Ok(()),
        }
    }
}

impl Published {
    pub(in crate::membership) fn check(self) -> Result<(), Denial> {
        match self {
            Published { has_tree: false, .. } => Err(Denial::NoTree),
            Published { has_external_pub: false, .. } => Err(Denial::NoExternalPub),
            _ => Ok(()),
        }
    }
}

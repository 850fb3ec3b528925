//! What can happen next. Honest members do what clients do; `zed` tries whatever it can sign.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{
        Act, Effect, Evidence, Extensions, Handshake, NewLeaf, Origin, Proposal, Proposer, Recipient, Route,
    },
    roles::{Rights, Role, Roles},
    roster::Sender,
};

use crate::world::{
    DEVICE_NAMES, FORGED, Fate, PEOPLE, Rules, USABLE, World, additions, device, effect, id, is_of, new_leaf,
    removals,
};

/// Three generations of a device: the first, and one after each retirement.
const RETIREMENTS: usize = 2;

#[derive(Clone)]
pub enum Move {
    /// Under a name that is in use, this replaces that device.
    Register(ClientId),
    Revoke(ClientId),
    Erase(ClientId),
    DayPasses,
    Handshake(Handshake),
    /// A commit on a branch that loses.
    OnBranch(Handshake),
    /// A commit that is accepted without the directory, and reported later.
    InPartition(Handshake),
    Void(usize),
    Heal,
}

impl std::fmt::Display for Move {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (place, of) = match self {
            Move::Register(client) => return write!(out, "{} registers", text(client)),
            Move::Revoke(client) => return write!(out, "{} is revoked", text(client)),
            Move::Erase(person) => return write!(out, "{} is erased", text(person)),
            Move::DayPasses => return write!(out, "a day passes"),
            Move::Void(count) => return write!(out, "{count} commits are voided"),
            Move::Heal => return write!(out, "the branch loses"),
            Move::Handshake(of) => ("", of),
            Move::OnBranch(of) => (" on a branch", of),
            Move::InPartition(of) => (" in a partition", of),
        };
        let kind = if of.is_commit { "commit" } else { "proposal" };
        let Effect { origin, proposals } = effect(of);
        let leaf =
            |leaf: &NewLeaf| format!("{} with key {}", text(leaf.client.as_ref().unwrap()), leaf.key[0]);
        match origin {
            Origin::Newcomer(new) => write!(out, "{:?} external commit of {}", of.route, leaf(new))?,
            _ => write!(out, "{:?} {kind} of {} at {origin:?}{place}", of.route, text(&of.author))?,
        }
        proposals.iter().try_for_each(|Proposal { by, act }| match act {
            Act::Add(new) => write!(out, "; {by:?} adds {}", leaf(new)),
            act => write!(out, "; {by:?}: {act:?}"),
        })
    }
}

fn text(client: &ClientId) -> &str {
    std::str::from_utf8(client.as_bytes()).unwrap()
}

fn own(act: Act) -> Proposal {
    Proposal { by: Proposer::Signer, act }
}

fn set(roles: Option<Roles>) -> Act {
    Act::SetExtensions(Extensions { requires_roles: roles.is_some(), roles, changes_others: false })
}

impl World {
    /// A commit as a client makes it: with a Welcome for those whom it adds, and an heir if the last admin goes.
    pub fn handshake(&self, author: &ClientId, origin: Origin, proposals: Vec<Proposal>) -> Handshake {
        let mut effect = Effect { origin, proposals };
        let is_member = matches!(effect.origin, Origin::Leaf(_));
        let sets_roles = effect.proposals.iter().any(|of| matches!(of.act, Act::SetExtensions(_)));
        if let Some(roles) = self.group.roles.as_ref().filter(|_| is_member && !sets_roles) {
            let next = roles.among(&self.members_after(&effect));
            effect.proposals.extend((next != *roles).then(|| own(set(Some(next)))));
        }
        let added = additions(&effect).into_iter().filter(|_| is_member);
        let recipients = added
            .map(|(_, leaf)| Recipient { client: leaf.client.clone().unwrap(), reference: Bytes::new() })
            .collect();
        let sender = if is_member { Sender::Member } else { Sender::NewMemberCommit };
        let mut handshake =
            Handshake::new(author.clone(), Route::Submitted, true, sender, Evidence::Verified(effect));
        (handshake.recipients, handshake.published) = (recipients, USABLE);
        handshake
    }

    pub fn members_after(&self, effect: &Effect) -> Vec<Bytes> {
        let removed = removals(effect);
        let kept = self
            .group
            .tree
            .iter()
            .filter(|(index, _)| !removed.contains_key(index))
            .map(|(_, of)| &of.client);
        let added = additions(effect).into_iter().filter_map(|(_, leaf)| leaf.client.as_ref());
        kept.chain(added).map(ClientId::to_bytes).collect()
    }

    pub fn commit_of(&self, signer: u32, acts: impl IntoIterator<Item = Act>) -> Handshake {
        let proposals = acts.into_iter().map(own).collect();
        self.handshake(&self.group.tree[&signer].client, Origin::Leaf(signer), proposals)
    }

    fn proposal_of(&self, signer: u32, act: Act) -> Handshake {
        let evidence = Evidence::Verified(Effect { origin: Origin::Leaf(signer), proposals: vec![own(act)] });
        Handshake::new(
            self.group.tree[&signer].client.clone(),
            Route::Submitted,
            false,
            Sender::Member,
            evidence,
        )
    }

    pub fn external_commit(&self, client: &ClientId, key: u8, removes: Option<u32>) -> Handshake {
        let proposals = removes.map(|index| own(Act::Remove(index))).into_iter().collect();
        self.handshake(client, Origin::Newcomer(new_leaf(client, key)), proposals)
    }

    pub fn removal_of(&self, person: &str) -> Vec<Act> {
        self.leaves_of(&id(person)).map(|(index, _)| Act::Remove(index)).collect()
    }

    pub fn roles_with(&self, person: &str, role: Role) -> Roles {
        let mut roles = self.group.roles.clone().unwrap_or_default();
        roles.assign(person.as_bytes(), role);
        roles
    }

    fn devices_in_use(&self) -> impl Iterator<Item = (u8, &ClientId)> {
        (0..).zip(&self.devices).filter(|(_, of)| of.fate == Fate::InUse).map(|(key, of)| (key, &of.client))
    }

    /// The moves that the search goes on from.
    pub fn moves(&self) -> Vec<Move> {
        let mut moves = self.account_moves();
        let live = self.live();
        for person in PEOPLE.map(id) {
            let can_sign = |index: &u32| {
                let leaf = &self.group.tree[index];
                self.in_use(&leaf.client).map(usize::from) == leaf.device && live.contains(index)
            };
            if let Some(signer) = self.leaves_of(&person).map(|(index, _)| index).find(can_sign) {
                self.member_moves(signer, &live, &mut moves);
            }
        }
        for (key, client) in self.devices_in_use() {
            let old = self.group.tree.iter().find(|(_, leaf)| leaf.client == *client);
            let is_in = old.is_some_and(|(index, leaf)| leaf.key == key && live.contains(index));
            if is_of(client, "zed") || !is_in {
                moves.push(Move::Handshake(self.external_commit(client, key, None)));
                moves.extend(
                    old.map(|(index, _)| Move::Handshake(self.external_commit(client, key, Some(*index)))),
                );
            }
        }
        if !self.has_gone_back {
            moves.extend((1..=self.history.len()).map(Move::Void));
        }
        moves.extend(self.branch.is_some().then_some(Move::Heal));
        moves
    }

    fn account_moves(&self) -> Vec<Move> {
        let mut moves = Vec::new();
        let may_retire = self.devices.iter().filter(|of| of.fate != Fate::InUse).count() < RETIREMENTS;
        for person in &PEOPLE[..3] {
            let [first, second] = DEVICE_NAMES.map(|name| device(person, name));
            let is_used = self.in_use(&first).is_some();
            moves.extend(self.in_use(&second).is_none().then_some(Move::Register(second)));
            moves.extend((may_retire || !is_used).then(|| Move::Register(first.clone())));
            if may_retire && is_used {
                moves.extend([Move::Revoke(first), Move::Erase(id(person))]);
            }
        }
        moves.extend(self.devices.iter().any(|of| of.fate == Fate::Replaced).then_some(Move::DayPasses));
        moves
    }

    fn member_moves(&self, signer: u32, live: &BTreeSet<u32>, moves: &mut Vec<Move>) {
        let author = &self.group.tree[&signer].client;
        let due: Vec<Act> = self
            .group
            .tree
            .keys()
            .filter(|index| !live.contains(index))
            .map(|index| Act::Remove(*index))
            .collect();
        let mut removing: Vec<Vec<Act>> = PEOPLE
            .iter()
            .filter(|person| !is_of(author, person))
            .map(|person| self.removal_of(person))
            .collect();
        removing.retain(|acts| !acts.is_empty());
        let mut commits: Vec<Vec<Act>> = vec![due];
        if self.is_admin(author) && !is_of(author, "zed") {
            removing.push(
                [self.removal_of("zed"), vec![set(Some(self.roles_with("zed", Role::Banned)))]].concat(),
            );
        } else if self.group.roles.is_none() {
            let mut first = Roles::default();
            first.assign(author.as_bytes(), Role::Admin);
            commits.push(vec![set(Some(first))]);
        }
        if !self.has_gone_back {
            moves.extend(removing.iter().map(|acts| Move::OnBranch(self.commit_of(signer, acts.clone()))));
        }
        if self.is_admin(&id("zed")) && !self.has_gone_back {
            moves.extend(self.abuses(signer).into_iter().map(Move::OnBranch));
        }
        if self.branch.is_some() && self.is_admin(author) && !is_of(author, "zed") {
            commits.extend(self.other_roles().map(|roles| vec![set(Some(roles))]));
        }
        commits.retain(|acts| !acts.is_empty());
        let mut proposals = vec![Act::Remove(signer)];
        for (key, client) in self.devices_in_use() {
            if self.group.tree.iter().all(|(index, leaf)| leaf.key != key || !live.contains(index)) {
                commits.push(vec![Act::Add(new_leaf(client, key))]);
                proposals.push(Act::Add(new_leaf(client, key)));
                if self.rules == Rules::Current {
                    self.site_moves(signer, live, (client, key), moves);
                }
            }
        }
        moves.extend(
            commits.into_iter().chain(removing).map(|acts| Move::Handshake(self.commit_of(signer, acts))),
        );
        match &self.pending {
            None => {
                moves.extend(proposals.into_iter().map(|act| Move::Handshake(self.proposal_of(signer, act))))
            }
            Some(pending) if pending.act == Act::Remove(signer) => {}
            // Clients commit the proposals that wait together with their own.
            Some(pending) => {
                let removal = (!is_of(author, "zed")).then(|| self.removal_of("zed"));
                for acts in [Vec::new()].into_iter().chain(removal) {
                    let acts = acts.into_iter().filter(|act| *act != pending.act).map(own);
                    let proposals = [pending.clone()].into_iter().chain(acts).collect();
                    moves.push(Move::Handshake(self.handshake(author, Origin::Leaf(signer), proposals)));
                }
            }
        }
    }

    /// How an admin takes power away while a branch is undecided: it demotes `zed`, protects `bob`, or withdraws the members' rights.
    fn other_roles(&self) -> impl Iterator<Item = Roles> {
        let mut strict = self.group.roles.clone().unwrap_or_default();
        strict.member_rights = Rights::ADMINS_ONLY;
        let changed = [self.roles_with("zed", Role::Member), self.roles_with("bob", Role::Admin), strict];
        changed.into_iter().filter(|roles| Some(roles) != self.group.roles.as_ref())
    }

    /// What `zed` does on a branch while it is an admin: it bans `ann`, or has another member commit its proposal to remove her.
    fn abuses(&self, signer: u32) -> Vec<Handshake> {
        let (author, removal) = (&self.group.tree[&signer].client, self.removal_of("ann"));
        if removal.is_empty() || is_of(author, "ann") {
            return Vec::new();
        }
        if is_of(author, "zed") {
            let ban = set(Some(self.roles_with("ann", Role::Banned)));
            return vec![self.commit_of(signer, removal.into_iter().chain([ban]))];
        }
        let by_reference = |(zed, _)| {
            let proposals = removal.iter().map(|act| Proposal { by: Proposer::Leaf(zed), act: act.clone() });
            self.handshake(author, Origin::Leaf(signer), proposals.collect())
        };
        self.leaves_of(&id("zed")).map(by_reference).collect()
    }

    /// What members do for a device that has no leaf: they add it on a branch, or in place of its person's due and replaced leaves.
    fn site_moves(
        &self,
        signer: u32,
        live: &BTreeSet<u32>,
        (client, key): (&ClientId, u8),
        moves: &mut Vec<Move>,
    ) {
        let person = client.person();
        let former = self
            .leaves_of(&person)
            .filter(|(index, leaf)| *index != signer && (!live.contains(index) || leaf.client == *client));
        let acts: Vec<_> =
            former.map(|(index, _)| Act::Remove(index)).chain([Act::Add(new_leaf(client, key))]).collect();
        moves.extend((acts.len() > 1).then(|| Move::Handshake(self.commit_of(signer, acts.clone()))));
        moves.extend((!self.has_gone_back).then(|| Move::OnBranch(self.commit_of(signer, acts))));
    }

    /// Further attempts of `zed`, which also holds the keys of all retired devices. Their results are checked, and not searched on.
    pub fn attacks(&self) -> Vec<Move> {
        let mut attempts = Vec::new();
        let names: BTreeSet<&ClientId> = self.devices.iter().map(|of| &of.client).collect();
        let known = (0..).zip(&self.devices).map(|(key, of)| (key, &of.client));
        let leaves: Vec<(u8, &ClientId)> =
            known.chain(names.into_iter().map(|client| (FORGED, client))).collect();
        let is_held = |key: u8| {
            self.devices
                .get(usize::from(key))
                .is_none_or(|of| is_of(&of.client, "zed") || of.fate == Fate::Retired)
        };
        let mut has_tried_all = false;
        for (signer, leaf) in self.group.tree.iter().filter(|(_, leaf)| is_held(leaf.key)) {
            attempts.push(self.commit_of(*signer, []));
            if is_of(&leaf.client, "zed")
                && self.live().contains(signer)
                && !std::mem::replace(&mut has_tried_all, true)
            {
                self.attempts_of(*signer, &leaves, &mut attempts);
            }
        }
        for (key, client) in leaves.iter().filter(|(key, _)| is_held(*key)) {
            // Members refuse an external commit that removes a leaf of another client (RFC 9420 section 12.4.3.2).
            let old =
                self.group.tree.iter().find(|(_, leaf)| leaf.client == **client).map(|(index, _)| *index);
            attempts.extend(
                [None].into_iter().chain(old.map(Some)).map(|old| self.external_commit(client, *key, old)),
            );
        }
        let mut moves = Vec::new();
        for mut attempt in attempts {
            // Only its own devices can authenticate as the author. The rest it has to upload as a branch.
            if !is_of(&attempt.author, "zed") || self.in_use(&attempt.author).is_none() {
                (attempt.route, attempt.recipients) = (Route::Uploaded, Vec::new());
            } else if attempt.is_commit
                && matches!(effect(&attempt).proposals[..], [Proposal { act: Act::Add(_), .. }])
            {
                moves.push(Move::InPartition(attempt.clone()));
            }
            moves.push(Move::Handshake(attempt));
        }
        moves
    }

    fn attempts_of(&self, signer: u32, leaves: &[(u8, &ClientId)], attempts: &mut Vec<Handshake>) {
        let others = || self.group.tree.iter().filter(|(index, _)| **index != signer);
        for (key, client) in leaves {
            let add = Act::Add(new_leaf(client, *key));
            attempts.extend([self.commit_of(signer, [add.clone()]), self.proposal_of(signer, add.clone())]);
            for (index, _) in others().filter(|(_, leaf)| leaf.client.person() == client.person()) {
                attempts.push(self.commit_of(signer, [Act::Remove(*index), add.clone()]));
            }
        }
        for (index, _) in others() {
            attempts.extend([
                self.commit_of(signer, [Act::Remove(*index)]),
                self.proposal_of(signer, Act::Remove(*index)),
            ]);
        }
        let optional = Extensions { roles: self.group.roles.clone(), ..Extensions::default() };
        let crowned = set(Some(self.roles_with("zed", Role::Admin)));
        let acts = [set(None), Act::SetExtensions(optional), crowned, Act::ReInit];
        attempts.extend(acts.map(|act| self.commit_of(signer, [act])));
        for withhold in [
            |of: &mut Handshake| of.published.has_tree = false,
            |of: &mut Handshake| of.published.has_external_pub = false,
        ] {
            let mut update = self.commit_of(signer, []);
            withhold(&mut update);
            attempts.push(update);
        }
    }
}

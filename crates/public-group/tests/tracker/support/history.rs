//! Random histories: valid commits of every kind, with mutated messages in between.

use public_group::{Suite, wire::Sender};

use super::{
    draft::{Commit, Leaf, Proposal, SUPPORTED, Source, external_sender, required},
    judges::{Judges, STRICTER, Verdict},
    model::Node,
    primitives::Noise,
    world::World,
};

const MEMBERS_MAX: usize = 40;

/// Runs one history. `choose(n)` returns a number below `n`, and decides everything. It is a random generator or a fuzzer's input.
pub struct History<F> {
    world: World,
    choose: F,
    /// The mutated inputs that the tracker has accepted and rejected.
    pub accepted: usize,
    pub rejected: usize,
}

impl<F: FnMut(usize) -> usize> History<F> {
    pub fn new(suite: Suite, choose: F) -> Self {
        Self { world: World::new(suite), choose, accepted: 0, rejected: 0 }
    }

    /// Advances by one epoch, after trying `mutations` mutated commits and one mutated proposal and GroupInfo.
    pub fn step(&mut self, mutations: usize) {
        let commit = self.valid_commit();
        for _ in 0..mutations {
            let mutated = self.mutate(commit.clone());
            let verdict = self.world.try_commit(&mutated);
            self.record(&verdict);
        }
        if mutations > 0 {
            self.try_mutated_proposal();
            self.try_mutated_tree();
        }
        self.world.advance(&commit);
        if (self.choose)(8) == 7 {
            let (verdict, judges) = Judges::load(self.world.suite, &self.world.state.group_info());
            verdict.assert_all_accept();
            self.world.judges = judges.unwrap();
        }
    }

    fn record(&mut self, verdict: &Verdict) {
        // Both oracles reject the PSK that links a new group to its predecessor.
        let is_link = |error: &String| error.contains("InvalidTypeOrUsageInPreSharedKeyProposal");
        if self.world.state.epoch == 0 && verdict.mls_rs.as_ref().is_err_and(is_link) {
            return;
        }
        verdict.assert_consistent();
        // Without OpenMLS, mls-rs has to confirm what the tracker accepts.
        assert!(
            verdict.openmls.is_some() || verdict.tracker.is_err() || verdict.mls_rs_confirms(),
            "{verdict:?}"
        );
        *if verdict.tracker.is_ok() { &mut self.accepted } else { &mut self.rejected } += 1;
    }

    fn member(&mut self) -> u32 {
        let position = (self.choose)(self.world.state.members.len());
        *self.world.state.members.keys().nth(position).unwrap()
    }

    fn valid_commit(&mut self) -> Commit {
        let (committer, has_room) = (self.member(), self.world.state.members.len() < MEMBERS_MAX);
        match (self.choose)(10) {
            0 if has_room => return self.world.join(),
            1 => return self.world.rejoin(committer).with(self.world.psk(None)),
            _ => {}
        }
        let (mut commit, mut changed, mut needs_path) =
            (self.world.update(committer), vec![committer], false);
        for _ in 0..(self.choose)(7) {
            let (other, proposer) = (self.member(), self.member());
            let (mut frame, mut is_by_reference) = (self.world.by(proposer), (self.choose)(2) == 1);
            let proposal = match (self.choose)(9) {
                0..4 if has_room => self.world.add(),
                4..6 if !changed.contains(&other) => Proposal::Remove(other),
                6 if !changed.contains(&other) => {
                    (frame, is_by_reference) = (self.world.by(other), true);
                    Proposal::Update(self.renewed(other))
                }
                7 => self.world.psk((other % 2 == 1).then_some(1)),
                _ => continue,
            };
            if matches!(proposal, Proposal::Remove(_) | Proposal::Update(_)) {
                changed.push(other);
                needs_path = true;
            }
            match (&proposal, (self.choose)(4)) {
                (Proposal::Add(package), 1) => {
                    frame = self.world.frame(Sender::NewMemberProposal, package.leaf.signer)
                }
                (Proposal::Add(_) | Proposal::Remove(_), 2) => {
                    frame = self.world.frame(Sender::External(0), self.world.service())
                }
                _ => {}
            }
            commit = if is_by_reference {
                commit.referring_to(self.world.propose(frame, proposal))
            } else {
                commit.with(proposal)
            };
        }
        match (self.choose)(6) {
            1 => {
                let data = vec![(self.choose)(256) as u8];
                let required = required(&[SUPPORTED], &[SUPPORTED], &[1]);
                commit.with(Proposal::Extensions(vec![
                    external_sender(self.world.service(), 1),
                    required,
                    (SUPPORTED, data),
                ]))
            }
            2 => commit.edit_leaf(|leaf| leaf.signer = self.world.key()),
            3.. if !needs_path && commit.proposals.len() + commit.references.len() > 0 => {
                commit.without_path()
            }
            _ => commit,
        }
    }

    /// A member's next leaf, at times with another signature key or credential type.
    fn renewed(&mut self, member: u32) -> Leaf {
        let mut leaf = self.world.renewed(member, Source::Update);
        match (self.choose)(4) {
            1 => leaf.signer = self.world.key(),
            2 => leaf.credential.0 ^= 1 ^ SUPPORTED,
            _ => {}
        }
        leaf
    }

    fn noise(&mut self) -> Noise {
        // Small masks turn a length or a type into another one that still decodes.
        let masks = if (self.choose)(2) == 0 { 7 } else { 255 };
        Noise { position: (self.choose)(1 << 16), mask: 1 + (self.choose)(masks) as u8 }
    }

    /// Changes a byte, or the list of proposals. Everything that encloses the change is signed afterwards.
    fn mutate(&mut self, mut commit: Commit) -> Commit {
        let (noise, other) = (self.noise(), self.member());
        let package = commit.proposals.iter_mut().find_map(|proposal| match proposal {
            Proposal::Add(package) => Some(package),
            _ => None,
        });
        match ((self.choose)(10), package, &mut commit.path) {
            (0, Some(package), _) => package.noise = noise,
            (1, Some(package), _) => package.leaf.noise = noise,
            (2, Some(package), _) => package.leaf.signer = self.world.state.members[&other].signer,
            (0..4, _, Some(path)) => path.leaf.noise = noise,
            (4, ..) => commit.proposals.push(Proposal::Remove((self.choose)(MEMBERS_MAX) as u32)),
            (5, ..) => commit.proposals.extend(commit.proposals.last().cloned()),
            (6, ..) => commit.path = None,
            _ => commit.frame.noise = noise,
        }
        commit
    }

    fn try_mutated_proposal(&mut self) {
        let (noise, proposer) = (self.noise(), self.member());
        let mut frame = self.world.by(proposer);
        let proposal = match (self.choose)(4) {
            0 => self.world.add_with(|package| package.leaf.noise = noise),
            1 => Proposal::Update(Leaf { noise, ..self.renewed(proposer) }),
            choice => {
                frame.noise = noise;
                if choice == 2 {
                    self.world.psk(Some(1))
                } else {
                    Proposal::Extensions(self.world.state.extensions.clone())
                }
            }
        };
        let (verdict, reference) = self.world.keep_proposal(frame, proposal);
        if verdict.tracker.err().is_none_or(|violation| STRICTER.contains(&violation)) {
            return self.record(&verdict);
        }
        // The oracles make some checks only when a commit includes the proposal.
        let committer = self.member();
        let verdict = self.world.try_commit(&self.world.update(committer).referring_to(reference));
        self.record(&verdict);
    }

    /// Changes one node. The tree hash and the signature of the GroupInfo match the changed tree.
    fn try_mutated_tree(&mut self) {
        let (mut state, other, noise) = (self.world.state.clone(), self.member(), self.noise());
        let index = (self.choose)(state.tree.nodes.len());
        match (&mut state.tree.nodes[index], (self.choose)(5)) {
            (Node::Parent { unmerged, .. }, 0) => _ = unmerged.pop(),
            (Node::Parent { unmerged, .. }, 1) => {
                unmerged.push(other);
                unmerged.sort_unstable();
            }
            (Node::Parent { key, .. }, 2) => *key = noise.apply(key.clone()),
            (Node::Parent { parent_hash, .. }, 3) => parent_hash.push(0),
            (Node::Blank, _) if index.is_multiple_of(2) => {
                state.tree.nodes[index] = Node::Leaf(self.world.package().leaf.encode(0, &[]))
            }
            (node, _) => *node = Node::Blank,
        }
        state.tree.truncate();
        self.record(&Judges::load(self.world.suite, &state.group_info()).0);
    }
}

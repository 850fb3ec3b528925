//! A forged group: its state in the reference model, and the judges that follow it.

use std::{cell::Cell, collections::BTreeMap};

use public_group::{Suite, wire::Sender};

use super::{
    draft::{Commit, Frame, GROUP_ID, Leaf, Package, Path, Proposal, Source, external_sender},
    judges::{Judges, Verdict},
    model::{Model, Node},
    primitives::{ExtensionList, Key, Noise, extensions, hash, vector},
};

/// One epoch.
#[derive(Clone)]
pub struct State {
    pub tree: Model,
    pub members: BTreeMap<u32, Leaf>,
    pub epoch: u64,
    pub extensions: ExtensionList,
    transcript: Vec<u8>,
    tag: Vec<u8>,
}

impl State {
    pub fn context(&self) -> Vec<u8> {
        let (header, epoch) = (vec![0, 1, 0, self.tree.suite as u8], self.epoch.to_be_bytes().to_vec());
        let hashes = [vector(&self.tree.hash()), vector(&self.transcript)].concat();
        [header, vector(GROUP_ID), epoch, hashes, extensions(&self.extensions)].concat()
    }

    /// A GroupInfo with this context and the encoded `tree`, which names the leaf `signer` and is signed by `key`.
    pub fn group_info_with(&self, tree: Vec<u8>, signer: u32, key: Key) -> Vec<u8> {
        let content =
            [self.context(), extensions(&[(2, tree)]), vector(&self.tag), signer.to_be_bytes().to_vec()]
                .concat();
        [vec![0, 1, 0, 4], content.clone(), key.sign("GroupInfoTBS", &content)].concat()
    }

    pub fn group_info(&self) -> Vec<u8> {
        let (index, leaf) = self.members.first_key_value().unwrap();
        self.group_info_with(self.tree.encode(), *index, leaf.signer)
    }
}

pub struct World {
    pub suite: Suite,
    pub state: State,
    pub judges: Judges,
    /// The proposals of this epoch by their reference.
    pending: BTreeMap<Vec<u8>, (Sender, Proposal)>,
    keys: Cell<u64>,
}

impl World {
    /// The key of the group's external sender.
    pub fn service(&self) -> Key {
        Key(self.suite, 0)
    }

    /// A group of one member.
    pub fn new(suite: Suite) -> Self {
        let creator = Leaf::new(Key(suite, 1), Key(suite, 2).public());
        let state = State {
            tree: Model { suite, nodes: vec![Node::Leaf(creator.encode(0, &[]))] },
            members: [(0, creator)].into(),
            epoch: 0,
            extensions: vec![external_sender(Key(suite, 0), 1)],
            transcript: Vec::new(),
            tag: hash(suite, b"tag"),
        };
        let judges = Judges::load(suite, &state.group_info()).1.unwrap();
        Self { suite, state, judges, pending: BTreeMap::new(), keys: Cell::new(2) }
    }

    /// Leaves 0 to 6 have members, except for the blank leaf 5. Leaf 3 is unmerged at the nodes 3 and 7.
    pub fn sample(suite: Suite) -> Self {
        let mut world = Self::new(suite);
        world.advance(&(0..6).fold(world.update(0), |commit, _| commit.with(world.add())));
        world.advance(&world.update(4).with(Proposal::Remove(3)).with(Proposal::Remove(5)));
        world.advance(&world.update(0));
        world.advance(&world.update(1).with(world.add()).without_path());
        world
    }

    pub fn key(&self) -> Key {
        Key(self.suite, self.keys.replace(self.keys.get() + 1) + 1)
    }

    pub fn package(&self) -> Package {
        let (init_key, leaf) = (self.key().public(), Leaf::new(self.key(), self.key().public()));
        let (suite, noise) = (self.suite as u16, Noise::default());
        Package { version: 1, suite, init_key, leaf, extensions: Vec::new(), signed_by: None, noise }
    }

    pub fn add(&self) -> Proposal {
        Proposal::Add(self.package())
    }

    pub fn add_with(&self, edit: impl FnOnce(&mut Package)) -> Proposal {
        let mut package = self.package();
        edit(&mut package);
        Proposal::Add(package)
    }

    pub fn external_init(&self) -> Proposal {
        Proposal::ExternalInit(self.key().public())
    }

    pub fn psk(&self, usage: Option<u8>) -> Proposal {
        Proposal::Psk { usage, nonce: hash(self.suite, &self.key().1.to_be_bytes()) }
    }

    /// A member's leaf with a new encryption key.
    pub fn renewed(&self, member: u32, source: Source) -> Leaf {
        Leaf { encryption_key: self.key().public(), source, ..self.state.members[&member].clone() }
    }

    pub fn frame(&self, sender: Sender, signer: Key) -> Frame {
        let (epoch, tag_bytes) = (self.state.epoch, self.state.tag.len());
        Frame { sender, signer, group_id: GROUP_ID.to_vec(), epoch, tag_bytes, noise: Noise::default() }
    }

    pub fn by(&self, member: u32) -> Frame {
        self.frame(Sender::Member(member), self.state.members[&member].signer)
    }

    fn commit_of(frame: Frame, leaf: Leaf) -> Commit {
        let path = Some(Path { leaf, root_key: None, extra_nodes: 0, extra_ciphertexts: 0 });
        Commit { frame, references: Vec::new(), proposals: Vec::new(), path }
    }

    /// A commit that only updates a member's keys.
    pub fn update(&self, member: u32) -> Commit {
        Self::commit_of(self.by(member), self.renewed(member, Source::Commit))
    }

    /// The external commit of a new client.
    pub fn join(&self) -> Commit {
        let leaf = Leaf { source: Source::Commit, ..self.package().leaf };
        Self::commit_of(self.frame(Sender::NewMemberCommit, leaf.signer), leaf).with(self.external_init())
    }

    /// The external commit by which a member replaces its own leaf.
    pub fn rejoin(&self, member: u32) -> Commit {
        let leaf = self.renewed(member, Source::Commit);
        let commit = Self::commit_of(self.frame(Sender::NewMemberCommit, leaf.signer), leaf);
        commit.with(self.external_init()).with(Proposal::Remove(member))
    }

    /// Returns the message, and its wire format, content and signature.
    fn sign(&self, frame: &Frame, content_type: u8, body: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (sender, context) = match frame.sender {
            Sender::Member(leaf) => ([&[1][..], &leaf.to_be_bytes()].concat(), self.state.context()),
            Sender::External(index) => ([&[2][..], &index.to_be_bytes()].concat(), Vec::new()),
            Sender::NewMemberProposal => (vec![3], Vec::new()),
            Sender::NewMemberCommit => (vec![4], self.state.context()),
        };
        let content =
            [&vector(&frame.group_id)[..], &frame.epoch.to_be_bytes(), &sender, &[0, content_type], body]
                .concat();
        let content = [vec![0, 1, 0, 1], frame.noise.apply(content)].concat();
        let signed =
            [content.clone(), frame.signer.sign("FramedContentTBS", &[content, context].concat())].concat();
        let tags = usize::from(content_type == 3) + usize::from(frame.sender.leaf().is_some());
        ([signed.clone(), vector(&vec![7; frame.tag_bytes]).repeat(tags)].concat(), signed[2..].to_vec())
    }

    /// Submits a proposal without keeping it.
    pub fn try_proposal(&mut self, frame: &Frame, proposal: &Proposal) -> Verdict {
        let (message, _) = self.sign(frame, 2, &proposal.encode(frame.sender));
        self.judges.submit(&message, false)
    }

    /// Submits a valid proposal, and returns its reference.
    pub fn propose(&mut self, frame: Frame, proposal: Proposal) -> Vec<u8> {
        let (verdict, reference) = self.keep_proposal(frame, proposal);
        verdict.assert_all_accept();
        reference
    }

    /// Submits a proposal, which the judges that accept it keep. Also returns its reference.
    pub fn keep_proposal(&mut self, frame: Frame, proposal: Proposal) -> (Verdict, Vec<u8>) {
        let (message, reference) = self.encode_proposal(frame, proposal);
        (self.judges.submit(&message, true), reference)
    }

    /// The message and its reference, to which commits can refer from now on.
    pub fn encode_proposal(&mut self, frame: Frame, proposal: Proposal) -> (Vec<u8>, Vec<u8>) {
        let (message, content) = self.sign(&frame, 2, &proposal.encode(frame.sender));
        let reference = hash(self.suite, &[vector(b"MLS 1.0 Proposal Reference"), vector(&content)].concat());
        self.pending.insert(reference.clone(), (frame.sender, proposal));
        (message, reference)
    }

    /// Submits a commit without merging it.
    pub fn try_commit(&mut self, commit: &Commit) -> Verdict {
        let (message, _) = self.encode(commit);
        self.judges.submit(&message, false)
    }

    /// Merges a valid commit. All judges must arrive at the state of the model.
    pub fn advance(&mut self, commit: &Commit) {
        let (message, next) = self.encode(commit);
        self.judges.submit(&message, true).assert_all_accept();
        self.judges.assert_state(&next.context(), &next.tree.encode());
        self.state = next;
        self.pending.clear();
    }

    /// The message, and the state after it if it is valid.
    pub fn encode(&self, commit: &Commit) -> (Vec<u8>, State) {
        let sender = commit.frame.sender;
        let by_reference =
            commit.references.iter().filter_map(|reference| self.pending.get(reference).cloned());
        let proposals: Vec<_> =
            by_reference.chain(commit.proposals.iter().map(|proposal| (sender, proposal.clone()))).collect();
        let mut next = self.state.clone();
        let added = apply(&mut next, proposals);
        let path =
            commit.path.as_ref().map_or(vec![0], |path| self.encode_path(&mut next, sender, path, &added));
        let references = commit.references.iter().map(|reference| [vec![2], vector(reference)].concat());
        let values = commit.proposals.iter().map(|proposal| [vec![1], proposal.encode(sender)].concat());
        let list: Vec<u8> = references.chain(values).flatten().collect();
        let (message, content) = self.sign(&commit.frame, 3, &[vector(&list), path].concat());
        let interim = hash(self.suite, &[next.transcript, vector(&next.tag)].concat());
        next.transcript = hash(self.suite, &[interim, content].concat());
        (next.tag, next.epoch) = (vec![7; commit.frame.tag_bytes], next.epoch + 1);
        (message, next)
    }

    fn encode_path(&self, next: &mut State, sender: Sender, path: &Path, added: &[usize]) -> Vec<u8> {
        let index = sender.leaf().unwrap_or_else(|| next.tree.add(Vec::new()));
        let mut root_key = path.root_key.clone();
        let (parent_hash, mut nodes) =
            next.tree.set_path(index, || root_key.take().unwrap_or_else(|| self.key().public()));
        let leaf = path.leaf.encode(index, &parent_hash);
        if let Some(node) = next.tree.nodes.get_mut(2 * index as usize) {
            *node = Node::Leaf(leaf.clone());
        }
        next.members.insert(index, path.leaf.clone());
        nodes.reverse();
        nodes.resize(nodes.len().saturating_add_signed(path.extra_nodes), (self.key().public(), Vec::new()));
        let node = |(key, resolution): (Vec<u8>, Vec<usize>)| {
            let count = resolution.iter().filter(|node| !added.contains(node)).count();
            [vector(&key), vector(&[1, 7, 1, 7].repeat(count.saturating_add_signed(path.extra_ciphertexts)))]
                .concat()
        };
        [vec![1], leaf, vector(&nodes.into_iter().flat_map(node).collect::<Vec<_>>())].concat()
    }
}

/// Applies proposals in the order of RFC 9420 section 12.3, and returns the node indices of the added leaves.
fn apply(state: &mut State, proposals: Vec<(Sender, Proposal)>) -> Vec<usize> {
    let mut new_leaves = Vec::new();
    for (sender, proposal) in proposals {
        match (proposal, sender.leaf()) {
            (Proposal::Extensions(list), _) => state.extensions = list,
            (Proposal::Update(leaf), Some(index)) => {
                state.tree.replace(index, Node::Leaf(leaf.encode(index, &[])));
                state.members.insert(index, leaf);
            }
            (Proposal::Remove(index), _) => {
                state.tree.replace(index, Node::Blank);
                state.members.remove(&index);
            }
            (Proposal::Add(package), _) => new_leaves.push(package.leaf),
            _ => {}
        }
    }
    state.tree.truncate();
    let add = |leaf: Leaf| {
        let index = state.tree.add(leaf.encode(0, &[]));
        state.members.insert(index, leaf);
        2 * index as usize
    };
    new_leaves.into_iter().map(add).collect()
}

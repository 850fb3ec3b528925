//! The ratchet tree as a flat array without caches, written directly from RFC 9420. It shares no code with the crate under test.

use public_group::Suite;

use super::primitives::{hash, vector};

#[derive(Clone, Debug)]
pub enum Node {
    Blank,
    Leaf(Vec<u8>),
    Parent { key: Vec<u8>, parent_hash: Vec<u8>, unmerged: Vec<u32> },
}

impl Node {
    fn encode(&self) -> Option<Vec<u8>> {
        match self {
            Node::Blank => None,
            Node::Leaf(leaf) => Some(leaf.clone()),
            Node::Parent { key, parent_hash, unmerged } => {
                let unmerged: Vec<u8> = unmerged.iter().flat_map(|leaf| leaf.to_be_bytes()).collect();
                Some([vector(key), vector(parent_hash), vector(&unmerged)].concat())
            }
        }
    }
}

/// A new key, with the resolution of its copath child.
pub type PathNode = (Vec<u8>, Vec<usize>);

/// A full tree: the array has 2^n - 1 nodes.
#[derive(Clone, Debug)]
pub struct Model {
    pub suite: Suite,
    pub nodes: Vec<Node>,
}

fn children(node: usize) -> [usize; 2] {
    let distance = 1 << (node.trailing_ones() - 1);
    [node - distance, node + distance]
}

impl Model {
    fn root(&self) -> usize {
        self.nodes.len() / 2
    }

    /// The direct path of a leaf from the root down, each node with its copath child.
    pub fn path(&self, leaf: u32) -> Vec<(usize, usize)> {
        let (mut node, mut path) = (self.root(), Vec::new());
        while node % 2 == 1 {
            let [left, right] = children(node);
            let (next, other) = if 2 * (leaf as usize) < node { (left, right) } else { (right, left) };
            path.push((node, other));
            node = next;
        }
        path
    }

    pub fn resolution(&self, node: usize) -> Vec<usize> {
        match &self.nodes[node] {
            Node::Leaf(_) => vec![node],
            Node::Parent { unmerged, .. } => {
                [node].into_iter().chain(unmerged.iter().map(|leaf| 2 * *leaf as usize)).collect()
            }
            Node::Blank if node.is_multiple_of(2) => Vec::new(),
            Node::Blank => children(node).into_iter().flat_map(|child| self.resolution(child)).collect(),
        }
    }

    pub fn hash_of(&self, node: usize) -> Vec<u8> {
        let optional = self.nodes[node].encode().map_or(vec![0], |encoded| [vec![1], encoded].concat());
        let input = match node % 2 {
            0 => [vec![1], (node as u32 / 2).to_be_bytes().to_vec(), optional].concat(),
            _ => [vec![2], optional, children(node).map(|child| vector(&self.hash_of(child))).concat()]
                .concat(),
        };
        hash(self.suite, &input)
    }

    pub fn hash(&self) -> Vec<u8> {
        self.hash_of(self.root())
    }

    pub fn encode(&self) -> Vec<u8> {
        let length =
            self.nodes.iter().rposition(|node| !matches!(node, Node::Blank)).map_or(0, |last| last + 1);
        let node = |node: &Node| {
            let kind = if matches!(node, Node::Leaf(_)) { 1 } else { 2 };
            node.encode().map_or(vec![0], |encoded| [vec![1, kind], encoded].concat())
        };
        vector(&self.nodes[..length].iter().flat_map(node).collect::<Vec<_>>())
    }

    /// Replaces a leaf and blanks its direct path. A leaf outside the tree is ignored.
    pub fn replace(&mut self, leaf: u32, node: Node) {
        if let Some(place) = self.nodes.get_mut(2 * leaf as usize) {
            *place = node;
            self.path(leaf).into_iter().for_each(|(parent, _)| self.nodes[parent] = Node::Blank);
        }
    }

    pub fn truncate(&mut self) {
        while self.root() > 0 && self.nodes[self.root() + 1..].iter().all(|node| matches!(node, Node::Blank))
        {
            self.nodes.truncate(self.root());
        }
    }

    pub fn add(&mut self, encoded: Vec<u8>) -> u32 {
        let blank = self.nodes.iter().step_by(2).position(|node| matches!(node, Node::Blank));
        let leaf = blank.unwrap_or(self.root() + 1) as u32;
        if blank.is_none() {
            self.nodes.resize(2 * self.nodes.len() + 1, Node::Blank);
        }
        self.nodes[2 * leaf as usize] = Node::Leaf(encoded);
        for (parent, _) in self.path(leaf) {
            if let Node::Parent { unmerged, .. } = &mut self.nodes[parent] {
                unmerged.push(leaf);
                unmerged.sort_unstable();
            }
        }
        leaf
    }

    /// Sets the filtered direct path of a leaf. Returns the leaf's parent hash, and the new nodes from the root down.
    pub fn set_path(&mut self, leaf: u32, mut new_key: impl FnMut() -> Vec<u8>) -> (Vec<u8>, Vec<PathNode>) {
        let (mut parent_hash, mut filtered) = (Vec::new(), Vec::new());
        for (node, other) in self.path(leaf) {
            self.nodes[node] = Node::Blank;
            let resolution = self.resolution(other);
            if !resolution.is_empty() {
                let key = new_key();
                let below = hash(
                    self.suite,
                    &[vector(&key), vector(&parent_hash), vector(&self.hash_of(other))].concat(),
                );
                filtered.push((key.clone(), resolution));
                self.nodes[node] = Node::Parent {
                    key,
                    parent_hash: std::mem::replace(&mut parent_hash, below),
                    unmerged: Vec::new(),
                };
            }
        }
        (parent_hash, filtered)
    }
}

//! The hashes that the rules use. Servers and clients compute them identically.
//!
//! Each is SHA-256 over a label followed by the parts in order. Labels and byte strings are length-prefixed,
//! and integers take 8 bytes, all big-endian. Ids and hashes are their raw 32 bytes. Different inputs
//! therefore never have the same encoding.

use ring::digest::{Context, SHA256};

use crate::{
    content::{Commit, Content, Create, Entry, Policy},
    head::Head,
    ids::{ChainHash, ClientId, EntryId, GroupId, StateId},
    turns::Turns,
};

/// An environment variable that is accepted for compatibility and has no effect.
pub const INSTRUCTIONS_VARIABLE: &str = "CONCORDAT_SHA_INSTRUCTIONS";

/// The state in which a group begins: H("concordat create v1", group id, epoch, GroupInfo).
pub fn create_state_id(group_id: &GroupId, epoch: u64, group_info: &[u8]) -> StateId {
    StateId(
        Parts::new("concordat create v1").bytes(group_id.as_bytes()).int(epoch).bytes(group_info).finish(),
    )
}

/// The state that a commit leads to: H("concordat commit v1", parent state id, commit bytes).
pub fn commit_state_id(parent: &StateId, message: &[u8]) -> StateId {
    StateId(Parts::new("concordat commit v1").fixed(&parent.0).bytes(message).finish())
}

/// Computes the id of a submission's content, given the state in which it was created. For a create, pass the
/// resulting state.
///
/// A commit's id is the id of the resulting state. It covers only the commit's own bytes, so the same commit
/// with a different Welcome has the same id.
pub fn entry_id(state: &StateId, content: &Content) -> EntryId {
    let parts = |label| Parts::new(label).fixed(&state.0);
    let parts = match content {
        Content::Commit(commit) => return commit_state_id(state, &commit.message).into(),
        Content::Create(Create { kind, policy, group_info: _ }) => {
            let parts =
                parts("concordat create entry v1").int(kind.tag().into()).int(policy.past_epochs.into());
            retention_parts(parts, policy)
        }
        Content::Proposal { message } => parts("concordat proposal v1").bytes(message),
        Content::Application { message } => parts("concordat application v1").bytes(message),
        Content::PolicyChange { policy, turns } => {
            let parts = parts("concordat policy v1").int(policy.past_epochs.into());
            retention_parts(turns_parts(parts, turns.as_ref()), policy)
        }
        Content::Close => parts("concordat close v1"),
    };
    EntryId(parts.finish())
}

/// The parts of an entry that its chain hash covers.
#[derive(Clone, Copy, Debug)]
pub struct ChainLink<'a> {
    /// Sequence number of the entry.
    pub seq: u64,
    /// The epoch in which it was created.
    pub epoch: u64,
    /// [`Entry::state_id`]
    pub state_id: StateId,
    /// The submitter.
    pub author: Option<&'a ClientId>,
    /// The payload.
    pub content: &'a Content,
}

impl<'a> From<&'a Entry> for ChainLink<'a> {
    fn from(entry: &'a Entry) -> Self {
        ChainLink {
            seq: entry.seq,
            epoch: entry.epoch,
            state_id: entry.state_id,
            author: entry.author.as_ref(),
            content: &entry.content,
        }
    }
}

/// The chain hash after one more entry:
/// H("concordat chain v1", previous, seq, kind, epoch, state id, author, every field of the content).
pub fn chain_hash(previous: &ChainHash, link: &ChainLink<'_>) -> ChainHash {
    let parts = Parts::new("concordat chain v1")
        .fixed(&previous.0)
        .int(link.seq)
        .int(link.content.kind().tag().into())
        .int(link.epoch)
        .fixed(&link.state_id.0)
        .bytes(link.author.map_or(&[], ClientId::as_bytes));
    ChainHash(content_parts(parts, link.content).finish())
}

/// A submission that may become the next entry of its group's log.
#[derive(Clone, Debug)]
pub struct Next {
    /// The head that it would follow.
    pub head: Head,
    /// The submitter.
    pub author: ClientId,
    /// The payload, created in the head's epoch.
    pub content: Content,
}

impl Next {
    fn link(&self, id: EntryId) -> ChainLink<'_> {
        let Self { head, author, content } = self;
        let state_id = if let Content::Commit(_) = content { id.as_state() } else { head.state_id };
        ChainLink { seq: head.seq + 1, epoch: head.epoch, state_id, author: Some(author), content }
    }
}

/// The hashes of an entry that follows the one with the chain hash `after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The chain hash before the entry.
    pub after: ChainHash,
    /// [`entry_id`]
    pub id: EntryId,
    /// [`chain_hash`]
    pub chain: ChainHash,
}

impl Expected {
    /// Computes the hashes that each submission would get as the next entry of its group.
    pub fn of_all(all: &[Next]) -> Vec<Expected> {
        let of = |next: &Next| {
            let (after, id) = (next.head.chain, entry_id(&next.head.state_id, &next.content));
            Expected { after, id, chain: chain_hash(&after, &next.link(id)) }
        };
        all.iter().map(of).collect()
    }
}

fn content_parts(parts: Parts, content: &Content) -> Parts {
    match content {
        Content::Create(Create { kind, policy, group_info }) => {
            let parts = parts.int(kind.tag().into()).int(policy.past_epochs.into()).bytes(group_info);
            retention_parts(parts, policy)
        }
        Content::Commit(Commit { message, welcome, group_info, recipients }) => recipients.iter().fold(
            parts.bytes(message).bytes(welcome).bytes(group_info).int(recipients.len() as u64),
            |parts, to| parts.bytes(to.client_id.as_bytes()).bytes(to.key_package_ref.as_bytes()),
        ),
        Content::Proposal { message } | Content::Application { message } => parts.bytes(message),
        Content::PolicyChange { policy, turns } => {
            retention_parts(turns_parts(parts.int(policy.past_epochs.into()), turns.as_ref()), policy)
        }
        Content::Close => parts,
    }
}

/// Nothing at all for a policy that leaves retention to the cluster. Nothing follows.
fn retention_parts(parts: Parts, policy: &Policy) -> Parts {
    match policy.has_retention() {
        true => parts.int(policy.retain_entries).int(policy.retain_hours.into()),
        false => parts,
    }
}

/// Nothing at all for a policy without turns. At least three numbers with them, so what may follow is told apart.
fn turns_parts(parts: Parts, turns: Option<&Turns>) -> Parts {
    let Some(Turns { turn_ms, order }) = turns else { return parts };
    let parts = parts.int(u64::from(*turn_ms)).int(order.len() as u64);
    order.iter().fold(parts, |parts, client| parts.bytes(client.as_bytes()))
}

/// Hashes a label and then one part after another.
pub(crate) struct Parts(Context);

impl Parts {
    pub(crate) fn new(label: &str) -> Self {
        Parts(Context::new(&SHA256)).bytes(label.as_bytes())
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.0.finish().as_ref());
        hash
    }

    pub(crate) fn bytes(self, bytes: &[u8]) -> Self {
        self.int(bytes.len() as u64).fixed(bytes)
    }

    pub(crate) fn int(self, value: u64) -> Self {
        self.fixed(&value.to_be_bytes())
    }

    pub(crate) fn fixed(mut self, bytes: &[u8]) -> Self {
        self.0.update(bytes);
        self
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{GroupKind, MemoryLog, Submission};

    #[test]
    fn expected_hashes_are_those_of_the_log() {
        let (mut log, author) = (MemoryLog::new(), ClientId::new("ann").unwrap());
        let mut append = |epoch, content| {
            let (group_id, author) = (GroupId::new("group").unwrap(), author.clone());
            log.apply(&Submission { group_id, author, epoch, parent_state_id: None, content });
            *log.current().unwrap()
        };
        let create = Create { kind: GroupKind::Mls, policy: Policy::default(), group_info: "info".into() };
        let mut head = append(0, Content::Create(create));
        for length in 1..20 {
            let (message, (welcome, group_info, recipients)) =
                (Bytes::from(vec![7; length * 37]), <_>::default());
            let content = match length % 2 {
                0 => Content::Application { message },
                _ => Content::Commit(Commit { message, welcome, group_info, recipients }),
            };
            let next = Next { head, author: author.clone(), content: content.clone() };
            head = append(head.epoch, content);
            assert_eq!(Expected::of_all(&[next])[0].chain, head.chain);
        }
    }
}

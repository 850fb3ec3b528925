//! openraft's type parameters, chosen once. Nothing outside `raft/` and `storage/` names openraft's own types.

use std::{fmt, sync::Arc};

use concordat_proto::ordering::v1::Outcome;
use openraft::{OptionalSend, type_config::alias};

use crate::types::{NodeId, NodeInfo, Proposed};

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposed;
    type R = Applied;
    type NodeId = NodeId;
    type Node = NodeInfo;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, NodeInfo>;
    type Payload = openraft::EntryPayload<Proposed, Membership>;
    type Entry =
        openraft::impls::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = Responder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::AnyError;
}

/// A position in a shard's Raft log.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// A vote of a shard.
pub type Vote = alias::VoteOf<TypeConfig>;
/// An entry of a shard's Raft log.
pub type LogEntry = alias::EntryOf<TypeConfig>;
/// Who votes and who learns in a shard.
pub type Membership = openraft::Membership<NodeId, NodeInfo>;
/// A membership and the entry that holds it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;

/// What applying a log entry answers.
#[derive(Clone, Default)]
pub struct Applied(pub Outcome);

impl fmt::Debug for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Applied")
    }
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Applied")
    }
}

/// Takes the results of many proposals, without a task or a channel for each; a token that its owner chose tells them apart.
pub trait ResultSink<T>: Send + Sync {
    /// The proposal came to an end; without a result nobody will ever tell what became of it, because Raft stopped. Called from inside
    /// Raft's own tasks: must be quick and must never block.
    fn complete(&self, token: u64, result: Option<T>);
}

/// openraft's responder: a token and the sink that knows it.
pub struct Responder<T: OptionalSend + 'static> {
    sink: Option<Arc<dyn ResultSink<T>>>,
    token: u64,
}

impl<T: OptionalSend + 'static> Responder<T> {
    /// Answers to `sink` under `token`.
    pub fn new(sink: Arc<dyn ResultSink<T>>, token: u64) -> Self {
        Self { sink: Some(sink), token }
    }
}

impl<T: OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T> for Responder<T> {
    fn on_commit(&mut self, _log_id: LogId) {}

    fn on_complete(mut self, result: T) {
        if let Some(sink) = self.sink.take() {
            sink.complete(self.token, Some(result));
        }
    }
}

impl<T: OptionalSend + 'static> Drop for Responder<T> {
    fn drop(&mut self) {
        if let Some(sink) = self.sink.take() {
            sink.complete(self.token, None);
        }
    }
}

impl<T: OptionalSend + 'static> fmt::Debug for Responder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Responder({})", self.token)
    }
}

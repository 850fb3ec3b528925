//! The refusals that the API and the state machine have in common.

use concordat_proto::log::v1::{Reason, Refused};

use crate::types::ShardId;

/// A refusal with a reason of the log's API.
pub(crate) fn refused(reason: Reason, message: impl Into<String>) -> Refused {
    Refused { reason: reason.into(), message: message.into(), metadata: Default::default() }
}

/// This node does not store the shard, so it cannot say what exists there.
pub(crate) fn wrong_shard(shard: ShardId) -> Refused {
    let mut refused = refused(
        Reason::WrongShard,
        format!("this node does not store shard {shard}: ask a node of that shard's cell"),
    );
    refused.metadata.insert("shard".into(), shard.to_string());
    refused
}

/// A refusal that names a bound.
pub(crate) fn too_large(what: &str, limit: usize, got: usize) -> Refused {
    let mut refused =
        refused(Reason::TooLarge, format!("{what} is {got} long, the limit is {limit}: send less"));
    refused.metadata.insert("limit".into(), limit.to_string());
    refused.metadata.insert("got".into(), got.to_string());
    refused
}

/// A refusal that says what was expected and what came.
pub(crate) fn malformed(what: &str, expected: &str, got: impl ToString) -> Refused {
    let got = got.to_string();
    let mut refused = refused(Reason::Malformed, format!("{what} must be {expected}, got {got}"));
    refused.metadata.insert("expected".into(), expected.into());
    refused.metadata.insert("got".into(), got);
    refused
}

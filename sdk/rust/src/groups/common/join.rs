//! The inputs of a join: a Welcome, or the GroupInfo for an external commit.

use group_log::{ChainHash, GroupId, GroupKind, Policy, StateId, hash, person::person_of};
use openmls::prelude::{
    MlsGroup, MlsMessageBodyIn, MlsMessageIn, PublicMessageIn, RatchetTreeIn, Welcome,
    group_info::VerifiableGroupInfo, tls_codec::Deserialize,
};

use super::{AcceptedEntry, identity::Identity, leaves::has_leaf, work::mls_group_id};
use crate::{
    error::Error,
    model::{ExternalJoinReason, Intent},
    store::{GroupRecord, Pending, PendingKind, Position, Provenance, Status},
};

/// A Welcome, and the place in the log where it was accepted.
#[derive(Clone)]
pub(crate) struct Invitation {
    pub(crate) group: GroupId,
    pub(crate) kind: GroupKind,
    pub(crate) welcome: Vec<u8>,
    pub(crate) entry: AcceptedEntry,
    pub(crate) provenance: Option<Provenance>,
    pub(crate) seq: u64,
    pub(crate) chain: ChainHash,
    pub(crate) epoch: u64,
    pub(crate) state: StateId,
    /// For a Welcome from a branch: where that departs from the log.
    pub(crate) fork_point: Option<Position>,
    /// The client stands in a state that leads nowhere for it. It leaves that one, and keeps it to read.
    pub(crate) leaves_branch: bool,
}

pub(crate) fn read_welcome(message: &[u8]) -> Result<Welcome, Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("joining by a Welcome", e);
    match MlsMessageIn::tls_deserialize_exact(message).map_err(|e| failed(&e))?.extract() {
        MlsMessageBodyIn::Welcome(welcome) => Ok(welcome),
        _ => Err(failed(&"it has the wrong message type")),
    }
}

impl Invitation {
    /// Refuses a Welcome that leads to another state than the accepted one.
    pub(crate) fn check(&self, joined: &MlsGroup) -> Result<(), Error> {
        if *joined.group_id() != mls_group_id(&self.group) || joined.epoch().as_u64() != self.epoch {
            return Err(Error::Protocol("the Welcome's group or epoch does not match its envelope".into()));
        }
        self.entry.check(joined)
    }

    /// Its place in the log.
    pub(crate) fn position(&self) -> Position {
        Position { seq: self.seq, chain: self.chain, epoch: self.epoch, state: self.state }
    }
}

/// The newest GroupInfo of a group, and the head that it belongs to.
#[derive(Clone)]
pub(crate) struct External {
    pub(crate) group: GroupId,
    pub(crate) kind: GroupKind,
    pub(crate) policy: Policy,
    pub(crate) group_info: Vec<u8>,
    pub(crate) seq: u64,
    pub(crate) chain: ChainHash,
    pub(crate) epoch: u64,
    pub(crate) state: StateId,
    pub(crate) void_seq: u64,
    /// Proposals of members who wait to be gone.
    pub(crate) self_removes: Vec<Vec<u8>>,
    /// The gateway's roster awaits this client, so it may join although the tree has no leaf of its own or of its person.
    pub(crate) is_awaited: bool,
}

/// What an external commit starts from.
pub(crate) struct Published {
    pub(crate) group_info: VerifiableGroupInfo,
    pub(crate) tree: RatchetTreeIn,
}

impl External {
    pub(crate) fn proposals(&self) -> Vec<PublicMessageIn> {
        let read = |message: &Vec<u8>| match MlsMessageIn::tls_deserialize_exact(message).ok()?.extract() {
            MlsMessageBodyIn::PublicMessage(message) => Some(message),
            _ => None,
        };
        self.self_removes.iter().filter_map(read).collect()
    }

    /// The GroupInfo and its ratchet tree, not verified yet.
    pub(crate) fn read(&self) -> Result<Published, Error> {
        let failed = |e: &dyn std::fmt::Display| Error::mls("joining by an external commit", e);
        let (message, tree_apart) = group_log::group_info::split(&self.group_info);
        let message = MlsMessageIn::tls_deserialize_exact(message).map_err(|e| failed(&e))?;
        let MlsMessageBodyIn::GroupInfo(group_info) = message.extract() else {
            return Err(failed(&"the GroupInfo has the wrong message type"));
        };
        if *group_info.group_id() != mls_group_id(&self.group) || group_info.epoch().as_u64() != self.epoch {
            return Err(Error::Protocol("the GroupInfo's group or epoch does not match the head".into()));
        }
        let tree = match (group_info.extensions().ratchet_tree(), tree_apart) {
            (Some(extension), _) => extension.ratchet_tree().clone(),
            (None, Some(tree)) => RatchetTreeIn::tls_deserialize_exact(tree).map_err(|e| failed(&e))?,
            (None, None) => return Err(failed(&"the GroupInfo has no ratchet tree")),
        };
        Ok(Published { group_info, tree })
    }

    /// What is remembered of the group while the external commit `message` is pending, and the state that it leads to.
    pub(crate) fn record(&self, message: Vec<u8>, group_info: Vec<u8>) -> (StateId, GroupRecord) {
        let External { seq, chain, epoch, state: parent, .. } = *self;
        let state = hash::commit_state_id(&parent, &message);
        let at = Position { seq, chain, epoch, state: parent };
        let mut record = GroupRecord::new(Status::Joining, self.kind, self.policy, at);
        let mut pending = Pending::new(PendingKind::ExternalCommit, Intent::default(), epoch, parent, state);
        pending.message = message;
        pending.group_info = group_info;
        record.pending = Some(pending);
        record.awaits_name = true;
        record.after_void = self.void_seq;
        (state, record)
    }
}

impl ExternalJoinReason {
    /// Refuses whoever is not in the group that it wants back into.
    pub(crate) fn check(self, tree: &RatchetTreeIn, me: &Identity) -> Result<(), Error> {
        let key = me.credential().signature_key;
        let there = match self {
            ExternalJoinReason::Requested | ExternalJoinReason::Unvouched => true,
            ExternalJoinReason::OwnGroup => {
                has_leaf(tree, |client, _| person_of(client) == person_of(me.client_id().as_bytes()))
            }
            ExternalJoinReason::Resync => has_leaf(tree, |_, signature_key| signature_key == key.as_slice()),
            ExternalJoinReason::Invited => has_leaf(tree, |client, _| client == me.client_id().as_bytes()),
        };
        if there { Ok(()) } else { Err(Error::NotMember("it was removed while it was offline".into())) }
    }
}

//! Joining a group: by a Welcome, or by an external commit to its newest GroupInfo.

use group_log::{ChainHash, GroupId, GroupKind, Policy, StateId, hash, person::person_of};
use openmls::prelude::{
    JoinBuilder, LeafNodeParameters, MlsGroup, MlsMessageBodyIn, MlsMessageIn, ProcessedWelcome,
    PublicMessageIn, RatchetTreeIn, Welcome, group_info::VerifiableGroupInfo, tls_codec::Deserialize,
};
use openmls_traits::OpenMlsProvider;

use super::{
    accepted::AcceptedEntry, commit::encode, create::join_config, intent::Intent, leaves::has_leaf,
    work::GroupWork,
};
use crate::{
    error::Error,
    event::EventKind,
    identity::{Identity, ROLES, capabilities},
    provider::{Provider, Values},
    store::{GroupRecord, Pending, PendingKind, Position, Provenance, Status},
    work::mls_group_id,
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

impl Invitation {
    pub(crate) fn read(&self) -> Result<Welcome, Error> {
        let failed = |e: &dyn std::fmt::Display| Error::mls("joining by a Welcome", e);
        let message = MlsMessageIn::tls_deserialize_exact(&self.welcome).map_err(|e| failed(&e))?;
        match message.extract() {
            MlsMessageBodyIn::Welcome(welcome) => Ok(welcome),
            _ => Err(failed(&"it has the wrong message type")),
        }
    }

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
}

/// What an external commit starts from.
pub(crate) struct Published {
    pub(crate) group_info: VerifiableGroupInfo,
    pub(crate) tree: RatchetTreeIn,
}

impl External {
    fn proposals(&self) -> Vec<PublicMessageIn> {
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

/// Why a client joins by an external commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum ExternalJoinReason {
    /// As one who was told of the group, or wants back into it.
    Requested,
    /// On request, into a state that no known member need have signed.
    Unvouched,
    /// As a member that cannot follow the log: whoever was removed meanwhile stays out.
    Resync,
    /// As one who was added, but cannot use the Welcome: whoever has no leaf any more stays out.
    Invited,
    /// As a device of a person who is in the group.
    OwnGroup,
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

/// Joins by a Welcome. `provider` holds the identity's values. Returns them without the KeyPackage that the Welcome used up.
pub(crate) fn join_welcome(
    provider: Provider,
    invitation: Invitation,
    old: Option<GroupWork>,
    policy: Policy,
    private_handshakes: bool,
) -> Result<(Values, GroupWork), Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("joining by a Welcome", e);
    let welcome = invitation.read()?;
    let before = provider.values();
    let config = join_config(policy, private_handshakes);
    let processed =
        ProcessedWelcome::new_from_welcome(&provider, &config, welcome).map_err(|e| failed(&e))?;
    // Other members' leaves may be older than the lifetimes that they once had: whoever is silent keeps nobody out.
    let mut builder = JoinBuilder::new(&provider, processed).skip_lifetime_validation();
    if let Some(tree) = invitation.entry.tree.clone() {
        builder = builder.with_ratchet_tree(tree);
    }
    let staged = builder.build().map_err(|e| failed(&e))?;
    let mls = staged.into_group(&provider).map_err(|e| failed(&e))?;
    invitation.check(&mls)?;

    // What was there before belongs to the identity, what is new to the group.
    let (identity, group) = split(&before, &provider.values());
    let provider = provider.replace(group);
    let mls = MlsGroup::load(provider.storage(), mls.group_id())
        .map_err(|e| failed(&e))?
        .ok_or_else(|| failed(&"lost"))?;
    let record = GroupRecord::new(Status::Active, invitation.kind, policy, invitation.position());
    let mut work = GroupWork::begin(invitation.group, record, provider, mls, old);
    work.events.push(EventKind::Joined { epoch: invitation.epoch });
    Ok((identity, work))
}

/// What is left of the identity's values, and what the group brought.
fn split(before: &Values, after: &Values) -> (Values, Values) {
    let (mut identity, mut group) = (Values::default(), Values::default());
    for (key, value) in after.iter() {
        let part = if before.get(key).is_some() { &mut identity } else { &mut group };
        part.insert(key.to_vec(), value.to_vec());
    }
    (identity, group)
}

/// Joins by an external commit (RFC 9420 section 12.4.3.2): the state after it is held, and pending until the log has the commit. A
/// leaf that this client has in the group already is replaced. Returns that state, too.
pub(crate) fn join_external(
    provider: Provider,
    me: &Identity,
    external: External,
    Published { group_info, tree }: Published,
    old: Option<GroupWork>,
    private_handshakes: bool,
) -> Result<(StateId, GroupWork), Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("joining by an external commit", e);
    let commit = |proposals| {
        let leaf = LeafNodeParameters::builder().with_capabilities(capabilities(me.ciphersuite())).build();
        MlsGroup::external_commit_builder()
            .with_proposals(proposals)
            .with_ratchet_tree(tree.clone())
            .with_config(join_config(external.policy, private_handshakes))
            .skip_lifetime_validation()
            .build_group(&provider, group_info.clone(), me.credential())
            .map_err(|e| failed(&e))?
            .leaf_node_parameters(leaf)
            .load_psks(provider.storage())
            .map_err(|e| failed(&e))?
            .create_group_info(true)
            .use_ratchet_tree_extension(true)
            .build(provider.rand(), provider.crypto(), me.signer(), |_| true)
            .map_err(|e| failed(&e))?
            .finalize(&provider)
            .map_err(|e| failed(&e))
    };
    // An external commit cannot name the heir of an admin who leaves.
    let has_roles = group_info.group_context().extensions().contains(ROLES);
    // Nobody's wish to leave keeps another out.
    let (mls, bundle) =
        commit(if has_roles { Vec::new() } else { external.proposals() }).or_else(|_| commit(Vec::new()))?;
    let (commit, _, group_info) = bundle.into_messages();
    let group_info = group_info.as_ref().map(encode).transpose()?.unwrap_or_default();
    let (state, record) = external.record(encode(&commit)?, group_info);
    Ok((state, GroupWork::begin(external.group, record, provider, mls, old)))
}

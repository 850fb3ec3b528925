//! Joining a group: by a Welcome, or by an external commit to its newest GroupInfo.

use group_log::{Policy, StateId};
use openmls::prelude::{JoinBuilder, LeafNodeParameters, MlsGroup, ProcessedWelcome};
use openmls_traits::OpenMlsProvider;

use super::work::GroupWork;
use crate::{
    error::Error,
    event::EventKind,
    groups::common::{
        External, Invitation, Published, encode,
        identity::{Identity, ROLES, capabilities},
        join_config,
        provider::Provider,
        read_welcome,
    },
    model::Values,
    store::{GroupRecord, Status},
};

/// Joins by a Welcome. `provider` holds the identity's values. Returns them without the KeyPackage that the Welcome used up.
pub(crate) fn join_welcome(
    provider: Provider,
    invitation: Invitation,
    old: Option<GroupWork>,
    policy: Policy,
    private_handshakes: bool,
) -> Result<(Values, GroupWork), Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("joining by a Welcome", e);
    let welcome = read_welcome(&invitation.welcome)?;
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

//! A new group.

use group_log::{GroupId, GroupKind, Policy, StateId};
use openmls::prelude::MlsGroup;
use openmls_traits::OpenMlsProvider;

use super::work::GroupWork;
use crate::{
    error::Error,
    groups::common::{
        first_record,
        identity::{Identity, capabilities},
        provider::Provider,
        sender_ratchets, wire_format,
        work::mls_group_id,
    },
};

/// Makes the first state of a group, and returns it; it is pending until the log has its create entry.
pub(crate) fn create(
    provider: Provider,
    me: &Identity,
    group: GroupId,
    kind: GroupKind,
    policy: Policy,
    private_handshakes: bool,
) -> Result<(StateId, GroupWork), Error> {
    let mls = MlsGroup::builder()
        .with_group_id(mls_group_id(&group))
        .ciphersuite(me.ciphersuite())
        .with_capabilities(capabilities(me.ciphersuite()))
        .with_wire_format_policy(wire_format(private_handshakes))
        .use_ratchet_tree_extension(true)
        .max_past_epochs(policy.past_epochs as usize)
        .sender_ratchet_configuration(sender_ratchets())
        .build(&provider, me.signer(), me.credential())
        .map_err(|e| Error::mls("creating a group", e))?;
    let group_info = mls
        .export_group_info(provider.crypto(), me.signer(), true)
        .map_err(|e| Error::mls("exporting a GroupInfo", e))?
        .to_bytes()
        .map_err(|e| Error::mls("encoding a GroupInfo", e))?;

    let (state, record) = first_record(&group, kind, policy, mls.epoch().as_u64(), group_info);
    Ok((state, GroupWork::begin(group, record, provider, mls, None)))
}

//! A new group.

use group_log::{GroupId, GroupKind, Policy, StateId};
use openmls::prelude::MlsGroupCreateConfig;
use openmls_rust_crypto::RustCrypto;
use rusqlite::Connection;

use super::{
    follow::NOWHERE,
    work::{BranchWork, begin},
};
use crate::{
    demls::{DemlsGroup, states::StateChange},
    error::Error,
    groups::common::{
        encode, first_record,
        identity::{Identity, capabilities},
        sender_ratchets, wire_format,
        work::mls_group_id,
    },
};

/// Makes the first state of a group, and returns it; it is pending until the log has its create entry.
pub(crate) fn create<'a>(
    db: &'a Connection,
    crypto: &'a RustCrypto,
    me: &Identity,
    group: GroupId,
    policy: Policy,
    private_handshakes: bool,
) -> Result<(StateId, BranchWork<'a>), Error> {
    let config = MlsGroupCreateConfig::builder()
        .ciphersuite(me.ciphersuite())
        .capabilities(capabilities(me.ciphersuite()))
        .wire_format_policy(wire_format(private_handshakes))
        .use_ratchet_tree_extension(true)
        .sender_ratchet_configuration(sender_ratchets())
        .build();
    let id = mls_group_id(&group);
    let mut first = DemlsGroup::create(crypto, me.signer(), &config, id, me.credential())?;
    let group_info = encode(&first.group_info(crypto, me.signer(), true)?)?;
    let epoch = first.mls().epoch().as_u64();
    let (state, record) = first_record(&group, GroupKind::Demls, policy, epoch, group_info);
    let mut work = begin(db, crypto, group, record, None, None)?;
    work.store(StateChange::new().put(state, Some(NOWHERE), first.state()?))?;
    Ok((state, work))
}

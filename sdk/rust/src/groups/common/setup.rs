//! The first record of a group, and the settings of its MLS state.

use group_log::{ChainHash, GroupId, GroupKind, Policy, StateId, hash};
use openmls::prelude::{
    MIXED_CIPHERTEXT_WIRE_FORMAT_POLICY, MIXED_PLAINTEXT_WIRE_FORMAT_POLICY, MlsGroupJoinConfig,
    MlsMessageOut, SenderRatchetConfiguration, WireFormatPolicy,
};

use crate::{
    error::Error,
    limits::{OUT_OF_ORDER_MESSAGES, SKIPPED_MESSAGES},
    model::Intent,
    store::{GroupRecord, Pending, PendingKind, Position, Status},
};

/// What is remembered of a new group, and the first state of it, which a GroupInfo describes.
pub(crate) fn first_record(
    group: &GroupId,
    kind: GroupKind,
    policy: Policy,
    epoch: u64,
    group_info: Vec<u8>,
) -> (StateId, GroupRecord) {
    let state = hash::create_state_id(group, epoch, &group_info);
    let nothing = StateId([0; 32]);
    let start = Position { seq: 0, chain: ChainHash::START, epoch, state: nothing };
    let mut record = GroupRecord::new(Status::Joining, kind, policy, start);
    let mut pending = Pending::new(PendingKind::Create, Intent::default(), epoch, nothing, state);
    pending.group_info = group_info;
    record.pending = Some(pending);
    (state, record)
}

/// The configuration of a group that is joined.
pub(crate) fn join_config(policy: Policy, private_handshakes: bool) -> MlsGroupJoinConfig {
    MlsGroupJoinConfig::builder()
        .wire_format_policy(wire_format(private_handshakes))
        .use_ratchet_tree_extension(true)
        .max_past_epochs(policy.past_epochs as usize)
        .sender_ratchet_configuration(sender_ratchets())
        .build()
}

/// How handshake messages travel: public ones can be validated by gateways, private ones hide who does what.
pub(crate) fn wire_format(private_handshakes: bool) -> WireFormatPolicy {
    if private_handshakes { MIXED_CIPHERTEXT_WIRE_FORMAT_POLICY } else { MIXED_PLAINTEXT_WIRE_FORMAT_POLICY }
}

/// The log gives one order to everybody, so messages of one sender are late only when submissions overtook one another.
pub(crate) fn sender_ratchets() -> SenderRatchetConfiguration {
    SenderRatchetConfiguration::new(OUT_OF_ORDER_MESSAGES, SKIPPED_MESSAGES)
}

pub(crate) fn encode(message: &MlsMessageOut) -> Result<Vec<u8>, Error> {
    message.to_bytes().map_err(|e| Error::mls("encoding a message", e))
}

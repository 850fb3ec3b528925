//! Whether members can resync by an external commit from a GroupInfo (RFC 9420 section 12.4.3.2).

use group_log::membership::Published;
use public_group::{
    Suite,
    wire::extension_type::{APPLICATION_ID, EXTERNAL_SENDERS, LAST_RESORT, REQUIRED_CAPABILITIES},
};

use super::GroupInfoIn;
use crate::limits::DMLS_EPOCH_BYTES;

/// The extension in which a DeMLS GroupInfo names its state.
const DMLS_EPOCH: u16 = 0xf0de;
/// Extensions that have no place in a GroupInfo. OpenMLS rejects one that has them.
const MISPLACED: [u16; 4] = [APPLICATION_ID, REQUIRED_CAPABILITIES, EXTERNAL_SENDERS, LAST_RESORT];

impl GroupInfoIn {
    /// What it offers to members that resync. Only the rules for roles ask for a usable `external_pub`.
    pub(crate) fn published(&self, has_roles: bool, is_demls: bool) -> Published {
        let has_tree = self.members.is_some() || self.without_tree.is_some();
        Published { has_tree, has_external_pub: has_roles && self.lets_members_in(is_demls) }
    }

    pub(super) fn has_dmls_epoch(&self) -> bool {
        let epoch = self.parsed().info.extensions.get(DMLS_EPOCH);
        epoch.is_some_and(|epoch| DMLS_EPOCH_BYTES.contains(&epoch.len()))
    }

    fn lets_members_in(&self, is_demls: bool) -> bool {
        let info = self.parsed().info;
        let key = Suite::try_from(info.context.cipher_suite).ok().zip(info.extensions.external_pub());
        info.extensions.iter().all(|(kind, _)| !MISPLACED.contains(&kind))
            && (self.has_dmls_epoch() || !is_demls)
            && key.is_some_and(|(suite, key)| suite.is_hpke_key(key))
    }
}

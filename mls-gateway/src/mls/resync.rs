//! Whether members can come back by an external commit from a GroupInfo (RFC 9420 section 12.4.3.2).

use std::collections::BTreeSet;

use group_log::membership::Published;
use mls_rs::{CipherSuiteProvider, CryptoProvider};
use mls_rs_crypto_rustcrypto::RustCryptoProvider;
use tls_codec::{Deserialize, VLBytes};

use super::parse::GroupInfoIn;
use crate::limits::DMLS_EPOCH_BYTES;

const EXTERNAL_PUB: u16 = 4;
/// The extension in which a DeMLS GroupInfo names its state.
const DMLS_EPOCH: u16 = 0xf0de;
/// Extensions of RFC 9420 and draft-ietf-mls-extensions that have no place in a GroupInfo. OpenMLS refuses one that has them.
const MISPLACED: [u16; 4] = [1, 3, 5, 10];

impl GroupInfoIn {
    /// What it offers to those who resync. Trying its key costs a key exchange, which only groups with roles pay.
    pub(crate) fn published(&self, has_roles: bool, is_demls: bool) -> Published {
        let has_tree = self.members.is_some() || self.without_tree.is_some();
        Published { has_tree, has_external_pub: has_roles && self.lets_members_in(is_demls).is_some() }
    }

    fn lets_members_in(&self, is_demls: bool) -> Option<()> {
        let (info, mut kinds) = (self.message.as_group_info()?, BTreeSet::new());
        let all =
            || info.extensions().iter().map(|of| (of.extension_type.raw_value(), &of.extension_data[..]));
        let find = |wanted| all().find_map(|(kind, data)| (kind == wanted).then_some(data));
        all().all(|(kind, _)| kinds.insert(kind) && !MISPLACED.contains(&kind)).then_some(())?;
        if is_demls {
            find(DMLS_EPOCH).filter(|epoch| DMLS_EPOCH_BYTES.contains(&epoch.len()))?;
        }
        let key = VLBytes::tls_deserialize_exact(find(EXTERNAL_PUB)?).ok()?;
        let suite = RustCryptoProvider::default().cipher_suite_provider(info.group_context().cipher_suite)?;
        suite.hpke_setup_s(&key.as_slice().to_vec().into(), &[]).ok().map(drop)
    }
}

//! The GroupInfo of a pending commit.

use openmls::{
    messages::group_info::GroupInfo,
    prelude::{
        Extension, MlsGroup, MlsMessageOut, RatchetTreeExtension,
        tls_codec::{Serialize, Size, VLByteSlice},
    },
};
use openmls_traits::{crypto::OpenMlsCrypto, signatures::Signer};

use crate::{
    error::Error,
    groups::common::{encode, work::lost},
};

/// The label of a GroupInfo's signature (RFC 9420 sections 5.1.2 and 12.4.3).
const LABEL: &[u8] = b"MLS 1.0 GroupInfoTBS";

/// Encodes the GroupInfo of the group's pending commit as an MLSMessage. If it lacks the ratchet tree, adds that and signs again.
///
/// OpenMLS leaves the tree out of the Welcome and the GroupInfo together, and a member that resyncs needs it in the GroupInfo. To have OpenMLS
/// export one, a second copy of the group would have to be loaded and merged, which takes longer than building the commit.
pub(super) fn with_pending_tree(
    crypto: &impl OpenMlsCrypto,
    mls: &MlsGroup,
    info: GroupInfo,
    signer: &impl Signer,
) -> Result<Vec<u8>, Error> {
    if info.extensions().ratchet_tree().is_some() {
        return encode(&info.into());
    }
    let tree = mls.pending_commit().ok_or_else(lost)?.export_ratchet_tree(crypto, mls.export_ratchet_tree());
    let tree = Extension::RatchetTree(RatchetTreeExtension::new(tree.map_err(failed)?.ok_or_else(lost)?));
    let extensions: Vec<_> = [tree].into_iter().chain(info.extensions().iter().cloned()).collect();

    // The message is: version and wire format, context, extensions, confirmation tag and signer, signature.
    let context_len = info.group_context().tls_serialized_len();
    let (extensions_len, signature_len) =
        (info.extensions().tls_serialized_len(), info.signature().tls_serialized_len());
    let info_len = info.tls_serialized_len();
    let old = encode(&MlsMessageOut::from(info))?;
    let (header, old) = old.split_at(old.len() - info_len);
    let mut signed = old[..context_len].to_vec();
    extensions.tls_serialize(&mut signed).map_err(failed)?;
    signed.extend(&old[context_len + extensions_len..info_len - signature_len]);

    let labelled = (VLByteSlice(LABEL), VLByteSlice(&signed)).tls_serialize_detached().map_err(failed)?;
    let signature = signer.sign(&labelled).map_err(|error| failed(format!("{error:?}")))?;
    let mut message = [header, &signed].concat();
    VLByteSlice(&signature).tls_serialize(&mut message).map_err(failed)?;
    Ok(message)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::mls("making a GroupInfo", error)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is the report")]
mod tests {
    use std::sync::Arc;

    use group_log::ClientId;
    use openmls::prelude::{KeyPackage, LeafNodeIndex};
    use openmls_traits::OpenMlsProvider;

    use super::*;
    use crate::{DEFAULT_CIPHERSUITE, Identity, Store, groups::common::provider::Provider, model::Values};

    #[test]
    fn it_equals_what_openmls_exports_after_the_merge_while_the_tree_grows_and_shrinks() {
        let provider = Provider::new(Arc::default(), Values::default());
        let mut names = 0..;
        let mut identity = || {
            let name = ClientId::new(format!("member-{}", names.next().unwrap())).unwrap();
            Identity::create(&mut Store::in_memory().unwrap(), name, DEFAULT_CIPHERSUITE).unwrap()
        };
        let me = identity();
        let builder = MlsGroup::builder().ciphersuite(DEFAULT_CIPHERSUITE);
        let mut mls = builder.build(&provider, me.signer(), me.credential()).unwrap();
        for (added, removed, has_path) in [
            (8, 0..0, true),
            (3, 0..0, false),
            (1, 2..12, true),
            (6, 0..0, false),
            (9, 4..9, true),
            (1, 1..3, true),
        ] {
            let guests: Vec<_> = (0..added).map(|_| identity()).collect();
            let packages = guests.iter().map(|guest| {
                let built = KeyPackage::builder().build(
                    DEFAULT_CIPHERSUITE,
                    &provider,
                    guest.signer(),
                    guest.credential(),
                );
                built.unwrap().into_key_package()
            });
            let builder =
                mls.commit_builder().propose_adds(packages).propose_removals(removed.map(LeafNodeIndex::new));
            let builder = builder.force_self_update(has_path).load_psks(provider.storage()).unwrap();
            let builder = builder.create_group_info(true).use_ratchet_tree_extension(false);
            let built = builder.build(provider.rand(), provider.crypto(), me.signer(), |_| true).unwrap();
            let info = built.stage_commit(&provider).unwrap().into_contents().2.unwrap();
            let made = with_pending_tree(provider.crypto(), &mls, info, me.signer()).unwrap();
            mls.merge_pending_commit(&provider).unwrap();
            // Ed25519 signatures are deterministic.
            assert!(
                made == encode(&mls.export_group_info(provider.crypto(), me.signer(), true).unwrap())
                    .unwrap()
            );
        }
    }
}

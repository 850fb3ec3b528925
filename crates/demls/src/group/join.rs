//! Joining a group with a Welcome or an external commit.

use openmls::prelude::{
    CredentialWithKey, JoinBuilder, KeyPackageBundle, LeafNodeParameters, MlsGroup, MlsGroupJoinConfig,
    ProcessedWelcome, RatchetTreeIn, Welcome,
    group_info::{GroupInfo, VerifiableGroupInfo},
};
use openmls_traits::{OpenMlsProvider as _, signatures::Signer, storage::StorageProvider as _};

use super::{DemlsGroup, checked};
use crate::{
    crypto::{Backend, Outcome, Role},
    error::DemlsError,
    key_schedule::DemlsEpoch,
    kv::{Kind, KvStorage},
    message::DemlsMessage,
    provider::DemlsProvider,
    public_keys::check_external_pub,
};

/// An external commit and the resulting state.
pub struct ExternalJoin {
    /// The commit, as a DMLSMessage. `next` is valid only after the commit is accepted.
    pub message: Vec<u8>,
    /// The GroupInfo of the new state.
    pub group_info: Option<GroupInfo>,
    /// The state after the commit.
    pub next: DemlsGroup,
}

impl DemlsGroup {
    /// Joins a group with a Welcome. `key_package` is the bundle for which the Welcome was created. Unless it
    /// is a last-resort KeyPackage, the caller must delete it in the same transaction that stores the new
    /// state.
    pub fn join<B: Backend>(
        backend: &B,
        config: &MlsGroupJoinConfig,
        welcome: Welcome,
        key_package: &KeyPackageBundle,
        ratchet_tree: Option<RatchetTreeIn>,
    ) -> Result<Self, DemlsError> {
        let values = KvStorage::default();
        let reference = key_package.key_package().hash_ref(backend);
        let reference = checked("the KeyPackage cannot be referenced", reference, &mut Outcome::default())?;
        values.write_key_package(&reference, key_package)?;
        let provider = DemlsProvider::new(backend, Role::Receiver, None, &values);
        let joined = ProcessedWelcome::new_from_welcome(&provider, config, welcome)
            .and_then(|processed| {
                // Other members' leaves may be older than the lifetimes that they once had: who is silent keeps nobody out.
                let builder = JoinBuilder::new(&provider, processed).skip_lifetime_validation();
                match ratchet_tree {
                    Some(tree) => builder.with_ratchet_tree(tree).build(),
                    None => builder.build(),
                }
            })
            .and_then(|staged| {
                let signer = staged.welcome_sender()?.credential().clone();
                Ok((staged.into_group(&provider)?, signer))
            });
        let mut outcome = provider.into_outcome();
        let (mls, signer) = checked("the group cannot be joined by this Welcome", joined, &mut outcome)?;
        values.delete_kind(Kind::KeyPackage);
        Ok(DemlsGroup { welcomed_by: Some(signer), ..Self::start(backend, mls, values, outcome)? })
    }

    /// Joins a group with an external commit. `epoch` is the `dmls_epoch` that came with the GroupInfo; a
    /// joiner cannot compute it. External commits supply their own init secret and bypass the PPRF.
    #[allow(clippy::too_many_arguments)]
    pub fn join_external<B: Backend>(
        backend: &B,
        signer: &impl Signer,
        config: &MlsGroupJoinConfig,
        group_info: VerifiableGroupInfo,
        ratchet_tree: Option<RatchetTreeIn>,
        epoch: &DemlsEpoch,
        credential: CredentialWithKey,
        leaf: LeafNodeParameters,
    ) -> Result<ExternalJoin, DemlsError> {
        check_external_pub(&group_info).map_err(DemlsError::mls("the external commit cannot be made"))?;
        let values = KvStorage::default();
        let provider = DemlsProvider::new(backend, Role::Author, None, &values);
        let mut builder =
            MlsGroup::external_commit_builder().with_config(config.clone()).skip_lifetime_validation();
        if let Some(tree) = ratchet_tree {
            builder = builder.with_ratchet_tree(tree);
        }
        let built = builder
            .build_group(&provider, group_info, credential)
            .map_err(boxed)
            .and_then(|builder| {
                builder.leaf_node_parameters(leaf).load_psks(provider.storage()).map_err(boxed)
            })
            .and_then(|builder| {
                builder
                    .create_group_info(true)
                    .build(provider.rand(), provider.crypto(), signer, |_| true)
                    .map_err(boxed)
            })
            .and_then(|builder| builder.finalize(&provider).map_err(boxed));
        let mut outcome = provider.into_outcome();
        let (mls, bundle) = built.map_err(|error| match outcome.error.take() {
            Some(reason) => reason,
            None => DemlsError::mls("the external commit cannot be made")(error),
        })?;
        let (commit, _, group_info) = bundle.into_contents();
        let message = DemlsMessage::encode(&commit, epoch)?;
        let next = Self::start(backend, mls, values, outcome)?;
        Ok(ExternalJoin { message, group_info, next })
    }
}

pub(super) fn boxed<E: std::error::Error + Send + Sync + 'static>(
    error: E,
) -> Box<dyn std::error::Error + Send + Sync> {
    error.into()
}

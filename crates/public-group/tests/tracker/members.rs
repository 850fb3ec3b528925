//! The tracker follows real OpenMLS members, which have the secrets that the forged groups lack.

use openmls::prelude::*;
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tls_codec::{Deserialize, Serialize};

use crate::{
    histories::seeds,
    support::judges::{load_epoch, track},
};

const SUITE: Ciphersuite = Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;
/// The confirmation tag and the membership tag end a member's commit.
const TAG_BYTES: usize = 2 * 33;

struct Client {
    provider: OpenMlsRustCrypto,
    signer: SignatureKeyPair,
    credential: CredentialWithKey,
}

impl Client {
    fn new() -> Self {
        let signer = SignatureKeyPair::new(SUITE.signature_algorithm()).unwrap();
        let credential = BasicCredential::new(signer.public().to_vec()).into();
        let credential = CredentialWithKey { credential, signature_key: signer.public().into() };
        Self { provider: OpenMlsRustCrypto::default(), signer, credential }
    }

    fn key_package(&self) -> KeyPackage {
        KeyPackage::builder()
            .build(SUITE, &self.provider, &self.signer, self.credential.clone())
            .unwrap()
            .into_key_package()
    }

    fn stage(&self, group: &mut MlsGroup, commit: &[u8]) -> Option<StagedCommit> {
        let message = MlsMessageIn::tls_deserialize_exact(commit).ok()?.try_into_protocol_message().ok()?;
        match group.process_message(&self.provider, message).ok()?.into_content() {
            ProcessedMessageContent::StagedCommitMessage(staged) => Some(*staged),
            _ => None,
        }
    }
}

#[test]
fn the_tracker_has_the_tree_of_real_members_and_misses_only_faults_in_the_tags() {
    for seed in seeds() {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let builder = MlsGroupCreateConfig::builder().ciphersuite(SUITE).use_ratchet_tree_extension(true);
        let (config, first) =
            (builder.wire_format_policy(PURE_PLAINTEXT_WIRE_FORMAT_POLICY).build(), Client::new());
        let group = MlsGroup::new(&first.provider, &first.signer, &config, first.credential.clone()).unwrap();
        let info = group.export_group_info(first.provider.crypto(), &first.signer, true).unwrap();
        let mut tracker = public_group::PublicGroup::from(load_epoch(&info.to_bytes().unwrap()).unwrap());
        let mut members = vec![(first, group)];
        for _ in 0..40 {
            let (client, mut group) = members.swap_remove(random.random_range(0..members.len()));
            let removed: Vec<_> = members
                .extract_if(.., |_| random.random_ratio(1, 8))
                .map(|(_, of)| of.own_leaf_index())
                .collect();
            let added: Vec<_> = (0..random.random_range(0..3)).map(|_| Client::new()).collect();
            let Client { provider, signer, .. } = &client;
            let builder = group
                .commit_builder()
                .propose_removals(removed)
                .propose_adds(added.iter().map(Client::key_package));
            let builder = builder.force_self_update(random.random()).load_psks(provider.storage()).unwrap();
            let bundle = builder
                .build(provider.rand(), provider.crypto(), signer, |_| true)
                .unwrap()
                .stage_commit(provider)
                .unwrap();
            let commit = bundle.commit().to_bytes().unwrap();
            for _ in 0..10 {
                let (mut mutated, position) = (commit.clone(), random.random_range(0..commit.len()));
                mutated[position] ^= 1 << random.random_range(0..8);
                assert!(
                    track(&mut tracker, &mutated, false).is_err() || position >= commit.len() - TAG_BYTES,
                    "seed {seed}"
                );
            }
            track(&mut tracker, &commit, true).unwrap();
            group.merge_pending_commit(provider).unwrap();
            for (other, group) in &mut members {
                let staged = other.stage(group, &commit).unwrap();
                group.merge_staged_commit(&other.provider, staged).unwrap();
            }
            assert_eq!(
                tracker.epoch().tree().encode(),
                group.export_ratchet_tree().tls_serialize_detached().unwrap(),
                "seed {seed}"
            );
            let info = group.export_group_info(provider.crypto(), signer, true).unwrap();
            assert_eq!(
                load_epoch(&info.to_bytes().unwrap()).unwrap().context(),
                tracker.epoch().context(),
                "seed {seed}"
            );
            for newcomer in added {
                let welcome = bundle.welcome().unwrap().clone();
                let joined =
                    StagedWelcome::new_from_welcome(&newcomer.provider, config.join_config(), welcome, None)
                        .unwrap();
                let joined = joined.into_group(&newcomer.provider).unwrap();
                members.push((newcomer, joined));
            }
            members.push((client, group));
        }
    }
}

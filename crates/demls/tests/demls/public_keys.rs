//! An invalid public key harms only its owner.

use demls::{DemlsGroup, DemlsMessage, Processed, epoch_in};
use openmls::prelude::*;
use openmls_rust_crypto::{MemoryStorage, RustCrypto};

use crate::common::{recorder::Recorder, *};

/// Crypto whose HPKE key pair number `index` has an invalid public key.
fn spoiling(index: usize) -> Recorder {
    let keys = [vec![Some(vec![9; 31])], vec![None; index]].concat();
    Recorder { public_keys: keys.into(), ..Recorder::default() }
}

struct Faulty(Recorder, MemoryStorage);

impl OpenMlsProvider for Faulty {
    type CryptoProvider = Recorder;
    type RandProvider = RustCrypto;
    type StorageProvider = MemoryStorage;

    fn storage(&self) -> &MemoryStorage {
        &self.1
    }
    fn crypto(&self) -> &Recorder {
        &self.0
    }
    fn rand(&self) -> &RustCrypto {
        &self.0.inner
    }
}

#[test]
fn members_commit_resync_and_remove_although_a_leaf_has_an_invalid_key() {
    for (suite, policy) in demls::CIPHERSUITES.into_iter().flat_map(|suite| POLICIES.map(|of| (suite, of))) {
        let [ann, bob, mal] = ["ann", "bob", "mal"].map(|name| Client::with_suite(name, suite));
        let [anns, bobs, mut mals] = group_of(policy, &[&ann, &bob, &mal]).try_into().ok().unwrap();
        // The key of the root is derived first, and then that of the leaf.
        let spoiled = mals.commit(&spoiling(1), &mal.signer, |builder| builder).unwrap().message;
        let (mut anns, bobs) = (ann.follow(anns, &spoiled).next, bob.follow(bobs, &spoiled).next);
        assert_eq!(anns.members().last().unwrap().encryption_key, [9; 31]);

        let update = ann.commit(&mut anns, &[]);
        let bobs = bob.follow(bobs, &update.message).next;
        let mut anns = ann.settle(anns, update).next;
        assert!(agree(&[&anns, &bobs]));

        let info = received_group_info(&anns.group_info(&ann.crypto, &ann.signer, true).unwrap());
        let (epoch, config) = (epoch_in(&info).unwrap(), bob.join_config(policy));
        let (credential, leaf) = (bob.credential.clone(), LeafNodeParameters::default());
        let resync = DemlsGroup::join_external(
            &bob.crypto,
            &bob.signer,
            &config,
            info,
            None,
            &epoch,
            credential,
            leaf,
        )
        .unwrap();
        let mut anns = ann.follow(anns, &resync.message).next;

        let removal = anns
            .commit(&ann.crypto, &ann.signer, |builder| builder.propose_removals([LeafNodeIndex::new(2)]))
            .unwrap();
        assert_eq!(bob.follow(resync.next, &removal.message).next.members().count(), 2);
    }
}

#[test]
fn an_invalid_key_is_committed_neither_by_value_nor_by_reference() {
    let [ann, bob, mal] = ["ann", "bob", "mal"].map(Client::new);
    // The init key, and the key of the leaf.
    for index in 0..2 {
        let [mut anns, mut bobs] = group_of(POLICIES[1], &[&ann, &bob]).try_into().ok().unwrap();
        let faulty = Faulty(spoiling(index), MemoryStorage::default());
        let bundle =
            KeyPackage::builder().build(SUITE, &faulty, &mal.signer, mal.credential.clone()).unwrap();
        let package = bundle.key_package();
        let added = anns.commit(&ann.crypto, &ann.signer, |builder| builder.propose_adds([package.clone()]));
        assert!(added.is_err_and(|error| error.to_string().contains("invalid public key")));

        let add = bobs.propose_add(&bob.crypto, &bob.signer, package).unwrap();
        let update = bobs.propose_update(&spoiling(0), &bob.signer, LeafNodeParameters::default()).unwrap();
        for message in [add, update] {
            let processed = anns.process(&ann.crypto, DemlsMessage::decode(&message).unwrap());
            let Ok(Processed::Proposal(proposal)) = processed else { panic!("expected a proposal") };
            anns.accept_proposal(*proposal).unwrap();
        }
        let keys: Vec<_> =
            ann.commit(&mut anns, &[]).next.members().map(|of| of.encryption_key.len()).collect();
        assert_eq!(keys, [32, 32]);
    }
}

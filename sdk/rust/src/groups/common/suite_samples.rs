//! A stored group of each cipher suite still decrypts and commits. OpenMLS stores a suite by its name, so an update that renumbers one would
//! break such a group.
//!
//! `CONCORDAT_WRITE_REFERENCES` makes the test write the samples that are missing.

use std::{collections::BTreeMap, env, fs, path::Path, sync::Arc};

use openmls::prelude::{tls_codec::Deserialize, *};
use openmls_basic_credential::SignatureKeyPair;
use public_group::Suite;

use super::{identity::capabilities, provider::Provider};
use crate::model::Values;

#[derive(serde::Serialize, serde::Deserialize)]
struct Sample {
    /// What OpenMLS has stored for Ann and Bob, in hex.
    values: [BTreeMap<String, String>; 2],
    bobs_key: SignatureKeyPair,
    /// From Ann, in hex.
    message: String,
}

fn record(suite: Ciphersuite) -> Sample {
    let [(ann, anns_key, anns_credential), (bob, bobs_key, bobs_credential)] = ["ann", "bob"].map(|name| {
        let key = SignatureKeyPair::new(suite.signature_algorithm()).unwrap();
        let credential = BasicCredential::new(name.into()).into();
        let credential = CredentialWithKey { credential, signature_key: key.public().into() };
        (Provider::new(Arc::default(), Values::default()), key, credential)
    });
    let package = KeyPackage::builder().leaf_node_capabilities(capabilities(suite));
    let package = package.build(suite, &bob, &bobs_key, bobs_credential).unwrap();
    let group = MlsGroup::builder().ciphersuite(suite).with_capabilities(capabilities(suite));
    let group = group.with_group_id(GroupId::from_slice(b"sample")).use_ratchet_tree_extension(true);
    let mut group = group.build(&ann, &anns_key, anns_credential).unwrap();
    let (_, welcome, _) = group.add_members(&ann, &anns_key, &[package.key_package().clone()]).unwrap();
    group.merge_pending_commit(&ann).unwrap();
    let MlsMessageBodyIn::Welcome(welcome) = received(&welcome.to_bytes().unwrap()).extract() else {
        panic!()
    };
    let joining = StagedWelcome::new_from_welcome(&bob, &MlsGroupJoinConfig::default(), welcome, None);
    joining.unwrap().into_group(&bob).unwrap();
    let message = hex::encode(group.create_message(&ann, &anns_key, b"hello").unwrap().to_bytes().unwrap());
    let stored = |of: Provider| {
        of.values().0.iter().map(|(key, value)| (hex::encode(key), hex::encode(value))).collect()
    };
    Sample { values: [ann, bob].map(stored), bobs_key, message }
}

fn received(message: &[u8]) -> MlsMessageIn {
    MlsMessageIn::tls_deserialize_exact(message).unwrap()
}

#[test]
fn a_stored_group_of_each_suite_decrypts_and_commits() {
    for suite in Suite::ALL {
        let file = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join(format!("src/store/samples/suite-{}.json", suite.name()));
        if !file.exists() && env::var_os("CONCORDAT_WRITE_REFERENCES").is_some() {
            let sample = record(Ciphersuite::try_from(suite as u16).unwrap());
            fs::write(&file, serde_json::to_vec(&sample).unwrap()).unwrap();
        }
        let Sample { values, bobs_key, message } = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let [(ann, mut anns), (bob, mut bobs)] = values.map(|values| {
            let values =
                values.iter().map(|(key, value)| (hex::decode(key).unwrap(), hex::decode(value).unwrap()));
            let provider = Provider::new(Arc::default(), Values(values.collect()));
            let group = MlsGroup::load(provider.storage(), &GroupId::from_slice(b"sample")).unwrap().unwrap();
            (provider, group)
        });
        assert_eq!(u16::from(bobs.ciphersuite()), suite as u16);
        let process = |group: &mut MlsGroup, provider: &Provider, message: &[u8]| {
            let message = received(message).try_into_protocol_message().unwrap();
            group.process_message(provider, message).unwrap().into_content()
        };
        let read = process(&mut bobs, &bob, &hex::decode(message).unwrap());
        let ProcessedMessageContent::ApplicationMessage(read) = read else { panic!("{suite:?}") };
        assert_eq!(read.into_bytes(), b"hello");

        let update = bobs.self_update(&bob, &bobs_key, LeafNodeParameters::default()).unwrap();
        let commit = process(&mut anns, &ann, &update.commit().to_bytes().unwrap());
        assert!(matches!(commit, ProcessedMessageContent::StagedCommitMessage(_)), "{suite:?}");
    }
}

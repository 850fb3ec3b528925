//! GREASE extensions stay out of groups that have a member of the client libraries, and only out of those.

use concordat_proto::gateway::v1::SubmitRequest;
use group_log::roles;
use openmls::prelude::*;
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;

use crate::support::{client, create_request, fake::FakeCluster, gateway};

const GREASE: u16 = 0x3a3a;
const PRIVATE: u16 = 0xf2ee;

fn listing(types: &[u16]) -> Capabilities {
    Capabilities::builder().extensions(types.iter().copied().map(ExtensionType::Unknown).collect()).build()
}

#[tokio::test]
async fn a_grease_extension_is_refused_only_where_a_member_would_reject_it() {
    let cluster = FakeCluster::start(1).await;
    let gateway = gateway(&cluster.addresses()).await;
    let mut calls = client(&gateway, b"ann");
    for (listed, used, is_refused) in
        [(roles::EXTENSION, GREASE, true), (roles::EXTENSION, PRIVATE, false), (PRIVATE, GREASE, false)]
    {
        let (provider, signer) =
            (OpenMlsRustCrypto::default(), SignatureKeyPair::new(SignatureScheme::ED25519).unwrap());
        let credential = BasicCredential::new(b"ann".to_vec()).into();
        let mut group = MlsGroup::builder()
            .with_wire_format_policy(PURE_PLAINTEXT_WIRE_FORMAT_POLICY)
            .with_capabilities(listing(&[listed]))
            .build(
                &provider,
                &signer,
                CredentialWithKey { credential, signature_key: signer.public().into() },
            )
            .unwrap();
        let info = group.export_group_info(provider.crypto(), &signer, true).unwrap();
        calls.create_group(create_request(info.to_bytes().unwrap().into())).await.unwrap();

        let extensions =
            Extensions::from_vec(vec![Extension::Unknown(used, UnknownExtension(Vec::new()))]).unwrap();
        let leaf = LeafNodeParameters::builder()
            .with_capabilities(listing(&[listed, used]))
            .with_extensions(extensions);
        let update = group.self_update(&provider, &signer, leaf.build()).unwrap();
        let request =
            SubmitRequest { message: update.commit().to_bytes().unwrap().into(), ..SubmitRequest::default() };
        match calls.submit(request).await {
            Ok(_) => assert!(!is_refused),
            Err(error) => {
                assert!(is_refused && error.message().contains("GREASE extension 0x3a3a"), "{error}")
            }
        }
    }
}

//! A dishonest creator on plain OpenMLS. An invalid public key that a gateway could not see harms only its owner, and a proposal gives no consent.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{CreateGroupRequest, SubmitRequest, submit_response::Outcome},
    log::v1::{GroupKind, WelcomeRecipient},
};
use mls_client::{
    Client, DEFAULT_CIPHERSUITE, GroupId, GrpcTransport, Security, Transport,
    app::{App, Invitations, Settings},
    dimls::remote::Remote,
};
use openmls::prelude::{
    BasicCredential, CredentialWithKey, KeyPackage, MIXED_CIPHERTEXT_WIRE_FORMAT_POLICY, MlsGroup,
    MlsMessageBodyIn, MlsMessageIn, MlsMessageOut, OpenMlsProvider, ProtocolVersion, tls_codec::Deserialize,
};
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;
use testbed::key_package::ForgedKeyPackage;

use crate::{
    id,
    service::{Service, join, read},
    successor::{bytes, key_package},
};

/// The creator of a group, on plain OpenMLS. Its handshakes are private.
struct Creator {
    calls: std::sync::Arc<GrpcTransport>,
    provider: OpenMlsRustCrypto,
    signer: SignatureKeyPair,
    group: MlsGroup,
}

fn encode(message: MlsMessageOut) -> Bytes {
    message.to_bytes().unwrap().into()
}

impl Creator {
    async fn new(service: &Service, group: &GroupId) -> Self {
        let (calls, provider) = (service.transport("mal"), OpenMlsRustCrypto::default());
        let signer = SignatureKeyPair::new(DEFAULT_CIPHERSUITE.signature_algorithm()).unwrap();
        let credential = BasicCredential::new(b"mal".to_vec()).into();
        let group = MlsGroup::builder()
            .with_group_id(openmls::prelude::GroupId::from_slice(group.as_bytes()))
            .with_wire_format_policy(MIXED_CIPHERTEXT_WIRE_FORMAT_POLICY)
            .use_ratchet_tree_extension(true)
            .build(
                &provider,
                &signer,
                CredentialWithKey { credential, signature_key: signer.public().into() },
            )
            .unwrap();
        let group_info = encode(group.export_group_info(provider.crypto(), &signer, true).unwrap());
        let create = CreateGroupRequest { group_info, kind: GroupKind::Mls.into(), ..Default::default() };
        calls.create_group(create).await.unwrap();
        Self { calls, provider, signer, group }
    }

    fn read(&self, key_package: &[u8]) -> KeyPackage {
        let message = MlsMessageIn::tls_deserialize_exact(key_package).unwrap().extract();
        let MlsMessageBodyIn::KeyPackage(package) = message else { panic!("not a KeyPackage") };
        package.validate(self.provider.crypto(), ProtocolVersion::Mls10).unwrap()
    }

    async fn claim(&self, client: &Client) -> KeyPackage {
        self.read(&bytes(&key_package(&*self.calls, client.id()).await.0))
    }

    async fn submit(&self, request: SubmitRequest) {
        assert!(matches!(self.calls.submit(request).await.unwrap(), Outcome::Accepted(_)));
    }

    async fn add(&mut self, packages: &[KeyPackage]) {
        let (commit, welcome, info) = self.group.add_members(&self.provider, &self.signer, packages).unwrap();
        self.group.merge_pending_commit(&self.provider).unwrap();
        let recipient = |package: &KeyPackage| WelcomeRecipient {
            client_id: package.leaf_node().credential().serialized_content().to_vec().into(),
            key_package_ref: package.hash_ref(self.provider.crypto()).unwrap().as_slice().to_vec().into(),
        };
        self.submit(SubmitRequest {
            message: encode(commit),
            welcome: encode(welcome),
            group_info: encode(info.unwrap().into()),
            recipients: packages.iter().map(recipient).collect(),
            ..SubmitRequest::default()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_commits_no_proposed_add_until_its_user_has_accepted_the_invitation() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let mut settings = Settings::default();
    settings.invitations = Invitations::Ask;
    let remote = Remote::new("http://127.0.0.1:1", ann.id(), &Security::default()).unwrap();
    let _app = App::new(ann.clone(), remote, settings).unwrap();
    for (is_accepted, members) in [(false, 2), (true, 3)] {
        let group = GroupId::new(format!("accepted: {is_accepted}")).unwrap();
        let mut mal = Creator::new(&service, &group).await;
        let (anns, bobs) = (mal.claim(&ann).await, mal.claim(&bob).await);
        mal.add(&[anns]).await;
        join(&ann, &group).await;
        let (proposal, _) = mal.group.propose_add_member(&mal.provider, &mal.signer, &bobs).unwrap();
        mal.submit(SubmitRequest { message: encode(proposal), ..SubmitRequest::default() }).await;
        ann.sync(&group).await.unwrap();
        if is_accepted {
            ann.confirm_group(&group).unwrap();
        }
        ann.update(&group).await.unwrap();
        assert_eq!(ann.group(&group).unwrap().members.len(), members);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_go_on_beside_a_leaf_with_an_invalid_key_and_commit_no_further_one() {
    let service = Service::start().await;
    let (ann, bob, cy) =
        (service.client("ann").await, service.client("bob").await, service.client("cy").await);
    for encryption_key in [vec![0; 32], vec![9; 31]] {
        let group = GroupId::new(format!("a key of {} bytes", encryption_key.len())).unwrap();
        let mut mal = Creator::new(&service, &group).await;
        let forge = |name: &str, encryption_key| {
            mal.read(&ForgedKeyPackage { encryption_key, ..ForgedKeyPackage::new(name) }.encode())
        };
        let (ghost, proposed) = (forge("ghost", encryption_key), forge("proposed", vec![9; 30]));
        let (anns, bobs) = (mal.claim(&ann).await, mal.claim(&bob).await);
        // Ann gets the key in a commit, and Bob in the tree of his Welcome.
        mal.add(&[anns]).await;
        join(&ann, &group).await;
        mal.add(&[bobs, ghost]).await;
        join(&bob, &group).await;
        let (proposal, _) = mal.group.propose_add_member(&mal.provider, &mal.signer, &proposed).unwrap();
        mal.submit(SubmitRequest { message: encode(proposal), ..SubmitRequest::default() }).await;

        let members = async |client: &Client| client.sync(&group).await.unwrap().members.len();
        assert_eq!(members(&ann).await, 4);
        ann.update(&group).await.unwrap();
        assert_eq!(members(&bob).await, 4, "the proposal is left out");
        bob.rejoin(&group).await.unwrap();
        ann.invite(&group, &[id("cy")]).await.unwrap();
        join(&cy, &group).await;
        cy.remove(&group, &[id("ghost")]).await.unwrap();
        assert_eq!(members(&bob).await, 4);
        bob.send(&group, "hello").await.unwrap();
        assert_eq!(read(&ann, &group).await, ["bob: hello"]);
    }
    service.stop().await;
}

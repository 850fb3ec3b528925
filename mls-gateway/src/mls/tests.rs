//! When the gateway skips or defers a signature check, and what it checks instead.

use bytes::Bytes;
use concordat_proto::log::v1::{self as log, content::Content};
use group_log::{group_info::without_tree, roles};
use openmls::prelude::*;
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;

use super::{MessageKind, PublicState, SignatureCheck, Step, group_info};

/// The only member of a group.
struct Solo {
    provider: OpenMlsRustCrypto,
    signer: SignatureKeyPair,
    group: MlsGroup,
}

impl Solo {
    fn new(has_roles: bool) -> Self {
        let (provider, signer) =
            (OpenMlsRustCrypto::default(), SignatureKeyPair::new(SignatureScheme::ED25519).unwrap());
        let credential = CredentialWithKey {
            credential: BasicCredential::new(b"ann".to_vec()).into(),
            signature_key: signer.public().into(),
        };
        let extensions =
            has_roles.then(|| Extension::Unknown(roles::EXTENSION, UnknownExtension(Vec::new())));
        let group = MlsGroup::builder()
            .with_group_id(GroupId::from_slice(b"group"))
            .with_wire_format_policy(PURE_PLAINTEXT_WIRE_FORMAT_POLICY)
            .with_capabilities(
                Capabilities::builder().extensions(vec![ExtensionType::Unknown(roles::EXTENSION)]).build(),
            )
            .with_group_context_extensions(Extensions::from_vec(extensions.into_iter().collect()).unwrap())
            .build(&provider, &signer, credential)
            .unwrap();
        Self { provider, signer, group }
    }

    fn group_info(&self) -> Bytes {
        self.group
            .export_group_info(self.provider.crypto(), &self.signer, true)
            .unwrap()
            .to_bytes()
            .unwrap()
            .into()
    }

    /// A key update and its GroupInfo without the tree.
    fn update(&mut self) -> (Bytes, Bytes) {
        let bundle =
            self.group.self_update(&self.provider, &self.signer, LeafNodeParameters::default()).unwrap();
        self.group.merge_pending_commit(&self.provider).unwrap();
        (bundle.commit().to_bytes().unwrap().into(), without_tree(&self.group_info()).unwrap().into())
    }
}

/// Flips a bit in the signature, which ends a GroupInfo.
fn forged(group_info: &[u8]) -> Bytes {
    let mut bytes = group_info.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    bytes.into()
}

fn entry(content: Content, attached_info: Option<Bytes>) -> log::Entry {
    let attachments =
        attached_info.map(|group_info| Box::new(log::Attachments { group_info, ..Default::default() }));
    log::Entry { content: Some(log::Content { content: Some(content) }), attachments, ..Default::default() }
}

fn create(group_info: Bytes) -> log::Entry {
    entry(Content::Create(log::Create { group_info, ..Default::default() }), None)
}

fn lean((message, group_info): (Bytes, Bytes)) -> log::Entry {
    entry(Content::Commit(log::Commit { message, ..Default::default() }), Some(group_info))
}

#[test]
fn the_signature_of_a_group_info_is_deferred_only_for_a_repeated_key_update_without_roles() {
    for (has_roles, has_committed, when, is_deferred) in [
        (false, true, SignatureCheck::MayDefer, true),
        (false, true, SignatureCheck::Now, false),
        (false, false, SignatureCheck::MayDefer, false),
        (true, true, SignatureCheck::MayDefer, false),
    ] {
        let mut ann = Solo::new(has_roles);
        has_committed.then(|| ann.update());
        let state = PublicState::load(&ann.group_info(), false).unwrap();
        let (commit, info) = ann.update();
        let passes = |info: &Bytes| {
            state
                .verify::<Box<dyn std::error::Error>>(
                    MessageKind::Commit,
                    &commit,
                    (Some(&group_info(info).unwrap()), when),
                    None,
                )
                .is_ok()
        };
        assert_eq!(
            (passes(&info), passes(&forged(&info))),
            (true, is_deferred),
            "{has_roles}, {has_committed}, {when:?}"
        );
    }
}

#[test]
fn a_stored_group_info_that_no_gateway_has_verified_needs_a_valid_signature() {
    let info = Solo::new(false).group_info();
    assert!(PublicState::from_basis(&[create(info.clone())]).is_some());
    assert!(PublicState::from_basis(&[create(forged(&info))]).is_none());
}

#[test]
fn commits_that_are_replayed_without_checks_must_lead_to_the_verified_context() {
    let (mut ann, stranger) = (Solo::new(false), Solo::new(false));
    let (first, commits) = (ann.group_info(), [lean(ann.update()), lean(ann.update())]);
    let rebuilt = |start: &Bytes| {
        let from_basis = PublicState::from_basis(&[&[create(start.clone())], &commits[..]].concat());
        let step_by_step =
            PublicState::load(start, false).unwrap().replay(commits.iter().filter_map(Step::of));
        [from_basis, step_by_step].map(|state| state.map(|state| state.tree()))
    };
    let tree = PublicState::load(&ann.group_info(), false).unwrap().tree();
    assert_eq!(rebuilt(&first), [Some(tree.clone()), Some(tree)]);
    // The commits fit this group too, which has the same id, epoch and shape.
    assert_eq!(rebuilt(&stranger.group_info()), [None, None]);
}

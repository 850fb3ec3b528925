//! No commit ends a group: the gateway refuses it by name, or the other members continue and can remove its author.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, SubmitRequest, submit_response::Outcome},
    log::v1::{Head, Reason, WelcomeRecipient},
};
use futures::future::join_all;
use group_log::{Commit, Content, StateId, Submission, group_info, roles};
use mls_client::{
    CallError, Client, DEFAULT_CIPHERSUITE as SUITE, EventKind, GroupId, GroupKind, GroupView, GrpcTransport,
    LeftReason, NewGroup, Notice, Options, Rights, Status, Store, Transport,
};
use openmls::{
    credentials::NewSignerBundle,
    prelude::{
        BasicCredential, Capabilities, CredentialWithKey, Extension, ExtensionType, Extensions, KeyPackage,
        LeafNodeParameters, MIXED_CIPHERTEXT_WIRE_FORMAT_POLICY, MIXED_PLAINTEXT_WIRE_FORMAT_POLICY,
        MlsGroup, MlsGroupJoinConfig, MlsMessageBodyIn, MlsMessageIn, MlsMessageOut, OpenMlsCrypto,
        OpenMlsProvider, ProtocolVersion, StagedWelcome, UnknownExtension, WireFormatPolicy,
        tls_codec::{Deserialize, Serialize, VLByteSlice},
    },
};
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;
use testbed::ordering::group_command;

use crate::support::{
    DATA_SHARD, FaultyTransport, Member, QUIET, SITES, Service, assert_agreement, gather, id, impatient,
    simulate, simulate_seeds, texts, until,
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Handshakes {
    Public,
    Private,
    /// Public, in a group with roles.
    Roles,
}

/// What is wrong with a commit, apart from a tag that only members can check.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    None,
    NoGroupInfo,
    NoTree,
    NoExternalPub,
    WrongSignature,
    /// Of a lean commit, whose GroupInfo the gateway may check later.
    WrongLeanSignature,
    /// The GroupInfo is authentic, but requires a capability that no member has.
    ForgedContext,
    NoDmlsEpoch,
    NoPath,
    /// The gateway cannot verify the commit, and its GroupInfo has no `external_pub`.
    CustomProposal,
    /// The gateway cannot verify the commit, and its GroupInfo has a leaf that OpenMLS rejects.
    HiddenGrease,
    /// Nobody has its private key. The gateway cannot see that.
    WrongExternalPub,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    /// The gateway accepts the commit, and the members recover.
    Recover,
    Refuse(Reason),
    /// Older gateways accept it, so the members must also recover if it is in the log.
    Both(Reason),
    /// There is no such commit in this kind of group.
    Skip,
}

use Expected::{Both, Recover, Refuse, Skip};

const DENIED: Expected = Refuse(Reason::PermissionDenied);
const MALFORMED: Expected = Refuse(Reason::Malformed);
const INVALID: Expected = Refuse(Reason::InvalidCommit);
const OLD_MALFORMED: Expected = Both(Reason::Malformed);
const OLD_INVALID: Expected = Both(Reason::InvalidCommit);

const PUBLIC_MESSAGE: u8 = 1;

const COLUMNS: [Handshakes; 3] = [Handshakes::Public, Handshakes::Private, Handshakes::Roles];

/// The columns of `mls` groups, and then those of `demls` groups.
#[rustfmt::skip]
const TABLE: [(Flaw, [Expected; 3], [Expected; 3]); 12] = [
    (Flaw::None,               [Recover,   Recover,       Recover],   [Recover,       Recover,       Recover]),
    (Flaw::NoGroupInfo,        [Recover,   Recover,       DENIED],    [DENIED,        DENIED,        DENIED]),
    (Flaw::NoTree,             [Recover,   Recover,       DENIED],    [DENIED,        DENIED,        DENIED]),
    (Flaw::NoExternalPub,      [Recover,   Recover,       DENIED],    [Recover,       Recover,       DENIED]),
    (Flaw::WrongSignature,     [MALFORMED, OLD_MALFORMED, MALFORMED], [MALFORMED,     OLD_MALFORMED, MALFORMED]),
    (Flaw::WrongLeanSignature, [Recover,   MALFORMED,     MALFORMED], [MALFORMED,     MALFORMED,     MALFORMED]),
    (Flaw::ForgedContext,      [MALFORMED, Recover,       Skip],      [MALFORMED,     Recover,       Skip]),
    (Flaw::NoDmlsEpoch,        [Skip,      Skip,          Skip],      [OLD_MALFORMED, OLD_MALFORMED, MALFORMED]),
    (Flaw::NoPath,             [Recover,   Recover,       Recover],   [OLD_INVALID,   Recover,       OLD_INVALID]),
    (Flaw::CustomProposal,     [Recover,   Skip,          DENIED],    [Recover,       Skip,          DENIED]),
    (Flaw::HiddenGrease,       [INVALID,   Recover,       INVALID],   [INVALID,       Recover,       INVALID]),
    (Flaw::WrongExternalPub,   [Recover,   Recover,       Recover],   [Recover,       Recover,       Recover]),
];

/// A member on unmodified OpenMLS.
struct Stock {
    name: &'static str,
    transport: Arc<FaultyTransport>,
    provider: OpenMlsRustCrypto,
    signer: SignatureKeyPair,
    private_key: Vec<u8>,
}

fn vector(content: &[u8]) -> Vec<u8> {
    VLByteSlice(content).tls_serialize_detached().unwrap()
}

fn encoded(message: impl Into<MlsMessageOut>) -> Bytes {
    message.into().to_bytes().unwrap().into()
}

fn wire_format(handshakes: Handshakes) -> WireFormatPolicy {
    match handshakes {
        Handshakes::Private => MIXED_CIPHERTEXT_WIRE_FORMAT_POLICY,
        Handshakes::Public | Handshakes::Roles => MIXED_PLAINTEXT_WIRE_FORMAT_POLICY,
    }
}

impl Stock {
    fn new(service: &Service, name: &'static str) -> Self {
        let (provider, scheme) = (OpenMlsRustCrypto::default(), SUITE.signature_algorithm());
        let (private_key, public_key) = provider.crypto().signature_key_gen(scheme).unwrap();
        let signer = SignatureKeyPair::from_raw(scheme, private_key.clone(), public_key);
        Stock { name, transport: service.transport(name, 0), provider, signer, private_key }
    }

    fn calls(&self) -> &GrpcTransport {
        self.transport.gateway()
    }

    fn credential(&self) -> CredentialWithKey {
        let credential = BasicCredential::new(self.name.into()).into();
        CredentialWithKey { credential, signature_key: self.signer.public().into() }
    }

    fn key_package(&self) -> KeyPackage {
        let capabilities =
            Capabilities::builder().extensions(vec![ExtensionType::Unknown(roles::EXTENSION)]).build();
        let builder = KeyPackage::builder().leaf_node_capabilities(capabilities);
        builder.build(SUITE, &self.provider, &self.signer, self.credential()).unwrap().into_key_package()
    }

    async fn head(&self, group: &GroupId) -> Head {
        self.calls()
            .get_head(pb::GetHeadRequest { group_id: group.to_bytes(), linearizable: true })
            .await
            .unwrap()
    }

    async fn join(
        &self,
        service: &Service,
        inviter: &Client,
        group: &GroupId,
        handshakes: Handshakes,
    ) -> MlsGroup {
        let request =
            pb::UploadKeyPackagesRequest { key_packages: vec![encoded(self.key_package())], replace: true };
        self.calls().upload_key_packages(request).await.unwrap();
        inviter.invite(group, &[id(self.name)]).await.unwrap();
        let inbox = service.shard(DATA_SHARD).inbox(self.name.as_bytes(), 0, 100).unwrap();
        let welcome = &inbox.iter().find(|of| of.group_id == group.to_bytes()).unwrap().welcome;
        let MlsMessageBodyIn::Welcome(welcome) =
            MlsMessageIn::tls_deserialize_exact(welcome).unwrap().extract()
        else {
            panic!("not a Welcome")
        };
        let config = MlsGroupJoinConfig::builder().wire_format_policy(wire_format(handshakes)).build();
        let staged = StagedWelcome::new_from_welcome(&self.provider, &config, welcome, None).unwrap();
        staged.into_group(&self.provider).unwrap()
    }

    /// A commit that this member has merged. It has a path unless it adds somebody.
    fn commit(&self, mls: &mut MlsGroup, add: Option<KeyPackage>) -> SubmitRequest {
        let Stock { provider, signer, .. } = self;
        let builder = mls.commit_builder().force_self_update(add.is_none()).propose_adds(add);
        let built = builder.load_psks(provider.storage()).unwrap().build(
            provider.rand(),
            provider.crypto(),
            signer,
            |_| true,
        );
        let (commit, welcome, _) = built.unwrap().stage_commit(provider).unwrap().into_contents();
        mls.merge_pending_commit(provider).unwrap();
        let welcome =
            welcome.map(|welcome| encoded(MlsMessageOut::from_welcome(welcome, ProtocolVersion::Mls10)));
        SubmitRequest {
            message: encoded(commit),
            welcome: welcome.unwrap_or_default(),
            ..SubmitRequest::default()
        }
    }

    /// A commit that only gateways can follow, and which this member has merged. Its leaf gets the signature key of `renewed`.
    fn invalid_change(
        &self,
        mls: &mut MlsGroup,
        renewed: &Stock,
        remove: &[u8],
        add: Vec<KeyPackage>,
    ) -> Vec<u8> {
        let Stock { provider, signer, .. } = self;
        let removed = mls.members().find(|member| member.credential.serialized_content() == remove).unwrap();
        let new = NewSignerBundle { signer: &renewed.signer, credential_with_key: renewed.credential() };
        let builder = mls.commit_builder().propose_removals([removed.index]).propose_adds(add);
        let built = builder.load_psks(provider.storage()).unwrap().build_with_new_signer(
            provider.rand(),
            provider.crypto(),
            signer,
            new,
            |_| true,
        );
        let mut message = encoded(built.unwrap().stage_commit(provider).unwrap().into_commit()).to_vec();
        mls.merge_pending_commit(provider).unwrap();
        *message.last_mut().unwrap() ^= 1;
        message
    }

    /// A KeyPackage that a client has published.
    fn key_package_of(&self, member: &Member) -> KeyPackage {
        let package = member.transport.faults().last_key_packages.last().unwrap().clone();
        let MlsMessageBodyIn::KeyPackage(package) =
            MlsMessageIn::tls_deserialize_exact(package).unwrap().extract()
        else {
            unreachable!()
        };
        package.validate(self.provider.crypto(), ProtocolVersion::Mls10).unwrap()
    }

    /// Returns one key update, and merges another whose leaf has a GREASE extension.
    fn commit_hiding_grease(&self, mls: &mut MlsGroup) -> Vec<u8> {
        const GREASE: u16 = 0x3a3a;
        let Stock { provider, signer, .. } = self;
        let shown = mls.self_update(provider, signer, LeafNodeParameters::default()).unwrap().into_commit();
        mls.clear_pending_commit(provider.storage()).unwrap();
        let listed = [roles::EXTENSION, GREASE].map(ExtensionType::Unknown).to_vec();
        let leaf = LeafNodeParameters::builder()
            .with_capabilities(Capabilities::builder().extensions(listed).build())
            .with_extensions(
                Extensions::from_vec(vec![Extension::Unknown(GREASE, UnknownExtension(Vec::new()))]).unwrap(),
            );
        mls.self_update(provider, signer, leaf.build()).unwrap();
        mls.merge_pending_commit(provider).unwrap();
        encoded(shown).to_vec()
    }

    fn group_info(&self, mls: &MlsGroup, kind: GroupKind, flaw: Flaw) -> Bytes {
        let valid = encoded(mls.export_group_info(self.provider.crypto(), &self.signer, true).unwrap());
        let bare = encoded(mls.export_group_info(self.provider.crypto(), &self.signer, false).unwrap());
        let MlsMessageBodyIn::GroupInfo(parsed) =
            MlsMessageIn::tls_deserialize_exact(&bare).unwrap().extract()
        else {
            unreachable!()
        };
        let mut key = parsed.extensions().external_pub().unwrap().tls_serialize_detached().unwrap();
        key[1] ^= u8::from(flaw == Flaw::WrongExternalPub);
        let (context, tag) = group_info::state(&valid).unwrap();
        let mut context = context.to_vec();
        if flaw == Flaw::ForgedContext {
            // Replaces the empty list of extensions.
            context.pop();
            context.extend(vector(&[&[0, 3][..], &vector(&[2, 0xf1, 0x23, 0, 0])].concat()));
        }
        let extensions = [
            (flaw != Flaw::NoTree).then_some((2, group_info::tree(&valid).unwrap())),
            (!matches!(flaw, Flaw::NoExternalPub | Flaw::CustomProposal)).then_some((4, &key[..])),
            (flaw != Flaw::NoDmlsEpoch && kind == GroupKind::Demls).then_some((0xf0de, &[7; 32][..])),
        ];
        let extensions: Vec<_> = extensions.into_iter().flatten().collect();
        let sign = |content: &[u8]| {
            let mut signature =
                self.provider.crypto().sign(SUITE.signature_algorithm(), content, &self.private_key).ok()?;
            signature[0] ^= u8::from(matches!(flaw, Flaw::WrongSignature | Flaw::WrongLeanSignature));
            Some(signature)
        };
        let info =
            group_info::encode((&context, tag), &extensions, mls.own_leaf_index().u32(), sign).unwrap();
        match flaw {
            Flaw::NoGroupInfo => Bytes::new(),
            Flaw::WrongLeanSignature => group_info::without_tree(&info).unwrap().into(),
            _ => info.into(),
        }
    }

    /// A commit that nobody else can process.
    async fn invalid_commit(
        &self,
        service: &Service,
        mls: &mut MlsGroup,
        kind: GroupKind,
        flaw: Flaw,
    ) -> SubmitRequest {
        let add = (flaw == Flaw::NoPath).then(|| Stock::new(service, "nobody").key_package());
        let mut message = match flaw {
            Flaw::HiddenGrease => self.commit_hiding_grease(mls),
            _ => self.commit(mls, add).message.to_vec(),
        };
        if matches!(flaw, Flaw::CustomProposal | Flaw::HiddenGrease) && message[3] == PUBLIC_MESSAGE {
            // The empty list of proposals follows the version, wire format, group id, epoch, sender, AAD and content type.
            let list = 4 + vector(mls.group_id().as_slice()).len() + 8 + 5 + 1 + 1;
            message.splice(list..=list, vector(&[1, 0xf0, 0x42, 0]));
        }
        // This is in the membership tag of a PublicMessage, and in the ciphertext of a PrivateMessage.
        *message.last_mut().unwrap() ^= 1;
        if kind == GroupKind::Demls {
            message.extend(vector(&[7; 32]));
        }
        let head = self.head(&GroupId::new(mls.group_id().to_vec()).unwrap()).await;
        let group_info = self.group_info(mls, kind, flaw);
        SubmitRequest {
            message: message.into(),
            group_info,
            parent_state_id: head.state_id,
            ..SubmitRequest::default()
        }
    }

    async fn submit(&self, request: SubmitRequest) -> Result<(), CallError> {
        let outcome = self.calls().submit(request).await?;
        assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
        Ok(())
    }

    /// Submits a PrivateMessage that claims to be a commit, without a GroupInfo.
    async fn submit_noise(&self, group: &GroupId) {
        let epoch = self.head(group).await.epoch.to_be_bytes();
        let parts = [
            &[0, 1, 0, 2][..],
            &vector(group.as_bytes()),
            &epoch,
            &[3, 0],
            &vector(&[1; 28]),
            &vector(&[2; 40]),
        ];
        self.submit(SubmitRequest { message: parts.concat().into(), ..SubmitRequest::default() })
            .await
            .unwrap();
    }

    /// Appends a commit without a gateway.
    async fn force(&self, service: &Service, group: &GroupId, request: SubmitRequest) {
        let SubmitRequest { message, group_info, welcome, parent_state_id, .. } = request;
        let submission = Submission {
            group_id: group.clone(),
            author: id(self.name),
            epoch: self.head(group).await.epoch,
            parent_state_id: Some(StateId::from_slice(&parent_state_id).unwrap()),
            content: Content::Commit(Commit { message, welcome, group_info, recipients: Vec::new() }),
        };
        let (node, command) = (service.world.ground().client, group_command(submission));
        node.submit(DATA_SHARD, &command, Duration::from_secs(10)).await.unwrap();
    }
}

fn clients(service: &Service, names: &[&str], handshakes: Handshakes, options: &Options) -> Vec<Member> {
    let options = Options { private_handshakes: handshakes == Handshakes::Private, ..options.clone() };
    names.iter().map(|name| service.member(Store::in_memory().unwrap(), name, 0, options.clone())).collect()
}

/// The members come online one at a time, so there are never enough reports for a void.
async fn assert_recovery(members: &[&Client], group: &GroupId) {
    for member in members {
        assert_eq!(member.sync(group).await.unwrap().status, Status::Active);
    }
    members[0].remove(group, &[id("mal")]).await.unwrap();
    members[1].send(group, "still here").await.unwrap();
    let view = assert_agreement(members, group).await;
    assert!(!view.members.contains(&b"mal".to_vec()));
    for member in members {
        assert_eq!(texts(member, group), ["still here"]);
    }
}

fn walk_table(kind: GroupKind) {
    simulate(async |service| {
        let mal = Stock::new(service, "mal");
        let names = [["ann", "bob"], ["cy", "dan"], ["eve", "fay"]];
        for (column, handshakes) in COLUMNS.into_iter().enumerate() {
            let members = clients(service, &names[column], handshakes, &Options::default());
            let [ann, bob] = &members[..] else { unreachable!() };
            for (flaw, in_mls, in_demls) in TABLE {
                let expected = if kind == GroupKind::Mls { in_mls } else { in_demls }[column];
                if expected == Skip {
                    continue;
                }
                println!("{kind:?}, {handshakes:?}, {flaw:?}");
                let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
                if handshakes == Handshakes::Roles {
                    ann.set_member_rights(&group, Rights::EVERYBODY).await.unwrap();
                }
                let mut mls = mal.join(service, ann, &group, handshakes).await;
                if kind == GroupKind::Mls {
                    // A valid commit first. Without a GroupInfo, it keeps the next one from being voided.
                    let first =
                        if flaw == Flaw::NoGroupInfo && expected == Recover { flaw } else { Flaw::None };
                    let commit = mal.commit(&mut mls, None);
                    mal.submit(SubmitRequest { group_info: mal.group_info(&mls, kind, first), ..commit })
                        .await
                        .unwrap();
                }
                let commit = mal.invalid_commit(service, &mut mls, kind, flaw).await;
                let refusal = mal.submit(commit.clone()).await.err();
                let reason = if let Refuse(reason) | Both(reason) = expected { Some(reason) } else { None };
                assert_eq!(refusal.as_ref().and_then(|error| error.reason), reason, "{refusal:?}");
                match expected {
                    Refuse(_) => continue,
                    Both(_) => mal.force(service, &group, commit).await,
                    Recover | Skip => {}
                }
                assert_recovery(&[ann, bob], &group).await;
            }
        }
    });
}

#[test]
fn no_commit_ends_an_mls_group() {
    walk_table(GroupKind::Mls);
}

#[test]
fn no_commit_ends_a_demls_group() {
    walk_table(GroupKind::Demls);
}

#[test]
fn a_member_whose_resync_loses_to_another_invalid_commit_still_recovers() {
    simulate(async |service| {
        let (mal, members) = (
            Stock::new(service, "mal"),
            clients(service, &["ann", "bob"], Handshakes::Private, &impatient()),
        );
        let [ann, bob] = &members[..] else { unreachable!() };
        let group = gather(&members, NewGroup::default()).await;
        let mut mls = mal.join(service, ann, &group, Handshakes::Private).await;
        mal.submit(mal.invalid_commit(service, &mut mls, GroupKind::Mls, Flaw::NoTree).await).await.unwrap();
        ann.transport.faults().lose_submissions = true;
        ann.sync(&group).await.unwrap_err();
        assert_eq!(ann.group(&group).unwrap().status, Status::Joining);
        mal.submit_noise(&group).await;
        ann.transport.faults().lose_submissions = false;
        assert_recovery(&[ann, bob], &group).await;
    });
}

#[test]
fn a_substitute_undoes_no_removal_that_its_author_has_missed() {
    for_both(async |service, handshakes, names| {
        let (mal, members) =
            (Stock::new(service, "mal"), clients(service, names, handshakes, &Options::default()));
        let [ann, bob, eve] = &members[..] else { unreachable!() };
        let group = gather(&members, NewGroup::default()).await;
        let mut mls = mal.join(service, ann, &group, handshakes).await;
        mal.submit(mal.invalid_commit(service, &mut mls, GroupKind::Mls, Flaw::None).await).await.unwrap();
        bob.sync(&group).await.unwrap();
        bob.remove(&group, &[eve.id().clone()]).await.unwrap();
        if handshakes == Handshakes::Private {
            mal.submit_noise(&group).await;
        } else {
            let info = mal.calls().get_group_info(group.to_bytes()).await.unwrap().group_info;
            let MlsMessageBodyIn::GroupInfo(info) =
                MlsMessageIn::tls_deserialize_exact(info).unwrap().extract()
            else {
                unreachable!()
            };
            let Stock { provider, signer, .. } = &mal;
            let builder =
                MlsGroup::external_commit_builder().build_group(provider, info, mal.credential()).unwrap();
            let built = builder.load_psks(provider.storage()).unwrap().build(
                provider.rand(),
                provider.crypto(),
                signer,
                |_| true,
            );
            let message = encoded(built.unwrap().finalize(provider).unwrap().1.into_commit());
            mal.submit(SubmitRequest { message, ..SubmitRequest::default() }).await.unwrap();
        }
        let view = ann.sync(&group).await.unwrap();
        assert_eq!((view.status, view.members.len()), (Status::Active, 3));
        assert!(!view.members.contains(&eve.id().as_bytes().to_vec()));
        assert!(eve.rejoin(&group).await.is_err());
        assert_recovery(&[ann, bob], &group).await;
    });
}

#[test]
fn members_recover_if_the_gateway_has_lost_the_tree_and_the_members_have_changed() {
    simulate(async |service| {
        let (mal, members) = (
            Stock::new(service, "mal"),
            clients(service, &["ann", "bob", "eve"], Handshakes::Public, &Options::default()),
        );
        let [ann, bob, eve] = &members[..] else { unreachable!() };
        let group = gather(&members, NewGroup::default()).await;
        let mut mls = mal.join(service, ann, &group, Handshakes::Public).await;
        mal.submit(mal.commit(&mut mls, None)).await.unwrap();
        let puppets = ["one", "two"].map(|name| Stock::new(service, name).key_package());
        let message = mal.invalid_change(&mut mls, &mal, b"eve", puppets.into()).into();
        mal.submit(SubmitRequest { message, ..SubmitRequest::default() }).await.unwrap();

        // More messages than a gateway looks back.
        let (node, epoch) = (service.world.ground().client, mal.head(&group).await.epoch);
        for batch in 0..36 {
            let commands = Vec::from_iter((0..250).map(|number| {
                let content = Content::Application { message: format!("{batch} {number}").into() };
                let (group_id, author) = (group.clone(), id("mal"));
                group_command(Submission { group_id, author, epoch, parent_state_id: None, content })
            }));
            let submit = |command| node.submit(DATA_SHARD, command, Duration::from_secs(10));
            join_all(commands.iter().map(submit)).await.into_iter().for_each(|done| _ = done.unwrap());
        }
        assert!(mal.calls().get_public_state(group.to_bytes()).await.unwrap().accepts_any_state);

        assert_eq!(ann.sync(&group).await.unwrap().members, [b"ann", b"bob", b"mal"]);
        eve.transport.faults().has_accounts = true;
        assert_eq!(eve.sync(&group).await.unwrap().status, Status::Left(LeftReason::RemovedUnseen));
        assert!(eve.rejoin(&group).await.is_err());
        assert_recovery(&[ann, bob], &group).await;
    });
}

#[test]
fn members_recover_by_themselves_if_an_invalid_commit_replaces_every_signed_leaf() {
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        simulate(async |service| {
            let (mal, renewed) = (Stock::new(service, "mal"), Stock::new(service, "mal"));
            // Two members stay offline, so the commit is not voided.
            let members =
                clients(service, &["ann", "bob", "cy", "dan"], Handshakes::Public, &Options::default());
            let [ann, bob, ..] = &members[..] else { unreachable!() };
            ann.publish_key_packages().await.unwrap();
            let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
            let mut mls = mal.join(service, ann, &group, Handshakes::Public).await;
            let mut message = mal.invalid_change(&mut mls, &renewed, b"ann", vec![mal.key_package_of(ann)]);
            if kind == GroupKind::Demls {
                message.extend(vector(&[7; 32]));
            }
            let (group_info, parent_state_id) =
                (renewed.group_info(&mls, kind, Flaw::None), mal.head(&group).await.state_id);
            let request =
                SubmitRequest { message: message.into(), group_info, parent_state_id, ..Default::default() };
            mal.submit(request).await.unwrap();

            // Nothing in the new state is Ann's, so she has to wait for another member.
            let (mut events, running) = (ann.events(), ann.start());
            while !matches!(events.recv().await.unwrap().kind, EventKind::LogRejected { .. }) {}
            let resynced = bob.sync(&group).await.unwrap();
            assert_eq!(resynced.status, Status::Active);
            let is_back = |view: GroupView| view.status == Status::Active && view.epoch > resynced.epoch;
            until("Ann has resynced", || is_back(ann.group(&group).unwrap())).await;
            running.stop().await;
            assert_recovery(&[ann, bob], &group).await;
        });
    }
}

#[test]
fn a_member_can_leave_after_a_void() {
    simulate(async |service| {
        let (mal, members) = (
            Stock::new(service, "mal"),
            clients(service, &["ann", "bob"], Handshakes::Public, &Options::default()),
        );
        let [ann, bob] = &members[..] else { unreachable!() };
        let group = gather(&members, NewGroup::default()).await;
        let mut mls = mal.join(service, ann, &group, Handshakes::Public).await;
        mal.submit(mal.invalid_commit(service, &mut mls, GroupKind::Mls, Flaw::None).await).await.unwrap();
        let commit_seq = mal.head(&group).await.seq;
        for member in &members {
            let report = pb::ReportCommitRequest { group_id: group.to_bytes(), commit_seq };
            member.transport.gateway().report_commit(report).await.unwrap();
        }
        assert!(mal.head(&group).await.void_seq > 0);
        bob.leave(&group).await.unwrap();
        ann.sync(&group).await.unwrap();
        ann.update(&group).await.unwrap();
        assert_eq!(ann.group(&group).unwrap().members, [b"ann", b"mal"]);
    });
}

fn for_both(test: impl AsyncFn(&Service, Handshakes, &[&str])) {
    simulate(async |service| {
        test(service, Handshakes::Public, &["ann", "bob", "eve"]).await;
        test(service, Handshakes::Private, &["cy", "dan", "fay"]).await;
    });
}

#[test]
fn a_guest_does_not_disrupt_the_group_of_a_program_that_publishes_no_group_info() {
    simulate(async |service| {
        let (bot, guests) =
            (Stock::new(service, "bot"), clients(service, &["ann"], Handshakes::Public, &impatient()));
        let (ann, group) = (&guests[0], GroupId::new(b"of the bot".to_vec()).unwrap());
        ann.publish_key_packages().await.unwrap();
        let mut mls = MlsGroup::builder()
            .with_group_id(openmls::prelude::GroupId::from_slice(group.as_bytes()))
            .ciphersuite(SUITE)
            .with_wire_format_policy(MIXED_PLAINTEXT_WIRE_FORMAT_POLICY)
            .use_ratchet_tree_extension(true)
            .build(&bot.provider, &bot.signer, bot.credential())
            .unwrap();
        let group_info = bot.group_info(&mls, GroupKind::Mls, Flaw::None);
        let kind = concordat_proto::log::v1::GroupKind::Mls.into();
        bot.calls()
            .create_group(pb::CreateGroupRequest { group_info, kind, ..Default::default() })
            .await
            .unwrap();
        let package = bot.key_package_of(ann);
        let key_package_ref = package.hash_ref(bot.provider.crypto()).unwrap().as_slice().to_vec().into();
        let recipients = vec![WelcomeRecipient { client_id: "ann".into(), key_package_ref }];
        bot.submit(SubmitRequest { recipients, ..bot.commit(&mut mls, Some(package)) }).await.unwrap();
        assert_eq!(ann.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&group));

        bot.submit(bot.invalid_commit(service, &mut mls, GroupKind::Mls, Flaw::NoGroupInfo).await)
            .await
            .unwrap();
        _ = ann.sync(&group).await;
        assert!(matches!(ann.group(&group).unwrap().status, Status::Stuck { .. }));
        bot.submit(bot.commit(&mut mls, None)).await.unwrap();

        // Her user can still decide otherwise.
        ann.rejoin(&group).await.unwrap();
    });
}

#[test]
fn members_that_void_a_resync_publish_a_group_info_for_the_next_attempt() {
    simulate(async |service| {
        let (mal, members) = (
            Stock::new(service, "mal"),
            clients(service, &["ann", "bob"], Handshakes::Public, &Options::default()),
        );
        let [ann, bob] = &members[..] else { unreachable!() };
        let group = gather(&members, NewGroup::default()).await;
        let mut mls = mal.join(service, ann, &group, Handshakes::Public).await;
        let valid = mal.commit(&mut mls, None);
        let group_info = mal.group_info(&mls, GroupKind::Mls, Flaw::WrongExternalPub);
        mal.submit(SubmitRequest { group_info, ..valid }).await.unwrap();
        ann.rejoin(&group).await.unwrap();
        let report =
            pb::ReportCommitRequest { group_id: group.to_bytes(), commit_seq: mal.head(&group).await.seq };
        mal.calls().report_commit(report).await.unwrap();
        bob.sync(&group).await.unwrap();
        bob.resume(&group).await.unwrap();
        let head = mal.head(&group).await;
        assert!(head.void_seq > 0 && head.seq > head.void_seq, "{head:?}");
        assert_recovery(&[ann, bob], &group).await;
    });
}

#[test]
fn members_recover_from_an_invalid_commit_on_a_branch_that_wins() {
    simulate_seeds(SITES as u64, 1, 1, async |service| {
        let (mal, members) = (
            Stock::new(service, "mal"),
            clients(service, &["ann", "bob"], Handshakes::Public, &Options::default()),
        );
        let [ann, bob] = &members[..] else { unreachable!() };
        let group = gather(&members, NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await;
        let mut mls = mal.join(service, ann, &group, Handshakes::Public).await;
        let commit = mal.invalid_commit(service, &mut mls, GroupKind::Demls, Flaw::NoExternalPub).await;
        service.stable(&group).await;
        service.split(&[0, 1, 1], Some(1)).await;
        assert!(matches!(mal.calls().submit(commit).await.unwrap(), Outcome::AcceptedProvisional(_)));
        ann.sync(&group).await.unwrap();
        service.heal().await;
        assert_recovery(&[ann, bob], &group).await;
    });
}

#[test]
fn members_who_resync_past_their_undecided_messages_show_them_in_one_order() {
    simulate_seeds(SITES as u64, 1, 1, async |service| {
        let members = [("ann", 1), ("bob", 2)].map(|(name, at)| service.open(name, at, impatient()));
        let (mal, [ann, bob]) = (Stock::new(service, "mal"), &members);
        let group = gather(&members, NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await;
        let mut mls = mal.join(service, ann, &group, Handshakes::Public).await;
        let commit = mal.invalid_commit(service, &mut mls, GroupKind::Demls, Flaw::None).await;
        bob.sync(&group).await.unwrap();
        service.stable(&group).await;
        service.split(&[0, 1, 2], None).await;
        ann.send(&group, "from ann").await.unwrap();
        bob.send(&group, "from bob").await.unwrap();
        service.split(&[0, 1, 1], None).await;
        for member in &members {
            member.sync(&group).await.unwrap();
        }
        let shown = |member: &Member| {
            Vec::from_iter(member.page(&group, None, 10).unwrap().into_iter().map(|message| message.body))
        };
        assert!(shown(ann).len() == 2 && shown(ann) != shown(bob));
        service.split(&[0, 1, 1], Some(0)).await;
        assert!(matches!(mal.calls().submit(commit).await.unwrap(), Outcome::Accepted(_)));
        service.heal().await;
        service.stable(&group).await;
        for member in [ann, bob, ann] {
            member.sync(&group).await.unwrap();
        }
        assert_eq!(shown(ann), shown(bob));
        assert!(
            ann.notices(&group).unwrap().iter().any(|notice| matches!(notice, Notice::EntriesMissed { .. }))
        );
    });
}

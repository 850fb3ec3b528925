//! The tracker and its two oracles, and the cases in which they may disagree.
//!
//! OpenMLS' `PublicGroup` runs the same validation as an OpenMLS member, without the steps that need secrets.

use std::convert::Infallible;

use mls_rs::{
    ExtensionList, IdentityProvider, MlsMessage,
    external_client::{
        ExternalClient, ExternalGroup,
        builder::{ExternalBaseConfig, WithCryptoProvider, WithIdentityProvider},
    },
    identity::{Credential, CredentialType, SigningIdentity},
    mls_rs_codec::MlsEncode,
    time::MlsTime,
};
use mls_rs_core::identity::MemberValidationContext;
use mls_rs_crypto_rustcrypto::RustCryptoProvider;
use openmls::prelude::{MlsMessageBodyIn, MlsMessageIn, ProcessedMessageContent, ProposalStore};
use openmls_rust_crypto::OpenMlsRustCrypto;
use openmls_traits::OpenMlsProvider;
use public_group::{
    Epoch, Invalid, Malformed, PublicGroup, Suite,
    wire::{Content, Message},
};
use tls_codec::{Deserialize, Serialize};

/// What the tracker and mls-rs accept and OpenMLS rejects, by OpenMLS' error.
const MORE_LENIENT: [&str; 2] = [
    // The tracker has no clock, and what it accepted once must stay valid.
    "Lifetime",
    // OpenMLS also counts the credential types of the leaves that the commit replaces or removes.
    "UnsupportedCredentials",
];

/// What the tracker rejects and both oracles accept.
pub const STRICTER: [Invalid; 7] = [
    // Members notice both when they use their secrets, which the oracles do not have.
    Invalid::TagLength,
    Invalid::CiphertextCount,
    // Members notice an invalid key only when they use it.
    Invalid::InitKey,
    Invalid::LeafKey,
    Invalid::ParentKey,
    Invalid::KemOutput,
    Invalid::ExternalSenderKey,
];

/// Checks that only mls-rs makes, by its error: that a leaf lists no default type, and that members support the credential types of
/// external senders.
const ONLY_MLS_RS: [&str; 2] = ["DefaultValueListed", "RequiredCredentialNotFound"];

/// The results of the three judges. OpenMLS does not support cipher suite 7.
#[derive(Debug)]
#[must_use]
pub struct Verdict {
    pub tracker: Result<(), Invalid>,
    pub openmls: Option<Result<(), String>>,
    pub mls_rs: Result<(), String>,
}

impl Verdict {
    fn openmls_error(&self) -> Option<&String> {
        self.openmls.as_ref()?.as_ref().err()
    }

    pub fn mls_rs_confirms(&self) -> bool {
        self.mls_rs.as_ref().err().is_none_or(|error| ONLY_MLS_RS.iter().any(|known| error.contains(known)))
    }

    #[track_caller]
    pub fn assert_all_accept(&self) {
        assert!(self.tracker.is_ok() && self.openmls_error().is_none() && self.mls_rs.is_ok(), "{self:?}");
    }

    /// What the tracker accepts OpenMLS accepts, and what both oracles accept the tracker accepts, apart from the listed exceptions.
    #[track_caller]
    pub fn assert_consistent(&self) {
        let is_consistent = match (&self.tracker, &self.openmls) {
            (Ok(()), Some(Err(error))) => {
                self.mls_rs_confirms() && MORE_LENIENT.iter().any(|known| error.contains(known))
            }
            (Err(violation), Some(Ok(()))) => self.mls_rs.is_err() || STRICTER.contains(violation),
            _ => true,
        };
        assert!(is_consistent, "{self:?}");
    }
}

pub struct Judges {
    pub tracker: PublicGroup,
    /// Follows the merged commits without verifying them.
    replayed: PublicGroup,
    openmls: Option<(openmls::group::PublicGroup, OpenMlsRustCrypto)>,
    mls_rs: ExternalGroup<MlsRsConfig>,
}

fn text(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}

fn read(bytes: &[u8]) -> Result<Message<'_>, Invalid> {
    match Message::read(bytes)? {
        (message, []) => Ok(message),
        _ => Err(Malformed::Field("trailing bytes").into()),
    }
}

/// Loads and fully verifies a GroupInfo with its tree.
pub fn load_epoch(group_info: &[u8]) -> Result<Epoch, Invalid> {
    let Message::GroupInfo(info) = read(group_info)? else { return Err(Invalid::UnsupportedContent) };
    let epoch = Epoch::load(&info, info.extensions.get(2).unwrap_or_default())?;
    epoch.authenticate(&info)?;
    epoch.check_conformance()?;
    epoch.check_keys().map(|()| epoch)
}

/// Submits a handshake message to a tracker. With `keep`, a valid one is stored or merged.
pub fn track(group: &mut PublicGroup, message: &[u8], keep: bool) -> Result<(), Invalid> {
    let Message::Public(message) = read(message)? else { return Err(Invalid::UnsupportedContent) };
    if let Content::Commit(_) = message.content {
        let staged = group.verify_commit(&message, |old, new| old.content == new.content)?;
        group.check_submission(&message)?;
        keep.then(|| group.merge(staged));
    } else {
        let proposal = group.verify_proposal(&message)?;
        group.check_submission(&message)?;
        keep.then(|| group.add_proposal(proposal));
    }
    Ok(())
}

fn load_openmls(group_info: &[u8]) -> Result<(openmls::group::PublicGroup, OpenMlsRustCrypto), String> {
    let MlsMessageBodyIn::GroupInfo(info) =
        MlsMessageIn::tls_deserialize_exact(group_info).map_err(text)?.extract()
    else {
        return Err("no GroupInfo".into());
    };
    let (tree, provider) = (
        info.extensions().ratchet_tree().ok_or("no tree")?.ratchet_tree().clone(),
        OpenMlsRustCrypto::default(),
    );
    let loaded = openmls::group::PublicGroup::from_external(
        provider.crypto(),
        provider.storage(),
        tree,
        info,
        ProposalStore::new(),
    );
    Ok((loaded.map_err(text)?.0, provider))
}

impl Judges {
    /// Submits a GroupInfo. Returns the judges in its state if all of them accept it.
    pub fn load(suite: Suite, group_info: &[u8]) -> (Verdict, Option<Self>) {
        let epoch = load_epoch(group_info);
        let openmls = (suite != Suite::P384).then(|| load_openmls(group_info));
        let client = ExternalClient::builder()
            .crypto_provider(RustCryptoProvider::default())
            .identity_provider(Identities)
            .build();
        let mls_rs = MlsMessage::from_bytes(group_info)
            .and_then(|info| client.observe_group(info, None, None))
            .map_err(text);
        let verdict = Verdict {
            tracker: epoch.clone().map(drop),
            openmls: openmls.as_ref().map(|loaded| loaded.as_ref().map(drop).map_err(String::clone)),
            mls_rs: mls_rs.as_ref().map(drop).map_err(String::clone),
        };
        let (Ok(epoch), Ok(openmls), Ok(mls_rs)) = (epoch, openmls.transpose(), mls_rs) else {
            return (verdict, None);
        };
        (verdict, Some(Self { tracker: epoch.clone().into(), replayed: epoch.into(), openmls, mls_rs }))
    }

    /// With `keep`, each judge stores or merges the message if it accepts it.
    pub fn submit(&mut self, message: &[u8], keep: bool) -> Verdict {
        let tracker = track(&mut self.tracker, message, keep);
        if keep && let Ok(Message::Public(public)) = read(message) {
            match self.replayed.replay_commit(&public) {
                Ok(staged) => self.replayed.merge(staged),
                Err(_) => _ = track(&mut self.replayed, message, true),
            }
        }
        let mut next = self.mls_rs.clone();
        let mls_rs =
            MlsMessage::from_bytes(message).and_then(|message| next.process_incoming_message(message));
        if keep && mls_rs.is_ok() {
            self.mls_rs = next;
        }
        let openmls = self.openmls.as_mut().map(|(group, provider)| {
            let message = MlsMessageIn::tls_deserialize_exact(message)
                .map_err(text)?
                .try_into_protocol_message()
                .map_err(text)?;
            match group.process_message(provider.crypto(), message).map_err(text)?.into_content() {
                _ if !keep => Ok(()),
                ProcessedMessageContent::StagedCommitMessage(staged) => {
                    group.merge_commit(provider.storage(), *staged).map_err(text)
                }
                ProcessedMessageContent::ProposalMessage(proposal)
                | ProcessedMessageContent::ExternalJoinProposalMessage(proposal) => {
                    group.add_proposal(provider.storage(), *proposal).map_err(text)
                }
                _ => Err("no handshake".into()),
            }
        });
        Verdict { tracker, openmls, mls_rs: mls_rs.map(drop).map_err(text) }
    }

    /// Every judge has this GroupContext and this tree.
    pub fn assert_state(&self, context: &[u8], tree: &[u8]) {
        for epoch in [self.tracker.epoch(), self.replayed.epoch()] {
            assert_eq!((&epoch.tree().encode()[..], epoch.tree().encoded_len()), (tree, tree.len()));
            assert_eq!(epoch.context().encode(), context);
        }
        assert_eq!(self.mls_rs.group_context().mls_encode_to_vec().unwrap(), context);
        if let Some((group, _)) = &self.openmls {
            assert_eq!(group.group_context().tls_serialize_detached().unwrap(), context);
        }
    }
}

type MlsRsConfig =
    WithIdentityProvider<Identities, WithCryptoProvider<RustCryptoProvider, ExternalBaseConfig>>;

/// Makes mls-rs treat credentials as these tests make the tracker treat them: the content names the client.
#[derive(Clone, Debug)]
struct Identities;

impl IdentityProvider for Identities {
    type Error = Infallible;

    fn validate_member(
        &self,
        _: &SigningIdentity,
        _: Option<MlsTime>,
        _: MemberValidationContext<'_>,
    ) -> Result<(), Infallible> {
        Ok(())
    }

    fn validate_external_sender(
        &self,
        _: &SigningIdentity,
        _: Option<MlsTime>,
        _: Option<&ExtensionList>,
    ) -> Result<(), Infallible> {
        Ok(())
    }

    fn identity(&self, identity: &SigningIdentity, _: &ExtensionList) -> Result<Vec<u8>, Infallible> {
        Ok(identity.signature_key.to_vec())
    }

    fn valid_successor(
        &self,
        old: &SigningIdentity,
        new: &SigningIdentity,
        _: &ExtensionList,
    ) -> Result<bool, Infallible> {
        // The encoding of a credential starts with its type.
        let content = |credential: &Credential| credential.mls_encode_to_vec().unwrap().split_off(2);
        Ok(content(&old.credential) == content(&new.credential))
    }

    fn supported_types(&self) -> Vec<CredentialType> {
        vec![CredentialType::BASIC]
    }
}

//! The members of one MLS group, all in this process. A member joins and follows only when it has to commit.

use std::{
    collections::{HashMap, hash_map::Entry},
    ops::Range,
    sync::{Arc, PoisonError},
};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use concordat_proto::{gateway::v1::SubmitRequest, log::v1::WelcomeRecipient};
use group_log::{
    group_info::without_tree,
    roles::{self, Rights, Role, Roles},
};
use mls_client::limits::{LARGE_GROUP_MEMBERS, MAX_INTENT_MEMBERS};
use openmls::prelude::{tls_codec::Deserialize, *};
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;
use parking_lot::Mutex;

use super::Path;

pub(crate) const SUITE: Ciphersuite = mls_client::DEFAULT_CIPHERSUITE;

/// The client id of the member at this leaf. Each group has a founder of its own, at leaf 0; the others are in all groups.
pub(crate) fn name(group: &str, leaf: usize) -> String {
    if leaf == 0 { format!("of-{group}") } else { format!("member-{leaf}") }
}

/// A new signature key for this client id.
pub(crate) fn credential(name: &str) -> anyhow::Result<(SignatureKeyPair, CredentialWithKey)> {
    let signer =
        SignatureKeyPair::new(SUITE.signature_algorithm()).map_err(|error| anyhow!("a key: {error:?}"))?;
    let credential = CredentialWithKey {
        credential: BasicCredential::new(name.as_bytes().to_vec()).into(),
        signature_key: signer.to_public_vec().into(),
    };
    Ok((signer, credential))
}

/// The capabilities in the leaves of `mls-client`.
pub(crate) fn client_capabilities() -> Capabilities {
    /// Welcomes may omit the tree (docs/internals/large-groups.md).
    const FETCHES_TREES: u16 = 0xf0c2;
    let private = [roles::EXTENSION, FETCHES_TREES].map(ExtensionType::Unknown);
    Capabilities::builder()
        .ciphersuites(vec![SUITE])
        .extensions([ExtensionType::LastResort].into_iter().chain(private).collect())
        .proposals(vec![ProposalType::SelfRemove])
        .build()
}

/// The least that a leaf needs in a group with roles.
fn roles_capabilities() -> Capabilities {
    Capabilities::builder().extensions(vec![ExtensionType::Unknown(roles::EXTENSION)]).build()
}

/// The roles of a group whose founder is its admin, and whose members have every right.
pub(super) fn founder_roles(group: &str) -> Roles {
    let mut roles = Roles::default();
    roles.member_rights = Rights::EVERYBODY;
    roles.assign(name(group, 0).as_bytes(), Role::Admin);
    roles
}

/// A KeyPackage for the member at this leaf, whose private keys go into `provider`.
pub(crate) fn key_package(
    leaf: usize,
    provider: &OpenMlsRustCrypto,
) -> anyhow::Result<(SignatureKeyPair, KeyPackageBundle)> {
    let (signer, credential) = credential(&name("", leaf))?;
    let bundle = KeyPackage::builder()
        .leaf_node_capabilities(roles_capabilities())
        .build(SUITE, provider, &signer, credential)?;
    Ok((signer, bundle))
}

/// Somebody who is added to groups, to all of them with the same KeyPackage.
pub(crate) struct Person {
    pub(crate) name: String,
    pub(crate) key_package: KeyPackage,
    pub(super) signer: Arc<SignatureKeyPair>,
    /// Holds the private keys of the KeyPackage.
    provider: OpenMlsRustCrypto,
}

/// Everybody but the founder of a group of so many members. The same people at each call, so that a cluster needs their keys once.
pub(crate) fn people(members: usize) -> anyhow::Result<Vec<Arc<Person>>> {
    static PEOPLE: Mutex<Vec<Arc<Person>>> = Mutex::new(Vec::new());
    let mut people = PEOPLE.lock();
    for leaf in people.len() + 1..members {
        let provider = OpenMlsRustCrypto::default();
        let (signer, bundle) = key_package(leaf, &provider)?;
        let (name, key_package) = (name("", leaf), bundle.key_package().clone());
        people.push(Arc::new(Person { name, key_package, signer: Arc::new(signer), provider }));
    }
    Ok(people[..members.saturating_sub(1)].to_vec())
}

/// A commit, as its author submits it.
#[derive(Debug, Clone)]
pub(crate) struct Made {
    /// The author's leaf.
    pub(crate) leaf: usize,
    pub(crate) request: SubmitRequest,
    /// Length of the GroupInfo as it was signed, with the tree.
    pub(crate) group_info_bytes: usize,
}

struct Member {
    provider: OpenMlsRustCrypto,
    signer: Arc<SignatureKeyPair>,
    mls: MlsGroup,
}

/// A group whose members have all been added.
pub(crate) struct Group {
    /// Of epoch 0.
    pub(crate) group_info: Bytes,
    /// The commit that ended epoch 0, 1, ...
    pub(crate) commits: Vec<Made>,
    path: Path,
    people: Vec<Arc<Person>>,
    /// The leaves that each of the first commits added, and its Welcome.
    welcomes: Vec<(Range<usize>, Welcome)>,
    members: HashMap<usize, Member>,
}

impl Group {
    /// Creates a group and adds its members, as many with each commit as `mls-client` does.
    ///
    /// In a large group every new member of `mls-client` renews its keys, which fills the tree. Here only one member below each node of the
    /// founder's copath does. The founder's commits are then exactly as long as in a filled tree.
    pub(crate) fn found(id: &str, members: usize, path: Path) -> anyhow::Result<Self> {
        Self::found_as(id, id.as_bytes(), members, path, false)
    }

    /// Like [`found`](Self::found), for a group id that is not text, or for a group with roles. `id` only names the founder.
    pub(crate) fn found_as(
        id: &str,
        group_id: &[u8],
        members: usize,
        path: Path,
        has_roles: bool,
    ) -> anyhow::Result<Self> {
        let provider = OpenMlsRustCrypto::default();
        let (signer, credential) = credential(&name(id, 0))?;
        let mut builder = MlsGroup::builder();
        if has_roles {
            let required =
                RequiredCapabilitiesExtension::new(&[ExtensionType::Unknown(roles::EXTENSION)], &[], &[]);
            let extensions = Extensions::from_vec(vec![
                Extension::RequiredCapabilities(required),
                Extension::Unknown(roles::EXTENSION, UnknownExtension(founder_roles(id).encode())),
            ])?;
            builder =
                builder.with_capabilities(roles_capabilities()).with_group_context_extensions(extensions);
        }
        let mls = builder
            .with_group_id(GroupId::from_slice(group_id))
            .ciphersuite(SUITE)
            .with_wire_format_policy(path.wire_format())
            .use_ratchet_tree_extension(true)
            .build(&provider, &signer, credential)
            .context("creating a group")?;
        let group_info = mls.export_group_info(provider.crypto(), &signer, path == Path::Real)?.to_bytes()?;
        let mut group = Self {
            group_info: group_info.into(),
            commits: Vec::new(),
            path,
            people: people(members)?,
            welcomes: Vec::new(),
            members: HashMap::from([(0, Member { provider, signer: Arc::new(signer), mls })]),
        };
        for first in (1..members).step_by(MAX_INTENT_MEMBERS) {
            let made = group.build(0, first..members.min(first + MAX_INTENT_MEMBERS))?;
            group.accept(made)?;
        }
        if path == Path::Real && members >= LARGE_GROUP_MEMBERS {
            for leaf in copath(members) {
                let made = group.update(leaf)?;
                group.accept(made)?;
            }
        }
        Ok(group)
    }

    /// A commit that renews the keys of the member at this leaf. It is pending until it or another one is accepted.
    pub(crate) fn update(&mut self, leaf: usize) -> anyhow::Result<Made> {
        self.build(leaf, 1..1)
    }

    /// This commit has ended the epoch.
    pub(crate) fn accept(&mut self, made: Made) -> anyhow::Result<()> {
        let author = self.members.get_mut(&made.leaf).context("a commit of nobody")?;
        author.mls.merge_pending_commit(&author.provider)?;
        self.commits.push(made);
        Ok(())
    }

    /// An application message of the founder.
    pub(crate) fn message(&mut self, body: &[u8]) -> anyhow::Result<SubmitRequest> {
        let Member { provider, signer, mls } = self.member(0)?;
        let message = mls.create_message(provider, &**signer, body)?.to_bytes()?;
        Ok(SubmitRequest { message: exact(message), ..SubmitRequest::default() })
    }

    fn build(&mut self, leaf: usize, adds: Range<usize>) -> anyhow::Result<Made> {
        let (added, is_real) = (self.people[adds.start - 1..adds.end - 1].to_vec(), self.path == Path::Real);
        let Member { provider, signer, mls } = self.member(leaf)?;
        let is_first = mls.epoch().as_u64() == 0;
        let (commit, welcome, group_info) = mls
            .commit_builder()
            .propose_adds(added.iter().map(|person| person.key_package.clone()))
            .force_self_update(added.is_empty() || is_first)
            .load_psks(provider.storage())?
            .create_group_info(true)
            .use_ratchet_tree_extension(true)
            .build(provider.rand(), provider.crypto(), &**signer, |_| true)?
            .stage_commit(provider)?
            .into_contents();
        let whole = MlsMessageOut::from(group_info.context("a commit without a GroupInfo")?).to_bytes()?;
        let mut request = SubmitRequest { message: exact(commit.to_bytes()?), ..SubmitRequest::default() };
        if is_real {
            request.group_info = exact(without_tree(&whole).context("a GroupInfo without a tree")?);
        }
        if let Some(welcome) = welcome {
            if is_real {
                let message = MlsMessageOut::from_welcome(welcome.clone(), ProtocolVersion::Mls10);
                request.welcome = exact(message.to_bytes()?);
                for person in &added {
                    let reference = person.key_package.hash_ref(provider.crypto())?;
                    request.recipients.push(WelcomeRecipient {
                        client_id: person.name.clone().into(),
                        key_package_ref: reference.as_slice().to_vec().into(),
                    });
                }
            }
            self.welcomes.push((adds, welcome));
        }
        Ok(Made { leaf, request, group_info_bytes: whole.len() })
    }

    /// The member at this leaf, in the current epoch.
    fn member(&mut self, leaf: usize) -> anyhow::Result<&mut Member> {
        let member = match self.members.entry(leaf) {
            Entry::Occupied(member) => member.into_mut(),
            Entry::Vacant(place) => {
                let found = self.welcomes.iter().find(|(leaves, _)| leaves.contains(&leaf));
                let (_, welcome) = found.with_context(|| format!("the group has no leaf {leaf}"))?;
                place.insert(self.people[leaf - 1].join(welcome.clone(), self.path)?)
            }
        };
        for made in &self.commits[usize::try_from(member.mls.epoch().as_u64())?..] {
            let message = MlsMessageIn::tls_deserialize_exact(&made.request.message)?;
            let processed =
                member.mls.process_message(&member.provider, message.try_into_protocol_message()?)?;
            let ProcessedMessageContent::StagedCommitMessage(staged) = processed.into_content() else {
                bail!("a commit was taken for something else");
            };
            member.mls.merge_staged_commit(&member.provider, *staged)?;
        }
        Ok(member)
    }
}

impl Person {
    fn join(&self, welcome: Welcome, path: Path) -> anyhow::Result<Member> {
        let provider = OpenMlsRustCrypto::default();
        let keys = self.provider.storage().values.read().unwrap_or_else(PoisonError::into_inner).clone();
        *provider.storage().values.write().unwrap_or_else(PoisonError::into_inner) = keys;
        let config = MlsGroupJoinConfig::builder().wire_format_policy(path.wire_format()).build();
        let mls =
            StagedWelcome::new_from_welcome(&provider, &config, welcome, None)?.into_group(&provider)?;
        Ok(Member { provider, signer: Arc::clone(&self.signer), mls })
    }
}

/// One leaf below each node of the copath of leaf 0. The farthest comes first, so that the later ones find its node filled.
pub(crate) fn copath(members: usize) -> impl Iterator<Item = usize> {
    (0..usize::BITS).rev().map(|level| 1 << level).filter(move |leaf| *leaf < members)
}

/// Without spare capacity: hundreds of thousands are kept.
fn exact(bytes: Vec<u8>) -> Bytes {
    bytes.into_boxed_slice().into()
}

#[cfg(test)]
mod tests {
    use group_log::group_info::lacks_tree;

    use super::*;

    #[test]
    fn real_commits_are_public_and_lean_and_bare_ones_come_alone() {
        let real = Group::found("group", 3, Path::Real).unwrap().update(0).unwrap().request;
        assert!(real.message.starts_with(&[0, 1, 0, 1]) && lacks_tree(&real.group_info));
        let bare = Group::found("group", 3, Path::Bare).unwrap().update(0).unwrap().request;
        assert!(bare.message.starts_with(&[0, 1, 0, 2]) && bare.group_info.is_empty());
    }

    #[test]
    fn a_member_whose_commit_has_lost_follows_the_winner_and_commits_again() {
        let mut group = Group::found("group", 3, Path::Real).unwrap();
        let (_lost, won) = (group.update(1).unwrap(), group.update(2).unwrap());
        group.accept(won).unwrap();
        let again = group.update(1).unwrap();
        group.accept(again).unwrap();
        assert_eq!(group.member(0).unwrap().mls.epoch().as_u64(), 3);
    }

    #[test]
    fn in_a_large_group_a_commit_is_shorter_than_in_one_that_is_just_too_small_to_fill_its_tree() {
        let bytes = |members| {
            Group::found("group", members, Path::Real).unwrap().update(0).unwrap().request.message.len()
        };
        assert!(bytes(LARGE_GROUP_MEMBERS + 1) * 2 < bytes(LARGE_GROUP_MEMBERS - 1));
    }
}

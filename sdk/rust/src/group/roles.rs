//! A group's roles as a member sees them: what its own commits may do and have to do, and whether those of others keep the rules. The
//! rules are in `group_log::roles`.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::log::v1::Reason;
use group_log::{
    flags::Flags,
    person::person_of,
    roles::{Act, Denied, EXTENSION, Handshake, MAX_ASSIGNED, Right, Rights, Role, Roles, check_state},
};
use openmls::prelude::{
    Extension, ExtensionType, Extensions, GroupContext, LeafNode, LeafNodeIndex, MlsGroup, Proposal,
    QueuedProposal, RequiredCapabilitiesExtension, Sender, StagedCommit, UnknownExtension,
};
use serde::{Deserialize, Serialize};
use tonic::Code;

use super::{
    intent::{Intent, MemberId},
    leaves::{identities, members},
};
use crate::{
    error::Error,
    identity::{ROLES, client_id_of},
    store::{GroupRecord, Notice, OwedRemoval},
    text,
    transport::CallError,
};

/// A change of the roles that can be made again in another state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RoleChange {
    /// The bits of [`Rights`].
    MemberRights(u8),
    /// A person, and the number of a [`Role`].
    Assign(MemberId, u8),
}

/// The roles of a state.
pub(crate) fn of(mls: &MlsGroup) -> Option<Roles> {
    roles_in(mls.extensions())
}

fn roles_in(extensions: &Extensions<GroupContext>) -> Option<Roles> {
    extensions.unknown(EXTENSION).map(|extension| Roles::read(&extension.0))
}

/// The roles after these changes by `me`, who is the admin of a group that has had none.
pub(crate) fn changed(roles: Option<Roles>, changes: &[RoleChange], me: &[u8]) -> Roles {
    let mut roles = roles.unwrap_or_else(|| {
        let mut first = Roles::default();
        first.member_rights = Rights::EVERYBODY;
        first.assign(me, Role::Admin);
        first
    });
    for change in changes {
        match change {
            RoleChange::MemberRights(bits) => roles.member_rights = Rights(*bits),
            RoleChange::Assign(person, role) => {
                roles.assign(&person.0, Role::from_index(*role).unwrap_or(Role::Member))
            }
        }
    }
    roles
}

/// Whether `me` may change the roles, or give the first ones.
pub(crate) fn may_give(mls: &MlsGroup, me: &[u8]) -> Result<(), Denied> {
    let is_first = || {
        mls.members().next().is_some_and(|first| person_of(client_id_of(&first.credential)) == person_of(me))
    };
    match of(mls) {
        Some(roles) => roles.check(me, Right::GiveRoles),
        None if is_first() => Ok(()),
        None => Err(Denied::NotFirstMember),
    }
}

/// The refusal that a gateway would give.
pub(crate) fn refusal(denied: Denied) -> Error {
    CallError::refused(Code::PermissionDenied, Reason::PermissionDenied, denied.to_string()).into()
}

/// The extensions of a state with other roles.
pub(super) fn extensions_with(mls: &MlsGroup, roles: &Roles) -> Result<Extensions<GroupContext>, Error> {
    let mut all = mls.extensions().clone();
    let before = all.required_capabilities().cloned().unwrap_or_default();
    let others = before.extension_types().iter().copied().filter(|wanted| *wanted != ROLES);
    let wanted: Vec<_> = others.chain([ROLES]).collect();
    let required =
        RequiredCapabilitiesExtension::new(&wanted, before.proposal_types(), before.credential_types());
    for extension in [
        Extension::RequiredCapabilities(required),
        Extension::Unknown(EXTENSION, UnknownExtension(roles.encode())),
    ] {
        all.add_or_replace(extension).map_err(|e| Error::mls("writing the roles", e))?;
    }
    Ok(all)
}

/// A commit in the words of the rules.
pub(super) struct Acts<'a> {
    mls: &'a MlsGroup,
    leaves: BTreeMap<LeafNodeIndex, Bytes>,
    committer: Bytes,
    commit: Handshake,
}

impl<'a> Acts<'a> {
    pub(super) fn new(mls: &'a MlsGroup, committer: &[u8]) -> Self {
        let leaves: BTreeMap<_, Bytes> =
            members(mls).into_iter().map(|(leaf, id)| (leaf, id.into())).collect();
        let members = leaves.values().cloned().collect();
        let commit = Handshake { roles: of(mls), members, acts: Vec::new(), is_commit: true };
        Acts { mls, leaves, committer: Bytes::copy_from_slice(committer), commit }
    }

    /// What is left of an intent in this state.
    pub(super) fn of_intent(mls: &'a MlsGroup, rest: &Intent, me: &[u8]) -> Self {
        let mut acts = Acts::new(mls, me);
        let is_removed = rest.removes();
        let removed = acts.commit.members.iter().filter(|id| is_removed(id)).cloned().map(Act::Remove);
        let added = rest.add.iter().map(|add| Act::Add(add.client_id.0.clone().into()));
        acts.commit.acts = removed.chain(added).map(|act| (acts.committer.clone(), act)).collect();
        acts
    }

    pub(super) fn push(&mut self, queued: &QueuedProposal) {
        let at = |leaf: LeafNodeIndex| self.leaves.get(&leaf).cloned().unwrap_or_default();
        let by = if let Sender::Member(leaf) = queued.sender() { at(*leaf) } else { self.committer.clone() };
        let others = |all: &Extensions<GroupContext>| {
            let is_other = |of: &&Extension| {
                ![ROLES, ExtensionType::RequiredCapabilities].contains(&of.extension_type())
            };
            all.iter()
                .filter(is_other)
                .map(|of| (u16::from(of.extension_type()), of.clone()))
                .collect::<BTreeMap<_, _>>()
        };
        let act = match queued.proposal() {
            Proposal::Add(add) => {
                Act::Add(Bytes::copy_from_slice(client_id_of(add.key_package().leaf_node().credential())))
            }
            Proposal::Remove(remove) => Act::Remove(at(remove.removed())),
            Proposal::SelfRemove => Act::Remove(by.clone()),
            Proposal::ExternalInit(_) => Act::Join,
            Proposal::GroupContextExtensions(new) => Act::SetExtensions {
                roles: roles_in(new.extensions()),
                changes_others: others(new.extensions()) != others(self.mls.extensions()),
            },
            Proposal::ReInit(_) => Act::ReInit,
            Proposal::Update(_) | Proposal::PreSharedKey(_) => return,
            _ => Act::Unknown,
        };
        self.commit.acts.push((by, act));
    }

    /// Judges an own commit. Returns the roles that it has to set: the `wanted` ones, or those with an heir and without admins who go.
    pub(super) fn finish(
        mut self,
        wanted: Option<&Roles>,
        may_go: &[MemberId],
    ) -> Result<Option<Roles>, Denied> {
        let is_set = self.commit.acts.iter().any(|(_, act)| matches!(act, Act::SetExtensions { .. }));
        let roles = wanted.or(self.commit.roles.as_ref().filter(|_| !is_set));
        let next = roles.map(|roles| roles.among(&self.commit.members_after()));
        let next = next.filter(|next| Some(next) != self.commit.roles.as_ref());
        if next.is_some() {
            let act = Act::SetExtensions { roles: next.clone(), changes_others: false };
            self.commit.acts.push((self.committer, act));
        }
        self.commit.judge(|client| may_go.iter().any(|id| id.0 == client)).map(|()| next)
    }
}

/// Whom anybody may remove, as far as this client knows.
pub(super) fn may_go(record: &GroupRecord) -> Vec<MemberId> {
    record.fork.iter().flat_map(|fork| &fork.owed).map(|owed| owed.member.clone()).collect()
}

/// Whether the roles let `me` carry out an intent.
pub(crate) fn check(mls: &MlsGroup, record: &GroupRecord, intent: &Intent, me: &[u8]) -> Result<(), Denied> {
    if of(mls).is_none() {
        return Ok(());
    }
    Acts::of_intent(mls, &intent.rest(&identities(mls)), me).finish(None, &may_go(record)).map(drop)
}

/// Whether a leaf was made by a client that knows no roles.
pub(crate) fn is_old(leaf: &LeafNode) -> bool {
    !leaf.capabilities().extensions().contains(&ROLES)
}

/// Refuses a change that `me` cannot make in this state. Returns whether it changes anything.
pub(crate) fn check_change(mls: &MlsGroup, change: &RoleChange, me: &[u8]) -> Result<bool, Error> {
    let (held, next) = (of(mls), changed(of(mls), std::slice::from_ref(change), me));
    may_give(mls, me).map_err(refusal)?;
    if mls.configuration().wire_format_policy() != super::wire_format(false) {
        return Err(refusal(Denied::Unverifiable));
    }
    let own = mls.own_leaf_index();
    if let Some((_, leaf)) = mls.treesync().full_leaves().find(|(index, leaf)| *index != own && is_old(leaf))
    {
        return Err(Error::Invalid(format!(
            "{} does not know roles: it has to upgrade its client and renew its keys, or be removed",
            text::name(client_id_of(leaf.credential()))
        )));
    }
    if next.role(me) == Role::Banned {
        return Err(Error::CannotRemoveSelf);
    }
    if next.holders(Role::Banned).chain(next.holders(Role::Admin)).count() > MAX_ASSIGNED {
        return Err(Error::Invalid(format!(
            "a group has {MAX_ASSIGNED} admins and banned people at most: lift a ban"
        )));
    }
    let members = members(mls).into_iter().filter(|(_, id)| next.role(id) != Role::Banned);
    check_state(&next, &members.map(|(_, id)| id.into()).collect::<Vec<_>>()).map_err(refusal)?;
    Ok(held != Some(next))
}

/// What the user has to learn of another member's commit `message`, which was staged in `mls`.
pub(crate) fn notices(
    mls: &MlsGroup,
    sender: &Sender,
    staged: &StagedCommit,
    message: &[u8],
    owed: &[OwedRemoval],
) -> Vec<Notice> {
    let (before, after) = (of(mls), roles_in(staged.group_context().extensions()));
    if (before.is_none() && after.is_none()) || staged.queued_proposals().next().is_none() {
        return Vec::new();
    }
    let by = match sender {
        Sender::Member(leaf) => mls.member(*leaf),
        _ => staged.update_path_leaf_node().map(|leaf| leaf.credential()),
    };
    let by = by.map(client_id_of).unwrap_or_default().to_vec();
    let mut acts = Acts::new(mls, &by);
    staged.queued_proposals().for_each(|queued| acts.push(queued));
    let commit = acts.commit;
    let is_owed = |client: &[u8]| owed.iter().any(|owed| owed.member.0 == client);
    let mut notices = match commit.judge(is_owed) {
        Ok(()) => Vec::new(),
        // Only the service knows who was revoked.
        Err(_) if Flags::of(message).has(Flags::REMOVES_GONE) && commit.judge(|_| true).is_ok() => {
            let removed = commit.acts.iter().filter_map(|(proposer, act)| match act {
                Act::Remove(member) if member != proposer => Some(member.to_vec()),
                _ => None,
            });
            removed.map(|member| Notice::RemovedAsGone { by: by.clone(), member }).collect()
        }
        Err(denied) => vec![Notice::Overstepped { by, reason: denied.to_string() }],
    };
    notices.extend((before != after).then_some(Notice::RolesChanged));
    notices
}

#[cfg(test)]
mod tests {
    use openmls::prelude::*;
    use openmls_basic_credential::SignatureKeyPair;
    use openmls_rust_crypto::OpenMlsRustCrypto;

    use super::{Flags, Notice, Rights, RoleChange, changed, extensions_with, notices};
    use crate::identity::{DEFAULT_CIPHERSUITE as SUITE, capabilities};

    /// A member on bare OpenMLS, which keeps no rules.
    struct Bare {
        provider: OpenMlsRustCrypto,
        signer: SignatureKeyPair,
        credential: CredentialWithKey,
    }

    fn bare(name: &str) -> Bare {
        let signer = SignatureKeyPair::new(SUITE.signature_algorithm()).unwrap();
        let credential = BasicCredential::new(name.into()).into();
        let credential = CredentialWithKey { credential, signature_key: signer.public().into() };
        Bare { provider: OpenMlsRustCrypto::default(), signer, credential }
    }

    /// What the admin Ann is told when Bob, who has no rights, removes Cy by a commit with this authenticated data.
    fn told_of_a_forbidden_removal(authenticated_data: Vec<u8>) -> Vec<Notice> {
        let [ann, bob, cy] = ["ann", "bob", "cy"].map(bare);
        let config = MlsGroupCreateConfig::builder()
            .ciphersuite(SUITE)
            .capabilities(capabilities(SUITE))
            .wire_format_policy(PURE_PLAINTEXT_WIRE_FORMAT_POLICY)
            .use_ratchet_tree_extension(true)
            .build();
        let mut anns = MlsGroup::new(&ann.provider, &ann.signer, &config, ann.credential).unwrap();
        let roles = changed(None, &[RoleChange::MemberRights(Rights::ADMINS_ONLY.0)], b"ann");
        let extensions = extensions_with(&anns, &roles).unwrap();
        anns.update_group_context_extensions(&ann.provider, extensions, &ann.signer).unwrap();
        anns.merge_pending_commit(&ann.provider).unwrap();
        let key_packages = [&bob, &cy].map(|of| {
            let builder = KeyPackage::builder().leaf_node_capabilities(capabilities(SUITE));
            builder.build(SUITE, &of.provider, &of.signer, of.credential.clone()).unwrap().into_key_package()
        });
        let (_, welcome, _) = anns.add_members(&ann.provider, &ann.signer, &key_packages).unwrap();
        anns.merge_pending_commit(&ann.provider).unwrap();
        let received = |bytes: &[u8]| MlsMessageIn::tls_deserialize_exact_bytes(bytes).unwrap();
        let MlsMessageBodyIn::Welcome(welcome) = received(&welcome.to_bytes().unwrap()).extract() else {
            unreachable!()
        };
        let joining = StagedWelcome::new_from_welcome(&bob.provider, config.join_config(), welcome, None);
        let mut bobs = joining.unwrap().into_group(&bob.provider).unwrap();

        bobs.set_aad(authenticated_data);
        let (commit, ..) = bobs.remove_members(&bob.provider, &bob.signer, &[LeafNodeIndex::new(2)]).unwrap();
        let commit = commit.to_bytes().unwrap();
        let message = received(&commit).try_into_protocol_message().unwrap();
        let processed = anns.process_message(&ann.provider, message).unwrap();
        let ProcessedMessageContent::StagedCommitMessage(staged) = processed.content() else {
            unreachable!()
        };
        notices(&anns, processed.sender(), staged, &commit, &[])
    }

    #[test]
    fn members_are_told_who_has_broken_the_roles() {
        let told = told_of_a_forbidden_removal(Vec::new());
        assert!(matches!(&told[..], [Notice::Overstepped { by, .. }] if by == b"bob"), "{told:?}");
    }

    #[test]
    fn claiming_a_revocation_does_not_hide_a_removal() {
        let told = told_of_a_forbidden_removal(Flags::REMOVES_GONE.encode());
        assert_eq!(told, [Notice::RemovedAsGone { by: b"bob".into(), member: b"cy".into() }]);
    }
}

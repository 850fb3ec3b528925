//! A group's roles as a member sees them: what its own commits may do and have to do, and whether those of others keep the rules. The
//! rules are in `group_log::membership`.

use std::sync::Arc;

use concordat_proto::log::v1::Reason;
use group_log::{
    flags::Flags,
    membership::Denial,
    merge::Replica,
    roles::{Denied, EXTENSION, MAX_ASSIGNED, Right, Rights, Role, Roles, check_state},
};
use openmls::prelude::{
    Extension, Extensions, GroupContext, LeafNode, MlsGroup, RequiredCapabilitiesExtension, Sender,
    StagedCommit, UnknownExtension,
};
use tonic::Code;

use super::{
    identity::{ROLES, client_id_of},
    leaves::{identities, members},
    membership::Commit,
};
use crate::{
    error::Error,
    model::{CallError, Intent, RoleChange},
    store::{GroupRecord, Notice, OwedRemoval},
    text,
};

/// The roles of a state.
pub(crate) fn of(mls: &MlsGroup) -> Option<Roles> {
    roles_in(mls.extensions())
}

pub(super) fn roles_in(extensions: &Extensions<GroupContext>) -> Option<Roles> {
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

/// The refusal that a gateway would give.
pub(crate) fn refusal(denial: impl Into<Denial>) -> Error {
    refused(denial.into())
}

pub(crate) fn refused(why: impl std::fmt::Display) -> Error {
    CallError::refused(Code::PermissionDenied, Reason::PermissionDenied, why.to_string()).into()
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

/// The removals that anybody may make, as far as this client knows.
pub(super) fn owed(record: &GroupRecord) -> &[OwedRemoval] {
    record.fork.as_ref().map_or(&[], |fork| &fork.owed)
}

/// Whether the roles let the member `by` carry out an intent.
pub(crate) fn check(mls: &MlsGroup, record: &GroupRecord, intent: &Intent, by: &[u8]) -> Result<(), Denial> {
    if of(mls).is_none() {
        return Ok(());
    }
    let (rest, members) = (intent.rest(&identities(mls)), members(mls));
    let (leaf, _) = members.iter().find(|(_, id)| id == by).ok_or(Denial::Stranger)?;
    let (mut commit, is_removed) = (Commit::by(mls, *leaf, owed(record)), rest.removes());
    let removed = members.iter().filter(|(_, id)| is_removed(id)).map(|(leaf, _)| *leaf);
    commit.propose(removed, rest.add.iter().map(|add| &add.client_id.0[..]));
    commit.finish(None).map(drop)
}

/// Whether a leaf was made by a client that knows no roles.
pub(crate) fn is_old(leaf: &LeafNode) -> bool {
    !leaf.capabilities().extensions().contains(&ROLES)
}

/// Refuses a change that `me` cannot make in this state. Returns whether it changes anything.
pub(crate) fn check_change(mls: &MlsGroup, change: &RoleChange, me: &[u8]) -> Result<bool, Error> {
    let (held, next) = (of(mls), changed(of(mls), std::slice::from_ref(change), me));
    // Who may give the first roles depends on who has been in the group longest, which only the service knows.
    held.iter().try_for_each(|roles| roles.check(me, Right::GiveRoles)).map_err(refusal)?;
    if mls.configuration().wire_format_policy() != super::wire_format(false) {
        return Err(refusal(Denied::Unverifiable));
    }
    let own = mls.own_leaf_index();
    if let Some((_, leaf)) = mls.treesync().full_leaves().find(|(index, leaf)| *index != own && is_old(leaf))
    {
        return Err(Error::Invalid(format!(
            "{} does not support roles: they must upgrade their client and rotate their keys, or be removed",
            text::name(client_id_of(leaf.credential()))
        )));
    }
    if next.role(me) == Role::Banned {
        return Err(Error::CannotRemoveSelf);
    }
    if next.holders(Role::Banned).chain(next.holders(Role::Admin)).count() > MAX_ASSIGNED {
        return Err(Error::Invalid(format!(
            "a group can have at most {MAX_ASSIGNED} admins and banned people; lift a ban first"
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
    roster: impl FnOnce() -> Option<Arc<Replica>>,
) -> Vec<Notice> {
    let (before, after) = (of(mls), roles_in(staged.group_context().extensions()));
    if (before.is_none() && after.is_none()) || staged.queued_proposals().next().is_none() {
        return Vec::new();
    }
    let Some(mut commit) = Commit::staged(mls, sender, staged, owed) else { return Vec::new() };
    let by = commit.author().map(|by| by.as_bytes().to_vec()).unwrap_or_default();
    let mut notices = Vec::new();
    let mut denial = commit.clone().audit();
    if let Some(roster) = denial.as_ref().and_then(|_| roster()) {
        commit.repair_towards(roster);
        denial = commit.clone().audit();
    }
    if let Some(denial) = denial {
        let removals = commit.removals_of_others();
        commit.mark_due(removals.iter().map(|(leaf, _)| *leaf));
        // Only the service knows which leaves are due.
        if Flags::of(message).has(Flags::REMOVES_GONE) && commit.audit().is_none() {
            notices.extend(
                removals.into_iter().map(|(_, member)| Notice::RemovedAsGone { by: by.clone(), member }),
            );
        } else {
            notices.push(Notice::Overstepped { by, reason: denial.to_string() });
        }
    }
    notices.extend((before != after).then_some(Notice::RolesChanged));
    notices
}

#[cfg(test)]
mod tests {
    use openmls::prelude::*;
    use openmls_basic_credential::SignatureKeyPair;
    use openmls_rust_crypto::OpenMlsRustCrypto;

    use super::{Flags, Notice, Rights, RoleChange, changed, extensions_with, notices};
    use crate::groups::common::identity::{DEFAULT_CIPHERSUITE as SUITE, capabilities};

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
        notices(&anns, processed.sender(), staged, &commit, &[], || None)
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

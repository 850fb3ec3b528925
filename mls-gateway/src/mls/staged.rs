//! A verified commit that the cluster has not accepted yet, and the checks of the GroupInfo and the Welcome that come with it.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{limits::MAX_COMMIT_BYTES, roles};
use public_group::{
    Epoch, StagedCommit,
    wire::{LeafSource, Proposal},
};

use super::{
    group_info::{GroupInfoIn, GroupInfos, Parsed, WHAT},
    key_package::reference_of,
    parse::{ParseError, Problem, invalid},
};
use crate::limits::PATH_BYTES_PER_MEMBER;

/// What a commit does to the membership, in leaf indices of the state it was made in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The leaf that made it; absent for an external commit.
    pub author: Option<u32>,
    /// Leaves that it removes.
    pub removes: BTreeSet<u32>,
    /// How many it adds, an external joiner included.
    pub adds: usize,
}

/// When the signature of a lean commit's GroupInfo is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignatureCheck {
    Now,
    /// For a plain key update, when the whole GroupInfo is stored or served. The caller must never pass it on unverified.
    MayDefer,
}

/// A verified commit. Several can be staged on one state.
pub struct Staged {
    pub(super) commit: StagedCommit,
    /// Present if its GroupInfo came without the ratchet tree.
    pub group_infos: Option<GroupInfos>,
}

impl Staged {
    fn proposals(&self) -> impl Iterator<Item = Proposal<'_>> {
        self.commit.proposals.iter().map(|committed| committed.proposal())
    }

    /// The id of the group that follows this one, if the commit has a ReInit proposal (RFC 9420 section 11.2).
    pub fn successor(&self) -> Option<&[u8]> {
        self.proposals().find_map(|proposal| match proposal {
            Proposal::ReInit { group_id, .. } => Some(group_id),
            _ => None,
        })
    }

    /// What it does to the membership.
    pub fn membership(&self) -> Membership {
        let StagedCommit { committer, is_external, proposals, .. } = &self.commit;
        let adds = proposals.iter().filter(|committed| committed.added_leaf.is_some()).count();
        Membership {
            author: (!is_external).then_some(*committer),
            removes: self.commit.removed_leaves(),
            adds: adds + usize::from(*is_external),
        }
    }

    /// Whether it adds or removes members, or adds its own sender, and does nothing else. The new keys of the committer's path
    /// (RFC 9420 section 12.4) do not count.
    pub fn changes_members_only(&self) -> bool {
        !self.commit.proposals.is_empty()
            && self.proposals().all(|of| {
                matches!(of, Proposal::Add(_) | Proposal::Remove(_) | Proposal::ExternalInit { .. })
            })
    }

    /// Checks that a GroupInfo describes exactly the state after this commit and is signed by the committer, so that nobody joins or
    /// rebuilds from anything else. `before` is the state in which the commit was made.
    pub(super) fn check_group_info(
        &mut self,
        submitted: &GroupInfoIn,
        before: &Epoch,
        when: SignatureCheck,
    ) -> Result<(), ParseError> {
        let (Parsed { info, tree }, next) = (submitted.parsed(), &self.commit.next);
        if info.signer != self.commit.committer {
            return Err(ParseError::mismatch(WHAT, "signer", self.commit.committer, info.signer));
        }
        next.check_group_info(&info).map_err(|error| invalid(WHAT, error))?;
        if let Some(without_tree) = &submitted.without_tree {
            let is_deferred = when == SignatureCheck::MayDefer && self.is_routine_update(before);
            return self.restore_tree(without_tree, is_deferred);
        }
        if tree.is_some_and(|tree| *tree != next.tree().encode()) {
            return Err(invalid(WHAT, "its ratchet tree is not the one after the commit"));
        }
        next.verify_group_info_signature(&info).map_err(|error| invalid(WHAT, error))
    }

    /// Whether the commit only updates the keys of a member that has committed before, in a group without roles.
    ///
    /// A member of such a group may publish no GroupInfo at all, so an invalid signature gains it nothing. Checking a member's first
    /// commit tells a faulty client about its fault.
    fn is_routine_update(&self, before: &Epoch) -> bool {
        self.commit.proposals.is_empty()
            && before
                .tree()
                .leaf(self.commit.committer)
                .is_some_and(|old| matches!(old.source, LeafSource::Commit { .. }))
            && before.context().extensions.get(roles::EXTENSION).is_none()
    }

    fn restore_tree(&mut self, without_tree: &Bytes, is_deferred: bool) -> Result<(), ParseError> {
        let infos = GroupInfos::deferred(without_tree.clone(), self.commit.next.clone());
        // Beyond this size no commit could be a checkpoint, not even one that removes members.
        let room = MAX_COMMIT_BYTES.saturating_sub(infos.whole_len()) / PATH_BYTES_PER_MEMBER;
        let Membership { adds, removes, .. } = self.membership();
        if (adds > 0 && self.commit.next.tree().members() > room) || (room == 0 && removes.is_empty()) {
            let problem =
                Problem::TooMany { parts: "members beside a ratchet tree of this size", limit: room };
            return Err(ParseError::new("the group", problem));
        }
        self.group_infos = Some(if is_deferred {
            infos
        } else {
            GroupInfos::verified(without_tree.clone(), infos.whole()?)
        });
        Ok(())
    }

    /// Checks that a Welcome is for exactly the members that this commit adds.
    pub(super) fn check_welcome(&self, welcome_refs: &[Vec<u8>]) -> Result<(), ParseError> {
        let reference = |proposal| {
            if let Proposal::Add(package) = proposal { Some(reference_of(&package)) } else { None }
        };
        let added: BTreeSet<Vec<u8>> = self.proposals().filter_map(reference).collect();
        let welcomed: BTreeSet<Vec<u8>> = welcome_refs.iter().cloned().collect();
        if added == welcomed {
            return Ok(());
        }
        let both = added.intersection(&welcomed).count();
        Err(ParseError::mismatch(
            "welcome",
            "the members that the commit adds:",
            format_args!("{} KeyPackageRefs", added.len()),
            format_args!("{} KeyPackageRefs, {both} of them added", welcomed.len()),
        ))
    }
}

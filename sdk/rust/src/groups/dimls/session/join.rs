//! Coming into somebody's Send Group by a Welcome, for the first time or because the own leaf was replaced.
//!
//! Coming back into Send Groups that this client cannot follow any more, without being dragged out of the others.
//!
//! Whoever lacks one PSK loses the Send Group that needs it, and then every other one whose owner takes an epoch of the lost one. So a member
//! says with its next KeyPackage what it has lost; the owners of those Send Groups add it again at once, and all others take nothing from
//! them until they have seen that.

use std::collections::BTreeSet;

use openmls::prelude::{
    JoinBuilder, KeyPackageBundle, KeyPackageRef, MlsMessageBodyIn, MlsMessageIn, ProcessedWelcome, Welcome,
    tls_codec::Deserialize,
};
use openmls_traits::{OpenMlsProvider, storage::StorageProvider};

use super::{Event, Member, Node, Records, Session, apply::Fail};
use crate::groups::dimls::{
    aad::CommitData,
    error::{DimlsError, Rejected},
    group::{SendGroup, Space, join_config},
    limits::GENERATIONS_KEPT,
    psk,
    removal::spent_generations,
};

/// A Welcome, with what the commit beside it says.
pub(super) struct Invitation<'a> {
    pub(super) welcome: &'a [u8],
    /// The epoch that the commit ends.
    pub(super) epoch: u64,
    /// The generation of this client's KeyPackages that was used.
    pub(super) generation: u64,
    pub(super) takes: &'a [Node],
    pub(super) update: bool,
}

impl<R: Records> Session<R> {
    /// Joins the Send Group of `from`. All PSKs are held. What this client had of that Send Group before is deleted with the keys of
    /// its old leaf.
    pub(super) fn join(&mut self, from: Member, invitation: &Invitation<'_>) -> Result<Vec<Event>, Fail> {
        if self.graph.entered(from).is_some_and(|entered| invitation.epoch < entered) {
            return Err(Rejected::Replayed(format!("a Welcome to epoch {}", invitation.epoch + 1)).into());
        }
        let failed = |e: &dyn std::fmt::Display| Fail::Rejected(Rejected::Mls(e.to_string()));
        let space = Space::empty(&self.crypto);
        let reference = self.lend_key_package(&space, invitation.generation)?;
        let needed = invitation.takes.iter().filter_map(|node| {
            let id = psk::psk_id(node.epoch, &self.send_group(node.owner));
            self.psks.get(node).map(|secret| (id, secret))
        });
        let lent = psk::lend(&space.provider, needed)?;
        let processed =
            ProcessedWelcome::new_from_welcome(&space.provider, &join_config(), read(invitation.welcome)?)
                .map_err(|e| failed(&e))?;
        // Other members' leaves may be older than the lifetimes that they once had: who is silent keeps nobody out.
        let staged = JoinBuilder::new(&space.provider, processed)
            .skip_lifetime_validation()
            .build()
            .map_err(|e| failed(&e))?;

        // Only the owner, at leaf 0, welcomes anybody into its Send Group.
        let owner = staged.welcome_sender().map_err(|e| failed(&e))?;
        let key = owner.signature_key().as_slice();
        let id = group_log::ClientId::new(
            crate::groups::common::identity::client_id_of(owner.credential()).to_vec(),
        )
        .ok();
        if staged.welcome_sender_index().u32() != 0 || id.and_then(|id| self.known(&id, key)) != Some(from) {
            return Err(Rejected::NotOwner("another member".into()).into());
        }
        let context = staged.group_context();
        if context.group_id().as_slice() != self.send_group(from).as_bytes() {
            return Err(Rejected::ForeignGroup.into());
        }
        if context.epoch().as_u64() != invitation.epoch + 1 {
            return Err(Rejected::Lies("the Welcome leads to another epoch").into());
        }
        let mls = staged.into_group(&space.provider).map_err(|e| failed(&e))?;
        lent.take_back(&space.provider)?;
        space
            .provider
            .storage()
            .delete_key_package(&reference)
            .map_err(|e| DimlsError::mls("deleting a KeyPackage", e))?;
        let group = SendGroup { space, mls };
        group.members(|client, key| self.known(client, key))?;

        let number = usize::from(from);
        let old = self.groups[number].take().map(|old| old.space);
        let SendGroup { space, mls } = group;
        self.groups[number] = Some(SendGroup { space: space.replacing(old), mls });
        self.peers[number].lost = false;
        self.record.said_lost.remove(&from);
        self.peers[number].uses = Some(invitation.generation);
        let events = self.moved_on(from, invitation.update, invitation.takes)?;
        self.drop_spent_generations()?;
        Ok(events)
    }

    /// Puts a copy of one's own KeyPackage where OpenMLS looks for it.
    fn lend_key_package(&self, space: &Space, generation: u64) -> Result<KeyPackageRef, Fail> {
        let missing = || Fail::Rejected(Rejected::NotJoined);
        let reference = self.record.held.get(&generation).ok_or_else(missing)?;
        let reference: KeyPackageRef = openmls::prelude::tls_codec::Deserialize::tls_deserialize_exact(
            [&[reference.0.len() as u8][..], &reference.0].concat(),
        )
        .map_err(|e| DimlsError::Damaged(e.to_string()))?;
        let bundle: Option<KeyPackageBundle> = self
            .keys
            .provider
            .storage()
            .key_package(&reference)
            .map_err(|e| DimlsError::Damaged(e.to_string()))?;
        space
            .provider
            .storage()
            .write_key_package(&reference, &bundle.ok_or_else(missing)?)
            .map_err(|e| DimlsError::mls("lending a KeyPackage", e))?;
        Ok(reference)
    }

    /// Deletes the private parts of KeyPackages that no owner will use any more: forward secrecy of the own leaves.
    pub(super) fn drop_spent_generations(&mut self) -> Result<(), DimlsError> {
        let held = self.record.held.keys().copied().collect();
        let owners = self.record.removals.remaining(self.peers.len());
        let uses = owners
            .iter()
            .filter(|owner| **owner != self.me)
            .map(|owner| self.peers[usize::from(*owner)].uses);
        for generation in spent_generations(&held, uses, GENERATIONS_KEPT) {
            self.drop_generation(generation)?;
        }
        Ok(())
    }

    pub(super) fn drop_generation(&mut self, generation: u64) -> Result<(), DimlsError> {
        let Some(reference) = self.record.held.remove(&generation) else { return Ok(()) };
        let reference =
            KeyPackageRef::tls_deserialize_exact([&[reference.0.len() as u8][..], &reference.0].concat())
                .map_err(|e| DimlsError::Damaged(e.to_string()))?;
        let deleted = self.keys.provider.storage().delete_key_package(&reference);
        deleted.map_err(|e| DimlsError::mls("deleting a KeyPackage", e))
    }
}

fn read(welcome: &[u8]) -> Result<Welcome, Rejected> {
    let message = MlsMessageIn::tls_deserialize_exact(welcome)
        .map_err(|e| Rejected::Malformed(format!("the Welcome: {e}")))?;
    match message.extract() {
        MlsMessageBodyIn::Welcome(welcome) => Ok(welcome),
        _ => Err(Rejected::Malformed("expected a Welcome".into())),
    }
}

impl<R: Records> Session<R> {
    /// Whose Send Groups this client has lost, of those who are still there.
    pub(super) fn lost_owners(&self) -> BTreeSet<Member> {
        let mut owners = self.record.removals.remaining(self.peers.len());
        owners.retain(|owner| *owner != self.me && self.peers[usize::from(*owner)].lost);
        owners
    }

    /// Whether there is something to be said about that: not again and again, since more may be lost in a moment.
    pub(super) fn has_to_ask(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.record.asked_at) >= self.record.policy.acknowledge_after_ms
            && !self.lost_owners().is_subset(&self.record.said_lost)
    }

    /// What this client says with the KeyPackage that it is about to send.
    pub(super) fn say_lost(&mut self, now_ms: u64) -> Vec<Member> {
        self.record.said_lost = self.lost_owners();
        self.record.asked_at = now_ms;
        self.record.said_lost.iter().copied().collect()
    }

    /// What another says in a commit about members that have lost Send Groups: itself, or those whom it adds again.
    pub(super) fn note(&mut self, from: Member, data: &CommitData) {
        let peer = &mut self.peers[usize::from(from)];
        for (member, generation) in &data.adds {
            let newest = peer.added.entry(*member).or_default();
            *newest = (*newest).max(*generation);
        }
        if let Some((generation, _)) = &data.key_package
            && *generation >= peer.lacks_since
        {
            peer.lacks_since = *generation;
            peer.lacks = data.lost.iter().copied().collect();
        }
        self.touched.insert(from);
    }

    /// Whether `member` has lost the Send Group of `owner`, as far as this client knows.
    pub(super) fn lacks(&self, member: Member, owner: Member) -> bool {
        let peer = &self.peers[usize::from(member)];
        let added = match owner == self.me {
            true => peer.used,
            false => self.peers[usize::from(owner)].added.get(&member).copied(),
        };
        member != self.me && peer.lacks.contains(&owner) && added.is_none_or(|added| added < peer.lacks_since)
    }

    /// Whether `member` waits for being added again here, and has sent what that takes.
    pub(super) fn asks_for_me(&self, member: Member) -> bool {
        let peer = &self.peers[usize::from(member)];
        let newest = peer.package.as_ref().map(|(generation, _)| *generation);
        self.lacks(member, self.me) && newest.is_some_and(|newest| newest >= peer.lacks_since)
    }
}

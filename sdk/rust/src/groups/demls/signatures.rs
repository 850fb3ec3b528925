//! What a member has signed about a handshake whose state this client does not hold: its statement, and a commit's GroupInfo.
//!
//! A key is trusted if its device has a leaf in the log, in this client's state or in a lost Welcome for this client, had one recently,
//! or awaits one. A commit's GroupInfo names the keys of the devices that it adds, so
//! trust follows a branch from one commit to the next, even after its states are deleted.

use std::collections::BTreeSet;

use group_log::{
    ClientId, Content, EntryId, StateId,
    fork::BranchEntry,
    group_info,
    merge::{Device, Replica, SignedStatement, Statement},
};
use openmls::prelude::{
    MlsMessageBodyIn, MlsMessageIn, OpenMlsSignaturePublicKey, Verifiable, group_info::VerifiableGroupInfo,
    tls_codec::Deserialize,
};
use openmls_traits::{crypto::OpenMlsCrypto, types::SignatureScheme};

use super::work::BranchWork;
use crate::{
    error::Error,
    groups::common::{device_of, identity::client_id_of, seats, work::mls_group_id},
    model::MemberKey,
    store::{Addition, changes},
};

/// Each costs the opening of a state, for every handshake of an unknown author.
const MAX_TRUSTED_WELCOMES: usize = 4;

fn group_info_of(entry: &BranchEntry) -> Option<VerifiableGroupInfo> {
    let Content::Commit(commit) = &entry.content else { return None };
    match MlsMessageIn::tls_deserialize_exact(group_info::split(&commit.group_info).0).ok()?.extract() {
        MlsMessageBodyIn::GroupInfo(group_info) => Some(group_info),
        _ => None,
    }
}

/// The clients and signature keys in a GroupInfo. Its signature does not cover a tree that is sent apart.
fn leaves(group_info: &VerifiableGroupInfo) -> impl Iterator<Item = (&[u8], &[u8])> {
    let tree = group_info.extensions().ratchet_tree().into_iter().flat_map(|of| of.ratchet_tree().leaves());
    tree.map(|leaf| (client_id_of(leaf.credential()), leaf.signature_key().as_slice()))
}

impl BranchWork<'_> {
    /// The trusted key of an entry's author for which `has_signed` holds. The leaves of the state `known` are trusted.
    fn find_signer(
        &self,
        (entry, known): (&BranchEntry, &StateId),
        has_signed: impl Fn(&[u8], SignatureScheme) -> bool,
    ) -> Result<Option<Device>, Error> {
        let author = &entry.author;
        let head = self.look_if_held(known, |head| {
            let keys = seats(head, author.as_bytes()).into_iter().map(|seat| seat.signature_key);
            (Vec::from_iter(keys), head.ciphersuite().signature_algorithm())
        })?;
        let Some((mut keys, scheme)) = head else { return Ok(None) };
        if let Some(current) = self.fork.current().filter(|current| current != known) {
            let seats = self.look_if_held(&current, |mls| seats(mls, author.as_bytes()))?;
            keys.extend(seats.into_iter().flatten().map(|seat| seat.signature_key));
        }
        // The fold decides whether a removed device had the right. It may only have signed out.
        let former = self.record.former_members.iter().filter(|of| of.key.member == author.as_bytes());
        keys.extend(former.map(|of| of.key.signature_key.clone()));
        // These were awaited when the log recorded them. They may have been retired since, while their branch is still being reported.
        let kept = self.fork.additions.iter().filter(|of| of.by.signature_key.is_empty());
        keys.extend(
            kept.filter(|of| of.invitee.member == author.as_bytes())
                .map(|of| of.invitee.signature_key.clone()),
        );
        let device = |key: &[u8]| Device::with_key(author.clone(), key);
        let is_awaited_in = |roster: &&Replica| roster.awaits(author);
        let outlook = if keys.is_empty() { self.outlook()? } else { None };
        if let Some(log) =
            self.decided_roster().filter(is_awaited_in).or(outlook.as_deref().filter(is_awaited_in))
        {
            let group_info = group_info_of(entry);
            let added =
                self.fork.additions.iter().map(|of| (&of.invitee.member[..], &of.invitee.signature_key[..]));
            let is_awaited = |(client, key): &(&[u8], &[u8])| {
                *client == author.as_bytes() && log.awaited().contains(&device(key))
            };
            keys.extend(
                group_info.iter().flat_map(leaves).chain(added).find(is_awaited).map(|(_, key)| key.to_vec()),
            );
        }
        // A device that has joined the log since knows the earlier members only from the lost branches that have invited it.
        if keys.is_empty() {
            let is_lost_welcome =
                |state: &StateId| self.states.parent(state).is_none() && self.is_dead(state);
            for state in self.states.ids().filter(is_lost_welcome).take(MAX_TRUSTED_WELCOMES) {
                let seats = self.look_at(&state, |mls| seats(mls, author.as_bytes()))?;
                keys.extend(seats.into_iter().map(|seat| seat.signature_key));
            }
        }
        Ok(keys.iter().find(|key| has_signed(key, scheme)).map(|key| device(key)))
    }

    /// Keeps the keys of the awaited devices that a lost commit has added. A proposal to leave has no GroupInfo with its signer's key.
    pub(super) fn keep_added_keys(&mut self, id: EntryId, entry: &BranchEntry) {
        let (Content::Commit(commit), Some(log)) = (&entry.content, self.decided_roster()) else { return };
        let is_unread = !commit.recipients.is_empty() && !self.states.contains(&entry.parent);
        let Some(group_info) = is_unread.then(|| group_info_of(entry)).flatten() else { return };
        let recipients: BTreeSet<_> = commit.recipients.iter().map(|to| to.client_id.as_bytes()).collect();
        let is_added = |(client, key): &(&[u8], &[u8])| {
            recipients.contains(client)
                && device_of(client, key).is_some_and(|of| log.awaited().contains(&of))
        };
        let key_of =
            |(client, key): (&[u8], &[u8])| MemberKey { member: client.into(), signature_key: key.into() };
        let added: Vec<_> = leaves(&group_info).filter(is_added).map(key_of).collect();
        // Without its key, the committer entitles nobody to read.
        let by = key_of((entry.author.as_bytes(), &[]));
        self.fork.note_additions(added.into_iter().map(|invitee| Addition {
            commit: id.0,
            by: by.clone(),
            invitee,
            is_new_device: false,
        }));
    }

    /// The statement of the handshake `message`, with its signer.
    pub(super) fn verify_statement(
        &self,
        entry: &BranchEntry,
        message: &[u8],
    ) -> Result<Option<(Device, Statement)>, Error> {
        // A handshake that fails in a held state is invalid.
        let signed = SignedStatement::of(message).filter(|_| !self.states.contains(&entry.parent));
        let Some(SignedStatement { statement, signature }) = signed else { return Ok(None) };
        let content = statement.to_be_signed(&self.group, &entry.parent, &entry.author);
        let has_signed =
            |key: &[u8], scheme| self.crypto.verify_signature(scheme, &content, key, &signature).is_ok();
        Ok(self.find_signer((entry, &self.record.state_id()), has_signed)?.map(|signer| (signer, statement)))
    }

    /// A commit's GroupInfo, if its author has signed it for this group.
    pub(super) fn verify_group_info(
        &self,
        entry: &BranchEntry,
        known: &StateId,
    ) -> Result<Option<VerifiableGroupInfo>, Error> {
        let group_info = group_info_of(entry).filter(|of| *of.group_id() == mls_group_id(&self.group));
        let Some(group_info) = group_info else { return Ok(None) };
        let has_signed = |key: &[u8], scheme| {
            OpenMlsSignaturePublicKey::new(key.into(), scheme)
                .is_ok_and(|key| group_info.verify_no_out(self.crypto, &key).is_ok())
        };
        Ok(self.find_signer((entry, known), has_signed)?.map(|_| group_info))
    }

    /// The recipients of a commit's Welcome that its author has signed for.
    pub(super) fn verify_additions(&self, entry: &BranchEntry) -> Result<BTreeSet<Device>, Error> {
        let mut recipients: BTreeSet<_> = match &entry.content {
            Content::Commit(commit) if !self.states.contains(&entry.parent) => {
                commit.recipients.iter().map(|to| to.client_id.as_bytes()).collect()
            }
            _ => BTreeSet::new(),
        };
        if recipients.is_empty() {
            return Ok(BTreeSet::new());
        }
        // Nothing ties the GroupInfo to the commit, so a gateway could attach an old one that has a device which was revoked since.
        changes::departed(self.db, &self.group)?.iter().for_each(|gone| _ = recipients.remove(&gone[..]));
        let Some(group_info) = self.verify_group_info(entry, &self.record.state_id())? else {
            return Ok(BTreeSet::new());
        };
        let added = leaves(&group_info).filter(|(client, _)| recipients.contains(client));
        Ok(added
            .filter_map(|(client, key)| Some(Device::with_key(ClientId::new(client.to_vec()).ok()?, key)))
            .collect())
    }
}

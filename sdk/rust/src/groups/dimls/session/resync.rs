//! Going on after the state was restored from a copy.
//!
//! The own stream then has items that this state never made, and the keys of their epochs are lost. The owner begins its Send Group again
//! in a later epoch and adds everybody. The others take that like any replacement of their leaves, because it is signed with the key that
//! they know. A device with another signature key cannot do this.

use std::collections::{BTreeMap, BTreeSet};

use openmls::prelude::LeafNodeIndex;
use openmls_traits::OpenMlsProvider;

use super::{
    Event, Item, Member, Node, Records, Session,
    commit::Plan,
    outbox::{confirmation, is_message},
    record,
};
use crate::groups::dimls::{
    aad::{CommitData, PublicHeader},
    error::{DimlsError, Rejected},
    group::protocol_message,
    limits::RESYNC_EPOCHS,
    records::OUTBOX,
};
use crate::store::dimls_outbox::OutboxChange;

/// What the own stream has beyond this state.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    first_seq: u64,
    last_seq: u64,
    /// The epoch of the own Send Group after those items.
    epoch: u64,
    /// The newest generation of KeyPackages in them.
    generation: u64,
    /// The newest epoch of each other Send Group that they have taken.
    taken: BTreeMap<Member, u64>,
    /// Whether their KeyPackages have this client's signature key, if they have any.
    is_own_key: Option<bool>,
}

/// The epoch that a commit begins, and what it says.
fn commit_of(item: &Item) -> Option<(u64, CommitData)> {
    let header = PublicHeader::read(&item.message).ok().filter(|header| header.is_commit)?;
    Some((header.epoch.saturating_add(1), CommitData::decode(header.authenticated_data).ok()?))
}

/// The KeyPackage that an item publishes, with its generation.
fn package_of(item: &Item) -> Option<(u64, Vec<u8>)> {
    match item.seq {
        1 => Some((0, item.message.to_vec())),
        _ => commit_of(item)?.1.key_package,
    }
}

impl<R: Records> Session<R> {
    /// Returns whether this client's stream contains items that this state did not create. If so, call
    /// [`resync`](Session::resync).
    pub fn is_outdated(&self) -> bool {
        self.ahead.is_some()
    }

    /// Takes in an item of the own stream.
    pub(super) fn receive_own(&mut self, item: &Item) -> Vec<Event> {
        let is_known = self.outbox.get(&item.seq).map_or(item.seq < self.record.next_own, |own| own == item);
        if is_known {
            return Vec::new();
        }
        let key = package_of(item).and_then(|(_, package)| self.read_package(self.me, &package).ok());
        let is_own_key = key.map(|(key, _)| key == self.identity.signature_key());
        let (is_first, members) = (self.ahead.is_none(), self.peers.len());
        let ahead = self.ahead.get_or_insert_with(|| Ahead { first_seq: item.seq, ..Ahead::default() });
        ahead.first_seq = ahead.first_seq.min(item.seq);
        ahead.last_seq = ahead.last_seq.max(item.seq);
        ahead.is_own_key = ahead.is_own_key.or(is_own_key);
        if let Some((epoch, data)) = commit_of(item) {
            ahead.epoch = ahead.epoch.max(epoch);
            ahead.generation = ahead.generation.max(data.key_package.map_or(0, |(generation, _)| generation));
            for node in data.takes.iter().filter(|node| usize::from(node.owner) < members) {
                let newest = ahead.taken.entry(node.owner).or_default();
                *newest = node.epoch.max(*newest);
            }
        } else if let Ok(message) = protocol_message(&item.message) {
            ahead.epoch = ahead.epoch.max(message.epoch().as_u64());
        }
        let told = Event::Rejected { owner: item.owner.clone(), seq: item.seq, reason: Rejected::NotMine };
        is_first.then_some(told).into_iter().collect()
    }

    /// Restarts this client's Send Group after the items in its stream that this state did not create. Call
    /// this once everything that a gateway has was received.
    ///
    /// Messages in the outbox were encrypted with keys that had already been used. They are discarded and
    /// reported as [`Rejected::is_not_sent`].
    pub fn resync(&mut self, now_ms: u64) -> Result<Vec<Event>, DimlsError> {
        let Some(ahead) = &self.ahead else { return Ok(Vec::new()) };
        // A state that has never had an item confirmed is no copy, unless the key in the stream says so.
        if !ahead.is_own_key.unwrap_or(!self.outbox.contains_key(&1)) {
            return Err(DimlsError::other_device());
        }
        if self.record.removals.by(self.me).is_some() {
            return Err(DimlsError::Removed);
        }
        let is_far =
            ahead.epoch.saturating_sub(self.graph.entered(self.me).unwrap_or_default()) > RESYNC_EPOCHS;
        if is_far || ahead.last_seq.max(ahead.generation) >= group_log::limits::MAX_SEQ {
            return Err(DimlsError::Damaged("it is too far behind its own stream".into()));
        }
        self.operate_with_events(|session| {
            let Some(ahead) = session.ahead.take() else { return Ok(Vec::new()) };
            let mut events = session.drop_outbox(ahead.first_seq)?;
            session.record.next_own = ahead.last_seq + 1;
            session.record.generation = session.record.generation.max(ahead.generation);
            let epoch = session.skip_epochs(ahead.epoch)?;
            // Commits of others that need a PSK of the lost epochs stop waiting for it, and free the KeyPackages behind them.
            let (lost, members) = (Node { owner: session.me, epoch }, session.own_members());
            let taken: Vec<_> = ahead.taken.into_iter().map(|(owner, epoch)| Node { owner, epoch }).collect();
            session.graph.enter(lost, false, members, &taken);
            session.graph.forget(lost);
            events.extend(session.drain(now_ms)?);
            let mut add: BTreeSet<_> = session.record.removals.remaining(session.peers.len());
            add.remove(&session.me);
            session.commit(Plan { add, update: true, ..Plan::default() }, now_ms)?;
            Ok(events)
        })
    }

    /// Empties the outbox. From `first_seq` on its items are not those of the stream, and what they brought goes with them.
    fn drop_outbox(&mut self, first_seq: u64) -> Result<Vec<Event>, DimlsError> {
        let mut events = Vec::new();
        for (seq, item) in std::mem::take(&mut self.outbox) {
            self.changes.push(record::delete(OUTBOX, seq));
            if seq < first_seq {
                self.outbox_changes.extend(confirmation(&item));
                continue;
            }
            if let Some((generation, _)) = package_of(&item) {
                self.drop_generation(generation)?;
            }
            if let Some((epoch, _)) = commit_of(&item) {
                self.drop_psk(Node { owner: self.me, epoch });
            }
            if is_message(&item) {
                self.outbox_changes.push(OutboxChange::Discarded(item.message.clone()));
                events.push(Event::Rejected { owner: item.owner, seq, reason: Rejected::not_sent() });
            }
        }
        Ok(events)
    }

    /// Takes everybody else out of the own Send Group, and moves it to `epoch` at least, by commits that nobody is sent. Returns its epoch.
    fn skip_epochs(&mut self, epoch: u64) -> Result<u64, DimlsError> {
        let failed = |e: &dyn std::fmt::Display| DimlsError::mls("restarting this client's Send Group", e);
        let group = self.groups[usize::from(self.me)].as_mut().ok_or(DimlsError::Unknown)?;
        let (mls, provider) = (&mut group.mls, &group.space.provider);
        loop {
            let own = mls.own_leaf_index();
            let others: Vec<LeafNodeIndex> =
                mls.members().map(|m| m.index).filter(|leaf| *leaf != own).collect();
            mls.commit_builder()
                .propose_removals(others)
                .force_self_update(true)
                .load_psks(provider.storage())
                .map_err(|e| failed(&e))?
                .create_group_info(false)
                .build(provider.rand(), provider.crypto(), self.identity.signer(), |_| true)
                .map_err(|e| failed(&e))?
                .stage_commit(provider)
                .map_err(|e| failed(&e))?;
            mls.merge_pending_commit(provider).map_err(|e| failed(&e))?;
            if mls.epoch().as_u64() >= epoch {
                return Ok(mls.epoch().as_u64());
            }
        }
    }
}

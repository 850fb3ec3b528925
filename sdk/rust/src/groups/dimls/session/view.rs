//! What a session shows.

use group_log::{
    ClientId,
    dimls::{DgroupId, Setup},
};

use super::{DimlsError, Item, Member, Records, Session, outbox::confirmation, record};
use crate::groups::dimls::{
    item::DgroupMessage,
    records::{Batch, MESSAGES, OUTBOX},
};

/// A DGroup as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The DGroup.
    pub id: DgroupId,
    /// The members that have not been removed.
    pub members: Vec<ClientId>,
    /// The member who removed this client, if any.
    pub removed_by: Option<ClientId>,
    /// The epoch of this client's Send Group.
    pub epoch: u64,
    /// All other members.
    pub peers: Vec<PeerView>,
    /// The number of items that no gateway has confirmed yet.
    pub outbox: usize,
}

/// Another member as this client sees them. Epochs refer to Send Groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// The member's client id.
    pub client: ClientId,
    /// The newest epoch of the member's Send Group that this client has entered.
    pub entered: Option<u64>,
    /// The epoch of the member's last UPDATE.
    pub updated: u64,
    /// The newest epoch of the member's Send Group that this client has imported into its own.
    pub taken: Option<u64>,
    /// Whether the member is in this client's Send Group.
    pub in_own_group: bool,
    /// Whether this client cannot follow the member's Send Group until its leaf there is replaced.
    pub lost: bool,
    /// The number of the member's items that are buffered.
    pub waiting: usize,
}

impl<R: Records> Session<R> {
    /// Returns a snapshot of the DGroup.
    pub fn view(&self) -> View {
        let own = self.own_members();
        let numbers = 0..self.peers.len() as Member;
        let peer = |member: Member| PeerView {
            client: self.client(member).clone(),
            entered: self.graph.entered(member),
            updated: self.graph.updated(member),
            taken: self.graph.taken(self.me, member),
            in_own_group: own.contains(&member),
            lost: self.peers[usize::from(member)].lost,
            waiting: self.waiting[usize::from(member)].len(),
        };
        let remaining = self.record.removals.remaining(self.peers.len());
        View {
            id: self.id,
            members: remaining.iter().map(|member| self.client(*member).clone()).collect(),
            removed_by: self.record.removals.by(self.me).map(|by| self.client(by).clone()),
            epoch: self.own_epoch(),
            peers: numbers.filter(|member| *member != self.me).map(peer).collect(),
            outbox: self.outbox.len(),
        }
    }

    fn own_epoch(&self) -> u64 {
        self.graph.entered(self.me).unwrap_or_default()
    }

    /// Returns the DGroup's id.
    pub fn id(&self) -> DgroupId {
        self.id
    }

    /// Returns the group that a member most recently [announced](crate::groups::dimls::successor) as this group's
    /// successor. Any member can announce any group, so show its members to the user.
    pub fn successor(&self) -> Option<DgroupId> {
        self.record.successor.map(DgroupId)
    }

    /// Returns the id of the client that owns this session.
    pub fn client_id(&self) -> &ClientId {
        self.identity.client_id()
    }

    /// Returns the setup that the DGroup was created with.
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Returns how many items this client has created, which is the last sequence number in its stream.
    pub fn made(&self) -> u64 {
        self.record.next_own - 1
    }

    /// Returns the epoch that this client's last UPDATE started.
    pub fn own_update(&self) -> u64 {
        self.graph.updated(self.me)
    }

    /// Returns the newest epoch of `of`'s Send Group that `by` has imported into its own, as far as this
    /// client knows.
    pub fn taken(&self, by: &ClientId, of: &ClientId) -> Option<u64> {
        let number = |client| self.setup.number(client).map(|n| n as Member);
        self.graph.taken(number(by)?, number(of)?)
    }

    /// Returns how far each other member's stream has been processed. Request the items after these positions
    /// from a gateway.
    pub fn cursor(&self) -> Vec<(ClientId, u64)> {
        let own = usize::from(self.me);
        let others = self.setup.members().iter().zip(&self.peers).enumerate().filter(|(n, _)| *n != own);
        others.map(|(_, (client, peer))| (client.clone(), peer.next - 1)).collect()
    }

    /// Returns the items that no gateway has confirmed yet, in order. A retry sends identical bytes.
    pub fn outbox(&self) -> impl Iterator<Item = &Item> {
        self.outbox.values()
    }

    /// Records that a gateway has stored this client's items up to `seq`.
    pub fn confirmed(&mut self, seq: u64) -> Result<(), DimlsError> {
        let done: Vec<u64> = self.outbox.range(..=seq).map(|(seq, _)| *seq).collect();
        if done.is_empty() {
            return Ok(());
        }
        if self.poisoned {
            return Err(DimlsError::Poisoned);
        }
        // After a power loss the same items are submitted again, and gateways ignore duplicates.
        let changes: Vec<_> = done.into_iter().map(|seq| record::delete(OUTBOX, seq)).collect();
        let outbox: Vec<_> = self.outbox.range(..=seq).filter_map(|(_, item)| confirmation(item)).collect();
        self.records.apply_batch(
            &self.id,
            Batch { changes: &changes, outbox: &outbox, is_deferred: true, ..Batch::default() },
        )?;
        self.outbox.retain(|waiting, _| *waiting > seq);
        Ok(())
    }

    /// Returns up to `most` received messages with numbers greater than `after`.
    pub fn messages(&self, after: u64, most: usize) -> Result<Vec<DgroupMessage>, DimlsError> {
        let stored = self.records.read(&self.id, MESSAGES, Some(&after.to_be_bytes()), most)?;
        stored.iter().map(|(key, value)| record::get_message(key, value)).collect()
    }

    /// Returns the session's storage.
    pub fn records(&self) -> &R {
        &self.records
    }

    /// Consumes the session and returns its storage.
    pub fn into_records(self) -> R {
        self.records
    }
}

//! A DiMLS session: all Send Groups of one DGroup as one member holds them. Bytes in, bytes out.
//!
//! Every operation changes memory first, then stores everything that changed in one transaction, and only then says what happened.
//! The owner of a Send Group is the only one who commits in it, so an own commit is merged at once: nobody can be faster.

mod apply;
mod commit;
mod join;
mod outbox;
mod receive;
mod resync;
mod tick;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use group_log::{
    ClientId, GroupId,
    dimls::{DgroupId, Setup},
    flags::Flags,
};
use openmls::prelude::{Ciphersuite, KeyPackage};
use openmls_rust_crypto::RustCrypto;
use service_kit::clock::SystemClock;

pub use self::view::View;
use super::{
    error::{DimlsError, Rejected},
    graph::{Graph, Member, Node, Row},
    group::{SendGroup, Space},
    item::{DgroupMessage, Item},
    limits::{OUTBOX_ITEMS, WAITING_BYTES, WAITING_ITEMS},
    policy::Policy,
    record::{self, Peer, PeerRow, Record, SESSION},
    records::{Batch, Change, KEY_PACKAGES, OUTBOX, PSKS, Records, SEND_GROUPS, STATE, TimelineMessage},
    removal::Removals,
    waiting::Waiting,
};
use crate::{
    demls::Secret,
    groups::common::identity::{Identity, KEY_PACKAGE_LIFETIME, capabilities, lifetime},
    store::dimls_outbox::OutboxChange,
};

/// An event in a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message was received and stored.
    Message(DgroupMessage),
    /// A Send Group advanced to a new epoch, with this client as a member.
    Entered {
        /// The owner of the Send Group.
        owner: ClientId,
        /// The new epoch.
        epoch: u64,
        /// Whether the commit was an UPDATE.
        update: bool,
    },
    /// An owner removed a member from their Send Group. All other owners must do the same.
    Removed {
        /// The removed member.
        member: ClientId,
        /// The owner who removed the member.
        by: ClientId,
    },
    /// An item was rejected.
    Rejected {
        /// The item's claimed owner.
        owner: ClientId,
        /// The item's sequence number.
        seq: u64,
        /// Why the item was rejected.
        reason: Rejected,
    },
    /// This client cannot follow `owner`'s Send Group until its leaf there is replaced.
    Lost {
        /// The owner of the Send Group.
        owner: ClientId,
    },
    /// An item is waiting for the PSK of an epoch that this client has not entered yet.
    Waiting {
        /// The item's owner.
        owner: ClientId,
        /// The item's sequence number.
        seq: u64,
        /// The owner of the Send Group that the PSK comes from.
        needs: ClientId,
        /// The epoch that the PSK comes from.
        epoch: u64,
    },
}

/// One member's state in one DGroup.
pub struct Session<R> {
    records: R,
    crypto: Arc<RustCrypto>,
    identity: Identity,
    setup: Setup,
    id: DgroupId,
    me: Member,
    ciphersuite: Ciphersuite,
    record: Record,
    peers: Vec<Peer>,
    graph: Graph,
    groups: Vec<Option<SendGroup>>,
    keys: Space,
    psks: BTreeMap<Node, Secret>,
    outbox: BTreeMap<u64, Item>,
    waiting: Vec<Waiting<Item>>,
    /// Members whose records have to be written.
    touched: BTreeSet<Member>,
    /// Changes that are not stored yet, beside those of touched members and Send Groups.
    changes: Vec<Change>,
    messages: Vec<TimelineMessage>,
    outbox_changes: Vec<OutboxChange>,
    /// The current operation has committed in this client's Send Group.
    has_own_commit: bool,
    /// False if the client's outbox is known to have no message that waits for its encryption.
    may_have_queued: bool,
    poisoned: bool,
    /// What the own stream has beyond this state.
    ahead: Option<resync::Ahead>,
}

impl<R: Records> Session<R> {
    /// INIT: creates this client's session in a DGroup. The outbox then contains its first item, the
    /// KeyPackage that other members use to add it.
    pub fn create(
        records: R,
        identity: Identity,
        setup: &Setup,
        policy: Policy,
        now_ms: u64,
    ) -> Result<Self, DimlsError> {
        let id = setup.id();
        if !records.read(&id, STATE, None, 1)?.is_empty() {
            return Err(DimlsError::Setup(
                "this client already has a session for it; open that session".into(),
            ));
        }
        let record = Record {
            setup: setup.encode(),
            policy,
            next_own: 1,
            generation: 0,
            held: BTreeMap::new(),
            removals: Removals::default(),
            replaced_at: now_ms,
            unacknowledged_since: None,
            looked_at: now_ms,
            said_lost: BTreeSet::new(),
            asked_at: now_ms,
            messages: 0,
            last_queued: 0,
            successor: None,
        };
        let members = setup.members().len();
        let peers = vec![Peer::new(now_ms); members];
        let graph = Graph::new(members);
        let mut session = Self::assemble(records, identity, setup.clone(), record, peers, graph)?;
        let own = SendGroup::found(&session.crypto, &session.identity, &session.send_group(session.me))?;
        session.groups[usize::from(session.me)] = Some(own);
        session.entered_own(false, &[])?;
        let package = session.new_key_package()?;
        session.push(package, Vec::new())?;
        session.touched.extend(0..members as Member);
        session.store(&[])?;
        Ok(session)
    }

    /// Opens a stored session.
    pub fn open(records: R, identity: Identity, id: &DgroupId) -> Result<Self, DimlsError> {
        let (record, peers, rows) = Self::read_state(&records, id)?;
        let setup = Setup::decode(&record.setup).map_err(|e| DimlsError::Damaged(e.to_string()))?;
        if rows.len() != setup.members().len() {
            return Err(DimlsError::Damaged("a member's record is missing".into()));
        }
        let mut session = Self::assemble(records, identity, setup, record, peers, Graph::new(0))?;
        session.read_keys(rows)?;
        Ok(session)
    }

    /// Makes the next use read the session from its records.
    #[cfg(not(target_family = "wasm"))]
    pub(super) fn poison(&mut self) {
        self.poisoned = true;
        self.reread_queue();
    }

    /// After an operation that could not be stored, goes back to what is stored. Items that were received since must be received again.
    pub(super) fn reload_if_poisoned(&mut self) -> Result<(), DimlsError> {
        if !self.poisoned {
            return Ok(());
        }
        let rows;
        (self.record, self.peers, rows) = Self::read_state(&self.records, &self.id)?;
        self.read_keys(rows)?;
        self.touched.clear();
        self.changes.clear();
        self.messages.clear();
        self.outbox_changes.clear();
        self.has_own_commit = false;
        self.poisoned = false;
        Ok(())
    }

    fn read_state(records: &R, id: &DgroupId) -> Result<(Record, Vec<Peer>, Vec<Row>), DimlsError> {
        let (mut record, mut rows) = (None, BTreeMap::new());
        for (key, value) in records.read(id, STATE, None, usize::MAX)? {
            if key == SESSION {
                record = Some(record::get::<Record>(&value)?);
            } else {
                rows.insert(key, record::get::<PeerRow>(&value)?);
            }
        }
        let (peers, rows) = rows.into_values().map(|row| (row.peer, row.row)).unzip();
        Ok((record.ok_or(DimlsError::Unknown)?, peers, rows))
    }

    /// Reads PSKs, Send Groups, KeyPackages and the outbox.
    fn read_keys(&mut self, rows: Vec<Row>) -> Result<(), DimlsError> {
        let all = |part| self.records.read(&self.id, part, None, usize::MAX);
        self.psks.clear();
        for (key, value) in all(PSKS)? {
            self.psks.insert(record::psk_node(&key)?, Secret::from_slice(&value));
        }
        self.graph = Graph::from_rows(rows, self.psks.keys().copied());
        for number in 0..self.groups.len() {
            let group_id = self.send_group(number as Member);
            self.groups[number] =
                SendGroup::load(&self.crypto, &group_id, all(SEND_GROUPS + number as u32)?)?;
        }
        self.keys = Space::load(&self.crypto, all(KEY_PACKAGES)?);
        self.outbox.clear();
        for (key, value) in all(OUTBOX)? {
            let item = record::get_item(self.identity.client_id(), &key, &value)?;
            self.outbox.insert(item.seq, item);
        }
        Ok(())
    }

    fn assemble(
        records: R,
        identity: Identity,
        setup: Setup,
        record: Record,
        peers: Vec<Peer>,
        graph: Graph,
    ) -> Result<Self, DimlsError> {
        record.policy.check()?;
        let me = setup.number(identity.client_id()).ok_or(DimlsError::NotMember)? as Member;
        let ciphersuite = identity.ciphersuite();
        if setup.ciphersuites().first() != Some(&u16::from(ciphersuite)) {
            return Err(DimlsError::Setup(format!(
                "its ciphersuite is {:#06x}, this client's is {:#06x}; use an identity with the DGroup's ciphersuite",
                setup.ciphersuites().first().copied().unwrap_or_default(),
                u16::from(ciphersuite)
            )));
        }
        let crypto = Arc::new(RustCrypto::default());
        let members = setup.members().len();
        Ok(Session {
            id: setup.id(),
            records,
            keys: Space::empty(&crypto),
            crypto,
            identity,
            me,
            ciphersuite,
            record,
            peers,
            graph,
            groups: (0..members).map(|_| None).collect(),
            psks: BTreeMap::new(),
            outbox: BTreeMap::new(),
            waiting: (0..members).map(|_| Waiting::new(WAITING_ITEMS, WAITING_BYTES)).collect(),
            touched: BTreeSet::new(),
            changes: Vec::new(),
            messages: Vec::new(),
            outbox_changes: Vec::new(),
            has_own_commit: false,
            may_have_queued: true,
            poisoned: false,
            ahead: None,
            setup,
        })
    }

    /// Stores everything that changed, in one transaction.
    fn store(&mut self, events: &[Event]) -> Result<(), DimlsError> {
        let mut changes = std::mem::take(&mut self.changes);
        changes.push(record::put(STATE, SESSION, &self.record)?);
        for member in std::mem::take(&mut self.touched) {
            let number = usize::from(member);
            let row =
                self.graph.row(member).ok_or_else(|| DimlsError::Damaged("a member is missing".into()))?;
            changes.push(record::put_peer(member, &self.peers[number], row)?);
            if let Some(group) = &mut self.groups[number] {
                changes.extend(group.space.changes(SEND_GROUPS + u32::from(member)));
            }
        }
        changes.extend(self.keys.changes(KEY_PACKAGES));
        let (messages, outbox) =
            (std::mem::take(&mut self.messages), std::mem::take(&mut self.outbox_changes));
        let has_own_commit = std::mem::take(&mut self.has_own_commit);
        let batch = Batch {
            changes: &changes,
            messages: &messages,
            outbox: &outbox,
            events,
            has_own_commit,
            is_deferred: false,
        };
        self.records.apply_batch(&self.id, batch).inspect_err(|_| self.poisoned = true)?;
        Ok(())
    }

    /// Runs an operation: all of it is stored, or the session has to be opened again.
    fn operate<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, DimlsError>) -> Result<T, DimlsError> {
        self.operate_and_report(work, |_| &[])
    }

    /// Like [`operate`](Self::operate). The records receive the events with the transaction.
    fn operate_with_events(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<Vec<Event>, DimlsError>,
    ) -> Result<Vec<Event>, DimlsError> {
        self.operate_and_report(work, |events| events)
    }

    fn operate_and_report<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, DimlsError>,
        events: fn(&T) -> &[Event],
    ) -> Result<T, DimlsError> {
        if self.poisoned {
            return Err(DimlsError::Poisoned);
        }
        // What fails half-way must not be stored with the next operation.
        self.poisoned = true;
        let result = work(self)?;
        self.store(events(&result))?;
        self.poisoned = false;
        Ok(result)
    }

    /// Passes the records events that change nothing.
    fn report(&mut self, events: Vec<Event>) -> Result<Vec<Event>, DimlsError> {
        if !events.is_empty() {
            self.records.apply_batch(&self.id, Batch { events: &events, ..Batch::default() })?;
        }
        Ok(events)
    }

    /// Refuses what is no reason to distrust the memory.
    fn check_sending(&self) -> Result<(), DimlsError> {
        if self.record.removals.by(self.me).is_some() {
            return Err(DimlsError::Removed);
        }
        if self.outbox.len() >= OUTBOX_ITEMS {
            return Err(DimlsError::OutboxFull { limit: OUTBOX_ITEMS, got: self.outbox.len() });
        }
        Ok(())
    }

    fn send_group(&self, member: Member) -> GroupId {
        self.id.send_group(self.client(member))
    }

    fn client(&self, member: Member) -> &ClientId {
        &self.setup.members()[usize::from(member)]
    }

    /// A member's number, if this is the key that it began with, or nothing of it has been seen yet. A wrong key is found out in the
    /// next epoch, and harms only the Send Group of the owner who vouched for it.
    fn known(&self, client: &ClientId, signature_key: &[u8]) -> Option<Member> {
        let number = self.setup.number(client)?;
        let expected = if number == usize::from(self.me) {
            self.identity.signer().public()
        } else {
            &self.peers[number].signature_key.0
        };
        (expected.is_empty() || expected == signature_key).then_some(number as Member)
    }

    /// Puts something at the end of the own stream.
    fn push(&mut self, message: Vec<u8>, welcome: Vec<u8>) -> Result<u64, DimlsError> {
        let seq = self.record.next_own;
        let owner = self.identity.client_id().clone();
        let item = Item { owner, seq, message: message.into(), welcome: welcome.into() };
        self.record.next_own += 1;
        self.changes.push(record::put_item(&item)?);
        self.outbox.insert(seq, item);
        Ok(seq)
    }

    /// A new last-resort KeyPackage of this client: the next generation. Returns the MLSMessage.
    fn new_key_package(&mut self) -> Result<Vec<u8>, DimlsError> {
        let failed = |e: &dyn std::fmt::Display| DimlsError::mls("making a KeyPackage", e);
        // OpenMLS holds lifetimes against this machine's clock, whatever the caller's is.
        let now = SystemClock::shared().now_ms();
        let bundle = KeyPackage::builder()
            .leaf_node_capabilities(capabilities(self.ciphersuite))
            .key_package_lifetime(lifetime(now, KEY_PACKAGE_LIFETIME))
            .mark_as_last_resort()
            .build(self.ciphersuite, &self.keys.provider, self.identity.signer(), self.identity.credential())
            .map_err(|e| failed(&e))?;
        let reference = bundle.key_package().hash_ref(&*self.crypto).map_err(|e| failed(&e))?;
        let generation = if self.record.next_own == 1 { 0 } else { self.record.generation + 1 };
        self.record.generation = generation;
        self.record.held.insert(generation, record::HexBytes(reference.as_slice().to_vec()));
        let message = openmls::prelude::MlsMessageOut::from(bundle.into_key_package());
        message.to_bytes().map_err(|e| failed(&e))
    }

    fn note_successor(&mut self, message: &[u8]) {
        self.record.successor = super::successor::announced(message).map(|id| id.0).or(self.record.successor);
    }

    fn message(&mut self, from: Member, item: &Item, epoch: u64, body: Vec<u8>) -> Result<Event, DimlsError> {
        self.note_successor(&body);
        self.record.messages += 1;
        let number = self.record.messages;
        let message = DgroupMessage { number, sender: self.client(from).clone(), seq: item.seq, epoch, body };
        self.changes.push(record::put_message(&message)?);
        self.messages.push(TimelineMessage { message: message.clone(), flags: Flags::of(&item.message) });
        if let Some(old) = number.checked_sub(super::limits::MESSAGES_KEPT) {
            self.changes.push(record::delete(super::records::MESSAGES, old));
        }
        Ok(Event::Message(message))
    }
}

#[cfg(test)]
#[path = "owner_tests.rs"]
mod owner_tests;

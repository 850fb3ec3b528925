//! The roster: which clients are or were members of an `mls` group, and between which entries.
//!
//! The cluster does not see the ratchet tree. The gateway that checks a commit reports its membership changes
//! ([`RosterChange`]), which are applied together with the commit. A change is derived from the state of one
//! epoch, and the commit is accepted only in that epoch, so the two always match. A void reverts the changes
//! of the voided commits.
//!
//! A commit without a change, from an older gateway or one without access control, leaves the roster behind
//! the head. A stale roster is not enforced. The next change restarts it from the members that its gateway
//! has read from the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    limits::{MAX_EXTERNAL_PROPOSALS, MAX_JOIN_REQUESTS, MAX_ROSTER_MEMBERS, MAX_VOIDED_ENTRIES},
};

const VERSION: u8 = 1;

/// Whether gateways verify a group's commits. The first commit by a member fixes this permanently, so a later
/// commit cannot evade verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Handshakes {
    /// No member has committed yet.
    #[default]
    Undecided,
    /// Commits are public and verified against the ratchet tree.
    Verified,
    /// Commits are private or cannot be verified, so the committer is trusted about the membership.
    Opaque,
}

/// The sender type of a message (RFC 9420 section 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A leaf of the tree, or the hidden sender of a private message.
    Member,
    /// An external sender that the group's context names.
    External,
    /// A client that asks to be added.
    NewMemberProposal,
    /// A client that joins or resyncs by an external commit.
    NewMemberCommit,
}

/// A commit that removed a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// Sequence number of its entry.
    pub seq: u64,
    /// The resulting epoch. The removed member has seen that epoch's GroupInfo.
    pub epoch: u64,
}

/// The per-group part of the roster. Each client also has a [`Tenure`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The epoch that the roster describes. `None` if the commit that started it was voided.
    pub epoch: Option<u64>,
    /// Sequence number of the newest void before that epoch began; 0 if there is none.
    pub void_seq: u64,
    /// Sequence number of the entry with which that epoch began.
    pub seq: u64,
    /// Sequence number of the entry that last started the roster. The join positions of earlier members are
    /// unknown.
    pub started_seq: u64,
    /// Sequence number of the last entry that changed who is a member.
    pub changed_seq: u64,
    /// How many members there are.
    pub members: u32,
    /// Whether commits are verified.
    pub handshakes: Handshakes,
    /// Sequence number of the entry that decided that.
    pub handshakes_seq: u64,
    /// The latest commit that removed a member.
    pub removal: Option<Removal>,
    /// How many clients may ask to be added in one epoch.
    pub join_requests_allowed: u32,
    /// How many have asked in this epoch.
    pub join_requests: u32,
    /// Proposals of external senders in this epoch.
    pub external_proposals: u32,
}

/// A client's membership history: the entries that added and removed it, alternating. Only entries that a
/// void could make current again are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tenure(Vec<u64>);

/// The membership changes of a commit or a create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RosterChange {
    /// The members before the commit, if its gateway found no roster for that epoch. Empty for a create.
    pub start: Option<BTreeSet<ClientId>>,
    /// Clients that become members.
    pub added: BTreeSet<ClientId>,
    /// Clients that lose their last leaf.
    pub removed: BTreeSet<ClientId>,
    /// The group's handshake mode, used if the mode is still undecided.
    pub handshakes: Handshakes,
}

/// The entry that begins an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The sequence number.
    pub seq: u64,
    /// The epoch after it.
    pub epoch: u64,
    /// Sequence number of the newest void up to and including it; 0 if there is none.
    pub void_seq: u64,
}

/// The stored tenures of one group.
pub trait RosterView {
    /// The error of a failed read.
    type Error;

    /// Returns a client's tenure, or the default if it was never a member.
    fn tenure(&self, client: &ClientId) -> Result<Tenure, Self::Error>;

    /// Returns all current members. Called only when a roster restarts.
    fn members(&self) -> Result<BTreeSet<ClientId>, Self::Error>;
}

/// What to store together with an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The new roster.
    pub roster: Roster,
    /// The tenures that changed.
    pub tenures: BTreeMap<ClientId, Tenure>,
}

/// Why the roster rejects an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The author is not a member.
    #[error("this client is not a member of the group: a member has to add it")]
    NotAMember,
    /// The group has reached its limit of join requests.
    #[error(
        "the group accepts at most {limit} join requests per epoch: ask a member to add this client, or to \
         allow more (SetJoinRequests)"
    )]
    JoinRequests {
        /// The group's limit per epoch.
        limit: u32,
    },
    /// External senders have reached their limit of proposals.
    #[error(
        "external senders have made {MAX_EXTERNAL_PROPOSALS} proposals in this epoch: wait for a member to commit"
    )]
    ExternalProposals,
    /// The group would be too large.
    #[error("a group has at most {MAX_ROSTER_MEMBERS} members: remove some, or create another group")]
    Full,
}

impl RosterChange {
    /// The change that turns one set of members into another.
    pub fn between(before: &BTreeSet<ClientId>, after: &BTreeSet<ClientId>) -> RosterChange {
        RosterChange { added: after - before, removed: before - after, ..RosterChange::default() }
    }
}

impl Roster {
    /// Returns `true` if the roster is current for this epoch.
    pub fn describes(&self, epoch: u64) -> bool {
        self.epoch == Some(epoch)
    }

    /// Checks whether a new entry may be accepted in the roster's epoch. Returns the roster with updated
    /// counters.
    pub fn admit(mut self, sender: Sender, author: &Tenure) -> Result<Roster, Denied> {
        match sender {
            Sender::Member if !author.is_member() => return Err(Denied::NotAMember),
            // Who may join depends on the commit itself, which only the gateway understands.
            Sender::Member | Sender::NewMemberCommit => {}
            Sender::NewMemberProposal if self.join_requests >= self.join_requests_allowed => {
                return Err(Denied::JoinRequests { limit: self.join_requests_allowed });
            }
            Sender::NewMemberProposal => self.join_requests += 1,
            Sender::External if self.external_proposals >= MAX_EXTERNAL_PROPOSALS => {
                return Err(Denied::ExternalProposals);
            }
            Sender::External => self.external_proposals += 1,
        }
        Ok(self)
    }

    /// Returns the roster with this limit of join requests per epoch, capped at [`MAX_JOIN_REQUESTS`].
    #[must_use]
    pub fn allowing_join_requests(self, allowed: u32) -> Roster {
        Roster { join_requests_allowed: allowed.min(MAX_JOIN_REQUESTS), ..self }
    }

    /// Returns the removal that voiding the commit `seq` would undo: a later one, by a member that could
    /// process the commit.
    pub fn removal_after(&self, seq: u64) -> Option<Removal> {
        self.removal.filter(|removal| removal.seq > seq)
    }

    /// Computes the update for a commit or a create. Returns `None` if the roster is stale and the change
    /// does not restart it.
    pub fn commit<V: RosterView>(
        self,
        view: &V,
        change: &RosterChange,
        at: EpochStart,
    ) -> Result<Result<Option<Update>, Denied>, V::Error> {
        let mut update = Update { roster: self, tenures: BTreeMap::new() };
        let is_current = at.epoch.checked_sub(1).is_some_and(|before| self.describes(before));
        match &change.start {
            // The gateway's copy was older than the roster, which knows better.
            _ if is_current => {}
            Some(members) => update.start(view, members, at.seq)?,
            None => return Ok(Ok(None)),
        }
        for client in &change.removed {
            if update.set(view, client, false, at.seq)? {
                update.roster.removal = Some(Removal { seq: at.seq, epoch: at.epoch });
            }
        }
        for client in &change.added {
            update.set(view, client, true, at.seq)?;
        }
        if update.roster.members > MAX_ROSTER_MEMBERS.max(self.members) {
            return Ok(Err(Denied::Full));
        }
        if self.handshakes == Handshakes::Undecided {
            (update.roster.handshakes, update.roster.handshakes_seq) = (change.handshakes, at.seq);
        }
        update.begin(at);
        Ok(Ok(Some(update)))
    }

    /// Computes the update for voiding `commit` and everything after it. `changed` lists the clients that
    /// those commits added or removed.
    pub fn void<V: RosterView>(
        self,
        view: &V,
        commit: u64,
        changed: &BTreeSet<ClientId>,
        at: EpochStart,
    ) -> Result<Option<Update>, V::Error> {
        if self.epoch.is_none_or(|epoch| epoch < at.epoch) {
            return Ok(None);
        }
        let mut update = Update { roster: self, tenures: BTreeMap::new() };
        for client in changed {
            let before = view.tenure(client)?;
            let after = Tenure(before.0.iter().copied().filter(|seq| *seq < commit).collect());
            if after != before {
                update.store(client, before.is_member(), after);
            }
        }
        update.begin(at);
        let roster = &mut update.roster;
        if self.started_seq >= commit {
            roster.epoch = None;
        }
        if self.handshakes_seq >= commit {
            roster.handshakes = Handshakes::Undecided;
        }
        if self.removal.is_some_and(|removal| removal.seq >= commit) {
            // The removal before it is not kept, and may have led to this very epoch.
            roster.removal = Some(Removal { seq: commit.saturating_sub(1), epoch: at.epoch });
        }
        Ok(Some(update))
    }
}

impl Update {
    fn begin(&mut self, EpochStart { seq, epoch, void_seq }: EpochStart) {
        let changed_seq = if self.tenures.is_empty() { self.roster.changed_seq } else { seq };
        self.roster = Roster {
            epoch: Some(epoch),
            void_seq,
            seq,
            changed_seq,
            join_requests: 0,
            external_proposals: 0,
            ..self.roster
        };
    }

    /// Makes these the members. When they came or went is not known, only that it was after the last entry that the roster has seen.
    fn start<V: RosterView>(
        &mut self,
        view: &V,
        members: &BTreeSet<ClientId>,
        seq: u64,
    ) -> Result<(), V::Error> {
        let stored = if self.roster.members == 0 { BTreeSet::new() } else { view.members()? };
        for client in stored.symmetric_difference(members) {
            self.set(view, client, members.contains(client), self.roster.seq)?;
        }
        self.roster.started_seq = seq;
        Ok(())
    }

    /// Returns whether that changes anything.
    fn set<V: RosterView>(
        &mut self,
        view: &V,
        client: &ClientId,
        is_member: bool,
        seq: u64,
    ) -> Result<bool, V::Error> {
        let mut tenure = match self.tenures.get(client) {
            Some(tenure) => tenure.clone(),
            None => view.tenure(client)?,
        };
        if tenure.is_member() == is_member {
            return Ok(false);
        }
        tenure.0.push(seq);
        while tenure.0.get(2).is_some_and(|came| came.saturating_add(MAX_VOIDED_ENTRIES) < seq) {
            tenure.0.drain(..2);
        }
        self.store(client, !is_member, tenure);
        Ok(true)
    }

    fn store(&mut self, client: &ClientId, was_member: bool, tenure: Tenure) {
        let members = self.roster.members.saturating_add(tenure.is_member().into());
        self.roster.members = members.saturating_sub(was_member.into());
        self.tenures.insert(client.clone(), tenure);
    }
}

impl Tenure {
    /// Returns `true` if the client is currently a member.
    pub fn is_member(&self) -> bool {
        self.0.len() % 2 == 1
    }

    /// Returns the entry by which the client last joined.
    pub fn since(&self) -> Option<u64> {
        self.0.iter().copied().step_by(2).next_back()
    }

    /// For a former member, the entry that last removed it.
    pub fn until(&self) -> Option<u64> {
        self.0.last().copied().filter(|_| !self.is_member())
    }

    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let writer = Writer::new(VERSION).int(self.0.len() as u64);
        self.0.iter().fold(writer, |writer, seq| writer.int(*seq)).finish()
    }

    /// Decodes the output of [`Tenure::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Tenure, DecodeError> {
        let mut reader = Reader::new("tenure", VERSION, bytes)?;
        let count = reader.int_to("changes", bytes.len() as u64, "at most one for each byte")?;
        let seqs = (0..count).map(|_| reader.int("seq")).collect::<Result<_, _>>()?;
        reader.finish("tenure")?;
        Ok(Tenure(seqs))
    }
}

impl Roster {
    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let removal = self.removal.unwrap_or(Removal { seq: 0, epoch: 0 });
        Writer::new(VERSION)
            .int(self.epoch.map_or(0, |epoch| epoch + 1))
            .int(self.void_seq)
            .int(self.seq)
            .int(self.started_seq)
            .int(self.changed_seq)
            .int(self.members.into())
            .byte(match self.handshakes {
                Handshakes::Undecided => 0,
                Handshakes::Verified => 1,
                Handshakes::Opaque => 2,
            })
            .int(self.handshakes_seq)
            .int(removal.seq)
            .int(removal.epoch)
            .int(self.join_requests_allowed.into())
            .int(self.join_requests.into())
            .int(self.external_proposals.into())
            .finish()
    }

    /// Decodes the output of [`Roster::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Roster, DecodeError> {
        let mut reader = Reader::new("roster", VERSION, bytes)?;
        let count = |reader: &mut Reader<'_>, field| {
            reader.int_to(field, u32::MAX.into(), "a 32-bit number").map(|count| count as u32)
        };
        let roster = Roster {
            epoch: reader.int("epoch")?.checked_sub(1),
            void_seq: reader.int("void_seq")?,
            seq: reader.int("seq")?,
            started_seq: reader.int("started_seq")?,
            changed_seq: reader.int("changed_seq")?,
            members: count(&mut reader, "members")?,
            handshakes: match reader.byte("handshakes")? {
                0 => Handshakes::Undecided,
                1 => Handshakes::Verified,
                2 => Handshakes::Opaque,
                got => {
                    return Err(DecodeError::Value {
                        field: "handshakes",
                        expected: "0 to 2",
                        got: got.into(),
                    });
                }
            },
            handshakes_seq: reader.int("handshakes_seq")?,
            removal: Some(Removal { seq: reader.int("removal.seq")?, epoch: reader.int("removal.epoch")? })
                .filter(|removal| removal.seq > 0),
            join_requests_allowed: count(&mut reader, "join_requests_allowed")?,
            join_requests: count(&mut reader, "join_requests")?,
            external_proposals: count(&mut reader, "external_proposals")?,
        };
        reader.finish("roster")?;
        Ok(roster)
    }
}

//! What the file remembers of a group beside its secrets.

use std::ops::Range;

use group_log::{ChainHash, ClientId, GroupId, GroupKind, IdLengthError, Policy, StateId, Turns};
use serde::{Deserialize, Serialize};

use super::ForkRecord;
use crate::{
    error::Error,
    model::{
        ExternalJoinReason, Intent, LeftReason, MemberId, MemberKey, ProvisionalName, Roster, SharedName,
        hexed,
    },
};

/// A position in one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bookmark {
    pub(crate) seq: u64,
    #[serde(with = "hexed")]
    pub(crate) chain: [u8; 32],
}

/// A member that was removed, or has left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerMember {
    #[serde(flatten)]
    pub(crate) key: MemberKey,
    /// A position at which the log had removed this member and all earlier former members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) removed_at: Option<Bookmark>,
}

/// The stored record of one of this client's groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// This client's membership status.
    pub status: Status,
    /// [`GroupKind::tag`].
    kind: u8,
    /// [`Policy::past_epochs`].
    past_epochs: u32,
    /// [`Policy::retain_entries`].
    #[serde(default)]
    retain_entries: u64,
    /// [`Policy::retain_hours`].
    #[serde(default)]
    retain_hours: u32,
    /// In which order members commit, if they take turns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    turns: Option<TurnsRecord>,
    /// The sequence number of the last applied entry.
    pub seq: u64,
    #[serde(with = "hexed")]
    chain: [u8; 32],
    /// The epoch after that entry.
    pub epoch: u64,
    #[serde(with = "hexed")]
    state_id: [u8; 32],
    /// The epoch in which this client joined. It cannot read messages from earlier epochs.
    pub joined_epoch: u64,
    /// This client's commit whose outcome is not known yet.
    pub pending: Option<Pending>,
    /// The outcome of the last such commit.
    pub resolved: Option<Resolved>,
    /// Whether the client has proposed its own removal. It repeats the proposal until it is removed.
    pub leaving: bool,
    /// Whether a proposal is waiting to be committed.
    pub proposals_pending: bool,
    /// Number of the next item in the outbox, or of the next call in the queue of intents.
    pub(crate) next_item: u64,
    /// Up to this entry, messages of this client in the log are ones that it knows.
    #[serde(default)]
    pub(crate) sent_up_to: u64,
    /// What is added to the number of an entry to number its message: more than nothing once a cluster was restored from a backup, whose
    /// log has numbers again that this client has seen before.
    #[serde(default, skip_serializing_if = "is_zero")]
    number_offset: u64,
    /// This client has to resync. Either the log has messages of it that it does not know, because the state file was restored from a
    /// copy, or its leaf is owed a removal and no member is left to replace it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) outdated: bool,
    /// The newest entry that voided a commit, as far as this client has heard.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) after_void: u64,
    /// The commit that removed this client has a new leaf under its name, as after a restore: a Welcome may wait.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) has_new_leaf: bool,
    /// Why this client is joining by an external commit, for the next attempt if this one loses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) join_reason: Option<ExternalJoinReason>,
    /// Since when this client's leaf has its keys, in milliseconds since 1970, as far as it does not say that itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keys_since_ms: Option<u64>,
    /// When this client makes its first key update in a large group, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_update_ms: Option<u64>,
    /// The members that were removed last, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) former_members: Vec<FormerMember>,
    /// The last ids that have got another key, oldest first. The new device cannot send again what the old one has written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rekeyed: Vec<crate::model::MemberId>,
    /// What this client knew before the resync that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resync: Option<Resync>,
    /// In this epoch a commit with others' proposals was refused, so only their removals are committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) proposals_refused_in: Option<u64>,
    /// This client was added by a Welcome, and its user has neither accepted that nor spoken in the group.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) unconfirmed: bool,
    /// The user has declined the invitation, here or on another device. What arrives until the removal is deleted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) is_declined: bool,
    /// The user has forgotten the group before the request to leave was sent. Apps do not see it, and what arrives is deleted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) is_forgotten: bool,
    /// The MLS state of the invitation was too large to keep. See [`GroupRecord::is_dormant`].
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) has_dropped_state: bool,
    /// The last entry of this client's previous stay in the group, or 0. What the service says about that stay is out of date.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) last_stay_end: u64,
    /// The authenticated author of the commit that added this client. Older versions stored the name in the leaf that signed the Welcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inviter: Option<MemberId>,
    /// `None` if the group was joined by an older version, or through an older gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) provenance: Option<Provenance>,
    /// What all members call the group, as far as the log has decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<SharedName>,
    /// The versions that `name` has skipped to outrank a rejected name. A valid name among them is still the later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) skipped_versions: Option<Range<u64>>,
    /// Names that the log has not recorded yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) provisional_names: Vec<ProvisionalName>,
    /// In a group that cannot fork: the first epoch of the member who was added last.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) newest_member_epoch: u64,
    /// This client has joined by an external commit, and has not been sent the name since.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) awaits_name: bool,
    /// When this client joined by its own clock, in milliseconds since 1970. 0 for the creator, and if an older version has joined.
    #[serde(default)]
    pub(crate) joined_ms: u64,
    /// The keys of the members are among the known ones: only new ones have to be added.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) has_known_keys: bool,
    /// The admins at the head of the log are stored: only commits change them from now on.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) has_admin_history: bool,
    /// The id of the group that a ReInit has named to follow this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "hexed")]
    pub(crate) successor: Vec<u8>,
    /// This client's position among the branches and its pending repairs. DeMLS groups only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<ForkRecord>,
}

/// What the service has authenticated about a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Provenance {
    /// Empty if it is not known.
    pub(crate) creator: MemberId,
    /// Gateways check the key of each new leaf against the directory. Otherwise a leaf can have any name.
    pub(crate) has_verified_leaves: bool,
}

impl Provenance {
    /// For a state whose leaves this client cannot take as verified, whatever the service has reported.
    pub(crate) fn unverified(reported: Option<Provenance>) -> Self {
        let creator = reported.map_or(MemberId(Vec::new()), |reported| reported.creator);
        Provenance { creator, has_verified_leaves: false }
    }
}

/// The last state that a client held before a resync: the new one is checked and compared against it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resync {
    /// Number of the last entry that was applied.
    pub(crate) seq: u64,
    pub(crate) members: Roster,
    /// Its public part, as an unsigned GroupInfo. The secrets are gone once the first external commit is built, and if that one loses,
    /// the winner may come without a GroupInfo.
    #[serde(default, with = "hexed", skip_serializing_if = "Vec::is_empty")]
    pub(crate) public_state: Vec<u8>,
}

/// [`Turns`], as far as the client has seen them in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct TurnsRecord {
    turn_ms: u32,
    order: Vec<MemberId>,
}

fn is_zero(value: &u64) -> bool {
    *value == 0
}

fn is_false(value: &bool) -> bool {
    !value
}

/// A client's membership status in a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// The client is a member.
    Active,
    /// The client is not a member yet: its group creation or external commit is pending.
    Joining,
    /// The client was a member only on a branch that lost, and is waiting for a member to add it again. DeMLS
    /// groups only.
    Waiting,
    /// The client is a member but could not process a commit. It must rejoin to follow the group again.
    Stuck {
        /// The sequence number of the commit's entry.
        seq: u64,
        /// Why the commit could not be processed.
        reason: String,
    },
    /// The client is no longer a member. Its secrets were deleted.
    Left(LeftReason),
    /// The group was closed. Its secrets were deleted.
    Closed,
}

/// A commit that was built and stored, but whose outcome is not known yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The kind of commit.
    pub kind: PendingKind,
    /// The intended effect of the commit.
    pub intent: Intent,
    /// The MLSMessage with the commit. Empty for a group creation.
    #[serde(with = "hexed")]
    pub message: Vec<u8>,
    /// The MLSMessage with the Welcome, or empty.
    #[serde(with = "hexed")]
    pub welcome: Vec<u8>,
    /// The MLSMessage with the GroupInfo of the resulting state.
    #[serde(with = "hexed")]
    pub group_info: Vec<u8>,
    /// The recipients of the Welcome.
    pub recipients: Vec<Recipient>,
    /// Whether the commit only adds or removes members.
    #[serde(default)]
    pub members_only: bool,
    /// When it was made, with new keys for this client's leaf: in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) made_ms: Option<u64>,
    /// The epoch that the commit ends or, for a group creation, the first epoch.
    pub epoch: u64,
    #[serde(with = "hexed")]
    parent: [u8; 32],
    #[serde(with = "hexed")]
    state_id: [u8; 32],
}

/// The kinds of pending commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingKind {
    /// The first entry of a new group.
    Create,
    /// A member's commit.
    Commit,
    /// An external commit, by which this client joins.
    ExternalCommit,
}

/// A recipient of a Welcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    /// The client.
    #[serde(with = "hexed")]
    pub client_id: Vec<u8>,
    /// The reference of the client's KeyPackage that the Welcome uses.
    #[serde(with = "hexed")]
    pub key_package_ref: Vec<u8>,
}

/// A formerly pending commit with its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    #[serde(with = "hexed")]
    state_id: [u8; 32],
    /// The outcome.
    pub resolution: Resolution,
}

/// The outcome of a pending commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    /// The commit is in the log.
    Merged {
        /// The sequence number of the commit's entry.
        seq: u64,
        /// The epoch after the commit.
        epoch: u64,
    },
    /// Another commit ended the epoch.
    Superseded {
        /// The sequence number of the winning commit's entry.
        seq: u64,
    },
    /// The commit was accepted on a branch. The log decides its final outcome later. DeMLS groups only.
    Provisional {
        /// The epoch after the commit.
        epoch: u64,
    },
    /// The commit appears to have lost, and another commit carries out its intent. It is kept until the log
    /// is marked `Stable`, because only the log can decide. DeMLS groups only.
    SetAside,
}

impl Resolved {
    pub(crate) fn new(state: StateId, resolution: Resolution) -> Self {
        Resolved { state_id: state.0, resolution }
    }

    /// Returns the state that results from the commit.
    pub fn state_id(&self) -> StateId {
        StateId(self.state_id)
    }
}

impl Pending {
    pub(crate) fn new(
        kind: PendingKind,
        intent: Intent,
        epoch: u64,
        parent: StateId,
        state: StateId,
    ) -> Self {
        Pending {
            kind,
            intent,
            message: Vec::new(),
            welcome: Vec::new(),
            group_info: Vec::new(),
            recipients: Vec::new(),
            members_only: false,
            made_ms: None,
            epoch,
            parent: parent.0,
            state_id: state.0,
        }
    }

    /// Returns the state in which the commit was built.
    pub fn parent(&self) -> StateId {
        StateId(self.parent)
    }

    /// Returns the state that results from the commit.
    pub fn state_id(&self) -> StateId {
        StateId(self.state_id)
    }
}

/// A position in a group's log: the number, the chain, the epoch and the state after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) seq: u64,
    pub(crate) chain: ChainHash,
    pub(crate) epoch: u64,
    pub(crate) state: StateId,
}

impl GroupRecord {
    pub(crate) fn new(status: Status, kind: GroupKind, policy: Policy, at: Position) -> Self {
        let mut record = GroupRecord {
            status,
            kind: kind.tag(),
            past_epochs: policy.past_epochs,
            retain_entries: policy.retain_entries,
            retain_hours: policy.retain_hours,
            turns: None,
            seq: 0,
            chain: [0; 32],
            epoch: 0,
            state_id: [0; 32],
            joined_epoch: at.epoch,
            pending: None,
            resolved: None,
            leaving: false,
            proposals_pending: false,
            next_item: 1,
            sent_up_to: 0,
            number_offset: 0,
            outdated: false,
            after_void: 0,
            has_new_leaf: false,
            join_reason: None,
            keys_since_ms: None,
            first_update_ms: None,
            former_members: Vec::new(),
            rekeyed: Vec::new(),
            resync: None,
            proposals_refused_in: None,
            unconfirmed: false,
            is_declined: false,
            is_forgotten: false,
            has_dropped_state: false,
            last_stay_end: 0,
            inviter: None,
            provenance: None,
            name: None,
            skipped_versions: None,
            provisional_names: Vec::new(),
            newest_member_epoch: 0,
            awaits_name: false,
            joined_ms: 0,
            has_known_keys: false,
            has_admin_history: false,
            successor: Vec::new(),
            fork: None,
        };
        record.advance(at);
        record
    }

    /// Returns the kind of group.
    pub fn kind(&self) -> GroupKind {
        // Written from a kind, and checked when it is read.
        GroupKind::from_tag(self.kind).unwrap_or(GroupKind::Mls)
    }

    /// Returns the group's policy after the last applied entry.
    pub fn policy(&self) -> Policy {
        let GroupRecord { past_epochs, retain_entries, retain_hours, .. } = *self;
        Policy { past_epochs, retain_entries, retain_hours }
    }

    pub(crate) fn set_policy(&mut self, policy: Policy, turns: Option<&Turns>) {
        Policy {
            past_epochs: self.past_epochs,
            retain_entries: self.retain_entries,
            retain_hours: self.retain_hours,
        } = policy;
        self.turns = turns.map(|turns| TurnsRecord {
            turn_ms: turns.turn_ms,
            order: turns.order.iter().map(Into::into).collect(),
        });
    }

    /// Returns the order in which members commit, if they take turns. A member that joined after the order
    /// was set does not know it.
    pub fn turns(&self) -> Result<Option<Turns>, IdLengthError> {
        let Some(TurnsRecord { turn_ms, order }) = &self.turns else { return Ok(None) };
        let order = order.iter().map(|client| ClientId::new(client.0.clone()));
        Ok(Some(Turns { turn_ms: *turn_ms, order: order.collect::<Result<_, _>>()? }))
    }

    /// Returns the chain hash of the last applied entry.
    pub fn chain(&self) -> ChainHash {
        ChainHash(self.chain)
    }

    /// Returns the state after the last applied entry.
    pub fn state_id(&self) -> StateId {
        StateId(self.state_id)
    }

    pub(crate) fn advance(&mut self, to: Position) {
        (self.seq, self.chain, self.epoch, self.state_id) = (to.seq, to.chain.0, to.epoch, to.state.0);
    }

    /// The state whose namespace this client works on: the current one, or the one that it is about to join.
    pub(crate) fn held_state(&self) -> Option<StateId> {
        match &self.status {
            Status::Active | Status::Stuck { .. } => Some(self.state_id()),
            Status::Joining => self.pending.as_ref().map(Pending::state_id),
            Status::Left(_) | Status::Closed | Status::Waiting => None,
        }
    }

    /// Whether the names in the group's leaves are known to be mere claims.
    pub(crate) fn has_unverified_leaves(&self) -> bool {
        self.provenance.as_ref().is_some_and(|provenance| !provenance.has_verified_leaves)
    }

    /// The group may go on without a quorum, on branches.
    pub(crate) fn may_branch(&self) -> bool {
        self.kind() == GroupKind::Demls
    }

    /// Whether what happens in the group concerns this client.
    pub(crate) fn takes_part(&self) -> bool {
        matches!(self.status, Status::Active | Status::Joining | Status::Waiting)
    }

    /// This client cannot go on from the state that it holds, or holds none though it was about to join: only an external commit brings
    /// it back.
    pub(crate) fn has_lost_its_place(&self) -> bool {
        match self.status {
            Status::Active => self.outdated,
            Status::Stuck { .. } => true,
            Status::Joining => self.pending.is_none(),
            Status::Waiting | Status::Left(_) | Status::Closed => false,
        }
    }

    /// Whether this client is a member that needs a new state, by an external commit or by a Welcome that is already in the log.
    pub(crate) fn has_to_rejoin(&self) -> bool {
        self.has_lost_its_place() || self.moves_to_new_leaf()
    }

    /// Whether reading the log is not enough for this client to go on.
    pub(crate) fn needs_way_back(&self) -> bool {
        self.has_to_rejoin() || self.status == Status::Waiting
    }

    /// Whether this is an invitation without an MLS state. The client does not read the group, and joins by an external commit once the
    /// user acts in it.
    pub(crate) fn is_dormant(&self) -> bool {
        self.has_dropped_state && self.unconfirmed && self.status == Status::Joining
    }

    /// The status for the user. The leaf of a dormant invitation is still in the group.
    pub(crate) fn shown_status(&self) -> Status {
        if self.is_dormant() { Status::Active } else { self.status.clone() }
    }

    /// Why the roster of a DeMLS group has this device out, before the log has removed its leaf. A merge can still bring it back.
    pub(crate) fn exclusion(&self) -> Option<&LeftReason> {
        self.fork.as_ref()?.exclusion.as_ref()
    }

    /// Whether this device can neither read nor send until its gateway gets the branch that has added it.
    pub(crate) fn is_unknown_to_gateway(&self) -> bool {
        self.only_way_in().is_some() && self.fork.as_ref().is_some_and(|fork| fork.is_unknown_to_gateway)
    }

    /// Whether this client's stay in the group is over, so that only a new invitation or join begins another.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.status, Status::Left(_) | Status::Closed) && !self.moves_to_new_leaf()
    }

    /// The Welcome that has let this client in, while that has happened on a branch only.
    pub(crate) fn only_way_in(&self) -> Option<super::BranchWelcome> {
        self.fork.as_ref().filter(|_| self.takes_part())?.only_way_in()
    }

    /// Whether a branch has added this client, which has not read up to its addition in the log. It may have that Welcome already.
    pub(crate) fn has_yet_to_enter_log(&self) -> bool {
        self.status == Status::Waiting || self.only_way_in().is_some()
    }

    /// Whether the commit that has removed this client may only have given it a new leaf.
    pub(crate) fn moves_to_new_leaf(&self) -> bool {
        self.has_new_leaf && matches!(self.status, Status::Left(LeftReason::Removed { .. }))
    }

    /// The number of the message in an entry, among this client's messages of the group.
    pub(crate) fn message_number(&self, seq: u64) -> u64 {
        seq.saturating_add(self.number_offset)
    }

    /// Goes on with numbers after those that were given under `old`.
    pub(crate) fn number_after(&mut self, old: &GroupRecord) {
        self.number_offset = old.last_number().saturating_sub(self.seq);
    }

    /// The highest number that an entry has been given.
    pub(crate) fn last_number(&self) -> u64 {
        self.message_number(self.seq.max(self.sent_up_to))
    }

    /// Why this client cannot go on, if a commit or an old copy of its state is the reason.
    pub(crate) fn place_lost(&self) -> Option<Error> {
        match &self.status {
            Status::Stuck { seq, reason } => Some(Error::Stuck { seq: *seq, reason: reason.clone() }),
            Status::Active if self.outdated => {
                let reason = match self.fork.as_ref().is_some_and(|fork| !fork.owed.is_empty()) {
                    true => "this client needs a new leaf, and no member is left to add it",
                    false => "the state file is older than what this client has sent since",
                };
                Some(Error::Stuck { seq: self.seq, reason: reason.into() })
            }
            _ => None,
        }
    }

    /// The pending commit, if it leads to `state`.
    pub(crate) fn pending_to(&self, state: StateId) -> Option<&Pending> {
        self.pending.as_ref().filter(|pending| pending.state_id() == state)
    }

    /// The state that this client acts in; nothing if it stands nowhere.
    pub(crate) fn stands_in(&self) -> Option<StateId> {
        self.fork.as_ref().map_or(Some(self.state_id()), ForkRecord::current)
    }

    /// Like [`stands_in`](Self::stands_in), if this client is a member and can continue.
    pub(crate) fn active_state(&self) -> Option<StateId> {
        self.stands_in().filter(|_| self.status == Status::Active && !self.has_lost_its_place())
    }

    /// What became of the pending commit that leads to `state`, if it was the last one.
    pub(crate) fn resolution_of(&self, state: StateId) -> Option<Resolution> {
        self.resolved.as_ref().filter(|resolved| resolved.state_id() == state).map(|r| r.resolution.clone())
    }

    /// What is pending was made now.
    pub(crate) fn date_pending(&mut self, now_ms: u64) {
        if let Some(pending) = &mut self.pending {
            pending.made_ms = Some(now_ms);
        }
    }
}

/// A group's record on disk.
pub(super) fn decode(group: &GroupId, bytes: &[u8]) -> Result<GroupRecord, super::StoreError> {
    let record: GroupRecord = serde_json::from_slice(bytes)
        .map_err(|e| super::StoreError::damaged("record of a group", format!("{group:?}: {e}")))?;
    if GroupKind::from_tag(record.kind).is_none() {
        return Err(super::StoreError::damaged("kind of a group", record.kind));
    }
    Ok(record)
}

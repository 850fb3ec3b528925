//! The order of all work in a group.

use super::{Action, Key, Origin, Queue, State, StoredIntent};
use crate::limits::MAX_INTENT_MEMBERS;

/// What a run of the loop is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Following the log again, as a member with one leaf.
    Member,
    /// The intents of one call.
    Call(u64),
    /// The outbox, up to this item or all of it.
    Messages(Option<u64>),
    /// A state without revoked members.
    NoRevoked,
    /// All intents.
    Changes,
    /// All of the above, and the proposals of other members: the goal of a running client.
    Everything,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// Its create or external commit is pending.
    Joining,
    /// It cannot follow the log from the state that it holds.
    Lost,
    Out,
}

/// How current this client's knowledge of the log is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Log {
    /// It is known to be behind, or its state file may be an old copy.
    Stale,
    Unknown,
    /// This run has read it to its end.
    Fresh,
}

/// Whether the gateway has the state of a DeMLS group that this client is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GatewayState {
    /// It has, or nothing says otherwise.
    Current,
    /// It lacked the state when it was last asked.
    WasBehind,
    /// This run has just found that it lacks the state.
    Behind,
}

/// Removals that follow from lost branches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removals {
    None,
    /// This client can make them.
    Make,
    /// Only another member can.
    Wait,
}

/// Whether the group has leaves that the service says must go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevokedMembers {
    Unknown,
    Absent,
    Present,
}

/// The head of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FirstItem {
    pub(crate) id: u64,
    pub(crate) is_encrypted: bool,
    pub(crate) is_proposal: bool,
    /// The outbox holds only the group's name, which other members may be about to repeat as well.
    pub(crate) is_repeated_name: bool,
    /// It is a deletion that was written before all removals that wait.
    pub(crate) precedes_removals: bool,
}

/// All that the order of work depends on, beside the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Situation {
    pub(crate) standing: Standing,
    pub(crate) log: Log,
    pub(crate) gateway: GatewayState,
    pub(crate) has_pending: bool,
    /// Another run has submitted a commit, and waits for the response.
    pub(crate) is_submitting: bool,
    /// Removals that the cluster enforces.
    pub(crate) owed: Removals,
    /// Leaves that the roster of a DeMLS group excludes.
    pub(crate) excluded: Removals,
    /// The roster has devices or roles that the tree lacks, and trying to add them is worthwhile.
    pub(crate) is_incomplete: bool,
    /// The log justifies some of these repairs. The others are made only for work that waits.
    pub(crate) is_repair_decided: bool,
    pub(crate) revoked: RevokedMembers,
    pub(crate) first_item: Option<FirstItem>,
    pub(crate) has_proposals: bool,
    /// A running client commits proposals even if it has nothing to send.
    pub(crate) commits_proposals: bool,
    pub(crate) is_leaving: bool,
    /// All members have asked to leave.
    pub(crate) is_deserted: bool,
    /// The roster of a DeMLS group has nobody left, so no leaf may commit or send.
    pub(crate) is_empty: bool,
    /// KeyPackages cannot be claimed now. Work that does not need them goes first.
    pub(crate) is_directory_down: bool,
    /// This client has paused for a random time, so that not all members do the same at once.
    pub(crate) has_waited: bool,
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Done,
    Blocked(Blocked),
    Read,
    Resync,
    /// Submits the pending commit.
    Submit,
    /// Waits for the response to the commit that another run has submitted.
    AwaitResponse,
    /// Claims KeyPackages for these invitations.
    Prepare(Vec<Key>),
    /// Builds one commit for these intents.
    Commit(Vec<Key>),
    /// Carries out an intent that is not a commit.
    Perform(Key),
    /// Builds the commit that makes the owed removals, and moves the tree towards the roster.
    Repair,
    /// Asks the gateway for revoked members, and builds their removal.
    RemoveRevoked,
    /// `is_needed`: a message waits, so there has to be a commit even if no proposal is fit for it.
    CommitProposals {
        is_needed: bool,
    },
    /// Submits the head of the outbox.
    Send,
    /// Asks which commits the gateway has.
    CompareCommits,
    /// Submits the head of the outbox in the gateway's older state, or the commit that has to precede it there.
    FallBack,
    Close,
    Jitter,
}

impl Step {
    /// Whether it builds or submits an entry.
    fn writes(&self) -> bool {
        use Step::*;
        matches!(self, Submit | Commit(_) | Repair | CommitProposals { .. } | Send | FallBack)
    }
}

/// Why this client cannot reach its goal by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blocked {
    NotMember,
    Leaving,
    RemovalsFirst,
    GatewayIsBehind,
}

/// The next step towards `goal`.
pub(crate) fn next_step(at: &Situation, queue: &Queue, goal: Goal) -> Step {
    let discard = queue.open().find(|row| row.action == Action::Discard);
    if at.is_submitting && (discard.is_some() || at.standing != Standing::Member) {
        return Step::AwaitResponse;
    }
    if let Some(discard) = discard {
        let is_in_doubt =
            at.has_pending && (discard.state != State::Queued || at.standing == Standing::Member);
        return if is_in_doubt { Step::Submit } else { Step::Perform(discard.key()) };
    }
    let wanted = wanted(at, queue, goal);
    let item = at.first_item.filter(|item| {
        // A member that leaves sends what it has written first.
        sends(goal, item.id) || wanted.iter().any(|row| row.action == Action::Leave)
    });
    let (step, needed) = match at.standing {
        Standing::Member if at.is_empty => (Step::Close, Log::Fresh),
        Standing::Member => as_member(at, queue, goal, &wanted, item),
        Standing::Lost => return Step::Resync,
        Standing::Joining => {
            // If an invitee has no KeyPackage, the service never hears of the new group.
            let keys = to_prepare(queue.open().filter(|row| row.origin == Origin::Create));
            return if keys.is_empty() { Step::Submit } else { Step::Prepare(keys) };
        }
        Standing::Out => {
            let is_blocked = matches!(goal, Goal::Call(_) | Goal::Messages(_))
                && (item.is_some() || wanted.iter().any(|row| goal == Goal::Call(row.id)));
            return if is_blocked { Step::Blocked(Blocked::NotMember) } else { Step::Done };
        }
    };
    let excludes_pending = match &step {
        Step::Send => item.is_some_and(|item| item.is_proposal),
        // Asking needs no commit, and usually leads to none.
        Step::RemoveRevoked => at.revoked == RevokedMembers::Present,
        Step::Done => matches!(goal, Goal::Changes | Goal::Everything),
        Step::Blocked(_) | Step::Jitter => false,
        _ => true,
    };
    let step = match step {
        _ if at.is_submitting && excludes_pending => Step::AwaitResponse,
        _ if at.has_pending && excludes_pending && step != Step::FallBack => Step::Submit,
        _ if at.log < needed => Step::Read,
        step => step,
    };
    match at.gateway {
        GatewayState::WasBehind if step.writes() => Step::CompareCommits,
        GatewayState::Behind if step.writes() && step != Step::FallBack => {
            Step::Blocked(Blocked::GatewayIsBehind)
        }
        _ => step,
    }
}

fn sends(goal: Goal, item: u64) -> bool {
    match goal {
        Goal::Messages(until) => until.is_none_or(|until| item <= until),
        Goal::Everything => true,
        Goal::Member | Goal::Call(_) | Goal::NoRevoked | Goal::Changes => false,
    }
}

/// The open intents that the goal includes, without those that it only has to wait for.
fn wanted<'a>(at: &Situation, queue: &'a Queue, goal: Goal) -> Vec<&'a StoredIntent> {
    let keeps_order = |id| {
        let is_independent = |row: &StoredIntent| row.action == Action::Update || row.holds_messages();
        queue.open().any(|row| row.id == id && !is_independent(row))
    };
    let after = matches!(goal, Goal::Call(id) if keeps_order(id));
    let is_wanted = |row: &&StoredIntent| match goal {
        Goal::Member => row.origin == Origin::Resync,
        Goal::Call(id) => {
            row.id == id
                || row.origin == Origin::Resync
                || row.action == Action::RenewTurns
                || (after && row.id < id && row.is_by_user())
        }
        // A message is meant for those who were invited before it was written.
        Goal::Messages(_) => {
            at.first_item.is_some_and(|item| sends(goal, item.id) && precedes(at, row, item))
        }
        Goal::NoRevoked => false,
        Goal::Changes | Goal::Everything => true,
    };
    queue.open().filter(is_wanted).collect()
}

fn precedes(at: &Situation, row: &StoredIntent, item: FirstItem) -> bool {
    let is_possible = !(at.is_directory_down && row.action.is_unprepared());
    match row.action {
        // After a restore, other members can only read it with their new leaves.
        Action::Invite(_) => (row.id < item.id || row.origin == Origin::Resync) && is_possible,
        // An invitation may depend on it.
        Action::Roles(_) => row.id < item.id && !at.is_directory_down,
        Action::NewRatchets => true,
        _ => false,
    }
}

/// The step, and how current the log has to be for it.
fn as_member(
    at: &Situation,
    queue: &Queue,
    goal: Goal,
    wanted: &[&StoredIntent],
    item: Option<FirstItem>,
) -> (Step, Log) {
    let is_background = goal == Goal::Everything;
    let after_jitter = |step, log| if at.has_waited { (step, log) } else { (Step::Jitter, Log::Stale) };
    let is_idle = wanted.is_empty() && item.is_none();
    // Encrypting again could show a message twice, so the gateway decides about one that is encrypted already.
    let encrypts = item.is_some_and(|item| !item.is_encrypted);
    let pays =
        encrypts || !wanted.is_empty() || matches!(goal, Goal::Changes | Goal::Everything | Goal::NoRevoked);
    match at.owed {
        Removals::Make if pays => return (Step::Repair, Log::Unknown),
        Removals::Wait if pays && !is_idle && !matches!(goal, Goal::Changes | Goal::Member) => {
            return (Step::Blocked(Blocked::RemovalsFirst), Log::Fresh);
        }
        Removals::Wait if pays => return (Step::Done, Log::Stale),
        _ => {}
    }
    if (at.excluded == Removals::Make || at.is_incomplete) && at.gateway != GatewayState::Behind && pays {
        match (is_idle && is_background, at.is_repair_decided) {
            (false, _) => return (Step::Repair, Log::Fresh),
            (true, true) => return after_jitter(Step::Repair, Log::Fresh),
            (true, false) => {}
        }
    }
    if let Some(removal) = queue.open().find(|row| row.holds_messages()).filter(|_| !is_idle) {
        // Proposals are not committed first, or their sender could put off its removal with more of them.
        let sends_deletion = at.first_item.is_some_and(|item| item.precedes_removals)
            && !(at.has_pending || at.has_proposals || at.excluded != Removals::None)
            && queue.open().all(|row| row.action != Action::NewRatchets);
        match at.revoked {
            _ if !sends_deletion => {}
            RevokedMembers::Present => return (Step::RemoveRevoked, Log::Unknown),
            _ => return (Step::Send, Log::Fresh),
        }
        return for_intent(at, queue, removal, item.is_some());
    }
    if let Some(item) = item {
        // A fallback state is checked for these removals by itself.
        let is_current = at.gateway == GatewayState::Current;
        match if is_current { (at.excluded, at.revoked) } else { (Removals::None, RevokedMembers::Absent) } {
            (Removals::Make, _) => return (Step::Repair, Log::Fresh),
            (Removals::Wait, _) => return (Step::Blocked(Blocked::RemovalsFirst), Log::Fresh),
            (_, RevokedMembers::Unknown | RevokedMembers::Present) => {
                return (Step::RemoveRevoked, Log::Unknown);
            }
            (Removals::None, RevokedMembers::Absent) => {}
        }
        // An item that has waited may be in the log already, beyond the window in which the gateway would recognize it.
        let log = if goal == Goal::Messages(Some(item.id)) { Log::Unknown } else { Log::Fresh };
        // Key updates and proposals belong to this client's own state.
        let is_held = |row: &&StoredIntent| precedes(at, row, item) && row.action != Action::NewRatchets;
        if at.gateway != GatewayState::Current && !item.is_proposal && !wanted.iter().any(is_held) {
            return (Step::FallBack, log);
        }
        if let Some(row) = wanted.iter().find(|row| precedes(at, row, item) || row.rides_along()) {
            return for_intent(at, queue, row, true);
        }
        if encrypts && !item.is_proposal && at.has_proposals {
            let step = Step::CommitProposals { is_needed: true };
            return (if at.is_leaving { Step::Blocked(Blocked::Leaving) } else { step }, Log::Unknown);
        }
        if !(is_background && item.is_repeated_name) {
            return (Step::Send, log);
        } else if wanted.is_empty() || at.has_waited || wanted.iter().any(|row| row.action == Action::Leave) {
            return after_jitter(Step::Send, log);
        }
    }
    // Roles and leaving keep their place behind an invitation that has to wait.
    let is_free = |row: &StoredIntent| {
        !row.action.is_unprepared() && !matches!(row.action, Action::Roles(_) | Action::Leave)
    };
    let first = wanted.first().copied();
    let is_stalled = at.is_directory_down && first.is_some_and(|row| row.action.is_unprepared());
    let mut others =
        wanted.iter().copied().filter(|row| is_free(row) && first.is_some_and(|of| of.id != row.id));
    if let Some(row) = if is_stalled { others.next() } else { first } {
        return for_intent(at, queue, row, false);
    }
    if at.is_deserted && matches!(goal, Goal::Messages(_) | Goal::Everything) {
        return (Step::Close, Log::Unknown);
    }
    if is_background && at.commits_proposals && at.has_proposals && !at.is_leaving {
        return after_jitter(Step::CommitProposals { is_needed: false }, Log::Unknown);
    }
    match (goal, at.revoked) {
        (Goal::NoRevoked, RevokedMembers::Unknown | RevokedMembers::Present) => {
            (Step::RemoveRevoked, Log::Unknown)
        }
        (Goal::Everything, RevokedMembers::Present) => after_jitter(Step::RemoveRevoked, Log::Unknown),
        _ => first.map_or((Step::Done, Log::Stale), |row| for_intent(at, queue, row, false)),
    }
}

/// The step that brings an intent forward, together with those of its call that can share a commit with it.
fn for_intent(at: &Situation, queue: &Queue, row: &StoredIntent, has_message: bool) -> (Step, Log) {
    let shares = |other: &&StoredIntent| {
        let is_about_members = |action: &Action| {
            matches!(action, Action::Invite(_) | Action::Remove(_) | Action::Update | Action::CommitProposals)
        };
        other.key() == row.key()
            || (other.id == row.id && is_about_members(&row.action) && is_about_members(&other.action))
    };
    match row.action {
        Action::Rename(_) | Action::Leave | Action::RenewTurns => {
            return (Step::Perform(row.key()), Log::Fresh);
        }
        Action::Create
        | Action::Discard
        | Action::Block { .. }
        | Action::Revoke(_)
        | Action::Accept { .. }
        | Action::ShareMarks => {
            return (Step::Perform(row.key()), Log::Stale);
        }
        Action::Invite(_)
        | Action::Remove(_)
        | Action::Roles(_)
        | Action::Update
        | Action::CommitProposals
        | Action::NewRatchets
        | Action::RemoveFormerLeaves => {}
    }
    let mut call: Vec<_> = queue.open().filter(shares).collect();
    // A removal in the unread log withdraws a stored invitation.
    let reads = |row: &&StoredIntent| match row.action {
        Action::Invite(_) => !queue.is_attended(row),
        Action::Roles(_) => true,
        _ => false,
    };
    let log = if call.iter().any(reads) { Log::Fresh } else { Log::Unknown };
    call.sort_by_key(|other| other.key() != row.key());
    let is_urgent = at.is_directory_down && has_message && !row.action.is_unprepared();
    let (mut keys, mut room) = (Vec::new(), MAX_INTENT_MEMBERS);
    for other in &call {
        let size = match &other.action {
            Action::Invite(invite) => invite.leaves.iter().map(|leaf| 1 + usize::from(leaf.replaces)).sum(),
            Action::Remove(_) => 1,
            _ => 0,
        };
        if other.action.is_unprepared() && !is_urgent && room > 0 {
            return (Step::Prepare(to_prepare(queue.open().filter(shares))), log);
        } else if !other.action.is_unprepared() && size <= room {
            room -= size;
            keys.push(other.key());
        }
    }
    keys.extend(queue.open().filter(|other| other.rides_along()).map(StoredIntent::key));
    keys.sort_unstable();
    keys.dedup();
    (Step::Commit(keys), log)
}

fn to_prepare<'a>(rows: impl Iterator<Item = &'a StoredIntent>) -> Vec<Key> {
    rows.filter(|row| row.action.is_unprepared()).take(MAX_INTENT_MEMBERS).map(StoredIntent::key).collect()
}

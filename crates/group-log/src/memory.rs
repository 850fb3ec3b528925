//! An in-memory log of one group, for tests and other code that needs a log without a disk.

use std::{collections::BTreeMap, convert::Infallible};

use crate::{
    content::{CommitRef, Content, Entry, Record, Submission},
    cursor::{Cursor, CursorError, check_cursor},
    head::Head,
    ids::{ClientId, EntryId},
    limits::Limits,
    retention::{Pruned, prune},
    rules::{Change, Decision, admit, apply},
    turns::Offer,
    view::View,
    void::{self, Effect, NotNamed, Reopened, Report, Reports, VoidView, Voided},
};

const CONSISTENT: &str = "a log in memory keeps everything that the rules gave it";

/// One group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryLog {
    head: Option<Head>,
    records: BTreeMap<u64, Record>,
    contents: BTreeMap<u64, Content>,
    commits: BTreeMap<u64, CommitRef>,
    recent: BTreeMap<EntryId, u64>,
    turn_order: Vec<ClientId>,
    pruned: Pruned,
    reports: BTreeMap<u64, Reports>,
    reopened: Option<Reopened>,
    voided: BTreeMap<u64, Voided>,
}

impl MemoryLog {
    /// Creates the log of a group that does not exist yet.
    pub fn new() -> Self {
        MemoryLog::default()
    }

    /// Returns the decision for a submission at time 0 without storing it. For groups without turns.
    pub fn admit(&self, submission: &Submission, limits: &Limits) -> Decision {
        self.admit_offer(submission, Offer::default(), limits)
    }

    /// Returns the decision for a submission without storing it.
    pub fn admit_offer(&self, submission: &Submission, offer: Offer, limits: &Limits) -> Decision {
        admit(self, submission, offer, limits).expect(CONSISTENT)
    }

    /// Decides a submission at time 0 and stores it if it is accepted. For groups without turns.
    pub fn apply(&mut self, submission: &Submission) -> Decision {
        self.apply_offer(submission, Offer::default())
    }

    /// Decides a submission and stores it if it is accepted.
    pub fn apply_offer(&mut self, submission: &Submission, offer: Offer) -> Decision {
        let (decision, change) = apply(self, submission, offer).expect(CONSISTENT);
        if let Some(change) = change {
            self.store(change, submission.content.clone());
        }
        decision
    }

    /// Decides a commit whose author has read the log up to the void entry `after_void`.
    pub fn apply_after(&mut self, submission: &Submission, after_void: u64) -> Result<Decision, NotNamed> {
        if let (Some(reopened), Some(head), Content::Commit(_)) =
            (self.reopened, &self.head, &submission.content)
        {
            reopened.admits(head, submission.epoch, after_void)?;
        }
        Ok(self.apply(submission))
    }

    /// Applies a report that a commit cannot be processed.
    pub fn report(&mut self, report: &Report) -> void::Answer {
        let (answer, effect) = void::report(self, report).expect(CONSISTENT);
        match effect {
            Some(Effect::Reported(reports)) => drop(self.reports.insert(report.commit, reports)),
            Some(Effect::Voided(void)) => {
                self.reopened = Some(void.reopened);
                self.voided.insert(void.change.seq, void.voided);
                self.store_change(void.change);
            }
            None => {}
        }
        answer
    }

    /// Returns the content of the entry with this sequence number, if it is a void.
    pub fn voided(&self, seq: u64) -> Option<&Voided> {
        self.voided.get(&seq)
    }

    /// Stores a change returned by [`apply`].
    pub fn store(&mut self, change: Change, content: Content) {
        self.contents.insert(change.seq, content);
        self.store_change(change);
    }

    fn store_change(&mut self, change: Change) {
        if let Some((epoch, commit)) = change.commit_ending {
            self.commits.insert(epoch, commit);
        }
        if let Some(id) = change.recent_delete {
            self.recent.remove(&id);
        }
        if let Some(id) = change.recent_put {
            self.recent.insert(id, change.seq);
        }
        if let Some(order) = change.turn_order {
            self.turn_order = order;
        }
        self.records.insert(change.seq, change.record);
        self.head = Some(change.head);
    }

    /// Prunes entries up to `upto`, as far as the rules allow. Returns the new pruned position.
    pub fn prune(&mut self, upto: u64) -> Pruned {
        while let Some(step) = prune(self, upto).expect(CONSISTENT) {
            step.contents.for_each(|seq| drop(self.contents.remove(&seq)));
            step.records.for_each(|seq| drop(self.records.remove(&seq)));
            self.pruned = step.pruned;
        }
        self.pruned
    }

    /// Returns the number of stored entry records, not counting the index of commits.
    pub fn records_len(&self) -> usize {
        self.records.len()
    }

    /// Returns the head, or `None` if the group does not exist.
    pub fn current(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    /// The entry with this number.
    pub fn entry(&self, seq: u64) -> Option<Entry> {
        let content = self.contents.get(&seq)?.clone();
        Some(self.records.get(&seq)?.clone().into_entry(seq, content))
    }

    /// Up to `max` entries from the number `first` on, in order.
    pub fn entries(&self, first: u64, max: usize) -> impl Iterator<Item = Entry> + '_ {
        self.contents.range(first..).take(max).filter_map(|(seq, _)| self.entry(*seq))
    }

    /// Up to `max` entries after a cursor.
    pub fn read(&self, cursor: &Cursor, max: usize) -> Result<Vec<Entry>, CursorError> {
        let Some(head) = &self.head else { return Ok(Vec::new()) };
        let first = check_cursor(self, head, cursor).expect(CONSISTENT)?;
        Ok(self.entries(first, max).collect())
    }

    /// Returns the number of ids stored for deduplication. At most
    /// [`DEDUPE_WINDOW`](crate::limits::DEDUPE_WINDOW).
    pub fn recent_len(&self) -> usize {
        self.recent.len()
    }
}

impl View for MemoryLog {
    type Error = Infallible;

    fn head(&self) -> Result<Option<Head>, Infallible> {
        Ok(self.head)
    }

    fn commit_ending(&self, epoch: u64) -> Result<Option<CommitRef>, Infallible> {
        Ok(self.commits.get(&epoch).copied())
    }

    fn recent(&self, id: &EntryId) -> Result<Option<u64>, Infallible> {
        Ok(self.recent.get(id).copied())
    }

    fn turn_holder(&self, index: u32) -> Result<Option<ClientId>, Infallible> {
        Ok(self.turn_order.get(index as usize).cloned())
    }

    fn record(&self, seq: u64) -> Result<Option<Record>, Infallible> {
        Ok(self.records.get(&seq).cloned())
    }

    fn pruned(&self) -> Result<Pruned, Infallible> {
        Ok(self.pruned)
    }
}

impl VoidView for MemoryLog {
    fn reports(&self, commit: u64) -> Result<Option<Reports>, Infallible> {
        Ok(self.reports.get(&commit).cloned())
    }

    fn reopened(&self) -> Result<Option<Reopened>, Infallible> {
        Ok(self.reopened)
    }

    fn has_group_info(&self, seq: u64) -> Result<bool, Infallible> {
        Ok(match self.contents.get(&seq) {
            Some(Content::Create(create)) => !create.group_info.is_empty(),
            Some(Content::Commit(commit)) => !commit.group_info.is_empty(),
            _ => false,
        })
    }

    fn welcomed(&self, commit: u64) -> Result<Vec<ClientId>, Infallible> {
        let Some(Content::Commit(commit)) = self.contents.get(&commit) else { return Ok(Vec::new()) };
        Ok(commit.recipients.iter().map(|recipient| recipient.client_id.clone()).collect())
    }
}

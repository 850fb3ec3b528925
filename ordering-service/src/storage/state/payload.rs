//! Payloads of entries, read from the log entries that brought them.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use bytes::Bytes;
use concordat_proto::{
    log::v1::{BranchEntry, Content, Entry, WelcomeRecipient, content::Content as Kind},
    ordering::v1::{Command, GroupSubmission, ReportBranches, RosterChange, command},
};
use prost::Message;

use super::{
    keys::RowKey,
    place::{PayloadRef, ReportedAt},
    shard::Rows,
};
use crate::storage::{error::StorageError, limits::REPORTS_AT_HAND};

/// With the time of its proposal, in milliseconds since 1970.
type Dated<T> = (T, u64);

/// Follows the `Content` in the row of a mark. The tag is unknown to `Content`, so each decodes its own part.
#[derive(Message)]
pub(super) struct MarkTime {
    #[prost(uint64, tag = "1000")]
    pub(super) accepted_ms: u64,
}

/// Reads payloads. Keeps the last few reports at hand: their entries are often wanted together.
pub(super) struct Payloads<'a> {
    rows: &'a Rows<'a>,
    reports: RefCell<VecDeque<(u64, Dated<Rc<ReportBranches>>)>>,
}

impl<'a> Payloads<'a> {
    pub(super) fn new(rows: &'a Rows<'a>) -> Self {
        Payloads { rows, reports: RefCell::default() }
    }

    /// The entry `seq` of a group as far as its record does not say it: its content, its facts and its attachments.
    pub(super) fn payload(&self, group: &[u8], seq: u64, place: PayloadRef) -> Result<Entry, StorageError> {
        let (content, facts, attachments, accepted_ms) = match place {
            PayloadRef::Submission { index } => match self.dated_command(index)? {
                (command::Command::Group(of), at_ms) => (of.content, of.facts, of.attachments, at_ms),
                _ => return Err(self.bad("it is no group submission")),
            },
            PayloadRef::Report(reported) => {
                let entry = self.reported(reported)?;
                (entry.content, entry.facts, None, self.dated_report(reported.index)?.1)
            }
            PayloadRef::Pruned => return Err(self.bad("it was deleted by retention")),
            PayloadRef::Mark => {
                let row = self.rows.get(&RowKey::Mark { group, seq }.encode())?;
                let row = row.ok_or_else(|| self.rows.bad_row("a mark", "it is missing"))?;
                let damaged = |error| self.rows.bad_row("a mark", error);
                let time = MarkTime::decode(&row[..]).map_err(damaged)?;
                (Some(Content::decode(row).map_err(damaged)?), None, None, time.accepted_ms)
            }
        };
        let content = content.ok_or_else(|| self.bad("it carries nothing"))?;
        Ok(Entry { content: Some(content), facts, attachments, accepted_ms, ..Entry::default() })
    }

    /// What the commit that came with this log entry does to the roster, if its gateway said so.
    pub(super) fn roster_change(&self, index: u64) -> Result<Option<Box<RosterChange>>, StorageError> {
        match self.command(index)? {
            command::Command::Group(submission) => Ok(submission.roster),
            _ => Err(self.bad("it is no group submission")),
        }
    }

    /// The Welcome that came with an entry, and whom it is for.
    pub(super) fn welcome(
        &self,
        group: &[u8],
        seq: u64,
        place: PayloadRef,
    ) -> Result<(Bytes, Vec<WelcomeRecipient>), StorageError> {
        let content = match place {
            PayloadRef::Submission { index } => match self.command(index)? {
                command::Command::Group(GroupSubmission { welcome, recipients, .. })
                    if !welcome.is_empty() =>
                {
                    return Ok((welcome, recipients));
                }
                command::Command::Group(group) => group.content,
                _ => None,
            },
            place => self.payload(group, seq, place)?.content,
        };
        match content.and_then(|content| content.content) {
            Some(Kind::Commit(commit)) => Ok((commit.welcome, commit.recipients)),
            Some(Kind::Create(_)) => Ok((Bytes::new(), Vec::new())),
            _ => Err(self.bad("it has no place for a Welcome")),
        }
    }

    pub(super) fn reported(&self, at: ReportedAt) -> Result<BranchEntry, StorageError> {
        let report = self.report(at.index)?;
        let entry = report.entries.get(at.position as usize).cloned();
        entry.ok_or_else(|| self.bad("the report has no such entry"))
    }

    pub(super) fn report(&self, index: u64) -> Result<Rc<ReportBranches>, StorageError> {
        Ok(self.dated_report(index)?.0)
    }

    fn dated_report(&self, index: u64) -> Result<Dated<Rc<ReportBranches>>, StorageError> {
        let mut reports = self.reports.borrow_mut();
        if let Some((_, report)) = reports.iter().find(|(known, _)| *known == index) {
            return Ok(report.clone());
        }
        let (command::Command::ReportBranches(report), at_ms) = self.dated_command(index)? else {
            return Err(self.bad("it is no report"));
        };
        let report = (Rc::new(report), at_ms);
        if reports.len() >= REPORTS_AT_HAND {
            reports.pop_front();
        }
        reports.push_back((index, report.clone()));
        Ok(report)
    }

    fn command(&self, index: u64) -> Result<command::Command, StorageError> {
        Ok(self.dated_command(index)?.0)
    }

    fn dated_command(&self, index: u64) -> Result<Dated<command::Command>, StorageError> {
        let proposed = self.rows.command(index)?;
        let command = Command::decode(proposed.command).map_err(|error| self.bad(error))?;
        Ok((command.command.ok_or_else(|| self.bad("it is empty"))?, proposed.at_ms))
    }

    pub(super) fn bad(&self, error: impl std::fmt::Display) -> StorageError {
        self.rows.bad_row("the payload of an entry", error)
    }
}

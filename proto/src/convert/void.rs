//! Conversions for reports of unprocessable commits, their outcomes, and void entries.

use group_log::{
    GroupId,
    void::{Answer, NotNamed, Objection, Report, Voided},
};

use super::{WireError, client_id, group_id, refused};
use crate::{
    log::v1::{self as log, Reason},
    ordering::v1::{CommitReported, ReportCommit, outcome::Outcome},
};

/// Metadata key of a rejected commit: the void entry that the commit must reference.
pub const AFTER_VOID: &str = "after_void";

/// Reads a report and its group id.
pub fn report(report: ReportCommit) -> Result<(GroupId, Report), WireError> {
    let ReportCommit { group_id: group, client_id: member, commit_seq, members } = report;
    let member = client_id("client_id", member)?;
    Ok((group_id("group_id", group)?, Report { commit: commit_seq, member, members }))
}

impl From<Voided> for log::Voided {
    fn from(voided: Voided) -> Self {
        let by = voided.by.iter().map(group_log::ClientId::to_bytes);
        log::Voided { commit_seq: voided.commit, reported_by: by.collect() }
    }
}

impl TryFrom<log::Voided> for Voided {
    type Error = WireError;

    fn try_from(voided: log::Voided) -> Result<Self, WireError> {
        let by = voided.reported_by.into_iter().map(|member| client_id("content.voided.reported_by", member));
        Ok(Voided { commit: voided.commit_seq, by: by.collect::<Result<_, _>>()? })
    }
}

impl From<Answer> for Outcome {
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Counted { reported, needed } => {
                Outcome::CommitReported(CommitReported { void_seq: 0, reported, needed })
            }
            Answer::Voided { seq } => {
                Outcome::CommitReported(CommitReported { void_seq: seq, ..CommitReported::default() })
            }
            Answer::Refused(objection) => Outcome::Refused((&objection).into()),
        }
    }
}

impl From<&Objection> for log::Refused {
    fn from(objection: &Objection) -> Self {
        let (reason, facts) = match objection {
            Objection::GroupNotFound => (Reason::GroupNotFound, Vec::new()),
            Objection::WrongKind { got } => {
                let (expected, got) = (log::GroupKind::Mls, log::GroupKind::from(*got));
                let names = [("expected", expected), ("got", got)];
                (Reason::WrongKind, names.map(|(name, kind)| (name, kind.as_str_name().into())).into())
            }
            Objection::GroupClosed { closed_seq } => {
                (Reason::GroupClosed, vec![("closed_seq", closed_seq.to_string())])
            }
            Objection::NotACommit { got } => (
                Reason::Malformed,
                vec![
                    ("field", "commit_seq".into()),
                    ("expected", "the number of a commit".into()),
                    ("got", got.to_string()),
                ],
            ),
            Objection::InUse { seq } => (Reason::NotVoidable, vec![("seq", seq.to_string())]),
            Objection::TooLate { limit, got } => {
                (Reason::NotVoidable, vec![("limit", limit.to_string()), ("got", got.to_string())])
            }
            Objection::NoGroupInfo => (Reason::NotVoidable, Vec::new()),
        };
        refused(reason, objection, facts)
    }
}

impl From<NotNamed> for log::Refused {
    fn from(error: NotNamed) -> Self {
        refused(Reason::WentBack, error, [(AFTER_VOID, error.seq.to_string())])
    }
}

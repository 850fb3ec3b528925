//! The rules for ordered groups: the decision for a submission, and the changes that it makes.
//!
//! [`admit`] and [`apply`] use the same logic. `admit` is a check before replication. `apply` runs on the
//! replicated log, and its decision is authoritative.

mod change;
mod decide;

pub use change::{Change, WelcomeNote};
pub(crate) use change::{Made, NewEntry, leaving_window};
use decide::{Ruling, decide};
pub(crate) use decide::{closed, commit_ending, outside, record};

use crate::{
    content::{Record, Submission},
    ids::{ChainHash, StateId},
    limits::Limits,
    refusal::Refusal,
    turns::Offer,
    validate::validate,
    view::{ReadError, View},
};

/// The outcome of a submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The submission is in the log. Resubmitting the same bytes returns the same decision.
    Accepted(Accepted),
    /// Another commit won the epoch. This outcome is final.
    Superseded {
        /// Sequence number of the commit that ended the epoch.
        winner_seq: u64,
    },
    /// The submission was rejected and is not in any log.
    Refused(Refusal),
}

/// The log position of an accepted submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// Sequence number of the entry.
    pub seq: u64,
    /// The group's epoch after the entry.
    pub epoch: u64,
    /// The group's state after the entry.
    pub state_id: StateId,
    /// Chain hash of the entry.
    pub chain: ChainHash,
}

impl Accepted {
    /// Builds the response for an entry that is in the log.
    pub fn from_record(seq: u64, record: &Record) -> Accepted {
        Accepted { seq, epoch: record.epoch_after, state_id: record.state_after, chain: record.chain }
    }
}

/// Returns the decision that the submission would get now, without changing anything.
pub fn admit<V: View>(
    view: &V,
    submission: &Submission,
    offer: Offer,
    limits: &Limits,
) -> Result<Decision, ReadError<V::Error>> {
    if let Err(refusal) = validate(submission, &limits.capped()) {
        return Ok(Decision::Refused(refusal));
    }
    Ok(match decide(view, submission, offer)? {
        Ruling::Known(decision) => decision,
        Ruling::New(new) => Decision::Accepted(new.accepted(&submission.into())),
    })
}

/// Decides the submission. For a new entry, it also returns the change to store.
pub fn apply<V: View>(
    view: &V,
    submission: &Submission,
    offer: Offer,
) -> Result<(Decision, Option<Change>), ReadError<V::Error>> {
    if let Err(refusal) = validate(submission, &Limits::REPLICATED) {
        return Ok((Decision::Refused(refusal), None));
    }
    match decide(view, submission, offer)? {
        Ruling::Known(decision) => Ok((decision, None)),
        Ruling::New(new) => {
            let change = new.change(view, &Made { offer, ..submission.into() })?;
            Ok((Decision::Accepted(Accepted::from_record(change.seq, &change.record)), Some(change)))
        }
    }
}

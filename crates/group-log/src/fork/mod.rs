//! The fork rules: how a DeMLS group converges after its gateways lose the quorum and regain it.
//!
//! The cluster applies commands in Raft order ([`apply`]): ordinary submissions, reports of branches, the
//! close of a collection, and acknowledgements from gateways. A gateway stores branches in a [`BranchTree`],
//! and a [`ModeMachine`] decides when it may fork. A group without branches is the special case in which
//! every command is a submission.

mod answer;
mod close;
mod codec;
mod draft;
mod facts;
mod follow;
mod marks;
mod memory;
mod modes;
mod obligations;
mod part;
mod rank;
mod report;
mod retention;
mod rivals;
mod site;
mod stable;
mod state;
mod submit;
mod tree;
mod view;

pub use answer::{Answer, Rejection};
pub use close::Close;
pub use facts::{CommitFacts, GatewayId, LeafId};
pub use follow::{FollowError, LogEntry, PrunedEntry, follow, follow_pruned};
pub use marks::{Item, Mark};
pub use memory::MemoryFork;
pub use modes::{Mode, ModeMachine, ModeTimes, Service, Signals, Transition};
pub use obligations::covers;
pub use part::ReportPart;
pub use rank::{Rank, best_path, ticket};
pub use report::Report;
pub use retention::{delays_retention, prunable, prune};
pub use rivals::EarlierCommits;
pub use site::{SiteRefusal, SiteRules};
pub use state::{BranchEntry, Candidate, Collecting, Dead, ForkState, Recorded, Registration};
pub use tree::{BranchRefusal, BranchTree};
pub use view::{Appended, ForkChange, ForkView, Payload};

use std::collections::BTreeSet;

use crate::{content::Submission, ids::EntryId, view::ReadError};
use draft::Draft;

/// A command for one group's replicated state. All commands are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "commands are decoded and applied one by one, never kept in numbers"
)]
pub enum Command {
    /// A client submits an entry.
    Submit {
        /// The submission. In a DeMLS group, `parent_state_id` is required for any content that was created
        /// in a state.
        submission: Submission,
        /// The membership changes of a commit or a create.
        facts: CommitFacts,
    },
    /// A gateway reports branches.
    Report(Report),
    /// The leader ends a collection.
    Close(Close),
    /// A gateway has nothing unreported at or below a position.
    Ack {
        /// The gateway.
        gateway: GatewayId,
        /// The gateway's registration number.
        registration: u64,
        /// Sequence number of an entry.
        position: u64,
    },
    /// A gateway registers so that it may serve the group without a quorum.
    Register {
        /// The gateway.
        gateway: GatewayId,
        /// Sequence number up to which the gateway has the log on disk. It has promised not to fork below it.
        position: u64,
        /// The value of [`ForkState::departures`] known to the gateway. The registration is rejected if a
        /// departure has overtaken it.
        departures: u64,
    },
    /// A gateway releases the group. It has no branch, has acknowledged every entry, and will not fork until
    /// it registers again.
    Release {
        /// The gateway.
        gateway: GatewayId,
        /// The gateway's registration number. Only that registration ends.
        registration: u64,
    },
    /// The cluster stops waiting for a gateway.
    Evict {
        /// The gateway.
        gateway: GatewayId,
    },
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The response.
    pub answer: Answer,
    /// The change to store.
    pub change: Option<ForkChange>,
    /// Commits that lost, and whose removals are not owed because the [roles](ForkView::roles) at the head do
    /// not permit them. Serve these with [`LeafId::NOBODY`] as the author in their facts: [`follow`] then
    /// computes the same owed removals without knowing the roles.
    pub overruled: BTreeSet<EntryId>,
}

/// Decides a command and returns the change to store. Answers such as [`Answer::Rejected`] have no change.
pub fn apply<V: ForkView>(
    view: &V,
    command: &Command,
) -> Result<(Answer, Option<ForkChange>), ReadError<V::Error>> {
    decide(view, command).map(|applied| (applied.answer, applied.change))
}

/// Like [`apply`], for a view that knows the group's [roles](ForkView::roles).
pub fn decide<V: ForkView>(view: &V, command: &Command) -> Result<Applied, ReadError<V::Error>> {
    let mut draft = Draft::new(view)?;
    let answer = match command {
        Command::Submit { submission, facts } => submit::submit(&mut draft, submission, facts)?,
        Command::Report(report) => report::report(&mut draft, report)?,
        Command::Close(close) => close::close(&mut draft, close)?,
        Command::Ack { gateway, registration, position } => {
            stable::ack(&mut draft, *gateway, *registration, *position)?
        }
        Command::Register { gateway, position, departures } => {
            stable::register(&mut draft, *gateway, *position, *departures)?
        }
        Command::Release { gateway, registration } => stable::release(&mut draft, *gateway, *registration)?,
        Command::Evict { gateway } => stable::evict(&mut draft, *gateway)?,
    };
    let overruled = std::mem::take(&mut draft.overruled);
    Ok(Applied { answer, change: draft.finish(), overruled })
}

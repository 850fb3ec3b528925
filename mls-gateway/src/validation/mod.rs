//! Validates public handshakes before they can burn an epoch.
//!
//! A handshake is held against the exact state it claims to be made in. The canonical log has one state per epoch, so the epoch
//! names it. If the state kept here is older, it follows the log first; if it is newer, the handshake has lost its race whatever
//! it says, and the cluster answers; unless it was made after a void that is not known here. Nothing is refused on the word of a state that might be wrong: before a refusal the state is
//! brought up to date with a linearizable read, completed with the epoch's proposals, and, if it has followed commits, rebuilt from
//! the newest GroupInfo (`catch_up.rs`; see `mls/public_state.rs` for why a followed state can be poisoned).
//!
//! What cannot be validated passes: private handshakes, groups whose GroupInfo has no ratchet tree, and commits that may refer to
//! private proposals. Their members decide, as RFC 9420 has it.

mod cache;
mod catch_up;
mod roster;

use std::sync::Arc;

use concordat_proto::log::v1 as pb;
use group_log::GroupId;
use mls_rs::MlsMessage;
use tokio::time::timeout;

use self::cache::Cache;
pub(crate) use self::roster::Roster;
use crate::{
    cluster::LogReader,
    error::GatewayError,
    limits::{MERGE_PATIENCE, PUBLIC_STATES_BYTES_MAX, PUBLIC_STATES_MAX},
    metrics::{self, Validation},
    mls::{Checked, GroupInfoIn, MessageKind, PublicState},
};

/// A public handshake to validate, and what came with it.
pub(crate) struct Handshake<'a> {
    pub group_id: &'a GroupId,
    /// The epoch that it was made in.
    pub epoch: u64,
    /// A commit or a proposal.
    pub kind: MessageKind,
    pub message: &'a MlsMessage,
    /// With a commit: the GroupInfo after it.
    pub group_info: Option<&'a GroupInfoIn>,
    /// With a commit: the KeyPackageRefs of its Welcome.
    pub welcome: Option<&'a [Vec<u8>]>,
    /// The newest entry that voided a commit, as far as its author has read.
    pub after_void: u64,
}

/// What was validated, to be handed back when the cluster has accepted it. Dropped otherwise.
pub(crate) struct Ticket {
    /// The identity in the leaf that made it; nothing if no leaf did.
    author: Option<Vec<u8>>,
    group_id: GroupId,
    epoch: u64,
    generation: u64,
    checked: Checked,
}

impl Ticket {
    /// It is a commit that adds or removes members and does nothing else.
    pub(crate) fn changes_members_only(&self) -> bool {
        match &self.checked {
            Checked::Commit(staged) => staged.changes_members_only(),
            Checked::Proposal(_) => false,
        }
    }

    /// The id of the group that follows this one, if it is a commit that ends it.
    pub(crate) fn successor(&self) -> Option<&[u8]> {
        match &self.checked {
            Checked::Commit(staged) => staged.successor(),
            Checked::Proposal(_) => None,
        }
    }

    /// The identity in the leaf that made the handshake; nothing if no leaf did (an external sender, or one that asks to be added).
    pub(crate) fn author(&self) -> Option<&[u8]> {
        self.author.as_deref()
    }
}

/// The public states of many groups, bounded, the least recently used forgotten first.
pub(crate) struct Validator {
    log: Arc<dyn LogReader>,
    cache: Cache<Known>,
}

/// What is known of one group.
#[derive(Default)]
struct Known {
    position: Option<Position>,
    /// Counts every change that is not a merge of one's own, so that a staged commit is never merged into another state.
    generation: u64,
}

struct Position {
    /// The last entry taken in.
    seq: u64,
    /// The epoch after it.
    epoch: u64,
    /// Absent if the state cannot be followed from the outside.
    state: Option<PublicState>,
    /// The state was built from the GroupInfo of this epoch and has followed no commit.
    fresh: bool,
    /// Nothing better can be had: since it was begun anew from the newest GroupInfo, there was no commit.
    anew: bool,
}

/// What has been done already for a handshake that does not validate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effort {
    None,
    CaughtUp,
    Rebuilt,
}

impl Validator {
    /// Reads what it needs to follow the groups from `log`.
    pub(crate) fn new(log: Arc<dyn LogReader>) -> Self {
        Self { log, cache: Cache::new(PUBLIC_STATES_MAX, PUBLIC_STATES_BYTES_MAX) }
    }

    pub(crate) fn log(&self) -> &dyn LogReader {
        &*self.log
    }

    /// What is remembered of a group.
    fn slot(&self, group_id: &GroupId) -> Arc<tokio::sync::Mutex<Known>> {
        self.cache.slot(group_id)
    }

    /// Accounts for what is remembered of a group now.
    fn settle(&self, group_id: &GroupId, known: &Known) {
        let state = known.position.as_ref().and_then(|p| p.state.as_ref());
        self.cache.account(group_id, state.map_or(0, PublicState::estimated_bytes));
    }

    /// Validates a handshake. No ticket: there is nothing to validate it against, or it has lost its race already.
    pub(crate) async fn check(&self, handshake: Handshake<'_>) -> Result<Option<Ticket>, GatewayError> {
        let slot = self.cache.slot(handshake.group_id);
        let mut known = slot.lock().await;
        let result = self.check_known(&mut known, &handshake).await;
        self.settle(handshake.group_id, &known);
        drop(known);
        metrics::validation(match &result {
            Ok((_, outcome)) => *outcome,
            Err(GatewayError::CommitInvalid(_) | GatewayError::Parse(_)) => Validation::Refused,
            Err(_) => Validation::Failed,
        });
        result.map(|(ticket, _)| ticket)
    }

    async fn check_known(
        &self,
        known: &mut Known,
        handshake: &Handshake<'_>,
    ) -> Result<(Option<Ticket>, Validation), GatewayError> {
        let group_id = handshake.group_id;
        let is_behind = |p: &Position| p.epoch < handshake.epoch || p.seq < handshake.after_void;
        if known.position.as_ref().is_none_or(is_behind) {
            self.catch_up(known, group_id, false).await?;
            // The node that was asked may lag behind the one that accepted the previous commit.
            if known.position.as_ref().is_some_and(is_behind) {
                self.catch_up(known, group_id, true).await?;
            }
        }
        let mut effort = Effort::None;
        loop {
            let Some(position) = &known.position else { return Ok((None, Validation::Unchecked)) };
            if position.epoch < handshake.epoch {
                return Err(GatewayError::EpochAhead { head_epoch: position.epoch, got: handshake.epoch });
            }
            if position.epoch > handshake.epoch {
                return Ok((None, Validation::Stale));
            }
            let Some(state) = position.state.as_ref().filter(|state| !state.has_ended) else {
                return Ok((None, Validation::Unchecked));
            };
            let error = match check(state, handshake) {
                Ok(checked) => {
                    let author = state.author(&checked);
                    let (group_id, epoch) = (group_id.clone(), position.epoch);
                    let ticket = Ticket { author, group_id, epoch, generation: known.generation, checked };
                    return Ok((Some(ticket), Validation::Passed));
                }
                Err(error) => error,
            };
            effort = match effort {
                Effort::None => {
                    self.catch_up(known, group_id, true).await?;
                    self.complete_proposals(known, group_id).await?;
                    Effort::CaughtUp
                }
                Effort::CaughtUp if !position.fresh => {
                    metrics::validation_rebuild();
                    self.rebuild(known, group_id, true).await?;
                    self.complete_proposals(known, group_id).await?;
                    Effort::Rebuilt
                }
                Effort::CaughtUp | Effort::Rebuilt if state.hidden_proposals => {
                    return Ok((None, Validation::Unchecked));
                }
                Effort::CaughtUp | Effort::Rebuilt => return Err(error),
            };
        }
    }

    /// Goes on to the state after a handshake that the cluster has accepted.
    pub(crate) async fn accepted(&self, ticket: Ticket, accepted: &pb::Accepted) {
        let slot = self.cache.slot(&ticket.group_id);
        // Whoever waits for the answer must not wait for another's validation; the log tells the same later.
        let Ok(mut guard) = timeout(MERGE_PATIENCE, slot.lock()).await else { return };
        let known = &mut *guard;
        let Some(position) = known.position.as_mut() else { return };
        if position.epoch != ticket.epoch || known.generation != ticket.generation {
            return;
        }
        let Some(state) = position.state.as_mut() else { return };
        match ticket.checked {
            Checked::Proposal(proposal) => {
                // Entries in between are still to be read, so the position stays; the same proposal twice does no harm.
                state.add_proposal(*proposal);
            }
            Checked::Commit(staged) if accepted.epoch == ticket.epoch + 1 => {
                known.generation += 1;
                position.seq = accepted.seq;
                position.epoch = accepted.epoch;
                (position.fresh, position.anew) = (false, false);
                state.merge(*staged);
            }
            Checked::Commit(_) => {}
        }
    }

    /// Validates the GroupInfo that a group begins with, if it shows a ratchet tree. The state is for [`Validator::created`].
    pub(crate) async fn check_create(&self, info: GroupInfoIn) -> Result<Option<PublicState>, GatewayError> {
        Ok(self.build(info).await??)
    }

    /// Remembers the state of a group whose creation the cluster has accepted.
    pub(crate) async fn created(
        &self,
        group_id: &GroupId,
        state: Option<PublicState>,
        accepted: &pb::Accepted,
    ) {
        let Some(mut state) = state else { return };
        state.has_all_proposals = true;
        let bytes = state.estimated_bytes();
        let slot = self.cache.slot(group_id);
        let mut known = slot.lock().await;
        // The same create again, long after: what is known is newer.
        if known.position.is_none() && accepted.epoch == state.epoch() {
            known.position = Some(Position {
                seq: accepted.seq,
                epoch: accepted.epoch,
                state: Some(state),
                fresh: true,
                anew: true,
            });
            known.generation += 1;
            drop(known);
            self.cache.account(group_id, bytes);
        }
    }
}

/// Holds a handshake, and what came with it, against the state that it was made in.
fn check(state: &PublicState, handshake: &Handshake<'_>) -> Result<Checked, GatewayError> {
    let mut checked = state.check(handshake.kind, handshake.message.clone())?;
    if let Checked::Commit(staged) = &mut checked {
        staged.check_with(handshake.group_info, handshake.welcome)?;
    }
    Ok(checked)
}

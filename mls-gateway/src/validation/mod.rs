//! Validates public handshakes before they can burn an epoch.
//!
//! A handshake is held against the exact state it claims to be made in. The canonical log has one state per epoch, so the epoch
//! names it. If the state kept here is older, it follows the log first; if it is newer, the handshake has lost its race whatever
//! it says, and the cluster answers; unless it was made after a void that is not known here. Nothing is refused on the word of a state that might be wrong: before a refusal the state is
//! brought up to date with a linearizable read, completed with the epoch's proposals, and, if it has followed commits, rebuilt from
//! the newest GroupInfo (`catch_up.rs`; see `mls/public_state.rs` for why a followed state can be poisoned).
//!
//! What cannot be verified is passed on with what is known of it ([`Evidence`]): private handshakes, groups whose tree is not published,
//! proposals of unknown types, and commits that refer to a proposal which only members can read.

mod cache;
mod catch_up;
mod members;
mod trees;

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use concordat_proto::log::v1 as pb;
use group_log::{GroupId, membership::Evidence};
use tokio::time::timeout;

pub(crate) use self::cache::Cache;
use crate::{
    attachments::Basis,
    cluster::LogReader,
    error::GatewayError,
    limits::{
        BLOCKING_VALIDATION_BYTES, MERGE_TIMEOUT, PUBLIC_STATES_BYTES_MAX, PUBLIC_STATES_MAX,
        REBUILT_TREES_BYTES_MAX,
    },
    metrics::{self, Validation},
    mls::{
        Checked, GroupInfoIn, GroupInfos, MessageIn, Outline, PublicState, SignatureCheck, TreeView,
        only_concerns, without_state,
    },
};

/// A handshake to validate, and what came with it.
pub(crate) struct Handshake<'a> {
    /// A commit or a proposal.
    pub message: &'a MessageIn,
    pub bytes: &'a Bytes,
    /// With a commit: the GroupInfo after it.
    pub group_info: Option<&'a GroupInfoIn>,
    /// With a commit: the KeyPackageRefs of its Welcome.
    pub welcome: Option<&'a [Vec<u8>]>,
    /// The newest entry that voided a commit, as far as its author has read.
    pub after_void: u64,
}

/// What is known of a handshake that was not refused.
#[derive(Default)]
pub(crate) struct Validated {
    /// Nothing if its epoch is over, or its group has ended.
    pub evidence: Option<Evidence>,
    /// If it was verified.
    pub ticket: Option<Ticket>,
    /// The state that it was made in.
    pub tree: Seen,
}

/// What is seen of a group's ratchet tree.
#[derive(Clone, Default)]
pub(crate) enum Seen {
    Tree(TreeView),
    /// The last commit came without one.
    #[default]
    Hidden,
    /// The last commit came with one, and no state could be built from it.
    Lost,
}

/// What was verified, to be handed back when the cluster has accepted it. Dropped otherwise.
pub(crate) struct Ticket {
    group_id: GroupId,
    epoch: u64,
    generation: u64,
    checked: Checked,
    /// For a lean commit: of the state that it was made in.
    basis: Option<Basis>,
}

impl Ticket {
    /// For a lean commit: its GroupInfo, and the basis that it may build on.
    pub(crate) fn lean(&self) -> Option<(&GroupInfos, Option<&Basis>)> {
        let Checked::Commit(staged) = &self.checked else { return None };
        Some((staged.group_infos.as_ref()?, self.basis.as_ref()))
    }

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
}

/// Returns the entries after the one with this number that the gateway has in memory, in order and with their attachments.
pub(crate) type RecentEntries = Box<dyn Fn(&GroupId, u64) -> Vec<pb::Entry> + Send + Sync>;

/// The public states of many groups, bounded, the least recently used forgotten first.
pub(crate) struct Validator {
    log: Arc<dyn LogReader>,
    recent: RecentEntries,
    cache: Cache<Known>,
    /// Ratchet trees that were rebuilt, each with the number of its commit's entry, the newest first.
    trees: Cache<VecDeque<(u64, Bytes)>>,
}

/// What is known of one group.
#[derive(Default)]
struct Known {
    position: Option<Position>,
    /// Counts every change that is not a merge of one's own, so that a staged commit is never merged into another state.
    generation: u64,
    /// The cluster wants each commit to be a checkpoint.
    keeps_every_tree: bool,
}

struct Position {
    /// The last entry taken in.
    seq: u64,
    /// The epoch after it.
    epoch: u64,
    /// Absent if the state cannot be followed from the outside.
    state: Option<PublicState>,
    /// The entry that began the epoch came with a ratchet tree, or is lean. Matters only while there is no state.
    has_tree: bool,
    /// The state was built from the GroupInfo of this epoch, or from its basis, and has followed no commit since.
    fresh: bool,
    /// Where its ratchet tree can be rebuilt from.
    basis: Option<Basis>,
    /// The commit that led here, while `basis` is still to be read from its entry. This gateway submitted it with a tree, but the same
    /// commit may have been accepted before without one.
    unread_commit: Option<u64>,
}

impl Position {
    fn seen(&self, only: Option<u32>) -> Seen {
        match &self.state {
            Some(state) => Seen::Tree(state.view(only)),
            None if self.has_tree => Seen::Lost,
            None => Seen::Hidden,
        }
    }
}

/// What has been done already for a handshake that does not validate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effort {
    None,
    CaughtUp,
    Rebuilt,
}

impl Validator {
    /// Reads what it needs to follow the groups from `log`, unless `recent` has it.
    pub(crate) fn new(log: Arc<dyn LogReader>, recent: RecentEntries) -> Self {
        Self {
            log,
            recent,
            cache: Cache::new(PUBLIC_STATES_MAX, PUBLIC_STATES_BYTES_MAX),
            trees: Cache::new(PUBLIC_STATES_MAX, REBUILT_TREES_BYTES_MAX),
        }
    }

    /// Accounts for what is remembered of a group now.
    fn settle(&self, group_id: &GroupId, known: &Known) {
        let state = known.position.as_ref().and_then(|p| p.state.as_ref());
        let (groups, bytes) = self.cache.account(group_id, state.map_or(0, PublicState::estimated_bytes));
        metrics::public_states(groups, bytes);
    }

    /// Validates a handshake as far as that can be done.
    pub(crate) async fn check(&self, handshake: Handshake<'_>) -> Result<Validated, GatewayError> {
        if handshake.message.public.is_none() && Outline::of(handshake.bytes).is_none() {
            return Ok(unverified(None, &handshake).0);
        }
        let group_id = &handshake.message.group_id;
        let slot = self.cache.slot(group_id);
        let mut known = slot.lock().await;
        let result = self.check_known(&mut known, &handshake).await;
        self.settle(group_id, &known);
        drop(known);
        metrics::validation(match &result {
            Ok((_, outcome)) => *outcome,
            Err(GatewayError::CommitInvalid(_) | GatewayError::Parse(_)) => Validation::Refused,
            Err(_) => Validation::Failed,
        });
        result.map(|(validated, _)| validated)
    }

    async fn check_known(
        &self,
        known: &mut Known,
        handshake: &Handshake<'_>,
    ) -> Result<(Validated, Validation), GatewayError> {
        let MessageIn { group_id, epoch, kind, public, .. } = handshake.message;
        let is_behind = |p: &Position| p.epoch < *epoch || p.seq < handshake.after_void;
        self.take_in_recent(known, group_id);
        if known.position.as_ref().is_none_or(is_behind) {
            self.catch_up(known, group_id, false).await?;
            // The node that was asked may lag behind the one that accepted the previous commit.
            if known.position.as_ref().is_some_and(is_behind) {
                self.catch_up(known, group_id, true).await?;
            }
        }
        let mut effort = Effort::None;
        loop {
            let Some(position) = &known.position else { return Ok(unverified(None, handshake)) };
            if position.epoch < *epoch {
                return Err(GatewayError::EpochAhead { head_epoch: position.epoch, got: *epoch });
            }
            if position.epoch > *epoch {
                return Ok((Validated::default(), Validation::Stale));
            }
            let state = match &position.state {
                Some(state) if state.has_ended => return Ok((Validated::default(), Validation::Unchecked)),
                Some(state) => state,
                None if position.has_tree && effort != Effort::Rebuilt => {
                    self.rebuild(known, group_id, true).await?;
                    self.complete_proposals(known, group_id).await?;
                    effort = Effort::Rebuilt;
                    continue;
                }
                None => return Ok(unverified(Some(position), handshake)),
            };
            let checked = public.as_deref().map(|message| {
                let info = (handshake.group_info, SignatureCheck::MayDefer);
                state.verify::<GatewayError>(*kind, message, info, handshake.welcome)
            });
            let checked = match checked.transpose() {
                Err(GatewayError::CommitInvalid(error)) if error.lacks_proposal && state.hidden_proposals => {
                    Ok(None)
                }
                checked => checked,
            };
            let admit = |checked: Option<Checked>| {
                let unverified = handshake.group_info.filter(|_| checked.is_none());
                Ok(state.admit(*kind, handshake.bytes, unverified).map(|()| checked)?)
            };
            let error = match checked.and_then(admit) {
                Ok(Some(checked)) => {
                    let effect = state.effect(&checked);
                    let (tree, evidence) =
                        (position.seen(only_concerns(&effect)), Some(Evidence::Verified(effect)));
                    let (epoch, generation) = (*epoch, known.generation);
                    let mut ticket =
                        Ticket { group_id: group_id.clone(), epoch, generation, checked, basis: None };
                    if ticket.lean().is_some() {
                        ticket.basis = self.basis(known, group_id).await?;
                    }
                    return Ok((Validated { evidence, ticket: Some(ticket), tree }, Validation::Passed));
                }
                Ok(None) => None,
                Err(error) => Some(error),
            };
            effort = match (effort, error) {
                (Effort::None, _) => {
                    self.catch_up(known, group_id, true).await?;
                    self.complete_proposals(known, group_id).await?;
                    Effort::CaughtUp
                }
                (_, None) => return Ok(unverified(Some(position), handshake)),
                (Effort::CaughtUp, Some(_)) if !position.fresh => {
                    metrics::validation_rebuild();
                    let followed = known.position.take();
                    self.rebuild(known, group_id, true).await?;
                    // Nothing better can be had: a state is not given up for none, or a bad commit would switch validation off.
                    let is_lost = |now: &Position| now.state.is_none() && now.epoch == *epoch;
                    if known.position.as_ref().is_some_and(is_lost) {
                        known.position = followed;
                    }
                    self.complete_proposals(known, group_id).await?;
                    Effort::Rebuilt
                }
                (Effort::CaughtUp | Effort::Rebuilt, Some(error)) => return Err(error),
            };
        }
    }

    /// Advances to the state after a handshake that the cluster has accepted. `appended` says that this submission created the entry, so
    /// that the log has these `attachments`.
    pub(crate) async fn accepted(
        &self,
        ticket: Ticket,
        accepted: &pb::Accepted,
        attachments: Option<&pb::Attachments>,
        appended: bool,
    ) {
        let slot = self.cache.slot(&ticket.group_id);
        // Whoever waits for the answer must not wait for another's validation; the log tells the same later.
        let Ok(mut guard) = timeout(MERGE_TIMEOUT, slot.lock()).await else { return };
        let known = &mut *guard;
        let Some(position) = known.position.as_mut() else { return };
        if position.epoch != ticket.epoch || known.generation != ticket.generation {
            return;
        }
        let Some(state) = position.state.as_mut() else { return };
        match ticket.checked {
            Checked::Proposal(proposal) => {
                // Entries in between are still to be read, so the position stays; the same proposal twice does no harm.
                state.add_proposal(proposal);
            }
            Checked::Commit(staged) if accepted.epoch == ticket.epoch + 1 => {
                known.generation += 1;
                position.seq = accepted.seq;
                position.epoch = accepted.epoch;
                position.fresh = false;
                position.basis = attachments.and_then(|attachments| {
                    Basis::following(accepted.seq, attachments)
                        .or_else(|| appended.then(|| Basis::checkpoint(accepted.seq)))
                });
                position.unread_commit = position.basis.is_none().then_some(accepted.seq);
                state.merge(*staged);
            }
            Checked::Commit(_) => {}
        }
    }

    /// The tree of a group as it is now.
    pub(crate) async fn tree(&self, group_id: &GroupId) -> Result<Seen, GatewayError> {
        Ok(self.newest(group_id, |position| position.seen(None)).await?.unwrap_or_default())
    }

    /// The current epoch of a group, and its public state as an unsigned GroupInfo.
    pub(crate) async fn public_state(
        &self,
        group_id: &GroupId,
    ) -> Result<Option<(u64, Bytes)>, GatewayError> {
        let encode =
            |position: &Position| Some((position.epoch, position.state.as_ref()?.unsigned_group_info()?));
        Ok(self.newest(group_id, encode).await?.flatten())
    }

    async fn newest<T>(
        &self,
        group_id: &GroupId,
        read: impl FnOnce(&Position) -> T,
    ) -> Result<Option<T>, GatewayError> {
        let slot = self.cache.slot(group_id);
        let mut known = slot.lock().await;
        self.catch_up(&mut known, group_id, true).await?;
        if known.position.as_ref().is_some_and(|position| position.state.is_none() && position.has_tree) {
            self.rebuild(&mut known, group_id, true).await?;
        }
        self.settle(group_id, &known);
        Ok(known.position.as_ref().map(read))
    }

    /// See [`GroupInfoIn::admit_unverified`].
    pub(crate) async fn admit_unverified(&self, info: GroupInfoIn) -> Result<(), GatewayError> {
        Ok(offload(info.bytes.len(), move || info.admit_unverified()).await??)
    }

    /// Validates a GroupInfo by itself, if it shows a ratchet tree.
    pub(crate) async fn check_group_info(
        &self,
        info: GroupInfoIn,
    ) -> Result<Option<PublicState>, GatewayError> {
        Ok(offload(info.bytes.len(), move || PublicState::build(&info)).await??)
    }

    /// Validates the GroupInfo of a new group. The state is for [`Validator::created`].
    pub(crate) async fn check_new_group(
        &self,
        info: GroupInfoIn,
    ) -> Result<Option<PublicState>, GatewayError> {
        Ok(offload(info.bytes.len(), move || PublicState::admit_first(&info)).await??)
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
        let slot = self.cache.slot(group_id);
        let mut known = slot.lock().await;
        // The same create again, long after: what is known is newer.
        if known.position.is_none() && accepted.epoch == state.epoch() {
            let (seq, epoch, basis) = (accepted.seq, accepted.epoch, Some(Basis::checkpoint(accepted.seq)));
            known.position = Some(Position {
                seq,
                epoch,
                state: Some(state),
                has_tree: true,
                fresh: true,
                basis,
                unread_commit: None,
            });
            known.generation += 1;
            self.settle(group_id, &known);
        }
    }
}

/// Runs work on an input of this many bytes, on a blocking thread if the input is large.
async fn offload<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, GatewayError> {
    if bytes < BLOCKING_VALIDATION_BYTES {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(|_| GatewayError::Protocol("validation ended early"))
}

/// [`PublicState::load`], on a blocking thread if the GroupInfo is large.
async fn load(group_info: Bytes, is_verified: bool) -> Result<Option<PublicState>, GatewayError> {
    offload(group_info.len(), move || PublicState::load(&group_info, is_verified)).await
}

fn unverified(position: Option<&Position>, handshake: &Handshake<'_>) -> (Validated, Validation) {
    let evidence = match position.and_then(|position| position.state.as_ref()) {
        Some(state) => state.examine(handshake.message.kind, handshake.bytes, handshake.group_info),
        None => without_state(handshake.bytes, handshake.group_info),
    };
    let tree = position.map(|position| position.seen(None)).unwrap_or_default();
    (Validated { evidence: Some(evidence), ticket: None, tree }, Validation::Unchecked)
}

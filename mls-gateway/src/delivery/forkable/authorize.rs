//! Who writes to and reads a forkable group, judged by the states that this gateway has: also on a branch, and without the cluster.

use std::collections::BTreeSet;

use concordat_proto::{
    convert::{change_out, encrypted_for_due, refused},
    gateway::v1::BranchEvent,
    log::v1::{Policy, Reason},
    ordering::v1::RosterQuery,
};
use group_log::{
    ClientId, StateId, View,
    fork::{BranchEntry, ForkView, Recorded},
    membership::{Change, Denial, Doors, Evidence, Route, State},
    roles::Denied,
    roster::Sender,
};
use tokio::time::timeout;

use super::Forkable;
use crate::{
    access::{Access, Standing, Tenure, authorize_policy, has_person},
    delivery::{Delivery, Group, due::Position},
    demls::{Looked, check_reportable},
    directory::Reach,
    error::GatewayError,
    limits::{DIRECTORY_SHARD, PARENT_TIMEOUT},
    mls::MessageKind,
};

/// A submission that keeps the rules.
#[derive(Default)]
pub(super) struct Authorized {
    pub change: Change,
    /// The directory was not reached, and has a say in it: these are the doors to judge it with again.
    pub unchecked: Option<Doors>,
}

fn left_behind() -> GatewayError {
    GatewayError::Refused(refused(
        Reason::WrongState,
        "the log has advanced past this state: catch up with it",
        [],
    ))
}

impl Forkable {
    /// What a client is to the group that has read up to the entry `after`. Of a former member it is only told whether it was in the
    /// state there.
    pub(in crate::delivery) async fn standing(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        after: u64,
    ) -> Result<Standing, GatewayError> {
        for is_last in [false, true] {
            if self.copy.is_member(client).await? {
                return Ok(Standing::Member);
            }
            // It may read the commit that added it, too: it checks its Welcome against that. If only a branch has had it, it may subscribe
            // at the end of the log, to read of its removal there.
            let end = self.copy.log_seq()?;
            if after <= end
                && (self.copy.was_member_at(client, after).await?
                    || self.copy.was_member_at(client, after + 1).await?
                    || (after == end && self.copy.adding(client).await.is_some()))
            {
                return Ok(Standing::Former(Tenure { since: after, until: after + 1 }));
            }
            if !is_last {
                self.catch_up(delivery).await;
            }
        }
        self.copy.check_exists()?;
        let was_removed =
            (1..=self.copy.log_seq()?).contains(&after) && self.copy.was_member_at(client, after - 1).await?;
        Ok(if was_removed {
            Standing::Former(Tenure { since: after, until: after })
        } else {
            Standing::Stranger
        })
    }

    /// Nobody is refused on the word of a copy that is behind: waits until it has what the cluster has, if that can be asked, or until
    /// something new has come to a branch, for a moment.
    pub(super) async fn catch_up(&self, delivery: &Delivery) {
        let mut changes = self.copy.changes();
        self.until_live().await;
        if delivery.detour(self.copy.shard).is_some() || self.linearize(delivery).await.is_err() {
            let _ = timeout(PARENT_TIMEOUT, changes.changed()).await;
        }
    }

    /// Whether a client is shown an entry of a branch.
    pub(in crate::delivery) async fn shows(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        event: &BranchEvent,
    ) -> Result<bool, GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(true);
        }
        let Some(entry) = event.entry.clone() else { return Ok(false) };
        Ok(self.copy.shows(client, &entry.try_into().map_err(GatewayError::bad_wire)?).await?)
    }

    /// Whether a member may set this policy.
    pub(in crate::delivery) async fn judge_policy(
        &self,
        delivery: &Delivery,
        author: &ClientId,
        policy: &Policy,
        is_admin: Option<bool>,
    ) -> Result<(), GatewayError> {
        let head = self.read_head(delivery, delivery.detour(self.copy.shard).is_none()).await?;
        let is_creator =
            self.copy.rows.record(1)?.is_some_and(|create| create.author.as_ref() == Some(author));
        // The cluster refuses turns in such a group, and says why.
        let retention = Policy { turns: None, ..*policy };
        Ok(authorize_policy(
            &head.policy.into(),
            &retention,
            &BTreeSet::new(),
            is_admin.unwrap_or(is_creator),
        )?)
    }

    /// The head of the log as the membership rules see it.
    pub(in crate::delivery) async fn state(&self, delivery: &Delivery) -> Result<State, GatewayError> {
        let head = self.read_head(delivery, delivery.detour(self.copy.shard).is_none()).await?;
        Ok(self.copy.membership(&head.state_id).await?)
    }

    /// What the due leaves of a state depend on. By default that is the head of the copy.
    pub(in crate::delivery) async fn position(&self, at: Option<StateId>) -> Result<Position, GatewayError> {
        let handshakes = self.copy.handshake_version().await;
        let state = at.or(self.copy.head()?.map(|head| head.state_id));
        let state = state.ok_or_else(|| GatewayError::Unreachable("the log has not been read yet".into()))?;
        Ok(Position::Forkable { state, handshakes })
    }

    fn reach(&self) -> Reach {
        // In a cut-off region, the nodes of the group's own cell answer from their copy of the directory.
        let paths = self.registry.paths();
        Reach::when(
            paths.is_direct(DIRECTORY_SHARD)
                || (paths.cluster.board.cells.exist() && paths.is_direct(self.copy.shard)),
        )
    }

    /// Messages never wait for the line of a site.
    pub(in crate::delivery) fn reach_without_waiting(&self) -> Reach {
        if self.copy.is_site() { Reach::Offline } else { self.reach() }
    }

    /// Fails unless a client is in a state, which the copy may be just about to learn.
    pub(in crate::delivery) async fn require_in(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        state: &StateId,
    ) -> Result<(), GatewayError> {
        if !self.copy.wait_for_state(state, PARENT_TIMEOUT).await? {
            return Err(GatewayError::CannotJudge("this gateway does not know that state of the group yet"));
        }
        let is_in = self.copy.members(state).await?.is_some_and(|members| members.contains(client));
        if is_in || delivery.access == Access::Everybody { Ok(()) } else { Err(Denial::Stranger.into()) }
    }

    /// Whether the author of an entry may submit it now.
    pub(super) async fn authorize_submission(
        &self,
        delivery: &Delivery,
        (entry, looked): (&BranchEntry, &Looked),
        refuse_if_due: bool,
    ) -> Result<Authorized, GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(Authorized::default());
        }
        let mut doors = Doors { was_member: true, ..Doors::default() };
        if !self.copy.is_member_after(&entry.author, &entry.parent).await? {
            doors = self.doors_for_newcomer(delivery, entry, looked).await?;
        } else if looked.sender != Sender::NewMemberCommit {
            self.require_in_parent(entry).await?;
        }
        if looked.kind == MessageKind::Application {
            return self.check_due(delivery, entry, refuse_if_due).await.map(|()| Authorized::default());
        }
        let judged = |reach| self.judge(delivery, (entry, looked), (Route::Submitted, reach), doors);
        if let Some(change) = self.with_directory(delivery, judged(Reach::Ask)).await {
            return Ok(Authorized { change: change?, unchecked: None });
        }
        let change = judged(Reach::Offline).await?;
        // What a site's copy says about a generation never goes into the log.
        let is_unchecked =
            change.entered.values().any(|of| of.stamp.generation.is_none() || self.copy.is_site());
        Ok(Authorized { change, unchecked: is_unchecked.then_some(doors) })
    }

    /// Runs what asks the directory, if that is reached and answers in time.
    pub(super) async fn with_directory<T>(
        &self,
        delivery: &Delivery,
        ask: impl Future<Output = Result<T, GatewayError>>,
    ) -> Option<Result<T, GatewayError>> {
        match self.reach() {
            Reach::Ask | Reach::Report => Box::pin(delivery.cluster.probe.unless_late(ask)).await,
            Reach::Offline => None,
        }
    }

    async fn check_due(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        refuse_if_due: bool,
    ) -> Result<(), GatewayError> {
        let due = Group::Forkable(self.clone()).due(delivery, Some(entry.parent)).await?;
        let is_out = due.denies(&entry.author, |standing| standing.may_send);
        // The fork rules answer while a removal is owed. A message that was accepted before is accepted again.
        let waits = refuse_if_due && due.holds_back(&entry.author) && self.copy.rows.fork()?.owed.is_empty();
        match (is_out, waits) {
            (false, false) => Ok(()),
            _ if self.copy.has(&entry.id())? => Ok(()),
            (true, _) => Err(Denial::Stranger.into()),
            (false, true) => Err(GatewayError::Refused(encrypted_for_due())),
        }
    }

    /// Whether an entry that a member brings can be what it is said to be. Its author may have been removed since.
    pub(super) async fn authorize_upload(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        looked: &Looked,
    ) -> Result<(), GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(());
        }
        self.require_in_parent(entry).await?;
        let doors = Doors { was_member: true, ..Doors::default() };
        let judged = |reach| self.judge(delivery, (entry, looked), (Route::Uploaded, reach), doors);
        let change = match self.with_directory(delivery, judged(Reach::Ask)).await {
            Some(change) => change?,
            None => judged(Reach::Offline).await?,
        };
        Ok(check_reportable(entry, change_out(&change).as_ref())?)
    }

    fn has_left_behind(&self, entry: &BranchEntry) -> Result<bool, GatewayError> {
        let is_canonical =
            matches!(self.copy.rows.recorded(&entry.parent.into())?, Some(Recorded::Canonical { .. }));
        Ok(is_canonical && self.copy.rows.head()?.is_some_and(|head| head.state_id != entry.parent))
    }

    async fn require_in_parent(&self, entry: &BranchEntry) -> Result<(), GatewayError> {
        match self.copy.members(&entry.parent).await? {
            Some(members) if members.contains(&entry.author) => Ok(()),
            _ => Err(Denial::Stranger.into()),
        }
    }

    /// A client without a leaf comes in by an external commit to the head of the log only. The cluster knows whether its person was in before.
    async fn doors_for_newcomer(
        &self,
        delivery: &Delivery,
        entry: &BranchEntry,
        looked: &Looked,
    ) -> Result<Doors, GatewayError> {
        // A member's new device has only lost a race.
        let is_of_member = has_person(&self.copy.everybody().await?, &entry.author);
        let too_late = || if is_of_member { left_behind() } else { Denial::Stranger.into() };
        if looked.sender == Sender::NewMemberCommit && self.has_left_behind(entry)? {
            return Err(too_late());
        }
        let is_verified = matches!(looked.evidence, Some(Evidence::Verified(_)));
        if looked.sender != Sender::NewMemberCommit
            || !is_verified
            || self.copy.provisional.is_some()
            || !self.registry.paths().is_direct(self.copy.shard)
        {
            return Err(Denial::Stranger.into());
        }
        let query = RosterQuery { client_id: entry.author.to_bytes(), ..RosterQuery::default() };
        let answer = delivery.cluster.reader.roster(&self.copy.id, query, true).await?;
        let Some(head) = answer.head.filter(|head| head.state_id == entry.parent.to_bytes()) else {
            return Err(too_late());
        };
        let was_member =
            answer.standing.is_none_or(|standing| standing.has_joined || standing.person_has_joined);
        let commits = delivery.validator.last_commits(&self.copy.id, head.seq, true).await?;
        Ok(Doors { group_info_is_secret: !commits.may_have_removed, takes_join_requests: false, was_member })
    }

    /// What a handshake changes, if it keeps the rules.
    pub(super) async fn judge(
        &self,
        delivery: &Delivery,
        (entry, looked): (&BranchEntry, &Looked),
        (route, reach): (Route, Reach),
        doors: Doors,
    ) -> Result<Change, GatewayError> {
        // It was judged when it was accepted, and other leaves were due then.
        let route = if self.copy.has(&entry.id())? { Route::Recorded } else { route };
        let change =
            match self.copy.judge((&delivery.directory, reach), (entry, looked), route, doors).await? {
                // All members race for the removal of a due leaf, which is no longer known as due when one has won.
                Err(Denial::Roles(Denied::Lacks(_) | Denied::LostOnBranch(_)))
                    if self.has_left_behind(entry)? =>
                {
                    return Err(left_behind());
                }
                judged => judged?,
            };
        // A resync removes its own old leaf, which the fork rules would take for the removal that they wait for.
        if looked.sender == Sender::NewMemberCommit
            && self.copy.is_being_removed(&entry.author, &entry.facts.removes).await?
            && !self.copy.roster().await?.is_some_and(|roster| roster.awaits(&entry.author))
        {
            return Err(Denial::Stranger.into());
        }
        // No commit is voided here: a resync from its GroupInfo is the only way past one that nobody can process.
        if looked.kind == MessageKind::Commit && !looked.published.has_tree {
            return Err(Denial::NoTree.into());
        }
        Ok(change)
    }
}

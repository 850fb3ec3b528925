//! One interface for both kinds of groups that have a log. Access is decided here, from what each kind knows of its members.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert::LOST_JOIN,
    gateway::v1::{ReadEntriesResponse, SubmitResponse, submit_response::Outcome},
    log::v1::{GroupKind, Head},
};
use group_log::{
    ChainHash, ClientId, GroupId, StateId,
    membership::{Denial, Event, State},
    roles::{Right, Role},
    roster::Handshakes,
};
use service_kit::traces::{self, Stage};

use super::{
    Delivery,
    forkable::Forkable,
    ordered::Ordered,
    submission::{Queued, Submission, wrong_form},
};
use crate::{
    access::{Access, Freshness, Standing, has_person},
    cluster::HeadAnswer,
    directory::Reach,
    error::GatewayError,
    limits::DIRECTORY_SHARD,
    metrics,
    quota::Invitation,
};

/// A group that is open for calls.
pub(super) enum Group {
    /// Of kind `mls`: it goes on only where a quorum is.
    Ordered(Ordered),
    /// Of kind `demls`: it goes on in every partition.
    Forkable(Forkable),
}

impl Delivery {
    /// Opens a group for a client. A gateway without storage takes every group for ordered, and refuses what that does not do for.
    pub(super) async fn open(&self, id: GroupId, client: &ClientId) -> Result<Group, GatewayError> {
        if let Some(registry) = &self.demls
            && let Some(copy) = registry.get(&id).filter(|copy| copy.refusal().is_some())
            && !copy.is_member(client).await?
        {
            registry.forget_refused(&id).await?;
        }
        match &self.demls {
            Some(registry) if registry.kind(&id).await? == GroupKind::Demls => {
                Ok(Group::Forkable(Forkable::open(self, registry, &id, client).await?))
            }
            _ => Ok(Group::Ordered(Ordered { id })),
        }
    }

    /// Brings a proposal, a commit or an application message into its group. `queued` is dropped when the next may follow it.
    pub(crate) async fn submit(
        &self,
        submission: Box<Submission>,
        mut queued: Option<Queued>,
    ) -> Result<SubmitResponse, GatewayError> {
        let kind = submission.message.kind;
        let mut span = traces::span(Stage::Submit, || submission.command.content.as_ref()?.mls_message());
        let invitation = submission.handshake().and_then(|(_, to)| Invitation::of(&submission.author, to));
        let result = self.route(submission, &mut queued).await;
        if let (Some(invitation), Ok(Outcome::Accepted(_) | Outcome::AcceptedProvisional(_))) =
            (invitation, &result)
        {
            self.meter.refund_claims(&invitation);
        }
        let label = match &result {
            Ok(Outcome::Accepted(_)) => "accepted",
            Ok(Outcome::Superseded(_)) => "superseded",
            Ok(Outcome::AcceptedProvisional(_)) => "provisional",
            Ok(Outcome::OnSide(_)) => "on_side",
            Ok(Outcome::RemoveFirst(_)) => "remove_first",
            Err(GatewayError::Reconciling) => "reconciling",
            Err(GatewayError::MayNotFork) => "no_quorum",
            Err(error) if error.is_unreached() => "no_quorum",
            Err(GatewayError::OutcomeUnknown) => "unknown",
            Err(GatewayError::Overloaded { .. } | GatewayError::Quota { .. }) => "overloaded",
            Err(_) => "refused",
        };
        metrics::submission(kind, label);
        span.set_result(label);
        result.map(|outcome| SubmitResponse { outcome: Some(outcome) })
    }

    async fn route(
        &self,
        submission: Box<Submission>,
        queued: &mut Option<Queued>,
    ) -> Result<Outcome, GatewayError> {
        // First of all, so that a flood costs no more than being read.
        self.meter.submission(&submission.author)?;
        if let Some(queued) = queued {
            queued.wait().await;
        }
        let (id, is_dmls) = (submission.message.group_id.clone(), submission.message.dmls);
        // An MLSMessage that names no state is refused in a DeMLS group whatever else it is, so nobody is asked for the kind.
        let group = if !is_dmls && submission.command.parent_state_id.is_empty() {
            Group::Ordered(Ordered { id })
        } else {
            // What is rare is on the heap: each submission is moved as often as its future, and takes as much room.
            Box::pin(self.open(id, &submission.author)).await?
        };
        match (&group, is_dmls) {
            (Group::Ordered(group), false) => group.submit(self, submission, queued).await,
            (Group::Forkable(group), true) => Box::pin(group.submit(self, submission, queued.take())).await,
            (Group::Ordered(_), true) if self.demls.is_none() => Err(GatewayError::NoStorage),
            _ => Err(wrong_form(is_dmls)),
        }
    }

    /// The members of a group, as far as they are known here now. It is not taken up for that.
    pub(crate) async fn members(&self, id: &GroupId) -> Result<Arc<BTreeSet<ClientId>>, GatewayError> {
        match self.copy(id) {
            Some(copy) => Ok(Arc::new(copy.everybody().await?)),
            None => Ok(self.rosters.newest(id).await?.members),
        }
    }
}

impl Group {
    pub(super) fn id(&self) -> &GroupId {
        match self {
            Self::Ordered(group) => &group.id,
            Self::Forkable(group) => &group.copy.id,
        }
    }

    /// The shard that orders it. Fails at once if nothing can be ordered there now.
    pub(super) async fn available(&self, delivery: &Delivery) -> Result<u32, GatewayError> {
        match self {
            Self::Ordered(group) => delivery.available(&group.id).await,
            Self::Forkable(group) => group.available(delivery).map(|()| group.copy.shard),
        }
    }

    /// Whether a client is a member. A no may come from a copy that is behind.
    pub(super) async fn has_member(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        freshness: Freshness,
    ) -> Result<bool, GatewayError> {
        Ok(match self {
            _ if delivery.access == Access::Everybody => true,
            Self::Ordered(group) => {
                delivery.rosters.standing(&group.id, client, freshness).await?.0 == Standing::Member
            }
            Self::Forkable(group) => group.copy.is_member(client).await?,
        })
    }

    /// Fails unless a client is a member.
    pub(super) async fn require_member(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        freshness: Freshness,
    ) -> Result<(), GatewayError> {
        // No former member has anything to read after the last entry that there can be.
        self.require_reader(delivery, client, u64::MAX, freshness).await
    }

    /// Fails unless a client is a member, or may join because another device of its person is or a lost branch has added it.
    pub(super) async fn require_person(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        freshness: Freshness,
    ) -> Result<(), GatewayError> {
        match self.require_member(delivery, client, freshness).await {
            Err(GatewayError::BranchLost(LOST_JOIN)) => Ok(()),
            Err(
                denied @ (GatewayError::Denied(_)
                | GatewayError::Removed { .. }
                | GatewayError::BranchLost(_)),
            ) => {
                // The refusal has brought the members up to date.
                let members = self.members(delivery, Freshness::ANY).await?;
                let may_join = has_person(&members, client)
                    && self.due(delivery, None).await?.may_join(&members, client)
                    && !matches!(self, Self::Forkable(group) if group.stays_out(delivery, client)?);
                if may_join { Ok(()) } else { Err(denied) }
            }
            required => required,
        }
    }

    /// Whether the only leaves under a member's name are those of a deleted account.
    async fn is_namesake(&self, delivery: &Delivery, client: &ClientId) -> Result<bool, GatewayError> {
        Ok(delivery.directory.was_erased(client)
            && Box::pin(self.due(delivery, self.state_of(client).await?))
                .await?
                .denies(client, |standing| standing.may_read))
    }

    /// In a forkable group, the newest state that a member may be in.
    pub(super) async fn state_of(&self, member: &ClientId) -> Result<Option<StateId>, GatewayError> {
        match self {
            Self::Ordered(_) => Ok(None),
            Self::Forkable(group) => Ok(group.copy.end_with(member).await?),
        }
    }

    /// The newest state as the membership rules see it.
    pub(super) async fn state(&self, delivery: &Delivery) -> Result<State, GatewayError> {
        match self {
            Self::Ordered(group) => group.state(delivery).await,
            Self::Forkable(group) => group.state(delivery).await,
        }
    }

    /// Its members; of a forkable group those of all states that it can go on from.
    pub(super) async fn members(
        &self,
        delivery: &Delivery,
        freshness: Freshness,
    ) -> Result<Arc<BTreeSet<ClientId>>, GatewayError> {
        Ok(match self {
            Self::Ordered(group) => delivery.rosters.roster(&group.id, freshness).await?.members,
            Self::Forkable(group) => Arc::new(group.copy.everybody().await?),
        })
    }

    /// Fails unless a member has a live leaf and, in a group with roles, this right. Returns whether it is an admin; `None` without roles.
    pub(super) async fn require_right(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        right: Right,
    ) -> Result<Option<bool>, GatewayError> {
        if delivery.access == Access::Everybody {
            return Ok(None);
        }
        let (state, reach) =
            (self.state(delivery).await?, Reach::when(delivery.detour(DIRECTORY_SHARD).is_none()));
        delivery.directory.decide(reach, &state, &Event::Call { author: client.clone(), right }).await??;
        Ok(state.roles.map(|roles| roles.role(client.as_bytes()) == Role::Admin))
    }

    /// Fails unless a client may read what follows the entry `after`, up to the next entry that changes the members: as a member, or as one
    /// that was removed only later.
    pub(super) async fn require_reader(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        after: u64,
        freshness: Freshness,
    ) -> Result<(), GatewayError> {
        let standing = match self {
            _ if delivery.access == Access::Everybody => return Ok(()),
            Self::Ordered(group) if delivery.rosters.formerly_read(&group.id, client, after) => {
                return Ok(());
            }
            Self::Ordered(group) => delivery.rosters.standing(&group.id, client, freshness).await?.0,
            Self::Forkable(group) => Box::pin(group.standing(delivery, client, after)).await?,
        };
        match standing {
            Standing::Member if self.is_namesake(delivery, client).await? => {
                Err(Denial::FormerAccount.into())
            }
            Standing::Member => Ok(()),
            Standing::Former(tenure) if tenure.covers_next(after) => Ok(()),
            standing => Err(match self {
                Self::Forkable(group) => {
                    Box::pin(group.explain(delivery, client, standing.refusal(Denial::Stranger))).await
                }
                Self::Ordered(_) => standing.refusal(Denial::Stranger),
            }),
        }
    }

    /// Whether the key of every leaf was verified when the leaf was added. False until the first commit has decided that.
    pub(super) async fn has_verified_leaves(
        &self,
        delivery: &Delivery,
        reader: &ClientId,
        freshness: Freshness,
    ) -> Result<bool, GatewayError> {
        Ok(match self {
            // Without access control, every name is taken on trust.
            _ if delivery.access == Access::Everybody => true,
            Self::Ordered(group) => {
                delivery.rosters.roster(&group.id, freshness).await?.handshakes == Handshakes::Verified
            }
            Self::Forkable(group) => {
                let head = group.copy.head()?.map(|head| head.state_id);
                let state = self.state_of(reader).await?.or(head);
                state.map(|state| group.copy.has_verified_leaves(&state)).transpose()?.unwrap_or(false)
            }
        })
    }

    /// The head, and the client that created the group.
    pub(super) async fn head(
        &self,
        delivery: &Delivery,
        linearizable: bool,
    ) -> Result<(Head, Bytes), GatewayError> {
        match self {
            Self::Ordered(group) => group.head(delivery, linearizable).await,
            Self::Forkable(group) => group.head(delivery, linearizable).await,
        }
    }

    /// The newest head that can be had, with the newest GroupInfo.
    pub(super) async fn group_info(&self, delivery: &Delivery) -> Result<HeadAnswer, GatewayError> {
        match self {
            Self::Ordered(group) => group.group_info(delivery).await,
            Self::Forkable(group) => group.group_info(delivery).await,
        }
    }

    /// At most `max` entries after the entry `seq` with this chain hash.
    pub(super) async fn page(
        &self,
        delivery: &Delivery,
        (seq, chain): (u64, Option<ChainHash>),
        max: u32,
        linearizable: bool,
    ) -> Result<ReadEntriesResponse, GatewayError> {
        match self {
            Self::Ordered(group) => group.page(delivery, seq, chain, max, linearizable).await,
            Self::Forkable(group) => group.page(delivery, seq, chain, max, linearizable).await,
        }
    }
}

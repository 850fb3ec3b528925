//! Groups of kind `mls`: the cluster orders them and keeps their rosters, and the gateway only caches.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
};

use bytes::Bytes;
use concordat_proto::{
    convert::{NEEDS_TREE, change_out},
    gateway::v1::{ReadEntriesResponse, submit_response::Outcome},
    log::v1::{CanonicalCursor, GroupKind, Head},
    ordering::v1::{self as pb, GroupSubmission},
};
use group_log::{
    ChainHash, ClientId, GroupId,
    membership::{self, Delta, Denial, Event, Evidence, Route, State},
    roles::Denied,
    roster::{Handshakes, Sender},
};

use super::{Delivery, Group, Queued, Submission, submission::wrong_form};
use crate::{
    access::{Access, Freshness, Roster, Standing, Version, recipients, sets_roles},
    attachments::{attach, inline},
    cluster::{Decided, Final, HeadAnswer},
    directory::Reach,
    error::GatewayError,
    fanout::verify_page,
    limits::{JOIN_REQUEST_BYTES_MAX, STATE_READ_ATTEMPTS},
    mls::{GroupInfoIn, MessageIn, MessageKind, ParseError, Problem, without_state},
    validation::{Handshake, Seen, Ticket, Validated},
};

pub(super) struct Ordered {
    pub id: GroupId,
}

/// On which condition a submission goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Permission {
    Full,
    /// The handshake has to be verified against the group's tree.
    IfVerified,
    /// Nothing can come of it any more. Its outcome is told if the client may read that.
    IfReadable,
}

/// What is remembered of a handshake until the cluster has decided about it.
#[derive(Default)]
struct Pending {
    ticket: Option<Ticket>,
    /// The roster that it was judged by, and what it changes.
    change: Option<(Roster, Delta)>,
    /// A lean commit as it was submitted.
    lean: Option<GroupSubmission>,
}

impl Ordered {
    pub(super) async fn submit(
        &self,
        delivery: &Delivery,
        mut submission: Box<Submission>,
        queued: &mut Option<Queued>,
    ) -> Result<Outcome, GatewayError> {
        let is_checkable = submission.message.public.is_some() || submission.lacks_tree();
        let _prefetched = match (delivery.access, submission.message.kind) {
            (Access::MembersOnly, MessageKind::Commit)
                if is_checkable && !delivery.rosters.is_cached(&self.id) =>
            {
                delivery
                    .cluster
                    .locator
                    .known_shard(&self.id)
                    .map_or(Ok(()), |shard| delivery.check_mode(shard))?;
                Box::pin(delivery.rosters.prefetch(&self.id)).await?
            }
            _ => None,
        };
        // Before validation, which reads from a quorum, too.
        let shard = delivery.available(&self.id).await?;
        if delivery.access == Access::MembersOnly && submission.message.kind == MessageKind::Application {
            return Box::pin(self.send(delivery, shard, submission, queued)).await;
        }
        let (permission, roster) = match delivery.access {
            Access::MembersOnly => Box::pin(self.authorize(delivery, &mut submission)).await?,
            Access::Everybody => (Permission::Full, None),
        };
        // After that, so that strangers use up nothing of the group's quota.
        let _under_way = match permission {
            Permission::Full => Some(delivery.meter.group(&self.id, submission.bytes)?),
            Permission::IfVerified | Permission::IfReadable => None,
        };
        let mut pending = None;
        if permission != Permission::IfReadable && (roster.is_some() || is_checkable) {
            pending = Some(Box::pin(self.check(delivery, &mut submission, permission, roster)).await?);
        }
        let outsider = (permission == Permission::IfReadable).then(|| Box::new(submission.author.clone()));
        let decided = in_turn(pin!(delivery.order(shard, submission.into_command(), &self.id)), queued).await;
        match (outsider, pending) {
            (Some(client), _) => {
                Box::pin(self.if_readable(delivery, &client, decided.and_then(for_client))).await
            }
            (None, Some(pending)) => Box::pin(self.remember(delivery, shard, *pending, decided)).await,
            (None, None) => decided.and_then(for_client),
        }
    }

    /// Submits an application message with access control.
    ///
    /// Knowing the current roster takes a feed of the group's log, or a linearizable read. So the message is authorized by the cached roster,
    /// and the leader refuses it if that is out of date. After a refusal it is authorized again by the current roster, so that a former
    /// member gets the same error as it would without a cache, and learns nothing about the group.
    ///
    /// A message that may be submitted twice keeps its place in a stream until it is decided, or the next one could overtake it. That would
    /// allow only one message per round trip, so pipelined messages use the feed.
    async fn send(
        &self,
        delivery: &Delivery,
        shard: u32,
        mut submission: Box<Submission>,
        queued: &mut Option<Queued>,
    ) -> Result<Outcome, GatewayError> {
        let uses_feed = queued
            .as_ref()
            .is_some_and(|queued| queued.has_waited() || delivery.fanout.peek_position(&self.id).is_some());
        let roster_seq =
            if uses_feed { None } else { self.authorize_by_cache(delivery, &submission).await? };
        if roster_seq.is_none() {
            Box::pin(self.authorize(delivery, &mut submission)).await?;
        }
        let _under_way = delivery.meter.group(&self.id, submission.bytes)?;
        let first = || GroupSubmission {
            roster_seq,
            sender: pb::Sender::Member.into(),
            ..submission.command.clone()
        };
        let mut released = if roster_seq.is_none() { queued.take() } else { None };
        let decided = in_turn(pin!(delivery.order(shard, first(), &self.id)), &mut released).await;
        match decided {
            Err(GatewayError::Refused(_)) if roster_seq.is_some() => {
                Box::pin(self.resend(delivery, shard, submission)).await
            }
            Ok(decided) if roster_seq.is_some() && !decided.appended => {
                // The leader may be too old to check the roster. A feed keeps the cache current for the next messages.
                drop(Box::pin(delivery.fanout.feed(&self.id)).await);
                for_client(decided)
            }
            decided => decided.and_then(for_client),
        }
    }

    /// Authorizes an application message by a roster that may be out of date, and returns the `roster_seq` for the leader to check. `None` if
    /// the current roster has to decide: the cluster keeps none for the group, or a leaf may be due.
    async fn authorize_by_cache(
        &self,
        delivery: &Delivery,
        submission: &Submission,
    ) -> Result<Option<u64>, GatewayError> {
        let freshness = Freshness::Epoch(submission.message.epoch);
        let (standing, roster) = delivery.rosters.standing(&self.id, &submission.author, freshness).await?;
        if standing != Standing::Member {
            return Err(standing.refusal(Denial::Stranger));
        }
        let changed_seq = roster
            .changed_seq
            .filter(|_| roster.kind == GroupKind::Mls && delivery.is_nothing_due(&self.id, &roster));
        Ok(changed_seq.map(|seq| seq.max(roster.version.void_seq)))
    }

    async fn resend(
        &self,
        delivery: &Delivery,
        shard: u32,
        mut submission: Box<Submission>,
    ) -> Result<Outcome, GatewayError> {
        self.authorize(delivery, &mut submission).await?;
        for_client(delivery.order(shard, submission.into_command(), &self.id).await?)
    }

    /// Whether the author may submit this at all. For a handshake, returns the roster that it is to be held against.
    async fn authorize(
        &self,
        delivery: &Delivery,
        submission: &mut Submission,
    ) -> Result<(Permission, Option<Box<Roster>>), GatewayError> {
        let MessageIn { epoch, kind, sender, .. } = submission.message;
        let made_in = Freshness::Version(Version { void_seq: submission.command.after_void, epoch });
        // The cluster accepts a commit in no other epoch than its own. Other messages name no void, and may be of an earlier epoch.
        let freshness = if kind == MessageKind::Commit { made_in } else { Freshness::Current };
        let mut found = delivery.rosters.standing(&self.id, &submission.author, freshness).await?;
        if kind == MessageKind::Proposal && found.1.version.epoch < epoch {
            found = delivery.rosters.standing(&self.id, &submission.author, made_in).await?;
        }
        let (standing, mut roster) = found;
        roster.doors.was_member = standing != Standing::Stranger;
        let permission = match (standing, kind) {
            (Standing::Member, _) => Permission::Full,
            (_, MessageKind::Application) => return Err(standing.refusal(Denial::Stranger)),
            // After a lost reply: the commit may have lost to the one that removed its author.
            (_, MessageKind::Commit) if epoch < roster.version.epoch => Permission::IfReadable,
            _ => {
                let request = Event::Request { author: submission.author.clone(), sender };
                let decided =
                    delivery.directory.decide(Reach::Offline, &roster.state(Seen::Hidden), &request).await?;
                decided.map(|_| Permission::IfVerified).map_err(|denial| standing.refusal(denial))?
            }
        };
        if roster.kind != GroupKind::Mls {
            return Err(wrong_form(false));
        }
        if sender == Sender::NewMemberProposal && submission.bytes > JOIN_REQUEST_BYTES_MAX {
            let problem = Problem::TooLarge { limit: JOIN_REQUEST_BYTES_MAX, got: submission.bytes };
            return Err(ParseError::new("a request to join", problem).into());
        }
        if kind == MessageKind::Application {
            let due = Group::Ordered(Ordered { id: self.id.clone() }).due(delivery, None).await?;
            if due.denies(&submission.author, |standing| standing.may_send) {
                return Err(Denial::Stranger.into());
            }
            submission.command.has_due_leaves =
                submission.command.refuse_if_due && due.holds_back(&submission.author);
        }
        // A member's resync is the cluster's to refuse, if it has been removed meanwhile.
        let is_resync = standing == Standing::Member && sender == Sender::NewMemberCommit;
        submission.command.sender = pb::Sender::from(if is_resync { Sender::Member } else { sender }).into();
        Ok((permission, (kind != MessageKind::Application).then(|| Box::new(roster))))
    }

    /// Validates a handshake, holds it to the rules of access if there is a `roster`, and tells the cluster what it does.
    async fn check(
        &self,
        delivery: &Delivery,
        submission: &mut Submission,
        permission: Permission,
        roster: Option<Box<Roster>>,
    ) -> Result<Box<Pending>, GatewayError> {
        let Some((bytes, _)) = submission.handshake() else { return Ok(Box::default()) };
        let handshake = Handshake {
            message: &submission.message,
            bytes,
            group_info: submission.group_info.as_deref(),
            welcome: submission.welcome.as_deref(),
            after_void: roster
                .as_ref()
                .map_or(submission.command.after_void, |roster| roster.version.void_seq),
        };
        let is_resync = permission == Permission::Full
            && submission.message.sender == Sender::NewMemberCommit
            && submission.group_info.is_some();
        let is_opaque_resync =
            is_resync && roster.as_ref().is_some_and(|roster| roster.handshakes == Handshakes::Opaque);
        let Validated { mut evidence, ticket, tree } = match delivery.validator.check(handshake).await {
            // The state is only the last committer's claim, and must not keep a member from resyncing.
            Err(GatewayError::CommitInvalid(_)) if is_opaque_resync => Validated {
                evidence: Some(without_state(bytes, submission.group_info.as_deref())),
                ..Validated::default()
            },
            validated => validated?,
        };
        // The tree is lost, so nobody has the leaves that were added since the last GroupInfo. A member gains nothing by leaving out
        // others: it could as well list Remove proposals, which cannot be verified either.
        if let Some(Evidence::Unchecked { removes_at_most, .. }) = evidence.as_mut().filter(|_| is_resync) {
            *removes_at_most = usize::MAX;
        }
        if permission == Permission::IfVerified && ticket.is_none() {
            return Err(Denial::Stranger.into());
        }
        if let (Some(info), Some(_), None) = (&submission.group_info, &evidence, &ticket) {
            info.require_whole()?;
            delivery.validator.admit_unverified(GroupInfoIn::clone(info)).await?;
        }
        let mut change = None;
        if let (Some(roster), Some(evidence)) = (roster, evidence) {
            change = self.judge(delivery, submission, *roster, (evidence, tree)).await?;
        }
        if let Some((roster, delta)) = &change {
            let is_commit = submission.message.kind == MessageKind::Commit;
            submission.command.roster = Some(Box::new(pb::RosterChange {
                // Nodes look up the newest void only for a commit.
                void_seq: if is_commit { roster.version.void_seq } else { 0 },
                membership: change_out(&delta.change),
                judged_seq: roster.changed_seq.unwrap_or_default(),
                ..(&delta.roster).into()
            }));
        }
        submission.command.members_only |= ticket.as_ref().is_some_and(Ticket::changes_members_only);
        if let Some(successor) = ticket.as_ref().and_then(Ticket::successor) {
            delivery.reserve(successor, &self.id).await?;
            submission.command.ends_group = true;
        }
        let mut lean = None;
        if let Some((infos, basis)) = ticket.as_ref().and_then(Ticket::lean) {
            delivery.meter.tree(&submission.author, infos)?;
            if delivery.cluster.reader.takes_attachments(&self.id).await {
                attach(&mut submission.command, infos, basis)?;
                lean = Some(submission.command.clone());
            } else {
                inline(&mut submission.command, infos.whole()?)?;
            }
        }
        Ok(Box::new(Pending { ticket, change, lean }))
    }

    /// What a handshake of the roster's epoch changes, and the roster that says so. One of an earlier epoch is only told its outcome.
    async fn judge(
        &self,
        delivery: &Delivery,
        submission: &Submission,
        mut roster: Roster,
        (evidence, tree): (Evidence, Seen),
    ) -> Result<Option<(Roster, Delta)>, GatewayError> {
        let MessageIn { epoch, kind, sender, .. } = submission.message;
        if epoch > roster.version.epoch {
            return Err(GatewayError::EpochAhead { head_epoch: roster.version.epoch, got: epoch });
        }
        if epoch < roster.version.epoch {
            return Ok(None);
        }
        let info = submission.group_info.as_deref();
        // The next commits are judged by this tree, so it must be one that can be loaded.
        if let (Evidence::Unchecked { claim: Some(_), .. }, Handshakes::Verified, Some(info), Seen::Hidden) =
            (&evidence, roster.handshakes, info, &tree)
        {
            let after =
                delivery.validator.check_group_info(info.clone()).await?.ok_or(Denial::Unexplained)?;
            after.roles().map_or(Ok(()), |_| Err(Denial::Roles(Denied::Unverifiable)))?;
        }
        let has_roles = sets_roles(&evidence) || matches!(&tree, Seen::Tree(view) if view.roles.is_some());
        let is_commit = kind == MessageKind::Commit;
        let mut handshake = membership::Handshake::new(
            submission.author.clone(),
            Route::Submitted,
            is_commit,
            sender,
            evidence,
        );
        handshake.recipients = recipients(submission.handshake().map_or(&[], |(_, recipients)| recipients))?;
        handshake.published = info.map(|info| info.published(has_roles, false)).unwrap_or_default();
        let event = Event::Handshake(handshake);
        let mut decided = delivery.directory.decide(Reach::Ask, &roster.state(tree.clone()), &event).await?;
        if matches!(
            decided,
            Err(Denial::Roles(Denied::Lacks(_) | Denied::NotFirstMember) | Denial::SecondLeaf)
        ) {
            // A member may have left through another gateway within this epoch.
            let mut newest = delivery.rosters.confirmed(&self.id).await?;
            if newest.version == roster.version && newest.changed_seq != roster.changed_seq {
                newest.doors.was_member = roster.doors.was_member;
                roster = newest;
                decided = delivery.directory.decide(Reach::Ask, &roster.state(tree), &event).await?;
            }
        }
        let mut delta = decided?;
        if roster.changed_seq.is_none() {
            delta.roster.start = Some((*roster.members).clone());
            if roster.handshakes != Handshakes::Undecided {
                delta.roster.handshakes = roster.handshakes;
            }
        }
        Ok((is_commit || !delta.change.is_empty()).then_some((roster, delta)))
    }

    /// The newest state as the membership rules see it.
    pub(super) async fn state(&self, delivery: &Delivery) -> Result<State, GatewayError> {
        for _ in 0..STATE_READ_ATTEMPTS {
            let tree = delivery.validator.tree(&self.id).await?;
            let roster = delivery.rosters.confirmed(&self.id).await?;
            if !matches!(&tree, Seen::Tree(view) if view.epoch != roster.version.epoch) {
                return Ok(roster.state(tree));
            }
        }
        Err(GatewayError::CannotJudge("the group's epoch is changing too quickly"))
    }

    /// Brings the caches up to date with a handshake that was accepted, if need be after submitting it again as a checkpoint.
    async fn remember(
        &self,
        delivery: &Delivery,
        shard: u32,
        mut pending: Pending,
        mut decided: Result<Decided, GatewayError>,
    ) -> Result<Outcome, GatewayError> {
        if matches!(&decided, Err(GatewayError::Refused(refused)) if refused.metadata.contains_key(NEEDS_TREE))
            && let (Some(command), Some((infos, _))) =
                (&mut pending.lean, pending.ticket.as_ref().and_then(Ticket::lean))
        {
            delivery.validator.keep_every_tree(&self.id).await;
            attach(command, infos, None)?;
            decided = delivery.order(shard, command.clone(), &self.id).await;
        }
        let decided = decided?;
        let appended = decided.appended;
        let outcome = for_client(decided)?;
        let Outcome::Accepted(accepted) = &outcome else { return Ok(outcome) };
        match pending.change {
            Some((roster, delta)) if accepted.epoch > roster.version.epoch => {
                delivery.rosters.committed(&self.id, roster, delta, accepted);
            }
            // A member has proposed to leave.
            Some(_) => delivery.rosters.forget(&self.id),
            None => {}
        }
        if let Some(ticket) = pending.ticket {
            let attachments = pending.lean.and_then(|command| command.attachments);
            delivery.validator.accepted(ticket, accepted, attachments.as_deref(), appended).await;
        }
        Ok(outcome)
    }

    /// What became of the commit of a client that is no member is told if it may read the entry that ended the epoch.
    async fn if_readable(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        outcome: Result<Outcome, GatewayError>,
    ) -> Result<Outcome, GatewayError> {
        let seq = match &outcome {
            Ok(Outcome::Accepted(accepted)) => Some(accepted.seq),
            Ok(Outcome::Superseded(superseded)) => superseded.winner.as_ref().map(|winner| winner.seq),
            Ok(_) | Err(GatewayError::Refused(_)) => None,
            // Not an outcome.
            Err(_) => return outcome,
        };
        let before = seq.ok_or(Denial::Stranger)?.saturating_sub(1);
        let group = Group::Ordered(Ordered { id: self.id.clone() });
        group.require_reader(delivery, client, before, Freshness::ANY).await.and(outcome)
    }

    pub(super) async fn head(
        &self,
        delivery: &Delivery,
        linearizable: bool,
    ) -> Result<(Head, Bytes), GatewayError> {
        if linearizable {
            delivery.available(&self.id).await?;
        }
        let answer =
            delivery.cluster.reader.roster(&self.id, pb::RosterQuery::default(), linearizable).await?;
        Ok((answer.head.ok_or(GatewayError::Protocol("a head is missing"))?, answer.creator))
    }

    pub(super) async fn group_info(&self, delivery: &Delivery) -> Result<HeadAnswer, GatewayError> {
        delivery.validator.group_info(&self.id).await
    }

    pub(super) async fn page(
        &self,
        delivery: &Delivery,
        seq: u64,
        chain: Option<ChainHash>,
        max: u32,
        linearizable: bool,
    ) -> Result<ReadEntriesResponse, GatewayError> {
        let pb::ReadEntriesResponse { entries, head } = delivery
            .cluster
            .reader
            .page(&self.id, CanonicalCursor::new(seq, chain), max, linearizable)
            .await?;
        if head.as_ref().is_some_and(|head| head.kind() == GroupKind::Demls) {
            return Err(GatewayError::NoStorage);
        }
        verify_page(seq, chain.or((seq == 0).then_some(ChainHash::START)), &entries)?;
        Ok(ReadEntriesResponse { entries, head })
    }
}

/// Polls `ordering` once before the next submission of the stream may start. By then this one is on its way to its leader, if that is known.
fn in_turn<F: Future>(
    mut ordering: Pin<&mut F>,
    queued: &mut Option<Queued>,
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let polled = ordering.as_mut().poll(context);
        *queued = None;
        polled
    })
}

fn for_client(decided: Decided) -> Result<Outcome, GatewayError> {
    match decided.outcome {
        Final::Accepted(accepted) => Ok(Outcome::Accepted(accepted)),
        Final::Superseded(superseded) => Ok(Outcome::Superseded(superseded)),
        _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
    }
}

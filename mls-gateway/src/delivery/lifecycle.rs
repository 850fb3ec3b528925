//! Groups begin, change their policy, and end.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert::{self, refused},
    gateway::v1::{
        BeginGroupRequest, BeginGroupResponse, CloseGroupRequest, CloseGroupResponse, CreateGroupRequest,
        CreateGroupResponse, SetJoinRequestsRequest, SetJoinRequestsResponse, SetPolicyRequest,
        SetPolicyResponse,
    },
    log::v1::{self as log, Reason, WelcomeRecipient, content::Content},
    ordering::v1::{
        self as pb, Command, GroupAssigned, GroupSubmission, RosterQuery, SetJoinRequests, command,
    },
};
use group_log::{
    ClientId, GroupId,
    deletion::{self, Denied},
    hash::create_state_id,
    limits::{MAX_COMMIT_BYTES, MAX_JOIN_REQUESTS, MAX_PAST_EPOCHS, MAX_RETAIN_HOURS, MAX_SEQ},
    membership::{Create, Delta, Event, State},
    roles::Right,
};

use super::{Delivery, Group, forkable::Forkable, group_id, ordered::Ordered, submission};
use crate::{
    access::{self, Access, Freshness, Standing, Version, authorize_policy},
    cluster::{Final, LogReader},
    demls::first_facts,
    directory::Reach,
    error::GatewayError,
    limits::{DIRECTORY_SHARD, REGISTRATION_TIMEOUT},
    mls::{self, ParseError, Problem},
    quota::Invitation,
};

impl Delivery {
    pub(crate) async fn create_group(
        &self,
        author: ClientId,
        request: CreateGroupRequest,
    ) -> Result<CreateGroupResponse, GatewayError> {
        let is_bound_site =
            self.directory.site.is_some() && self.demls.iter().any(|of| of.store().cluster().is_some());
        let may_be_provisional =
            is_bound_site && request.allow_provisional && request.kind() == log::GroupKind::Demls;
        let begin =
            |is_provisional| Box::pin(self.begin(author.clone(), request.clone(), None, is_provisional));
        let accepted = match may_be_provisional {
            false => begin(false).await,
            true => match self.cluster.probe.unless_late(begin(false)).await {
                Some(accepted) => accepted,
                None => begin(true).await,
            },
        };
        Ok(CreateGroupResponse { accepted: Some(accepted?) })
    }

    pub(crate) async fn begin_group(
        &self,
        author: ClientId,
        request: BeginGroupRequest,
    ) -> Result<BeginGroupResponse, GatewayError> {
        let BeginGroupRequest { create, welcome, recipients } = request;
        let create =
            create.ok_or_else(|| GatewayError::bad_field("create", "a group to create", "nothing"))?;
        if create.kind != i32::from(log::GroupKind::Mls) {
            return Err(GatewayError::bad_field("create.kind", "MLS", create.kind));
        }
        let got = create.group_info.len() + welcome.len();
        if got > MAX_COMMIT_BYTES {
            let problem = Problem::TooLarge { limit: MAX_COMMIT_BYTES, got };
            return Err(ParseError::new("group_info and welcome together", problem).into());
        }
        mls::check_recipients(&mls::welcome(&welcome)?, &recipients)?;
        let invitation = Invitation::of(&author, &recipients);
        let accepted = Some(self.begin(author, create, Some((welcome, recipients)), false).await?);
        invitation.inspect(|invitation| self.meter.refund_claims(invitation));
        Ok(BeginGroupResponse { accepted })
    }

    /// Creates a group, with the Welcome for its first members if it has others than the author.
    async fn begin(
        &self,
        author: ClientId,
        request: CreateGroupRequest,
        welcome: Option<(Bytes, Vec<WelcomeRecipient>)>,
        is_provisional: bool,
    ) -> Result<log::Accepted, GatewayError> {
        let info = mls::group_info(&request.group_info)?;
        info.require_whole()?;
        self.cipher_suites.check("group_info", info.cipher_suite())?;
        let (group_id, epoch) = (info.group_id.clone(), info.epoch);
        self.meter.submission(&author)?;
        let _under_way = self.meter.group(&group_id, request.group_info.len())?;
        if matches!(log::GroupKind::try_from(request.kind), Ok(log::GroupKind::Unspecified) | Err(_)) {
            return Err(GatewayError::bad_field("kind", "MLS or DEMLS", request.kind));
        }
        if request.kind == i32::from(log::GroupKind::Dimls) {
            return Err(GatewayError::bad_field(
                "kind",
                "MLS or DEMLS here; a DIMLS group has no log: create it with concordat.gateway.v1.DimlsGroups/CreateDgroup",
                "DIMLS",
            ));
        }
        if let Some(policy) = &request.policy {
            check_policy(policy)?;
        }
        let is_demls = request.kind == i32::from(log::GroupKind::Demls);
        let (welcome, recipients) = welcome.unwrap_or_default();
        if let Some(members) = &info.members
            && let Some(stranger) =
                recipients.iter().find(|to| !members.iter().any(|m| m.as_bytes() == to.client_id))
        {
            let stranger = String::from_utf8_lossy(&stranger.client_id).into_owned();
            return Err(
                ParseError::mismatch("recipients", "members of the group", "only those", stranger).into()
            );
        }
        let registry = is_demls.then(|| self.demls.as_ref().ok_or(GatewayError::NoStorage)).transpose()?;
        let mut first = Create::new(author.clone(), epoch, info.members.clone());
        let state = self.validator.check_new_group(info.clone()).await?;
        match &state {
            Some(state) => (first.leaves, first.extensions) = (Some(state.leaves()), state.extensions()),
            None if is_demls && info.members.is_some() && self.access != Access::Everybody => {
                let why = "a DeMLS group needs a cipher suite that this gateway can verify: use 1, 2, 3 or 7, or create an MLS group";
                return Err(ParseError::new("group_info", Problem::Unexpected(why)).into());
            }
            // Without a verified tree nobody could be told from a stranger in a DeMLS group.
            None if is_demls => first.claim = Some(BTreeSet::new()),
            None => {}
        }
        first.published = info.published(first.extensions.roles.is_some(), is_demls);
        first.recipients = access::recipients(&recipients)?;
        let mut delta = self.judge_create(&State::default(), &first, is_provisional).await?;
        // Before the id is assigned for good, so that a client over its quota leaves nothing behind.
        let slot = registry
            .map(|registry| Forkable::slot(self, registry, &group_id, &author))
            .transpose()?
            .flatten();
        let shard = if is_provisional {
            self.provisional_shard(&group_id)?
        } else {
            let shard = self.choose_shard(&group_id).await?;
            self.check_quota(&group_id, &author, shard).await?;
            let GroupAssigned { shard, predecessor } = self.assign(&group_id, shard, Bytes::new()).await?;
            if delta.is_some() && !predecessor.is_empty() {
                delta =
                    self.judge_create(&self.predecessor(&predecessor, &author).await?, &first, false).await?;
            }
            shard
        };
        let membership = delta.as_ref().and_then(|delta| convert::change_out(&delta.change));
        let facts = state.as_ref().filter(|_| is_demls).and_then(|state| {
            let facts = convert::facts_out(&first_facts(
                state,
                &create_state_id(&group_id, epoch, &request.group_info),
            ))?;
            Some(log::CommitFacts { membership: membership.clone().map(Box::new), ..facts })
        });
        let roster = delta
            .filter(|_| !is_demls)
            .map(|delta| Box::new(pb::RosterChange { membership, ..(&delta.roster).into() }));
        let create =
            log::Create { kind: request.kind, policy: request.policy, group_info: request.group_info };
        let submission = GroupSubmission {
            facts,
            welcome,
            recipients,
            group_quota: self.meter.groups_per_creator,
            roster,
            ..self.of_member(&group_id, author.clone(), epoch, Content::Create(create))
        };
        if let Some(registry) = registry.filter(|_| is_provisional) {
            let accepted =
                registry.create_provisionally(&group_id, shard, self.first_entry(submission)?).await?;
            return registry.used(&group_id, slot).await.map(|_| accepted);
        }
        self.check_mode(shard)?;
        let Some(registry) = registry else {
            let accepted = self.append(shard, submission, &group_id).await?;
            self.validator.created(&group_id, state, &accepted).await;
            return Ok(accepted);
        };
        let accepted = self.append(shard, submission, &group_id).await?;
        registry.created(&group_id);
        let group = registry.used(&group_id, slot).await?;
        // Whoever is told that the group exists can go on with it here if the quorum is lost in the next moment. If it takes longer than
        // usual, the group exists all the same.
        if !group.wait_until_it_may_fork(REGISTRATION_TIMEOUT).await {
            tracing::info!("this gateway is not yet registered for a new group");
        }
        Ok(accepted)
    }

    /// Decides about a group's first state; `None` without access control.
    async fn judge_create(
        &self,
        predecessor: &State,
        first: &Create,
        is_provisional: bool,
    ) -> Result<Option<Delta>, GatewayError> {
        if self.access == Access::Everybody {
            return Ok(None);
        }
        // A creator alone needs no directory, which a detour does not let this gateway read.
        let is_alone =
            first.recipients.is_empty() && first.claim.as_ref().is_none_or(|members| members.len() <= 1);
        if is_provisional && !is_alone {
            return Err(self.cluster.no_quorum());
        }
        let reach = Reach::when(!is_provisional && (!is_alone || self.detour(DIRECTORY_SHARD).is_none()));
        let mut delta = self.directory.decide(reach, predecessor, &Event::Create(first.clone())).await??;
        if reach == Reach::Offline {
            // What a site's copy says about a generation never goes into the log: the leaf's key decides.
            delta.change.entered.values_mut().for_each(|entered| entered.stamp.generation = None);
        }
        Ok(Some(delta))
    }

    /// The group's shard counts again when it applies the create. Only a no is confirmed here.
    async fn check_quota(&self, id: &GroupId, author: &ClientId, shard: u32) -> Result<(), GatewayError> {
        let limit = self.meter.groups_per_creator;
        let may_create = async |linearizable| {
            let created = self.cluster.reader.created_groups(id, (author, shard), linearizable).await?;
            Ok::<_, GatewayError>(created.map_or(Ok(()), |created| deletion::may_create(created, limit)))
        };
        if limit == 0
            || self.detour(DIRECTORY_SHARD).or(self.detour(shard)).is_some()
            || may_create(false).await?.is_ok()
        {
            return Ok(());
        }
        may_create(true).await?.map_err(|denied| GatewayError::Refused(denied.into()))
    }

    /// The last state of the group whose ReInit has named an id. That id is for its members.
    async fn predecessor(&self, id: &[u8], author: &ClientId) -> Result<State, GatewayError> {
        let id = group_id(id)?;
        match self.rosters.standing(&id, author, Freshness::Current).await {
            Err(error) if error.is_deleted() => {
                Err(taken("the group id was reserved by a deleted group: choose another id"))
            }
            Err(error) => Err(error),
            Ok((Standing::Member, _)) => Ordered { id }.state(self).await,
            Ok(_) => {
                Err(taken("the group id is reserved for the members of another group: choose another id"))
            }
        }
    }

    /// Sees to it that the group which a ReInit proposal names can be created: once `predecessor` has ended it is too late to choose
    /// another id.
    pub(super) async fn reserve(&self, successor: &[u8], predecessor: &GroupId) -> Result<(), GatewayError> {
        let id = convert::group_id("the group id of the ReInit proposal", Bytes::copy_from_slice(successor))
            .map_err(GatewayError::bad_wire)?;
        let reserved_for = self
            .assign(&id, self.successor_shard(&id, predecessor).await?, predecessor.to_bytes())
            .await?
            .predecessor;
        match self.cluster.reader.head(&id, true, false).await {
            Err(GatewayError::GroupNotFound)
                if reserved_for.is_empty() || reserved_for == predecessor.as_bytes() =>
            {
                Ok(())
            }
            Ok(_) | Err(GatewayError::GroupNotFound) => {
                Err(taken("the group named in the ReInit proposal already exists: choose another id for it"))
            }
            Err(error) if error.is_deleted() => Err(GatewayError::Refused(Denied::IdWasUsed.into())),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn close_group(
        &self,
        author: ClientId,
        request: CloseGroupRequest,
    ) -> Result<CloseGroupResponse, GatewayError> {
        let (group, shard) = self.open_to_govern(&request.group_id, &author, request.epoch).await?;
        group.require_right(self, &author, Right::Close).await?;
        let _under_way = self.meter.group(group.id(), 0)?;
        let submission = self.of_member(group.id(), author, request.epoch, Content::Close(log::Close {}));
        Ok(CloseGroupResponse { accepted: Some(self.append(shard, submission, group.id()).await?) })
    }

    pub(crate) async fn set_policy(
        &self,
        author: ClientId,
        request: SetPolicyRequest,
    ) -> Result<SetPolicyResponse, GatewayError> {
        let policy =
            request.policy.ok_or_else(|| GatewayError::bad_field("policy", "a policy", "nothing"))?;
        check_policy(&policy)?;
        let (group, shard) = self.open_to_govern(&request.group_id, &author, request.epoch).await?;
        let _under_way = self.meter.group(group.id(), 0)?;
        // Where there are roles, admins take the place of the creator.
        let is_admin = group.require_right(self, &author, Right::SetPolicy).await?;
        match (self.access, &group) {
            (Access::Everybody, _) => {}
            (_, Group::Ordered(_)) => {
                self.judge_policy(group.id(), &author, request.epoch, &policy, is_admin).await?
            }
            (_, Group::Forkable(group)) => group.judge_policy(self, &author, &policy, is_admin).await?,
        }
        let content = Content::PolicyChange(log::PolicyChange { policy: Some(policy) });
        let submission = self.of_member(group.id(), author, request.epoch, content);
        Ok(SetPolicyResponse { accepted: Some(self.append(shard, submission, group.id()).await?) })
    }

    async fn judge_policy(
        &self,
        id: &GroupId,
        author: &ClientId,
        epoch: u64,
        policy: &log::Policy,
        is_admin: Option<bool>,
    ) -> Result<(), GatewayError> {
        let answer = self.cluster.reader.roster(id, RosterQuery::default(), true).await?;
        let head = answer.head.ok_or(GatewayError::Protocol("a head is missing"))?;
        if epoch > head.epoch {
            return Err(GatewayError::EpochAhead { head_epoch: head.epoch, got: epoch });
        }
        let (_, roster) = self.rosters.standing(id, author, Freshness::Version((&head).into())).await?;
        // Of an epoch that is over the cluster takes nothing new, and says so.
        if roster.version.epoch == epoch {
            let is_creator = is_admin.unwrap_or(answer.creator == author.as_bytes());
            authorize_policy(&head.policy.unwrap_or_default(), policy, &roster.members, is_creator)?;
        }
        Ok(())
    }

    pub(crate) async fn set_join_requests(
        &self,
        author: ClientId,
        request: SetJoinRequestsRequest,
    ) -> Result<SetJoinRequestsResponse, GatewayError> {
        let per_epoch = request.per_epoch;
        if per_epoch > MAX_JOIN_REQUESTS {
            return Err(GatewayError::bad_field("per_epoch", format!("0 to {MAX_JOIN_REQUESTS}"), per_epoch));
        }
        let (group, shard) = self.open_to_govern(&request.group_id, &author, 0).await?;
        let _under_way = self.meter.group(group.id(), 0)?;
        group.require_right(self, &author, Right::Add).await?;
        if let Group::Forkable(_) = group {
            let message = "a DeMLS group does not accept join requests: a member has to add the client";
            return Err(GatewayError::Refused(refused(Reason::WrongKind, message, [])));
        }
        if self.access == Access::Everybody {
            return Ok(SetJoinRequestsResponse {});
        }
        let set =
            SetJoinRequests { group_id: group.id().to_bytes(), client_id: author.to_bytes(), per_epoch };
        match self.bring(shard, &Command { command: Some(command::Command::SetJoinRequests(set)) }).await? {
            Final::JoinRequestsSet(_) => Ok(SetJoinRequestsResponse {}),
            Final::Refused(refused) => Err(GatewayError::Refused(refused)),
            _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
        }
    }

    /// Opens a group for a member that is about to change or close it in this epoch. Returns its shard, too.
    async fn open_to_govern(
        &self,
        id: &[u8],
        author: &ClientId,
        epoch: u64,
    ) -> Result<(Group, u32), GatewayError> {
        let id = group_id(id)?;
        self.meter.submission(author)?;
        let group = self.open(id, author).await?;
        let shard = group.available(self).await?;
        if let Group::Forkable(group) = &group {
            group.reach_epoch(self, epoch).await?;
        }
        group.require_member(self, author, Freshness::Version(Version { void_seq: 0, epoch })).await?;
        Ok((group, shard))
    }

    /// The command for what only a member may bring into a log. The cluster holds it against the roster once more.
    pub(super) fn of_member(
        &self,
        group_id: &GroupId,
        author: ClientId,
        epoch: u64,
        content: Content,
    ) -> GroupSubmission {
        let sender = match self.access {
            Access::MembersOnly => pb::Sender::Member,
            Access::Everybody => pb::Sender::Unspecified,
        };
        GroupSubmission { sender: sender.into(), ..submission::command(group_id, author, epoch, content) }
    }
}

fn taken(message: &str) -> GatewayError {
    GatewayError::Refused(refused(Reason::GroupExists, message, []))
}

fn check_policy(policy: &log::Policy) -> Result<(), GatewayError> {
    let values = [
        ("past_epochs", MAX_PAST_EPOCHS.into(), policy.past_epochs.unwrap_or(0).into()),
        ("retain_entries", MAX_SEQ, policy.retain_entries),
        ("retain_hours", MAX_RETAIN_HOURS.into(), policy.retain_hours.into()),
    ];
    match values.into_iter().find(|(_, max, got)| got > max) {
        Some((field, max, got)) => {
            let facts = [("expected", format!("0 to {max}")), ("got", got.to_string())];
            Err(GatewayError::Refused(refused(
                Reason::PolicyInvalid,
                format_args!("{field} must be 0 to {max}, got {got}"),
                facts,
            )))
        }
        None => Ok(()),
    }
}

//! Clients that come into a DeMLS group on a branch: their Welcomes, new devices that members are asked to add, and what becomes of an
//! addition when its branch loses.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert::{self, LOST_JOIN, LOST_UNDECIDED, LOST_WAIT, LOST_WITHDRAWN},
    log::v1::PendingWelcome,
};
use futures::future::join_all;
use group_log::{
    ClientId, Content, GroupId, StateId, View,
    fork::ForkView,
    membership::{State, Tree, due_leaves, standing},
    merge::{Device, Person, Replica},
};
use tokio::time::timeout;

use super::Forkable;
use crate::{
    access::has_person,
    delivery::{Delivery, due::Due},
    directory::Reach,
    error::GatewayError,
    limits::{NEWCOMERS_MAX, PARENT_TIMEOUT},
    wire,
};

impl Delivery {
    /// The Welcomes that undecided commits at this site have for a client.
    pub(crate) async fn branch_welcomes(
        &self,
        client: &ClientId,
    ) -> Result<Vec<PendingWelcome>, GatewayError> {
        let (groups, mut welcomes) =
            (self.demls.iter().flat_map(|registry| registry.invitees.groups_of(client)), Vec::new());
        for copy in groups.filter_map(|id| self.copy(&id)).collect::<Vec<_>>() {
            if let Some(commit) = copy.branch_invitation(client).await? {
                welcomes.extend(copy.welcome(&commit, client)?);
            }
        }
        Ok(welcomes)
    }

    /// The current devices of a person whose last leaf is due. One that has joined on a branch does not know that it should join by itself.
    async fn successors(&self, reader: &ClientId, person: &ClientId) -> Result<Vec<Bytes>, GatewayError> {
        let people = std::slice::from_ref(person);
        let devices = match self.directory.copy().and_then(|copy| copy.accounts(reader, people)) {
            Some(copied) => copied.devices,
            None => self.directory.accounts(reader, people).await?.devices,
        };
        Ok(devices.into_iter().map(|device| device.client_id).collect())
    }

    /// The site's copies of the Welcomes that wait for a client in the cluster, as far as it holds their groups.
    pub(crate) fn copied_welcomes(&self, client: &ClientId) -> Vec<PendingWelcome> {
        let mut welcomes = self.directory.copy().map(|site| site.welcomes(client)).unwrap_or_default();
        welcomes.retain(|welcome| {
            let copy = GroupId::new(welcome.group_id.clone()).ok().and_then(|id| self.copy(&id));
            copy.is_some_and(|copy| {
                copy.provisional.is_none() && copy.log_seq().is_ok_and(|seq| seq >= welcome.seq)
            })
        });
        welcomes
    }
}

impl Forkable {
    /// The GroupInfo of the entry `seq` from this gateway's copy, or for 0 that of the commit that has added the reader on a branch. Only a
    /// site restores an omitted tree, because other gateways can ask the cluster.
    pub(in crate::delivery) async fn copied_group_info(
        &self,
        reader: &ClientId,
        seq: u64,
        omit_tree: bool,
    ) -> Result<Option<Bytes>, GatewayError> {
        let copy = &self.copy;
        if seq == 0 {
            let commit = match copy.branch_invitation(reader).await? {
                None => copy.lost_invitation(reader).await?,
                commit => commit,
            };
            return Ok(match commit.map(|commit| commit.entry.content) {
                Some(Content::Commit(commit)) => Some(commit.group_info),
                _ => None,
            });
        }
        if omit_tree {
            return Ok(copy.rows.entry(seq)?.and_then(|stored| wire::group_info(&stored.entry).cloned()));
        }
        match copy.rows.record(seq)?.filter(|record| copy.is_site() && record.epoch_after > record.epoch) {
            Some(record) => Ok(copy.group_info(record.state_after).await?),
            None => Ok(None),
        }
    }

    /// The devices that a member should add in a state: those that have signed in at this site and cannot join by themselves, those that
    /// a lost branch has added, and those of participants who would otherwise lose the group with their due leaves.
    pub(in crate::delivery) async fn new_devices(
        &self,
        delivery: &Delivery,
        reader: &ClientId,
        at: Option<StateId>,
        due: &Due,
    ) -> Result<Vec<Bytes>, GatewayError> {
        let Some(at) = at.or(self.copy.head()?.map(|head| head.state_id)) else { return Ok(Vec::new()) };
        let (members, mut devices) = (self.copy.members(&at).await?.unwrap_or_default(), BTreeSet::new());
        let (copy, about_to_be_lost) = (delivery.directory.copy(), due.about_to_be_lost(&members));
        for (client, since_ms) in copy.map(|copy| copy.new_devices()).unwrap_or_default() {
            // One that a member has removed again stays out.
            if has_person(&members, &client)
                && due.may_join(&members, &client)
                && copy.is_some_and(|copy| copy.accounts(reader, &[client.person()]).is_some())
                && !self.copy.was_added_since(&client, since_ms).await?
            {
                devices.insert(client.to_bytes());
            }
        }
        let roster = self.copy.roster().await?;
        let awaited = roster.iter().flat_map(|roster| roster.awaited()).map(Device::client);
        let awaited = awaited
            .filter(|of| has_person(&members, of) && !members.contains(*of) && due.may_join(&members, of));
        for client in awaited.take(NEWCOMERS_MAX / 4).collect::<Vec<_>>() {
            let is_needed =
                timeout(PARENT_TIMEOUT / 2, self.needs_leaf(delivery, roster.as_deref(), client)).await;
            let Ok(Ok(is_needed)) = is_needed else { break };
            devices.extend(is_needed.then(|| client.to_bytes()));
        }
        let people = about_to_be_lost.iter().take(NEWCOMERS_MAX / 4);
        // A removal does not wait for the directory.
        let successors =
            people.map(|person| timeout(PARENT_TIMEOUT / 2, delivery.successors(reader, person)));
        for id in join_all(successors).await.into_iter().flatten().flatten().flatten() {
            if let Ok(client) = ClientId::new(id.clone())
                && !self.stays_out(delivery, &client)?
            {
                devices.insert(id);
            }
        }
        Ok(devices.into_iter().take(NEWCOMERS_MAX).collect())
    }

    /// Those of these clients that should get a new leaf because of a branch that has lost, or the devices that have replaced them.
    pub(in crate::delivery) async fn repeatable(
        &self,
        delivery: &Delivery,
        clients: &[Bytes],
    ) -> Result<Vec<Bytes>, GatewayError> {
        if clients.len() > NEWCOMERS_MAX {
            return Err(GatewayError::bad_field(
                "lost_invitees",
                format!("at most {NEWCOMERS_MAX}"),
                clients.len(),
            ));
        }
        let (roster, mut repeatable) = (self.copy.roster().await?, BTreeSet::new());
        for id in clients {
            let client = convert::client_id("lost_invitees", id.clone()).map_err(GatewayError::bad_wire)?;
            let devices = self.devices_of_invitee(delivery, roster.as_deref(), &client).await?;
            let person = Person::of(&client);
            let is_replaced = |roster: &Arc<Replica>| {
                let is_present = |of: &Device| *of.person() == person && !roster.excludes(of);
                let is_awaited = |id: &Bytes| ClientId::new(id.clone()).is_ok_and(|id| roster.awaits(&id));
                roster.awaits(&client)
                    && !devices.iter().any(is_awaited)
                    && !roster.tree().devices.iter().any(is_present)
            };
            if devices.contains(id) {
                repeatable.insert(id.clone());
            } else if roster.as_ref().is_some_and(is_replaced) {
                repeatable.extend(devices);
            }
        }
        Ok(repeatable.into_iter().collect())
    }

    /// Those of these commits of which the roster has refused a change.
    pub(in crate::delivery) async fn refused(
        &self,
        mut commits: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, GatewayError> {
        if !commits.is_empty() {
            let refused = self.copy.refused_decisions().await?;
            commits.retain(|commit| refused.iter().any(|id| id.0 == commit[..]));
        }
        Ok(commits)
    }

    pub(in crate::delivery) async fn roles_of_roster(&self) -> Result<Bytes, GatewayError> {
        let roster = self.copy.roster().await?;
        Ok(roster.and_then(|of| Some(of.roster().roles()?.encode())).unwrap_or_default().into())
    }

    /// Whether a removed device would take the repetition of its person's invitation for a new one, and join by itself.
    pub(in crate::delivery) fn stays_out(
        &self,
        delivery: &Delivery,
        device: &ClientId,
    ) -> Result<bool, GatewayError> {
        let generation = delivery.directory.locally(|accounts| accounts.generation(device));
        Ok(self.copy.rows.stays_out(device, generation)?)
    }

    /// Whether the entry `seq` is not older than the state at which the lost branch that has added a client begins.
    pub(in crate::delivery) fn follows_lost_fork(
        &self,
        client: &ClientId,
        seq: u64,
    ) -> Result<bool, GatewayError> {
        let (lost, record) = (self.copy.rows.lost(client)?, self.copy.rows.record(seq)?);
        Ok(lost.zip(record).is_some_and(|(lost, record)| record.epoch_after >= lost.anchor_epoch))
    }

    /// Says more than `error` does, if a client is refused because the branch that it was added on has lost.
    pub(in crate::delivery) async fn explain(
        &self,
        delivery: &Delivery,
        client: &ClientId,
        error: GatewayError,
    ) -> GatewayError {
        let fact = async {
            if !matches!(error, GatewayError::Denied(_) | GatewayError::Removed { .. }) {
                return Ok(None);
            }
            let Some((lost, head)) = self.copy.rows.lost(client)?.zip(self.copy.head()?) else {
                // It may not read the log up to there. The branch can still win, so the client has to keep its state.
                let is_out = self.copy.adding(client).await.is_some()
                    && self.copy.roster().await?.is_some_and(|roster| !roster.includes(client));
                return Ok(is_out.then_some(LOST_UNDECIDED));
            };
            if self.copy.is_member(client).await? {
                return Ok(None);
            }
            let state = self.copy.membership(&head.state_id).await?;
            let may_join =
                || delivery.directory.run(Reach::Offline, |accounts| standing(&state, accounts, client));
            Ok::<_, GatewayError>(match self.needs_leaf(delivery, state.merged.as_deref(), client).await? {
                // A revoked device cannot ask, so this one has signed in at a site that has yet to report it.
                false
                    if has_person(&state.members, client)
                        && state.merged.as_ref().is_some_and(|roster| roster.awaits(client)) =>
                {
                    Some(LOST_WAIT)
                }
                false => Some(LOST_WITHDRAWN),
                // While a removal is owed, the commit that makes it also adds the device.
                true if self.copy.rows.fork()?.owed.is_empty()
                    && !self.stays_out(delivery, client)?
                    && may_join().await?.may_join =>
                {
                    Some(LOST_JOIN)
                }
                true if self.lacks_adder(delivery, &state, client, lost.anchor_epoch).await? => {
                    Some(LOST_JOIN)
                }
                // The device has signed in again. Members who have asked for it meanwhile have stopped waiting, and no gateway can make them add
                // somebody who has no leaf.
                true if lost.is_unproven && !has_person(&state.members, client) => Some(LOST_WITHDRAWN),
                true => Some(LOST_WAIT),
            })
        };
        match fact.await {
            Ok(fact) => fact.map_or(error, GatewayError::BranchLost),
            Err(failure) => failure,
        }
    }

    /// Whether the roster awaits a device that no member can add. Only those who were there when its branch began can verify the addition.
    async fn lacks_adder(
        &self,
        delivery: &Delivery,
        state: &State,
        client: &ClientId,
        anchor_epoch: u64,
    ) -> Result<bool, GatewayError> {
        let (Some(roster), Tree::Known(leaves)) = (&state.merged, &state.tree) else { return Ok(false) };
        let Some(ended) = self.copy.rows.commit_ending(anchor_epoch)?.filter(|_| roster.awaits(client))
        else {
            return Ok(false);
        };
        let witnesses = self.copy.members(&ended.parent).await?;
        let due = delivery.directory.run(Reach::Offline, |accounts| due_leaves(state, accounts)).await?;
        let mut live = leaves.iter().filter(|(index, _)| !due.contains_key(index));
        Ok(!live.any(|(_, leaf)| {
            leaf.client.as_ref().is_some_and(|member| {
                !roster.excludes(&Device::with_key(member.clone(), &leaf.key))
                    && witnesses.as_ref().is_none_or(|witnesses| witnesses.contains(member))
            })
        }))
    }

    async fn needs_leaf(
        &self,
        delivery: &Delivery,
        roster: Option<&Replica>,
        client: &ClientId,
    ) -> Result<bool, GatewayError> {
        Ok(self.devices_of_invitee(delivery, roster, client).await?.iter().any(|id| id == client.as_bytes()))
    }

    /// The current devices of a client's owner, if that client's invitation stands. Without a roster that knows the owner, only members can
    /// judge the inviter's permission.
    async fn devices_of_invitee(
        &self,
        delivery: &Delivery,
        roster: Option<&Replica>,
        client: &ClientId,
    ) -> Result<Vec<Bytes>, GatewayError> {
        // The roster knows people by name, and this one may be somebody else's by now.
        if delivery.directory.was_erased(client) {
            return Ok(Vec::new());
        }
        let person = Person::of(client);
        let reader = match roster.filter(|roster| roster.knows(&person)) {
            Some(roster) if roster.awaits(client) => {
                let is_new = roster.tree().devices.iter().all(|device| *device.person() != person);
                // The report of the invitation has looked for a block. As in a group that is never split, a later one does not undo it.
                let is_reported = self.copy.rows.lost(client)?.is_some_and(|lost| !lost.is_withdrawn);
                let inviter = roster.inviter_of(&person).filter(|_| is_new && !is_reported);
                inviter
                    .and_then(|inviter| ClientId::new(inviter.as_bytes().to_vec()).ok())
                    .unwrap_or(client.clone())
            }
            Some(_) => return Ok(Vec::new()),
            None => match self.copy.rows.lost(client)? {
                Some(lost) if !lost.is_withdrawn => lost.inviter,
                _ => return Ok(Vec::new()),
            },
        };
        // The invitee may have been revoked meanwhile, or have blocked its inviter.
        let visible = delivery.directory.accounts(&reader, &[client.person()]).await?.devices;
        // A site's copy of an account can be behind the revocations, which make a leaf due at once.
        let is_current = |id: &Bytes| {
            ClientId::new(id.clone())
                .is_ok_and(|id| delivery.directory.locally(|of| of.generation(&id)).is_some())
        };
        Ok(visible.into_iter().map(|device| device.client_id).filter(is_current).collect())
    }
}

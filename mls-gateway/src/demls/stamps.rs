//! The states of a DeMLS group as the membership rules see them (`group_log::membership`).
//!
//! Entries of the log carry what they change about stamps, and each gateway keeps the stamps at the head of its copy. In any other
//! state a leaf has the stamp that the same leaf has at the head. A leaf that the roster excludes is due in every state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use concordat_proto::{convert, log::v1 as pb};
use group_log::{
    ClientId, Content, EntryKind, StateId, View,
    fork::{BranchEntry, ForkView, LeafId, Recorded, SiteRules},
    membership::{
        Accounts, Change, Denial, Doors, Effect, Event, Evidence, Handshake, Leaf, LostRemovals, Mark,
        NoAccounts, Origin, Recipient, Route, Stamp, State, Stay, Tree,
    },
    merge::{Device, Register, Replica},
};

use super::{GroupError, Looked, fitting::without_stamped_leaves, group::Group, states::LookError};
use crate::{
    directory::{Directory, Reach},
    error::GatewayError,
    mls::{MessageKind, TreeView, only_concerns},
    store::{StoreError, stamp_of},
};

impl Group {
    /// A state with its stamps, the removals that are owed, and the roster.
    pub(crate) async fn membership(self: &Arc<Self>, at: &StateId) -> Result<State, StoreError> {
        self.membership_for(Route::Submitted, at, None).await
    }

    /// With `only`, the state has no other leaf than that one.
    pub(super) async fn membership_for(
        self: &Arc<Self>,
        route: Route,
        at: &StateId,
        only: Option<u32>,
    ) -> Result<State, StoreError> {
        // What was accepted before does not depend on the roster of today.
        let roster = if route == Route::Recorded { None } else { self.roster().await? };
        // A due leaf cannot commit.
        let binding = roster.clone().filter(|roster| !roster.is_stranded());
        let members = self.members(at).await?.unwrap_or_default();
        let parent = *at;
        let Some(TreeView { epoch, mut leaves, roles }) =
            self.with_states(move |states| states.view(&parent, only)).await?
        else {
            return Ok(State::with_members(0, members));
        };
        let (head, stamps, owed, pending) = {
            // These change together.
            let core = self.core.lock().await;
            let pending = match route == Route::Submitted && self.is_site() {
                true => SiteRules::pending_removals(&core.tree, &self.rows, at)?,
                false => BTreeSet::new(),
            };
            (
                self.rows.head()?.map(|head| head.state_id),
                self.rows.stamps()?,
                self.rows.fork()?.owed,
                pending,
            )
        };
        let here = self.rows.leaves(at)?;
        let at_head =
            head.filter(|head| head != at).map(|head| self.rows.leaves(&head)).transpose()?.flatten();
        let stays: BTreeMap<ClientId, Stay> = match at_head {
            Some(_) => stamps.0.values().map(|of| (of.client.person(), of.stamp.stay)).collect(),
            None => BTreeMap::new(),
        };
        for (index, leaf) in &mut leaves {
            let id = here.as_ref().and_then(|here| here.get(*index));
            leaf.is_owed = id.is_some_and(|id| owed.contains(&id));
            leaf.stamp = match &at_head {
                // It came on a branch, or is gone at the head: its key decides whose it is, and it is no senior to anybody.
                Some(at_head) if id.is_some() && id != at_head.get(*index) => {
                    let known = leaf.client.as_ref().and_then(|client| stays.get(&client.person()));
                    let stay = known.copied().unwrap_or(Stay { epoch, order: *index });
                    Some(Stamp { generation: None, stay, mark: None })
                }
                _ => stamp_of(&stamps, *index, leaf.client.as_ref()),
            };
            let is_pending = id.is_some_and(|id| pending.contains(&id));
            binding.iter().for_each(|roster| apply_roster(roster, route, *index, leaf, is_pending));
        }
        let mut state = State::with_members(epoch, members);
        (state.tree, state.roles, state.merged) = (Tree::Known(leaves), roles, roster);
        Ok(state)
    }

    /// A handshake and the state that it was made in. `None` for an application message.
    async fn handshake(
        self: &Arc<Self>,
        (entry, looked): (&BranchEntry, &Looked),
        route: Route,
    ) -> Result<Option<(State, Handshake)>, StoreError> {
        let Some(evidence) = looked.evidence.clone() else { return Ok(None) };
        let only = if let Evidence::Verified(effect) = &evidence { only_concerns(effect) } else { None };
        let mut state = self.membership_for(route, &entry.parent, only).await?;
        state.handshakes = looked.handshakes;
        let is_commit = looked.kind == MessageKind::Commit;
        let mut handshake = Handshake::new(entry.author.clone(), route, is_commit, looked.sender, evidence);
        if let Content::Commit(commit) = &entry.content {
            let recipient = |to: &group_log::WelcomeRecipient| Recipient {
                client: to.client_id.clone(),
                reference: to.key_package_ref.to_bytes(),
            };
            handshake.recipients = commit.recipients.iter().map(recipient).collect();
        }
        handshake.published = looked.published;
        Ok(Some((state, handshake)))
    }

    /// Decides about a handshake in the state that it was made in.
    pub(crate) async fn judge(
        self: &Arc<Self>,
        (directory, reach): (&Directory, Reach),
        of: (&BranchEntry, &Looked),
        route: Route,
        doors: Doors,
    ) -> Result<Result<Change, Denial>, GatewayError> {
        let Some((mut state, handshake)) = self.handshake(of, route).await? else {
            return Ok(Ok(Change::default()));
        };
        state.doors = doors;
        Ok(directory.decide(reach, &state, &Event::Handshake(handshake)).await?.map(|delta| delta.change))
    }

    /// The facts that are reported with an entry of a branch. This is when leaves are checked that were added without
    /// the directory. A gateway without access control has no `directory`.
    pub(super) async fn reported_facts(
        self: &Arc<Self>,
        directory: Option<&Directory>,
        entry: &BranchEntry,
    ) -> Result<pb::CommitFacts, GatewayError> {
        let mut facts = pb::CommitFacts::default();
        let only_renews_keys =
            entry.facts.author.is_some() && entry.facts.adds.is_empty() && entry.facts.removes.is_empty();
        let is_needed = directory.is_some() || !entry.facts.removes.is_empty();
        if entry.content.kind() == EntryKind::Application || only_renews_keys || !is_needed {
            return Ok(facts);
        }
        // Until the directory has answered, the commit lets nobody in.
        let adds_leaves = !entry.facts.adds.is_empty();
        let invites = matches!(&entry.content, Content::Commit(commit) if !commit.recipients.is_empty());
        facts.membership = ((adds_leaves || invites) && directory.is_some()).then(without_stamped_leaves);
        // It was accepted, so it is reported also if its state is gone by now.
        let (entry, looked) = match self.look(entry.clone()).await {
            Ok(looked) => looked,
            Err(GroupError::Store(error) | GroupError::Look(LookError::Store(error))) => {
                return Err(error.into());
            }
            Err(_) => return Ok(facts),
        };
        if self.is_proposal_of_former_leaf(&entry, &looked)? {
            return Ok(facts);
        }
        let Some((state, handshake)) = self.handshake((&entry, &looked), Route::Recorded).await? else {
            return Ok(facts);
        };
        if !entry.facts.removes.is_empty() {
            let leaves = self.rows.leaves(&entry.parent)?.unwrap_or_default();
            let list =
                |accounts: &dyn Accounts| LostRemovals::of(&state, accounts, &handshake, |at| leaves.get(at));
            let removals = match directory {
                Some(directory) => Some(directory.run(Reach::Ask, list).await?),
                None => list(&NoAccounts).ok(),
            };
            facts.removals = removals.as_ref().map(convert::removals_out).map(Box::new);
        }
        if let Some(directory) = directory
            && let Ok(delta) = directory.decide(Reach::Report, &state, &Event::Handshake(handshake)).await?
        {
            let change = convert::change_out(&delta.change).map(Box::new);
            if delta.change.has_stamps {
                // It is empty if the new leaves name no client.
                facts.membership = change.or(facts.membership);
            } else if !adds_leaves {
                facts.membership = change;
            }
        }
        Ok(facts)
    }

    /// Whether the log has removed the leaf that signed a proposal in one of the log's states. Any member can upload a copy of such a
    /// proposal, and it says nothing about the leaves that its author has now.
    fn is_proposal_of_former_leaf(&self, entry: &BranchEntry, looked: &Looked) -> Result<bool, StoreError> {
        let Some(Evidence::Verified(Effect { origin: Origin::Leaf(index), .. })) = &looked.evidence else {
            return Ok(false);
        };
        if entry.is_commit()
            || !matches!(self.rows.recorded(&entry.parent.into())?, Some(Recorded::Canonical { .. }))
        {
            return Ok(false);
        }
        let leaf = self.rows.leaves(&entry.parent)?.and_then(|leaves| leaves.get(*index));
        leaf.map_or(Ok(false), |leaf| Ok(!self.rows.is_member(&leaf)?))
    }

    /// Overrules a commit whose branch has lost already, if the roles at the head of this copy do not permit its removals. The cluster
    /// would do the same, but until then the commit would hold back a site's messages and the resync of the members that it removes.
    pub(super) async fn overrule(
        self: &Arc<Self>,
        entry: &mut BranchEntry,
        looked: &Looked,
    ) -> Result<(), StoreError> {
        let Some(head) = self.head()?.filter(|_| !entry.facts.removes.is_empty()) else { return Ok(()) };
        if self.place([entry.clone()]).await?.pop().is_none_or(|placed| placed.fork == head.state_id) {
            return Ok(());
        }
        let view = self.with_states(move |states| states.view(&head.state_id, Some(0))).await?;
        let Some(roles) = view.and_then(|view| view.roles) else { return Ok(()) };
        let leaves = self.rows.leaves(&entry.parent)?.unwrap_or_default();
        if let Some((state, commit)) = self.handshake((&*entry, looked), Route::Recorded).await?
            && let Ok(removals) = LostRemovals::of(&state, &NoAccounts, &commit, |index| leaves.get(index))
            && !removals.are_permitted(&roles, |leaf| self.rows.is_member(leaf))?
        {
            entry.facts.author = Some(LeafId::NOBODY);
        }
        Ok(())
    }
}

/// Makes a leaf due if the roster excludes it. If only the cluster demands its removal, it keeps its owner's place until a repair.
/// A [pending](SiteRules::pending_removals) removal that the roster has no opinion on, such as that of a revoked device, counts as owed.
fn apply_roster(roster: &Replica, route: Route, index: u32, leaf: &mut Leaf, is_pending: bool) {
    let Some(device) = leaf.client.clone().map(|client| Device::with_key(client, &leaf.key)) else { return };
    let (is_excluded, stays) =
        (roster.excludes(&device), roster.roster().allows(&Register::Member(device.person().clone())));
    leaf.is_owed |= is_pending && !is_excluded && !roster.awaited().contains(&device);
    let mark = match (is_excluded, leaf.is_owed) {
        (_, true) if stays => Mark::Superseded,
        (false, _) | (_, true) => return,
        // An upload may be older than the decision. As with an owed removal, anybody may remove the leaf, and it may have signed.
        (true, false) if route == Route::Uploaded => return leaf.is_owed = true,
        (true, false) if roster.has_left(device.person()) => Mark::Left,
        (true, false) => Mark::Removed,
    };
    let stamp = leaf.stamp.get_or_insert(Stamp {
        generation: None,
        stay: Stay { epoch: 0, order: index },
        mark: None,
    });
    stamp.mark = stamp.mark.filter(|old| *old != Mark::Superseded).or(Some(mark));
}

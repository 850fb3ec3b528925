//! Taking in one entry in the state that it was made in: each once, wherever it comes from.

use std::collections::BTreeSet;

use group_log::person::person_of;
use group_log::{ClientId, Content, EntryId, StateId, flags::Flags, merge::Standing, roles::Role};
use openmls::prelude::{LeafNodeIndex, MlsGroup, Sender};

use super::{roster::tree_of, send, work::BranchWork};
use crate::{
    demls::{DemlsError, DemlsGroup, DemlsMessage, Processed, StagedDemlsCommit, states::StateChange},
    error::Error,
    event::EventKind,
    groups::common::{changes::check_sender, identity::client_id_of, keeps_a_leaf, leaving_clients, roles},
    intents::{Action, Cause, Departed},
    model::{MemberKey, Place, Roster},
    store::{Addition, branch_entries::KnownEntry},
};

/// An entry, and where it is.
pub(super) struct Made<'e> {
    pub(super) id: EntryId,
    /// The state it was made in.
    pub(super) parent: StateId,
    /// Who submitted it, as a gateway authenticated it.
    pub(super) author: Option<&'e ClientId>,
    pub(super) content: &'e Content,
    pub(super) epoch: u64,
    pub(super) place: Place,
    /// Its index in the mark that names it, if that is known.
    pub(super) index: Option<usize>,
    /// The log places it behind its sender's sign-out, and nobody has removed that person.
    pub(super) has_signed_out: bool,
    /// For a message that a mark lists.
    pub(super) standing: Standing,
}

/// What became of a commit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// The state that it leads to is held.
    Held,
    /// It removes this client.
    Removed,
    /// It is not for this client: the state it was made in is not held.
    NotEntitled,
    /// It cannot be processed. Nothing has changed.
    Unprocessable(String),
}

impl Made<'_> {
    fn is_final(&self) -> bool {
        matches!(self.place, Place::Canonical { .. })
    }

    /// What is known of it before it is taken in.
    pub(super) fn node(&self, me: &ClientId) -> KnownEntry {
        let is_commit = matches!(self.content, Content::Commit(_));
        KnownEntry {
            id: self.id,
            parent: self.parent,
            epoch: self.epoch + u64::from(is_commit),
            is_commit,
            is_own: self.author == Some(me),
            processed: false,
            verdict: None,
        }
    }
}

impl BranchWork<'_> {
    /// Takes in a commit.
    pub(super) fn take_commit(&mut self, made: &Made<'_>, message: &[u8]) -> Result<Taken, Error> {
        let state = made.id.as_state();
        if self.states.contains(&state) {
            if self.states.is_pending(&state) {
                self.settle(made)?;
            }
            return Ok(Taken::Held);
        }
        if self.node(&made.id)?.is_some_and(|node| node.processed) {
            return Ok(Taken::Removed);
        }
        if !self.states.contains(&made.parent) {
            return Ok(Taken::NotEntitled);
        }
        let mut parent = self.open(&made.parent)?;
        let staged = match processed(self, &mut parent, message) {
            Ok(Processed::Commit(staged)) => staged,
            Ok(_) => return Ok(Taken::Unprocessable("it is not a commit".into())),
            Err(DemlsError::Store(error)) => return Err(DemlsError::from(error).into()),
            Err(error) => return Ok(Taken::Unprocessable(error.to_string())),
        };
        self.note_removals(made, &parent, &staged);
        let outlook = || self.outlook().ok().flatten();
        let notices =
            roles::notices(parent.mls(), staged.sender(), staged.commit(), message, &self.fork.owed, outlook);
        let tree = (!made.is_final()).then(|| tree_of(parent.mls()));
        let before = Roster::of(parent.mls());
        let own = parent.mls().own_leaf_node().map(|leaf| client_id_of(leaf.credential()).to_vec());
        let removes = staged.commit().remove_proposals().next().is_some();
        let committer = match staged.sender() {
            Sender::Member(leaf) => Some(*leaf),
            _ => None,
        };
        let committer = parent
            .mls()
            .treesync()
            .full_leaves()
            .find(|(index, _)| Some(*index) == committer)
            .map(|(_, leaf)| MemberKey::of(leaf));
        let is_external = *staged.sender() == Sender::NewMemberCommit;
        let merged = match made.is_final() {
            true => parent.merge(self.crypto, staged),
            false => parent.merge_provisionally(self.crypto, staged),
        };
        let mut merged = match merged {
            Ok(merged) => merged,
            Err(error) => return Ok(Taken::Unprocessable(error.to_string())),
        };
        let stays = merged.next.is_active();
        if !stays {
            let after = Roster::of(merged.next.mls());
            self.tell_new_keys(&before, &after);
            if made.is_final() {
                let gone = Vec::from_iter(before.ids().difference(&after.ids()).copied());
                let next = merged.next.mls();
                let (mut removed, roles) =
                    (self.note_departures(&gone, message, next.epoch().as_u64())?, roles::of(next));
                // This client's roster ends before the commit.
                removed.retain(|id| roles.as_ref().is_none_or(|roles| roles.role(id) != Role::Banned));
                self.spare_unless_banned(&removed)?;
            }
            self.record.has_new_leaf = own.is_some_and(|own| after.ids().contains(&own[..]));
        }
        let mut change = StateChange::new().put(made.parent, None, &merged.parent);
        if stays {
            self.make_room(&made.parent)?;
            change = change.put(state, Some(made.parent), merged.next.state()?);
        }
        match self.store(change) {
            // Branches must not be in the way of the log.
            Err(Error::Demls(error)) if !made.is_final() && is_full(&error) => {
                return Ok(Taken::Unprocessable(error.to_string()));
            }
            stored => stored?,
        }
        self.notices.extend(notices);
        if let Some((by, tree)) = committer.zip(tree) {
            self.note_additions(state, &by, &before, merged.next.mls());
            if let Ok(author) = ClientId::new(by.member) {
                self.note_commit(
                    (made.id, made.parent),
                    (&author, message),
                    (&tree, &tree_of(merged.next.mls())),
                );
            }
        }
        self.fork.may_owe_unseen &= is_external || !made.is_final();
        self.owes_name |= is_external && !matches!(made.place, Place::Side { .. });
        if removes {
            self.cancel_invitations(&before, merged.next.mls(), message);
        }
        Ok(if stays { Taken::Held } else { Taken::Removed })
    }

    /// An own commit was accepted, by the quorum or on a branch.
    fn settle(&mut self, made: &Made<'_>) -> Result<(), Error> {
        let state = made.id.as_state();
        let (mut parent, mut next) = (self.read(&made.parent)?, self.read(&state)?);
        self.fork.may_owe_unseen &= !made.is_final();
        match made.is_final() {
            true => parent.settle(self.crypto, &mut next)?,
            false => parent.settle_provisionally(self.crypto, &mut next)?,
        }
        self.store(StateChange::new().put(made.parent, None, &parent).put(state, None, &next))
    }

    /// Nobody can join by an external commit any more at a state that the log has left behind.
    pub(super) fn leave_behind(&mut self, state: &StateId) -> Result<(), Error> {
        if !self.states.contains(state) {
            return Ok(());
        }
        let mut read = self.read(state)?;
        if read.refuse_external_commits() {
            self.store(StateChange::new().put(*state, None, &read))?;
        }
        Ok(())
    }

    /// Who removes whom: what removals that are owed later are checked against.
    fn note_removals(&mut self, made: &Made<'_>, parent: &DemlsGroup, staged: &StagedDemlsCommit) {
        let Sender::Member(committer) = staged.sender() else { return };
        let at = |leaf: LeafNodeIndex| {
            parent.mls().member_at(leaf).map(|member| client_id_of(&member.credential).to_vec())
        };
        let Some(by) = at(*committer) else { return };
        let removed: BTreeSet<_> =
            staged.commit().remove_proposals().map(|removal| removal.remove_proposal().removed()).collect();
        // A client that loses only a former leaf is not removed.
        for removal in staged.commit().remove_proposals() {
            let leaf = removal.remove_proposal().removed();
            if let Some(member) = at(leaf).filter(|member| !keeps_a_leaf(parent.mls(), member, &removed)) {
                self.fork.note_removal(made.id, &by, member, *removal.sender() == Sender::Member(leaf));
            }
        }
    }

    /// The commit of `by` that leads to `state` takes the group from `before` to `next`, and is not in the log.
    pub(super) fn note_additions(
        &mut self,
        state: StateId,
        by: &MemberKey,
        before: &Roster,
        next: &MlsGroup,
    ) {
        let people: BTreeSet<_> = before.keys().map(|key| person_of(&key.member)).collect();
        let after = Roster::of(next);
        let added = after.since(before).filter(|key| key.member != by.member);
        self.fork.note_additions(added.map(|invitee| Addition {
            commit: state.0,
            by: by.clone(),
            invitee: invitee.clone(),
            is_new_device: people.contains(person_of(&invitee.member)),
        }));
    }

    /// A commit leads from `before` to `next`, on whichever branch: cancels the stored invitations that would undo its removals, unless it
    /// only repeats earlier ones.
    pub(super) fn cancel_invitations(&mut self, before: &Roster, next: &MlsGroup, message: &[u8]) {
        let after = Roster::of(next);
        let repeats = Flags::of(message).has(Flags::REPEATS_REMOVALS);
        if let Some(departed) = Departed::between(&before.ids(), &after.ids()).filter(|_| !repeats) {
            self.tell_of_unjudged_withdrawals(&departed);
            self.intents.depart(&departed, Cause::Commit, false);
        }
    }

    /// The log has gone from the state `before` to `head`: ends the stored removals that this has made for good.
    pub(super) fn complete_removals(&mut self, before: StateId, head: StateId) -> Result<(), Error> {
        if self.intents.open().any(|intent| matches!(intent.action, Action::Remove(_)))
            && let (Some(before), Some(after)) = (self.roster(Some(before))?, self.roster(Some(head))?)
        {
            let outlook = self.outlook()?;
            let mut staying = after.ids();
            staying.extend(
                outlook.iter().flat_map(|roster| roster.awaited()).map(|device| device.client().as_bytes()),
            );
            Departed::between(&before.ids(), &staying)
                .inspect(|departed| self.intents.complete_removals(departed));
        }
        Ok(())
    }

    /// Takes in an application message or a proposal. Returns false if it may be readable later.
    pub(super) fn take_message(
        &mut self,
        made: &Made<'_>,
        message: &[u8],
        me: &ClientId,
    ) -> Result<bool, Error> {
        let is_application = matches!(made.content, Content::Application { .. });
        // An earlier encryption of what waits counts, too: its answer was lost.
        let earlier = self.outbox.iter().find(|item| item.is_said() && item.first_entry() == Some(made.id));
        if let Some(item) = self.own_item(message).or(earlier.map(|item| item.id)) {
            send::sent(self, item, &Made { author: Some(me), ..*made }, me)?;
        } else {
            if !self.states.contains(&made.parent) {
                return Ok(false);
            }
            // It may have been read before this client got a new leaf.
            if is_application
                && made.parent != self.record.state_id()
                && made.first_entry() == made.id
                && self.has_message(made)?
            {
                return Ok(true);
            }
            let mut parent = self.open(&made.parent)?;
            match processed(self, &mut parent, message) {
                Ok(Processed::Application { credential, content, .. }) if is_application => {
                    let sender = client_id_of(&credential).to_vec();
                    if let Err(reason) = check_sender(&sender, made.author) {
                        // Its key is not used up: an entry's id does not cover its author, and the real one may still come.
                        self.unreadable(made, reason);
                        return Ok(false);
                    }
                    if Flags::of(message).has(Flags::NAME) {
                        self.hear_name(made, &sender, &content, roles::of(parent.mls()).as_ref(), me);
                    } else {
                        self.keep_message(made, content, None)?;
                    }
                    self.store_again(made.parent, parent)?;
                }
                Ok(Processed::Proposal(proposal)) if !is_application => {
                    let leaving = leaving_clients(parent.mls());
                    parent.accept_proposal(*proposal)?;
                    for leaver in leaving_clients(parent.mls()).iter().filter(|id| !leaving.contains(id)) {
                        self.note_leave(made.id, made.parent, (leaver, message), &tree_of(parent.mls()));
                    }
                    self.store_again(made.parent, parent)?;
                }
                // One's own that is known was taken in before: this state is an old copy.
                Err(DemlsError::OwnMessage) => {
                    let is_own = is_application && made.is_final() && made.author == Some(me);
                    self.record.outdated |= is_own && !self.has_message(made)?;
                }
                Ok(_) => {}
                Err(DemlsError::Store(error)) => return Err(DemlsError::from(error).into()),
                // A proposal that cannot be processed can be in no valid commit either.
                Err(_) if !is_application => {}
                // It may be too far ahead of what its sender has said before. The log brings all of that, and then this one again.
                Err(_) if matches!(made.place, Place::Branch { .. }) => return Ok(false),
                Err(error) => {
                    self.unreadable(made, error.to_string());
                    return Ok(false);
                }
            }
        }
        if !is_application {
            self.events.push(EventKind::Proposed {
                seq: if let Place::Canonical { seq } = made.place { seq } else { 0 },
            });
        }
        Ok(true)
    }

    fn unreadable(&mut self, made: &Made<'_>, reason: String) {
        let seq = match made.place {
            Place::Canonical { seq } | Place::Side { seq, .. } => seq,
            Place::Branch { .. } => 0,
        };
        let author = made.author.map(|a| a.as_bytes().to_vec()).unwrap_or_default();
        self.events.push(EventKind::MessageUnreadable { seq, epoch: made.epoch, author, reason });
    }
}

fn is_full(error: &DemlsError) -> bool {
    matches!(error, DemlsError::Store(crate::demls::states::StoreError::TooManyStates { .. }))
}

fn processed(work: &BranchWork<'_>, state: &mut DemlsGroup, message: &[u8]) -> Result<Processed, DemlsError> {
    state.process(work.crypto, DemlsMessage::decode(message)?)
}

//! Joining: by a Welcome, or by an external commit to the newest GroupInfo.

use std::sync::Arc;

use group_log::{ClientId, Content, StateId, flags::Flags, fork::BranchEntry};
use openmls::prelude::{KeyPackageBundle, LeafNodeParameters, Welcome};
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{OpenMlsProvider as _, storage::StorageProvider as _};
use rusqlite::Connection;

use super::{
    follow::{NOWHERE, canonical_state},
    roster::tree_of,
    work::{BranchWork, begin},
};
use crate::{
    demls::{DemlsGroup, epoch_in, states::StateChange},
    error::Error,
    event::EventKind,
    groups::common::{
        AcceptedEntry, External, Invitation, Published, encode,
        identity::{Identity, capabilities},
        join_config,
        provider::Provider,
        read_welcome,
    },
    store::{
        BranchWelcome, GroupRecord, IDENTITY, Position, Removal, Resolution, Status,
        branch_entries::{self, KnownEntry},
        namespace,
    },
};

/// Joins by a Welcome. `provider` holds the identity's values: the KeyPackage that the Welcome uses is taken out of them.
///
/// A Welcome without a number is one of a branch: the state that it leads to is provisional, and the log is read from the fork
/// on to learn what becomes of it.
pub(crate) fn join_welcome<'a>(
    db: &'a Connection,
    crypto: &'a RustCrypto,
    provider: &Provider,
    invitation: Invitation,
    old: Option<BranchWork<'a>>,
    policy: group_log::Policy,
    private_handshakes: bool,
) -> Result<BranchWork<'a>, Error> {
    let welcome = read_welcome(&invitation.welcome)?;
    let key_package = take_key_package(provider, &welcome)?;
    let config = join_config(policy, private_handshakes);
    let mut joined = DemlsGroup::join(crypto, &config, welcome, &key_package, invitation.entry.tree.clone())?;
    invitation.check(joined.mls())?;
    let (state, epoch, at) = (invitation.state, invitation.epoch, invitation.position());
    let (provisional, seen) = (invitation.seq == 0, invitation.entry.statement().seen.queued);
    let old = old.map(|old| old.leave_for(&invitation)).transpose()?;
    let mut restarts_roster = false;
    let mut work = match old {
        // What it read on the branch that has lost stays readable until the log says `Stable`.
        Some(mut old) if old.record.status == Status::Waiting => {
            if !provisional && old.record.seq > at.seq {
                // The log has gone on past the state that is only held now: it is followed again from there.
                old.record.advance(at);
            }
            // One that is behind has yet to read the verdicts on its own changes.
            restarts_roster = !provisional && old.record.seq >= at.seq;
            if provisional && !old.states.contains(&old.record.state_id()) {
                old.forget_roster();
            }
            old
        }
        // Messages and what waits to be sent are kept.
        old => {
            let at = if provisional {
                invitation.fork_point.unwrap_or(Position { state: NOWHERE, ..at })
            } else {
                at
            };
            let record = GroupRecord::new(Status::Active, invitation.kind, policy, at);
            let mut work =
                begin(db, crypto, invitation.group, record, old, (!provisional).then_some(invitation.seq))?;
            // A restore brings back Welcomes that were used.
            work.nodes.remove(&state);
            branch_entries::forget(db, &work.group, &state.into())?;
            if let Some(fork) = invitation.fork_point {
                work.put_node(KnownEntry {
                    processed: false,
                    ..canonical_state(fork.state, NOWHERE, fork.epoch, fork.seq)
                })?;
            }
            work
        }
    };
    if provisional {
        let fork_seq = invitation.fork_point.map_or(0, |fork| fork.seq);
        work.fork.welcome = Some(BranchWelcome { state: state.0, fork_seq, is_only_way_in: true });
        work.fork.note_seen(seen);
        work.fork.is_unknown_to_gateway = false;
    } else {
        work.fork.note_in_log();
    }
    // Branch entries that were passed over may be readable now.
    work.fork.delivered = None;
    work.make_room(&state)?;
    work.store(StateChange::new().put(state, None, joined.state()?))?;
    let node = match work.node(&state.into())? {
        Some(known) => KnownEntry { epoch, processed: true, ..known },
        None => {
            let node = canonical_state(state, NOWHERE, epoch, invitation.seq);
            KnownEntry { verdict: node.verdict.filter(|_| !provisional), ..node }
        }
    };
    work.put_node(node)?;
    // This keeps the undecided handshakes. One of them may remove this client again.
    if restarts_roster {
        work.restart_roster(at.seq, tree_of(joined.mls()));
    }
    if work.record.status != Status::Waiting || work.record.seq == invitation.seq || provisional {
        work.record.status = Status::Active;
        work.record.joined_epoch = epoch;
        work.fork.set_current(Some(state));
        work.events.push(EventKind::Joined { epoch });
    }
    Ok(work)
}

impl BranchWork<'_> {
    fn leave_for(mut self, invitation: &Invitation) -> Result<Self, Error> {
        if let Some(from) = self.fork.current().filter(|_| invitation.leaves_branch) {
            self.resolve(Resolution::SetAside);
            self.stand(None)?;
            self.record.status = Status::Waiting;
            self.events.extend((invitation.seq > 0).then_some(EventKind::WentBack { from, to: None }));
        }
        Ok(self)
    }

    /// Keeps the state in which a lost commit has added this client, to read the messages that follow. Returns whether it is held now.
    pub(super) fn open_lost_welcome(&mut self, entry: &BranchEntry, me: &ClientId) -> Result<bool, Error> {
        let Content::Commit(commit) = &entry.content else { return Ok(false) };
        if commit.recipients.iter().all(|to| to.client_id != *me) {
            return Ok(false);
        }
        // A client that holds no state of the log goes by the branch that has added it.
        let (head, added_in) =
            (self.record.state_id(), self.fork.welcome.map(|welcome| StateId(welcome.state)));
        let known = added_in.filter(|_| !self.states.contains(&head)).unwrap_or(head);
        let Some(group_info) = self.verify_group_info(entry, &known)? else { return Ok(false) };
        let Some(accepted) = AcceptedEntry::new(&entry.author, entry.content.clone()) else {
            return Ok(false);
        };
        let tree = group_info.extensions().ratchet_tree().map(|of| of.ratchet_tree().clone());
        // The KeyPackage stays, because the Welcome may still be needed to join.
        let provider = Provider::new(Arc::default(), namespace::values(self.db, IDENTITY)?);
        let joined = read_welcome(&commit.welcome).and_then(|welcome| {
            let key_package = take_key_package(&provider, &welcome)?;
            let config = join_config(self.record.policy(), false);
            let joined = DemlsGroup::join(self.crypto, &config, welcome, &key_package, tree)?;
            accepted.check(joined.mls()).map(|()| joined)
        });
        let Ok(mut joined) =
            joined.inspect_err(|error| tracing::debug!(%error, "a lost Welcome is unusable"))
        else {
            return Ok(false);
        };
        let state = entry.id().as_state();
        self.make_room(&state)?;
        self.store(StateChange::new().put(state, None, joined.state()?))?;
        Ok(true)
    }

    /// Whether this client acts in `state` or in one that follows it.
    pub(crate) fn stands_after(&self, state: &StateId) -> bool {
        self.fork.current().is_some_and(|current| self.descends(&current, state))
    }

    /// Moves the position in the log to the commit that has added this client on a branch.
    pub(crate) fn skip_to_addition(&mut self, at: Position) -> Result<(), Error> {
        if self.record.seq < at.seq && self.stands_after(&at.state) {
            let parent = self.nodes.get(&at.state).map_or(NOWHERE, |node| node.parent);
            self.put_node(canonical_state(at.state, parent, at.epoch, at.seq))?;
            self.record.advance(at);
            self.note_member_in_log(&at.state);
            self.rebase_roster(&at.state, at.seq)?;
        }
        Ok(())
    }

    /// The log has this client as a member in `state`. That does not count if its branch removes and adds it again further on.
    pub(super) fn note_member_in_log(&mut self, state: &StateId) {
        let added = self.fork.only_way_in().map(|welcome| StateId(welcome.state));
        if !added
            .is_some_and(|added| added != *state && self.descends(&added, state) && self.stands_after(&added))
        {
            self.fork.note_in_log();
        }
    }

    /// Whether the log's commit `message` only repeats a removal of this client by a branch that has added it again. The client then waits like
    /// anybody who was added there, and keeps its states and its position, because the log may have only a part of that branch so far.
    pub(super) fn awaits_return(&self, message: &[u8], me: &ClientId) -> bool {
        let Some(added) = self.fork.welcome.map(|welcome| StateId(welcome.state)) else { return false };
        let is_removed_again = |removal: &Removal| {
            removal.member.0 == me.as_bytes() && self.descends(&StateId(removal.commit), &added)
        };
        let is_undecided = self.nodes.get(&added).is_some_and(|node| node.verdict.is_none());
        Flags::of(message).has(Flags::REPEATS_REMOVALS)
            && !(self.record.has_new_leaf || self.record.leaving)
            && !self.fork.removals.iter().any(is_removed_again)
            && (is_undecided || self.decided_roster().is_some_and(|log| log.awaits(me)))
    }

    /// Whether `state` lies on a branch beyond a commit that has removed this client.
    pub(crate) fn is_after_removal(&self, state: &StateId) -> bool {
        let Some(current) = self.fork.current().filter(|_| !self.states.contains(state)) else {
            return false;
        };
        let mut line = self.line(state).filter_map(|at| self.nodes.get(&at));
        line.any(|node| self.removes_own_leaf(node, &current))
    }

    /// Whether a commit removes this client from `state`. Only such a commit is processed without giving a new state.
    pub(super) fn removes_own_leaf(&self, commit: &KnownEntry, state: &StateId) -> bool {
        commit.parent == *state && commit.processed && !self.states.contains(&commit.id.as_state())
    }
}

/// The KeyPackage that a Welcome is for. One that is used once is deleted.
fn take_key_package(provider: &Provider, welcome: &Welcome) -> Result<KeyPackageBundle, Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("joining by a Welcome", e);
    let storage = provider.storage();
    for secrets in welcome.secrets() {
        let reference = secrets.new_member();
        let found: Option<KeyPackageBundle> = storage.key_package(&reference).map_err(|e| failed(&e))?;
        let Some(bundle) = found else { continue };
        if !bundle.key_package().last_resort() {
            storage.delete_key_package(&reference).map_err(|e| failed(&e))?;
        }
        return Ok(bundle);
    }
    Err(failed(&"it matches none of this client's KeyPackages"))
}

/// Joins by an external commit: the state after it is held, and pending until the log has the commit. Returns that state, too.
pub(crate) fn join_external<'a>(
    db: &'a Connection,
    crypto: &'a RustCrypto,
    me: &Identity,
    external: External,
    Published { group_info, tree }: Published,
    private_handshakes: bool,
) -> Result<(StateId, BranchWork<'a>), Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("joining by an external commit", e);
    let epoch = epoch_in(&group_info).ok_or_else(|| failed(&"the GroupInfo does not name its dmls_epoch"))?;
    let leaf = LeafNodeParameters::builder().with_capabilities(capabilities(me.ciphersuite())).build();
    let config = join_config(external.policy, private_handshakes);
    let mut join = DemlsGroup::join_external(
        crypto,
        me.signer(),
        &config,
        group_info,
        Some(tree),
        &epoch,
        me.credential(),
        leaf,
    )?;
    let group_info = encode(&join.next.group_info(crypto, me.signer(), true)?)?;
    let (state, record) = external.record(join.message, group_info);
    let old = BranchWork::load(db, crypto, &external.group)?;
    let mut work = begin(db, crypto, external.group, record, old, Some(external.seq + 1))?;
    work.fork.may_owe_unseen = true;
    work.make_room(&external.state)?;
    work.put_node(canonical_state(external.state, NOWHERE, external.epoch, external.seq))?;
    // Or a `Stable` entry in front of the commit would delete its state, as one that comes from nowhere.
    let own = canonical_state(state, external.state, external.epoch + 1, 0);
    work.put_node(KnownEntry { is_own: true, processed: false, verdict: None, ..own })?;
    work.store(StateChange::new().put(state, Some(external.state), join.next.state()?))?;
    Ok((state, work))
}

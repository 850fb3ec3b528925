//! Getting a state of a group: by creating the group, by an external commit, or by a Welcome.

use std::sync::Arc;

use group_log::{
    GroupId, GroupKind, Policy, StateId,
    merge::{Act, Person},
    person::person_of,
};
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use public_group::Suite;
use rusqlite::Connection;

use super::{Base, Work};
use crate::{
    error::Error,
    groups::{
        common::{External, Invitation, identity::Identity, provider::Provider, substitute},
        demls::{self, BranchWork},
        mls::{self, GroupWork},
    },
    intents::Action,
    model::{
        Committed, ExternalJoinReason, LeftReason, Roster, SharedName, Values,
        timeline::{Change, ChangeKind},
    },
    store::{
        GroupRecord, IDENTITY, OutboxItem, Provenance, Resync, Status, conversations, groups, namespace,
        timeline,
    },
};

impl<'a> Work<'a> {
    /// Makes the first state of a group, and returns it; it is pending until the log has its create entry.
    pub(crate) fn create(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        me: &Identity,
        group: GroupId,
        kind: GroupKind,
        policy: Policy,
        private: bool,
    ) -> Result<(StateId, Self), Error> {
        let (state, mut work) = if kind == GroupKind::Demls {
            let (state, work) = demls::create(db, crypto, me, group, policy, private)?;
            (state, Work::Branching(work))
        } else {
            let provider = Provider::new(Arc::clone(crypto), Values::default());
            let (state, work) = mls::create(provider, me, group, kind, policy, private)?;
            (state, Work::Single(work))
        };
        work.record.provenance =
            Some(Provenance { creator: me.client_id().into(), has_verified_leaves: !private });
        Ok((state, work))
    }

    /// Joins by an external commit. Returns the state after it, which is held, and pending until the log has the commit.
    pub(crate) fn join_external(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        me: &Identity,
        external: External,
        private: bool,
        reason: ExternalJoinReason,
    ) -> Result<(StateId, Self), Error> {
        let (mut known, policy) = Work::last_known(db, crypto, &external.group)?;
        let is_new_stay = begin_stay(db, &external.group, false, false)?;
        // A gateway lets such a device join by itself once the log has its branch, and with it the verdicts on its changes.
        let is_judged = !matches!(reason, ExternalJoinReason::Requested | ExternalJoinReason::Unvouched)
            && groups::read_record(db, &external.group)?
                .is_some_and(|of| of.has_yet_to_enter_log() && !of.has_unverified_leaves());
        let published = external.read()?;
        let [theirs, ours] =
            [published.group_info.ciphersuite(), me.ciphersuite()].map(|suite| Suite::describe(suite.into()));
        if theirs != ours {
            return Err(Error::Invalid(format!(
                "the group has the cipher suite {theirs}, and this device has {ours}; set up a device with {theirs}, and keep the old one until it has joined"
            )));
        }
        let vouches = |known: &Resync| known.members.vouches_for(&**crypto, &published);
        if reason != ExternalJoinReason::Unvouched
            && let Some(known) = known.as_mut().filter(|known| !vouches(known))
        {
            let first = Work::load(db, crypto, &external.group, None)?.map(|work| work.first_on_branch());
            *known = first.transpose()?.flatten().filter(vouches).ok_or_else(Error::foreign_state)?;
        }
        if !external.is_awaited {
            reason.check(&published.tree, me)?;
        }
        ::demls::public_keys::check_external_pub(&published.group_info)
            .map_err(|e| Error::mls("joining by an external commit", e))?;
        let (state, mut work) = if external.kind == GroupKind::Demls {
            let (state, work) = demls::join_external(db, crypto, me, external, published, private)?;
            (state, Work::Branching(work))
        } else {
            let old = GroupWork::load(db, crypto, &external.group)?;
            let provider = Provider::new(Arc::clone(crypto), Values::default());
            let (state, work) = mls::join_external(provider, me, external, published, old, private)?;
            (state, Work::Single(work))
        };
        work.load_intents(db)?;
        if is_judged {
            let branches = work.branching()?;
            branches.leave_removals_to_others(None);
            // This device could not read its branch to the end, where they may have been undone. The gateway lists those that are due.
            branches.fork.inherited_removals.clear();
            work.intents.restart();
        } else {
            work.intents.resync();
        }
        work.record.resync = known;
        work.record.join_reason = Some(reason);
        work.record.joined_ms = timeline::now_ms().unsigned_abs();
        work.record.unconfirmed |= reason == ExternalJoinReason::Invited && is_new_stay;
        work.tell_longer_retention(policy.unwrap_or_default());
        Ok((state, work))
    }

    /// Joins by a Welcome. Returns whether that has used up the KeyPackage that it is for.
    pub(crate) fn join_welcome(
        db: &'a Connection,
        crypto: &'a Arc<RustCrypto>,
        invitation: Invitation,
        policy: Policy,
        private: bool,
    ) -> Result<(bool, Self), Error> {
        let (known, old_policy) = Work::last_known(db, crypto, &invitation.group)?;
        let known = known.filter(|_| !invitation.leaves_branch);
        let is_removed_on_branch = invitation.leaves_branch && invitation.seq == 0;
        let (me, statement) = (timeline::own_id(db)?, invitation.entry.statement());
        let is_invited = Person::named(&me).is_some_and(|me| statement.acts.contains(&Act::Invite(me)));
        let is_new_stay = begin_stay(db, &invitation.group, is_removed_on_branch, is_invited)?;
        let (seq, before) = (invitation.seq, namespace::values(db, IDENTITY)?);
        let joined_ms = invitation.entry.accepted_ms.unwrap_or_else(|| timeline::now_ms().unsigned_abs());
        let (inviter, shows_leaves) = (invitation.entry.author.clone(), invitation.entry.shows_leaves());
        let provenance = invitation.entry.provenance(invitation.provenance.clone(), invitation.epoch);
        let provider = Provider::new(Arc::clone(crypto), before.clone());
        // Such a client skips no entry, so it learns what becomes of its changes on branches.
        let reads_on = invitation.leaves_branch
            || groups::read_record(db, &invitation.group)?
                .is_some_and(|record| record.status == Status::Waiting || record.moves_to_new_leaf());
        let (after, mut work) = if invitation.kind == GroupKind::Demls {
            let old = BranchWork::load(db, crypto, &invitation.group)?;
            let work = demls::join_welcome(db, crypto, &provider, invitation, old, policy, private)?;
            (provider.values(), Work::Branching(work))
        } else {
            let old = GroupWork::load(db, crypto, &invitation.group)?;
            let (after, work) = mls::join_welcome(provider, invitation, old, policy, private)?;
            (after, Work::Single(work))
        };
        work.load_intents(db)?;
        if reads_on {
            work.intents.restart()
        } else {
            work.intents.resync()
        }
        (work.record.leaving, work.record.is_declined) = (false, false);
        if is_new_stay {
            let leave = work.intents.keys(|intent| intent.action == Action::Leave);
            work.intents.complete(&leave, &Committed::NothingToDo, None);
            work.outbox.retain(OutboxItem::is_message);
        }
        if let Some(known) = known {
            // Anybody can make a Welcome from a published KeyPackage, and this one replaces a state that was held.
            let vouched = work.look(|mls| known.members.vouches_for_state(mls).then(|| Roster::of(mls)))?;
            work.record.resync = Some(known);
            let members = vouched.ok_or_else(Error::foreign_state)?;
            if let Work::Branching(work) = &work {
                work.note_unseen_departures(&members, work.record.joined_epoch)?;
            }
            work.finish_resync(seq, &members);
        }
        work.record.provenance = provenance.or(work.record.provenance.take());
        let is_by_own_device =
            shows_leaves && !work.record.has_unverified_leaves() && person_of(&inviter.0) == person_of(&me);
        work.record.unconfirmed |= is_new_stay && !is_by_own_device;
        if is_new_stay && !is_by_own_device {
            let subject = person_of(&me).into();
            work.note_changes([Change { kind: ChangeKind::Joined, subject, by: inviter.0.clone() }]);
        }
        work.record.inviter = Some(inviter);
        work.record.joined_ms = joined_ms;
        work.tell_longer_retention(old_policy.unwrap_or_default());
        namespace::write(db, IDENTITY, &before, &after)?;
        Ok((before != after, work))
    }

    /// The members of the last state that this client held, if it is still a member; and the policy, if it knows the group at all.
    fn last_known(
        db: &Connection,
        crypto: &Arc<RustCrypto>,
        group: &GroupId,
    ) -> Result<(Option<Resync>, Option<Policy>), Error> {
        let Some(work) = Work::load(db, crypto, group, None)? else { return Ok((None, None)) };
        Ok((work.last_held()?, Some(work.record.policy())))
    }

    fn describe(&self, mls: &MlsGroup) -> Resync {
        let public_state = substitute::public_state(mls).unwrap_or_default();
        Resync { seq: self.record.seq, members: Roster::of(mls), public_state }
    }

    /// The state of the Welcome, for a member of only a branch. That branch may have removed all members of the log since.
    fn first_on_branch(&self) -> Result<Option<Resync>, Error> {
        let Work::Branching(work) = self else { return Ok(None) };
        let Some(welcome) = work.fork.only_way_in() else { return Ok(None) };
        work.look_if_held(&StateId(welcome.state), |mls| self.describe(mls))
    }

    /// The last state that this client held, if it is still a member.
    pub(crate) fn last_held(&self) -> Result<Option<Resync>, Error> {
        let describe = |mls: &MlsGroup| self.describe(mls);
        let held = match self {
            _ if !matches!(self.record.status, Status::Active | Status::Stuck { .. }) => None,
            Work::Single(work) => work.mls.as_ref().map(describe),
            Work::Branching(work) => match work.fork.current() {
                Some(current) => work.look_if_held(&current, describe)?,
                None => None,
            },
        };
        Ok(held.or_else(|| self.record.resync.clone()))
    }
}

impl Base {
    /// Begins with a new state of a group, in place of what there was. What waits to be sent is kept.
    pub(crate) fn begin(group: GroupId, mut record: GroupRecord, old: Option<&Base>) -> Self {
        let mut outbox = Vec::new();
        if let Some(old) = old {
            record.next_item = old.record.next_item;
            record.former_members.clone_from(&old.record.former_members);
            record.rekeyed.clone_from(&old.record.rekeyed);
            record.unconfirmed = old.record.unconfirmed;
            record.is_declined = old.record.is_declined && !old.record.has_ended();
            record.is_forgotten = old.record.is_forgotten && !old.record.has_ended();
            record.last_stay_end = match old.record.status {
                Status::Left(LeftReason::NeverJoined) => old.record.last_stay_end,
                Status::Left(LeftReason::RemovedUnseen) => old.record.seq,
                // One commit can end a stay and begin the next.
                _ if old.record.has_ended() => old.record.seq.saturating_sub(1),
                _ => old.record.last_stay_end,
            };
            record.inviter.clone_from(&old.record.inviter);
            record.provenance.clone_from(&old.record.provenance);
            if old.record.has_ended() && record.may_branch() {
                // It has missed the verdicts on the names of its last stay, and must not make a rejected one valid by telling it.
                record.name = old.record.name.clone().map(SharedName::unverified);
            } else {
                record.name.clone_from(&old.record.name);
                record.skipped_versions.clone_from(&old.record.skipped_versions);
                record.provisional_names.clone_from(&old.record.provisional_names);
            }
            record.number_after(&old.record);
            outbox.clone_from(&old.outbox);
        }
        let mut base = Base::new(group, record, outbox);
        base.keep_messages();
        // A DeMLS group skips entries only in some cases.
        if !base.record.may_branch() {
            base.abandon_provisional_names();
        }
        base
    }
}

/// Returns whether joining begins a new stay in the group, which needs the user's consent again. A branch that has removed this client,
/// or a new invitation, ends a stay only if the client has asked to leave.
fn begin_stay(
    db: &Connection,
    group: &GroupId,
    is_removed_on_branch: bool,
    is_invited: bool,
) -> Result<bool, Error> {
    let has_left = |record: &GroupRecord| {
        record.leaving && (is_invited || (is_removed_on_branch && !record.has_new_leaf))
    };
    let is_new = groups::read_record(db, group)?.is_none_or(|record| record.has_ended() || has_left(&record));
    if is_new {
        conversations::begin_stay(db, &group.into())?;
    }
    Ok(is_new)
}

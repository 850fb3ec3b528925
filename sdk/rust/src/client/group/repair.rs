//! The step that repairs a DeMLS group: one commit makes the owed removals, and moves the tree towards the roster.
//!
//! The gateway can prevent an addition, because it knows of blocks and revocations. It cannot add a person, but names a person's devices.

use group_log::{person::person_of, roles::Right};

use super::{
    GroupDriver,
    drive::{Flow, Run},
    revoked::Listed,
};
use crate::{
    client::lock,
    error::Error,
    groups::{
        common::{self, draft::Built, work::Work},
        demls,
    },
    intents::{Goal, Removals},
    limits::{GONE_WAIT, OWED_DEVICES_WAIT, REPAIR_ATTEMPTS},
    model::MemberId,
    store::Repairs,
};

/// This process's attempts at the same repairs.
#[derive(Default)]
pub(super) struct Attempts {
    of: Repairs,
    count: u8,
    /// The last one has led to no commit, so other work does not wait for the next.
    has_stalled: bool,
}

/// Repairs for which a run could build no commit.
pub(super) struct Stalled {
    of: Repairs,
    holds_messages: bool,
    pub(super) is_unanswered: bool,
}

impl GroupDriver<'_> {
    /// What a run can do about the excluded leaves, and whether it should try to add devices or set roles.
    pub(super) fn open_repairs(&self, repairs: &Repairs, run: &Run) -> (Removals, bool) {
        if repairs.is_empty() {
            return (Removals::None, false);
        }
        let stalled = run.stalled.as_ref().filter(|stalled| stalled.of == *repairs);
        let excluded = match stalled {
            None if !repairs.remove.is_empty() => Removals::Make,
            Some(stalled) if stalled.holds_messages => Removals::Wait,
            _ => Removals::None,
        };
        (
            excluded,
            (repairs.roles || !repairs.add.is_empty()) && stalled.is_none() && self.completes(repairs, run),
        )
    }

    fn completes(&self, repairs: &Repairs, run: &Run) -> bool {
        let is_spent = {
            let state = self.state();
            let tried = lock(&state.repairs);
            let may_retry = matches!(run.goal, Goal::Changes | Goal::Everything) || !tried.has_stalled;
            tried.of == *repairs && (tried.count >= REPAIR_ATTEMPTS || !may_retry)
        };
        !is_spent && self.adds_new_devices()
    }

    fn note_attempt(&self, repairs: &Repairs, built: Built) {
        let state = self.state();
        let mut tried = lock(&state.repairs);
        if tried.of != *repairs {
            *tried = Attempts { of: repairs.clone(), ..Attempts::default() };
        }
        tried.has_stalled = built == Built::Settled;
        tried.count = tried.count.saturating_add((!tried.has_stalled).into());
    }

    pub(super) async fn repair(&self, run: &mut Run) -> Result<Flow, Error> {
        let me = self.client_id();
        let (repairs, owed, unread, mut siblings, is_permitted, may_invite, mut wanted) =
            self.with(|work| {
                // The committer counts as the inviter.
                let adds = !work.is_unanswered(&self.committer(run));
                let work = work.branching()?;
                let removed: Vec<_> = work.intents.open().filter_map(|row| row.action.removes()).collect();
                let wanted = work
                    .fork
                    .repairs
                    .add
                    .iter()
                    .filter(|id| adds && !removed.iter().any(|target| target.covers(&id.0)));
                let (wanted, owed): (Vec<_>, _) = (wanted.cloned().collect(), demls::owed_removals(work, me));
                Ok((
                    work.fork.repairs.clone(),
                    owed,
                    work.owed_unread(),
                    work.siblings_of_owed()?,
                    work.may_remove_excluded(me)?,
                    work.look(common::roles::of)?
                        .is_none_or(|roles| roles.check(me.as_bytes(), Right::Add).is_ok()),
                    wanted,
                ))
            })?;
        let (is_owed, completes) = (owed.0 == Removals::Make, self.completes(&repairs, run));
        wanted.retain(|_| completes);
        self.retain_addable(&mut wanted)?;
        siblings.retain(|id| is_owed && id != me.as_bytes());
        let wait = if is_owed || matches!(run.goal, Goal::Changes | Goal::Everything) {
            OWED_DEVICES_WAIT
        } else {
            GONE_WAIT
        };
        let undecided = self.with_branches(|work| Ok(work.undecided_handshake_ids()))?;
        let lacking = self.lacked_by_gateway(&undecided).await?;
        if is_permitted
            && !lacking.is_empty()
            && self.with_branches(|work| Ok(work.repeat_own_removals(&lacking)))?
        {
            return Ok(Flow::Next);
        }
        let needs_list =
            !(wanted.is_empty() && unread.is_empty() && siblings.is_empty() && lacking.is_empty());
        let listed = match is_permitted && !needs_list {
            true => Some(Listed::default()),
            false => self.list_revoked(run, &wanted, wait).await?,
        };
        let is_listed = listed.is_some();
        // A gateway lists nothing for a state that it lacks. No commit would be submitted, so no refusal would reveal that.
        if !is_listed && !is_permitted && Box::pin(self.check_gateway_behind()).await? {
            return Ok(Flow::Next);
        }
        let Listed { revoked, new_devices, repeatable } = listed.unwrap_or_default();
        // Such a leaf holds its person's place until the new device is added.
        siblings.retain(|id| new_devices.iter().all(|new| person_of(&new.0) != person_of(id)));
        // A person who has replaced all invited devices gets the new ones, which the roster does not name.
        let is_wanted = |id: &MemberId| {
            wanted.contains(id)
                || (may_invite && wanted.iter().any(|of| person_of(&of.0) == person_of(&id.0)))
        };
        let mut devices: Vec<_> = repeatable.into_iter().filter(is_wanted).collect();
        // A member that joined after the fork trusts the gateway about the removal, and so about the successor.
        devices.extend(new_devices.into_iter().filter(|id| unread.contains(person_of(&id.0))));
        let claimed = self.claim_new_devices(devices, wait).await?;
        let is_answered = is_listed && claimed.is_some();
        let built = self.with(|work| {
            let Work::Branching(branching) = work else { return Ok(None) };
            // The log may have advanced meanwhile.
            if demls::owed_removals(branching, me) != owed
                || branching.fork.repairs != repairs
                || branching.undecided_handshake_ids() != undecided
                || branching.record.pending.is_some()
            {
                return Ok(None);
            }
            let (mut draft, holds_messages) = branching.draft_repair(
                if is_owed { owed.1.clone() } else { Vec::new() },
                (&revoked, &lacking),
                me,
            )?;
            // Devices that have joined since the fork go too. Older clients would take a later removal for another one of the person.
            let late = revoked.iter().filter(|leaf| siblings.contains(&leaf.client));
            let late = branching.look(|mls| common::due_leaves(mls, late))?;
            draft.due.extend(&late);
            draft.repeated.extend(late);
            let mut draft = self.with_devices(work, draft, claimed.unwrap_or_default())?;
            // The next admin may be among the new devices.
            let has_roles = work.look(common::roles::of)?.is_some();
            draft.intent.update =
                completes && (draft.intent.update || (has_roles && !draft.intent.add.is_empty()));
            let built = work.commit_draft(&draft, &self.committer(run))?;
            if is_answered && built == Built::Settled {
                work.branching()?.give_up(&wanted, me)?;
            }
            Ok(Some((built, holds_messages)))
        });
        let built = match built {
            // A device or a role that does not fit must not delay a removal.
            Err(error) if !error.may_succeed_later() && completes && self.pause_new_devices() => {
                tracing::debug!(%error, "a repair cannot add its devices or set its roles");
                None
            }
            built => built?,
        };
        if let Some((built, holds_messages)) = built {
            self.note_attempt(&repairs, built);
            run.stalled = (built == Built::Settled).then_some(Stalled {
                of: repairs,
                holds_messages,
                is_unanswered: !is_answered,
            });
        }
        Ok(Flow::Next)
    }
}

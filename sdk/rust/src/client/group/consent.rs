//! Invitations that wait for the user's answer, on this device or on another.

use concordat_proto::log::v1::{OwnGroup, Participation};
use group_log::{GroupId, person::person_of};

use super::{GroupDriver, unseen_removal::Log};
use crate::{
    client::{Client, Retries, Scope},
    error::{Error, unless_damaged},
    intents::Action,
    model::{ExternalJoinReason, LeftReason, Roster},
    store::{GroupRecord, Status, account, groups, intents, timeline},
};

/// A group that this client was added to, and that the user has neither accepted nor declined.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invitation {
    /// The group.
    pub group: GroupId,
    /// The client that submitted the commit which added this one, as the gateway authenticated it. Empty if
    /// it is not known.
    pub inviter: Vec<u8>,
}

impl Client {
    /// Returns the invitations that await [`confirm_group`](Client::confirm_group) or
    /// [`decline`](Client::decline). While an invitation is pending, this client is already a member and
    /// stores the group's messages.
    pub fn invitations(&self) -> Result<Vec<Invitation>, Error> {
        let mut waiting = Vec::new();
        for group in self.group_ids()? {
            if unless_damaged(self.driver(&group).awaits_answer())?.unwrap_or(false) {
                let inviter = self.inviter(&group)?.unwrap_or_default();
                waiting.push(Invitation { group, inviter });
            }
        }
        Ok(waiting)
    }

    /// Returns the client that submitted the commit which added this one, as the gateway authenticated it.
    pub fn inviter(&self, group: &GroupId) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.driver(group).record()?.inviter.map(|id| id.0))
    }

    /// Returns whether the user has consented to this group by creating it, sending a message to it, or
    /// calling [`confirm_group`](Client::confirm_group). Membership alone does not imply consent, because
    /// anyone can add this client to their own group.
    pub fn is_confirmed(&self, group: &GroupId) -> Result<bool, Error> {
        Ok(!self.driver(group).record()?.unconfirmed)
    }

    /// Records that the user has accepted the invitation to a group. A running client or
    /// [`resume_account`](Client::resume_account) syncs this to the person's other devices.
    pub fn confirm_group(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).confirm_group()
    }

    /// Declines an invitation: [leaves](Client::leave) the group with all devices and deletes the messages
    /// that have come with it. Those of an earlier membership stay.
    pub async fn decline(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).decline().await
    }
}

impl GroupDriver<'_> {
    /// Whether the group is an invitation that the user can still accept or decline.
    pub(crate) fn awaits_answer(&self) -> Result<bool, Error> {
        let record = self.record()?;
        let is_member = matches!(record.shown_status(), Status::Active | Status::Stuck { .. });
        Ok(record.unconfirmed
            && !record.is_declined
            && is_member
            && !self
                .with_store(|store| intents::read(store.db(), Some(self.group)))?
                .iter()
                .any(|intent| intent.action == Action::Leave))
    }

    fn confirm_group(&self) -> Result<(), Error> {
        let record = self.record()?;
        if record.unconfirmed {
            self.store_answer(Answer::Accepted, &record)?;
            self.share_consent(record.seq)?;
        }
        Ok(())
    }

    pub(super) fn share_consent(&self, seq: u64) -> Result<(), Error> {
        // A client that was added on a branch has no entry to name yet. It finds the invitation when it reads
        // the account.
        if seq == 0 {
            Ok(())
        } else {
            self.account().store_intent(Action::Accept { group: self.group.as_bytes().to_vec(), seq })
        }
    }

    /// Whether a stored acceptance is still for the present invitation. After a restore, its position may be one of a later invitation.
    pub(crate) async fn is_acceptance_current(&self) -> Result<bool, Error> {
        let Ok(record) = self.record() else { return Ok(true) };
        if record.unconfirmed {
            return Ok(false);
        }
        Ok(match self.compare_log(&record).await? {
            Log::Same => true,
            Log::Replaced => false,
            Log::Unknown => {
                let (own, _) = self.account().own_group(self.group).await?;
                !own.is_some_and(|own| is_later_invitation(&own, &record))
            }
        })
    }

    async fn decline(&self) -> Result<(), Error> {
        if self.damage()?.is_some() {
            self.client.write_timeline(|db| timeline::forget_stay(db, &self.group.into()))?;
            return self.keep_only_messages().await;
        }
        // The answer is for this stay, even if the next one begins while the call waits.
        let record = self.record()?;
        // Before leaving, because the caller may not wait for the end.
        self.store_answer(Answer::Declined, &record)?;
        self.leave().await?;
        // In a group that was accepted earlier, messages have been stored meanwhile.
        self.store_answer(Answer::Declined, &record)
    }

    /// Applies an answer to the stay that `of` belongs to, unless another one has begun since. Declining deletes the messages that have come
    /// with the invitation.
    fn store_answer(&self, answer: Answer, of: &GroupRecord) -> Result<(), Error> {
        let has_deleted = self.client.write_timeline(|db| {
            let Some(mut record) = groups::read_record(db, self.group)?.filter(|now| is_same_stay(now, of))
            else {
                return Ok(false);
            };
            record.unconfirmed &= answer == Answer::Declined;
            record.is_declined = record.unconfirmed;
            groups::write_record(db, self.group, &record)?;
            Ok::<_, Error>(answer == Answer::Declined && timeline::forget_stay(db, &self.group.into())?)
        })?;
        self.client.announce(self.group, Scope::State);
        if has_deleted {
            self.client.announce(self.group, Scope::Timeline);
        }
        self.wake();
        Ok(())
    }

    /// Applies the person's answer to an invitation. `unanswered` is the group's record from before the list was requested, if it was an
    /// invitation then. The list is at least as new as that record, but may be older than the present one.
    pub(crate) async fn follow_answer(
        &self,
        own: &OwnGroup,
        unanswered: Option<&GroupRecord>,
    ) -> Result<(), Error> {
        let Ok(record) = self.record() else { return Ok(()) };
        let seems_old = matches!(record.status, Status::Left(_)) && own.since_seq <= record.seq;
        if seems_old && is_later_invitation(own, &record) && self.compare_log(&record).await? == Log::Replaced
        {
            return self.rewind_before(own.since_seq);
        }
        if !record.unconfirmed {
            // This device accepted the invitation, and the service does not know yet.
            let is_unknown =
                own.participation() == Participation::Member && !own.unanswered_inviter.is_empty();
            let is_this_stay = own.since_seq > record.last_stay_end && own.since_seq <= record.seq;
            let shares = is_unknown
                && is_this_stay
                && record.status == Status::Active
                && self.compare_log(&record).await? == Log::Same;
            return if shares { self.share_consent(record.seq) } else { Ok(()) };
        }
        let Some(before) = unanswered.filter(|before| is_same_stay(before, &record)) else { return Ok(()) };
        if !is_on_branch(before) {
            return self.apply_listed(own, before, false);
        }
        // The log has no entry of this stay yet that could be compared with the list.
        match answer_to_last_stay(own).filter(|_| own.since_seq > record.last_stay_end && record.takes_part())
        {
            Some(Answer::Accepted) if own.participation() == Participation::Member => {
                self.store_answer(Answer::Accepted, before)
            }
            Some(_) => match self.catch_up(0).await {
                Ok(()) if !is_on_branch(&self.record()?) => self.account().doubt_account(),
                Err(error) if error.is_storage() => Err(error),
                _ => Ok(()),
            },
            None => Ok(()),
        }
    }

    /// Before a Welcome of the log replaces what this client has: the person may have answered the last invitation while this device was
    /// offline, or the stay may have ended in entries that it cannot read.
    pub(super) async fn follow_earlier_answer(&self, leaves_branch: bool) -> Result<(), Error> {
        let Ok(record) = self.record() else { return Ok(()) };
        // A member that can read on needs no Welcome.
        let is_out_of_place =
            !leaves_branch && matches!(record.status, Status::Active | Status::Stuck { .. });
        let is_unjoined = record.status == Status::Joining
            && record.inviter.is_some()
            && record.join_reason != Some(ExternalJoinReason::Resync);
        let is_open =
            (record.unconfirmed || is_unjoined) && (record.has_ended() || record.has_lost_its_place());
        if !is_on_branch(&record) && (is_open || (is_out_of_place && self.account().asks())) {
            self.ask_for_answer(is_out_of_place).await?;
        }
        Ok(())
    }

    /// Asks the service about the person's stay in this group, and applies what it says. `is_out_of_place` means that the client cannot
    /// read on from its position. Fails only if asking may succeed later.
    pub(super) async fn ask_for_answer(&self, is_out_of_place: bool) -> Result<Listing, Error> {
        let record = self.record()?;
        match self.account().own_group(self.group).await {
            Ok((Some(own), _)) => {
                self.apply_listed(&own, &record, is_out_of_place).map(|()| Listing::Found(own))
            }
            Ok((None, true)) => Ok(Listing::Absent),
            Err(error) if error.is_temporary() => Err(error),
            Ok((None, false)) | Err(_) => Ok(Listing::Unknown),
        }
    }

    /// After the Welcome of the entry `seq` has brought a removed device back: if its person has stayed throughout, their answer still
    /// holds. Only in a verified group does the service see that. Without the service, the user is asked.
    pub(super) async fn follow_continued_stay(&self, seq: u64) -> Result<(), Error> {
        let record = self.record()?;
        let is_verified = record.provenance.as_ref().is_some_and(|of| of.has_verified_leaves);
        if !(record.unconfirmed && is_verified && self.account().asks()) {
            return Ok(());
        }
        // A person stays only through another device. A service without access control sees no removals, so its list cannot rule that out.
        let me = self.client_id().as_bytes();
        let is_other_device = |id: &&[u8]| *id != me && person_of(id) == person_of(me);
        if !self
            .with(|work| Ok(work.look(Roster::of).is_ok_and(|all| all.ids().iter().any(is_other_device))))?
        {
            return Ok(());
        }
        let listed = self.client.context(Retries::Never).account().own_group(self.group).await;
        let Ok((Some(own), _)) = listed else { return Ok(()) };
        if own.participation() != Participation::Member || !(1..seq).contains(&own.since_seq) {
            return Ok(());
        }
        self.with(|work| {
            work.record.last_stay_end = work.record.last_stay_end.min(own.since_seq - 1);
            Ok(())
        })?;
        self.apply_listed(&own, &self.record()?, false)
    }

    fn apply_listed(&self, own: &OwnGroup, record: &GroupRecord, is_out_of_place: bool) -> Result<(), Error> {
        // One commit can end a stay and begin the next.
        let seq = record.seq.saturating_sub(record.has_new_leaf.into());
        let is_in_use = !record.unconfirmed && record.status != Status::Joining;
        let is_over = own.since_seq > seq || (!is_in_use && own.participation() != Participation::Member);
        let is_invited_again = is_in_use && is_later_invitation(own, record);
        let now = self.record()?;
        let cannot_read = (is_out_of_place && now.takes_part() && now.seq == record.seq)
            || (record.has_lost_its_place() && now.has_lost_its_place());
        // Such a device would never see its removal, and would carry its answer and its outbox into the next stay.
        if (is_over || is_invited_again) && cannot_read && self.account().asks() {
            self.find_removed()?;
            if is_invited_again {
                self.rewind_before(own.since_seq)?;
            }
        }
        match answer_at(own, record.last_stay_end, seq).filter(|_| !is_in_use) {
            Some(Answer::Declined) if record.is_declined => Ok(()),
            Some(answer) => self.store_answer(answer, record),
            None => Ok(()),
        }
    }

    /// Whether this device should join a group of its person. After it was removed or has forgotten the
    /// group, it stays out until the person is added again.
    pub(crate) fn is_missing(&self, own: &OwnGroup) -> bool {
        let known_until = match self.record() {
            Ok(record) if record.status == Status::Left(LeftReason::NeverJoined) => None,
            Ok(record) if matches!(record.status, Status::Left(_)) => Some(record.seq),
            Err(Error::UnknownGroup) => {
                match self.with_store(|store| account::forgotten_at(store.db(), self.group)) {
                    Ok(seq) => seq,
                    Err(_) => return false,
                }
            }
            _ => return false,
        };
        own.participation() == Participation::Member && known_until.is_none_or(|seq| own.since_seq > seq)
    }
}

/// What the list of the person's groups says about one.
pub(super) enum Listing {
    Found(OwnGroup),
    Absent,
    /// The list was refused, or the group may be in a cell that is unavailable.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Accepted,
    Declined,
}

/// The answer to the stay that began after the entry `after` and includes the entry `seq`. A stay that began earlier is not this device's
/// present one, even if the service has not seen its end, as in an opaque group.
fn answer_at(own: &OwnGroup, after: u64, seq: u64) -> Option<Answer> {
    let (since_seq, answer) =
        match own.earlier.iter().find(|stay| (stay.since_seq..stay.until_seq).contains(&seq)) {
            Some(stay) => {
                (stay.since_seq, if stay.is_accepted { Answer::Accepted } else { Answer::Declined })
            }
            None => (own.since_seq, answer_to_last_stay(own)?),
        };
    (after < since_seq && since_seq <= seq).then_some(answer)
}

fn answer_to_last_stay(own: &OwnGroup) -> Option<Answer> {
    match own.participation() {
        _ if own.unanswered_inviter.is_empty() => Some(Answer::Accepted),
        Participation::Left => Some(Answer::Declined),
        _ => None,
    }
}

/// Whether the person has an unanswered invitation from after this device joined. Positions cannot show that after a restore, when the
/// log may be shorter than the one that this client has read.
fn is_later_invitation(own: &OwnGroup, record: &GroupRecord) -> bool {
    own.participation() == Participation::Member
        && !own.unanswered_inviter.is_empty()
        && own.since_ms > record.joined_ms
}

fn is_same_stay(one: &GroupRecord, other: &GroupRecord) -> bool {
    (one.joined_ms, one.last_stay_end) == (other.joined_ms, other.last_stay_end)
}

/// Whether the client has been a member on a branch only. Its position in the log is then before its stay.
pub(super) fn is_on_branch(record: &GroupRecord) -> bool {
    record.fork.as_ref().is_some_and(|fork| fork.only_way_in().is_some())
}

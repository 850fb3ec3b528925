//! Inviting people, now or once they have KeyPackages. After a service is reinstalled, its users return one
//! by one.

use concordat_proto::log::v1::Reason;
use group_log::{ClientId, GroupId};

use super::{GroupDriver, commits::Change};
use crate::{
    client::Client,
    error::Error,
    groups::common::work::Work,
    intents::{Action, Ended, Goal, Origin, State, StoredIntent, Target},
    limits::{MAX_DEFERRED_INVITATIONS, MAX_INTENT_MEMBERS},
    model::{Committed, MemberId},
    store::{Status, intents},
};

/// The outcome of an invitation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Invited {
    /// The commit that added the clients who could be invited, or the last commit if it took several.
    pub committed: Committed,
    /// The clients that could not be invited, with the reasons.
    pub missing: Vec<NotInvited>,
}

impl Invited {
    /// Adds the outcomes of one call. Fails if an all-or-nothing call has failed, or if a failure concerns
    /// more than one invitee.
    fn add(&mut self, ended: Vec<Ended>, is_whole: bool) -> Result<(), Error> {
        for Ended { intent, outcome } in ended {
            match (outcome, intent.action) {
                (Ok(committed), _) => self.committed.advance(committed),
                (Err(error), Action::Invite(invite)) if !is_whole && is_about_invitee(&error) => {
                    let client = ClientId::try_from(invite.target.id())?;
                    self.missing.push(NotInvited { client, reason: error.duplicate() });
                }
                (Err(error), _) => return Err(error.duplicate()),
            }
        }
        Ok(())
    }
}

fn is_about_invitee(error: &Error) -> bool {
    match error {
        Error::Call(call) => call.reason == Some(Reason::KeyPackagesExhausted),
        Error::Mls { what, .. } => what.ends_with("KeyPackage"),
        other => matches!(other, Error::ForeignKeyPackage),
    }
}

/// A client that could not be invited.
#[derive(Debug)]
#[non_exhaustive]
pub struct NotInvited {
    /// The client.
    pub client: ClientId,
    /// Why the client could not be invited.
    pub reason: Error,
}

impl Client {
    /// Invites clients. A person's id selects all of their devices.
    ///
    /// If some clients cannot be invited, the others are still added, and the error describes the first
    /// failure. Use [`invite_available`](Client::invite_available) to get all failures.
    ///
    /// If the gateway does not respond in time, the invitation stays stored, and [`Client::resume`] or a
    /// running client retries it.
    pub async fn invite(&self, group: &GroupId, clients: &[ClientId]) -> Result<Committed, Error> {
        let Invited { committed, missing } = self.invite_available(group, clients).await?;
        missing.into_iter().next().map_or(Ok(committed), |missing| Err(missing.reason))
    }

    /// Like [`invite`](Client::invite), but all or nothing for each batch of [`MAX_INTENT_MEMBERS`] clients:
    /// if one client cannot be invited, none in its batch is.
    pub async fn invite_all(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        self.driver(group).invite_all(clients).await
    }

    /// Invites the clients that can be invited, and reports the others.
    ///
    /// An existing member whose key has changed, for example on a new phone, gets a new leaf in place of the
    /// old one. So does a member who never joined and whose invitation was deleted with the old log entries.
    pub async fn invite_available(&self, group: &GroupId, clients: &[ClientId]) -> Result<Invited, Error> {
        self.driver(group).invite_available(clients).await
    }

    /// Like [`invite_available`](Client::invite_available), but calls `progress` after each commit with the
    /// number of clients processed so far.
    ///
    /// A commit adds up to [`MAX_INTENT_MEMBERS`] clients, and up to [`MAX_DEFERRED_INVITATIONS`] invitations
    /// are stored at a time. After an error, repeat the call to invite the rest.
    pub async fn invite_with_progress(
        &self,
        group: &GroupId,
        clients: &[ClientId],
        progress: impl FnMut(usize),
    ) -> Result<Invited, Error> {
        self.driver(group).invite_with_progress(clients, progress).await
    }

    /// Records clients for [`invite_awaited`](Client::invite_awaited) to invite later.
    pub fn await_clients(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        self.driver(group).await_clients(clients)
    }

    /// Returns the clients that are recorded to be invited to a group once that is possible.
    pub fn awaited(&self, group: &GroupId) -> Result<Vec<ClientId>, Error> {
        self.driver(group).awaited()
    }

    /// Removes clients from the list of those to invite later.
    pub fn await_no_more(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        self.driver(group).await_no_more(clients)
    }

    /// Invites the awaited clients that can now be invited. Returns `None` if no client is awaited.
    pub async fn invite_awaited(&self, group: &GroupId) -> Result<Option<Invited>, Error> {
        self.driver(group).invite_awaited().await
    }
}

impl GroupDriver<'_> {
    async fn invite_all(&self, clients: &[ClientId]) -> Result<(), Error> {
        if !clients.is_empty() {
            self.invite_in_parts(clients, true, |_| {}).await?;
        }
        Ok(())
    }

    async fn invite_available(&self, clients: &[ClientId]) -> Result<Invited, Error> {
        self.invite_with_progress(clients, |_| {}).await
    }

    async fn invite_with_progress(
        &self,
        clients: &[ClientId],
        progress: impl FnMut(usize),
    ) -> Result<Invited, Error> {
        self.invite_in_parts(clients, false, progress).await
    }

    async fn invite_in_parts(
        &self,
        clients: &[ClientId],
        is_whole: bool,
        mut progress: impl FnMut(usize),
    ) -> Result<Invited, Error> {
        let (mut all, mut done) = (Invited { committed: Committed::NothingToDo, missing: Vec::new() }, 0);
        // An empty list still makes one call, which commits pending proposals.
        let nobody = clients.is_empty().then_some(clients);
        for stored in clients.chunks(MAX_DEFERRED_INVITATIONS).chain(nobody) {
            let calls: Vec<_> = self.with(|work| {
                let store = |part: &[ClientId]| {
                    let change = part.iter().cloned().fold(Change::new(), Change::invite);
                    Ok((part.len(), self.store_call(work, is_whole, change.actions())?))
                };
                stored.chunks(MAX_INTENT_MEMBERS).chain(nobody).map(store).collect()
            })?;
            let mut calls = calls.into_iter();
            while let Some((count, call)) = calls.next() {
                let added = call.outcomes().await.and_then(|ended| all.add(ended, is_whole));
                if let Err(error) = added {
                    if !error.may_succeed_later() {
                        calls.try_for_each(|(_, call)| call.cancel())?;
                    }
                    return Err(error);
                }
                done += count;
                progress(done);
            }
        }
        self.send_name().await;
        Ok(all)
    }

    /// The first invitation to a group also adds its creator's other devices, so that they read the
    /// conversation from its beginning.
    pub(crate) fn invite_own_devices(&self, work: &mut Work<'_>, call: u64) {
        let invitations =
            work.intents.rows().iter().filter(|intent| intent.id == call).filter_map(|intent| match &intent
                .action
            {
                Action::Invite(invite) => Some(invite),
                _ => None,
            });
        let (me, person) = (self.client_id().as_bytes(), MemberId::from(&self.client_id().person()));
        // A caller that supplies all KeyPackages may have no quorum to claim more from.
        if !invitations.clone().any(|invite| invite.key_package.is_empty())
            || invitations.clone().any(|invite| invite.target.covers(me))
        {
            return;
        }
        let is_alone = match work.record.status {
            Status::Joining => work.intents.has(&Action::Create),
            _ => work.look(|mls| mls.members().nth(1).is_none()).unwrap_or(false),
        };
        let own = Action::invite(Target::Person(person), false);
        if is_alone && !work.intents.has(&own) {
            work.intents.push(call, Origin::Upkeep, false, vec![own]);
        }
    }

    /// Sends the group's name if it is in the outbox. It stays there after a failure, and behind a post that has files to upload.
    pub(super) async fn send_name(&self) {
        let sending = async {
            let mut run = self.new_run(Goal::Messages(None))?;
            run.is_beside_upload = true;
            self.drive_from(run, None).await
        };
        if self.shared_name().is_ok_and(|name| name.is_some())
            && let Err(error) = sending.await
        {
            tracing::debug!(%error, "new members are not sent the group's name yet");
        }
    }

    fn await_clients(&self, clients: &[ClientId]) -> Result<(), Error> {
        self.with(|work| {
            let known: Vec<_> = work.intents.rows().iter().filter_map(awaited).cloned().collect();
            let mut new: Vec<_> =
                clients.iter().map(MemberId::from).filter(|id| !known.contains(id)).collect();
            new.sort_unstable();
            new.dedup();
            if known.len() + new.len() > MAX_INTENT_MEMBERS {
                return Err(Error::IntentTooLarge {
                    limit: MAX_INTENT_MEMBERS,
                    got: known.len() + new.len(),
                });
            }
            let actions = new.into_iter().map(|id| Action::invite(Target::named(id), false)).collect();
            let id = work.push_intents(Origin::User, false, actions);
            let keys = work.intents.keys(|intent| intent.id == id);
            work.intents.set_state(&keys, State::Awaiting);
            Ok(())
        })
    }

    fn awaited(&self) -> Result<Vec<ClientId>, Error> {
        self.record()?;
        let stored = self.with_store(|store| intents::read(store.db(), Some(self.group)))?;
        let mut all =
            stored.iter().filter_map(awaited).map(ClientId::try_from).collect::<Result<Vec<_>, _>>()?;
        all.sort_unstable();
        Ok(all)
    }

    fn await_no_more(&self, clients: &[ClientId]) -> Result<(), Error> {
        let is_named = |id: &MemberId| clients.iter().any(|client| client.as_bytes() == id.0);
        self.with(|work| {
            let keys = work.intents.keys(|intent| awaited(intent).is_some_and(is_named));
            work.intents.complete(&keys, &Committed::NothingToDo, None);
            Ok(())
        })
    }

    async fn invite_awaited(&self) -> Result<Option<Invited>, Error> {
        if !self.awaited()?.is_empty() {
            // A client that the group has removed meanwhile is no longer awaited.
            self.sync().await?;
        }
        let mut awaited = self.awaited()?;
        if awaited.is_empty() {
            return Ok(None);
        }
        let invited = self.invite_available(&awaited).await?;
        awaited.retain(|client| {
            invited
                .missing
                .iter()
                .all(|missing| missing.client != *client && missing.client.person() != *client)
        });
        self.await_no_more(&awaited)?;
        Ok(Some(invited))
    }
}

fn awaited(intent: &StoredIntent) -> Option<&MemberId> {
    match &intent.action {
        Action::Invite(invite) if intent.state == State::Awaiting => Some(invite.target.id()),
        _ => None,
    }
}

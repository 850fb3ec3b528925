//! Inviting: a KeyPackage for everybody who is to be added, and who has none.
//!
//! People who are to be invited as soon as they have KeyPackages: after a gateway was set up anew, its users come back one by one.

use std::collections::BTreeMap;

use concordat_proto::{gateway::v1::ReadEntriesRequest, log::v1::Reason};
use group_log::{ClientId, GroupId};
use openmls::prelude::{ExtensionType, MlsGroup};

use super::{Change, Client, Committed, key_packages::no_key_package};
use crate::{
    error::Error,
    group,
    group::{Intent, Invitee, MemberId, Seat},
    limits::MAX_INTENT_MEMBERS,
    transport::CallError,
};

/// A private-use extension type. A client that lists it in its capabilities takes part in groups of the kind `mls` only.
const MLS_ONLY: ExtensionType = ExtensionType::Unknown(0xf0c1);

/// What became of an invitation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Invited {
    /// The commit that added everybody who could be invited; the last one, if they were many.
    pub committed: Committed,
    /// Who could not be invited, and why.
    pub missing: Vec<NotInvited>,
}

impl Invited {
    /// Adds what became of the next commit.
    pub(super) fn extend(&mut self, next: Invited) {
        self.missing.extend(next.missing);
        if next.committed != Committed::NothingToDo {
            self.committed = next.committed;
        }
    }
}

/// A client that could not be invited.
#[derive(Debug)]
#[non_exhaustive]
pub struct NotInvited {
    /// The client.
    pub client: ClientId,
    /// Why.
    pub reason: Error,
}

/// Somebody to be added.
struct Guest {
    id: MemberId,
    /// The leaves that it has already.
    seats: Vec<Seat>,
    /// Its KeyPackage, and the signature key in that.
    invitee: Result<(Invitee, Vec<u8>), Error>,
}

impl Client {
    /// Invites clients; a person's id stands for all its devices. Who can be invited is, also if others cannot: the error is then about the first of those. See
    /// [`invite_available`](Client::invite_available) for all of them.
    ///
    /// If the gateway cannot answer in time the invitation is stored, and [`Client::resume`] or a running client makes it later.
    pub async fn invite(&self, group: &GroupId, clients: &[ClientId]) -> Result<Committed, Error> {
        let Invited { committed, missing } = self.invite_available(group, clients).await?;
        missing.into_iter().next().map_or(Ok(committed), |missing| Err(missing.reason))
    }

    /// [`invite`](Client::invite), but if one of them cannot be invited, nobody is of the [`MAX_INTENT_MEMBERS`] that share its commit.
    pub async fn invite_all(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        for part in clients.chunks(MAX_INTENT_MEMBERS) {
            self.change(group, part.iter().cloned().fold(Change::new(), Change::invite), true).await?;
        }
        Ok(())
    }

    /// Invites those clients that can be invited, and says who cannot.
    ///
    /// A member that has another key by now, because it has a new phone, gets a new leaf in place of the old one; and so does one that never
    /// came, if its invitation is gone with the old log.
    pub async fn invite_available(&self, group: &GroupId, clients: &[ClientId]) -> Result<Invited, Error> {
        self.invite_with_progress(group, clients, |_| {}).await
    }

    /// [`invite_available`](Client::invite_available), which tells after each commit how many of the clients are dealt with. A commit adds
    /// up to [`MAX_INTENT_MEMBERS`]. After an error those of the commits before it are members, and the same call invites the rest.
    pub async fn invite_with_progress(
        &self,
        group: &GroupId,
        clients: &[ClientId],
        mut progress: impl FnMut(usize),
    ) -> Result<Invited, Error> {
        let (mut all, mut done) = (Invited { committed: Committed::NothingToDo, missing: Vec::new() }, 0);
        // Once also for nobody: what others have proposed is committed.
        loop {
            let part = &clients[done..clients.len().min(done + MAX_INTENT_MEMBERS)];
            let invited =
                self.change(group, part.iter().cloned().fold(Change::new(), Change::invite), false).await?;
            all.extend(invited);
            done += part.len();
            progress(done);
            if done == clients.len() {
                return Ok(all);
            }
        }
    }

    /// Gets a KeyPackage for everybody who is to be added; says for whom there is none. `whole`: then it fails, and nobody's is taken.
    pub(super) async fn prepare(
        &self,
        group: &GroupId,
        mut intent: Intent,
        whole: bool,
    ) -> Result<(Intent, Vec<NotInvited>), Error> {
        // Whatever can be known before is refused before anybody's KeyPackage is taken.
        let record = self.record(group)?;
        intent.check(&record, self.id())?;
        let me = self.id().as_bytes();
        if self
            .look(group, |mls| group::roles::check(mls, &record, &intent, me))
            .is_ok_and(|judged| judged.is_err())
        {
            // The right may have been given since this client last read the log.
            self.refresh(group).await?;
            let record = self.record(group)?;
            self.look(group, |mls| group::roles::check(mls, &record, &intent, me))?
                .map_err(group::roles::refusal)?;
        }
        let guests = match std::mem::take(&mut intent.add) {
            add if add.is_empty() => Vec::new(),
            add => self.guests(group, add, &intent.remove, whole).await?,
        };
        let mut missing = Vec::new();
        for Guest { id, seats, invitee } in guests {
            match invitee {
                Ok((invitee, _)) if seats.is_empty() => intent.add.push(invitee),
                Ok((invitee, key)) => {
                    if self.is_to_be_seated_again(group, &seats, &key).await? {
                        intent.remove.push(id);
                        intent.add.push(invitee);
                    }
                }
                // Whoever is there need not be invited.
                Err(_) if seats.iter().any(|seat| !seat.leaving) => {}
                Err(reason) if whole => return Err(named(&id, reason)),
                Err(reason) => {
                    // Whoever was to get a new leaf keeps the old one.
                    intent.remove.retain(|removed| *removed != id);
                    missing.push(NotInvited { client: ClientId::try_from(&id)?, reason: named(&id, reason) });
                }
            }
        }
        Ok((intent, missing))
    }

    async fn guests(
        &self,
        group: &GroupId,
        add: Vec<Invitee>,
        remove: &[MemberId],
        whole: bool,
    ) -> Result<Vec<Guest>, Error> {
        let is_member = |mls: &MlsGroup, add: &Invitee| {
            !remove.contains(&add.client_id) && !group::seats(mls, &add.client_id.0).is_empty()
        };
        if self.look(group, |mls| add.iter().any(|add| is_member(mls, add)))? {
            // It may have left, or asked to, since this client last read the log.
            self.catch_up(group, 0).await?;
        }
        let is_demls = self.record(group)?.may_branch();
        let (suite, mut guests) = self.look(group, |mls| {
            let seated = |add: Invitee| {
                let leaves = remove.contains(&add.client_id);
                let seats = if leaves { Vec::new() } else { group::seats(mls, &add.client_id.0) };
                (add.client_id, (seats, add.key_package))
            };
            (mls.ciphersuite(), add.into_iter().map(seated).collect::<BTreeMap<_, _>>())
        })?;
        // This client needs no other leaf than its own.
        guests.retain(|id, (seats, _)| seats.is_empty() || id.0 != self.id().as_bytes());
        let (new, there): (Vec<_>, Vec<_>) = guests
            .iter()
            .filter(|(_, (_, at_hand))| at_hand.is_empty())
            .partition(|(_, (seats, _))| seats.is_empty());
        let ids = |of: Vec<(&MemberId, _)>| of.into_iter().map(|(id, _)| id.clone()).collect::<Vec<_>>();
        let (new, there) = (ids(new), ids(there));
        let mut claimed = self.claim(&new, suite, whole).await?;
        claimed.extend(self.claim(&there, suite, false).await?);
        self.look(group, |mls| {
            let guest = |(id, (seats, at_hand)): (MemberId, (_, Vec<u8>))| {
                let key_package = if at_hand.is_empty() { claimed.remove(&id) } else { Some(at_hand) };
                let invitee = key_package.ok_or_else(no_key_package).and_then(|key_package| {
                    let invitee = Invitee { client_id: id.clone(), key_package };
                    let (valid, _) = group::validate(&*self.inner.crypto, mls, &invitee)?;
                    if is_demls && valid.leaf_node().capabilities().extensions().contains(&MLS_ONLY) {
                        return Err(Error::mls("using a KeyPackage", "its client cannot join DeMLS groups"));
                    }
                    Ok((invitee, valid.leaf_node().signature_key().as_slice().to_vec()))
                });
                Guest { id, seats, invitee }
            };
            guests.into_iter().map(guest).collect()
        })
    }

    /// Whether a member is invited again in earnest: it has another key by now, is about to be removed, or never came and cannot any more.
    async fn is_to_be_seated_again(
        &self,
        group: &GroupId,
        seats: &[Seat],
        key: &[u8],
    ) -> Result<bool, Error> {
        if seats.iter().all(|seat| seat.leaving || seat.signature_key != key) {
            return Ok(true);
        }
        if !seats.iter().all(|seat| seat.untouched) {
            return Ok(false);
        }
        // Welcomes go with their entries.
        let request = ReadEntriesRequest { group_id: group.to_bytes(), max_entries: 1, ..Default::default() };
        match self.retry(|| self.transport().read_entries(request.clone())).await {
            Ok(_) => Ok(false),
            Err(error) if error.reason == Some(Reason::Pruned) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

/// Says who cannot be invited.
pub(super) fn named(client: &MemberId, error: Error) -> Error {
    let name = crate::text::name(&client.0);
    match error {
        Error::Call(error) => Error::Call(CallError {
            message: format!("{name} cannot be invited: {}", error.message),
            ..error
        }),
        Error::Mls { what, reason } => Error::Mls { what, reason: format!("{reason}, in that of {name}") },
        other => other,
    }
}

impl Client {
    /// Notes that clients are to be invited later, by [`invite_awaited`](Client::invite_awaited).
    pub fn await_clients(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        let mut awaited = self.awaited(group)?;
        awaited.extend(clients.iter().cloned());
        awaited.sort_unstable();
        awaited.dedup();
        if awaited.len() > MAX_INTENT_MEMBERS {
            return Err(Error::IntentTooLarge { limit: MAX_INTENT_MEMBERS, got: awaited.len() });
        }
        self.set_awaited(group, &awaited)
    }

    /// Clients that are to be invited to a group once they can be.
    pub fn awaited(&self, group: &GroupId) -> Result<Vec<ClientId>, Error> {
        self.record(group)?.awaited.iter().map(ClientId::try_from).collect()
    }

    /// These clients are not to be invited later.
    pub fn await_no_more(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        let mut awaited = self.awaited(group)?;
        awaited.retain(|client| !clients.contains(client));
        self.set_awaited(group, &awaited)
    }

    /// Invites those who were awaited and can be invited by now. Nothing if nobody is awaited.
    pub async fn invite_awaited(&self, group: &GroupId) -> Result<Option<Invited>, Error> {
        if !self.awaited(group)?.is_empty() {
            // Whom the group has removed meanwhile is awaited no more.
            Box::pin(self.sync(group)).await?;
        }
        let mut awaited = self.awaited(group)?;
        if awaited.is_empty() {
            return Ok(None);
        }
        let invited = self.invite_available(group, &awaited).await?;
        awaited.retain(|client| {
            invited
                .missing
                .iter()
                .all(|missing| missing.client != *client && missing.client.person() != *client)
        });
        self.await_no_more(group, &awaited)?;
        Ok(Some(invited))
    }

    fn set_awaited(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        self.with_record(group, |record| record.awaited = clients.iter().map(Into::into).collect())
    }
}

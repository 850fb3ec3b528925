//! Inviting: a KeyPackage for everybody who is to be added, and who has none.
//!
//! People who are to be invited as soon as they have KeyPackages: after a gateway was set up anew, its users come back one by one.

use std::collections::BTreeMap;

use concordat_proto::{gateway::v1::ReadEntriesRequest, log::v1::Reason};
use group_log::{ClientId, GroupId};

use super::{Change, Client, Committed, key_packages::no_key_package};
use crate::{
    error::Error,
    group,
    group::{Intent, Invitee, MemberId, Seat},
    limits::MAX_INTENT_MEMBERS,
    transport::CallError,
};

/// What became of an invitation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Invited {
    /// The commit that added everybody who could be invited.
    pub committed: Committed,
    /// Who could not be invited, and why.
    pub missing: Vec<NotInvited>,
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
    /// Invites clients. Who can be invited is, also if others cannot: the error is then about the first of those. See
    /// [`invite_available`](Client::invite_available) for all of them.
    pub async fn invite(&self, group: &GroupId, clients: &[ClientId]) -> Result<Committed, Error> {
        let Invited { committed, missing } = self.invite_available(group, clients).await?;
        missing.into_iter().next().map_or(Ok(committed), |missing| Err(missing.reason))
    }

    /// Invites those clients that can be invited, and says who cannot.
    ///
    /// A member that has another key by now, because it has a new phone, gets a new leaf in place of the old one; and so does one that never
    /// came, if its invitation is gone with the old log.
    pub async fn invite_available(&self, group: &GroupId, clients: &[ClientId]) -> Result<Invited, Error> {
        self.change(group, clients.iter().cloned().fold(Change::new(), Change::invite)).await
    }

    /// Gets a KeyPackage for everybody who is to be added; says for whom there is none. `whole`: then it fails, and nobody's is taken.
    pub(super) async fn prepare(
        &self,
        group: &GroupId,
        mut intent: Intent,
        whole: bool,
    ) -> Result<(Intent, Vec<NotInvited>), Error> {
        // Whatever can be known before is refused before anybody's KeyPackage is taken.
        intent.check(&self.record(group)?, self.id())?;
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
                Err(_) if !seats.is_empty() => {}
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
                    Ok((invitee, valid.leaf_node().signature_key().as_slice().to_vec()))
                });
                Guest { id, seats, invitee }
            };
            guests.into_iter().map(guest).collect()
        })
    }

    /// Whether a member is invited again in earnest: it has another key by now, or it never came and cannot come any more.
    async fn is_to_be_seated_again(
        &self,
        group: &GroupId,
        seats: &[Seat],
        key: &[u8],
    ) -> Result<bool, Error> {
        if seats.iter().all(|seat| seat.signature_key != key) {
            return Ok(true);
        }
        if !seats.iter().all(|seat| seat.untouched) {
            return Ok(false);
        }
        // Welcomes go with their entries.
        let request = ReadEntriesRequest { group_id: group.to_bytes(), max_entries: 1, ..Default::default() };
        match self.persist(|| self.transport().read_entries(request.clone())).await {
            Ok(_) => Ok(false),
            Err(error) if error.reason == Some(Reason::Pruned) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

/// Says who cannot be invited.
pub(super) fn named(client: &MemberId, error: Error) -> Error {
    let name = String::from_utf8_lossy(&client.0).escape_debug().to_string();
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
        let mut awaited = self.awaited(group)?;
        if awaited.is_empty() {
            return Ok(None);
        }
        let invited = self.invite_available(group, &awaited).await?;
        awaited.retain(|client| invited.missing.iter().all(|missing| missing.client != *client));
        self.await_no_more(group, &awaited)?;
        Ok(Some(invited))
    }

    fn set_awaited(&self, group: &GroupId, clients: &[ClientId]) -> Result<(), Error> {
        self.with_record(group, |record| record.awaited = clients.iter().map(Into::into).collect())
    }
}

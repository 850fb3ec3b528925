//! A site's copy of the directory, and the changes that it accepts while it is cut off.
//!
//! The copy has the site's residents, which are the people who have called it within its lease, and everybody who shares a group with
//! one of them. A node keeps it up to date (`watch`). Pending changes are on the disk before they are answered, go to the site's other
//! gateways, and are reported when the line is back (`report`). Other gateways use only the pending changes, for an operator's
//! revocations (`regional`).

mod answers;
mod person;
mod regional;
mod report;
mod retired;
mod watch;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    convert::{refused, shut_out},
    log::v1::Reason,
    ordering::v1::{CopiedWelcome, DirectoryEntry},
    relay::v1::SitePerson,
};
use futures::future::OptionFuture;
use group_log::{
    ClientId,
    account::{Conflict, Denied, Digest, Presented, Restriction, digest},
    limits::{MAX_SITE_PEOPLE, MAX_SITE_RESIDENTS},
};
use parking_lot::Mutex;
use service_kit::{clock::SharedClock, rng::Randomness};
use tokio::{
    sync::{broadcast, watch as signal},
    time::timeout,
};

pub(crate) use self::person::Request;
use self::person::{Marks, Person, Refusal};
use crate::{
    error::GatewayError,
    identity::{LocalRestriction, Restrictions},
    limits::{PENDING_CHANGES_MAX, RESIDENT_INTERVAL, SIGNALS_QUEUED, SUBMIT_DEADLINE},
    paths::Paths,
    store::{Store, StoreError},
};

pub(crate) struct SiteDirectory {
    store: Arc<Store>,
    pub(crate) restrictions: Arc<Restrictions>,
    clock: SharedClock,
    /// The lease; zero at a gateway that is no site.
    away: Duration,
    state: Mutex<State>,
    changed: signal::Sender<()>,
    /// People who have a new or a revoked device.
    news: broadcast::Sender<ClientId>,
}

#[derive(Default)]
struct State {
    /// By the digest of the person.
    people: BTreeMap<Digest, Known>,
    residents: usize,
    /// People with pending changes.
    pending: BTreeSet<Digest>,
    welcomes: BTreeMap<Digest, CopiedWelcome>,
    /// The copy has been complete once, and the directory takes reports.
    is_usable: bool,
    /// Rises with every change of a person.
    version: u64,
    requests: watch::Requests,
}

struct Known {
    person: Person,
    /// Of its last change.
    version: u64,
    /// The changes that the directory has answered for. They stay until its entry includes them.
    sent: Marks,
}

impl State {
    fn person(&self, id: &ClientId) -> Option<&Person> {
        self.people.get(&digest(id.as_bytes())).map(|known| &known.person)
    }

    fn person_or_new(&self, id: &ClientId) -> Person {
        self.person(id).cloned().unwrap_or_else(|| Person::new(id.clone()))
    }

    fn pending(&self) -> impl Iterator<Item = &Known> {
        self.pending.iter().filter_map(|id| self.people.get(id))
    }

    fn has_room_for(&self, person: &Person) -> bool {
        let known = self.person(&person.id);
        let becomes_resident =
            person.resident_until_ms > 0 && known.is_none_or(|known| known.resident_until_ms == 0);
        // A new resident comes before the node has dropped anybody for it.
        (known.is_some() || self.people.len() < MAX_SITE_PEOPLE + MAX_SITE_RESIDENTS)
            && (!becomes_resident || self.residents < MAX_SITE_RESIDENTS)
    }
}

impl Known {
    fn is_unsent(&self) -> bool {
        self.person.has_changes_beyond(&self.sent)
    }
}

impl SiteDirectory {
    /// Reads the copy from the storage. Blocks.
    pub(crate) fn open(
        store: Arc<Store>,
        restrictions: Arc<Restrictions>,
        clock: SharedClock,
        away: Option<Duration>,
    ) -> Result<Arc<Self>, StoreError> {
        let (changed, news) = (signal::Sender::default(), broadcast::Sender::new(SIGNALS_QUEUED));
        let site = Self {
            store,
            restrictions,
            clock,
            away: away.unwrap_or_default(),
            state: Mutex::default(),
            changed,
            news,
        };
        let damaged = || StoreError::damaged("the directory", "it is malformed");
        let mut state = site.state.lock();
        state.is_usable = site.store.is_directory_usable()?;
        for wire in site.store.site_people()? {
            site.remember(&mut state, Person::from_wire(wire).ok_or_else(damaged)?);
        }
        for welcome in site.store.copied_welcomes()? {
            state.welcomes.insert(welcome.id[..].try_into().map_err(|_| damaged())?, welcome);
        }
        drop(state);
        Ok(Arc::new(site))
    }

    /// Follows the directory, reports to it, and shares with the site's other gateways. Never returns.
    pub(crate) async fn run(self: Arc<Self>, paths: Arc<Paths>, rng: Randomness) {
        let watch = OptionFuture::from(self.is_site().then(|| self.watch(&paths, &rng)));
        tokio::join!(watch, self.report(&paths, &rng), self.share(&paths.relay));
    }

    pub(crate) fn is_site(&self) -> bool {
        !self.away.is_zero()
    }

    /// If this site has retired a leaf's device before anybody else: whether the device went voluntarily. Only the directory's answer to
    /// the report says who was first.
    pub(crate) async fn retirement(&self, client: &ClientId, generation: Option<u64>) -> Option<bool> {
        let find = || self.state.lock().person(&client.person())?.retired.is_voluntary(client, generation);
        find()?;
        _ = timeout(SUBMIT_DEADLINE, self.until_sent(&[client.person()])).await;
        find()
    }

    /// Whether this site has retired the devices of that name before anybody else, as far as it knows now.
    pub(crate) fn has_retired(&self, client: &ClientId) -> bool {
        let state = self.state.lock();
        state
            .person(&client.person())
            .is_some_and(|person| person.retired.is_voluntary(client, None).is_some())
    }

    /// Whether a client's owner has blocked the adder's at this site.
    pub(super) fn has_blocked_here(&self, client: &ClientId, adder: &ClientId) -> bool {
        self.state.lock().person(&client.person()).is_some_and(|of| of.blocked_here.contains(&adder.person()))
    }

    pub(super) fn is_usable(&self) -> bool {
        self.state.lock().is_usable
    }

    /// Stores a person, or deletes it if nothing is left of it. Durable with the next sync.
    fn put(&self, state: &mut State, person: Person) -> Result<(), StoreError> {
        let before = state.person(&person.id);
        if before == Some(&person) {
            return Ok(());
        }
        let is_kept = person.is_known() || person.resident_until_ms > 0;
        let erases = before.is_some_and(|before| {
            before.is_known()
                && (!person.is_known()
                    || before.view().account.incarnation() != person.view().account.incarnation())
        });
        let is_news = person.has_changes_beyond(&before.map(Person::marks).unwrap_or_default());
        self.store.put_site_person(
            &digest(person.id.as_bytes()),
            is_kept.then(|| person.to_wire()).as_ref(),
            erases,
        )?;
        let news = (is_news && !person.changed_devices().is_empty()).then(|| person.id.clone());
        self.remember(state, person);
        // Nobody has to listen.
        news.into_iter().for_each(|person| _ = self.news.send(person));
        self.changed.send_replace(());
        Ok(())
    }

    fn remember(&self, state: &mut State, person: Person) {
        let (id, has_changes) = (digest(person.id.as_bytes()), person.changes().len() > 0);
        let until =
            if has_changes { u64::MAX } else { person.entry.as_ref().map_or(0, |entry| entry.restriction) };
        let before = state.people.remove(&id);
        let restriction = (until > self.restrictions.last())
            .then(|| person.view().account.restriction(person.id.as_bytes()));
        let local = restriction.flatten().map(|restriction| {
            // Once the changes are reported the entry is the directory's own word, and covers every device.
            let devices = has_changes
                .then(|| person.changed_devices().iter().map(|client| digest(client.as_bytes())).collect());
            LocalRestriction { restriction, until, devices }
        });
        self.restrictions.set_local(id, local);
        let was_resident = before.as_ref().is_some_and(|known| known.person.resident_until_ms > 0);
        let is_resident = person.resident_until_ms > 0;
        state.residents = state.residents + usize::from(is_resident) - usize::from(was_resident);
        if is_resident != was_resident {
            state.requests.set_resident(&person.id, is_resident);
        }
        _ = if has_changes { state.pending.insert(id) } else { state.pending.remove(&id) };
        state.version += 1;
        if person.is_known() || is_resident {
            let sent = before.map(|known| known.sent).unwrap_or_default();
            state.people.insert(id, Known { person, version: state.version, sent });
        }
    }

    async fn sync(&self) -> Result<(), StoreError> {
        let store = Arc::clone(&self.store);
        let synced = tokio::task::spawn_blocking(move || store.sync()).await;
        synced.unwrap_or_else(|error| Err(StoreError::Database(error.to_string())))
    }

    fn resident_until_ms(&self) -> u64 {
        self.clock.now_ms().saturating_add(self.away.as_millis() as u64)
    }

    /// A client has called, which makes its person a resident for the length of the lease.
    pub(crate) fn saw(&self, client: &ClientId) {
        let (person, until_ms, mut state) = (client.person(), self.resident_until_ms(), self.state.lock());
        let slack_ms = RESIDENT_INTERVAL.min(self.away / 4).as_millis() as u64;
        if state
            .person(&person)
            .is_some_and(|known| known.resident_until_ms.saturating_add(slack_ms) >= until_ms)
        {
            return;
        }
        // A copy, so that it does not keep the request.
        let Ok(id) = ClientId::new(person.as_bytes().to_vec()) else { return };
        let mut person = state.person_or_new(&id);
        person.resident_until_ms = until_ms;
        if state.has_room_for(&person)
            && let Err(error) = self.put(&mut state, person)
        {
            tracing::warn!(%error, "cannot store a resident of this site");
        }
    }

    /// Accepts a request without the cluster, durably. Returns false if only the cluster can decide it.
    pub(super) async fn accept(
        &self,
        id: &ClientId,
        by: Option<&Presented>,
        request: Request,
    ) -> Result<bool, GatewayError> {
        self.accept_on(None, id, by, request).await
    }

    /// [`accept`](Self::accept), with an `entry` that replaces the stored one.
    async fn accept_on(
        &self,
        entry: Option<DirectoryEntry>,
        id: &ClientId,
        by: Option<&Presented>,
        request: Request,
    ) -> Result<bool, GatewayError> {
        {
            let mut state = self.state.lock();
            let mut person = state.person_or_new(id);
            person.entry = entry.or(person.entry);
            match self.restrictions.of_directory(id.as_bytes(), Restriction::erased_account) {
                _ if person.entry.is_some() => {}
                None => {}
                Some(Some(erased)) => {
                    let account = erased.encode().into();
                    person.entry =
                        Some(DirectoryEntry { person: id.to_bytes(), account, ..Default::default() });
                }
                // It has devices that the site knows nothing about, so their generations would be wrong.
                Some(None) => return Ok(false),
            }
            let gateway = Bytes::copy_from_slice(&self.store.gateway_id().0);
            match person.accept((&gateway, self.clock.now_ms()), by, request) {
                Ok(()) if state.has_room_for(&person) => self.put(&mut state, person)?,
                Ok(()) | Err(Refusal::NeedsCluster) => return Ok(false),
                Err(Refusal::Full) => {
                    let message = format!(
                        "{PENDING_CHANGES_MAX} changes to this account are pending at this site; try again when the site has reconnected"
                    );
                    return Err(GatewayError::Refused(refused(Reason::Quota, message, [])));
                }
                Err(Refusal::Conflict(conflict)) => return Err(refusal(conflict)),
            }
        }
        self.sync().await?;
        Ok(true)
    }

    /// The site's operator revokes a device. Returns false if the site does not know it.
    pub(crate) async fn revoke(&self, device: &ClientId) -> Result<bool, GatewayError> {
        self.accept(&device.person(), None, Request::Revoke(device.clone())).await
    }

    /// Takes in what another gateway of the site knows, durably.
    pub(crate) async fn merge(&self, people: Vec<SitePerson>) -> Result<(), GatewayError> {
        for wire in people {
            let malformed = || GatewayError::bad_field("people", "what a site stores", "something else");
            let theirs = Person::from_wire(wire).ok_or_else(malformed)?;
            if !self.is_site() && !self.is_news_of_operator(&theirs) {
                continue;
            }
            // That gateway has not heard of the erasure yet.
            let incarnation = self.restrictions.of_directory(theirs.id.as_bytes(), Restriction::incarnation);
            if incarnation.is_some_and(|current| current > theirs.view().account.incarnation()) {
                continue;
            }
            let mut state = self.state.lock();
            let own = state.person_or_new(&theirs.id);
            if let Some(merged) = own.clone().merged(theirs).filter(|merged| state.has_room_for(merged)) {
                // The node takes this copy to have what it has sent, so it is asked to send it again.
                if merged.entry != own.entry && merged.resident_until_ms > 0 {
                    state.requests.set_resident(&merged.id, true);
                }
                self.put(&mut state, merged)?;
            }
        }
        Ok(self.sync().await?)
    }
}

/// As the directory would refuse it.
fn refusal(conflict: Conflict) -> GatewayError {
    GatewayError::Refused(match conflict {
        Conflict::Denied(Denied::TooManyBlocked) | Conflict::TooManyDevices => {
            refused(Reason::TooLarge, conflict, [])
        }
        Conflict::Denied(Denied::BlocksItself) => refused(Reason::Malformed, conflict, []),
        Conflict::Denied(denied) => shut_out(denied),
        _ => refused(Reason::PermissionDenied, conflict, []),
    })
}

//! Keeps the copy up to date over `WatchDirectory`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use concordat_proto::{
    ordering::v1::{WatchDirectoryRequest, WatchDirectoryResponse},
    relay::v1::SitePerson,
};
use group_log::{
    ClientId,
    account::{Digest, digest},
    limits::MAX_SITE_WELCOMES,
};
use service_kit::{backoff::Backoff, clock::ticker, rng::Randomness};
use tokio::{sync::mpsc, time::sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{
    SiteDirectory, State,
    person::{Marks, Person},
};
use crate::{
    error::GatewayError,
    limits::{DIRECTORY_SHARD, SCRUB_INTERVAL, SITE_POLL_INTERVAL, SITE_RETRY_PAUSE, SITE_RETRY_PAUSE_MAX},
    paths::Paths,
};

/// What the node has to be asked.
#[derive(Default)]
pub(super) struct Requests {
    /// Residents whose entries are to be read again (true), and people who are residents no more (false).
    people: BTreeMap<ClientId, bool>,
    /// The numbers of the last request that was sent, and of the last that was answered.
    sent: u64,
    answered: u64,
    /// The copy is complete, and the node answers requests.
    is_live: bool,
    /// For each request under way, the changes that its answer is going to include.
    reported: VecDeque<(u64, Vec<(ClientId, Marks)>)>,
}

impl Requests {
    pub(super) fn set_resident(&mut self, person: &ClientId, is_resident: bool) {
        self.people.insert(person.clone(), is_resident);
    }
}

/// Ends the waits for a watch when that ends.
struct Session<'s>(&'s SiteDirectory);

impl Drop for Session<'_> {
    fn drop(&mut self) {
        let requests = &mut self.0.state.lock().requests;
        requests.is_live = false;
        requests.reported.clear();
        self.0.changed.send_replace(());
    }
}

impl SiteDirectory {
    /// Waits until the copy has everything that the directory has accepted for a person so far. Returns false if that cannot be had now.
    pub(in crate::directory) async fn refresh(&self, person: &ClientId) -> bool {
        self.saw(person);
        let mut changes = self.changed.subscribe();
        let number = {
            let mut state = self.state.lock();
            if !state.requests.is_live
                || state.person(person).is_none_or(|known| known.resident_until_ms == 0)
            {
                return false;
            }
            state.requests.set_resident(person, true);
            state.requests.sent + 1
        };
        self.changed.send_replace(());
        // `self` holds the sender.
        while changes.changed().await.is_ok() {
            let requests = &self.state.lock().requests;
            if requests.answered >= number || !requests.is_live {
                return requests.answered >= number;
            }
        }
        false
    }

    /// Never returns.
    pub(super) async fn watch(&self, paths: &Paths, rng: &Randomness) {
        let (mut direct, mut backoff) =
            (paths.direct_changes(), Backoff::new(SITE_RETRY_PAUSE, SITE_RETRY_PAUSE_MAX));
        loop {
            // `paths` holds the sender.
            let _ = direct.wait_for(|shards| shards.contains(&DIRECTORY_SHARD)).await.map(drop);
            paths.cluster.probe.send();
            let Err(status) = self.follow(paths, &mut backoff).await else { continue };
            tracing::debug!(words = status.message(), "the copy of the directory is not kept up to date now");
            // The nodes have to be upgraded first.
            let pause = if status.code() == Code::Unimplemented {
                SITE_POLL_INTERVAL
            } else {
                backoff.next_delay(rng)
            };
            tokio::select! {
                () = sleep(pause) => {}
                _ = direct.changed() => {}
            }
        }
    }

    async fn follow(&self, paths: &Paths, backoff: &mut Backoff) -> Result<(), Status> {
        let (_session, mut changes) = (Session(self), self.changed.subscribe());
        let ((requests, sent), mut sweeps) = (mpsc::channel(2), ticker(SCRUB_INTERVAL));
        let ended = || Status::unavailable("the node closed the watch");
        self.end_residencies()?;
        requests.try_send(self.first_request()).map_err(|_| ended())?;
        let (is_at_home, mut looks) = (paths.cluster.reader.has_home(), ticker(SITE_RETRY_PAUSE));
        let mut responses = paths.cluster.reader.watch_directory(ReceiverStream::new(sent)).await?;
        loop {
            changes.borrow_and_update();
            let has_request = {
                let requests = &self.state.lock().requests;
                requests.is_live && !requests.people.is_empty()
            };
            tokio::select! {
                room = requests.reserve(), if has_request => room.map_err(|_| ended())?.send(self.next_request()),
                response = responses.message() => {
                    let response = response?.ok_or_else(ended)?;
                    if response.needs_known {
                        let known = fingerprints(&self.state.lock()).flat_map(|(id, of)| [&id[..], &of.to_be_bytes()].concat()).collect();
                        requests.try_send(WatchDirectoryRequest { known, ..Default::default() }).map_err(|_| ended())?;
                    }
                    if response.is_complete {
                        backoff.reset();
                    }
                    self.take_in(response)?;
                    self.sync().await.map_err(GatewayError::from)?;
                }
                _ = changes.changed() => {}
                // A node of another cell does not know the people of the configured cell's groups.
                _ = looks.tick(), if !is_at_home => if paths.cluster.reader.has_home() { return Ok(()) },
                _ = sweeps.tick() => self.end_residencies()?,
            }
        }
    }

    /// Nobody's residency ends while the site is cut off.
    fn end_residencies(&self) -> Result<(), GatewayError> {
        let (mut state, now_ms) = (self.state.lock(), self.clock.now_ms());
        let has_ended =
            |person: &&Person| (1..now_ms).contains(&person.resident_until_ms) && person.changes().len() == 0;
        let ended: Vec<_> =
            state.people.values().map(|known| &known.person).filter(has_ended).cloned().collect();
        for mut person in ended {
            person.resident_until_ms = 0;
            self.put(&mut state, person)?;
        }
        Ok(())
    }

    fn first_request(&self) -> WatchDirectoryRequest {
        let mut state = self.state.lock();
        let residents = state.people.values().filter(|known| known.person.resident_until_ms > 0);
        let add = residents.map(|known| known.person.id.to_bytes()).collect();
        let summary = fingerprints(&state).fold(0_u64, |sum, (_, fingerprint)| sum.wrapping_add(fingerprint));
        let reported = state.pending().filter(|known| !known.sent.is_empty());
        state.requests.people = reported.map(|known| (known.person.id.clone(), true)).collect();
        WatchDirectoryRequest { add, summary, keeps_hashed_blocks: true, ..Default::default() }
    }

    fn next_request(&self) -> WatchDirectoryRequest {
        let mut state = self.state.lock();
        state.requests.sent += 1;
        let (mut request, mut reported) =
            (WatchDirectoryRequest { number: state.requests.sent, ..Default::default() }, Vec::new());
        for (person, is_read) in std::mem::take(&mut state.requests.people) {
            if is_read { &mut request.add } else { &mut request.remove }.push(person.to_bytes());
            let known = state
                .people
                .get(&digest(person.as_bytes()))
                .filter(|known| is_read && !known.sent.is_empty());
            reported.extend(known.map(|known| (person, known.sent.clone())));
        }
        state.requests.reported.push_back((request.number, reported));
        request
    }

    fn take_in(&self, response: WatchDirectoryResponse) -> Result<(), GatewayError> {
        let (state, index) = (&mut *self.state.lock(), response.index);
        let malformed = || GatewayError::Protocol("an entry of the directory is malformed");
        let id_of = |id: &Bytes| Digest::try_from(&id[..]).map_err(|_| malformed());
        for id in response.dropped.iter().map(id_of).collect::<Result<BTreeSet<_>, _>>()? {
            if state.welcomes.remove(&id).is_some() {
                self.store.put_copied_welcome(&id, None)?;
            } else if let Some(mut person) = state.people.get(&id).map(|known| known.person.clone()) {
                (person.entry, person.index, person.resident_until_ms) = (None, index.max(person.index), 0);
                self.put(state, person)?;
            }
        }
        for entry in response.entries {
            let wire =
                SitePerson { person: entry.person.clone(), entry: Some(entry), index, ..Default::default() };
            let told = Person::from_wire(wire).ok_or_else(malformed)?;
            let mut person = state.person_or_new(&told.id);
            if index >= person.index && state.has_room_for(&person) {
                (person.entry, person.index) = (told.entry, index);
                self.put(state, person)?;
            }
        }
        for welcome in
            response.welcomes.into_iter().take(MAX_SITE_WELCOMES.saturating_sub(state.welcomes.len()))
        {
            let id = id_of(&welcome.id)?;
            self.store.put_copied_welcome(&id, Some(&welcome))?;
            state.welcomes.insert(id, welcome);
        }
        let answered =
            state.requests.reported.iter().take_while(|(number, _)| *number <= response.number).count();
        for (_, people) in state.requests.reported.drain(..answered).collect::<Vec<_>>() {
            for (id, marks) in people {
                let mut person = state.person_or_new(&id);
                person.mark_reported(&marks);
                if person.resident_until_ms == 0 {
                    state.requests.set_resident(&id, false);
                }
                self.put(state, person)?;
            }
        }
        state.requests.answered = state.requests.answered.max(response.number);
        state.requests.is_live |= response.is_complete;
        if response.takes_reports && !state.is_usable {
            self.store.set_directory_usable()?;
            state.is_usable = true;
        }
        self.changed.send_replace(());
        Ok(())
    }
}

/// Of everything that a node has sent.
fn fingerprints(state: &State) -> impl Iterator<Item = (Digest, u64)> {
    let entries =
        state.people.iter().filter_map(|(id, known)| Some((*id, known.person.entry.as_ref()?.fingerprint)));
    let welcomes = state.welcomes.keys().map(|id| (*id, (u128::from_be_bytes(*id) >> 64) as u64));
    entries.filter(|(_, fingerprint)| *fingerprint != 0).chain(welcomes)
}

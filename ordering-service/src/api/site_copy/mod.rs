//! `WatchDirectory`: keeps a site's copy of the directory up to date.
//!
//! The node remembers what the site has, compares that with its own replicas whenever they have changed, and sends the difference. So
//! an idle line carries nothing, and no state is replicated for a site.

mod contacts;
mod scan;
mod shares;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::Refused,
    ordering::v1::{WatchDirectoryRequest, WatchDirectoryResponse},
};
use futures::{Stream, stream};
use group_log::{
    ClientId,
    account::{Digest, digest},
    limits::{MAX_SITE_PEOPLE, MAX_SITE_RESIDENTS, MAX_SITE_WELCOMES},
};
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::{Status, Streaming};

use self::scan::{Item, Site};
use super::read::directory;
use crate::{
    client_scope::ClientScope,
    consensus::linearize,
    error::ApiError,
    feature_level::OFFLINE_CHANGES,
    limits,
    node::{Node, blocking},
    refusals::too_large,
    upgrade,
};

/// An id and a fingerprint.
const KNOWN_BYTES: usize = 24;

struct Watch {
    node: Arc<Node>,
    site: Arc<Site>,
    /// The fingerprints of what the site has.
    known: HashMap<Digest, u64>,
    responses: mpsc::Sender<Result<WatchDirectoryResponse, Status>>,
}

pub(super) fn serve(
    node: Arc<Node>,
    scope: ClientScope,
    requests: Streaming<WatchDirectoryRequest>,
) -> Result<impl Stream<Item = Result<WatchDirectoryResponse, Status>> + Send, Status> {
    if !node.hub.open_stream() {
        return Err(Status::resource_exhausted("this node has too many streams: use another one"));
    }
    let (responses, sent) = mpsc::channel(1);
    let site = Arc::new(Site { scope, residents: BTreeSet::new(), keeps_hashed_blocks: false });
    let mut watch = Watch { node: node.clone(), site, known: HashMap::new(), responses: responses.clone() };
    tokio::spawn(async move {
        tokio::select! {
            ended = watch.run(requests) => if let Err(status) = ended {
                // Fails only if the site is gone.
                _ = responses.send(Err(status)).await;
            },
            () = responses.closed() => {}
            () = node.stop.cancelled() => {}
        }
        node.hub.close_stream();
    });
    Ok(stream::unfold(sent, |mut sent| async move { Some((sent.recv().await?, sent)) }))
}

impl Watch {
    async fn run(&mut self, mut requests: Streaming<WatchDirectoryRequest>) -> Result<(), Status> {
        let Some(first) = requests.message().await? else { return Ok(()) };
        Arc::make_mut(&mut self.site).keeps_hashed_blocks = first.keeps_hashed_blocks;
        self.change_residents(&first)?;
        // A replica that lags would take the copy back in time.
        for shard in self.node.shards()?.iter() {
            linearize(&self.node, shard).await?;
        }
        let mut scanned = self.applied()?;
        let wanted = self.scan().await?;
        if wanted.iter().fold(0_u64, |sum, (_, fingerprint, _)| sum.wrapping_add(*fingerprint))
            == first.summary
        {
            self.known = wanted.iter().map(|(id, fingerprint, _)| (*id, *fingerprint)).collect();
        } else if first.summary != 0 {
            self.send(WatchDirectoryResponse { needs_known: true, ..Default::default() }).await?;
            let Some(request) = requests.message().await? else { return Ok(()) };
            self.known = known(&request.known).map_err(ApiError::from)?;
        }
        self.send_changes(wanted).await?;
        let (mut told, mut next_scan) = (None, Instant::now() + limits::SITE_SCAN_PAUSE);
        loop {
            let takes_reports = upgrade::is_active(self.node.shards()?.directory(), OFFLINE_CHANGES);
            if told.replace(takes_reports) != Some(takes_reports) {
                self.send(WatchDirectoryResponse { is_complete: true, takes_reports, ..Default::default() })
                    .await?;
            }
            tokio::select! {
                biased;
                () = sleep_until(next_scan) => {
                    let (applied, mut pause) = (self.applied()?, limits::SITE_SCAN_PAUSE);
                    if std::mem::replace(&mut scanned, applied) != scanned {
                        let started = Instant::now();
                        let wanted = self.scan().await?;
                        pause = pause.max(started.elapsed() * limits::SITE_SCAN_PAUSE_FACTOR);
                        self.send_changes(wanted).await?;
                    }
                    next_scan = Instant::now() + pause;
                }
                request = requests.message() => {
                    let Some(request) = request? else { return Ok(()) };
                    self.answer(&request).await?;
                    scanned.clear();
                }
            }
        }
    }

    /// How far each shard is applied.
    fn applied(&self) -> Result<Vec<u64>, ApiError> {
        let shards = self.node.shards()?.iter();
        Ok(shards.map(|shard| shard.reader().last_applied().map_or(0, |last| last.index)).collect())
    }

    /// Returns those of the added people whom this gateway speaks for.
    fn change_residents(&mut self, request: &WatchDirectoryRequest) -> Result<Vec<ClientId>, ApiError> {
        let person = |id: &Bytes| {
            let id = convert::client_id("add", Bytes::copy_from_slice(id));
            id.map(|id| id.person()).map_err(|error| Refused::from(&error))
        };
        let (Site { scope, residents, .. }, mut added) = (Arc::make_mut(&mut self.site), Vec::new());
        for id in &request.remove {
            residents.remove(&person(id)?);
        }
        for id in request.add.iter().filter(|id| scope.check(id).is_ok()) {
            let person = person(id)?;
            residents.insert(person.clone());
            added.push(person);
            if residents.len().max(added.len()) > MAX_SITE_RESIDENTS {
                return Err(too_large("add", MAX_SITE_RESIDENTS, MAX_SITE_RESIDENTS + 1).into());
            }
        }
        Ok(added)
    }

    async fn answer(&mut self, request: &WatchDirectoryRequest) -> Result<(), Status> {
        let added = self.change_residents(request)?;
        directory(&self.node, !added.is_empty()).await?;
        self.send_items(added.into_iter().map(Item::Entry).collect(), request.number).await
    }

    async fn scan(&self) -> Result<Vec<(Digest, u64, Item)>, ApiError> {
        let (node, site) = (self.node.clone(), self.site.clone());
        blocking(move || {
            let (directory, data) = (node.readable_directory()?, node.readable_data()?);
            let data: Vec<_> = data.iter().map(|shard| shard.reader()).collect();
            Ok(scan::wanted(directory.reader(), &data, &site)?)
        })
        .await
    }

    async fn send_changes(&mut self, wanted: Vec<(Digest, u64, Item)>) -> Result<(), Status> {
        let (mut dropped, mut changed) = (std::mem::take(&mut self.known), Vec::new());
        for (id, fingerprint, item) in wanted {
            if dropped.remove(&id) != Some(fingerprint) {
                changed.push(item);
            }
            self.known.insert(id, fingerprint);
        }
        // Sorted, so that a simulation repeats exactly. They go first, so that the copy never holds more than its bound.
        let dropped: BTreeSet<Digest> = dropped.into_keys().collect();
        if !dropped.is_empty() {
            let (dropped, index) =
                (dropped.iter().map(|id| id.to_vec().into()).collect(), self.applied()?[0]);
            self.send(WatchDirectoryResponse { dropped, index, ..Default::default() }).await?;
        }
        self.send_items(changed, 0).await
    }

    /// Sends items in pages. The last one answers the request with this `number`.
    async fn send_items(&mut self, items: Vec<Item>, number: u64) -> Result<(), Status> {
        let mut items = items.into_iter();
        loop {
            let (node, site, index) = (self.node.clone(), self.site.clone(), self.applied()?[0]);
            let mut page;
            (page, items) = blocking(move || Ok((next_page(&node, &site, &mut items)?, items))).await?;
            self.known.extend(page.entries.iter().map(|entry| (digest(&entry.person), entry.fingerprint)));
            self.known.retain(|id, _| !page.dropped.iter().any(|dropped| dropped[..] == id[..]));
            let is_last = items.len() == 0;
            page.number = if is_last { number } else { 0 };
            if page != WatchDirectoryResponse::default() {
                self.send(WatchDirectoryResponse { index, ..page }).await?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    async fn send(&self, response: WatchDirectoryResponse) -> Result<(), Status> {
        self.responses.send(Ok(response)).await.map_err(|_| Status::cancelled("the site has disconnected"))
    }
}

fn next_page(
    node: &Node,
    site: &Site,
    items: &mut impl Iterator<Item = Item>,
) -> Result<WatchDirectoryResponse, ApiError> {
    let (directory, mut page) = (node.readable_directory()?.reader(), WatchDirectoryResponse::default());
    while page.encoded_len() < limits::SITE_PAGE_BYTES {
        match items.next() {
            Some(Item::Entry(person)) => match scan::entry(directory, &person, site)? {
                Some(entry) => page.entries.push(entry),
                None => page.dropped.push(digest(person.as_bytes()).to_vec().into()),
            },
            Some(Item::Welcome(welcome)) => page.welcomes.push(*welcome),
            None => break,
        }
    }
    Ok(page)
}

fn known(bytes: &[u8]) -> Result<HashMap<Digest, u64>, Refused> {
    let (pairs, most) = (bytes.as_chunks::<KNOWN_BYTES>().0, 2 * MAX_SITE_PEOPLE + MAX_SITE_WELCOMES);
    if pairs.len() > most {
        return Err(too_large("known", most, pairs.len()));
    }
    let split =
        |pair: &[u8; KNOWN_BYTES]| Some((*pair.first_chunk()?, u64::from_be_bytes(*pair.last_chunk()?)));
    Ok(pairs.iter().filter_map(split).collect())
}

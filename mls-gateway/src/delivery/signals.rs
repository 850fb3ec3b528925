//! What is told to those who listen now, and kept for nobody: transient messages, and that a member is gone.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    num::NonZeroUsize,
    sync::Arc,
};

use bytes::Bytes;
use concordat_proto::{
    convert::encrypted_for_due,
    gateway::v1::{SendTransientRequest, Transient, watch_inbox_response::Event},
    ordering::v1::Signal,
};
use futures::{Stream, StreamExt, stream};
use group_log::{ClientId, GroupId, limits::MAX_TRANSIENT_BYTES, membership::Denial};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::cache::growing_cache;
use tokio::{
    sync::{Notify, broadcast},
    time::timeout,
};

use super::{Delivery, group_id};
use crate::{
    access::{Access, Freshness},
    error::GatewayError,
    limits::{GONE_PER_CLIENT, READ_DEADLINE, SIGNALS_AT_ONCE, SIGNALS_PER_CLIENT, SIGNALS_QUEUED},
};

/// The clients that watch their inbox here.
pub(crate) struct Signals {
    listeners: Mutex<HashMap<ClientId, Vec<Arc<Mailbox>>>>,
    /// Of transient messages that were sent here, and come back from a node.
    own: Mutex<LruCache<Bytes, ()>>,
}

impl Default for Signals {
    fn default() -> Self {
        let remembered = const { NonZeroUsize::new(SIGNALS_QUEUED).expect("the bound is not zero") };
        Self { listeners: Mutex::default(), own: Mutex::new(growing_cache(remembered)) }
    }
}

/// What waits for one stream. News of gone members has room of its own, so that transient messages cannot push it out.
#[derive(Default)]
struct Mailbox {
    waiting: Mutex<(BTreeSet<Bytes>, VecDeque<Event>)>,
    news: Notify,
}

impl Mailbox {
    fn put(&self, event: Event) {
        let (gone, transient) = &mut *self.waiting.lock();
        match event {
            Event::MemberGone(group) if gone.len() < GONE_PER_CLIENT => drop(gone.insert(group)),
            Event::MemberGone(_) => {}
            event => {
                transient.drain(..transient.len().saturating_sub(SIGNALS_PER_CLIENT - 1));
                transient.push_back(event);
            }
        }
        self.news.notify_one();
    }

    fn take(&self) -> Option<Event> {
        let (gone, transient) = &mut *self.waiting.lock();
        gone.pop_first().map(Event::MemberGone).or_else(|| transient.pop_front())
    }
}

struct Listener {
    delivery: Arc<Delivery>,
    client: ClientId,
    mailbox: Arc<Mailbox>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut listeners = self.delivery.signals.listeners.lock();
        let Some(mailboxes) = listeners.get_mut(&self.client) else { return };
        mailboxes.retain(|mailbox| !Arc::ptr_eq(mailbox, &self.mailbox));
        if mailboxes.is_empty() {
            listeners.remove(&self.client);
        }
    }
}

/// A reader that is slow misses some.
fn lossy<T: Clone + Send>(from: broadcast::Receiver<T>) -> impl Stream<Item = T> + Send {
    stream::unfold(from, |mut from| async move {
        loop {
            match from.recv().await {
                Ok(item) => return Some((item, from)),
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    })
}

impl Delivery {
    /// What is told to a client from now on.
    pub(crate) fn signals_for(
        self: &Arc<Self>,
        client: ClientId,
    ) -> impl Stream<Item = Event> + Send + use<> {
        let mailbox = Arc::<Mailbox>::default();
        self.signals.listeners.lock().entry(client.clone()).or_default().push(Arc::clone(&mailbox));
        let (delivery, own, waiting) = (Arc::clone(self), client.clone(), Arc::clone(&mailbox));
        // A member that starts after a device has signed in at a site would otherwise add it only with its next message.
        let missed = stream::once(async move {
            let people = delivery.directory.copy().map(|site| site.people_with_news()).unwrap_or_default();
            for (id, _) in Box::pin(delivery.groups_with(&people))
                .await
                .iter()
                .filter(|(_, members)| members.contains(&own))
            {
                waiting.put(Event::MemberGone(id.to_bytes()));
            }
        });
        let told =
            stream::unfold(Listener { delivery: Arc::clone(self), client, mailbox }, |listener| async move {
                loop {
                    match listener.mailbox.take() {
                        Some(event) => return Some((event, listener)),
                        None => listener.mailbox.news.notified().await,
                    }
                }
            });
        missed.filter_map(|()| std::future::ready(None)).chain(told)
    }

    /// The DeMLS groups here that one of these people is in, with their members.
    async fn groups_with(&self, people: &BTreeSet<ClientId>) -> Vec<(GroupId, BTreeSet<ClientId>)> {
        let mut found = Vec::new();
        for copy in self
            .demls
            .as_ref()
            .filter(|_| !people.is_empty())
            .map(|registry| registry.all())
            .unwrap_or_default()
        {
            let members = copy.everybody().await.unwrap_or_default();
            if members.iter().any(|member| people.contains(&member.person())) {
                found.push((copy.id.clone(), members));
            }
        }
        found.sort();
        found
    }

    /// Tells the members here when one of them has a new or a revoked device that only this gateway knows of. Never returns.
    pub(crate) async fn signal_new_devices(self: Arc<Self>) {
        let Some(site) = &self.directory.local else { return };
        let mut news = std::pin::pin!(lossy(site.news()).ready_chunks(SIGNALS_QUEUED));
        while let Some(people) = news.next().await {
            for (id, members) in self.groups_with(&people.into_iter().collect()).await {
                self.tell_members(&members, &[], &Event::MemberGone(id.to_bytes()));
            }
        }
    }

    pub(crate) async fn send_transient(
        &self,
        author: ClientId,
        request: SendTransientRequest,
    ) -> Result<(), GatewayError> {
        let (id, got) = (group_id(&request.group_id)?, request.message.len());
        if !(1..=MAX_TRANSIENT_BYTES).contains(&got) {
            return Err(GatewayError::bad_field("message", format!("1 to {MAX_TRANSIENT_BYTES} bytes"), got));
        }
        self.meter.submission(&author)?;
        let group = self.open(id.clone(), &author).await?;
        group.require_member(self, &author, Freshness::Current).await?;
        let due = group.due(self, group.state_of(&author).await?).await?;
        if self.access == Access::MembersOnly && due.denies(&author, |standing| standing.may_send) {
            return Err(Denial::Stranger.into());
        }
        if request.refuse_if_due && due.holds_back(&author) {
            return Err(GatewayError::Refused(encrypted_for_due()));
        }
        let _under_way = self.meter.group(&id, got)?;
        let signal = Signal {
            group_id: id.to_bytes(),
            id: Bytes::copy_from_slice(&self.rng.bytes::<16>()),
            author: author.to_bytes(),
            message: Bytes::copy_from_slice(&request.message),
            departure: 0,
        };
        self.signals.own.lock().put(signal.id.clone(), ());
        if self.copy(&id).is_none_or(|copy| copy.provisional.is_none()) {
            self.cluster.reader.signal(&id, &signal).await;
        }
        // Also where no node is reached.
        self.tell(signal).await
    }

    /// Passes on what nodes tell. Never returns.
    pub(crate) async fn pass_on_signals(self: Arc<Self>) {
        let pass_on = async |signal: Signal| {
            if signal.departure > 0 {
                // Or the members would ask, and be told of nobody.
                let _ = timeout(READ_DEADLINE, self.restrictions.reached(signal.departure)).await;
            } else if self.signals.own.lock().contains(&signal.id) {
                return;
            }
            if let Err(error) = self.tell(signal).await {
                tracing::debug!(%error, "a signal is dropped");
            }
        };
        lossy(self.cluster.upstream.signals()).for_each_concurrent(SIGNALS_AT_ONCE, pass_on).await;
    }

    async fn tell(
        &self,
        Signal { group_id, author, message, departure, .. }: Signal,
    ) -> Result<(), GatewayError> {
        let id =
            GroupId::new(group_id.clone()).map_err(|_| GatewayError::Protocol("a signal of no group"))?;
        let members = match self.copy(&id) {
            Some(copy) => Arc::new(copy.everybody().await?),
            None => self.rosters.roster(&id, Freshness::Current).await?.members,
        };
        let event = match departure {
            0 => Event::Transient(Transient { group_id, author: author.clone(), message }),
            _ => Event::MemberGone(group_id),
        };
        self.tell_members(&members, &author, &event);
        Ok(())
    }

    fn tell_members(&self, members: &BTreeSet<ClientId>, except: &[u8], event: &Event) {
        let listeners = self.signals.listeners.lock();
        let others = members.iter().filter(|member| member.as_bytes() != except);
        others.filter_map(|member| listeners.get(member)).flatten().for_each(|to| to.put(event.clone()));
    }
}

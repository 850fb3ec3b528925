//! What is told to those who listen now, and kept for nobody: transient messages, and that a member is gone.

use std::{collections::HashMap, num::NonZeroUsize, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{SendTransientRequest, Transient, watch_inbox_response::Event},
    ordering::v1::Signal,
};
use futures::{Stream, StreamExt, stream};
use group_log::{ClientId, GroupId, limits::MAX_TRANSIENT_BYTES};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::cache::growing_cache;
use tokio::{sync::broadcast, time::timeout};

use super::{Delivery, group_id};
use crate::{
    access::Freshness,
    error::GatewayError,
    limits::{READ_DEADLINE, SIGNALS_AT_ONCE, SIGNALS_PER_CLIENT, SIGNALS_QUEUED},
};

/// The clients that watch their inbox here.
pub(crate) struct Signals {
    listeners: Mutex<HashMap<ClientId, broadcast::Sender<Event>>>,
    /// Of transient messages that were sent here, and come back from a node.
    own: Mutex<LruCache<Bytes, ()>>,
}

impl Default for Signals {
    fn default() -> Self {
        let remembered = const { NonZeroUsize::new(SIGNALS_QUEUED).expect("the bound is not zero") };
        Self { listeners: Mutex::default(), own: Mutex::new(growing_cache(remembered)) }
    }
}

struct Listener {
    delivery: Arc<Delivery>,
    client: ClientId,
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut listeners = self.delivery.signals.listeners.lock();
        if listeners.get(&self.client).is_some_and(|to| to.receiver_count() == 0) {
            listeners.remove(&self.client);
        }
    }
}

/// Whoever is slow misses some.
fn lossy<T: Clone + Send>(from: broadcast::Receiver<T>, held: impl Send) -> impl Stream<Item = T> + Send {
    // The receiver is dropped first.
    stream::unfold((from, held), |mut state| async move {
        loop {
            match state.0.recv().await {
                Ok(item) => return Some((item, state)),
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
        let from = self
            .signals
            .listeners
            .lock()
            .entry(client.clone())
            .or_insert_with(|| broadcast::Sender::new(SIGNALS_PER_CLIENT))
            .subscribe();
        lossy(from, Listener { delivery: Arc::clone(self), client })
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
        self.open(id.clone(), &author).await?.require_member(self, &author, Freshness::Current).await?;
        let _under_way = self.meter.group(&id, got)?;
        let signal = Signal {
            group_id: id.to_bytes(),
            id: Bytes::copy_from_slice(&self.rng.bytes::<16>()),
            author: author.to_bytes(),
            message: Bytes::copy_from_slice(&request.message),
            departure: 0,
        };
        self.signals.own.lock().put(signal.id.clone(), ());
        self.cluster.reader.signal(&signal);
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
        lossy(self.cluster.upstream.signals(), ()).for_each_concurrent(SIGNALS_AT_ONCE, pass_on).await;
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
        let listeners = self.signals.listeners.lock();
        for to in members
            .iter()
            .filter(|member| member.as_bytes() != author)
            .filter_map(|member| listeners.get(member))
        {
            // Its stream may have ended just now.
            let _ = to.send(event.clone());
        }
        Ok(())
    }
}

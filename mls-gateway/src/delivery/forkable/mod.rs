//! Groups of kind `demls`: they are read from the gateway's own copy, and their members are those of the states that it has.

mod authorize;
mod authorship;
mod branches;
mod newcomers;
mod residents;
mod submit;

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::{gateway::v1::ReadEntriesResponse, log::v1::Head};
use group_log::{ChainHash, ClientId, Cursor, GroupId, View, check_cursor, fork::Mode};
pub(crate) use residents::Residents;
use tokio::time::timeout;

use super::Delivery;
use crate::{
    access::Access,
    cluster::{HeadAnswer, LogReader},
    demls::{self, Registry, for_client, read_log},
    error::GatewayError,
    fanout::cursor_error,
    limits::{CLIENT_PAGE_BYTES, MODE_TIMEOUT, PARENT_TIMEOUT, READ_DEADLINE},
    quota::Held,
    store::StoreError,
};

#[derive(Clone)]
pub(super) struct Forkable {
    registry: Arc<Registry>,
    pub copy: Arc<demls::Group>,
}

impl Delivery {
    /// The copy of a forkable group, if it is kept here already.
    pub(crate) fn copy(&self, id: &GroupId) -> Option<Arc<demls::Group>> {
        self.demls.as_ref()?.get(id)
    }

    /// A client has called. A site keeps its account and its groups for the time when the line is down.
    pub(crate) fn saw(&self, client: &ClientId) {
        if let (Some(site), Some(registry)) = (&self.directory.site, &self.demls) {
            site.saw(client);
            self.residents.saw(registry, client);
        }
    }
}

impl Forkable {
    pub(super) async fn open(
        delivery: &Delivery,
        registry: &Arc<Registry>,
        id: &GroupId,
        client: &ClientId,
    ) -> Result<Self, GatewayError> {
        let slot = Self::slot(delivery, registry, id, client)?;
        Ok(Self { registry: Arc::clone(registry), copy: registry.used(id, slot).await? })
    }

    /// A gateway has room for so many copies, so one that is new counts against the client for whom it is made.
    pub(super) fn slot(
        delivery: &Delivery,
        registry: &Registry,
        id: &GroupId,
        client: &ClientId,
    ) -> Result<Option<Held<ClientId>>, GatewayError> {
        let counts = delivery.access == Access::MembersOnly && registry.get(id).is_none();
        counts.then(|| delivery.meter.client_demls_groups.hold(client)).transpose()
    }

    /// Waits a moment for a copy that has just been begun.
    async fn until_live(&self) {
        let mut live = self.copy.live();
        let is_live = *live.borrow_and_update();
        if !is_live && !self.copy.accepts().await {
            let _ = timeout(MODE_TIMEOUT, live.wait_for(|live| *live)).await;
        }
    }

    /// Fails at once if the cluster can order nothing in the group now. It may have another group under the id of a provisional one.
    pub(super) fn available(&self, delivery: &Delivery) -> Result<(), GatewayError> {
        if self.copy.provisional.is_some() {
            return Err(self.copy.refusal().unwrap_or_else(|| delivery.cluster.no_quorum()));
        }
        delivery.check_mode(self.copy.shard)
    }

    /// Whether this gateway has no branch entries to deliver. Never at a site, which takes them at any time.
    pub(super) async fn has_only_its_log(&self) -> Result<bool, StoreError> {
        let copy = &self.copy;
        Ok(!copy.is_site()
            && copy.mode() == Mode::Ordered
            && copy.queue_page(0, 1, 0).await?.entries.is_empty())
    }

    /// Waits until the copy has everything that was accepted before the call.
    async fn linearize(&self, delivery: &Delivery) -> Result<(), GatewayError> {
        self.available(delivery)?;
        let head = delivery.cluster.reader.head(&self.copy.id, true, false).await?.head;
        self.registry.expect(&self.copy.id, head.seq);
        self.copy.wait_for_entry(head.seq, READ_DEADLINE).await
    }

    /// The head of the copy; for a linearizable read, once that has everything.
    async fn read_head(
        &self,
        delivery: &Delivery,
        linearizable: bool,
    ) -> Result<group_log::Head, GatewayError> {
        self.until_live().await;
        self.copy.check_exists()?;
        if linearizable {
            self.linearize(delivery).await?;
        }
        self.copy.head()?.ok_or(GatewayError::Unreachable("the log has not been read yet".into()))
    }

    /// Nobody acts in an epoch as a member of an earlier one.
    pub(super) async fn reach_epoch(&self, delivery: &Delivery, epoch: u64) -> Result<(), GatewayError> {
        if delivery.access == Access::Everybody || self.copy.head()?.is_some_and(|head| head.epoch >= epoch) {
            return Ok(());
        }
        let head = self.read_head(delivery, delivery.detour(self.copy.shard).is_none()).await?;
        if head.epoch >= epoch {
            return Ok(());
        }
        Err(GatewayError::EpochAhead { head_epoch: head.epoch, got: epoch })
    }

    pub(super) async fn head(
        &self,
        delivery: &Delivery,
        linearizable: bool,
    ) -> Result<(Head, Bytes), GatewayError> {
        let head = self.read_head(delivery, linearizable).await?;
        let creator = self.copy.rows.record(1)?.and_then(|create| create.author);
        Ok(((&head).into(), creator.map(|creator| creator.to_bytes()).unwrap_or_default()))
    }

    /// Where only another gateway reaches the quorum, the copy follows the log through that one, and is the newest that can be had.
    pub(super) async fn group_info(&self, delivery: &Delivery) -> Result<HeadAnswer, GatewayError> {
        let head = self.read_head(delivery, delivery.detour(self.copy.shard).is_none()).await?;
        let (group_info, group_info_epoch) = match self.copy.group_info(head.state_id).await? {
            Some(group_info) => (group_info, head.epoch),
            None => (Bytes::new(), head.group_info_epoch),
        };
        Ok(HeadAnswer {
            head: (&head).into(),
            group_info,
            group_info_epoch,
            group_info_seq: 0,
            is_checkpoint: false,
            attachments: None,
            basis_entries: Vec::new(),
        })
    }

    pub(super) async fn page(
        &self,
        delivery: &Delivery,
        seq: u64,
        chain: Option<ChainHash>,
        max: u32,
        linearizable: bool,
    ) -> Result<ReadEntriesResponse, GatewayError> {
        let copy = &self.copy;
        // Clients read before they send, so a site must not wait for its line here.
        let is_unconfirmed = linearizable && copy.is_site() && copy.accepts().await;
        let head = self.read_head(delivery, linearizable && !is_unconfirmed).await?;
        if is_unconfirmed && seq >= head.seq {
            return Err(self.unconfirmed_end(delivery, seq, head.seq).await);
        }
        check_cursor(&copy.rows, &head, &Cursor::Canonical { seq, chain })
            .map_err(StoreError::from)?
            .map_err(|error| cursor_error(&error))?;
        let entries = read_log(copy, self.registry.paths(), seq, max as usize, CLIENT_PAGE_BYTES).await?;
        let entries = for_client(copy, entries).await?;
        Ok(ReadEntriesResponse { entries, head: Some((&head).into()) })
    }

    /// Why a site has no page for a reader at or beyond the end of its copy. Only the cluster can tell that a reader has seen another log.
    async fn unconfirmed_end(&self, delivery: &Delivery, seq: u64, copied: u64) -> GatewayError {
        if seq > copied
            && self.copy.provisional.is_none()
            && let Ok(Ok(answer)) =
                timeout(PARENT_TIMEOUT / 2, delivery.cluster.reader.head(&self.copy.id, true, false)).await
            && seq > answer.head.seq
        {
            return cursor_error(&group_log::CursorError::Ahead { head_seq: answer.head.seq, got: seq });
        }
        GatewayError::Unreachable(
            "a site gateway does not contact the cluster to confirm the end of a log; read without `linearizable`"
                .into(),
        )
    }

    pub(super) fn subscribe(
        &self,
        seq: u64,
        chain: Option<ChainHash>,
        resume: demls::Resume,
    ) -> Result<demls::Subscription, StoreError> {
        demls::Subscription::open(
            Arc::clone(&self.copy),
            Arc::clone(self.registry.paths()),
            seq,
            chain,
            resume,
        )
    }
}

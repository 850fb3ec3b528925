//! Reads of a site that go on where they were when its line comes back.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use concordat_proto::{
    log::v1::{BranchEntry, Entry},
    ordering::v1::{self as pb, read_piece_request},
};
use group_log::{EntryId, GroupId};
use prost::Message;
use tokio::time::sleep;
use tonic::{Response, Status};

use super::{
    Locator,
    pool::{NodeClient, Pool},
    uplink::Uplink,
};
use crate::{
    error::{GatewayError, final_answer},
    limits::{BRANCH_IDS_MAX, CLUSTER_MESSAGE_BYTES_MAX, DUTY_PAUSE},
};

/// No entry is smaller, so no more ids are worth asking for than fit into a part at this size.
const ENTRY_BYTES_MIN: usize = 512;

/// Each of its reads waits for the line, however long that takes.
pub(crate) struct Resumable<'a> {
    pub(super) pool: &'a Arc<Pool>,
    pub(super) locator: &'a Locator,
    pub(super) uplink: &'a Uplink,
}

impl Resumable<'_> {
    /// The large entry with this number.
    pub(crate) async fn entry(&self, group: &GroupId, seq: u64) -> Result<Entry, GatewayError> {
        self.in_pieces(group, read_piece_request::Entry::Seq(seq)).await
    }

    /// Branch entries with the first of these ids: at least one.
    pub(crate) async fn branch_entries(
        &self,
        group: &GroupId,
        ids: &[EntryId],
    ) -> Result<Vec<BranchEntry>, GatewayError> {
        let call = |mut client: NodeClient, bytes: usize| {
            let ids = ids
                .iter()
                .take((bytes / ENTRY_BYTES_MIN).min(BRANCH_IDS_MAX))
                .map(EntryId::to_bytes)
                .collect();
            let request =
                pb::ReadBranchEntriesRequest { group_id: group.to_bytes(), ids, max_bytes: bytes as u32 };
            async move { client.read_branch_entries(request).await }
        };
        let page = self.ask(group, call).await?;
        if !page.too_large_id.is_empty() {
            return Ok(vec![
                self.in_pieces(group, read_piece_request::Entry::BranchEntryId(page.too_large_id)).await?,
            ]);
        }
        if page.entries.is_empty() { Err(lagging()) } else { Ok(page.entries) }
    }

    async fn in_pieces<M: Message + Default>(
        &self,
        group: &GroupId,
        entry: read_piece_request::Entry,
    ) -> Result<M, GatewayError> {
        let mut whole = BytesMut::new();
        loop {
            let offset = whole.len() as u64;
            let call = |mut client: NodeClient, bytes: usize| {
                let (group_id, entry) = (group.to_bytes(), Some(entry.clone()));
                async move {
                    client
                        .read_piece(pb::ReadPieceRequest { group_id, entry, offset, max_bytes: bytes as u32 })
                        .await
                }
            };
            let pb::ReadPieceResponse { piece, total_bytes } = self.ask(group, call).await?;
            if piece.is_empty() {
                return Err(lagging());
            }
            if total_bytes > CLUSTER_MESSAGE_BYTES_MAX as u64 {
                return Err(GatewayError::Protocol("an entry that is too large"));
            }
            whole.extend_from_slice(&piece);
            if whole.len() as u64 >= total_bytes {
                return M::decode(Bytes::from(whole))
                    .map_err(|_| GatewayError::Protocol("chunks that do not form an entry"));
            }
        }
    }

    /// Makes a call for one part of the given size.
    async fn ask<A: Message, F>(
        &self,
        group: &GroupId,
        call: impl Fn(NodeClient, usize) -> F,
    ) -> Result<A, GatewayError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        loop {
            if let Some(node) = self.pool.best_for(self.locator.route(group, false).await?.shard) {
                let turn = self.uplink.inbound.turn(usize::MAX).await;
                match call(node.client.clone(), self.uplink.inbound.window()).await {
                    Ok(answer) => {
                        turn.answered(answer.get_ref().encoded_len());
                        return Ok(answer.into_inner());
                    }
                    Err(status) => match final_answer(&status) {
                        // An earlier answer has named what is read here.
                        Some(GatewayError::GroupNotFound) => return Err(lagging()),
                        Some(error) => return Err(error),
                        None => {}
                    },
                }
            }
            sleep(DUTY_PAUSE).await;
        }
    }
}

fn lagging() -> GatewayError {
    GatewayError::Unreachable("the node is missing an entry that its log refers to".into())
}

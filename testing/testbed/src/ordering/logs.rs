//! Reading whole logs back.

use std::collections::BTreeMap;

use concordat_proto::{
    convert::WireError,
    log::v1 as wire,
    ordering::v1::{ReadEntriesRequest, ReadEntriesResponse},
};
use futures::future::try_join_all;
use group_log::{Entry, GroupId, fork::LogEntry};
use service_kit::status::reason;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use super::OrderingClient;
use crate::{
    check::FinalLogs,
    cluster::Member,
    limits::{POLL_INTERVAL, READ_PAGE_ENTRIES, READY_DEADLINE},
};

/// A log could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The node refused.
    #[error("cannot read a log at {address}: {status}")]
    Status {
        /// The node.
        address: String,
        /// Its answer.
        status: Box<Status>,
    },
    /// The node sent something that is no entry.
    #[error("{address} sent an entry that is none: {source}")]
    Entry {
        /// The node.
        address: String,
        /// What is wrong with it.
        source: WireError,
    },
}

/// Each group's log as every running node holds it, by the node's name, with what the cluster itself wrote.
pub type WholeLogs = BTreeMap<GroupId, BTreeMap<String, Vec<LogEntry>>>;

impl OrderingClient {
    /// The whole log of `group`, of a kind without branches, as the node at `address` holds it, after everything accepted before the call. Empty if the group does
    /// not exist.
    pub async fn read_log(&self, address: &str, group: &GroupId) -> Result<Vec<Entry>, ReadError> {
        self.read(address, group).await
    }

    async fn read<T>(&self, address: &str, group: &GroupId) -> Result<Vec<T>, ReadError>
    where
        T: TryFrom<wire::Entry, Error = WireError>,
    {
        let mut log = Vec::new();
        let mut cursor = None;
        loop {
            let request = ReadEntriesRequest {
                group_id: group.to_bytes(),
                cursor: cursor.clone(),
                max_entries: READ_PAGE_ENTRIES,
                linearizable: true,
                ..Default::default()
            };
            let page = match self.page(address, request).await {
                Ok(page) => page,
                Err(status) if reason(&status).as_deref() == Some("GROUP_NOT_FOUND") => {
                    return Ok(log);
                }
                Err(status) => {
                    return Err(ReadError::Status { address: address.to_owned(), status: Box::new(status) });
                }
            };
            if page.entries.is_empty() {
                return Ok(log);
            }
            for entry in page.entries {
                let (seq, chain_hash) = (entry.seq, entry.chain_hash.clone());
                cursor = Some(wire::CanonicalCursor { seq, chain_hash });
                let entry = T::try_from(entry)
                    .map_err(|source| ReadError::Entry { address: address.to_owned(), source })?;
                log.push(entry);
            }
        }
    }

    async fn page(&self, address: &str, request: ReadEntriesRequest) -> Result<ReadEntriesResponse, Status> {
        let begun = Instant::now();
        loop {
            match self.wire(address).read_entries(super::request(request.clone())).await {
                // Neither a broken connection nor an election says anything about the log.
                Err(status)
                    if reason(&status).is_none_or(|it| it == "NO_QUORUM")
                        && begun.elapsed() < READY_DEADLINE =>
                {
                    sleep(POLL_INTERVAL).await;
                }
                answer => return answer.map(Response::into_inner),
            }
        }
    }

    /// The logs of all `groups`, of a kind without branches, as each of `members` holds them.
    pub async fn read_all(&self, members: &[Member], groups: &[GroupId]) -> Result<FinalLogs, ReadError> {
        self.read_copies(members, groups).await
    }

    /// The logs of all `groups`, of any kind, as each of `members` holds them.
    pub async fn read_whole(&self, members: &[Member], groups: &[GroupId]) -> Result<WholeLogs, ReadError> {
        self.read_copies(members, groups).await
    }

    async fn read_copies<T>(
        &self,
        members: &[Member],
        groups: &[GroupId],
    ) -> Result<BTreeMap<GroupId, BTreeMap<String, Vec<T>>>, ReadError>
    where
        T: TryFrom<wire::Entry, Error = WireError>,
    {
        let copies = async |group: &GroupId| {
            let copy = async |member: &Member| {
                Ok::<_, ReadError>((member.name.clone(), self.read(&member.address, group).await?))
            };
            let copies = try_join_all(members.iter().map(copy)).await?;
            Ok::<_, ReadError>((group.clone(), BTreeMap::from_iter(copies)))
        };
        let mut logs = BTreeMap::from_iter(try_join_all(groups.iter().map(copies)).await?);
        logs.retain(|_, copies| copies.values().any(|log| !log.is_empty()));
        Ok(logs)
    }
}

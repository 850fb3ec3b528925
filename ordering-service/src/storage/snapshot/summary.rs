//! What a snapshot holds, counted without storing it anywhere.

use bytes::Bytes;
use concordat_proto::ordering::v1::Catalogue;
use openraft::EntryPayload;
use prost::Message;

use super::{
    RowCheck,
    frames::{Frame, FrameReader},
};
use crate::{
    storage::{
        error::StorageError,
        log::codec::{decode_entry, decode_position},
        state::{
            keys::{Listed, RowKey, listed},
            rows::decode_number,
        },
        wire::DecodeError,
    },
    types::ShardId,
};

/// What a snapshot holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Summary {
    /// Whose state it is.
    pub shard: ShardId,
    /// The last entry of the shard's Raft log that it covers.
    pub last_index: u64,
    /// Groups with a log.
    pub groups: u64,
    /// Entries of their logs.
    pub entries: u64,
    /// Clients with KeyPackages.
    pub clients: u64,
    /// Welcomes that wait for somebody.
    pub welcomes: u64,
    /// When the newest entry was made, in milliseconds since 1970; 0 if there is none.
    pub newest_ms: u64,
}

/// The rows of a directory's snapshot that say which cluster it belongs to, and how current it is.
#[derive(Debug, Default)]
pub(crate) struct DirectoryFacts {
    pub(crate) catalogue: Option<Catalogue>,
    pub(crate) last_restriction: u64,
}

impl DirectoryFacts {
    /// Reads a whole snapshot.
    pub(crate) fn of(
        chunks: impl IntoIterator<Item = Result<Bytes, StorageError>>,
    ) -> Result<Self, StorageError> {
        let (mut frames, mut facts) = (FrameReader::new(), Self::default());
        let [catalogue, last] = [RowKey::Catalogue, RowKey::LastDeparture].map(|key| key.encode());
        for chunk in chunks {
            frames.push(&chunk?);
            while let Some(frame) = frames.next()? {
                match frame {
                    Frame::State { key, value } if key == catalogue => {
                        facts.catalogue = Some(Catalogue::decode(value).map_err(bad)?);
                    }
                    Frame::State { key, value } if key == last => {
                        facts.last_restriction = decode_number(value).map_err(bad)?;
                    }
                    _ => {}
                }
            }
        }
        frames.finish().map(|()| facts)
    }
}

fn bad(error: impl ToString) -> StorageError {
    StorageError::BadSnapshot(error.to_string())
}

impl Summary {
    /// The last log index that a snapshot covers. Reads only its beginning.
    pub(crate) fn last_index(
        chunks: impl IntoIterator<Item = Result<Bytes, StorageError>>,
    ) -> Result<u64, StorageError> {
        let (mut frames, mut summary) = (FrameReader::new(), Self::default());
        for chunk in chunks {
            frames.push(&chunk?);
            if let Some(header) = frames.next()? {
                return summary.take(header).map(|()| summary.last_index).map_err(bad);
            }
        }
        Err(bad("it has no header"))
    }

    /// Reads a whole snapshot.
    pub fn of(chunks: impl IntoIterator<Item = Result<Bytes, StorageError>>) -> Result<Self, StorageError> {
        let (mut frames, mut summary) = (FrameReader::new(), Self::default());
        let mut rows = RowCheck::default();
        for chunk in chunks {
            frames.push(&chunk?);
            while let Some(frame) = frames.next()? {
                if let Frame::State { key, value } = &frame
                    && rows.check(key, value)?.is_none()
                {
                    continue;
                }
                summary.take(frame).map_err(bad)?;
            }
        }
        frames.finish()?;
        rows.finish()?;
        Ok(summary)
    }

    fn take(&mut self, frame: Frame) -> Result<(), DecodeError> {
        match frame {
            Frame::Header { shard, position } => {
                self.shard = shard;
                self.last_index = decode_position(position)?.0.map_or(0, |last| last.index);
            }
            Frame::State { key, .. } => match listed(&key)? {
                Some(Listed::Group) => self.groups += 1,
                Some(Listed::Entry) => self.entries += 1,
                Some(Listed::Client) => self.clients += 1,
                Some(Listed::Welcome) => self.welcomes += 1,
                None => {}
            },
            Frame::Payload { entry, .. } => {
                if let EntryPayload::Normal(proposed) = decode_entry(entry)?.payload {
                    self.newest_ms = self.newest_ms.max(proposed.at_ms);
                }
            }
        }
        Ok(())
    }
}

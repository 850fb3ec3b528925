//! What a snapshot holds, counted without storing it anywhere.

use bytes::Bytes;
use openraft::EntryPayload;

use super::{
    RowCheck,
    frames::{Frame, FrameReader},
};
use crate::{
    storage::{
        error::StorageError,
        log::codec::{decode_entry, decode_position},
        state::keys::{Listed, listed},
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

impl Summary {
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
                summary.take(frame).map_err(|error| StorageError::BadSnapshot(error.to_string()))?;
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

//! Leases of sites: how long a gateway may be away, and what it last reported.

use bytes::Bytes;
use concordat_proto::ordering::v1::{SiteStatus, command::Command};
use group_log::fork::GatewayId;

use super::{
    apply::Origin,
    batch::Batch,
    keys::RowKey,
    reader::{ShardReader, get_as},
};
use crate::{
    feature_level::SITES,
    storage::{
        error::StorageError,
        wire::{DecodeError, Fields, Put},
    },
};

/// The lease of a site in one shard. It is deleted with the site's last registration there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// As the site asked for it: each leader applies its own cap.
    pub away_hours: u32,
    /// Entries that were waiting at the site.
    pub backlog_entries: u64,
    /// The leader's wall clock at that report, in milliseconds since 1970.
    pub reported_at_ms: u64,
}

impl Lease {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(20);
        bytes.put_int32(self.away_hours);
        bytes.put_int(self.backlog_entries);
        bytes.put_int(self.reported_at_ms);
        bytes
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(bytes);
        let lease = Self {
            away_hours: fields.int32("length of a lease")?,
            backlog_entries: fields.int("backlog of a site")?,
            reported_at_ms: fields.int("time of a site's report")?,
        };
        fields.end()?;
        Ok(lease)
    }
}

/// What a command does to its gateway's lease.
#[derive(Clone, Copy)]
pub(super) enum LeaseChange {
    Renew(SiteStatus),
    End,
}

impl LeaseChange {
    pub(super) fn of(command: &Command) -> Option<Self> {
        match command {
            // A site leaves its status out of a large report, whose bytes must stay the same while it is uploaded.
            Command::ReportBranches(report) if report.site.is_none() && !report.entries.is_empty() => None,
            Command::ReportBranches(report) => Some(report.site.map_or(Self::End, Self::Renew)),
            Command::RegisterGateway(register) => Some(register.site.map_or(Self::End, Self::Renew)),
            _ => None,
        }
    }

    /// For a gateway that is registered for the command's group.
    pub(super) fn apply(
        self,
        batch: &mut Batch<'_>,
        GatewayId(gateway): &GatewayId,
        origin: Origin,
    ) -> Result<(), StorageError> {
        let key = RowKey::Lease { gateway };
        match self {
            _ if batch.rules()? < SITES => {}
            Self::Renew(SiteStatus { away_hours, backlog_entries }) => {
                batch.put(&key, Lease { away_hours, backlog_entries, reported_at_ms: origin.at_ms }.encode());
            }
            Self::End if batch.get(&key)?.is_some() => batch.delete(&key),
            Self::End => {}
        }
        Ok(())
    }
}

impl ShardReader {
    /// The lease of a gateway, if it is a site.
    pub fn lease(&self, GatewayId(gateway): &GatewayId) -> Result<Option<Lease>, StorageError> {
        self.read(|rows| get_as(rows, &RowKey::Lease { gateway }, Lease::decode))
    }
}

//! Commits that no member can process. This client reports such a commit, and continues in its state once the
//! commit is void.

use concordat_proto::{
    convert::{chain_hash, state_id},
    gateway::v1::{ReadEntriesRequest, ReportCommitRequest},
    log::v1::{self as pb, content::Content},
};
use group_log::{ChainVerifier, GroupKind, fork::LogEntry};

use super::GroupDriver;
use crate::{
    error::Error,
    groups::{
        common::{wire, work::Work},
        mls,
    },
    limits::{READ_PAGE_ENTRIES, REPORT_PAUSE, REPORT_TIMEOUT},
    runtime::{Instant, sleep},
    store::{GroupRecord, Position, Status},
};

/// The entries of the epochs before a voided commit, and the group's position after the void.
struct Back {
    held: Vec<LogEntry>,
    at: Position,
}

impl GroupDriver<'_> {
    /// Reports the commit that this client cannot process, and waits briefly for other reports. Returns
    /// whether the commit is void and this client follows the group again. Otherwise it needs an external
    /// commit.
    pub(super) async fn continue_before_commit(&self) -> Result<bool, Error> {
        let record = self.record()?;
        let Status::Stuck { seq, .. } = record.status else { return Ok(false) };
        if record.kind() != GroupKind::Mls || !self.is_void(seq).await {
            return Ok(false);
        }
        let Some(Back { held, at }) = self.find_back(&record, seq).await? else { return Ok(false) };
        let me = self.client_id();
        self.with(|work| {
            if let Work::Single(work) = work
                && work.record.seq == record.seq
                && work.record.status == record.status
            {
                mls::went_back(work, &held, at, me);
            }
            Ok(())
        })?;
        Ok(true)
    }

    /// Reports the commit until enough others have.
    async fn is_void(&self, commit_seq: u64) -> bool {
        let begun = Instant::now();
        loop {
            let request = ReportCommitRequest { group_id: self.group.to_bytes(), commit_seq };
            match self.transport().report_commit(request).await {
                Ok(answer) if answer.void_seq > 0 => return true,
                Err(error) if !error.is_temporary() => return false,
                _ if begun.elapsed() >= REPORT_TIMEOUT => return false,
                _ => sleep(REPORT_PAUSE).await,
            }
        }
    }

    /// Reads up to the entry that leads back to this client's state. `None` if there is none.
    async fn find_back(&self, record: &GroupRecord, commit: u64) -> Result<Option<Back>, Error> {
        let (epoch, state) = (record.epoch, record.state_id());
        let mut verifier = ChainVerifier::after(record.seq, record.chain(), Some((epoch, state)));
        let mut held = Vec::new();
        let mut cursor = wire::cursor(record);
        loop {
            let request = ReadEntriesRequest {
                group_id: self.group.to_bytes(),
                cursor: Some(cursor),
                max_entries: READ_PAGE_ENTRIES,
                linearizable: true,
            };
            let page = self.retry(|| self.transport().read_entries(request.clone())).await?;
            if page.entries.is_empty() {
                return Ok(None);
            }
            for entry in page.entries {
                let Some(voided) = voided(&entry) else {
                    let entry = LogEntry::try_from(entry)?;
                    verifier.push_item(&entry)?;
                    if entry.epoch <= epoch {
                        held.push(entry);
                    }
                    continue;
                };
                let chain = chain_hash("entry.chain_hash", &entry.chain_hash)?;
                let at = Position {
                    seq: entry.seq,
                    chain,
                    epoch: entry.epoch,
                    state: state_id("entry.state_id", &entry.state_id)?,
                };
                verifier.push_voided(at.seq, chain, at.epoch, at.state, &voided.clone().try_into()?)?;
                if voided.commit_seq <= commit {
                    return Ok(((at.epoch, at.state) == (epoch, state)).then_some(Back { held, at }));
                }
            }
            cursor =
                group_log::Cursor::Canonical { seq: verifier.seq(), chain: Some(verifier.chain()) }.into();
        }
    }
}

/// The content of an entry that voids a commit.
pub(super) fn voided(entry: &pb::Entry) -> Option<&pb::Voided> {
    match entry.content.as_ref()?.content.as_ref()? {
        Content::Voided(voided) => Some(voided),
        _ => None,
    }
}

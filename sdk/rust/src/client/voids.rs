//! A commit that nobody can process: this client says that it cannot, and goes on in the state that it holds when the group is in that
//! state again.

use concordat_proto::{
    convert::{chain_hash, state_id},
    gateway::v1::{ReadEntriesRequest, ReportCommitRequest},
    log::v1::{self as pb, content::Content},
};
use group_log::{ChainVerifier, GroupId, GroupKind, fork::LogEntry};

use super::Client;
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

/// What was made in the epochs before a commit that is void, and where the group is after that.
struct Back {
    held: Vec<LogEntry>,
    at: Position,
}

impl Client {
    /// Says that this client cannot process the commit that it stands before, and waits a moment for others who say so, too. Returns whether
    /// the commit is void and this client follows the group again; if not, only an external commit brings it back.
    pub(super) async fn go_on_before_commit(&self, group: &GroupId) -> Result<bool, Error> {
        let record = self.record(group)?;
        let Status::Stuck { seq, .. } = record.status else { return Ok(false) };
        if record.kind() != GroupKind::Mls || !self.is_void(group, seq).await {
            return Ok(false);
        }
        let Some(Back { held, at }) = self.find_back(group, &record, seq).await? else { return Ok(false) };
        let me = self.id();
        self.with(group, |work| {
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
    async fn is_void(&self, group: &GroupId, commit_seq: u64) -> bool {
        let begun = Instant::now();
        loop {
            let request = ReportCommitRequest { group_id: group.to_bytes(), commit_seq };
            match self.transport().report_commit(request).await {
                Ok(answer) if answer.void_seq > 0 => return true,
                Err(error) if !error.is_temporary() => return false,
                _ if begun.elapsed() >= REPORT_TIMEOUT => return false,
                _ => sleep(REPORT_PAUSE).await,
            }
        }
    }

    /// Reads on to the entry that leads back to the state that this client holds. Nothing if there is none.
    async fn find_back(
        &self,
        group: &GroupId,
        record: &GroupRecord,
        commit: u64,
    ) -> Result<Option<Back>, Error> {
        let (epoch, state) = (record.epoch, record.state_id());
        let mut verifier = ChainVerifier::after(record.seq, record.chain(), Some((epoch, state)));
        let mut held = Vec::new();
        let mut cursor = wire::cursor(record);
        loop {
            let request = ReadEntriesRequest {
                group_id: group.to_bytes(),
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

/// What an entry says that voids a commit.
pub(super) fn voided(entry: &pb::Entry) -> Option<&pb::Voided> {
    match entry.content.as_ref()?.content.as_ref()? {
        Content::Voided(voided) => Some(voided),
        _ => None,
    }
}

//! Asks the service for the facts that a Welcome only claims: the entry that it came with, and who created
//! the group.

use concordat_proto::{
    gateway::v1::{GetHeadRequest, GetRatchetTreeRequest, ReadBranchEntriesRequest, ReadEntriesRequest},
    log::v1::{self as pb, PendingWelcome, Reason},
};
use group_log::{Cursor, Entry, GroupKind, fork::BranchEntry};
use openmls::prelude::{RatchetTreeIn, tls_codec::Deserialize};
use tonic::Code;

use super::GroupDriver;
use crate::{
    error::Error,
    groups::common::{AcceptedEntry, wire},
    model::{CallError, timeline::direct},
};

impl GroupDriver<'_> {
    /// The entry that a Welcome was submitted with. `None` if that was on a branch that the gateway no longer
    /// has: the log has recorded the branch, and brings another Welcome if this client is still a member.
    pub(super) async fn accepted_entry(
        &self,
        welcome: &PendingWelcome,
    ) -> Result<Option<AcceptedEntry>, Error> {
        if welcome.seq == 0 {
            return self.branch_commit(welcome).await;
        }
        let entry = self.log_entry(welcome).await?;
        let (accepted_ms, entry) = (Some(entry.accepted_ms).filter(|ms| *ms > 0), Entry::try_from(entry)?);
        let is_named = entry.seq == welcome.seq
            && entry.chain.0[..] == welcome.chain_hash
            && entry.state_id.0[..] == welcome.state_id;
        let accepted =
            entry.author.filter(|_| is_named).and_then(|by| AcceptedEntry::new(&by, entry.content));
        let mut accepted = accepted
            .ok_or_else(|| Error::Protocol("a Welcome does not match the entry that it names".into()))?;
        accepted.accepted_ms = accepted_ms;
        if accepted.is_lean {
            let request =
                GetRatchetTreeRequest { group_id: self.group.to_bytes(), seq: welcome.seq, omit_tree: true };
            match self.retry(|| self.transport().get_ratchet_tree(request.clone())).await {
                // An older gateway answers with the tree instead of the GroupInfo.
                Ok(answer) => {
                    accepted.tree = RatchetTreeIn::tls_deserialize_exact(answer.ratchet_tree).ok();
                    accepted.group_info = answer.group_info;
                }
                Err(error) if error.code == Code::Unimplemented => {}
                Err(error) if error.is_final() => return Err(Error::unproven_welcome(error)),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(accepted))
    }

    async fn log_entry(&self, welcome: &PendingWelcome) -> Result<pb::Entry, Error> {
        let read = async |linearizable| {
            let request = ReadEntriesRequest {
                group_id: self.group.to_bytes(),
                cursor: Some(Cursor::Canonical { seq: welcome.seq - 1, chain: None }.into()),
                max_entries: 1,
                linearizable,
            };
            let is_ahead = |error: &CallError| error.reason == Some(Reason::CursorAhead);
            match self.retry_unless(|| self.transport().read_entries(request.clone()), is_ahead).await {
                Ok(page) => Ok(page.entries.into_iter().next()),
                Err(error) if is_ahead(&error) => Ok(None),
                Err(error) if error.reason == Some(Reason::Pruned) => {
                    Err(Error::unproven_welcome("its commit is no longer in the log"))
                }
                Err(error) => Err(Error::from(error)),
            }
        };
        // A DeMLS group may have no quorum to ask.
        if wire::kind(welcome.kind)? == GroupKind::Demls {
            match read(false).await {
                Ok(Some(entry)) => return Ok(entry),
                Ok(None) => {}
                // A gateway that lacks the commit takes this client for a stranger, so only a quorum can refuse it.
                Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) => {}
                Err(error) => return Err(error),
            }
        }
        read(true)
            .await?
            .ok_or_else(|| Error::Protocol("a Welcome names an entry after the end of the log".into()))
    }

    async fn branch_commit(&self, welcome: &PendingWelcome) -> Result<Option<AcceptedEntry>, Error> {
        let request = ReadBranchEntriesRequest {
            group_id: self.group.to_bytes(),
            entry_ids: vec![welcome.state_id.clone()],
            with_lost_welcome: false,
        };
        let events = match self.retry(|| self.transport().read_branch_entries(request.clone())).await {
            Err(error) if error.reason == Some(Reason::PermissionDenied) => return Ok(None),
            answer => answer?.entries,
        };
        let entry =
            events.into_iter().find_map(|event| event.entry).map(BranchEntry::try_from).transpose()?;
        Ok(entry
            .filter(|entry| entry.id().0[..] == welcome.state_id)
            .and_then(|entry| AcceptedEntry::new(&entry.author, entry.content)))
    }

    /// Asks for the provenance of a group that may be a direct conversation, unless its leaves are known to
    /// be verified. It may have been joined by an older version of this library, through an older gateway, or
    /// before its first commit. A failed call is repeated with the next sync or connection.
    pub(super) async fn learn_provenance(&self) -> Result<(), Error> {
        if direct::random_part(self.group.as_bytes()).is_none()
            || self.record()?.provenance.is_some_and(|known| known.has_verified_leaves)
        {
            return Ok(());
        }
        let request = GetHeadRequest { group_id: self.group.to_bytes(), linearizable: false };
        match self.transport().get_head(request).await.map(|head| wire::provenance(&head)) {
            Ok(None) | Err(_) => Ok(()),
            Ok(provenance) => self.with(|work| {
                work.record.provenance = provenance;
                Ok(())
            }),
        }
    }
}

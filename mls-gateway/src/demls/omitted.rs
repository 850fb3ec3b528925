//! Writes the log at a site, where a node leaves out what the site has on its disk, and what is too large to send at once.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use concordat_proto::{convert, log::v1 as pb};
use group_log::{ClientId, EntryId, EntryKind, StateId, fork::BranchEntry, merge::AuthorDevice};

use super::{group::Group, peers::named};
use crate::{cluster::Resumable, directory::Directory, error::GatewayError, store::StoredEntry};

/// Completes these entries and appends them. Each is appended before the line is waited for again, so a cut loses nothing.
pub(super) async fn write(
    group: &Arc<Group>,
    line: &Resumable<'_>,
    directory: Option<&Directory>,
    entries: Vec<pb::Entry>,
) -> Result<(), GatewayError> {
    let omitted = entries.iter().map(omitted_message).collect::<Result<Vec<_>, _>>()?;
    let mut writer = Writer {
        group,
        line,
        directory,
        ready: Vec::new(),
        fetched: BTreeMap::new(),
        devices: BTreeMap::new(),
    };
    'entries: for (index, mut entry) in entries.into_iter().enumerate() {
        if entry.seq <= group.log_seq()? {
            continue;
        }
        match (entry.omitted.take(), omitted[index]) {
            (_, Some(id)) => {
                let upcoming = omitted[index..].iter().flatten().copied();
                let Some(message) = writer.body(entry.seq, id, upcoming).await? else { continue };
                (entry.state_id, entry.content, entry.facts) =
                    (message.parent_state_id, message.content, message.facts);
            }
            (Some(_), None) => {
                writer.flush().await?;
                entry = line.entry(&group.id, entry.seq).await?;
            }
            (None, None) => {}
        }
        let (names, mut bodies) = (named(&entry)?, Vec::new());
        for (index, id) in names.iter().enumerate() {
            let Some(body) = writer.body(entry.seq, *id, names[index..].iter().copied()).await? else {
                continue 'entries;
            };
            bodies.push(body);
        }
        writer.ready.push(StoredEntry { entry, bodies });
    }
    writer.flush().await
}

fn omitted_message(entry: &pb::Entry) -> Result<Option<EntryId>, GatewayError> {
    let id = entry.omitted.as_ref().map(|omitted| &omitted.branch_entry_id).filter(|id| !id.is_empty());
    id.map(|id| convert::entry_id("branch_entry_id", id)).transpose().map_err(GatewayError::bad_wire)
}

struct Writer<'a> {
    group: &'a Arc<Group>,
    directory: Option<&'a Directory>,
    line: &'a Resumable<'a>,
    /// Complete, and not appended yet.
    ready: Vec<StoredEntry>,
    /// The rest of the last page that was read. Only this form has what an entry changes about the membership.
    fetched: BTreeMap<EntryId, pb::BranchEntry>,
    /// By the author and the state of a message.
    devices: BTreeMap<(ClientId, StateId), AuthorDevice>,
}

impl Writer<'_> {
    async fn flush(&mut self) -> Result<(), GatewayError> {
        if !self.ready.is_empty() {
            self.group.append(&std::mem::take(&mut self.ready)).await?;
        }
        Ok(())
    }

    /// Neither a handshake nor a message of a retired device: the id does not cover their facts, and those in the log count. Another
    /// gateway may have reported the message before its device was retired.
    async fn own_message(&mut self, id: &EntryId) -> Result<Option<BranchEntry>, GatewayError> {
        let queued = self.group.rows.queued(id)?;
        let Some(own) = queued.filter(|entry| entry.content.kind() == EntryKind::Application) else {
            return Ok(None);
        };
        let device = match self.devices.entry((own.author.clone(), own.parent)) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(self.group.author_device(self.directory, &own).await?),
        };
        Ok((device == AuthorDevice::Unknown).then_some(own))
    }

    /// The entry with this id: from the disk, or from the node together with the next of the `upcoming` ones. `None` if the copy has
    /// its log entry `seq` by now: a neighbour was faster, which takes the body out of the queue.
    async fn body(
        &mut self,
        seq: u64,
        id: EntryId,
        upcoming: impl Iterator<Item = EntryId>,
    ) -> Result<Option<pb::BranchEntry>, GatewayError> {
        if let Some(entry) = self.fetched.remove(&id) {
            return Ok(Some(entry));
        }
        if let Some(own) = self.own_message(&id).await? {
            return Ok(Some(pb::BranchEntry { facts: None, ..own.into() }));
        }
        self.flush().await?;
        let mut lacking = Vec::new();
        for next in upcoming {
            if next == id || self.own_message(&next).await?.is_none() {
                lacking.push(next);
            }
        }
        if seq <= self.group.log_seq()? {
            return Ok(None);
        }
        for entry in self.line.branch_entries(&self.group.id, &lacking).await? {
            self.fetched
                .insert(BranchEntry::try_from(entry.clone()).map_err(GatewayError::bad_wire)?.id(), entry);
        }
        self.fetched
            .remove(&id)
            .map(Some)
            .ok_or_else(|| GatewayError::Unreachable("entries of a branch are missing".into()))
    }
}

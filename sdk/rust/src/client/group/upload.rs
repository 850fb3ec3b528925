//! Uploading the branch entries that a gateway lacks, whoever wrote them. This preserves the branches of a
//! gateway that is lost.
//!
//! Entries are uploaded in their order of arrival, because readers keep only a few skipped keys, and a reply
//! must follow its message. A change of members or roles also waits for a refused one that it depends on.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed};

use concordat_proto::{
    gateway::v1::{Mode, OfferBranchEntriesRequest, OfferBranchEntriesResponse, UploadBranchEntriesRequest},
    log::v1 as pb,
};
use group_log::{EntryId, StateId};
use prost::Message;

use super::GroupDriver;
use crate::{
    error::Error,
    limits::{BRANCH_IDS, SIGN_OUT_PAUSE, UPLOAD_BRANCH_BYTES},
    model::CallError,
    runtime::sleep,
    store::{
        Rank, Uploaded,
        branch_entries::{self, Undecided},
        history,
    },
};

/// What one pass over the undecided entries has not brought to the gateway.
#[derive(Default)]
struct Lacking {
    has_any: bool,
    /// All later messages are withheld too, because they may answer it.
    has_message: bool,
    handshakes: BTreeSet<EntryId>,
    /// Those of them that wait for an earlier one.
    withheld: BTreeSet<EntryId>,
}

impl GroupDriver<'_> {
    /// Uploads the undecided entries that the gateway lacks. If it cannot take them now, they are offered
    /// again with the next connection.
    pub(super) async fn upload_undecided(&self) -> Result<(), Error> {
        let is_whole = match self.offer_all().await {
            Err(Error::Call(error)) => {
                tracing::debug!(%error, "the gateway does not take branch entries now");
                None
            }
            lacking => Some(!lacking?.has_any),
        };
        self.state().may_lack_messages.store(is_whole != Some(true), Relaxed);
        if is_whole == Some(false) { Box::pin(self.settle_stranded()).await } else { Ok(()) }
    }

    /// Must be called after a `Stable` mark, which can cut a branch off.
    pub(super) async fn upload_stranded(&self) -> Result<(), Error> {
        if self.with_store(|store| branch_entries::newest_undecided(store.db(), self.group, 1))?.is_empty()
            || self.with_branches(|work| work.stranded_entries())?.is_empty()
        {
            return Ok(());
        }
        self.upload_undecided().await
    }

    /// Stops waiting for the entries that only an evicted gateway has. Without a response the next connection asks again.
    async fn settle_stranded(&self) -> Result<(), Error> {
        let stranded = self.with_branches(|work| work.stranded_entries())?;
        match self.held_by_gateway(&stranded).await {
            Ok((held, _)) if held.len() < stranded.len() => {
                let lacking = stranded.into_iter().filter(|id| !held.contains(id)).collect();
                self.with_branches(|work| {
                    work.settle_stranded(&lacking, self.client_id())?;
                    work.conclude_forgotten_changes(&lacking);
                    Ok(())
                })
            }
            Ok(_) | Err(Error::Call(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Gets this client's undecided entries into the log, as far as this gateway can. Edits and deletions do not count
    /// behind their author's removal.
    pub(crate) async fn hand_over_undecided(&self) -> Result<(), Error> {
        if self.follows()
            && let Err(error) = self.hand_over_last_role().await
        {
            tracing::debug!(%error, "the next admin is not promoted before the sign-out");
        }
        self.wait_until_decided().await
    }

    /// Uploads the own undecided entries, and waits while the gateway can bring them into the log.
    pub(crate) async fn wait_until_decided(&self) -> Result<(), Error> {
        let has_own = || {
            self.with_store(|store| {
                branch_entries::own_undecided(store.db(), self.group, 1).map(|own| !own.is_empty())
            })
        };
        if !self.follows() || !has_own()? {
            return Ok(());
        }
        self.refresh().await?;
        while has_own()?
            && !self.state().may_lack_messages.load(Relaxed)
            && self.read_branches().await?.is_some_and(|mode| mode != Mode::Forked)
        {
            sleep(SIGN_OUT_PAUSE).await;
        }
        Ok(())
    }

    /// Whether the gateway denies the upload of a commit that leads to `state`, or of a change that has to precede it.
    pub(super) async fn denies_upload(&self, state: StateId) -> Result<bool, Error> {
        let body = |id: &EntryId| self.with_store(|store| branch_entries::body(store.db(), self.group, id));
        let (mut path, mut next) = (Vec::new(), Some(EntryId::from(state)));
        while let Some(id) = next.filter(|_| path.len() < BRANCH_IDS) {
            let Some(commit) = body(&id)? else { break };
            path.push(id);
            next = EntryId::from_slice(&commit.parent_state_id).ok();
        }
        let missing = self.offer(path.iter().copied()).await?.missing;
        let oldest = path.iter().rfind(|id| missing.contains(&id.to_bytes()));
        let Some((id, commit)) = oldest.zip(oldest.map(body).transpose()?.flatten()) else {
            return Ok(false);
        };
        match self.offer_all().await {
            Ok(lacking) if lacking.withheld.contains(id) => return Ok(true),
            Err(Error::Call(_)) => return Ok(false),
            offered => drop(offered?),
        }
        let request = UploadBranchEntriesRequest { group_id: self.group.to_bytes(), entries: vec![commit] };
        match self.transport().upload_branch_entries(request).await {
            Err(denial) if denial.reason == Some(pb::Reason::PermissionDenied) => {
                tracing::debug!(%denial, "the gateway denies the upload of a commit");
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    async fn offer_all(&self) -> Result<Lacking, Error> {
        let mut lacking = Lacking::default();
        if self.with_store(|store| branch_entries::newest_undecided(store.db(), self.group, 1))?.is_empty() {
            return Ok(lacking);
        }
        let mut uploaded = self.record()?.fork.and_then(|fork| fork.uploaded);
        let mut after = uploaded.map_or(0, |uploaded| uploaded.arrival);
        loop {
            let page = self
                .with_store(|store| branch_entries::undecided(store.db(), self.group, after, BRANCH_IDS))?;
            // Even an empty offer returns the gateway's id.
            let answer = self.offer(page.iter().map(|entry| entry.id)).await?;
            let gateway = answer.gateway_id[..].try_into().ok();
            if let Some(id) = gateway
                && self.record()?.fork.is_some_and(|fork| fork.gateway != id)
            {
                self.with_record(|record| record.fork.iter_mut().for_each(|fork| fork.note_gateway(id)))?;
            }
            if uploaded.take().is_some_and(|uploaded| Some(uploaded.gateway) != gateway) {
                after = 0;
                continue;
            }
            let Some(last) = page.last() else { return Ok(lacking) };
            after = last.arrival;
            self.upload_missing(&page, answer, &mut lacking).await?;
            if let Some(gateway) = gateway.filter(|_| !lacking.has_any) {
                let uploaded = Some(Uploaded { gateway, arrival: after });
                self.with_record(|record| record.fork.iter_mut().for_each(|fork| fork.uploaded = uploaded))?;
            }
            if page.len() < BRANCH_IDS {
                return Ok(lacking);
            }
        }
    }

    /// Asks which of these entries the gateway lacks.
    pub(super) async fn offer(
        &self,
        ids: impl IntoIterator<Item = EntryId>,
    ) -> Result<OfferBranchEntriesResponse, CallError> {
        let entry_ids = ids.into_iter().map(|id| id.to_bytes()).collect();
        self.transport()
            .offer_branch_entries(OfferBranchEntriesRequest { group_id: self.group.to_bytes(), entry_ids })
            .await
    }

    async fn upload_missing(
        &self,
        page: &[Undecided],
        answer: OfferBranchEntriesResponse,
        lacking: &mut Lacking,
    ) -> Result<(), Error> {
        if answer.missing.is_empty() {
            return Ok(());
        }
        // The gateway's log lacks earlier messages of these senders. Its readers would skip their keys, and
        // most of those would be gone when the log arrives. An older gateway does not say where its log ends.
        let (mut ahead, mut is_behind) = (BTreeSet::new(), false);
        if !answer.gateway_id.is_empty() {
            let record = self.record()?;
            let end = Rank::after(record.message_number(answer.log_seq));
            is_behind = answer.log_seq < record.seq;
            ahead =
                self.with_store(|store| history::senders_after(store.db(), self.group, answer.log_seq, end))?;
        }
        let missing: BTreeSet<_> = answer.missing.into_iter().collect();
        let missing = page.iter().filter(|entry| missing.contains(&entry.id.as_bytes()[..]));
        let moved = missing.clone().rfind(|entry| entry.is_own).map(|entry| entry.arrival);
        if moved > self.record()?.fork.and_then(|fork| fork.moved_up_to) {
            self.with_record(|record| record.fork.iter_mut().for_each(|fork| fork.moved_up_to = moved))?;
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for known in missing {
            // The log may have recorded it meanwhile.
            let body = self.with_store(|store| branch_entries::body(store.db(), self.group, &known.id))?;
            let Some(entry) = body else { continue };
            // The history says nothing about a state that this client lacks.
            let skips_keys = if known.processed {
                ahead.contains(&(entry.author.to_vec(), known.epoch))
            } else {
                is_behind
            };
            // A commit may have to refer to a proposal, and handshakes have keys of their own.
            if is_message(&entry) && (lacking.has_message || skips_keys) {
                (lacking.has_message, lacking.has_any) = (true, true);
                continue;
            }
            if bytes + entry.encoded_len() > UPLOAD_BRANCH_BYTES {
                self.upload_branches(std::mem::take(&mut entries), lacking).await?;
                bytes = 0;
            }
            bytes += entry.encoded_len();
            entries.push((known.id, entry));
        }
        self.upload_branches(entries, lacking).await
    }

    /// An error ends the upload, so that no later entry overtakes these.
    async fn upload_branches(
        &self,
        entries: Vec<(EntryId, pb::BranchEntry)>,
        lacking: &mut Lacking,
    ) -> Result<(), Error> {
        let upload = async |entries| {
            let request = UploadBranchEntriesRequest { group_id: self.group.to_bytes(), entries };
            match self.transport().upload_branch_entries(request).await {
                Err(error) if error.is_final() || error.reason == Some(pb::Reason::BranchGap) => Ok(false),
                uploaded => uploaded.map(|_| true),
            }
        };
        let all = || entries.iter().map(|(_, entry)| entry.clone()).collect();
        if entries.is_empty() || (entries.len() > 1 && lacking.handshakes.is_empty() && upload(all()).await?)
        {
            return Ok(());
        }
        // An entry that the gateway cannot place must not block the others.
        for (id, entry) in entries {
            let is_handshake = !is_message(&entry);
            let waits =
                is_handshake && self.with_branches(|work| work.depends_on(&id, &lacking.handshakes))?;
            if waits || !upload(vec![entry]).await? {
                lacking.has_any = true;
                lacking.handshakes.extend(is_handshake.then_some(id));
                lacking.withheld.extend(waits.then_some(id));
            }
        }
        Ok(())
    }
}

fn is_message(entry: &pb::BranchEntry) -> bool {
    matches!(entry.content, Some(pb::Content { content: Some(pb::content::Content::Application(_)) }))
}

//! The uploads that sites have announced. Until one has crossed, readers get a temporary error, also if another upload of it was deleted.

use std::io;

use concordat_proto::files::v1::{Announce, StoreResponse};
use futures::future::try_join_all;

use super::{
    Files, Hash,
    record::{ANNOUNCED, EXPECTED, Record, key, wire_hash},
    refusal::Refusal,
    store::{State, Store},
};

pub(super) const ANNOUNCED_MAX: usize = 64;

impl Store {
    pub(super) async fn state_for_reader(&self, hash: &Hash) -> io::Result<State> {
        let state = self.state(hash).await?;
        if self.is_site || matches!(state, State::Stored(_)) {
            return Ok(state);
        }
        let mut announced = self.uploads_in(ANNOUNCED, hash).await?;
        announced.retain(|upload| !self.is_erased(upload));
        // An older announcement may be that of the very upload which has expired, in another store.
        if announced.iter().any(|upload| !self.is_over(upload)) {
            return Ok(State::Crossing);
        }
        // The file may have arrived meanwhile, which deletes its announcement.
        Ok(match self.record(hash).await? {
            Some(_) => self.state(hash).await?,
            None if state == State::Unknown && !announced.is_empty() => State::Pending,
            None => state,
        })
    }

    async fn announced_by_owner(&self, record: &Record) -> io::Result<Vec<Record>> {
        let mut announced = self.uploads_in(ANNOUNCED, &record.hash).await?;
        announced.retain(|upload| upload.has_owner_of(record));
        Ok(announced)
    }

    pub(super) async fn end_announcement(&self, record: &Record) -> io::Result<()> {
        for upload in self.announced_by_owner(record).await? {
            self.backend.delete(&upload.key_in(ANNOUNCED)).await?;
        }
        Ok(())
    }
}

impl Files {
    /// Answers with the uploads that need not cross.
    pub(super) async fn note_announced(
        &self,
        store: &Store,
        announce: Announce,
    ) -> Result<StoreResponse, Refusal> {
        let (Announce { hashes, files, site_now_ms }, now_ms) = (announce, store.clock.now_ms());
        if files.is_empty() {
            for hash in hashes.iter().take(ANNOUNCED_MAX) {
                store.backend.mark(&key(EXPECTED, &wire_hash::<32>(hash)?)).await?;
            }
        }
        let each = files.into_iter().take(ANNOUNCED_MAX).map(|file| async move {
            let sent = Record::from_wire(Some(file))?;
            let record = Record { stored_ms: now_ms, ..sent };
            // Before the search, because the post is close behind.
            if !store.is_erased(&record) && store.announced_by_owner(&record).await?.is_empty() {
                store.backend.mark(&record.key_in(ANNOUNCED)).await?;
            }
            // From before the site was upgraded. No erasure would end it.
            store.backend.delete(&key(EXPECTED, &record.hash)).await?;
            let (is_ignored, is_renewed) = match self.known_before(&sent, site_now_ms).await {
                Ok(None) => (false, false),
                Ok(Some(earlier)) => (!earlier.has_owner_of(&sent), earlier.has_owner_of(&sent)),
                Err(refusal) => (refusal.is_deleted(), false),
            };
            // A small file can overtake its announcement.
            if is_ignored || is_renewed || store.has_from_owner(&record).await? {
                store.end_announcement(&record).await?;
            }
            Ok::<_, Refusal>((record.hash, is_ignored, is_renewed))
        });
        let mut answer = StoreResponse::default();
        for (hash, is_ignored, is_renewed) in try_join_all(each).await? {
            answer.ignored.extend(is_ignored.then(|| hash.to_vec().into()));
            answer.renewed.extend(is_renewed.then(|| hash.to_vec().into()));
        }
        Ok(answer)
    }
}

//! Files that were damaged on a site's disk. The site checks a file before it serves or sends it, and drops a damaged one, which
//! can then be fetched or uploaded again.

use std::io::{self, ErrorKind};

use futures::TryStreamExt;
use sha2::{Digest, Sha256};
use tokio::sync::MutexGuard;

use super::{
    Hash, blocking,
    folder::unless_missing,
    record::{FILES, OWNERS, Record, SHARED, key},
    refusal::Refusal,
    store::Store,
};

/// How much of a file is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    Header,
    /// Reads all of it, so a client has to be charged first.
    Content,
}

pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

impl Store {
    /// Whether no upload has this header. Its names are written before a file and deleted after it, so the header must have changed.
    pub(super) async fn is_unnamed(&self, header: &Record) -> io::Result<bool> {
        Ok(!self.backend.has(&header.owner_key()).await?
            && self.further_uploads(&header.hash).await?.is_empty())
    }

    async fn has_its_hash(&self, record: &Record) -> io::Result<bool> {
        let chunks = self.read(record, 0..record.size).await?;
        let add = |hasher: Sha256, chunk| blocking(move || Ok(hasher.chain_update(chunk)));
        Ok(chunks.try_fold(Sha256::new(), add).await?.finalize()[..] == record.hash)
    }

    async fn is_damaged(&self, hash: &Hash, check: Check) -> io::Result<bool> {
        let checking = async {
            let Some(header) = self.record(hash).await? else { return Ok(false) };
            Ok(self.is_unnamed(&header).await?
                || (check == Check::Content && !self.has_its_hash(&header).await?))
        };
        match unless_missing(checking.await) {
            Err(error) if is_damage(&error) => Ok(true),
            checked => Ok(checked? == Some(true)),
        }
    }

    /// Fails with a temporary error if this is a site, and it had to drop the file.
    pub(super) async fn check_before_serving(&self, hash: &Hash) -> Result<(), Refusal> {
        if self.drop_if_damaged(hash, Check::Content).await? {
            return Err(Refusal::unavailable(
                "this site's copy of the file was damaged, and has been dropped",
            ));
        }
        Ok(())
    }

    /// Returns whether it was dropped. Only a site does that.
    pub(super) async fn drop_if_damaged(&self, hash: &Hash, check: Check) -> io::Result<bool> {
        if !self.is_site || !self.is_damaged(hash, check).await? {
            return Ok(false);
        }
        // Checked again, because another request may have been replacing it.
        self.drop_if_damaged_under(&self.adding[usize::from(hash[0])].lock().await, hash, check).await
    }

    /// The same, for a caller that holds the file's lock.
    pub(super) async fn drop_if_damaged_under(
        &self,
        _adding: &MutexGuard<'_, ()>,
        hash: &Hash,
        check: Check,
    ) -> io::Result<bool> {
        if !self.is_damaged(hash, check).await? {
            return Ok(false);
        }
        tracing::error!(
            file = hex::encode(hash),
            "an attachment was damaged on this site's disk, and is dropped"
        );
        self.backend.delete(&key(FILES, hash)).await?;
        // The header cannot be trusted to lead to the names.
        let mut listing = self.backend.list(OWNERS);
        while let Some(listed) = listing.try_next().await? {
            if let Some(upload) = Record::from_owner_key(&listed.key).filter(|upload| upload.hash == *hash) {
                self.backend.delete(&upload.key_in(SHARED)).await?;
                self.backend.delete(&listed.key).await?;
                self.ledger.release(upload.cost());
                self.ledger.note_freed(upload.owner);
            }
        }
        Ok(true)
    }
}

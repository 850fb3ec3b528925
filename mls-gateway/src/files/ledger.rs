//! How many bytes a store and each person use. The store itself is the record, because gateways can share a bucket: a count is the last
//! listing, plus what this gateway has added since that began, plus its unfinished uploads.

use std::{collections::HashMap, sync::Arc, time::Duration};

use group_log::account::Digest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::refusal::Refusal;
use crate::metrics;

/// How long a person's listing is used.
pub(super) const LISTING_TTL: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Count {
    listed: u64,
    listed_at: Option<Instant>,
    /// Only grows.
    added: u64,
    added_before_listing: u64,
    reserved: u64,
    /// When a file last stopped counting, unless a listing has begun and ended since.
    freed_at: Option<Instant>,
}

impl Count {
    fn stored(&self) -> u64 {
        self.listed + self.added.saturating_sub(self.added_before_listing)
    }

    fn fits(&self, bytes: u64, limit: u64) -> bool {
        self.stored() + self.reserved + bytes <= limit
    }

    fn is_newer_than(&self, age: Duration) -> bool {
        self.listed_at.is_some_and(|at| at.elapsed() < age)
    }
}

/// A person, or `None` for the whole store.
pub(super) type Account = Option<Digest>;

pub(super) struct Ledger {
    pub(super) store_limit: u64,
    person_limit: u64,
    counts: Mutex<HashMap<Account, Count>>,
}

/// Room for one file. Dropping it gives the room back, unless the file was stored.
pub(super) struct Reservation {
    ledger: Arc<Ledger>,
    accounts: Vec<Account>,
    bytes: u64,
    pub(super) is_stored: bool,
}

impl Ledger {
    pub(super) fn new(store_limit: u64, person_limit: u64) -> Arc<Self> {
        Arc::new(Self { store_limit, person_limit, counts: Mutex::default() })
    }

    pub(super) fn was_listed_within(&self, account: Account, age: Duration) -> bool {
        self.counts.lock().get(&account).is_some_and(|count| count.is_newer_than(age))
    }

    /// A file has stopped counting against a person's quota.
    pub(super) fn note_freed(&self, person: Digest) {
        self.counts.lock().entry(Some(person)).and_modify(|count| count.freed_at = Some(Instant::now()));
    }

    /// Whether a count is known to be too high.
    pub(super) fn has_freed(&self, account: Account) -> bool {
        self.counts.lock().get(&account).is_some_and(|count| count.freed_at.is_some())
    }

    /// Replaces a count with the result of a listing.
    pub(super) async fn recount<E>(
        &self,
        account: Account,
        listing: impl Future<Output = Result<u64, E>>,
    ) -> Result<(), E> {
        let added = self.counts.lock().get(&account).map_or(0, |count| count.added);
        let began = Instant::now();
        let listed = listing.await?;
        let mut counts = self.counts.lock();
        let count = counts.entry(account).or_default();
        (count.listed, count.listed_at, count.added_before_listing) =
            (listed, Some(Instant::now()), added.min(count.added));
        count.freed_at.take_if(|at| *at < began);
        if account.is_none() {
            metrics::attachment_store(count.stored(), self.store_limit);
            counts.retain(|_, count| count.reserved > 0 || count.is_newer_than(2 * LISTING_TTL));
        }
        Ok(())
    }

    /// A file was deleted, so the store has room before its next listing.
    pub(super) fn release(&self, bytes: u64) {
        let mut counts = self.counts.lock();
        let total = counts.entry(None).or_default();
        (total.listed, total.added_before_listing) = (total.stored().saturating_sub(bytes), total.added);
        metrics::attachment_store(total.listed, self.store_limit);
    }

    /// How much has to be deleted before so many bytes fit into the store.
    pub(super) fn missing(&self, bytes: u64, disk_room: u64) -> u64 {
        let mut counts = self.counts.lock();
        let total = counts.entry(None).or_default();
        let needed = total.reserved + bytes;
        needed.saturating_sub(disk_room).max((total.stored() + needed).saturating_sub(self.store_limit))
    }

    /// `disk_room` is what the local disk can spare. Without a person, only the store's limits apply.
    pub(super) fn reserve(
        self: &Arc<Self>,
        person: Account,
        bytes: u64,
        disk_room: u64,
    ) -> Result<Reservation, Refusal> {
        // First, because a site drops copies for a file that only lacks room.
        let mut reservation = self.reserve_quota(person, bytes)?;
        let mut counts = self.counts.lock();
        let total = counts.entry(None).or_default();
        if total.reserved + bytes > disk_room {
            return Err(Refusal::disk_full());
        }
        if !total.fits(bytes, self.store_limit) {
            return Err(Refusal::full("raise --attachment-store-bytes"));
        }
        total.reserved += bytes;
        reservation.accounts.push(None);
        Ok(reservation)
    }

    /// Takes no room in the store.
    pub(super) fn reserve_quota(
        self: &Arc<Self>,
        person: Account,
        bytes: u64,
    ) -> Result<Reservation, Refusal> {
        let (mut counts, mut accounts) = (self.counts.lock(), Vec::new());
        if person.is_some() {
            let count = counts.entry(person).or_default();
            if !count.fits(bytes, self.person_limit) {
                return Err(Refusal::quota(self.person_limit));
            }
            count.reserved += bytes;
            accounts.push(person);
        }
        Ok(Reservation { ledger: Arc::clone(self), accounts, bytes, is_stored: false })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut counts = self.ledger.counts.lock();
        for &account in &self.accounts {
            let count = counts.entry(account).or_default();
            count.reserved -= self.bytes;
            count.added += if self.is_stored { self.bytes } else { 0 };
        }
        metrics::attachment_store(counts.entry(None).or_default().stored(), self.ledger.store_limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unfinished_uploads_count_and_so_does_a_file_that_a_listing_has_missed() {
        let (ledger, ann, bob) = (Ledger::new(15, 10), Some([1; 16]), Some([2; 16]));
        let refusal = |who, bytes, disk| {
            ledger.reserve(who, bytes, disk).err().map(|no| no.0.reason).unwrap_or_default()
        };
        let mut first = ledger.reserve(ann, 8, 100).unwrap();
        assert_eq!(
            [refusal(ann, 3, 100), refusal(bob, 8, 100), refusal(bob, 7, 14), refusal(bob, 7, 15)],
            ["QUOTA", "STORE_FULL", "STORE_FULL", ""]
        );
        assert_eq!(refusal(bob, 11, 100), "QUOTA");
        let listing = async move {
            first.is_stored = true;
            drop(first);
            Ok::<_, ()>(0)
        };
        ledger.recount(ann, listing).await.unwrap();
        assert_eq!(refusal(ann, 3, 100), "QUOTA");
        ledger.recount(ann, async { Ok::<_, ()>(0) }).await.unwrap();
        assert_eq!(refusal(ann, 3, 100), "");
    }
}

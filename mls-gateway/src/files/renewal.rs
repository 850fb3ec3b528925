//! A person can renew an upload of their own, or repeat it after it has expired. A post that has waited for long needs that.

use std::io;

use super::{
    record::{Record, SHARED},
    store::{State, Store},
};

/// An upload's time advances in so many steps for each retention time. That bounds the writes, and gateways that renew it at once write the
/// same name.
const STEPS: u32 = 10;

impl Store {
    /// Takes the state of a file for anybody, and returns it for the person who repeats `upload`. If it is unknown, they can send it.
    pub(super) async fn renew(&self, upload: &Record, state: State) -> io::Result<State> {
        if self.is_erased(upload) || !matches!(state, State::Stored(_) | State::Deleted) {
            return Ok(state);
        }
        if let Some(renewed) = self.renew_stored(upload).await? {
            return Ok(renewed);
        }
        // It has stopped counting against the quota, so it cannot simply continue.
        for unswept in self.uploads_by_owner(upload).await?.iter().filter(|own| self.is_over(own)) {
            self.delete(unswept).await?;
        }
        // Also if somebody else's upload keeps the file, because that may be about to expire.
        Ok(if self.backend.has(&upload.expired_key()).await? { State::Unknown } else { state })
    }

    /// `None` if this person has no current upload of the file.
    async fn renew_stored(&self, upload: &Record) -> io::Result<Option<State>> {
        let _adding = self.adding[usize::from(upload.hash[0])].lock().await;
        let own = self.uploads_by_owner(upload).await?;
        let Some(&old) = own.iter().filter(|own| !self.is_over(own)).max_by_key(|own| own.stored_ms) else {
            return Ok(None);
        };
        let (age, step) = (self.age(old.stored_ms).as_millis(), (self.lifetime / STEPS).as_millis().max(1));
        if age < step || self.unsent.lock().contains(&old.hash) {
            return Ok(Some(State::Stored(old)));
        }
        // Only the region can renew it, so the site takes it as a new upload.
        if self.is_site {
            return Ok(Some(State::Unknown));
        }
        let new = Record { stored_ms: old.stored_ms + (age - age % step) as u64, ..old };
        self.backend.mark(&new.owner_key()).await?;
        self.backend.mark(&new.key_in(SHARED)).await?;
        for older in own {
            self.backend.delete(&older.key_in(SHARED)).await?;
            self.backend.delete(&older.owner_key()).await?;
        }
        Ok(Some(State::Stored(new)))
    }
}

//! A person can renew an upload of their own, or repeat it after it has expired. A post that has waited for long needs that.

use std::io;

use super::{
    record::{Record, SHARED},
    store::{State, Store},
};

/// An upload is renewed only after this part of the retention time, which bounds the writes.
const RECENT_DIVISOR: u32 = 10;

impl Store {
    /// Takes the state of a file for anybody, and returns it for the person who repeats `upload`. If it is unknown, they can send it.
    pub(super) async fn renew(&self, upload: &Record, state: State) -> io::Result<State> {
        match state {
            _ if self.is_erased(upload) => Ok(state),
            State::Stored(_) => Ok(self.renew_stored(upload).await?.unwrap_or(state)),
            State::Deleted => {
                // It has stopped counting against the quota, so it cannot simply continue.
                for unswept in self.uploads_by_owner(upload).await?.iter().filter(|own| self.is_over(own)) {
                    self.delete(unswept).await?;
                }
                Ok(if self.backend.has(&upload.expired_key()).await? { State::Unknown } else { state })
            }
            _ => Ok(state),
        }
    }

    /// `None` if the file is somebody else's.
    async fn renew_stored(&self, upload: &Record) -> io::Result<Option<State>> {
        let _adding = self.adding[usize::from(upload.hash[0])].lock().await;
        let own = self.uploads_by_owner(upload).await?.into_iter();
        let Some(old) = own.filter(|own| !self.is_over(own)).max_by_key(|own| own.stored_ms) else {
            return Ok(None);
        };
        if self.age(old.stored_ms) < self.lifetime / RECENT_DIVISOR || self.unsent.lock().contains(&old.hash)
        {
            return Ok(Some(State::Stored(old)));
        }
        // Only the region can renew it, so the site takes it as a new upload.
        if self.is_site {
            return Ok(Some(State::Unknown));
        }
        let new = Record { stored_ms: self.clock.now_ms(), ..old };
        self.backend.mark(&new.owner_key()).await?;
        self.backend.mark(&new.key_in(SHARED)).await?;
        self.backend.delete(&old.key_in(SHARED)).await?;
        self.backend.delete(&old.owner_key()).await?;
        Ok(Some(State::Stored(new)))
    }
}

//! A person can renew an upload of their own, or repeat it after it has expired. A post that has waited for long needs that.
//!
//! Invariant: a renewal succeeds at a site only if the site has recorded it for that person, or a region has answered it.

use super::{
    Files,
    damage::Check,
    record::{Record, SHARED},
    refusal::Refusal,
    store::{State, Store},
    throttle::Direction,
};

/// An upload's time advances in so many steps for each retention time. That bounds the writes, and gateways that renew it at once write the
/// same name. A renewal can lose one step at a site and another in the region.
const STEPS: u32 = 20;

/// An upload that may repeat an earlier one of its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Renewal<'a> {
    pub(super) upload: Record,
    /// Where a site has to send it. Older gateways do not say.
    pub(super) region: Option<&'a str>,
}

impl Store {
    /// A younger upload is not renewed.
    pub(super) fn renewal_step_ms(&self) -> u64 {
        ((self.lifetime / STEPS).as_millis() as u64).max(1)
    }
}

impl Files {
    /// Takes the state of a file for anybody, and returns it for the person who renews it. If it is unknown, they can send it.
    pub(super) async fn renew(
        &self,
        store: &Store,
        renewal: Renewal<'_>,
        state: State,
    ) -> Result<State, Refusal> {
        let upload = &renewal.upload;
        if store.is_erased(upload) || !matches!(state, State::Stored(_) | State::Deleted) {
            return Ok(state);
        }
        if let Some(renewed) = self.renew_stored(store, renewal).await? {
            return Ok(renewed);
        }
        // A site keeps a file for one person. Only the regions know whether this one has an upload too.
        if store.is_site {
            return Ok(State::Crossing);
        }
        // It has stopped counting against the quota, so it cannot simply continue.
        store.delete_uploads(&upload.hash, |old| old.has_owner_of(upload) && store.is_over(old)).await?;
        // Also if somebody else's upload keeps the file, because that may be about to expire.
        Ok(if store.backend.has(&upload.expired_key()).await? { State::Unknown } else { state })
    }

    /// `None` if this person has no current upload of the file.
    async fn renew_stored(&self, store: &Store, renewal: Renewal<'_>) -> Result<Option<State>, Refusal> {
        let adding = store.adding[usize::from(renewal.upload.hash[0])].lock().await;
        let own = store.uploads_by_owner(&renewal.upload).await?;
        let Some(&old) = own.iter().filter(|own| !store.is_over(own)).max_by_key(|own| own.stored_ms) else {
            return Ok(None);
        };
        let (age, step) = (store.age(old.stored_ms).as_millis() as u64, store.renewal_step_ms());
        let is_unsent = store.unsent.lock().contains(&old.hash);
        // It is the only copy, and its owner is about to delete theirs. A request with a body has had this check.
        if is_unsent
            && renewal.upload.size == 0
            && self.throttle.admit(old.owner, Direction::Down).and_then(|slot| slot.charge(old.size)).is_ok()
            && store.drop_if_damaged_under(&adding, &old.hash, Check::Content).await?
        {
            return Ok(Some(State::Unknown));
        }
        if age < step || is_unsent {
            return Ok(Some(State::Stored(old)));
        }
        if let Some(site) = &self.site {
            let Some(region) = renewal.region else { return Ok(Some(State::Unknown)) };
            let quota = store.reserve_quota(&old).await?;
            // It may become the only copy, and its owner still has the bytes now.
            if store.drop_if_damaged_under(&adding, &old.hash, Check::Content).await? {
                return Ok(Some(State::Unknown));
            }
            site.queue_copy(&old, region, quota).await?;
        }
        let new = Record { stored_ms: old.stored_ms + age - age % step, ..old };
        store.backend.mark(&new.owner_key()).await?;
        store.backend.mark(&new.key_in(SHARED)).await?;
        for older in own {
            store.backend.delete(&older.key_in(SHARED)).await?;
            store.backend.delete(&older.owner_key()).await?;
        }
        Ok(Some(State::Stored(new)))
    }
}

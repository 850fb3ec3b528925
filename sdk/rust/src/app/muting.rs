//! Muting conversations.

use std::time::Duration;

use super::{ConnectionState, Error, ErrorReason, Group, MUTED_FOREVER};
use crate::{limits::MAX_MUTED_GROUPS, store::mutes};

impl Group {
    /// Mutes this conversation on all of this person's devices, for a time or with `None` for good. It then causes no push notification,
    /// and [`take_notifications`](super::App::take_notifications) passes over it. Its messages still arrive and count as unread.
    ///
    /// The call waits up to five seconds for the service. Offline, the change holds on this device at once, and is shared later.
    pub async fn mute(&self, duration: Option<Duration>) -> Result<(), Error> {
        if duration.is_some() && self.app.connection() != ConnectionState::Offline {
            self.app.client().timelines().check_clock().await?;
        }
        let now_ms = self.app.client().timelines().service_now_ms();
        let end =
            |duration: Duration| (u128::from(now_ms) + duration.as_millis()).min(MUTED_FOREVER.into()) as u64;
        self.set_muted(duration.map_or(MUTED_FOREVER, end)).await
    }

    /// Ends a [muting](Group::mute).
    pub async fn unmute(&self) -> Result<(), Error> {
        self.set_muted(0).await
    }

    /// When the muting of this conversation ends, in milliseconds since 1970, or [`MUTED_FOREVER`]. `None` if it is not muted.
    pub fn muted_until(&self) -> Result<Option<u64>, Error> {
        let now_ms = self.app.client().timelines().service_now_ms();
        self.app.client().with_store(|store| {
            Ok(mutes::subject(store.db(), &self.id)?
                .muted_until(&mutes::current(store.db(), now_ms)?, now_ms))
        })
    }

    async fn set_muted(&self, until_ms: u64) -> Result<(), Error> {
        let client = self.app.client();
        if until_ms > 0 && !self.app.is_known(&self.id) {
            return Err(crate::Error::UnknownGroup.into());
        }
        client.write_timeline(|db| {
            mutes::change(db, &(self.id.clone(), until_ms))?;
            if until_ms > 0
                && mutes::current(db, client.timelines().service_now_ms())?.groups.len() > MAX_MUTED_GROUPS
            {
                let message = format!("at most {MAX_MUTED_GROUPS} groups can be muted; unmute one first");
                return Err(Error::new(ErrorReason::TooLarge, message));
            }
            Ok(())
        })?;
        self.app.announce_state(&self.id);
        client.account().note_read();
        client.account().exchange_now().await;
        Ok(())
    }
}

//! Bounds the posts to each kind of push service by itself, so that one which stalls delays no other.

use std::sync::Arc;

use concordat_proto::{
    ordering::v1::ClientWakeups,
    push::{APNS, FCM},
};
use tokio::{sync::Semaphore, time::timeout};

use crate::limits::{POST_TIMEOUT, POSTS_AT_ONCE, POSTS_WAITING_MAX};

/// The posts to APNs, to FCM, or to all Web Push services.
pub(crate) struct Lane {
    admitted: Semaphore,
    posting: Semaphore,
}

impl Lane {
    pub(crate) fn all() -> [Arc<Lane>; 3] {
        let lane =
            || Lane { admitted: Semaphore::new(POSTS_WAITING_MAX), posting: Semaphore::new(POSTS_AT_ONCE) };
        [(); 3].map(|()| Arc::new(lane()))
    }

    /// A client's index in [`Lane::all`]. Anybody can run a slow Web Push service, so one such subscription decides.
    pub(crate) fn of(client: &ClientWakeups) -> usize {
        let has_only =
            |service: &&str| client.subscriptions.iter().all(|of| of.endpoint.starts_with(service));
        [APNS, FCM].iter().position(has_only).unwrap_or(2)
    }

    /// `None` if there is no room in time. The notification is then retried when it is overdue.
    pub(crate) async fn run<T, F: Future<Output = T>>(&self, post: impl FnOnce() -> F) -> Option<T> {
        let _admitted = self.admitted.try_acquire().ok()?;
        let _posting = timeout(POST_TIMEOUT, self.posting.acquire()).await.ok()?;
        // Boxed, so that those which wait are small.
        Some(Box::pin(post()).await)
    }
}

#[cfg(test)]
mod tests {
    use futures::{
        FutureExt,
        future::{join_all, pending},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_service_fills_only_its_own_lane() {
        let [stalled, healthy, _] = Lane::all();
        let mut stuck = join_all((0..POSTS_AT_ONCE).map(|_| stalled.run(pending::<()>)));
        assert!(timeout(POST_TIMEOUT, &mut stuck).await.is_err());
        assert_eq!(stalled.run(async || ()).await, None);
        assert_eq!(healthy.run(async || ()).now_or_never(), Some(Some(())));
    }
}

//! Showing a push notification from any process.

use std::{sync::Arc, time::Duration};

use mls_client::app::{self, Error, ErrorReason, PushNotification};

use crate::{
    open::{options, work},
    token::{Token, TokenSource},
};

/// Finds out what to show for a push notification, or returns a fixed text after `timeout_ms` or any failure. `push` is the value of its
/// key `concordat`. For Web Push pass an empty string, which looks in all conversations. The other arguments are those of `connect`.
///
/// It takes no lock, writes no file and sends no message, so any process can call it while the app runs, is suspended or was killed. The
/// app later receives the message as usual.
#[uniffi::export(default(gateway = None, token = None, ca = None, state_key = None, token_source = None, timeout_ms = 8000))]
#[allow(clippy::too_many_arguments, reason = "callers pass them by name")]
pub async fn read_notification(
    push: String,
    state: String,
    gateway: Option<String>,
    token: Option<String>,
    ca: Option<String>,
    state_key: Option<Vec<u8>>,
    token_source: Option<Arc<dyn TokenSource>>,
    timeout_ms: u32,
) -> PushNotification {
    let options = options(String::new(), state, gateway, Token::new(token, token_source), ca, state_key);
    let wait = Duration::from_millis(timeout_ms.into());
    let read = work(async move { Ok(app::read_notification(&options, &push, wait).await) }).await;
    read.unwrap_or_else(|error| Error::new(ErrorReason::Internal, error).into())
}

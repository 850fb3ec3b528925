//! A client's token: a string in memory, or the app's callback.

use std::sync::{Arc, Mutex};

use tokio::{sync::Semaphore, task::spawn_blocking};
use zeroize::Zeroizing;

use crate::open::lock;

/// Threads that one client's callback may block. A call that never returns keeps its thread.
const CALLS_AT_ONCE: usize = 64;

/// Why a `TokenSource` has no token. The client then behaves as if it were offline, and asks again.
#[derive(Debug, thiserror::Error, uniffi::Error)]
pub enum TokenError {
    /// Any other exception counts as this one.
    #[error("{reason}")]
    Unavailable {
        /// The cause, for a log.
        reason: String,
    },
}

impl From<uniffi::UnexpectedUniFFICallbackError> for TokenError {
    fn from(error: uniffi::UnexpectedUniFFICallbackError) -> Self {
        TokenError::Unavailable { reason: error.reason }
    }
}

/// Gives the client its token.
#[uniffi::export(with_foreign)]
pub trait TokenSource: Send + Sync {
    /// Returns a valid token (JWT). It is called before every call to the gateway, so keep a token until shortly before it expires. It runs
    /// on threads of the library, and may block, with a timeout.
    fn token(&self) -> Result<String, TokenError>;
}

#[derive(Clone)]
pub(crate) enum Token {
    Given(Arc<Mutex<Zeroizing<String>>>),
    Callback(Arc<dyn TokenSource>, Arc<Semaphore>),
}

impl Token {
    /// A callback takes precedence.
    pub(crate) fn new(token: Option<String>, source: Option<Arc<dyn TokenSource>>) -> Option<Self> {
        let callback = source.map(|source| Token::Callback(source, Arc::new(Semaphore::new(CALLS_AT_ONCE))));
        callback.or_else(|| token.map(|token| Token::Given(Arc::new(Mutex::new(token.into())))))
    }

    async fn get(self) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
        match self {
            Token::Given(token) => Ok(lock(&token).to_string()),
            Token::Callback(source, threads) => {
                let thread = threads.acquire_owned().await?;
                Ok(spawn_blocking(move || (source.token(), thread).0).await??)
            }
        }
    }
}

impl From<Token> for mls_client::app::TokenSource {
    fn from(token: Token) -> Self {
        Self::new(move || token.clone().get())
    }
}

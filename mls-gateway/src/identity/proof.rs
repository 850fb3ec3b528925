//! An authenticated client, and the end of its proof, which ends its streams.

use std::{fmt, future::pending, pin::Pin, sync::Arc, task::Poll, time::Duration};

use futures::{FutureExt, Stream, StreamExt, stream};
use group_log::ClientId;
use service_kit::{clock::SharedClock, tls::Revocation};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::devices::Device;
use crate::error::GatewayError;

/// A client that has said who it is.
#[derive(Debug, Clone)]
pub struct Principal {
    pub client: ClientId,
    /// Seconds since 1970-01-01 00:00 UTC at which its proof expires.
    pub expires_at: Option<u64>,
    proof: Option<Arc<Proof>>,
    /// When its person signed in, in seconds since 1970.
    pub(super) signed_in_at: u64,
    pub(super) device: Option<Device>,
}

/// What can end a proof.
pub(super) struct Proof {
    pub(super) clock: SharedClock,
    /// Cancelled when the key that signed the token is withdrawn.
    pub(super) key_withdrawn: Option<CancellationToken>,
    pub(super) certificate: Revocation,
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof")
    }
}

impl Principal {
    /// A client that is taken at its word, for as long as it likes.
    pub fn unproven(client: ClientId) -> Self {
        Self { client, expires_at: None, proof: None, signed_in_at: u64::MAX, device: None }
    }

    pub(super) fn proven(client: ClientId, expires_at: u64, signed_in_at: u64, proof: Proof) -> Self {
        Self {
            client,
            expires_at: Some(expires_at),
            proof: Some(Arc::new(proof)),
            signed_in_at,
            device: None,
        }
    }

    /// Completes when the token or certificate expires, the token's key is withdrawn, or the certificate or the device is revoked.
    pub fn proof_ended(&self) -> impl Future<Output = GatewayError> + Send + use<> {
        let (expired, revoked) = (self.expired(), self.clone().revoked());
        async move {
            tokio::select! {
                biased;
                error = expired => error,
                error = revoked => error,
            }
        }
    }

    fn expired(&self) -> impl Future<Output = GatewayError> + Send + use<> {
        let proof = self.proof.clone().zip(self.expires_at);
        async move {
            let Some((proof, expires_at)) = proof else { return pending().await };
            let left = expires_at.saturating_mul(1000).saturating_sub(proof.clock.now_ms());
            let withdrawn = async {
                match &proof.key_withdrawn {
                    // A child of its own: every poll takes the token's lock, and all streams may share one key.
                    Some(key) => key.child_token().cancelled_owned().await,
                    None => pending().await,
                }
            };
            let what = tokio::select! {
                biased;
                () = sleep(Duration::from_millis(left)) => "has expired",
                () = withdrawn => "was signed with a key that has been withdrawn",
                () = proof.certificate.clone().revoked() => "was revoked",
            };
            GatewayError::Unauthenticated(format!(
                "the credential that opened this stream {what}: reopen the stream with a new one"
            ))
        }
    }
}

/// Ends `answers` with `UNAUTHENTICATED` when the proof of `who` ends, however much is still waiting in it.
pub fn while_proven<T: Send + 'static>(
    who: &Principal,
    answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>> {
    if who.proof.is_none() && who.device.is_none() {
        return Box::pin(answers);
    }
    let mut open = Some((who.proof_ended().boxed(), answers.boxed()));
    Box::pin(stream::poll_fn(move |context| {
        let Some((ended, answers)) = &mut open else { return Poll::Ready(None) };
        let Poll::Ready(why) = ended.poll_unpin(context) else { return answers.poll_next_unpin(context) };
        open = None;
        Poll::Ready(Some(Err(why.into())))
    }))
}

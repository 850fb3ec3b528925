//! The error type of DeMLS group operations.

use openmls_traits::types::{Ciphersuite, CryptoError};

use super::{key_schedule::DemlsEpoch, kv::KvError, pprf::PprfError, states::StoreError, wire::DecodeError};

/// An operation on a DeMLS group failed. Unless documented otherwise, the group state is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DemlsError {
    /// The commit was already processed in this state, and its init secret was deleted. Use the resulting
    /// state.
    #[error(
        "the commit was already processed in this state and cannot be processed again: use the resulting \
         state"
    )]
    AlreadyProcessed,
    /// The commit has no update path. DeMLS rejects such commits because they add no secret to the commit
    /// confirmation.
    #[error("the commit has no update path, which a DeMLS group requires: create the commit with a path")]
    CommitWithoutPath,
    /// The path secret from which the commit secret derives was not observed.
    #[error("the commit secret was not derived from a path secret of this commit")]
    PathSecretUnknown,
    /// The state is retained only: its external secret was deleted, so it accepts no external commits.
    #[error(
        "this state's external secret was deleted, so it no longer accepts external commits: join at a \
         newer state"
    )]
    NoExternalCommits,
    /// OpenMLS used a placeholder in a way that the DeMLS key schedule does not support.
    #[error(
        "openmls used a key schedule placeholder in an unexpected way ({0}): this version of openmls is not \
         supported"
    )]
    UnexpectedUse(&'static str),
    /// The OpenMLS state does not match the epoch keys stored with it.
    #[error("the openmls state does not match the epoch keys stored with it")]
    KeysMismatch,
    /// The message belongs to a different state.
    #[error("the message belongs to state {got:?}, not to {expected:?}")]
    WrongEpoch {
        /// The state that was asked to process the message.
        expected: DemlsEpoch,
        /// The state named in the message.
        got: DemlsEpoch,
    },
    /// No stored state has this `dmls_epoch`.
    #[error("no stored state matches {0:?}")]
    UnknownEpoch(DemlsEpoch),
    /// This crate does not support the cipher suite.
    #[error("ciphersuite {0:?} is not supported; expected one of 0x0001, 0x0002, 0x0003, 0x0007")]
    UnsupportedCiphersuite(Ciphersuite),
    /// The message was sent by this member. A member cannot process its own commit; use the state that was
    /// stored when the commit was created.
    #[error(
        "a member cannot process its own message: for a commit, use the state that was stored when the \
         commit was created"
    )]
    OwnMessage,
    /// This member was removed from the group, so the state cannot be used.
    #[error("this member was removed from the group in this state")]
    Removed,
    /// The given state is not the result of an own commit created in this state.
    #[error("the given state is not the pending result of an own commit created in this state")]
    NotPending,
    /// The input could not be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The PPRF could not be evaluated or punctured.
    #[error(transparent)]
    Pprf(PprfError),
    /// The crypto provider failed.
    #[error("the crypto provider failed: {0}")]
    Crypto(#[from] CryptoError),
    /// The state could not be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An OpenMLS value could not be read or written.
    #[error(transparent)]
    Value(#[from] KvError),
    /// OpenMLS rejected the operation.
    #[error("{operation}: {source}")]
    Mls {
        /// The operation that failed.
        operation: &'static str,
        /// The OpenMLS error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl DemlsError {
    pub(crate) fn mls(
        operation: &'static str,
    ) -> impl FnOnce(Box<dyn std::error::Error + Send + Sync>) -> DemlsError {
        move |source| DemlsError::Mls { operation, source }
    }
}

impl From<PprfError> for DemlsError {
    fn from(error: PprfError) -> Self {
        match error {
            PprfError::Punctured => DemlsError::AlreadyProcessed,
            PprfError::Crypto(error) => DemlsError::Crypto(error),
            other => DemlsError::Pprf(other),
        }
    }
}

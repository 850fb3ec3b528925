//! Size limits for DeMLS states and messages.

/// Maximum number of bytes that one puncture (one processed commit) adds to an encoded PPRF.
pub const MAX_PUNCTURE_BYTES: usize = 10_000;

/// Maximum number of punctures in one PPRF, and so of commits processed in one state.
pub const MAX_PUNCTURES: usize = 1024;

/// Maximum size of an encoded PPRF, in bytes.
pub const MAX_PPRF_BYTES: usize = MAX_PUNCTURES * MAX_PUNCTURE_BYTES;

/// Maximum size of a `dmls_epoch` on the wire, in bytes. A valid one has KDF.Nh bytes (32 for the supported
/// suites).
pub const MAX_DMLS_EPOCH_BYTES: usize = 64;

/// Type of the GroupInfo extension that contains the `dmls_epoch`, from the private use range (RFC 9420
/// section 17.3).
pub const EPOCH_EXTENSION: u16 = 0xf0de;

/// Maximum size of a DMLSMessage, in bytes.
pub const MAX_DMLS_MESSAGE_BYTES: usize = 16 << 20;

/// Maximum size of one stored value after unpacking, in bytes. The ratchet tree is the largest value.
pub const MAX_VALUE_BYTES: usize = 64 << 20;

/// Maximum number of stored states per group.
pub const MAX_STATES_PER_GROUP: usize = 1024;

/// Minimum size of a stored chunk, in bytes.
pub const CHUNK_MIN_BYTES: usize = 64;
/// Average size of a stored chunk, in bytes. Must be a power of two.
pub const CHUNK_AVERAGE_BYTES: usize = 256;
/// Maximum size of a stored chunk, in bytes.
pub const CHUNK_MAX_BYTES: usize = 2048;

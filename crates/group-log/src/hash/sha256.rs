//! SHA-256. How it is computed is decided here and nowhere else:
//!
//! | the processor has | one message | many messages |
//! |---|---|---|
//! | instructions for it | ring | ring, one by one |
//! | AVX-512 | ring | sixteen side by side |
//! | AVX2 | ring | eight side by side |
//! | none of them | ring | ring, one by one |
//!
//! Every way gives the same hashes.

use std::{env, sync::LazyLock};

use pulp::Arch;
use ring::digest::{Context, Digest, SHA256};

use super::lanes;

/// Set this environment variable to `off` to hash as if the processor had no SHA instructions. It is meant
/// for benchmarks.
pub const INSTRUCTIONS_VARIABLE: &str = "CONCORDAT_SHA_INSTRUCTIONS";

static ARE_OFF: LazyLock<bool> =
    LazyLock::new(|| env::var_os(INSTRUCTIONS_VARIABLE).is_some_and(|value| value == "off"));

#[cfg(target_arch = "x86_64")]
fn has_only_wide_registers() -> bool {
    (*ARE_OFF || !std::arch::is_x86_feature_detected!("sha")) && !matches!(Arch::new(), Arch::Scalar)
}

#[cfg(not(target_arch = "x86_64"))]
fn has_only_wide_registers() -> bool {
    false
}

/// Hashes what it is given piece by piece.
pub(crate) enum Hasher {
    Ring(Context),
    /// Where the instructions are switched off, which ring would use.
    Gathered(Vec<u8>),
}

impl Hasher {
    pub(super) fn new() -> Self {
        if *ARE_OFF { Self::Gathered(Vec::new()) } else { Self::Ring(Context::new(&SHA256)) }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Ring(context) => context.update(bytes),
            Self::Gathered(all) => all.extend_from_slice(bytes),
        }
    }

    pub(super) fn finish(self) -> [u8; 32] {
        match self {
            Self::Ring(context) => of_ring(&context.finish()),
            Self::Gathered(all) => lanes::each(Arch::Scalar, vec![all])[0],
        }
    }
}

/// Whether so many messages are hashed faster by [`each`], although they have to be copied for it.
pub(super) fn gains_by_gathering(messages: usize) -> bool {
    messages > 2 && has_only_wide_registers()
}

/// The hash of each message.
pub(super) fn each(messages: Vec<Vec<u8>>) -> Vec<[u8; 32]> {
    lanes::each(Arch::new(), messages)
}

fn of_ring(digest: &Digest) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest.as_ref());
    hash
}

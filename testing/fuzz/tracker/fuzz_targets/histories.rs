//! The input chooses a history and its mutations. The tracker has to agree with OpenMLS and mls-rs.
#![no_main]

#[allow(dead_code, reason = "each target uses a part of it")]
#[path = "../../../../crates/public-group/tests/tracker/support/mod.rs"]
mod support;

use public_group::Suite;

/// An epoch takes about this many bytes of the input.
const BYTES_PER_EPOCH: usize = 64;
const EPOCHS_MAX: usize = 12;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut bytes = input.iter().map(|byte| usize::from(*byte));
    let choose = |bound: usize| {
        let needed = if bound > 256 { 2 } else { 1 };
        bytes.by_ref().take(needed).fold(0, |number, byte| number << 8 | byte) % bound
    };
    let mut history = support::history::History::new(Suite::X25519Aes, choose);
    (0..input.len().div_ceil(BYTES_PER_EPOCH).min(EPOCHS_MAX)).for_each(|_| history.step(2));
});

//! Arbitrary bytes as a message for a tracked group.
#![no_main]

#[allow(dead_code, reason = "each target uses a part of it")]
#[path = "../../../../crates/public-group/tests/tracker/support/mod.rs"]
mod support;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    support::bytes::check(input);
});

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    concordat_fuzz::records(input);
});

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| _ = concordat_fuzz::request(input));

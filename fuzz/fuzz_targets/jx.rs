//! Fuzzes workflows in JX.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::jx(input));

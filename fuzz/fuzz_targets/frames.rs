//! Fuzzes the decoder for network messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::frames(input));

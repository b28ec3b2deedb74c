//! Fuzzes journal recovery with corrupted files.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::journal(input));

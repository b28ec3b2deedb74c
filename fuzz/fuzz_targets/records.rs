//! Fuzzes the decoders for journal records.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::records(input));

//! Fuzzes placeholders and sources of arguments.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::placeholders(input));

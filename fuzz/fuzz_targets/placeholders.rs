//! Fuzzes the expansion of placeholders such as `{}`, and the parsers for argument lists and
//! tables.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::placeholders(input));

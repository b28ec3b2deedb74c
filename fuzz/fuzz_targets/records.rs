//! Fuzzes the records in journals.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::records(input));

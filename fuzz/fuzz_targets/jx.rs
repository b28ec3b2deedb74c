//! Fuzzes the evaluator for JX, Makeflow's JSON-based workflow language.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| muster_fuzz::jx(input));

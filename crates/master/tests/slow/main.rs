//! Tests of the master's state machine that take thousands of rounds.

#![allow(clippy::wildcard_enum_match_arm, reason = "only some frames matter here")]

#[expect(dead_code, unused_imports, reason = "the quick tests use the rest")]
#[path = "../master/harness.rs"]
mod harness;
mod host_faults;

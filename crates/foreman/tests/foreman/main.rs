//! Tests of the foreman's state machine. Each test supplies inputs and checks the effects and the
//! state. `first(n)` is the first attempt at task `n`.

#![allow(clippy::wildcard_enum_match_arm, reason = "only some frames matter here")]

mod faulty_workers;
mod golden;
mod harness;
mod identifiers;
mod leases_ahead;
mod long_attempts;
mod masters;
mod pacing;
mod projects;
mod refusals;
mod reserves;
mod site;
mod status;
mod stragglers;

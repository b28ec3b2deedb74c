//! Tests of the foreman's state machine: scripts of inputs, and the effects and states that they
//! have to give.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "only some frames matter here"
)]

mod golden;
mod harness;
mod hurt_workers;
mod identifiers;
mod leases_ahead;
mod long_runs;
mod masters;
mod pacing;
mod projects;
mod refusals;
mod site;
mod status;
mod stragglers;

//! Tests of the worker's state machine: scripts of inputs, and the effects and states that they
//! have to give.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "only some frames matter here"
)]

mod attempts;
mod checkpoints;
mod harness;
mod live_output;
mod parent;
mod slot_queue;

//! Tests of the worker's state machine. Each test supplies inputs and checks the effects and the
//! state. `first(n)` is the first attempt at task `n`.

#![allow(clippy::wildcard_enum_match_arm, reason = "only some frames matter here")]

mod attempts;
mod checkpoints;
mod harness;
mod held_results;
mod live_output;
mod parent;
mod slot_queue;

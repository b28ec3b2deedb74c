//! Tests of the master's state machine. Each test supplies inputs and checks the effects and the
//! state. `first(n)` is the first attempt at task `n`.

#![allow(clippy::wildcard_enum_match_arm, reason = "only some frames matter here")]

mod changed_inputs;
mod checkpoints;
mod children;
mod copies;
mod dependents;
mod drains;
mod free_shapes;
mod golden;
mod harness;
mod job_ends;
mod keys;
mod leases_ahead;
mod long_attempts;
mod output_cache;
mod pacing;
mod queue_limits;
mod recompute;
mod reserves;
mod restart;
mod results;
mod retry;
mod site_outputs;
mod speculation;
mod stopping;
mod submits;
mod suspects;
mod task_states;
mod updates;
mod users;
mod variants;
mod wait_reasons;

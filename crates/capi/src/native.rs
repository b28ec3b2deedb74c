//! The interface `muster.h`.

mod error;
mod program;
mod queue;
mod result;
mod run_all;
mod task;

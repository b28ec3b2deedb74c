//! Implements `muster.h`, Muster's native C interface.

mod error;
mod program;
mod queue;
mod result;
mod run_all;
mod task;

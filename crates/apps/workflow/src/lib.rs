//! Task generators, which choose a workflow's next tasks from the results so far, and the
//! [`engine`] that runs them.
//!
//! A generator does no IO, has no clock, and draws its random numbers from a seed. The caller
//! submits the tasks and hands back their results.
//!
//! In a Makeflow workflow, a *source* file is an input that no rule produces. In a replica
//! exchange, the list of temperatures is the *ladder*, and each temperature is a *rung*.

pub mod engine;
pub mod makeflow;
pub mod pairs;
pub mod replica_exchange;
pub mod wavefront;

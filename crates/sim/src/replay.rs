//! Builds a scenario from a real run, so that the run can be simulated under other conditions.
//!
//! The main source is the master's event log, which becomes a [`LoggedRun`]. The master's journal
//! becomes a [`JournaledRun`], which adds details that the log lacks. The caller reads both files.

mod logged_run;
mod platform;
mod recorded_run;
mod steps;
mod worker_history;

pub use logged_run::{LoggedRun, RunScenario};
pub use platform::WorkerChoice;
pub use recorded_run::{JournaledRun, JournaledSubmit, NotReplayable};

//! Builds a scenario from a real run, so that the run can be simulated under other conditions.
//!
//! A [`LoggedRun`] is built from a master's event log, and completed from the journal's
//! [`JournaledRun`]. The caller reads the files.

mod logged_run;
mod platform;
mod recorded_run;
mod steps;
mod worker_history;

pub use logged_run::{LoggedRun, RunScenario};
pub use platform::WorkerChoice;
pub use recorded_run::{JournaledRun, JournaledSubmit, NotReplayable};

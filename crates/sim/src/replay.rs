//! Simulates the tasks of a real run again, under other policies.
//!
//! A [`JournaledRun`] is folded from the journal of a master; [`simulate`] runs its tasks on [`AssumedWorkers`]. Reading
//! the journal is the caller's part.

mod recorded_run;
mod simulate;

pub use recorded_run::{JournaledRun, JournaledSubmit, NotReplayable};
pub use simulate::{AssumedWorkers, simulate};

//! The Rust API, built on the [`muster_session::queue`] that all languages share.

mod error;
mod outcome;
mod queue;
mod settings;
mod task;
pub(crate) mod threads;

pub use error::Error;
pub use outcome::{FailureKind, FinishedTask, Outcome, TaskFailure};
pub use queue::{Outcomes, Queue};
pub use settings::{ConnectOptions, LocalOptions};
pub use task::{Size, Task, TaskNumber, Time};

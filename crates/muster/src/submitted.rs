//! What this computer remembers of its submits, in the user's state directory.

mod last_submit;
mod submitted_tasks;

pub use last_submit::{LastSubmit, LastWait};
pub use submitted_tasks::{SubmitDescription, SubmitRecorder, SubmittedTasks};

//! What this computer remembers of its submits, in the user's state directory.

mod last_submit;
mod remembered_submits;
mod task_rows;

pub use last_submit::{LastSubmit, LastWait};
pub use remembered_submits::{RememberedSubmit, RememberedSubmits, SubmitContext};
pub use task_rows::TaskRows;

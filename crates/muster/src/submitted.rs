//! What this computer remembers of its submits, in the user's state directory.

mod last_submit;

pub use last_submit::{LastSubmit, LastWait};

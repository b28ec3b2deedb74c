//! Typed values for the messages that `muster status`, `muster explain` and `muster workers` print.
//!
//! A daemon creates a [`Note`] or an [`Explanation`] and sends it as a [`Sentence`]. The client
//! formats the value with the `Display` implementations in [`crate::text`]. Code must not match on
//! that text.
//!
//! To add a reason, add a variant to its enum and write its message.

mod explanation;
mod note;
mod problem;
mod release_mismatch;
mod sentence;
mod wait;

pub use explanation::{
    CacheState, CurrentState, Explanation, FileInCache, FileKeeper, TaskEnd, TaskEvent,
};
pub use note::{HostFailure, IdlePool, Note, NoteKind, OmittedItems, QuarantineCause, Restart};
pub use problem::{Problem, ProblemKind, without_symptoms};
pub use release_mismatch::ReleaseMismatch;
pub use sentence::Sentence;
pub use wait::{TasksAhead, Wait, WaitCause};

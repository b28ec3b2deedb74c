//! Typed values for the messages that `muster status`, `muster explain` and `muster workers` print.
//!
//! A daemon creates a [`Note`] or an [`Explanation`] and sends it as a [`Sentence`]. The client
//! formats the value with the `Display` implementations in [`crate::text`]. Code must not match on
//! that text. The one exception is `phrases`, for sentences that arrive only as text.
//!
//! To add a reason, append a variant to its enum and write its message. Variants are numbered on
//! the wire, so a released variant must keep its position and fields. An older client that does not
//! know a variant shows the text that is sent with it.

mod explanation;
mod note;
pub(crate) mod phrases;
mod problem;
mod sentence;
mod wait;

pub use explanation::{
    CacheState, CurrentState, Explanation, FileInCache, FileKeeper, TaskEnd, TaskEvent,
};
pub use note::{HostFailure, IdlePool, Note, NoteKind, OmittedItems, QuarantineCause, Restart};
pub use problem::{Problem, ProblemKind, without_symptoms};
pub use sentence::{HasSentence, Kinds, Sentence};
pub use wait::{TasksAhead, Wait, WaitCause};

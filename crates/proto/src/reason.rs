//! The reasons that `status`, `explain` and `workers` give, as types.
//!
//! A daemon makes a [`Note`] or an [`Explanation`] and sends it as a [`Sentence`]. The user's side
//! reads the type, and words it with `Display`, which is in [`crate::text`]. No program matches
//! those words; [`crate::legacy::sentences`] does it for the peers that send nothing else.
//!
//! To add a reason, append a variant to its enum and word it. The variants are numbered on the
//! wire, so a released one keeps its place and its fields. An earlier reader shows the text that
//! travels with a variant that it does not know.

mod explanation;
mod note;
mod sentence;
mod wait;

pub use explanation::{
    CacheState, CurrentState, Explanation, FileInCache, FileKeeper, TaskEnd, TaskEvent,
};
pub use note::{HostFailure, IdlePool, Note, NoteKind, OmittedItems, QuarantineCause, Restart};
pub use sentence::{HasSentence, Kinds, Sentence};
pub use wait::{TasksAhead, Wait, WaitCause};

//! The data types that masters, foremen, workers, catalog replicas and users share.
//!
//! The crate contains plain data and its validation rules: identifiers, time, resources, tasks,
//! outcomes, system limits, wire frames, and the trait that every state machine implements. It
//! performs no IO and reads no clock, so every other crate may depend on it.
//!
//! Start with [`task`] and [`outcome`], then [`wire`] (messages), then [`machine`] (state
//! machines). [`tagged`] lets types add fields compatibly, and [`legacy`] has the formats of
//! earlier releases.
//!
//! # Where to change what
//!
//! - An error's message, code or exit status: the type that implements `Diagnostic` (see
//!   `diagnostic.rs`), and its page in `docs/errors/`.
//! - Limits and timeouts that peers share: `limits.rs`. For disk space, see `space.rs`.
//! - Whether a task fits a worker: `fit.rs`.
//! - Parsing sizes and durations: `text/quantity.rs`.
//! - Glob patterns and shell quoting: `text/glob.rs` and `text/shell.rs`.
//! - Failure messages: `text/failure_text.rs`.
//! - Why a task waits: the type is in `reason/wait.rs`, and the message in `text/wait_text.rs`.
//! - Notes, warnings and lines of `muster explain`: `reason.rs` says how to add one. The messages
//!   are in `text/note_text.rs` and `text/explanation_text.rs`. Keep the phrases listed in
//!   `legacy/sentences.rs`, because earlier releases recognise messages by them.
//! - The data of `muster status`: `StatusReply` in `wire/status.rs`.
//! - The lines of the event log: `logs/event.rs` and `logs/task_record.rs`.
//! - Files and limits in a result: `outcome/files.rs` and `outcome/lower_limit.rs`, encoded by
//!   `legacy/outputs.rs`.
//!
//! # Adding a frame
//!
//! 1. Add its number and payload to `wire/frames.rs`, the roles that may send it to `allowed` in
//!    `wire.rs`, and the limits of its contents to `wire/bounds.rs`.
//! 2. Add a sample to `crates/proto/tests/proto/samples.rs` and `crates/proto/tests/proto/json.rs`.
//!    Freeze its bytes with `MUSTER_GOLDEN=write cargo nextest run -p muster-proto`, and add a row
//!    to `docs/internals/wire.md`.
//! 3. Send it. Masters and foremen send from `crates/sched/src/outbox.rs` or from the module that
//!    the frame belongs to. Workers send from `crates/worker/src/parent.rs`.
//! 4. Handle it, starting at the receiver's `handle_frame`: in
//!    `crates/master/src/router/inputs.rs`, `crates/foreman/src/routing.rs` or
//!    `crates/worker/src/lib.rs`.
//!
//! Never change a released payload. Add a tagged field instead.

pub mod allocation;
pub mod batch;
mod capabilities;
pub mod catalog;
pub mod certificates;
pub mod counted;
pub mod diagnostic;
mod digest;
pub mod earlier_work;
pub mod features;
pub mod fit;
mod ids;
pub mod legacy;
pub mod limits;
pub mod logs;
pub mod machine;
pub mod nodes;
pub mod numbering;
mod origin;
pub mod os_text;
pub mod outcome;
mod path;
pub mod peer;
pub mod phase;
pub mod protection;
pub mod reason;
pub mod record;
mod resources;
pub mod rng;
pub mod served_people;
pub mod sizes;
pub mod space;
pub mod submit;
pub mod tagged;
pub mod task;
pub mod task_set;
pub mod text;
mod time;
pub mod usage;
#[warn(missing_docs)]
pub mod wire;

pub use capabilities::Capabilities;
pub use digest::{Digest, InvalidDigest};
pub use ids::{
    AttemptId, AttemptNo, CopyId, Epoch, Incarnation, LinkId, Lsn, MasterId, MirrorId, TaskId,
    TaskKey, TemplateId,
};
pub use origin::SourceUrl;
pub use path::{HERE, InvalidPath, PARENT, RelPath};
pub use peer::{Peer, Role};
pub use resources::Resources;
pub use time::{Span, Time, WallStart};

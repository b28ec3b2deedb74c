//! The data types that masters, foremen, workers, catalog replicas and users share.
//!
//! The crate contains plain data and its validation rules: identifiers, time, resources, tasks,
//! outcomes, system limits, wire frames, and the trait that every state machine implements. It
//! performs no IO and reads no clock, so every other crate may depend on it.
//!
//! Start with [`task`] and [`outcome`], then [`wire`] (messages), then [`machine`] (state
//! machines). [`tagged`] lets types add fields compatibly.
//!
//! # Terms
//!
//! The crates that build on this crate use these terms too.
//!
//! - A *federation* is the processes that trust one signing key. Its *trust list* is the signed
//!   list of trusted authorities and revoked keys. Its *catalog* is the replicated directory of
//!   projects and sites.
//! - A *parent* (a master or foreman) gives tasks to its *children* (workers and foremen).
//! - A *submit* is a group of tasks that were submitted together. A task's *row* is its position in
//!   the submit. A *template* holds the settings and inputs that tasks share, and a task's *body*
//!   holds the rest. A *category* is a named group of similar tasks.
//! - A task is *open* until it has an outcome. An *in-place* task runs in the user's own directory
//!   instead of a sandbox. A *paced* task has a minimum interval between starts (`--delay`).
//! - An *attempt* is one execution of a task, and a *lease* is the right to run one attempt. A
//!   *lessee* is a child that may hold leases. *Staging* transfers an attempt's files. Attempts
//!   *overlap* if they run in the same directory at the same time.
//! - A *recall* asks for a task back unless it has started. To *vacate* an attempt is to stop it,
//!   after a chance to save a checkpoint, so that it can continue elsewhere.
//! - A *straggler* is an unusually slow attempt. Its *speculative execution* is a second copy on
//!   another child, and the first result wins.
//! - A task depends on its *predecessors*, and is their *successor* or *dependent*. A *made input*
//!   is an input that a predecessor, its *producer*, made.
//! - A task is *leased ahead* if a site receives it before its predecessors have finished there.
//!   Its *basis* is a checksum of the predecessor results that it used.
//! - A *reserve* is a set of waiting tasks, its *entries*, that a site may start while their master
//!   is unreachable.
//! - A *site output* stays at the site that produced it, for later tasks. *Site storage* is a named
//!   directory or bucket that a site makes available.
//! - An *offer* lists a child's workers by *shape*: the cores, memory, disk and GPUs of one worker.
//!   A *feature* is a label that a task can require of a worker, and a *counted resource* is a
//!   named quantity, such as licences.
//! - An *inventory* lists the attempts that a child holds, and is sent after each reconnect. It is
//!   *settled* once the child knows that it is complete.
//! - A *drain* is a period in which a host or site gets none of a master's tasks. A *quarantined*
//!   child gets no tasks for a while because of repeated failures.
//! - A *pool* starts workers, as batch jobs or over ssh, for the *demand*: a summary of the waiting
//!   tasks. *Core time* is run time multiplied by requested cores, and the *ledger* records who has
//!   used how much.
//! - Each start of a master is an *incarnation*, and has a random id. Its *epoch* is a number that
//!   grows with each restart or takeover. In a *takeover*, a master starts from a copy of another
//!   master's state and replaces that master.
//! - The *primary* is a project's active master, which alone may acknowledge work. A *standby*
//!   mirrors the primary and can take over. A *deputy* is an account that runs a standby, and has
//!   the rights of the project's owner.
//! - A state machine's *driver* turns network, disk and timer events into inputs, and performs the
//!   outputs. A *turn* is a batch of inputs followed by a tick.
//! - The *kind* of a frame or journal record is its type, and a record's *schema* numbers the
//!   format of its payload. The wire *version* applies to a whole connection. An *LSN* (log
//!   sequence number) is the position of a journal record. A value's *weight* is an upper bound on
//!   its encoded size in bytes.
//! - A label such as "guarantee M7", or the prefix `m7_` of a test, refers to
//!   `docs/reference/guarantees.md`.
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
//!   are in `text/note_text.rs` and `text/explanation_text.rs`.
//! - The data of `muster status`: `StatusReply` in `wire/status.rs`.
//! - The lines of the event log: `logs/event.rs` and `logs/task_record.rs`.
//! - Files and limits in a result: `outcome/files.rs` and `outcome/lower_limit.rs`, encoded by
//!   `outcome/output_list.rs`.
//!
//! # Adding a frame
//!
//! 1. Add its number and payload to `wire/frames.rs`, the roles that may send it to `allowed` in
//!    `wire.rs`, and the limits of its contents to `wire/bounds.rs`.
//! 2. Add a sample to `crates/proto/tests/proto/samples.rs` and `crates/proto/tests/proto/json.rs`.
//!    Freeze its bytes with `MUSTER_GOLDEN=write cargo nextest run -p muster-proto`, and add a row
//!    to `docs/internals/wire.md`.
//! 3. Send it. Masters and foremen send from `crates/logic/bookkeeping/src/outbox.rs` or from the module that
//!    the frame belongs to. Workers send from `crates/worker/src/parent.rs`.
//! 4. Handle it, starting at the receiver's `handle_frame`: in
//!    `crates/master/src/router/inputs.rs`, `crates/foreman/src/routing.rs` or
//!    `crates/worker/src/lib.rs`.
//!
//! A release that changes any payload needs a new wire version. Tasks and results are also stored
//! in journals, so they can only gain tagged fields.

pub mod allocation;
pub mod batch;
pub mod catalog;
pub mod certificates;
pub mod counted;
pub mod diagnostic;
mod digest;
pub mod features;
pub mod fit;
mod ids;
pub mod limits;
pub mod logs;
pub mod machine;
pub mod nodes;
pub mod numbering;
mod origin;
pub mod os_text;
pub mod outcome;
pub mod path;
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
pub mod sync;
pub mod tagged;
pub mod task;
pub mod task_set;
pub mod text;
mod time;
pub mod usage;
#[warn(missing_docs)]
pub mod wire;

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

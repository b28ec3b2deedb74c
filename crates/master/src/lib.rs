//! The state machine of a master: owns one project's queue and gives each task exactly one outcome.
//!
//! The state has two parts. [`DurableState`] is rebuilt by replaying a journal, so it survives a
//! crash. It records that a task was submitted, *accounted* (given its outcome) and delivered to
//! the user. Links, leases and results that are being downloaded are kept only in memory, and a
//! restarted master relearns them from its children. It adopts the attempts that they still run,
//! receives their stored results again, and issues new leases only for tasks that no child holds.
//!
//! The diagram shows a task's stages. A task is `Arriving` while the master downloads the files of
//! the result that a child has reported.
//!
//! ```text
//!            submit              place                report           all files here
//! (unknown) ────────> Ready ───────────────> Leased ──────────> Arriving ──────────────> accounted ──> delivered
//!                       ^                      │                    │
//!                       └──── attempt lost ────┴────────────────────┘
//! ```
//!
//! A task enters through `users`, waits for its predecessors in `chains`, runs through `attempts`,
//! and leaves through `users`. `durable` holds the recorded state, `files` deletes unused files,
//! and `views` answers queries. Each module documents the state that it owns, and takes any other
//! state as arguments. Only `router` sees all modules: it dispatches inputs and orders the steps.
//!
//! The state machine does no IO. A driver handles sockets, files and clocks, and calls it in turns.
//! Inputs mostly just change the state, and the tick emits the collected effects. A burst of
//! reports therefore costs one frame of acknowledgements and one frame of new tasks for each child.
//!
//! `muster-sched` chooses the child for each task.
//!
//! # Terms
//!
//! `muster-proto` defines the shared terms.
//!
//! - A *class* is the scheduler's queue for tasks with equal requirements.
//! - A *variant* is a copy of a template that the master has adjusted, for example to request more
//!   memory.
//! - A *late site* has a reserve, and has not reported since the master was away.
//! - A site output's *maker* is the task that produced it.
//! - A client *announces* a file before it submits tasks that use the file.
//! - An outcome is *delivered* once the user has acknowledged it. Its *streams* are the ends of the
//!   task's stdout and stderr. A *pack* is a file with the streams of several outcomes.
//!
//! # Where to change what
//!
//! - Submits (`last`, `--resume`, `-j`): `users/submit_table.rs`. See
//!   `docs/decisions/0014-task-model.md`.
//! - Task keys: `router/submits.rs`, `users/keys.rs` and `durable/key_table.rs`.
//! - `muster retry`: `users/retry.rs` and `users/retry_options.rs`.
//! - Whether a reported result is accepted: `attempts/verdict.rs`.
//! - What is recorded when a task ends: `router/outcomes.rs` and `durable/event.rs`.
//! - Lost and interrupted attempts: `attempts/losses.rs` and `attempts/checkpoints.rs`.
//! - Automatic retries with more resources: `attempts/second_tries.rs`. For tasks that outlast
//!   their batch jobs, see `attempts/job_ends.rs`.
//! - Which attempt continues when a site reconnects: `attempts/returned_attempts.rs`.
//! - Dependencies between tasks: `chains/dependents.rs`, `chains/made_inputs.rs`,
//!   `files/output_cache.rs` and `files/intermediate_outputs.rs`.
//! - Chains that a site runs without the master: `chains/leases_ahead.rs`,
//!   `attempts/successor_attempts.rs`, `attempts/ahead_table.rs` and
//!   `durable/predecessor_results.rs`. See `docs/decisions/0016-leases-ahead.md`.
//! - Waiting tasks that a site may start without the master: `attempts/reserves.rs`.
//! - Outputs in a site's storage: `attempts/data_writes.rs`.
//! - Deleting files: `files/deletion.rs`, `files/file_collector.rs` and `files/full_disk.rs`.
//! - Lost and unreadable files: `router/lost_files.rs` and `durable/needed_files.rs`.
//! - Task states for `wait` and `explain`: `views/task_states.rs` and `views/explain.rs`.
//!   `router/questions.rs` routes queries and relays live output.
//! - Recovery after a restart: `attempts/recovery.rs`.
//! - Numbering after a restore or failover: `attempts/starts.rs` and `durable/identity.rs`. See
//!   `docs/decisions/0013-identifiers.md`.
//! - The order of steps in a turn: `finish_turn` in `router/turn.rs`.
//!
//! # The steps of a task
//!
//! | step | routed by | decided in | journal record |
//! |---|---|---|---|
//! | submitted | `router::submits` | `users::accept_submit` | `Submitted` |
//! | predecessors ended | `router::turn` | `chains::dependents`, `attempts::queues` | `Ready` |
//! | leased to a child | `router::turn` | `attempts::leases` | none for the task |
//! | result accepted | `router::reports` | `attempts::verdict`, `attempts::results` | none |
//! | outputs stored | `router::outcomes` | `attempts::results` | `Accounted` |
//! | outcome delivered | `router::outcomes` | `users::delivery` | `Delivered` |
//! | files unreferenced | `router::turn` | `files::deletion` | `Freed`, for site outputs |
//!
//! After delivery, the master forgets the task unless it may still be retried, or was submitted
//! with a task key. A function can write a record only if it takes `&mut MasterJournal`.

mod attempts;
mod chains;
mod durable;
mod files;
mod journal;
mod router;
mod users;
mod views;

pub use attempts::reserves::ReservePolicy;
pub use chains::recompute::RECOMPUTE_SESSION;
pub use durable::event::{Amended, MasterEvent, Opened, Submitted};
pub use durable::failed_tasks::FailedTasks;
pub use durable::identity::{NewIncarnation, StartHistory};
pub use durable::key_table::KeyEntry;
pub use durable::lineage::{Lineage, MadeOutputs, Maker};
pub use durable::needed_files::NeededFile;
pub use durable::predecessor_results::LeasedAhead;
pub use durable::recomputed::Recomputed;
pub use durable::snapshot::{Counters, Never, StatePart};
pub use durable::state::{DurableState, OpenTask, Session, SharedTemplate, SiteOutput};
pub use durable::undelivered::UndeliveredOutcomes;
pub use durable::updates::{LaterTasks, MovedTasks, TaskSeries};
pub use router::Master;
pub use users::submit_table::{SavedSubmit, SubmitPart};
pub use views::inspect::LogQuestion;
pub use views::task_list::{LISTED_MAX, LogEntry, LogEvent, LogReply, LogRequest, TaskWithOutcome};

use muster_proto::machine::Output;
use muster_proto::wire::QueueSize;
use muster_proto::{Epoch, Lsn, MasterId, WallStart};

/// An effect that the master asks its driver to perform.
pub type Effect = Output<MasterEvent, LogRequest>;

/// The settings of a master.
#[derive(Clone, Copy, Debug)]
pub struct MasterConfig {
    /// The seed for this process's identifiers and other random choices. The driver picks it at
    /// random.
    pub seed: u64,
    /// The master's id if the journal is new; drawn at random by the driver.
    pub new_id: MasterId,
    /// The journal record up to which the event log is complete, or `None` without an event log.
    pub logged: Option<Lsn>,
    /// The last record that a compaction replaced. Replay starts after it.
    pub compacted: Lsn,
    /// The wall-clock time at startup.
    pub wall: WallStart,
    /// Set if the master takes over from another process, using a copy of that process's state. The
    /// value is the highest epoch that the other process is known to have used.
    pub take_over: Option<Epoch>,
    /// Identifies the journal's directory. A copy of the directory has a different value.
    pub location: u64,
    /// Whether the catalog promoted this master to primary because its journal has every
    /// acknowledged record. The start is then treated as a restart, even in another directory.
    pub is_promoted: bool,
    /// The limit on the number and size of unfinished tasks.
    pub open_max: QueueSize,
}

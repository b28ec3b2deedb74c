//! Runs task processes: fork server, sandboxes, limits and outputs. No process outlives its task.
//!
//! ```text
//! worker ─── fork server ─┬─ supervisor of slot 0 ─── processes of a task
//!                         └─ supervisor of slot 1 ─── processes of a task
//! ```
//!
//! A worker has many threads and never forks. It starts its own executable again as a small *fork
//! server*, which forks one *slot supervisor* per slot. A supervisor has a single thread and runs
//! one task after another. Each start of a task's program is an *execution*.
//!
//! The supervisor is a subreaper, so all of a task's processes stay its descendants, even a daemon
//! in its own session. No PID namespace is used. A task's processes are killed:
//!
//! - by the supervisor, when the task ends or the fork server dies;
//! - by the fork server, when the worker or the supervisor dies;
//! - by the kernel, when the supervisor and the fork server die at once. The kernel kills the
//!   task's process groups (see `orphan_guard`).
//!
//! The worker exchanges [`ToSupervisor`] and [`FromSupervisor`] messages with each supervisor over
//! a stream socket. A supervisor trusts these messages, but not the files that a task leaves in its
//! sandbox.
//!
//! Start reading at [`ForkServer`], then at `slot_supervisor`, the main loop of a supervisor.
//! `docs/decisions/0002-slot-supervisor.md` explains this design and how it affects tasks.
//!
//! # Terms
//!
//! - A *slot* runs one task at a time. Its *sandbox* is the tasks' working directory.
//! - A *function server* is a long-lived process in a slot that handles one function call after
//!   another. Each call is one execution.
//! - A *tree* is a large input directory that is unpacked once for all slots of a worker.
//! - The *pack* is a tar archive of the outputs that are not returned as separate files.
//! - A checkpoint is a *snapshot* of an interrupted task's files and output streams, from which the
//!   task's next attempt continues.
//! - The *marker* of an in-place task is a private directory on the user's file system. A *claim*
//!   is a lock in the marker that keeps two attempts of the task from writing at the same time.
//!
//! # Where to change what
//!
//! - Which files a task sees: `sandbox.rs`, `place_inputs.rs`, `layer.rs` and `in_place.rs`.
//! - Inputs that stay in the sandbox for the next task: `reused_inputs.rs` and `reused_entries.rs`.
//! - Input directories that the slots share: `input_tree.rs` and `shared_trees.rs`.
//! - Starting the program: `start_program.rs` and `line_shell.rs`. For Python calls, see
//!   `function_server.rs`.
//! - Disk limits: `disk_quota.rs`.
//! - Output files and standard streams: `collect_outputs.rs` and `streams.rs`.
//! - What a checkpoint contains: `checkpoint.rs` and `slot_supervisor/interruption.rs`. See
//!   `docs/decisions/0015-checkpoints.md`.
//! - Which files a task may access: `file_access.rs`. The options are in
//!   `crates/user/deploy/src/task_protection.rs`.

mod change_watch;
mod checkpoint;
mod clean_mark;
mod collect_outputs;
mod control_group;
mod direct_files;
mod disk_quota;
pub mod file_access;
mod fork_server;
mod fork_server_main;
mod function_server;
mod in_place;
mod input_tree;
mod io_counter;
mod job_membership;
mod job_steps;
mod kept_sandboxes;
mod layer;
mod line_shell;
mod live_output;
mod message;
mod orphan_guard;
mod outside_writes;
mod pack;
mod pipelines;
mod place_inputs;
mod place_merges;
mod process_starter;
mod process_tree;
mod result_log;
mod reused_entries;
mod reused_inputs;
mod running_program;
mod sandbox;
mod second_name;
mod shared_trees;
mod short_link;
mod slot_supervisor;
mod software;
mod space_watch;
mod spare_sandboxes;
mod staged_files;
mod start_program;
mod stream_pipe;
mod streams;
mod sys;
mod unpack;
mod usage_watch;

#[cfg(test)]
mod tests;

pub use control_group::limits_memory;
pub use fork_server::{ForkServer, ForkServerConfig, SupervisorLink, UserNamespace};
pub use fork_server_main::run_fork_server;
pub use kept_sandboxes::{find_kept_sandbox, kept_variables_path, remove_expired};
pub use message::{
    CheckpointSpec, Confinement, Decoder, EXECUTIONS_QUEUED_MAX, ExecutionSpec, ExitReason,
    FRAME_BYTES_MAX, FinishedExecution, FromSupervisor, InPlaceSpec, MalformedFrame, MissingOutput,
    MissingReason, SharedSpec, ToSupervisor, encode,
};
pub use result_log::read_results;
pub use shared_trees::TREES_DIR;

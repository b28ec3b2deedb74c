//! The code with which all commands, libraries and workflow engines submit tasks, download their
//! results and acknowledge them.
//!
//! This crate is internal, and may change in any release. Rust applications use `muster-client`.
//!
//! `muster-plan` builds tasks, [`submit`] sends them over a session from [`connect`], and
//! [`receive`] downloads their results. [`run`] combines these steps, and writes the records of
//! `muster-study`. [`queue`] performs them in the background for library clients. `muster-embedded`
//! starts the masters that a command or a queue owns.
//!
//! Unless it says otherwise, a function that takes a [`Client`] fails if the master cannot be reached
//! or refuses the request, and a function that uses records fails if they cannot be read or written.
//!
//! # Terms
//!
//! - A resumed run *keeps* a task if it uses the task's earlier outcome, and *adopts* an unfinished
//!   task if it waits for that task instead of submitting it again.
//! - A *direct output* is a file that a local worker leaves in the command's temporary directory
//!   instead of sending it to the master. An output is *unplaced* if it could not be written to its
//!   local destination.
//! - An application refers to a task by its *number* in the queue, and the master by its *id*. A
//!   task may have a *key*, by which a restarted application gets an earlier task's result instead
//!   of running it again.
//!
//! # Where to change what
//!
//! - Sending tasks and files: `submit/submit_ensemble.rs`, `connect/client/submits.rs`,
//!   `connect/client/files.rs` and `connect/client/session.rs`.
//! - Which tasks a resumed run repeats: `run/resume.rs` and `crates/user/study/src/decision.rs`.
//! - Waiting for outcomes: `connect/client/outcome_watch.rs`.
//! - Delivering results: `run/delivery.rs`, `receive/download.rs` and
//!   `connect/client/write_files.rs`.
//! - Whether a result overwrites a file: `places/replacement.rs`.
//! - Notes about missing programs and unmatched patterns: `receive/notes.rs`.
//! - Which failures share a report: `receive/failure_reports.rs`.
//! - Task keys and live output in libraries: `queue/task_keys.rs` and `queue/live_output.rs`.
//! - Following a master after a failover or restore: `connect/client/master_address.rs` and
//!   `connect/client/identity_check.rs`.
//! - The JSON of `muster status`: `connect/status_json.rs`.
//!
//! # Callers of this crate
//!
//! - A command is a file in `crates/muster/src/commands/`, listed in `crates/muster/src/main.rs`.
//!   Options that `run` and `submit` share are in `crates/muster/src/args/tasks.rs`, and dependency
//!   options are in `crates/muster/src/args/after.rs`.
//! - `muster wait` selects tasks and chooses its exit status in `crates/muster/src/receive/`.
//!   `crates/muster/src/output/run_printer.rs` prints the output of tasks.
//! - `muster status` prints its summary in `crates/muster/src/commands/status/text.rs`, and its
//!   task list in `crates/muster/src/task_list.rs`.
//! - `muster up` and `down` use `crates/user/deploy/src/cluster.rs`. `muster site add`, `site remove`
//!   and ssh tunnels use `crates/user/deploy/src/remote_site.rs`.
//! - The Rust library wraps `queue.rs` in `crates/client/src/library/` and
//!   `crates/client/src/blocking.rs`.
//! - The Python package in `crates/python/python/muster/` also wraps `queue.rs`. It serializes
//!   function calls in `_calls.py` and `_call_words.py`, stores large objects in `_handles.py`, and
//!   executes calls in `_runner.py`. See `docs/decisions/0008-python.md`.

pub mod connect;
pub mod places;
pub mod program;
pub mod queue;
pub mod receive;
pub mod run;
pub mod scratch;
pub mod studies;
pub mod submit;

pub use connect::client::{
    Client, ClientError, ClientOptions, DataFinder, NewTasks, OutcomeStream, OutcomeWatch,
    Relocation, ShareDir, TaskRange, WatchedOutcomes, to_ranges,
};
pub use connect::master_use::MasterUse;
pub use connect::user_credentials::{issue_user_credentials, user_credentials};
pub use muster_store::FileError;
pub use places::DownloadTarget;
pub use receive::stream_contents::StreamContents;

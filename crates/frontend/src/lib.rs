//! The client-side code that the commands, the libraries and the workflow engines share.
//!
//! This crate is internal, and may change in any release. Rust applications use `muster-client`.
//!
//! [`describe`] builds tasks, [`submit`] sends them over a session from [`connect`], and
//! [`receive`] downloads their results. [`records`] stores what was run on this computer, and
//! [`local`] can start a local master. [`run`] combines these steps for commands. [`queue`]
//! performs them in the background for library clients, and [`work_queue`] adds Work Queue's
//! semantics.
//!
//! # Where to change what
//!
//! - Placeholders, tables and `:::`: `describe/arguments.rs` lists the steps.
//! - The shell that runs a command: `describe/arguments/shell_line.rs`, and on the worker
//!   `crates/executor/src/line_shell.rs`.
//! - Which files are uploaded: `describe/command_files.rs`. They are hashed in
//!   `describe/ensemble/input_files.rs` and sent by `connect/client/files.rs`.
//! - Which files a task gets from its predecessors: `describe/ensemble/passed_files.rs`.
//! - Sending tasks: `submit/submit_ensemble.rs`, `connect/client/submits.rs` and
//!   `connect/client/session.rs`.
//! - The record of a run: `records/run_record.rs`, indexed by `records/submitted_tasks.rs`.
//! - The state of a study, which all commands share: `records/study.rs`.
//! - Which tasks a resumed run repeats: `run/resume.rs`, `run/changes.rs` and
//!   `crates/proto/src/earlier_work.rs`.
//! - Waiting for outcomes: `connect/client/outcome_watch.rs`.
//! - Downloading outputs: `receive/download.rs` and `connect/client/write_files.rs`.
//! - Where a result is written, and whether it overwrites a file: `receive/result_places.rs` and
//!   `records/deliveries.rs`. See `docs/decisions/0019-records-and-keys.md`.
//! - Notes about missing or discarded files: `receive/notes.rs`.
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
//! - `muster up` and `down` use `crates/deploy/src/cluster.rs`. `muster site add`, `site remove`
//!   and ssh tunnels use `crates/deploy/src/remote_site.rs`.
//! - The Rust library wraps `queue.rs` in `crates/client/src/library/` and
//!   `crates/client/src/blocking.rs`.
//! - The Python package in `crates/python/python/muster/` also wraps `queue.rs`. It serializes
//!   function calls in `_calls.py` and `_call_words.py`, stores large objects in `_handles.py`, and
//!   executes calls in `_runner.py`. See `docs/decisions/0008-python.md`.
//!
//! # Adding a task option
//!
//! 1. Add a tagged field to `Template` in `crates/proto/src/task.rs`. If an older foreman or worker
//!    must not run tasks with the option, add a capability too.
//! 2. Implement the option in the scheduler, in the master, or in
//!    `crates/node/src/task_runner/translate.rs` and the executor.
//! 3. Add its field, meaning and conflicts to `describe/task_options.rs`, and its name and value to
//!    `describe/task_options/by_name.rs`.
//! 4. Add it to each front end: `crates/muster/src/args/tasks.rs`,
//!    `crates/client/src/library/task.rs`, `crates/capi/src/native/task.rs`, and
//!    `crates/python/python/muster/_task.py` with `_options.py`. The test in
//!    `crates/muster/src/args/tasks/parity.rs` names the front ends that still lack it.
//!
//! A new option needs no new frame, record, schema or wire version.

pub mod connect;
pub mod describe;
pub mod local;
mod parallel_files;
pub mod queue;
pub mod receive;
pub mod records;
pub mod run;
pub mod submit;
pub mod work_queue;

pub use connect::client::{
    Client, ClientError, ClientOptions, DataFinder, DownloadTarget, NewTasks, OutcomeStream,
    OutcomeWatch, Relocation, ResultFile, ShareDir, TaskRange, WatchedOutcomes, to_ranges,
};
pub use connect::master_use::MasterUse;
pub use connect::user_credentials::{issue_user_credentials, user_credentials};
pub use local::embedded_master::{EmbeddedMaster, EmbeddedMasterOptions};
pub use muster_store::FileError;
pub use receive::stream_contents::StreamContents;

//! Turns what a user has written into tasks. This crate is internal, and may change in any release.
//!
//! An *ensemble* is the tasks of one command line or one `muster.map` call. It consists of a
//! *template* with the settings that the tasks share, and for each task a *body* with the rest.
//! [`ensemble`] builds both, and [`library`] does the same for single tasks of library clients.
//! Both may read the history of earlier runs, and neither talks to a master.
//!
//! `gzip {} ::: a b c` has three *rows* of arguments, and each row becomes a task. A task's *number*
//! counts from 1 and never changes. Its *position* counts from 0: if only `c` is selected, its task
//! has number 3 and position 0. A task runs in a *sandbox*, a fresh directory with copies of its
//! inputs, or else *in place*, in the user's own directory.
//!
//! In `gzip {} ::: a b c`, the list after `:::` is a *source* of arguments, and the *placeholder*
//! `{}` stands for each task's argument. A *step* is one command in a chain of dependent commands.
//!
//! # Where to change what
//!
//! - Placeholders, tables and `:::`: `arguments.rs` lists the steps.
//! - The shell that runs a command: `arguments/shell_line.rs`, and on the worker
//!   `crates/runtime/executor/src/line_shell.rs`.
//! - Which files are uploaded: `command_files.rs` and `ensemble/seen_directory.rs`. They are hashed
//!   in `ensemble/input_files.rs`.
//! - Which files a task gets from its predecessors: `ensemble/passed_files.rs`.
//!
//! # Adding a task option
//!
//! 1. Add a tagged field to `Template` in `crates/proto/src/task.rs`.
//! 2. Implement the option in the scheduler, in the master, or in
//!    `crates/runtime/node/src/task_runner/translate.rs` and the executor.
//! 3. Add its field, meaning and conflicts to `task_options.rs`, and its name and value to
//!    `task_options/by_name.rs`.
//! 4. Add it to each front end: `crates/muster/src/args/tasks.rs`,
//!    `crates/client/src/library/task.rs`, `crates/capi/src/native/task.rs`, and
//!    `crates/python/python/muster/_task.py` with `_options.py`. The test in
//!    `crates/muster/src/args/tasks/parity.rs` names the front ends that still lack it.
//!
//! A new option needs no new frame, record or schema.

pub mod arguments;
pub mod command_files;
pub mod destinations;
pub mod directory_entries;
pub mod ensemble;
pub mod in_place;
pub mod input_pattern;
pub mod library;
pub mod parallel_files;
pub mod sandbox_name;
pub mod sandbox_path;
pub mod site_storage;
pub mod syntax;
pub mod task_limits;
pub mod task_options;
pub mod url_inputs;

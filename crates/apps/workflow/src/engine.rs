//! Runs workflows, either as local processes or on workers.
//!
//! | workflow | start at |
//! |---|---|
//! | the rules of a Makeflow file | [`makeflow::run`] |
//! | each file of one set against each of another | [`allpairs::run`] |
//! | a table whose cells depend on their neighbours | [`wavefront::run`] |
//! | overlaps of a genome's reads | [`sand::filter::run`], [`sand::align::run`] |
//!
//! Each `run` function takes its options, a [`Place`] that says where jobs run, and a [`Reporter`]
//! for messages. Every kind of workflow can resume after an interruption. The logic that needs no
//! IO is in the other modules of this crate, and in `muster-sand`.
//!
//! # Terms
//!
//! - A *job* is a shell command with its files, such as one execution of a rule. A *block* is the
//!   part of a larger result that one job computes.
//! - A *project* has a separately running master, which outlives the workflow.
//! - A *source* file is an input that no rule produces. A rule's *fingerprint* is a hash of its
//!   definition.
//! - A *read* is a short DNA sequence, and a *k-mer* is a sequence of k bases. Two reads are a
//!   *candidate* pair if they share a k-mer.
//!
//! # Where to change what
//!
//! - When a Makeflow rule is up to date: `crates/apps/workflow/src/makeflow/up_to_date.rs`.
//! - What is deleted before a rule runs again: `makeflow/outputs.rs`.
//! - Adopting tasks from an earlier run: `makeflow/adoption.rs`.
//! - Intermediate files that stay at sites: `makeflow/site_files.rs`.

pub mod allpairs;
mod error;
mod find_program;
mod jobs;
pub mod makeflow;
mod matrix;
mod place;
mod reporter;
mod result_file;
pub mod sand;
mod takeover;
pub mod wavefront;

pub use error::Unsupported;
pub use find_program::find_program;
pub use jobs::OPTIONS_RESOURCE;
pub use place::{ListenOptions, Place, Workers};
pub use reporter::Reporter;

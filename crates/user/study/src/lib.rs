//! What this computer remembers of the work that was submitted from it. This crate is internal, and
//! may change in any release.
//!
//! A *run* is one `muster run`, `muster submit` or `muster.map`, or a retry of one. Its *record* lists
//! its tasks, the fingerprints of their files, and their outcomes. A task has a *number* in its run,
//! counted from 1, and an *id* at its master. A *study* is all work of one directory. It consists of
//! *steps*, which consist of *rows*.
//!
//! A *fingerprint* is a digest that shows whether a file has changed. A task's *identity* is a
//! digest of its step's name and its arguments, or else of its command and file names, by which it is matched across runs. A *delivery* is the
//! download of one result file to a local path.
//!
//! Nothing here talks to a master. Callers pass a master's numbering and task states as data.
//! Unless it says otherwise, a function fails only if the state directory cannot be found, read or
//! written.
//!
//! - [`records`] has the files, and [`dirs`] their places.
//! - [`study`] joins the records with a master's states, and gives the rows.
//! - [`writes`] and [`fingerprint`] have what a resume compares, and [`decision`] what it does.
//!
//! See `docs/decisions/0019-records-and-keys.md`.

pub mod decision;
pub mod dependency;
pub mod digest;
pub mod dirs;
pub mod file_time;
pub mod fingerprint;
mod lines;
pub mod paths;
pub mod records;
pub mod result_sources;
pub mod running_runs;
pub mod sent_files;
pub mod signer;
pub mod startup_variables;
pub mod stream_store;
pub mod study;
pub mod writes;

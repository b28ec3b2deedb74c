//! A user's side of Muster, shared by the command line, the Python packages and the C library.
//!
//! | job | start at |
//! |---|---|
//! | talk to a master: submit, wait, transfer files | [`Client`] |
//! | the same for programs without an async runtime | [`queue`] |
//! | create tasks from a command line, and submit them | [`ensemble`], [`submit_ensemble`](mod@submit_ensemble) |
//! | download the outputs and streams of tasks | [`download`] |
//! | find a project's master | [`find_master`] |
//! | the rules of Work Queue | [`work_queue`] |
//! | run masters, foremen and workers on this host | [`embedded`], [`EmbeddedMaster`], [`local_sites`] |

pub mod address;
pub mod arguments;
mod client;
pub mod dirs;
pub mod download;
pub mod embedded;
mod embedded_master;
pub mod ensemble;
pub mod find_master;
pub mod in_place;
pub mod left_results;
pub mod local_sites;
mod master_use;
pub mod queue;
pub mod result_places;
pub mod running_runs;
pub mod sandbox_path;
pub mod scratch;
pub mod signer;
pub mod status_json;
mod stream_contents;
pub mod submit_ensemble;
pub mod submitted_tasks;
mod unpack_results;
pub mod url_inputs;
mod user_credentials;
pub mod work_queue;

pub use client::{
    Arrivals, Client, ClientError, ClientOptions, DownloadTarget, NewTasks, OutcomeStream,
    OutcomeWatch, ResultFile, ShareDir, TaskRange, to_ranges,
};
pub use embedded_master::{EmbeddedMaster, EmbeddedMasterOptions};
pub use master_use::MasterUse;
pub use muster_store::FileError;
pub use stream_contents::StreamContents;
pub use user_credentials::{issue_user_credentials, user_credentials};

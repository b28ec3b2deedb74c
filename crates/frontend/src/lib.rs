//! The user's side of Muster, below the commands, the libraries and the workflow engines.
//!
//! This crate is internal, and may change in any release. Rust programs use `muster-client`.
//!
//! A task passes the folders in this order: [`describe`], [`submit`] over a session of [`connect`],
//! and [`receive`]. [`records`] remembers it on this computer, and [`local`] may provide its master.
//! [`run`] joins these steps for commands.
//! [`queue`] does all of this in the background for programs, and [`work_queue`] adds the rules of
//! Work Queue.

pub mod connect;
pub mod describe;
pub mod local;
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

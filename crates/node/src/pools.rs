//! Manages pools by running the batch system commands that `muster_pool` requests.
//!
//! A foreman keeps the pools whose directories are below its state directory, in threads of its own
//! process. `muster pool` changes the definitions there; the foreman notices it within a second.
//! What a pool knows of its jobs is stored before each is submitted, so a foreman that was killed
//! finds them again.

mod batch_command;
mod directory;
mod job_output;
mod job_variables;
mod job_watch;
mod keeper;
mod own_foreman;
mod secrets;
mod signed_url;
mod site_state;
mod submit;
mod variables;

pub use batch_command::{Ran, run_command};
pub use directory::{PoolDir, pools_of};
pub use job_output::job_output;
pub use job_variables::is_job_variable;
pub use keeper::{ParentLink, PoolParent, finish_removal, keep_pools};
pub use muster_foreman::SiteAnswer;
pub(crate) use own_foreman::start_keeper;
pub use secrets::is_secret;
pub use submit::{SCRIPT, SUBMISSION, Submitter, describe, excluded_nodes, trial};
pub use variables::pool_variables;

//! Manages the pools on which a foreman starts workers. `muster_pool` decides what to submit and
//! cancel; this module runs the batch system's commands.
//!
//! Each pool has a directory with its definition, below the foreman's state directory. Threads in
//! the foreman's process manage these pools, and notice within a second when `muster pool` edits a
//! definition. Each job is recorded before it is submitted, so a foreman that was killed finds its
//! jobs again.

mod batch_command;
mod directory;
mod end_jobs;
mod job_environment;
mod job_output;
mod job_variables;
mod job_watch;
mod keeper;
mod own_foreman;
mod pace;
mod program;
mod program_server;
mod signed_url;
mod site_state;
mod submit;
mod test_run;
mod variables;

pub use batch_command::{Ran, run_command};
pub use directory::{PoolDir, pools_of};
pub use end_jobs::end_jobs;
pub use job_output::job_output;
pub use job_variables::is_job_variable;
pub use keeper::{ParentLink, PoolParent, finish_removal, keep_pools};
pub use muster_foreman::SiteAnswer;
pub(crate) use own_foreman::OwnPools;
pub use program::program_sha256;
pub(crate) use program_server::serve_for_pools;
pub use program_server::serve_program;
pub use submit::{SCRIPT, SUBMISSION, Submitter, describe, excluded_nodes, trial};
pub use test_run::{TestRun, test_run};
pub use variables::pool_variables;

//! Decides how many workers to run in batch jobs, and builds the batch system's commands.
//!
//! A [`Pool`] takes the time, the waiting tasks, the connected workers and the batch system's
//! replies. It returns the jobs to submit, cancel and query, and does no IO. The caller runs the
//! commands from [`systems`]. The caller also saves the pool after each change and before each
//! submission, so that no job is forgotten if the process is killed.
//!
//! A job starts as `Submitting`. It is `Waiting` once the batch system has queued it, and `Running`
//! once it has started.
//!
//! The pool follows its jobs through the batch system's *listings*, such as the output of `squeue`.
//! A listing may be late, wrong or missing, so the pool is cautious:
//!
//! - A job that disappears counts as ended only if several listings omit it and its worker is not
//!   connected. If the job reappears, the pool tracks it again.
//! - A job is cancelled only after a listing has confirmed that its id was not reused.
//!
//! # Terms
//!
//! - A job's *number* is assigned by the pool, and is part of the job's name. Its *id* is assigned
//!   by the batch system.
//! - The *ceiling* is the number of jobs that the batch system is assumed to accept at most.
//! - A *trial* is a dry run that checks whether the batch system would accept a job.
//! - A *retired* job gets no new tasks, and is cancelled once it is idle.
//! - In PBS, a *chunk* is a per-node request: `select=2:ncpus=4` asks for two chunks of 4 cores.
//!
//! # Where to change what
//!
//! - How many jobs are submitted, and when: `plan.rs`.
//! - Which tasks a job is expected to run: `capacity.rs`.
//! - Ending a job above a limit, or in favour of another kind of worker: `retirement.rs`.
//! - Why the batch system ended a job: `job_ends.rs`.
//! - A batch system's commands: its file in `systems/`. A new system implements `Handler` in
//!   `systems/handler.rs`.

mod capacity;
mod ceiling;
mod definition;
mod event;
mod exclusions;
mod expected_worker;
mod growth;
mod job;
mod job_ends;
mod job_request;
mod listing;
mod owned_jobs;
mod plan;
mod pool;
mod prolog;
mod refusal;
mod retirement;
mod script;
pub mod ssh;
mod submit_backoff;
pub mod systems;

pub use definition::{BatchSystem, Definition, Desired, Ec2Settings, IDLE_DEFAULT_MS, ProgramUrl};
pub use event::{JobChange, JobEvent};
pub use job::{EndedJob, Job, JobState, JobTime};
pub use job_ends::JobToInvestigate;
pub use job_request::JobRequest;
pub use listing::{JobListing, ListedJob, ListedState};
pub use plan::PoolPlan;
pub use pool::{BatchJobId, JobId, Pool, SiteShare, WorkerUse};
pub use prolog::prolog_failure;
pub use script::{ENVIRONMENT_FILE, JobFiles, job_script};
pub use submit_backoff::SubmitBackoff;

/// Milliseconds since 1970. Pools use wall-clock time because they outlive processes and hosts.
pub type WallMs = u64;

/// Maximum number of ended jobs that are kept, with their scripts and output.
pub const ENDED_MAX: usize = 20;

/// The job number for a dry run that only tests the submit options. Pools do not track this job.
pub const TRIAL_JOB: u64 = 0;

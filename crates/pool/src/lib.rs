//! Pools: how many workers to keep running in the jobs of a batch system, and how to talk to it.
//!
//! A [`Pool`] decides. It is told the time, the waiting tasks, the connected workers and what the batch system has answered, and says
//! which jobs to submit, to cancel and to look for. It does no IO: who keeps a pool runs the commands of [`systems`] and stores the
//! pool after each change, before a job is submitted too. So a job is known whenever the process is killed.
//!
//! ```text
//!            submit                  started             its worker connects
//! (none) ────────────> Submitting ──────────> Waiting ──────────> Running ──────────> ended
//!                          │ not there when listed                   │ not listed and not connected
//!                          └─────────> refused                       └────────> ended
//! ```
//!
//! Answers may be late, wrong or missing. A job is ended only if it is missing in several lists and its worker is not connected, and a
//! job that is listed again is known again. A job is cancelled only after a list has shown that its number is still its own.
//!
//! # Where to change what
//!
//! - How many jobs are submitted, and when: `plan.rs`.
//! - Replacing a job with another kind of worker: `retirement.rs`.
//! - Why the batch system ended a job: `job_ends.rs`.
//! - A batch system's commands: its file in `systems/`. A new system implements `Handler` in
//!   `systems/handler.rs`.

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
mod plan;
mod pool;
mod prolog;
mod refusal;
mod retirement;
mod script;
mod submit_backoff;
pub mod systems;

pub use definition::{BatchSystem, Definition, Desired, Ec2Settings};
pub use event::{JobChange, JobEvent};
pub use job::{EndedJob, Job, JobState, JobTime};
pub use job_ends::EndQuestion;
pub use job_request::JobRequest;
pub use listing::{JobListing, ListedJob, ListedState};
pub use plan::PoolPlan;
pub use pool::{JobId, JobNumber, Pool, WorkerUse};
pub use prolog::prolog_failure;
pub use script::{JobFiles, job_script};
pub use submit_backoff::SubmitBackoff;

/// Milliseconds since 1970. A pool outlives processes and hosts.
pub type WallMs = u64;

/// Ended jobs that are kept, with their scripts and outputs.
pub const ENDED_MAX: usize = 20;

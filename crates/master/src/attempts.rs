//! Manages the attempts of a task, from its first lease to its outcome.
//!
//! The state has two parts. [`Leases`] tracks where each task is, and owns the scheduler and the
//! links to children. [`Queues`] decides when and where a task is queued. Neither is durable: after
//! a restart, `recovery` rebuilds them from the attempts that the children say they hold.
//!
//! This module journals checkpoints, failed attempts, and the children that hold leases. It returns
//! outcomes to its caller instead of recording them, because the `users`, `chains` and `files`
//! modules must handle them too. It reads the task dependencies in `chains` but does not change
//! them.
//!
//! `leases` numbers an attempt and assigns it to the child that the scheduler chose. `recall` and
//! `stragglers` may move the attempt. `results` receives its report, asks `verdict` whether to
//! accept the result, and keeps the result in `arrivals` until its files are downloaded.
//!
//! A task returns to its queue if its attempt is lost (`losses`), is interrupted (`checkpoints`),
//! or needs more resources (`second_tries`, `too_large`).
//!
//! A task may also be leased before its predecessors have finished. That attempt waits in
//! `ahead_table` until `successor_attempts` either gives it a slot or withdraws it.

pub(crate) mod ahead_table;
pub(crate) mod allocation;
pub(crate) mod arrivals;
pub(crate) mod checkpoints;
pub(crate) mod children;
pub(crate) mod data_writes;
pub(crate) mod host_faults;
pub(crate) mod job_ends;
pub(crate) mod leases;
pub(crate) mod live_tasks;
pub(crate) mod losses;
pub(crate) mod project_resources;
pub(crate) mod queues;
pub(crate) mod recall;
pub(crate) mod recovery;
pub(crate) mod reserves;
pub(crate) mod results;
pub(crate) mod returned_attempts;
pub(crate) mod second_tries;
pub(crate) mod starts;
pub(crate) mod stopping;
pub(crate) mod stragglers;
pub(crate) mod successor_attempts;
pub(crate) mod suspects;
pub(crate) mod template_classes;
pub(crate) mod template_numbers;
pub(crate) mod too_large;
mod updated_tasks;
pub(crate) mod variants;
pub(crate) mod verdict;

use crate::attempts::leases::Leases;
use crate::attempts::queues::Queues;

/// The leases and the queues, with the methods that move a task between them.
#[derive(Debug)]
pub(crate) struct Attempts {
    pub leases: Leases,
    pub queues: Queues,
}

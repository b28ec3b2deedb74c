//! The attempts at a task: from its lease to its one outcome.
//!
//! It owns the stage of each live task and the links to children, and drives the scheduler. None of
//! that is durable: after a restart, `recovery` learns it from the inventories of `children`.
//!
//! `leases` numbers an attempt and assigns it to the child that the scheduler has chosen. `recall`
//! and `stragglers` may move it. `results` takes its report, asks `verdict` whether that counts,
//! fetches the files and records the outcome. A task goes back to its queue instead after a loss,
//! after an interruption (`checkpoints`), or to get more resources (`second_tries`, `too_large`).

pub(crate) mod allocation;
pub(crate) mod checkpoints;
pub(crate) mod children;
pub(crate) mod leases;
pub(crate) mod project_resources;
pub(crate) mod recall;
pub(crate) mod recovery;
pub(crate) mod results;
pub(crate) mod returned_runs;
pub(crate) mod second_tries;
pub(crate) mod starts;
pub(crate) mod stragglers;
pub(crate) mod suspects;
pub(crate) mod template_classes;
pub(crate) mod template_numbers;
pub(crate) mod too_large;
pub(crate) mod variants;
mod verdict;

//! Checks that no task waits longer than a bound (`IDLE_FIT_MAX`) while it would fit on an idle
//! slot. This is guarantee S1 in `docs/reference/guarantees.md`.
//!
//! The check applies only while no fault is injected. It skips tasks that may need more than a free
//! slot: tasks with predecessors, concurrency or rate limits, GPUs, custom resources, automatically
//! sized requests, or inputs stored at a site.
//!
//! S1 lets a slow site leave its slots unused. The check makes no such exception, because all sites
//! of a chaos world are equally fast. It therefore fails if a site is wrongly judged to be slow.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::allocation::AllocationMode;
use muster_proto::limits::IDLE_FIT_MAX;
use muster_proto::outcome::Failure;
use muster_proto::{MasterId, Resources, Span, TaskKey, Time};

use crate::checkers::task_book::{BookedTask, Origin, TaskDescription};
use crate::checkers::{Facts, Findings};
use muster_sim::actor::{ActorId, Observation};
use muster_sim::scripted_task::{EXIT_NOT_FOUND, Quirk, SITE_DATA, ScriptedTask};

/// Tracks how long tasks have waited and how long workers have been inactive.
#[derive(Debug, Default)]
pub(super) struct IdleFitChecker {
    waiting_since: BTreeMap<TaskKey, Time>,
    /// The last start or end of a run at each worker.
    last_activity: BTreeMap<ActorId, Time>,
    /// The categories in which a task failed for a reason other than a missing program. These
    /// categories are skipped, because the scheduler may wrongly blame hosts for the failures.
    failing_categories: BTreeSet<(MasterId, String)>,
}

impl IdleFitChecker {
    pub fn observe(&mut self, now: Time, facts: Facts<'_>, observation: &Observation<'_>) {
        let (actor, key) = match observation {
            Observation::RunStarted { actor, run } => (actor, run.attempt.key),
            Observation::RunKilled { actor, attempt, .. } => (actor, attempt.key),
            Observation::RunEnded { actor, attempt, result } => {
                let is_task_failure =
                    !matches!(result.result, Ok(()) | Err(Failure::Exit(EXIT_NOT_FOUND)));
                if let Some(task) = facts.book.get(attempt.key).filter(|_| is_task_failure) {
                    self.failing_categories.insert(category_key(attempt.key, task));
                }
                (actor, attempt.key)
            }
            _ => return,
        };
        self.last_activity.insert(*actor, now);
        self.waiting_since.remove(&key);
    }

    /// Reports each task that has waited too long while a suitable slot was idle. Waiting before
    /// `fault_free_since` does not count.
    pub fn check(
        &mut self,
        now: Time,
        fault_free_since: Time,
        facts: Facts<'_>,
        findings: &mut Findings<'_>,
    ) {
        // The documented bound applies once per level of foremen.
        let bound = Span(IDLE_FIT_MAX.0 * facts.actors.max_foreman_depth().max(1));
        let running = BTreeSet::from_iter(facts.runs.running().map(|(_, run)| run.attempt.key));
        let tasks = (facts.actors.masters.iter())
            .flat_map(|(_, master_id)| facts.book.tasks_of(*master_id));
        let waiting = tasks.filter(|(key, task)| task.outcome.is_none() && !running.contains(key));
        let waiting = Vec::from_iter(waiting);
        // While a task waits for more than a single core, a worker may hold back free cores for it,
        // so only completely idle workers count as free.
        let is_large = |task: &BookedTask| {
            task.description.template.request().resources != Resources::cores(1)
        };
        let may_hold_back_cores = waiting.iter().any(|(_, task)| is_large(task));
        // The free resources of each worker that has been inactive for longer than the bound.
        let mut free = BTreeMap::from_iter(facts.actors.workers.iter().copied());
        free.retain(|worker, _| self.last_activity.get(worker).is_none_or(|at| *at + bound < now));
        for (worker, run) in facts.runs.running() {
            if may_hold_back_cores {
                free.remove(&worker);
            } else if let Some(remaining) = free.get_mut(&worker) {
                *remaining = remaining.minus(&run.resources);
            }
        }
        // Skip categories in which a task has failed on one host and waits for a better host. That
        // task holds one of the category's leases in the meantime.
        let retrying_categories =
            (waiting.iter()).filter(|(key, _)| facts.runs.results(*key).next().is_some());
        let retrying_categories =
            BTreeSet::from_iter(retrying_categories.map(|(key, task)| category_key(*key, task)));
        for (key, task) in waiting {
            let since = (*self.waiting_since.entry(key).or_insert(now)).max(fault_free_since);
            let submitted = &*task.description;
            let category = category_key(key, task);
            if now <= since + bound
                || task.origin != Origin::Submit
                || retrying_categories.contains(&category)
                || !needs_only_a_slot(submitted)
                || self.failing_categories.contains(&category)
            {
                continue;
            }
            let mut eligible = facts.actors.eligible_workers(key.master, submitted);
            let fits = |worker: &ActorId| {
                free.get(worker)
                    .is_some_and(|available| submitted.template.resources.fits(available))
            };
            if let Some(worker) = eligible.find(fits) {
                let waited = now.since(since);
                let worker = worker.0;
                let description =
                    format!("{key} has waited for {waited}, while worker {worker} had room");
                findings.add("idle_fit", description, vec![key]);
            }
        }
    }
}

fn category_key(key: TaskKey, task: &BookedTask) -> (MasterId, String) {
    (key.master, task.description.template.category.clone())
}

/// Returns whether a task needs nothing but a free slot on a worker that is large enough and has
/// the required features. The module documentation lists the tasks that need more.
pub(super) fn needs_only_a_slot(task: &TaskDescription) -> bool {
    let template = &task.template;
    let ScriptedTask { quirk, .. } = task.program;
    task.body.dependencies.is_empty()
        && template.running_max.is_none()
        && template.start_interval.is_none()
        && template.counted.is_empty()
        && template.resources.gpus == 0
        && template.allocation == AllocationMode::Fixed
        && template.inputs.iter().all(|input| input.name.as_str() != SITE_DATA)
        && matches!(quirk, Quirk::None | Quirk::NeedsProgram)
}

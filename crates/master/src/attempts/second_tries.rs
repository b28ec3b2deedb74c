//! Second tries: reruns a task with more memory or disk if it exceeded its limit, or on a newer CPU
//! if it hit an unsupported instruction. A second try does not use up a retry.
//!
//! The new request is stored in a variant. The request is capped at what the eligible workers have,
//! and is adjusted when those workers change. A second try therefore never waits for a worker that
//! does not exist.

use std::collections::BTreeMap;

use muster_proto::outcome::{Failure, Resource};
use muster_proto::task::Template;
use muster_proto::{AttemptId, Resources, TaskId, TemplateId};

use crate::DurableState;
use crate::attempts::live_tasks::LiveTasks;
use crate::attempts::results::ReportedResult;
use crate::attempts::variants::{KnownWorkers, VariantSettings, Variants};
use crate::views::history::TaskEvent;

/// The unfinished tasks that need more memory or disk.
#[derive(Debug, Default)]
pub(crate) struct SecondTries {
    tasks: BTreeMap<TaskId, SecondTry>,
    /// Whether the workers have changed since the requests were last adjusted.
    is_stale: bool,
}

/// The resource that a task exhausted, with the amount that it failed with and the amount that it
/// wants.
#[derive(Clone, Copy, Debug)]
struct SecondTry {
    resource: Resource,
    failed_amount: u64,
    wanted: u64,
}

impl SecondTries {
    /// Notes that the workers have changed.
    pub fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Returns all tracked tasks if the workers have changed since the last call, and none
    /// otherwise.
    pub fn take_stale(&mut self) -> Vec<TaskId> {
        if !std::mem::take(&mut self.is_stale) {
            return Vec::new();
        }
        self.tasks.keys().copied().collect()
    }

    /// Stops tracking a finished task.
    pub fn remove(&mut self, task: TaskId) {
        self.tasks.remove(&task);
    }

    /// Plans a second try after an attempt that lacked memory, disk or a CPU instruction. Returns
    /// the history event, or `None` if no worker has what the task needs or a rerun would not help.
    pub fn plan(
        &mut self,
        state: &DurableState,
        workers: KnownWorkers<'_>,
        variants: &mut Variants,
        tasks: &mut LiveTasks,
        reported: &ReportedResult,
    ) -> Option<TaskEvent> {
        let task = reported.task();
        let attempt_no = reported.attempt.attempt_no;
        let failure = reported.ran.result.as_ref().err()?;
        if let Failure::Exhausted { resource, limit, .. } = *failure {
            let granted = granted_amount(state, variants, tasks, reported.attempt, resource);
            let failed_amount = granted.unwrap_or(0).max(limit);
            let (submitted_id, submitted) = submitted_template(state, task)?;
            let wanted = wanted_amount(variants, submitted, resource, failed_amount)?;
            let settings =
                variants.current_settings(tasks.variant_of(task), submitted_id, submitted);
            let largest_available = largest_worker_amount(workers, submitted, settings, resource);
            // A larger worker may still connect after a master restart, or while no worker is
            // eligible at all. In these cases, allow one try even though no larger worker is known.
            let may_get_larger_worker = largest_available == 0 || workers.may_return;
            let last_try = self.tasks.get(&task);
            let has_tried_same_amount = last_try.is_some_and(|last_try| {
                (last_try.resource, last_try.failed_amount) == (resource, failed_amount)
            });
            if largest_available <= failed_amount
                && (!may_get_larger_worker || has_tried_same_amount)
            {
                return None;
            }
            self.tasks.insert(task, SecondTry { resource, failed_amount, wanted });
            Some(TaskEvent::NeedsMore(attempt_no, resource))
        } else if let Failure::Signal(SIGILL) | Failure::Exit(SIGILL_EXIT_CODE) = failure {
            let level = reported.ran.measured.processor_level;
            require_newer_cpu(state, workers, variants, tasks, task, level)?;
            Some(TaskEvent::NeedsProcessor(attempt_no, level))
        } else {
            None
        }
    }

    /// Caps a second try's request at the largest eligible worker. Without a larger worker, the
    /// task keeps its previous amount, so that it runs instead of waiting forever.
    pub fn cap_request(
        &self,
        state: &DurableState,
        workers: KnownWorkers<'_>,
        variants: &mut Variants,
        tasks: &mut LiveTasks,
        task: TaskId,
    ) -> Option<()> {
        let SecondTry { resource, failed_amount, wanted } = *self.tasks.get(&task)?;
        let (submitted_id, submitted) = submitted_template(state, task)?;
        let mut settings =
            variants.current_settings(tasks.variant_of(task), submitted_id, submitted);
        let largest_available = largest_worker_amount(workers, submitted, settings, resource);
        *growable_amount(&mut settings.resources, resource)? =
            wanted.min(largest_available).max(failed_amount);
        let variant = variants.variant_of(state, submitted_id, submitted, settings);
        tasks.or_default(task).variant = Some(variant);
        Some(())
    }
}

/// Returns the amount that the master granted to the attempt through its variant.
///
/// The next request must grow from this amount. Suppose that the master grants 4 GB, but a worker
/// enforces and reports a limit of 2 GB. Doubling only the reported limit would grant 4 GB again,
/// forever.
fn granted_amount(
    state: &DurableState,
    variants: &Variants,
    tasks: &LiveTasks,
    attempt: AttemptId,
    resource: Resource,
) -> Option<u64> {
    let AttemptId { key, attempt_no } = attempt;
    let live = tasks.get(key.task)?;
    let is_latest_attempt = (attempt_no.epoch, attempt_no.n) == (state.epoch, live.attempts);
    let mut resources = variants.get(live.variant.filter(|_| is_latest_attempt)?)?.resources;
    growable_amount(&mut resources, resource).copied()
}

/// Returns the amount for a second try: double `failed_amount`, or the peak usage among the tasks
/// of the same category if that is higher.
///
/// Only one try may exceed what the user requested. For example, if the user requested 4 GB but the
/// task ran with only 3 GB, it gets 4 GB, then 8 GB, and then no further try (`None`).
fn wanted_amount(
    variants: &Variants,
    submitted: &Template,
    resource: Resource,
    failed_amount: u64,
) -> Option<u64> {
    let requested = *growable_amount(&mut { submitted.resources }, resource)?;
    if requested > 0 && failed_amount > requested {
        return None;
    }
    let usage = variants.usage_of(&submitted.category);
    let peak = usage.map_or(0, |usage| usage.greatest(resource));
    let wanted = failed_amount.saturating_mul(2).max(peak);
    Some(if failed_amount < requested { wanted.min(requested) } else { wanted })
}

/// Gives a task a variant that requires a CPU level above `level`, if any worker can run it. A
/// higher level means a newer instruction set.
fn require_newer_cpu(
    state: &DurableState,
    workers: KnownWorkers<'_>,
    variants: &mut Variants,
    tasks: &mut LiveTasks,
    task: TaskId,
    level: u8,
) -> Option<()> {
    let (submitted_id, submitted) = submitted_template(state, task)?;
    let mut settings = variants.current_settings(tasks.variant_of(task), submitted_id, submitted);
    // Give up if the CPU's level is unknown (0), a higher level is already required, or no worker
    // has a newer CPU.
    if level == 0 || level < settings.processor_level || workers.children.processor_level() <= level
    {
        return None;
    }
    settings.processor_level = level + 1;
    workers.shapes_for(&settings.apply_to(submitted)).next()?;
    let variant = variants.variant_of(state, submitted_id, submitted, settings);
    tasks.or_default(task).variant = Some(variant);
    Some(())
}

/// Returns the largest amount of `resource` among the workers that meet a variant's other needs.
fn largest_worker_amount(
    workers: KnownWorkers<'_>,
    submitted: &Template,
    mut settings: VariantSettings,
    resource: Resource,
) -> u64 {
    if let Some(amount) = growable_amount(&mut settings.resources, resource) {
        *amount = 0;
    }
    let needed = settings.apply_to(submitted);
    let amounts = workers
        .shapes_for(&needed)
        .filter_map(|shape| growable_amount(&mut { *shape }, resource).copied());
    amounts.max().unwrap_or(0)
}

fn submitted_template(state: &DurableState, task: TaskId) -> Option<(TemplateId, &Template)> {
    let (template, open) = state.task_with_template(task)?;
    Some((open.template, template))
}

/// Returns the field for `resource`, if a second try can increase it.
fn growable_amount(resources: &mut Resources, resource: Resource) -> Option<&mut u64> {
    match resource {
        Resource::Memory => Some(&mut resources.memory_bytes),
        Resource::Disk => Some(&mut resources.disk_bytes),
        Resource::Files | Resource::Processes => None,
    }
}

/// The signal that a process gets for an instruction that its CPU does not support.
const SIGILL: i32 = 4;
/// The exit code with which a shell reports `SIGILL`.
const SIGILL_EXIT_CODE: i32 = 128 + SIGILL;

//! Second tries: a task that has exceeded its memory or disk, or met an instruction that its
//! processor lacks, runs again with more, without being charged.
//!
//! The amount is fitted to the workers that have the task's features, and again whenever these
//! change. So a second try never waits for a worker that is not there.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::outcome::{Failure, Resource, RunResult};
use muster_proto::task::Template;
use muster_proto::{AttemptNo, Resources, TaskId};

use crate::Master;
use crate::attempts::variants::Difference;
use crate::views::history::TaskEvent;

/// The open tasks that need more memory or disk.
#[derive(Debug, Default)]
pub(crate) struct SecondTries {
    pub tasks: BTreeMap<TaskId, SecondTry>,
    /// Whether the workers have changed since the amounts were fitted.
    pub is_stale: bool,
}

/// What a task has lacked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SecondTry {
    resource: Resource,
    had: u64,
    wanted: u64,
}

impl Master {
    /// Lets a task that has lacked something run again where it has more of that. Returns the event
    /// of the attempt; none if no worker has more, or if more does not help.
    pub(crate) fn give_more(
        &mut self,
        attempt_no: AttemptNo,
        task: TaskId,
        ran: &RunResult,
    ) -> Option<TaskEvent> {
        let failure = ran.result.as_ref().err()?;
        if let Failure::Exhausted {
            resource, limit, ..
        } = failure
        {
            let had = self
                .granted(attempt_no, task, *resource)
                .unwrap_or(0)
                .max(*limit);
            self.give_more_room(task, *resource, had)?;
            Some(TaskEvent::NeedsMore(attempt_no, *resource))
        } else if let Failure::Signal(SIGILL) | Failure::Exit(SIGILL_OF_SHELL) = failure {
            let level = ran.measured.processor_level;
            self.give_later_processor(task, level)?;
            Some(TaskEvent::NeedsProcessor(attempt_no, level))
        } else {
            None
        }
    }

    /// Fits the waiting second tries to the workers, if these have changed.
    pub(crate) fn refit_second_tries(&mut self) {
        if !std::mem::take(&mut self.second_tries.is_stale) {
            return;
        }
        for task in Vec::from_iter(self.second_tries.tasks.keys().copied()) {
            let key = self.key(task);
            let Some(queued) = self
                .sched
                .template_of(key)
                .filter(|_| self.sched.child_of(key).is_none())
            else {
                continue;
            };
            if self.variant_for(task) != Some(queued) {
                self.sched.remove(key);
                self.requeue(task, None);
            }
        }
    }

    /// Sets the amount of a task's second try, if it has one. Without a larger worker it is the
    /// amount that it had, so that it runs and ends.
    pub(crate) fn fit_second_try(&mut self, task: TaskId) -> Option<()> {
        let SecondTry {
            resource,
            had,
            wanted,
        } = *self.second_tries.tasks.get(&task)?;
        let origin = self.state.open.get(&task)?.template;
        let submitted = Arc::clone(&self.state.templates.get(&origin)?.template);
        let mut difference = self.difference_of(task, origin, &submitted);
        let most = self.most_at_workers(&submitted, difference, resource);
        *extensible(&mut difference.resources, resource)? = wanted.min(most).max(had);
        let variant = self.variant_of(origin, &submitted, difference);
        self.live_tasks.or_default(task).variant = Some(variant);
        Some(())
    }

    /// Returns the amount of a second try that has run. A worker that enforces less than that does
    /// not make it repeat without end.
    fn granted(&self, attempt_no: AttemptNo, task: TaskId, resource: Resource) -> Option<u64> {
        let live = self.live_tasks.get(&task)?;
        let is_last = (attempt_no.epoch, attempt_no.n) == (self.state.epoch, live.attempts);
        let mut resources = self
            .variants
            .get(live.variant.filter(|_| is_last)?)?
            .resources;
        extensible(&mut resources, resource).copied()
    }

    /// Plans twice the amount that a task had. It may exceed what its submit asks for once.
    fn give_more_room(&mut self, task: TaskId, resource: Resource, had: u64) -> Option<()> {
        let origin = self.state.open.get(&task)?.template;
        let submitted = Arc::clone(&self.state.templates.get(&origin)?.template);
        let asked = *extensible(&mut { submitted.resources }, resource)?;
        if asked > 0 && had > asked {
            return None;
        }
        let usage = self.variants.usage.get(&submitted.category);
        let mut wanted = had
            .saturating_mul(2)
            .max(usage.map_or(0, |usage| usage.greatest(resource)));
        if had < asked {
            wanted = wanted.min(asked);
        }
        let present = self.difference_of(task, origin, &submitted);
        let most = self.most_at_workers(&submitted, present, resource);
        // After a restart, or while the task has no worker at all, a larger one may still come.
        let may_grow = most == 0 || self.recovery.is_some();
        let is_repeated = self
            .second_tries
            .tasks
            .get(&task)
            .is_some_and(|it| (it.resource, it.had) == (resource, had));
        if most <= had && (!may_grow || is_repeated) {
            return None;
        }
        self.second_tries.tasks.insert(
            task,
            SecondTry {
                resource,
                had,
                wanted,
            },
        );
        Some(())
    }

    fn give_later_processor(&mut self, task: TaskId, level: u8) -> Option<()> {
        let origin = self.state.open.get(&task)?.template;
        let submitted = Arc::clone(&self.state.templates.get(&origin)?.template);
        let mut difference = self.difference_of(task, origin, &submitted);
        if level == 0
            || level < difference.processor_level
            || self.children.processor_level() <= level
        {
            return None;
        }
        difference.processor_level = level + 1;
        self.shapes_for(&difference.apply_to(&submitted)).next()?;
        let variant = self.variant_of(origin, &submitted, difference);
        self.live_tasks.or_default(task).variant = Some(variant);
        Some(())
    }

    /// Returns the most of a resource that a worker has which has all else that a variant needs.
    fn most_at_workers(
        &self,
        submitted: &Template,
        mut difference: Difference,
        resource: Resource,
    ) -> u64 {
        if let Some(amount) = extensible(&mut difference.resources, resource) {
            *amount = 0;
        }
        let needed = difference.apply_to(submitted);
        let amounts = self
            .shapes_for(&needed)
            .filter_map(|shape| extensible(&mut { *shape }, resource).copied());
        amounts.max().unwrap_or(0)
    }
}

/// The amount of a resource of which a task can have more than it had.
fn extensible(resources: &mut Resources, resource: Resource) -> Option<&mut u64> {
    match resource {
        Resource::Memory => Some(&mut resources.memory_bytes),
        Resource::Disk => Some(&mut resources.disk_bytes),
        Resource::Files | Resource::Processes => None,
    }
}

/// The signal of a process that has met an instruction which its processor does not have.
const SIGILL: i32 = 4;
/// The exit code by which a shell reports it.
const SIGILL_OF_SHELL: i32 = 128 + SIGILL;

//! Updates queues, leases and reserves after a user has changed the options of tasks, put tasks on
//! hold, or released them.
//!
//! A queued task moves to the queue for its new options. An attempt that is already leased to a
//! child becomes *outdated*. The child gives an outdated attempt back if it has not started. A
//! running attempt continues with its old resources.

use muster_proto::outcome::{Failure, Resource};
use muster_proto::task::Template;
use muster_proto::{AttemptId, AttemptNo, Span, TaskId};
use muster_sched::ChildId;

use super::Attempts;
use super::leases::Leases;
use super::live_tasks::TaskStage;
use super::results::ReportedResult;
use crate::DurableState;

impl Attempts {
    /// Marks all of a task's attempts so far as outdated, and drops the master's own adjustments to
    /// the task's options, such as extra memory. `old_template` has the options before the change.
    pub fn mark_outdated(&mut self, state: &DurableState, task: TaskId, old_template: &Template) {
        let Some(task_state) = self.leases.tasks.get_mut(task) else {
            return;
        };
        if task_state.outdated_attempts < task_state.attempts {
            task_state.outdated_cores_milli = old_template.request().resources.cores_milli;
        }
        (task_state.variant, task_state.outdated_attempts) = (None, task_state.attempts);
        self.queues.job_ends.remove(task);
        if state
            .task_with_template(task)
            .is_some_and(|(template, _)| template.resources != old_template.resources)
        {
            self.queues.second_tries.remove(task);
        }
    }

    /// Applies a recorded change to a task's queue or lease. If a disconnected site has the task,
    /// returns that site's name.
    pub fn apply_task_update(&mut self, state: &DurableState, task: TaskId) -> Option<String> {
        let Attempts { leases, queues } = self;
        let key = state.key(task);
        if let Some((attempt_no, child)) = leases.tasks.stage_of(task).and_then(TaskStage::attempt)
        {
            if let Some(class) = queues.class_for(state, leases, task) {
                leases.sched.count_lease_in(key, class);
            }
            leases.revise_if_outdated(state, state.attempt(task, attempt_no), child);
            return leases
                .children
                .link_of(child)
                .is_none()
                .then(|| leases.children.site_of(child).to_string());
        }
        // If the task is in a disconnected site's reserve, leave it there, because that site may be
        // running it. The placement hint then makes the scheduler lease other tasks first.
        let disconnected_site = leases.reserves.absent_holder(state, task);
        leases.sched.set_reserve_hint(key, None);
        if queues.withheld.remove(task) || leases.sched.is_queued(key) {
            leases.sched.remove(key);
            queues.enqueue(state, leases, task, None);
        } else {
            queues.class_for(state, leases, task);
        }
        if disconnected_site.is_none() {
            leases.reserves.withdraw(state, task);
        }
        disconnected_site
    }
}

impl Leases {
    /// Notifies the child if its attempt is outdated or its task is withheld.
    pub fn revise_if_outdated(&mut self, state: &DurableState, attempt: AttemptId, child: ChildId) {
        let task = attempt.key.task;
        if (self.is_withheld(state, task) || self.is_outdated(state, task, attempt.attempt_no))
            && let Some((template, _)) = state.task_with_template(task)
        {
            let children = [child].into_iter().chain(self.sched.speculative_child_of(attempt.key));
            for link in children.filter_map(|child| self.children.link_of(child)) {
                self.outbox.revise(link, attempt, template.policy.wall_max);
            }
        }
    }

    /// Withdraws tasks from a reconnected site's reserve if they were changed or put on hold while
    /// the site was disconnected.
    pub fn withdraw_outdated(&mut self, state: &DurableState, child: ChildId) {
        let Some(foreman) = self.children.peer_of(child).filter(|_| self.sched.is_foreman(child))
        else {
            return;
        };
        for (task, attempt_no) in state.reserves.held_by(foreman) {
            if state.held.contains(task) || self.is_outdated(state, task, attempt_no) {
                self.reserves.withdraw(state, task);
            }
        }
    }

    /// Records in a result how many cores its attempt had, if the task's request has changed since.
    pub(super) fn note_old_cores(&self, state: &DurableState, reported: &mut ReportedResult) {
        if let Some(task_state) = self.tasks.get(reported.task())
            && reported.attempt.attempt_no.n == task_state.outdated_attempts
            && let Some((template, _)) = state.task_with_template(reported.task())
            && template.request().resources.cores_milli != task_state.outdated_cores_milli
        {
            std::sync::Arc::make_mut(&mut reported.ran).measured.cores_milli =
                task_state.outdated_cores_milli;
        }
    }

    /// Returns whether an attempt failed at a limit that has been raised since it was leased.
    pub(super) fn has_hit_old_limit(
        &self,
        state: &DurableState,
        reported: &ReportedResult,
    ) -> bool {
        let Some((template, open_task)) = state.task_with_template(reported.task()) else {
            return false;
        };
        // A new limit of 0 means no limit.
        let is_raised = |old: u64, new: u64| new == 0 || old < new;
        self.is_outdated(state, reported.task(), reported.attempt.attempt_no)
            && match reported.ran.result {
                Err(Failure::TimeLimit) => {
                    // Earlier attempts may have used part of the time limit.
                    let time_used =
                        open_task.body.checkpoint().map_or(Span::ZERO, |saved| saved.charged_time);
                    template
                        .policy
                        .wall_max
                        .is_none_or(|limit| time_used + reported.ran.measured.wall < limit)
                }
                Err(Failure::Exhausted { resource: Resource::Memory, limit, .. }) => {
                    is_raised(limit, template.resources.memory_bytes)
                }
                Err(Failure::Exhausted { resource: Resource::Disk, limit, .. }) => {
                    is_raised(limit, template.resources.disk_bytes)
                }
                Ok(()) | Err(_) => false,
            }
    }

    /// Returns whether an attempt may predate its task's last update. Only a task that was updated
    /// has `submitted_options`.
    ///
    /// A restarted master no longer knows which attempts preceded the update. All attempts from
    /// before the restart, which have a lower epoch, therefore count as outdated.
    fn is_outdated(&self, state: &DurableState, task: TaskId, attempt_no: AttemptNo) -> bool {
        let last_outdated = AttemptNo {
            epoch: state.epoch,
            n: self.tasks.get(task).map_or(0, |task_state| task_state.outdated_attempts),
        };
        attempt_no <= last_outdated
            && state
                .task_with_template(task)
                .is_some_and(|(template, _)| template.submitted_options.is_some())
    }
}

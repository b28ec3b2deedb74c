//! Sends the requests in a simulated user's script to the master, and handles the replies.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::numbering::Numbering;
use muster_proto::outcome::Outcome;
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{
    CancelTasks, CancelWaiting, FoundData, Frame, Retried, RetryTasks, StopTasks, Submit, Submitted,
};
use muster_proto::{Span, TaskId, Time};

use super::{User, UserAction, UserOutputs};

/// The delay before a rejected request is resent.
const RESEND_DELAY: Span = Span::secs(1);

/// A user subscribes to outcomes by watching one range of task IDs per submit. With more ranges
/// than this limit, the user watches all tasks instead.
///
/// Chaos tests stay below this limit. Their users need separate ranges, because restoring a master
/// from a backup can lose individual submits.
pub(super) const SEPARATE_RANGES_MAX: usize = 256;
/// A cancellation also targets this many task IDs after the last task of each submit.
const EXTRA_CANCELLED_IDS: u64 = 8;

impl User {
    pub(super) fn perform(&mut self, action: UserAction, out: &mut UserOutputs) {
        match action {
            UserAction::SubmitGenerated(template, generated) => {
                self.submit(template, generated.task_bodies(), out)
            }
            UserAction::Submit(template, mut tasks) => {
                // In the script, a dependency on task 3 means this user's third task.
                for dependency in tasks.iter_mut().flat_map(|task| &mut task.dependencies) {
                    (dependency.first, dependency.last) =
                        (self.nth_task(dependency.first.0), self.nth_task(dependency.last.0));
                }
                drop_dependencies(&mut tasks, &self.lost);
                self.submit(template, tasks, out);
            }
            UserAction::Cancel { divisor, remainder } => {
                // Also target the IDs just after each submit. They may belong to other users, or to
                // tasks that the master created to recompute a lost output.
                let task_ids = self
                    .submits
                    .iter()
                    .flat_map(|(first, last)| first.0..=last.0 + EXTRA_CANCELLED_IDS)
                    .chain(self.retries.iter().map(|task| task.0));
                let chosen = task_ids.filter(|task| task % divisor == remainder).map(TaskId);
                let ranges: Vec<_> = chosen.map(|task| (task, task)).collect();
                // Vary the kind of request, so that tests cover all three ways to cancel.
                match remainder % 4 {
                    0 => self.send(CancelTasks { ranges }, out),
                    2 => self.send(CancelWaiting { ranges }, out),
                    _ => self.send(StopTasks { ranges }, out),
                }
            }
            UserAction::Retry => self.plan_retry(),
            UserAction::RunAgain(tasks) => {
                self.watches_all = true;
                self.watch_outcomes(out);
                let tasks = tasks.into_iter().map(|task| (task, None)).collect();
                self.send_request(RetryTasks { tasks }, out);
            }
            UserAction::Update(request) => self.send_request(*request, out),
            UserAction::FindData(find) => self.send_request(find, out),
            UserAction::Drain(drains) => self.send(drains, out),
        }
    }

    pub(super) fn repeat_request(&self, out: &mut UserOutputs) {
        if let Some(request) = &self.pending_request {
            self.send(request.clone(), out);
        }
    }

    pub(super) fn handle_submitted(&mut self, now: Time, reply: Submitted, out: &mut UserOutputs) {
        if !matches!(&self.pending_request, Some(Frame::Submit(pending)) if pending.sequence == reply.sequence)
        {
            return;
        }
        let Ok((first, count)) = reply.result else {
            self.resubmit_at = Some(now + RESEND_DELAY);
            return;
        };
        // The request is answered. If it created no tasks, there is nothing to track.
        let (Some(Frame::Submit(submit)), 1..) = (self.pending_request.take(), count) else {
            return;
        };
        let range = (first, TaskId(first.0 + u64::from(count) - 1));
        self.submits.push(range);
        self.task_counts.push(self.task_counts.last().unwrap_or(&0) + u64::from(count));
        // Don't wait for `sbatch` tasks, because a master does not deliver their outcomes.
        if submit.template.batch_job.is_none() {
            self.expected_ranges.push(range);
            // Above `SEPARATE_RANGES_MAX` ranges, `watch_outcomes` watches all tasks. That request
            // is needed only once, for the first range above the limit (hence `+ 1`).
            if self.expected_ranges.len() <= SEPARATE_RANGES_MAX + 1 {
                self.watch_outcomes(out);
            }
        }
    }

    pub(super) fn handle_retried(&mut self, reply: &Retried) {
        self.retries.extend(reply.tasks.iter().map(|(_, new)| *new));
        self.pending_request.take_if(|request| matches!(request, Frame::RetryTasks(_)));
    }

    pub(super) fn handle_updated(&mut self) {
        self.pending_request.take_if(|request| matches!(request, Frame::UpdateTasks(_)));
    }

    pub(super) fn handle_found(&mut self, now: Time, reply: &FoundData) {
        if matches!(&self.pending_request, Some(Frame::FindData(pending)) if pending.ask == reply.ask)
        {
            if reply.found.is_ok() {
                self.pending_request = None;
            } else {
                self.resubmit_at = Some(now + RESEND_DELAY);
            }
        }
    }

    /// Forgets the tasks that the master lost when it was restored from a backup, and the
    /// dependencies on them. `numbering` tells which task IDs the restored master knows.
    pub(super) fn forget_lost(&mut self, numbering: &Numbering) {
        let task_ids = self
            .submits
            .iter()
            .chain(&self.expected_ranges)
            .flat_map(|(first, last)| first.0..=last.0);
        self.lost.extend(task_ids.map(TaskId).filter(|task| !numbering.is_issued(*task)));
        self.expected_ranges.retain(|(first, _)| !self.lost.contains(first));
        if let Some(Frame::Submit(submit)) = &mut self.pending_request {
            drop_dependencies(&mut submit.tasks, &self.lost);
        }
    }

    /// Remembers a failed task for a later retry. Also adds an unknown task ID to the expected
    /// ranges, because a retried task has a new ID.
    pub(super) fn track_outcome(&mut self, outcome: &Outcome) {
        let task = outcome.task;
        if self.watches_all
            && !self.expected_ranges.iter().any(|(first, last)| (*first..=*last).contains(&task))
        {
            self.expected_ranges.push((task, task));
        }
        if self.has_retries
            && !self.delivered.contains(task)
            && !outcome.is_done()
            && !outcome.is_cancelled()
        {
            self.failed.insert(task);
        }
    }

    /// Queues a retry of some failed tasks. For variety, multiples of 3 are not retried.
    fn plan_retry(&mut self) {
        // The outcomes of batch jobs are not delivered, so leave it to the master which have failed.
        let batch_jobs = self.submits.iter().filter(|range| !self.expected_ranges.contains(range));
        self.failed.extend(batch_jobs.flat_map(|(first, last)| first.0..=last.0).map(TaskId));
        let tasks: Vec<TaskId> =
            self.failed.iter().copied().filter(|task| task.0 % 3 > 0).collect();
        self.failed.retain(|task| task.0 % 3 == 0);
        self.actions.push_front((Time(0), UserAction::RunAgain(tasks)));
    }

    fn submit(&mut self, template: Arc<Template>, tasks: Vec<TaskBody>, out: &mut UserOutputs) {
        self.sequence += 1;
        self.send_request(
            Submit {
                session: self.session,
                sequence: self.sequence,
                template,
                tasks,
                begins: None,
                is_held: false,
                rows: Vec::new(),
                groups: Vec::new(),
            },
            out,
        );
    }

    fn send_request(&mut self, request: impl Into<Frame>, out: &mut UserOutputs) {
        self.pending_request = Some(request.into());
        self.repeat_request(out);
    }

    /// Returns the ID of the user's `n`-th task, counting from 1 across all submits.
    fn nth_task(&self, n: u64) -> TaskId {
        let submit_index = self.task_counts.partition_point(|count| *count < n);
        let (_, last) = self
            .submits
            .get(submit_index)
            .expect("a dependency refers to an already submitted task");
        TaskId(last.0 - (self.task_counts[submit_index] - n))
    }
}

fn drop_dependencies(tasks: &mut [TaskBody], lost: &BTreeSet<TaskId>) {
    for task in tasks {
        task.dependencies.retain(|dependency| !lost.contains(&dependency.first));
    }
}

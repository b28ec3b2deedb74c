//! Runs failed tasks again, under new numbers, and drops those that have been kept for long.

use std::collections::{BTreeSet, VecDeque};

use muster_proto::limits::{BATCH_MAX, FAILED_TASK_AGE_MAX, TASK_NUMBER_MAX};
use muster_proto::machine::{Deadline, Output};
use muster_proto::task::{Checkpoint, FileRef};
use muster_proto::wire::{CloseCode, Retried, RetryChanged};
use muster_proto::{Digest, LinkId, Span, TaskId, Time};
use muster_sched::{QueueEnd, send_after};

use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, Master, MasterEvent};

/// The timers after which failed tasks are dropped.
#[derive(Debug, Default)]
pub(crate) struct FailedTaskTimers {
    /// In the order in which they are due.
    due: VecDeque<(Time, TaskId)>,
    /// Tasks that cannot run again, because the store lacks one of their files.
    incomplete: Vec<TaskId>,
}

impl FailedTaskTimers {
    /// Starts anew for the tasks that a journal has. Those whose files are not in the store are dropped at once: a release
    /// that did not keep them has run.
    pub fn of(now: Time, state: &DurableState, stored: &[FileRef]) -> FailedTaskTimers {
        let stored: BTreeSet<Digest> = stored.iter().map(|file| file.digest).collect();
        let is_kept = |digest| stored.contains(&digest) || state.site_outputs.contains_key(&digest);
        let mut timers = FailedTaskTimers::default();
        for (task, failed) in state.failed.iter() {
            let shared = state.templates.get(&failed.template);
            let shared = shared
                .into_iter()
                .flat_map(|shared| shared.template.files());
            let mut inputs = shared.chain(failed.body.files());
            if inputs.all(|input| is_kept(input.file.digest)) {
                timers.due.push_back((now + FAILED_TASK_AGE_MAX, task))
            } else {
                timers.incomplete.push(task)
            }
        }
        timers
    }

    /// Starts the time of a failed task.
    pub fn add(&mut self, now: Time, task: TaskId) {
        self.due.push_back((now + FAILED_TASK_AGE_MAX, task));
    }

    /// Returns the time at which the next task is dropped.
    pub fn deadline(&self) -> Option<Deadline> {
        let first = self.due.front().map(|(at, _)| *at);
        let now = (!self.incomplete.is_empty()).then_some(Time(0));
        now.or(first).map(|at| Deadline {
            at,
            why: "failed tasks are not kept any longer",
        })
    }

    fn take_due(&mut self, now: Time) -> Vec<TaskId> {
        let mut tasks = std::mem::take(&mut self.incomplete);
        let due = self.due.partition_point(|(at, _)| *at <= now);
        tasks.extend(self.due.drain(..due).map(|(_, task)| task));
        tasks
    }
}

impl Master {
    /// Runs tasks again, and notes which ones the user has submitted again. A repeated request gets the same answer.
    pub(crate) fn retry_tasks(
        &mut self,
        now: Time,
        link: LinkId,
        frame: RetryChanged,
        out: &mut Vec<Effect>,
    ) {
        if self.is_draining {
            let code = CloseCode::Leaving;
            return out.push(Output::Close { link, code });
        }
        self.change_options(&frame.changed, &frame.changes, out);
        let continued = frame
            .changed
            .into_iter()
            .filter(|_| frame.changes.continues);
        let continued = BTreeSet::from_iter(continued);
        let (mut retried, mut events, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        let mut next = self.state.numbering.last_used.0;
        let followers = self.failed_followers(frame.tasks.iter().map(|(task, _)| *task));
        let followers = followers.into_iter().map(|task| (task, None));
        for (task, submitted) in frame.tasks.into_iter().chain(followers) {
            let new = match (submitted, self.state.failed.retried_as(task)) {
                (Some(new), _) if self.state.numbering.is_issued(new) => new,
                (None, Some(known)) => {
                    retried.push((task, known));
                    continue;
                }
                (None, None) if self.state.failed.contains(task) && next < TASK_NUMBER_MAX => {
                    TaskId(next + 1)
                }
                (Some(_) | None, _) => continue,
            };
            if seen.insert(task) {
                next = next.max(new.0);
                events.push((task, new));
            }
        }
        retried.extend(&events);
        for tasks in events.chunks(BATCH_MAX) {
            self.record_retried(now, tasks, &continued, out);
        }
        self.unpin_outputs();
        // Clients name the followers too if there are more.
        retried.truncate(BATCH_MAX);
        let tasks = retried;
        out.push(send_after(self.journal.last(), link, Retried { tasks }));
    }

    /// Records which tasks run again, and puts those that are new into their queues. The
    /// `continued` ones start from their checkpoints.
    fn record_retried(
        &mut self,
        now: Time,
        tasks: &[(TaskId, TaskId)],
        continued: &BTreeSet<TaskId>,
        out: &mut Vec<Effect>,
    ) {
        let first_new = self.state.numbering.next_task();
        let saved = tasks
            .iter()
            .filter(|(task, new)| continued.contains(task) && *new >= first_new);
        let saved = Vec::from_iter(saved.filter_map(|(task, new)| {
            let saved = self.state.failed.get(*task)?.body.checkpoint()?;
            let saved = Checkpoint {
                charged_time: Span::ZERO,
                is_final: false,
                ..saved.clone()
            };
            Some((*new, Box::new(saved)))
        }));
        self.record_before_assignments(MasterEvent::Retried(tasks.to_vec()), out);
        for (new, saved) in saved {
            // A task that gets other inputs from a predecessor begins anew.
            if !self.state.is_dependent(new) {
                self.record_before_assignments(MasterEvent::Checkpointed(new, saved), out);
            }
        }
        self.watch_new_tasks(first_new);
        for &(task, new) in tasks {
            if new < first_new {
                continue;
            }
            if self.state.open.contains_key(&new) {
                self.history.add(now, task, TaskEvent::SubmittedAgain(new));
                self.history.add(now, new, TaskEvent::Submitted);
                if !self.await_dependencies(new) {
                    self.enqueue(new, QueueEnd::Back, None);
                }
            }
        }
    }

    /// Drops failed tasks that have been kept for [`FAILED_TASK_AGE_MAX`]; all of them, if results have no room on the disk.
    pub(crate) fn drop_failed(&mut self, now: Time, out: &mut Vec<Effect>) {
        let mut tasks = self.failed_timers.take_due(now);
        if self.fetches.out_of_space_count() > 0 {
            tasks = self.state.failed.iter().map(|(task, _)| task).collect();
        }
        tasks.retain(|task| self.state.failed.contains(*task));
        for tasks in tasks.chunks(DROPPED_MAX) {
            self.record(MasterEvent::Dropped(tasks.to_vec()), out);
        }
        if !tasks.is_empty() {
            self.unpin_outputs();
        }
    }
}

/// Tasks of one record.
const DROPPED_MAX: usize = 4_096;

//! Handles tasks that were interrupted because their worker's batch job ended. For example, a
//! three-hour task without checkpoints would restart forever in one-hour Slurm jobs. The master
//! therefore requests a larger job, and fails a task that no job can finish (guarantee S2).
//!
//! A task *uses up* a job if it saved no new checkpoint, although it had at least three quarters of
//! the job's time or all of its memory or disk space.
//!
//! 1. After the first used-up job, the master requests a larger job from the pools. If they cannot
//!    provide one, the task gets another job of the same size.
//! 2. After the second, the task needs a worker that already offers more time or memory. If there
//!    is no such worker, the task fails.
//!
//! A task that had a smaller part of the job is simply retried, usually with a higher time or
//! memory requirement. Raised requirements are stored in a variant.
//!
//! An in-place task is never failed this way, because it may keep checkpoints that Muster cannot
//! see. The master only warns.
//!
//! Used-up jobs are not journaled. After a master restart, a task can therefore use up two more
//! jobs.

use std::collections::BTreeMap;

use muster_bookkeeping::{Departure, JobEnds, PoolTracker};
use muster_proto::fit::TimeNeed;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Failure, Loss, Outcome, OutcomeKind};
use muster_proto::reason::NoteKind;
use muster_proto::wire::{CutAttempt, JobEnd, JobEndCause, JobEnded};
use muster_proto::{LinkId, Span, TaskId, TaskKey, Time};

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::losses::outcome_without_site;
use crate::attempts::variants::VariantSettings;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect};

/// The attempts that were interrupted by a job's end, and the tasks that have used up jobs.
#[derive(Debug, Default)]
pub(crate) struct JobEndTracker {
    /// Tracks how the jobs of directly connected workers end.
    pub workers: JobEnds,
    /// Attempts whose job has ended. They wait here until their leases have ended too.
    pending: Vec<PendingInterruption>,
    used_up_jobs: BTreeMap<TaskId, UsedUpJob>,
    next_check: Time,
}

#[derive(Clone, Copy, Debug)]
struct PendingInterruption {
    attempt: CutAttempt,
    end: JobEnd,
    loss: Loss,
    /// Whether the worker knew the job's time limit in advance.
    was_foreseen: bool,
    /// Whether the worker's pool may request a larger job.
    may_grow: bool,
    /// The number of tasks that were running in the job.
    running: u32,
}

/// A task that has used up a job.
#[derive(Clone, Copy, Debug)]
struct UsedUpJob {
    /// The last job that the task used up.
    job: JobEnd,
    /// The run time saved in the task's checkpoint when the job ended.
    saved: Span,
    next: NextJob,
}

/// The job that a task needs after it has used up a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextJob {
    /// Another job of the same size.
    Same,
    /// A larger job, requested from the pools, which may refuse.
    Requested,
    /// A larger job that a worker already offers. The task fails if there is none.
    Offered,
    /// No further job: the task fails.
    None,
}

impl JobEndTracker {
    /// Queues the attempts that a job's end has interrupted.
    pub fn add(&mut self, frame: JobEnded) {
        // Either the worker announced its shutdown, or it just disappeared.
        let loss = if frame.was_announced { Loss::Evicted } else { Loss::LinkLost };
        self.pending.extend(frame.attempts.into_iter().map(|attempt| PendingInterruption {
            attempt,
            end: frame.end,
            loss,
            was_foreseen: frame.was_foreseen,
            may_grow: frame.may_grow,
            running: frame.running,
        }));
    }

    /// Notes which attempts were running on the departing child at `link`.
    pub fn note_departure(
        &mut self,
        now: Time,
        state: &DurableState,
        leases: &Leases,
        link: LinkId,
        departure: Departure,
    ) {
        let describe = |TaskKey { task, .. }| {
            let (attempt_no, _) = leases.tasks.lease_of(task)?;
            let saved = state.saved_time(task);
            Some(CutAttempt {
                task,
                attempt_no,
                saved,
                run_time: leases.tasks.get(task)?.clock.read(now) - saved,
            })
        };
        let children = &leases.children;
        let sched = &leases.sched;
        (self.workers).note_departure(now, link, departure, children, sched, describe);
    }

    /// Stops tracking a task that has finished.
    pub fn remove(&mut self, task: TaskId) {
        self.used_up_jobs.remove(&task);
    }

    /// Returns the job that a task has used up, if it waits for a larger one.
    pub fn outgrown_job(&self, task: TaskId) -> Option<JobEnd> {
        let used_up = self.used_up_jobs.get(&task)?;
        (used_up.next != NextJob::Same).then_some(used_up.job)
    }

    /// Returns a warning about the first task that has used up a job and saved nothing since.
    pub fn notes<'a>(&'a self, state: &'a DurableState) -> impl Iterator<Item = NoteKind> + 'a {
        let stalled = (self.used_up_jobs.iter())
            .filter(|(task, used_up)| state.saved_time(**task) == used_up.saved);
        stalled.take(1).map(|(task, used_up)| NoteKind::OutlastsJob {
            task: *task,
            job: used_up.job,
            is_in_place: is_in_place(state, *task),
        })
    }

    /// Returns when to next check the tasks that wait for larger jobs.
    pub fn deadline(&self) -> Option<Deadline> {
        let is_waiting = self.used_up_jobs.values().any(|used_up| used_up.next != NextJob::Same);
        is_waiting.then_some(Deadline { at: self.next_check, why: "a task may get no larger job" })
    }

    /// Counts a job that a task has used up, and returns the job that it gets next.
    fn record_used_up_job(
        &mut self,
        state: &DurableState,
        interruption: &PendingInterruption,
    ) -> NextJob {
        let CutAttempt { task, saved, .. } = interruption.attempt;
        let earlier = self.used_up_jobs.get(&task);
        // An earlier job counts only if it ended for the same cause and nothing was saved since.
        let earlier = earlier.filter(|earlier| {
            earlier.saved == saved && earlier.job.cause == interruption.end.cause
        });
        // Look for a larger job only if sizes can be compared. A worker that does not know its time
        // limit would always appear to have more time.
        let is_comparable =
            interruption.was_foreseen || interruption.end.cause == JobEndCause::Memory;
        let next = match earlier.map(|earlier| earlier.next) {
            _ if is_in_place(state, task) => NextJob::Same,
            None if interruption.may_grow => NextJob::Requested,
            None => NextJob::Same,
            Some(_) if is_comparable => NextJob::Offered,
            Some(_) => NextJob::None,
        };
        let job = interruption.end;
        self.used_up_jobs.insert(task, UsedUpJob { job, saved, next });
        self.next_check = Time(0);
        next
    }
}

impl Attempts {
    /// Processes the interrupted attempts whose leases have ended. Returns the outcomes of the
    /// tasks that no job can finish.
    pub fn handle_job_ends(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        pools: &PoolTracker,
        out: &mut Vec<Effect>,
    ) -> Vec<Outcome> {
        let job_ends = &mut self.queues.job_ends;
        for frame in job_ends.workers.take_ready_reports() {
            job_ends.add(frame);
        }
        let mut outcomes = Vec::new();
        for interruption in std::mem::take(&mut job_ends.pending) {
            let CutAttempt { task, attempt_no, .. } = interruption.attempt;
            let current_attempt =
                self.leases.tasks.stage_of(task).and_then(|stage| stage.attempt());
            if current_attempt.is_some_and(|(current_no, _)| current_no == attempt_no) {
                self.queues.job_ends.pending.push(interruption);
            } else if journal.state().open.contains_key(&task) {
                outcomes.extend(self.handle_interrupted_attempt(now, journal, &interruption, out));
            }
        }
        outcomes.extend(self.check_used_up_jobs(now, journal.state(), pools));
        outcomes
    }

    /// Raises a task's time or memory requirement, depending on why its job ended.
    fn handle_interrupted_attempt(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        interruption: &PendingInterruption,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let state = journal.state();
        let task = interruption.attempt.task;
        let end = interruption.end;
        let event = TaskEvent::JobEnded(interruption.attempt.attempt_no, Box::new(end));
        self.leases.history.add(now, task, event);
        if state.saved_time(task) > interruption.attempt.saved {
            return None;
        }
        self.leases.counts.explain_loss(interruption.loss, end.cause);
        let run_time = interruption.attempt.run_time;
        let next = match end.cause {
            JobEndCause::Preempted | JobEndCause::NodeFailure => return None,
            // The task ran for less than a quarter of the job, so its requirements stay as they
            // are.
            JobEndCause::TimeLimit if run_time < quarters(end.time, 1) => return None,
            // The task had only part of the job. It needs at least `run_time`, so prefer a worker
            // with that much time left.
            JobEndCause::TimeLimit if run_time < quarters(end.time, 3) => {
                let need = TimeNeed::Preferred(rounded_down(run_time));
                self.change_variant(state, task, |settings| {
                    settings.time_need = settings.time_need.max(Some(need))
                });
                return None;
            }
            // Several tasks shared the job, and any of them may have used too much memory. Raise
            // each task's request so that only half as many tasks fit in a job. The shifts round
            // down to whole MiB.
            JobEndCause::Memory if interruption.running > 1 => {
                let share = (end.memory_bytes / u64::from(interruption.running / 2)) >> 20 << 20;
                self.change_variant(state, task, |settings| {
                    settings.resources.memory_bytes = settings.resources.memory_bytes.max(share);
                });
                return None;
            }
            JobEndCause::TimeLimit | JobEndCause::Memory | JobEndCause::Disk => {
                self.queues.job_ends.record_used_up_job(state, interruption)
            }
        };
        self.require_job(state, task, end, next);
        // The task may already have restarted in another job of the same size. Cancel that attempt
        // if the task needs a larger job.
        let (attempt_no, child) = self.leases.tasks.lease_of(task)?;
        if next == NextJob::Same {
            return None;
        }
        self.leases.end_speculative_execution(state.key(task));
        self.leases.cancel_at(child, state.key(task));
        let outcome = self.lose_attempt(now, journal, task, Loss::Evicted, out);
        self.leases.tasks.or_default(task).closed_attempt = Some(attempt_no);
        outcome
    }

    /// Lets tasks retry in a job of the same size if their pools cannot start a larger job. Returns
    /// the outcomes of the tasks that have no tries left.
    fn check_used_up_jobs(
        &mut self,
        now: Time,
        state: &DurableState,
        pools: &PoolTracker,
    ) -> Vec<Outcome> {
        let job_ends = &mut self.queues.job_ends;
        if job_ends.used_up_jobs.is_empty() || now < job_ends.next_check {
            return Vec::new();
        }
        job_ends.next_check = now + CHECK_INTERVAL;
        let mut outcomes = Vec::new();
        for (task, used_up) in job_ends.used_up_jobs.clone() {
            let key = state.key(task);
            let sched = &mut self.leases.sched;
            let Some(task_kind) =
                sched.kind_of_waiting(key).filter(|_| used_up.next != NextJob::Same)
            else {
                continue;
            };
            if used_up.next != NextJob::None && sched.can_run(key) {
                continue;
            }
            let pools_refuse = || {
                (pools.notes().iter()).any(|note| note.tasks.is_some() && note.concerns(&task_kind))
            };
            if used_up.next != NextJob::Requested {
                sched.forget(key);
                let attempts = self.leases.tasks.or_default(task).begun_attempts();
                let given_up = OutcomeKind::GivenUp(Failure::OutlastsJobs(used_up.job));
                outcomes.push(outcome_without_site(task, given_up, attempts));
            } else if pools_refuse() {
                let next = NextJob::Same;
                (self.queues.job_ends.used_up_jobs).insert(task, UsedUpJob { next, ..used_up });
                self.require_job(state, task, used_up.job, next);
            }
        }
        outcomes
    }

    /// Sets a task's requirements so that its next attempt gets a job as large as `last_job`, or
    /// larger, depending on `next`.
    fn require_job(&mut self, state: &DurableState, task: TaskId, last_job: JobEnd, next: NextJob) {
        // The master does not know a job's disk space.
        if last_job.cause == JobEndCause::Disk {
            return;
        }
        let nodes = state.task_with_template(task).map_or(1, |(template, _)| template.nodes.max(1));
        let node_bytes = last_job.memory_bytes / u64::from(nodes);
        self.change_variant(state, task, |settings| {
            if last_job.cause == JobEndCause::Memory {
                settings.resources.memory_bytes = match next {
                    NextJob::Same | NextJob::None => node_bytes,
                    NextJob::Requested => node_bytes.saturating_mul(2),
                    NextJob::Offered => node_bytes.saturating_add(node_bytes / 8),
                };
            } else if next == NextJob::Same {
                // Ask for nearly the whole job, because the task fails if it uses up this job too.
                // The margin is 1/32 of the job, or `LATE_START` if that is longer.
                let nearly_all = last_job.time - Span(last_job.time.0 / 32).max(LATE_START);
                settings.time_need = Some(TimeNeed::Preferred(
                    whole_minutes(nearly_all).max(rounded_down(quarters(last_job.time, 3))),
                ));
            } else {
                // Require 5/4 of the last job's time, plus a margin. An equal job whose worker
                // started slightly faster must not count as longer.
                let span = rounded_down(quarters(last_job.time, 5) + START_SPREAD);
                settings.time_need = Some(TimeNeed::Required(span));
            }
        });
    }

    /// Changes an unfinished task's variant. A queued task moves to the new variant's queue.
    fn change_variant(
        &mut self,
        state: &DurableState,
        task: TaskId,
        change: impl FnOnce(&mut VariantSettings),
    ) {
        let Some((submitted, open_task)) = state.task_with_template(task) else {
            return;
        };
        let Attempts { leases, queues } = self;
        let current_variant = leases.tasks.variant_of(task);
        let mut settings =
            queues.variants.current_settings(current_variant, open_task.template, submitted);
        change(&mut settings);
        let variant = (queues.variants).variant_of(state, open_task.template, submitted, settings);
        leases.tasks.or_default(task).variant = Some(variant);
        let key = state.key(task);
        if leases.sched.first_in_queue(key).is_some() {
            leases.sched.remove(key);
            queues.requeue(state, leases, task, None);
        }
    }
}

pub(super) fn is_in_place(state: &DurableState, task: TaskId) -> bool {
    let described = state.task_with_template(task);
    described.is_some_and(|(template, _)| template.in_place.is_some())
}

/// Returns `count / 4` of `span`.
fn quarters(span: Span, count: u64) -> Span {
    Span((span.0 / 4).saturating_mul(count))
}

/// Rounds a span down to four significant bits, so that tasks from similar jobs share a variant.
fn rounded_down(span: Span) -> Span {
    let dropped_bits = span.0.checked_ilog2().unwrap_or(0).saturating_sub(3);
    Span(span.0 >> dropped_bits << dropped_bits)
}

fn whole_minutes(span: Span) -> Span {
    Span(span.0 - span.0 % Span::secs(60).0)
}

/// How late in a job a task may start when it asks for nearly the whole job.
const LATE_START: Span = Span::secs(60);
/// The interval between checks of the tasks that wait for larger jobs.
const CHECK_INTERVAL: Span = Span::secs(1);
/// The allowance for variation in worker start-up time between equal jobs.
const START_SPREAD: Span = Span::secs(2);

//! Tracks each attempt of a simulation from its lease until the task's outcome or next attempt.
//!
//! Every finished attempt counts as either a success or a loss. The cause of a loss is noted when
//! it is observed, for example when a worker is evicted. The loss is counted later, when the task
//! is leased again or gets its outcome.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::outcome::{AttemptEnd, Failure, Loss, Outcome, OutcomeKind, RunResult};
use muster_proto::wire::{Outcomes, Reports};
use muster_proto::{AttemptId, AttemptNo, MasterId, Span, TaskId, TaskKey, Time};
use muster_sched::SeqMap;

use crate::actor::ActorId;
use crate::run::metrics::absences::Absences;
use crate::run::metrics::groups::{Groups, RunGroups, SubmitTimes};
use crate::run::metrics::task_rows::TaskRows;
use crate::run::metrics::{HopLatencies, core_microseconds};
use crate::run::quantiles::Quantiles;
use crate::run::report::TaskRow;
use crate::scenario::Scenario;

/// The cause of a lost attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::run) enum LossCause {
    /// The batch system evicted the worker.
    Evicted,
    /// The worker reached its wall-time limit.
    Walltime,
    /// The scenario removed the worker.
    Removed,
    /// The scenario crashed a process.
    Crash,
    /// The task's program failed.
    Application,
    /// The attempt exceeded the task's own time limit.
    TimeLimit,
    /// The attempt was stopped, and the next attempt continues from its checkpoint.
    Checkpoint,
    /// Nothing went wrong with the attempt, but another attempt of its task replaced it. For
    /// example, a site started the task from its reserve while the master leased it elsewhere.
    Superseded,
    /// A worker or foreman returned the attempt unstarted, because slots were free elsewhere.
    Returned,
    /// A worker or foreman reported this cause.
    Reported(Loss),
    /// The master logged the cause with this name.
    Logged(&'static str),
}

impl LossCause {
    pub fn of_failure(failure: &Failure) -> LossCause {
        if *failure == Failure::TimeLimit { LossCause::TimeLimit } else { LossCause::Application }
    }

    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            LossCause::Evicted => "evicted",
            LossCause::Walltime => "walltime",
            LossCause::Removed => "removed",
            LossCause::Crash => "crash",
            LossCause::Application => "application",
            LossCause::TimeLimit => "time_limit",
            LossCause::Superseded => "superseded",
            LossCause::Checkpoint => "checkpoint",
            LossCause::Returned | LossCause::Reported(Loss::Returned) => "returned",
            LossCause::Reported(loss) => loss.as_str(),
            LossCause::Logged(name) => name,
        }
    }
}

/// How an attempt finished on its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::run) enum RunEndKind {
    /// The program exited. Contains the cause if it did not succeed.
    Ended(Option<LossCause>),
    /// The attempt or its worker was killed.
    Killed,
}

/// The latest attempt of an unfinished task.
#[derive(Clone, Copy, Debug)]
struct OpenAttempt {
    attempt_no: AttemptNo,
    leased_at: Time,
    reached_worker_at: Time,
    /// The actor ID of the attempt's worker, and how many times that worker had died when the
    /// attempt arrived. A higher count in `worker_deaths` means that the worker has died since.
    worker: Option<(u32, u32)>,
    ended_at: Option<Time>,
    cores_milli: u32,
    /// The master, category, pool and site under which the run is reported. `None` until the run
    /// starts.
    groups: Option<RunGroups>,
    started_at: Option<Time>,
    /// Whether an earlier attempt at the task had begun.
    has_earlier_run: bool,
    /// What the attempt's worker or foreman saw go wrong.
    cause: Option<LossCause>,
    /// The cause that the master logged when it gave the attempt up.
    logged_cause: Option<&'static str>,
    /// The cause under which the loss of the task's previous attempt was counted.
    previous_cause: Option<LossCause>,
}

/// A run that has started and not yet ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveRun {
    pub since: Time,
    pub cores_milli: u32,
    /// The millicores of the run's slot. Exceeds `cores_milli` if memory requests leave some of the
    /// worker's cores unused.
    pub slot_milli: u32,
    pub groups: RunGroups,
}

/// Tracks unfinished attempts and accumulates statistics about finished ones.
#[derive(Debug)]
pub(super) struct AttemptMetrics {
    open: BTreeMap<MasterId, SeqMap<TaskId, OpenAttempt>>,
    /// The runs in progress, including runs whose attempt has since been replaced.
    running: BTreeMap<(AttemptId, ActorId), ActiveRun>,
    /// The tasks that failed because a dependency was not met.
    failed_by_dependency: BTreeSet<TaskKey>,
    /// Unfinished tasks in a site's reserve. The site may start these tasks without a lease while
    /// its master does not answer.
    pub reserved: BTreeSet<TaskKey>,
    pub absences: Absences,
    pub groups: Groups,
    pub submit_times: SubmitTimes,
    /// The distribution of the time from the first submit until an outcome reached its user.
    pub completion_times: Quantiles,
    /// A row for each task with an outcome, if per-task rows are enabled.
    pub task_rows: Option<TaskRows>,
    /// The number of times that each worker has died, and the latest cause.
    worker_deaths: Vec<(u32, LossCause)>,
    /// The number of attempts that were leased.
    pub leased_count: u64,
    /// The number of successful outcomes that reached their user.
    pub succeeded: u64,
    pub failed: u64,
    pub losses: BTreeMap<LossCause, u64>,
    /// The core time of the runs that produced successful outcomes.
    pub success_core_us: u128,
    /// The core time of attempts that are neither accepted nor lost at the end.
    pub open_core_us: u128,
    /// The core time of all runs, including lost runs.
    pub run_core_us: u128,
    /// Like `run_core_us`, but counts the whole slot of each run.
    pub slot_core_us: u128,
    pub longest_run: Span,
    /// The sum of the run times of successful results, in seconds.
    pub run_time_sum: f64,
    /// The sum of the squares of the same run times.
    pub run_time_squares: f64,
    pub run_times: Quantiles,
    /// How long each hop in the life of an attempt takes, for example from its lease to its arrival
    /// at the worker.
    pub hop_latencies: HopLatencies,
    pub latest_outcome: Time,
    pub first_submit: Option<Time>,
}

impl AttemptMetrics {
    pub fn new(scenario: &Scenario) -> Self {
        Self {
            open: BTreeMap::new(),
            running: BTreeMap::new(),
            absences: Absences::default(),
            groups: Groups::new(scenario),
            submit_times: SubmitTimes::default(),
            completion_times: Quantiles::new(),
            task_rows: None,
            worker_deaths: Vec::new(),
            leased_count: 0,
            succeeded: 0,
            failed: 0,
            losses: BTreeMap::new(),
            success_core_us: 0,
            open_core_us: 0,
            run_core_us: 0,
            slot_core_us: 0,
            longest_run: Span::ZERO,
            failed_by_dependency: BTreeSet::new(),
            reserved: BTreeSet::new(),
            run_time_sum: 0.0,
            run_time_squares: 0.0,
            run_times: Quantiles::new(),
            hop_latencies: HopLatencies {
                lease_to_worker: Quantiles::new(),
                worker_to_start: Quantiles::new(),
                end_to_user: Quantiles::new(),
                lease_to_user: Quantiles::new(),
            },
            latest_outcome: Time(0),
            first_submit: None,
        }
    }

    /// Returns how many tasks have an outcome that reached their user.
    pub fn tasks_ended(&self) -> u64 {
        self.succeeded + self.failed
    }

    /// Returns the number of open attempts.
    pub fn open_count(&self) -> u64 {
        self.open.values().map(SeqMap::len).sum::<usize>() as u64
    }

    fn find_attempt(&mut self, attempt: AttemptId) -> Option<&mut OpenAttempt> {
        let open = self.find_task(attempt.key)?;
        (open.attempt_no == attempt.attempt_no).then_some(open)
    }

    fn find_task(&mut self, key: TaskKey) -> Option<&mut OpenAttempt> {
        self.open.get_mut(&key.master)?.get_mut(&key.task)
    }

    /// Records that a master leased an attempt, and counts the task's previous attempt as lost.
    pub fn attempt_leased(&mut self, now: Time, key: TaskKey, attempt_no: AttemptNo) {
        let open = self.open.get(&key.master);
        let open = open.and_then(|open| open.get(&key.task));
        let has_earlier_run =
            open.is_some_and(|open| open.has_earlier_run || open.groups.is_some());
        let previous_cause = match open {
            Some(open) if open.attempt_no == attempt_no => return,
            Some(open) => {
                let cause = self.cause_of(open).unwrap_or(match open.started_at {
                    // A restarted master does not know the attempts of its earlier epochs.
                    _ if open.attempt_no.epoch < attempt_no.epoch => LossCause::Crash,
                    None => LossCause::Returned,
                    Some(_) => LossCause::Superseded,
                });
                *self.losses.entry(cause).or_default() += 1;
                Some(cause)
            }
            None => None,
        };
        self.leased_count += 1;
        let open = OpenAttempt {
            attempt_no,
            leased_at: now,
            reached_worker_at: now,
            worker: None,
            ended_at: None,
            cores_milli: 0,
            groups: None,
            started_at: None,
            has_earlier_run,
            cause: None,
            logged_cause: None,
            previous_cause,
        };
        let tasks = self.open.entry(key.master).or_default();
        tasks.insert(key.task, open);
    }

    /// Returns what went wrong with an attempt, or `None` if nothing did.
    fn cause_of(&self, open: &OpenAttempt) -> Option<LossCause> {
        let logged_cause = open.logged_cause.map(LossCause::Logged);
        // A worker reports an aborted straggler as evicted. Only its scheduler knows better.
        if open.logged_cause == Some(Loss::FastAbort.as_str()) {
            return logged_cause;
        }
        let death_cause = open.worker.and_then(|(worker, deaths)| {
            let (current_deaths, cause) = *self.worker_deaths.get(worker as usize)?;
            (current_deaths > deaths).then_some(cause)
        });
        match open.cause {
            // Prefer the observed cause of the worker's death, because a foreman only sees a lost
            // link.
            Some(LossCause::Reported(Loss::LinkLost | Loss::Forgotten)) => {
                death_cause.or(open.cause)
            }
            observed => observed.or(death_cause),
        }
        .or(logged_cause)
    }

    pub fn attempt_reached_worker(
        &mut self,
        now: Time,
        key: TaskKey,
        attempt_no: AttemptNo,
        worker: ActorId,
    ) {
        if self.worker_deaths.len() <= worker.0 {
            self.worker_deaths.resize(worker.0 + 1, (0, LossCause::Evicted));
        }
        let deaths = self.worker_deaths[worker.0].0;
        // An attempt from a site's reserve has no lease from the master, so count it here.
        if self.reserved.contains(&key)
            && self.find_task(key).is_none_or(|open| open.attempt_no < attempt_no)
        {
            self.attempt_leased(now, key, attempt_no);
        }
        if let Some(open) = self.find_attempt(AttemptId { key, attempt_no }) {
            open.worker = Some((worker.0 as u32, deaths));
            open.reached_worker_at = now;
            let waited = now.since(open.leased_at);
            self.hop_latencies.lease_to_worker.add(waited);
        }
    }

    pub fn worker_died(&mut self, worker: ActorId, cause: LossCause) {
        if let Some(death) = self.worker_deaths.get_mut(worker.0) {
            *death = (death.0 + 1, cause);
        }
    }

    pub fn run_started(&mut self, actor: ActorId, attempt: AttemptId, run: ActiveRun) {
        let ActiveRun { since: now, cores_milli, groups, .. } = run;
        self.running.insert((attempt, actor), run);
        let submitted = self.submit_times.of(attempt.key);
        let mut waited = None;
        if let Some(open) = self.find_attempt(attempt) {
            open.cores_milli = cores_milli;
            open.groups = Some(groups);
            open.started_at = Some(now);
            waited =
                submitted.filter(|_| !open.has_earlier_run).map(|submitted| now.since(submitted));
            let start_delay = now.since(open.reached_worker_at);
            self.hop_latencies.worker_to_start.add(start_delay);
        }
        self.groups.add_start(groups, waited);
    }

    pub fn run_ended(&mut self, now: Time, actor: ActorId, attempt: AttemptId, end: RunEndKind) {
        if let Some(run) = self.running.remove(&(attempt, actor)) {
            self.add_core_time(now, run);
        }
        if let RunEndKind::Ended(cause) = end
            && let Some(open) = self.find_attempt(attempt)
        {
            open.ended_at = Some(now);
            open.cause = cause.or(open.cause);
        }
    }

    /// Records the causes of the losses that a child reports. `leave_cause` is set if the child is
    /// shutting down.
    pub fn attempts_reported(&mut self, reports: &Reports, leave_cause: Option<LossCause>) {
        for report in &reports.reports {
            let attempt = AttemptId {
                key: TaskKey { master: reports.master, task: report.task },
                attempt_no: report.attempt_no,
            };
            if let AttemptEnd::Lost(loss) = &report.end
                && let Some(open) = self.find_attempt(attempt)
            {
                // An attempt without `groups` never started.
                let is_returned =
                    matches!(loss, Loss::Evicted | Loss::Returned) && open.groups.is_none();
                let cause =
                    if is_returned { LossCause::Returned } else { LossCause::Reported(*loss) };
                open.cause = open.cause.or(leave_cause).or(Some(cause));
            }
        }
    }

    /// Records why a master has given up the current attempt of a task.
    pub fn task_repeated(&mut self, key: TaskKey, cause: &'static str) {
        if let Some(open) = self.find_task(key) {
            open.logged_cause.get_or_insert(cause);
        }
    }

    /// Records outcomes that have reached their user.
    pub fn outcomes_received(&mut self, now: Time, master: MasterId, outcomes: &Outcomes) {
        for outcome in &outcomes.outcomes {
            let key = TaskKey { master, task: outcome.task };
            self.reserved.remove(&key);
            let tasks = self.open.get_mut(&master);
            let is_new_dependency_failure =
                matches!(outcome.kind, OutcomeKind::GivenUp(Failure::Dependency(_)))
                    && self.failed_by_dependency.insert(key);
            // An outcome may be delivered twice. The first delivery removes the open attempt, so
            // the second is not counted. A task whose dependency failed has no attempt, so
            // `failed_by_dependency` detects its repeats.
            if let Some(open) = tasks.and_then(|tasks| tasks.remove(&outcome.task)) {
                self.latest_outcome = now;
                let began = self.first_submit.unwrap_or_default();
                self.completion_times.add(now.since(began));
                self.add_task_row(now, master, Some(&open), outcome);
                self.count_outcome(now, &open, outcome);
            } else if is_new_dependency_failure {
                self.add_task_row(now, master, None, outcome);
                self.failed += 1;
            }
        }
    }

    /// Adds a row for a task and its outcome, if per-task rows are enabled.
    fn add_task_row(
        &mut self,
        now: Time,
        master: MasterId,
        open: Option<&OpenAttempt>,
        outcome: &Outcome,
    ) {
        let Some(tasks) = &mut self.task_rows else {
            return;
        };
        let task = outcome.task;
        let submitted = self.submit_times.of(TaskKey { master, task });
        let seconds = |time: Time| time.0 as f64 / 1e6;
        let pool = open.and_then(|open| open.groups).map(|[_, _, pool, _]| self.groups.name(pool));
        let row = TaskRow {
            task: task.0,
            outcome: if outcome.is_done() { "done" } else { "failed" },
            submitted_s: submitted.map_or(0.0, seconds),
            started_s: open.and_then(|open| open.started_at).map(seconds),
            ended_s: seconds(now),
            pool: pool.unwrap_or_default().to_owned(),
            attempts: outcome.attempts,
            worker: match &outcome.kind {
                OutcomeKind::Ran { ran, .. } => ran.worker.to_string(),
                OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => String::new(),
            },
            ..TaskRow::default()
        };
        tasks.push(TaskKey { master, task }, row);
    }

    fn count_outcome(&mut self, now: Time, open: &OpenAttempt, outcome: &Outcome) {
        let is_failed = !outcome.is_done();
        if let Some(groups) = open.groups.filter(|_| is_failed) {
            self.groups.add_failure(groups);
        }
        let OutcomeKind::Ran { attempt_no, ran } = &outcome.kind else {
            self.failed += 1;
            let cause = self.cause_of(open).unwrap_or(LossCause::Returned);
            *self.losses.entry(cause).or_default() += 1;
            return;
        };
        if *attempt_no != open.attempt_no {
            // An earlier attempt produced the outcome, so count the latest attempt as lost instead
            // of the earlier one.
            let cause = self.cause_of(open).unwrap_or(LossCause::Superseded);
            *self.losses.entry(cause).or_default() += 1;
            if let Some(count) = open.previous_cause.and_then(|cause| self.losses.get_mut(&cause)) {
                *count -= 1;
            }
        }
        match &ran.result {
            Ok(()) => self.count_success(now, open, ran),
            Err(failure) => {
                self.failed += 1;
                *self.losses.entry(LossCause::of_failure(failure)).or_default() += 1;
            }
        }
    }

    fn count_success(&mut self, now: Time, open: &OpenAttempt, ran: &RunResult) {
        self.succeeded += 1;
        let wall = ran.measured.wall;
        self.run_times.add(wall);
        let seconds = wall.as_secs_f64();
        self.run_time_sum += seconds;
        self.run_time_squares += seconds * seconds;
        let core_us = core_microseconds(open.cores_milli, wall);
        self.success_core_us += core_us;
        if let Some(groups) = open.groups {
            self.groups.add_success(groups, wall, core_us);
        }
        if let Some(ended) = open.ended_at {
            self.hop_latencies.end_to_user.add(now.since(ended));
        }
        self.hop_latencies.lease_to_user.add(now.since(open.leased_at));
    }

    /// Counts the core time of runs that are still running at the end, and sets aside the time of
    /// attempts that may yet be accepted.
    pub fn count_running(&mut self, now: Time) {
        for run in std::mem::take(&mut self.running).into_values() {
            self.add_core_time(now, run);
        }
        for open in self.open.values().flat_map(SeqMap::values) {
            if let (Some(start), Some(groups), None) =
                (open.started_at, open.groups, self.cause_of(open))
            {
                let run_time = open.ended_at.unwrap_or(now).since(start);
                let core_us = core_microseconds(open.cores_milli, run_time);
                self.open_core_us += core_us;
                self.groups.add_open(groups, core_us);
            }
        }
    }

    fn add_core_time(&mut self, now: Time, run: ActiveRun) {
        let core_us = core_microseconds(run.cores_milli, now.since(run.since));
        self.run_core_us += core_us;
        self.absences.add_run(run.since, now, run.cores_milli);
        self.slot_core_us += core_microseconds(run.slot_milli, now.since(run.since));
        self.longest_run = self.longest_run.max(now.since(run.since));
        self.groups.add_core_time(run.groups, core_us);
    }
}

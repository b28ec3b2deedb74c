//! The simulated behaviour of a scenario's tasks: run time, failures and outputs.
//!
//! Simulated workers start no real programs. Instead, a task's command line says which `TaskModel`
//! computes its result: `program 2` selects model 2.
//!
//! A model may have a job list, in which each job gives one task its own run time and files.
//! `program 2 15` then selects entry 15 of that list.

use std::sync::Arc;

use muster_proto::outcome::{Failure, Interruption, ReturnedFile, RunResult};
use muster_proto::rng::to_unit_interval;
use muster_proto::task::{
    Argv, Checkpoint, Command, FileRef, InputFile, InputKind, InvalidArgv, OutputLocation, Template,
};
use muster_proto::{AttemptId, Span, TaskId};

use crate::actor::SimulatedRun;
use crate::scenario::{Dist, JobList, LinkedFile, ListedTask};
use crate::scripted_task::{digest_from_seed, output_name, path};
use muster_proto::rng::{Rng, mix};

/// Determines how a group of tasks behaves: either one `[[work]]` table of a scenario, or tasks
/// recorded from a real workload.
#[derive(Clone, Debug)]
pub enum TaskModel {
    /// Run times and failures are drawn at random.
    Random(RandomTasks),
    /// Each task replays a recorded result.
    Recorded(RecordedTasks),
    /// Run times and files come from a job list, and everything else is drawn at random.
    Listed(RandomTasks, Arc<JobList>),
}

/// Parameters for tasks whose behaviour is drawn at random.
#[derive(Clone, Debug)]
pub struct RandomTasks {
    /// The run time on a machine of speed 1; the same for every attempt of a task.
    pub run_time: Dist,
    /// The probability that an attempt fails.
    pub failure_probability: f64,
    /// The probability that an attempt never ends.
    pub hang_probability: f64,
    /// The size of each task's output; none if 0.
    pub output_bytes: u64,
    /// The size of a checkpoint.
    pub checkpoint_bytes: u64,
    /// Whether outputs that other tasks read stay at their sites.
    pub keeps_intermediates: bool,
    /// The index of the job list, mixed into file digests to keep them distinct between lists.
    pub list_index: u64,
    /// Derived from the simulation's seed, and mixed into all random draws.
    pub salt: u64,
}

/// Tasks with recorded results, which are the same for every attempt. Requires a simulation with a
/// single master.
#[derive(Clone, Debug)]
pub struct RecordedTasks {
    /// The number of the first task.
    pub first_task: TaskId,
    /// The result of each task on a machine of speed 1, with its run time.
    pub results: Arc<[RunResult]>,
}

/// The program name in a simulated task's command line.
const ARGV_TAG: &str = "program";

impl TaskModel {
    /// Returns the command line of task model `n`.
    ///
    /// # Errors
    /// Never fails, because the arguments are short and contain no NUL byte.
    pub fn argv(n: usize) -> Result<Argv, InvalidArgv> {
        Argv::new(&[ARGV_TAG, &n.to_string()])
    }

    /// Returns the task model that a command line refers to, if any.
    pub fn index_from_argv(args: &Argv) -> Option<usize> {
        let mut args = args.iter();
        (args.next()? == ARGV_TAG).then(|| args.next()?.parse().ok()).flatten()
    }

    /// Returns the index of the task model that a template refers to, if any.
    pub fn index_of(template: &Template) -> Option<usize> {
        match &template.command {
            Command::Exec(args) => TaskModel::index_from_argv(args),
            Command::Call(_) | Command::Noop => None,
        }
    }

    /// Returns the position of the listed job that a command line refers to, if any.
    pub fn job_from_argv(args: &Argv) -> Option<usize> {
        args.iter().nth(2)?.parse().ok()
    }

    /// Returns the command line of job `job` of task model `n`.
    ///
    /// # Errors
    /// Never fails, because the arguments are short and contain no NUL byte.
    pub fn job_argv(n: usize, job: usize) -> Result<Argv, InvalidArgv> {
        Argv::new(&[ARGV_TAG, &n.to_string(), &job.to_string()])
    }

    /// Returns how long an attempt runs on a machine of this speed until it exits or is stopped, or
    /// `None` if it runs forever.
    pub fn run_time(&self, run: &SimulatedRun, speed: f64) -> Option<Span> {
        self.time_left(run, speed)
            .into_iter()
            .chain(run.stop_after)
            .chain(self.time_to_limit(run))
            .min()
    }

    /// Returns the time until a run reaches its task's time limit. Recorded tasks ignore the limit,
    /// so that their result stays the same.
    fn time_to_limit(&self, run: &SimulatedRun) -> Option<Span> {
        let limit =
            run.template.policy.wall_max.filter(|_| !matches!(self, TaskModel::Recorded(_)))?;
        Some((limit - run.saved_time()).max(Span(1)))
    }

    /// Returns the time that a run needs to finish, not counting the work saved in its checkpoint.
    /// The time is at least a microsecond. Returns `None` if the run hangs.
    fn time_left(&self, run: &SimulatedRun, speed: f64) -> Option<Span> {
        let total = match self {
            TaskModel::Random(random_tasks) | TaskModel::Listed(random_tasks, _)
                if random_tasks.hangs(run) =>
            {
                return None;
            }
            TaskModel::Random(random_tasks) => random_tasks.draw_run_time(run.attempt),
            TaskModel::Recorded(recorded) => recorded.run_result(run.attempt).measured.wall,
            TaskModel::Listed(random_tasks, jobs) => {
                let job = listed_job(jobs, &run.argv).filter(|job| !job.is_untimed);
                job.map_or_else(|| random_tasks.draw_run_time(run.attempt), |job| job.run_time)
            }
        };
        Some(Span(((total.0.saturating_sub(saved_work_us(run)) as f64 / speed) as u64).max(1)))
    }

    /// Returns the result of an attempt whose run time has elapsed. The worker's name in the result
    /// is left empty, for the worker to fill in.
    pub fn run_result(&self, run: &SimulatedRun, speed: f64) -> RunResult {
        let attempt = run.attempt;
        let remaining = self.time_left(run, speed);
        let wall = remaining
            .into_iter()
            .chain(run.stop_after)
            .chain(self.time_to_limit(run))
            .min()
            .unwrap_or_default();
        // `remaining` is the time that the run needed, and `wall` is the time that it got. If they
        // differ, the run hit its time limit or was stopped early.
        let mut run_result = match self {
            _ if remaining != Some(wall) && self.time_to_limit(run) == Some(wall) => {
                RunResult::without_run(String::new(), Err(Failure::TimeLimit))
            }
            TaskModel::Random(random_tasks) | TaskModel::Listed(random_tasks, _)
                if remaining != Some(wall) =>
            {
                random_tasks.stopped_result(
                    run,
                    wall,
                    // The work done, in microseconds at speed 1. A hung run has done none.
                    remaining.map_or(0, |_| (wall.0 as f64 * speed) as u64),
                )
            }
            TaskModel::Random(random_tasks) => {
                random_tasks.run_result(attempt, random_tasks.output_bytes)
            }
            TaskModel::Listed(random_tasks, jobs) => random_tasks.listed_result(
                attempt,
                listed_job(jobs, &run.argv).unwrap_or(&ListedTask::default()),
            ),
            TaskModel::Recorded(recorded) => recorded.run_result(attempt).clone(),
        };
        (run_result.measured.wall, run_result.measured.cpu) = (wall, wall);
        run_result
    }
}

/// Returns whether a named output stays at its site or is returned to the master.
pub(crate) fn location_of(file: &LinkedFile, keeps_intermediates: bool) -> OutputLocation {
    if file.stays_at_site || keeps_intermediates && file.reader_count > 0 {
        OutputLocation::Site
    } else {
        OutputLocation::Master
    }
}

/// Returns the work saved in a run's checkpoint, in microseconds at speed 1. Simulated files have
/// no contents, so the value is stored in the last bytes of the digest.
fn saved_work_us(run: &SimulatedRun) -> u64 {
    let digest_tail = run
        .checkpoint
        .as_ref()
        .and_then(|checkpoint| checkpoint.files.first()?.file.digest.0.last_chunk());
    digest_tail.map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Returns the job that a command line names.
fn listed_job<'a>(list: &'a JobList, argv: &Argv) -> Option<&'a ListedTask> {
    list.jobs.get(TaskModel::job_from_argv(argv)?)
}

impl RecordedTasks {
    /// # Panics
    /// Panics if the attempt belongs to another task model.
    fn run_result(&self, attempt: AttemptId) -> &RunResult {
        let n = attempt.key.task.0.checked_sub(self.first_task.0);
        let run_result = n.and_then(|n| self.results.get(usize::try_from(n).ok()?));
        run_result.expect("each replayed task has a recorded result")
    }
}

impl RandomTasks {
    fn draw_run_time(&self, attempt: AttemptId) -> Span {
        let task_seed = attempt.key.master.0 ^ mix(attempt.key.task.0 ^ self.salt);
        self.run_time.draw(&mut Rng::new(mix(task_seed)))
    }

    fn run_result(&self, attempt: AttemptId, output_bytes: u64) -> RunResult {
        let random = self.attempt_seed(attempt);
        let result = if to_unit_interval(random) < self.failure_probability {
            Err(Failure::Exit(1))
        } else {
            Ok(())
        };
        let has_output = result.is_ok() && output_bytes > 0;
        let output = || {
            ReturnedFile::new(
                output_name(0),
                FileRef { digest: digest_from_seed(random), bytes: output_bytes },
                OutputLocation::Master,
            )
        };
        RunResult {
            outputs: has_output.then(output).into_iter().collect(),
            ..RunResult::without_run(String::new(), result)
        }
    }

    fn listed_result(&self, attempt: AttemptId, job: &ListedTask) -> RunResult {
        if job.fails {
            return RunResult::without_run(String::new(), Err(Failure::Exit(1)));
        }
        let named_outputs = job.links.as_ref().map_or(&[][..], |links| &links.outputs);
        let default_bytes = if named_outputs.is_empty() { self.output_bytes } else { 0 };
        let mut run_result = self.run_result(attempt, job.output_bytes.unwrap_or(default_bytes));
        // Derive digests from the task instead of the attempt, so that recomputing a lost output
        // gives the same contents.
        let task_seed =
            mix(attempt.key.master.0 << 40
                | job.links.as_ref().map_or(0, |links| links.number as u64));
        for output in named_outputs.iter().filter(|_| run_result.result.is_ok()) {
            let digest =
                digest_from_seed(mix(task_seed ^ mix(self.list_index << 32 | output.number)));
            let file = FileRef { digest, bytes: output.bytes.unwrap_or(self.output_bytes) };
            run_result.outputs.push(ReturnedFile::new(
                output.name.clone(),
                file,
                location_of(output, self.keeps_intermediates),
            ));
        }
        run_result
    }

    /// Returns the result of a run that is stopped after `wall`, having done `work_us` of work.
    fn stopped_result(&self, run: &SimulatedRun, wall: Span, work_us: u64) -> RunResult {
        let mut digest = digest_from_seed(self.attempt_seed(run.attempt));
        // Store the total work in the digest's last 8 bytes, where `saved_work_us` reads it.
        digest.0[24..].copy_from_slice(&(saved_work_us(run) + work_us).to_le_bytes());
        let checkpoint_file = InputFile {
            name: path("checkpoint"),
            file: FileRef { digest, bytes: self.checkpoint_bytes },
            kind: InputKind::Data,
        };
        let checkpoint = (work_us > 0).then(|| Checkpoint {
            files: vec![checkpoint_file],
            run_time: run.saved_time() + wall,
            ..Checkpoint::default()
        });
        RunResult {
            interruption: Some(Box::new(Interruption { checkpoint })),
            ..RunResult::without_run(String::new(), Err(Failure::Cancelled))
        }
    }

    fn hangs(&self, run: &SimulatedRun) -> bool {
        // With speculation, a slow attempt gets a duplicate run with the same attempt number. Mix
        // in the start time, so that the duplicate does not hang just because the original does.
        let start = if run.template.speculation { run.started.0 } else { 0 };
        let random = mix(self.attempt_seed(run.attempt) ^ start);
        self.hang_probability > 0.0 && to_unit_interval(random) < self.hang_probability
    }

    /// Returns the random seed of one attempt.
    fn attempt_seed(&self, attempt: AttemptId) -> u64 {
        let attempt_no =
            u64::from(attempt.attempt_no.epoch.0) << 32 | u64::from(attempt.attempt_no.n);
        let task_seed = mix(attempt.key.task.0 ^ self.salt ^ mix(attempt_no));
        mix(attempt.key.master.0 ^ task_seed)
    }
}

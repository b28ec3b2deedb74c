//! The simulated behaviour of a scenario's tasks: run time, failures and outputs.

use std::sync::Arc;

use muster_proto::outcome::{Failure, ResourceUsage, ReturnedFile, RunResult};
use muster_proto::task::{Argv, FileRef, InvalidArgv, OutputLocation};
use muster_proto::{AttemptId, Span, TaskId};

use crate::chaos_task::{digest_from_seed, output_name};
use crate::scenario::{Dist, ListedTask};
use muster_proto::rng::{Rng, mix};

/// The behaviour of one body of work.
#[derive(Clone, Debug)]
pub enum TaskModel {
    /// Drawn from distributions.
    Random(RandomTasks),
    /// Known for each task.
    Recorded(ReplayedTasks),
    /// Drawn, but with run times and files from a list.
    Listed(RandomTasks, Arc<[ListedTask]>),
}

/// Tasks that differ only by chance.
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
    /// Distinguishes the draws of different seeds.
    pub salt: u64,
}

/// Tasks with known results, which are the same for every attempt. Their master is the only one of its world.
#[derive(Clone, Debug)]
pub struct ReplayedTasks {
    /// The number of the first task.
    pub first_task: TaskId,
    /// The result of each task on a machine of speed 1, with its run time.
    pub results: Arc<[RunResult]>,
}

/// The first word of a simulated task's command line.
const ARGV_TAG: &str = "program";

impl TaskModel {
    /// Returns the command line of task model `n`.
    ///
    /// # Errors
    /// Never: a word and a number are short and have no NUL.
    pub fn argv(n: usize) -> Result<Argv, InvalidArgv> {
        Argv::new(&[ARGV_TAG, &n.to_string()])
    }

    /// Returns the task model that a command line refers to, if any.
    pub fn index_from_argv(words: &Argv) -> Option<usize> {
        let mut words = words.iter();
        (words.next()? == ARGV_TAG)
            .then(|| words.next()?.parse().ok())
            .flatten()
    }

    /// Returns the command line of job `job` of task model `n`.
    ///
    /// # Errors
    /// Never, as above.
    pub fn job_argv(n: usize, job: usize) -> Result<Argv, InvalidArgv> {
        Argv::new(&[ARGV_TAG, &n.to_string(), &job.to_string()])
    }

    /// Returns the run time of an attempt on a machine of this speed, at least a microsecond; none if it never ends.
    pub fn run_time(&self, attempt: AttemptId, argv: &Argv, speed: f64) -> Option<Span> {
        if let TaskModel::Random(alike) | TaskModel::Listed(alike, _) = self
            && alike.hangs(attempt)
        {
            return None;
        }
        let alone = match self {
            TaskModel::Random(alike) => alike.draw_run_time(attempt),
            TaskModel::Recorded(known) => known.run_result(attempt).measured.wall,
            TaskModel::Listed(_, jobs) => listed(jobs, argv).map_or(Span::ZERO, |job| job.run_time),
        };
        Some(Span(((alone.0 as f64 / speed) as u64).max(1)))
    }

    /// Returns the result of an attempt that took `wall`; the worker adds its name.
    pub fn run_result(&self, attempt: AttemptId, argv: &Argv, wall: Span) -> RunResult {
        match self {
            TaskModel::Random(alike) => alike.run_result(attempt, alike.output_bytes, wall),
            TaskModel::Listed(alike, jobs) => {
                let output_bytes = listed(jobs, argv).map_or(0, |job| job.output_bytes);
                alike.run_result(attempt, output_bytes, wall)
            }
            TaskModel::Recorded(known) => {
                let mut ran = known.run_result(attempt).clone();
                ran.measured.wall = wall;
                ran
            }
        }
    }
}

/// Returns the job that a command line names.
fn listed<'a>(jobs: &'a [ListedTask], argv: &Argv) -> Option<&'a ListedTask> {
    jobs.get(argv.iter().nth(2)?.parse::<usize>().ok()?)
}

impl ReplayedTasks {
    /// # Panics
    /// The attempt belongs to another task model.
    fn run_result(&self, attempt: AttemptId) -> &RunResult {
        let n = attempt.key.task.0.checked_sub(self.first_task.0);
        let ran = n.and_then(|n| self.results.get(usize::try_from(n).ok()?));
        ran.expect("a task that runs this program is one of those that are known")
    }
}

impl RandomTasks {
    fn draw_run_time(&self, attempt: AttemptId) -> Span {
        let task = attempt.key.master.0 ^ mix(attempt.key.task.0 ^ self.salt);
        self.run_time.draw(&mut Rng::new(mix(task)))
    }

    fn run_result(&self, attempt: AttemptId, output_bytes: u64, wall: Span) -> RunResult {
        let chance = self.attempt_seed(attempt);
        let result = if unit(chance) < self.failure_probability {
            Err(Failure::Exit(1))
        } else {
            Ok(())
        };
        let writes = result.is_ok() && output_bytes > 0;
        let output = || {
            ReturnedFile::new(
                output_name(0),
                FileRef {
                    digest: digest_from_seed(chance),
                    bytes: output_bytes,
                },
                OutputLocation::Master,
            )
        };
        RunResult {
            measured: ResourceUsage {
                wall,
                cpu: wall,
                rss_bytes_max: 0,
                ..ResourceUsage::default()
            },
            outputs: writes.then(output).into_iter().collect(),
            ..RunResult::without_run(String::new(), result)
        }
    }

    fn hangs(&self, attempt: AttemptId) -> bool {
        let chance = mix(self.attempt_seed(attempt));
        self.hang_probability > 0.0 && unit(chance) < self.hang_probability
    }

    /// Returns the random seed of one attempt.
    fn attempt_seed(&self, attempt: AttemptId) -> u64 {
        let attempt_no =
            u64::from(attempt.attempt_no.epoch.0) << 32 | u64::from(attempt.attempt_no.n);
        let task = mix(attempt.key.task.0 ^ self.salt ^ mix(attempt_no));
        mix(attempt.key.master.0 ^ task)
    }
}

/// Returns a number from 0 (included) to 1 (excluded).
fn unit(random: u64) -> f64 {
    (random >> 11) as f64 / (1_u64 << 53) as f64
}

//! The tasks of chaos tests: their run time, failures and outputs are encoded in their arguments.

use muster_proto::outcome::{
    CapturedStream, Failure, Resource, ResourceUsage, ReturnedFile, RunResult,
};
use muster_proto::task::{Argv, FileRef, InvalidArgv, OutputLocation};
use muster_proto::{AttemptId, Digest, RelPath, Span};

use crate::actor::RunSpec;
use muster_proto::rng::{Rng, mix};

/// The behaviour of a task in a chaos test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChaosTask {
    /// Its number for the checkers, unique in the world.
    pub task_uid: u64,
    /// Its run time in microseconds. One run in [`STRAGGLER_ONE_IN`] takes ten times as long.
    pub run_time_us: u64,
    /// Runs that fail, per thousand.
    pub failure_permille: u64,
    /// The number of files that it writes.
    pub outputs: u64,
    /// The memory that it takes. A run with a lower limit fails.
    pub memory_bytes: u64,
}

impl ChaosTask {
    /// Encodes the task as a command line.
    ///
    /// # Errors
    /// Never: numbers have no NUL and are short.
    pub fn to_argv(&self) -> Result<Argv, InvalidArgv> {
        let numbers = [
            self.task_uid,
            self.run_time_us,
            self.failure_permille,
            self.outputs,
            self.memory_bytes,
        ];
        let words: Vec<String> = std::iter::once("play".to_owned())
            .chain(numbers.map(|n| n.to_string()))
            .collect();
        Argv::new(&words)
    }

    /// Decodes a command line. A foreign one is a task that does nothing.
    pub fn from_argv(words: &Argv) -> ChaosTask {
        let mut numbers = words
            .iter()
            .skip(1)
            .map(|word| word.parse().unwrap_or(0))
            .chain(std::iter::repeat(0));
        let mut number = || numbers.next().unwrap_or(0);
        ChaosTask {
            task_uid: number(),
            run_time_us: number(),
            failure_permille: number(),
            outputs: number(),
            memory_bytes: number(),
        }
    }

    fn from_run(run_spec: &RunSpec) -> ChaosTask {
        ChaosTask::from_argv(&run_spec.argv)
    }
}

/// Returns how long a run takes until it ends by itself or by its time limit.
pub(crate) fn run_time(run_spec: &RunSpec) -> Span {
    let play = ChaosTask::from_run(run_spec);
    let strays = attempt_seed(&play, run_spec.attempt).is_multiple_of(STRAGGLER_ONE_IN);
    let wall = Span(if strays {
        play.run_time_us * 10
    } else {
        play.run_time_us
    });
    run_spec.time_limit.map_or(wall, |limit| limit.min(wall))
}

/// Returns the result of a run.
pub(crate) fn run_result(run_spec: &RunSpec, worker: &str) -> RunResult {
    let play = ChaosTask::from_run(run_spec);
    let attempt = run_spec.attempt;
    let chance = attempt_seed(&play, attempt);
    let wall = run_time(run_spec);
    let limit = run_spec.resources.memory_bytes;
    let result = if run_spec.time_limit == Some(wall) {
        Err(Failure::TimeLimit)
    } else if (1..play.memory_bytes).contains(&limit) {
        Err(Failure::Exhausted {
            resource: Resource::Memory,
            measured: play.memory_bytes,
            limit,
        })
    } else if Rng::new(chance).permille(play.failure_permille) {
        Err(Failure::Exit(1))
    } else {
        Ok(())
    };
    let outputs = if result.is_ok() { play.outputs } else { 0 };
    RunResult {
        result,
        worker: worker.to_owned(),
        measured: ResourceUsage {
            wall,
            cpu: wall,
            rss_bytes_max: play.memory_bytes,
            ..ResourceUsage::default()
        },
        stdout: CapturedStream {
            bytes: 8,
            tail: chance.to_le_bytes().to_vec(),
            file: None,
        },
        stderr: CapturedStream::default(),
        outputs: (0..outputs).map(|n| make_output(attempt, n)).collect(),
    }
}

/// Returns the random seed of one attempt.
fn attempt_seed(play: &ChaosTask, attempt: AttemptId) -> u64 {
    let attempt_no = u64::from(attempt.attempt_no.epoch.0) << 32 | u64::from(attempt.attempt_no.n);
    mix(play.task_uid ^ mix(attempt_no))
}

/// One run in this many is a straggler.
const STRAGGLER_ONE_IN: u64 = 40;

/// Returns the `n`-th output of an attempt. Each attempt's outputs are unique.
pub fn make_output(attempt: AttemptId, n: u64) -> ReturnedFile {
    let attempt_no = u64::from(attempt.attempt_no.epoch.0) << 32 | u64::from(attempt.attempt_no.n);
    let seed = [attempt.key.master.0, attempt.key.task.0, attempt_no, n]
        .into_iter()
        .fold(0, |sum, part| mix(sum ^ part));
    ReturnedFile {
        name: output_name(n),
        file: FileRef {
            digest: digest_from_seed(seed),
            bytes: 1_000 + seed % 100_000,
        },
        executable: false,
        location: if n % 2 == 1 {
            OutputLocation::Site
        } else {
            OutputLocation::Master
        },
    }
}

/// Returns the name of a task's `n`-th output.
///
/// # Panics
/// Never: a letter and a number are a valid path.
pub fn output_name(n: u64) -> RelPath {
    RelPath::new(&format!("o{n}")).expect("a letter and a number are a path")
}

/// Returns the digest of fictitious contents.
pub fn digest_from_seed(seed: u64) -> Digest {
    let mut rng = Rng::new(seed);
    let mut bytes = [0; 32];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&rng.next().to_le_bytes());
    }
    Digest(bytes)
}

//! The simulated program that chaos tests run as their tasks. Its behaviour is encoded in its
//! arguments.
//!
//! `contents` computes the files that a task writes, and `runner` computes the result of one
//! attempt.

mod contents;
mod runner;

use muster_proto::rng::Rng;
use muster_proto::task::{Argv, InvalidArgv};
use muster_proto::{Digest, RelPath};

pub use contents::{
    BUCKET, DIRECTORY, Invocation, PACK, SITE_DATA, STATE, WrittenFiles, may_vary, path, site_data,
    storage_key,
};
pub use runner::run_result;

/// The behaviour of a task in a chaos test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptedTask {
    /// Identifies the task to the checkers. Unique within one simulation, except that a retry or
    /// recomputation of a task keeps the ID.
    pub task_uid: u64,
    /// The run time in microseconds. Some runs are stragglers and take ten times as long.
    pub run_time_us: u64,
    /// Probability that a run fails, per thousand.
    pub failure_permille: u64,
    /// The memory that the task uses. A run with a lower limit fails.
    pub memory_bytes: u64,
    /// The number of equally long steps. The task can save its state after each step.
    pub steps: u64,
    /// The number of steps after which a run saves its state and exits with status 85, which
    /// requests a restart from the checkpoint.
    pub steps_per_run: u64,
    /// Probability that a run stalls (exits with status 85 without saving anything), per thousand.
    pub stall_permille: u64,
    pub on_signal: OnSignal,
    pub quirk: Quirk,
    /// Whether the task is nondeterministic, so that each run writes other bytes. This affects the
    /// first output, and all outputs that stay at the site.
    pub has_other_bytes: bool,
}

/// The reaction of a program to SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnSignal {
    /// The program exits immediately.
    Exits,
    /// The program saves its completed steps and exits.
    Saves,
    /// The program continues until it finishes or receives SIGKILL.
    Ignores,
}

/// A special requirement of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    None,
    /// The program fails immediately, in every attempt.
    AlwaysFails,
    /// The program gets SIGILL on a CPU whose level is below [`NEWER_CPU_LEVEL`].
    NeedsLateProcessor,
    /// The program exits immediately with [`EXIT_NOT_FOUND`] on a host where it is not installed.
    NeedsProgram,
}

/// A worker feature that some tasks require.
pub const LICENCE: &str = "licence";
/// The name of a custom resource, of which some workers provide a few units.
pub const CARD: &str = "card";
/// The name and total units of a custom resource that all tasks of a project share.
pub const SEATS: (&str, u32) = ("seat", 3);
/// The exit code of a shell that does not find a command.
pub const EXIT_NOT_FOUND: i32 = 127;
/// The CPU microarchitecture level that some programs need.
pub const NEWER_CPU_LEVEL: u8 = 3;

impl OnSignal {
    /// All variants, in discriminant order.
    pub const ALL: [OnSignal; 3] = [OnSignal::Exits, OnSignal::Saves, OnSignal::Ignores];
}

impl Quirk {
    /// All variants, in discriminant order.
    pub const ALL: [Quirk; 4] =
        [Quirk::None, Quirk::AlwaysFails, Quirk::NeedsLateProcessor, Quirk::NeedsProgram];
}

impl ScriptedTask {
    /// Returns a task of one step that succeeds.
    pub fn plain(task_uid: u64, run_time_us: u64) -> ScriptedTask {
        ScriptedTask {
            task_uid,
            run_time_us,
            failure_permille: 0,
            memory_bytes: 1 << 20,
            steps: 1,
            steps_per_run: 1,
            stall_permille: 0,
            on_signal: OnSignal::Exits,
            quirk: Quirk::None,
            has_other_bytes: false,
        }
    }

    /// Removes the task's quirk and its stalls, and limits its memory use to 400 MiB. Leaves
    /// `failure_permille` unchanged.
    pub fn make_reliable(&mut self) {
        (self.quirk, self.stall_permille) = (Quirk::None, 0);
        self.memory_bytes = self.memory_bytes.min(400 << 20);
    }

    /// Encodes the task as a command line.
    ///
    /// # Errors
    /// Never fails, because numbers are short and contain no NUL byte.
    pub fn to_argv(&self) -> Result<Argv, InvalidArgv> {
        let numbers = [
            self.task_uid,
            self.run_time_us,
            self.failure_permille,
            self.memory_bytes,
            self.steps,
            self.steps_per_run,
            self.stall_permille,
            self.on_signal as u64,
            self.quirk as u64,
            self.has_other_bytes.into(),
        ];
        let args: Vec<String> =
            std::iter::once("play".to_owned()).chain(numbers.map(|n| n.to_string())).collect();
        Argv::new(&args)
    }

    /// Decodes a command line made by `to_argv`. Any other command line gives a task that does
    /// nothing.
    pub fn from_argv(args: &Argv) -> ScriptedTask {
        let mut numbers = args.iter().skip(1).map(|arg| arg.parse().unwrap_or(0));
        let mut number = || numbers.next().unwrap_or(0);
        ScriptedTask {
            task_uid: number(),
            run_time_us: number(),
            failure_permille: number(),
            memory_bytes: number(),
            steps: number().max(1),
            steps_per_run: number().max(1),
            stall_permille: number(),
            on_signal: OnSignal::ALL[number() as usize % OnSignal::ALL.len()],
            quirk: Quirk::ALL[number() as usize % Quirk::ALL.len()],
            has_other_bytes: number() > 0,
        }
    }
}

/// Returns the name of a task's `n`-th output.
///
/// # Panics
/// Never panics, because the generated name is always a valid path.
pub fn output_name(n: u64) -> RelPath {
    RelPath::new(&format!("o{n}")).expect("a letter and a number are a path")
}

/// Returns the digest of a fictitious file.
pub fn digest_from_seed(seed: u64) -> Digest {
    let mut rng = Rng::new(seed);
    let mut bytes = [0; 32];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&rng.next().to_le_bytes());
    }
    Digest(bytes)
}

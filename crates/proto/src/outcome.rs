//! Results and outcomes. An attempt either produces a result or is lost. A task has exactly one
//! final outcome.

mod files;
mod lost_files;
mod lower_limit;
pub mod output_list;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use files::{DropReason, DroppedFile, OutputModes, Packing, ReturnedFile};
pub use lower_limit::{LowerLimit, ProcessLimit};

use crate::digest::Digest;
use crate::ids::{AttemptNo, TaskId};
use crate::limits::NAME_BYTES_MAX;
use crate::path::RelPath;
use crate::submit::OutputDir;
use crate::tagged_fields;
use crate::task::{
    Basis, Checkpoint, DataPlace, FileRef, OutputLocation, SiteDestination, ThinVec,
};
use crate::time::Span;

/// Tells a parent how an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptReport {
    /// The task's number. The enclosing frame says which master the task belongs to.
    pub task: TaskId,
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
    pub end: AttemptEnd,
}

/// The end of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptEnd {
    /// The command ran, or could not be started for a reason that a retry would not fix.
    Ran(Arc<RunResult>),
    /// The attempt was lost without a result. The task needs another attempt.
    Lost(Loss),
    /// The attempt was lost because its files do not fit on the disk of the worker or site, even
    /// without other tasks. The value is a lower bound on their size in bytes.
    TooLarge(u64),
}

impl AttemptEnd {
    /// Returns the reason why there is no result.
    pub fn loss(&self) -> Option<Loss> {
        match self {
            AttemptEnd::Ran(_) => None,
            AttemptEnd::Lost(loss) => Some(*loss),
            AttemptEnd::TooLarge(_) => Some(Loss::DiskFull),
        }
    }
}

/// The result of an attempt, as measured by its worker.
///
/// In this name, "run" means the execution of an attempt, not an invocation of `muster run`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunResult {
    /// Success, or what failed.
    pub result: Result<(), Failure>,
    /// The name of the worker that ran the attempt.
    pub worker: String,
    pub measured: ResourceUsage,
    pub stdout: CapturedStream,
    pub stderr: CapturedStream,
    pub outputs: Vec<ReturnedFile>,
    /// A sample of the files that the task wrote but that were not returned.
    pub dropped_files: ThinVec<DroppedFile>,
    /// The worker's resource limits that are lower than the user's. Set only for a task that runs
    /// in place.
    pub lower_limits: ThinVec<LowerLimit>,
    /// The state left for the next attempt, if the task has checkpoints and was interrupted.
    pub interruption: Option<Box<Interruption>>,
    /// The worker's site, if the worker's foreman is a child of another foreman.
    pub site: Option<Box<str>>,
    /// A checksum that tells the master which results of the task's predecessors the attempt is
    /// based on. Set only if the task was leased ahead.
    pub basis: Basis,
    /// Whether the task asked for Bash and its shell command did run in Bash.
    pub ran_in_bash: bool,
    /// The names of some processes that still ran when the task ended, and were killed.
    pub killed_processes: ThinVec<String>,
    /// The number of times that the task was moved away from a host that could not run it.
    pub moves: u8,
    /// Whether the attempt failed although tasks of the same kind work on the same host.
    pub kind_works_here: bool,
    /// Whether the attempt failed inside a user namespace that the worker created only to mount the
    /// inputs as an overlay file system.
    pub failed_in_user_namespace: bool,
    /// The destinations to which the outputs have been written. Set by the master.
    pub stored_at: ThinVec<SiteDestination>,
    /// Whether the batch system's SIGTERM may have killed a `tee` or another filter of an in-place
    /// task, in this attempt or in one that it continued, before the filter had written everything.
    pub has_lost_output: bool,
    pub output_modes: OutputModes,
}

/// The end of an attempt that was stopped, reached its time limit, or asked to be continued from
/// its checkpoint by exiting with `EXIT_CODE_RESTART`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    /// The new checkpoint; `None` if the previous checkpoint remains valid.
    pub checkpoint: Option<Checkpoint>,
}

tagged_fields!(RunResult {
    fixed: [
        result, worker, measured, stdout, stderr,
        outputs + [dropped_files, lower_limits] via output_list
    ],
    required: [interruption],
    ignorable: [
        site, basis, ran_in_bash, killed_processes, moves, kind_works_here,
        failed_in_user_namespace, stored_at, has_lost_output, output_modes
    ],
});

impl RunResult {
    /// Returns the result of an attempt for which nothing was executed.
    pub fn without_run(worker: String, result: Result<(), Failure>) -> Self {
        Self {
            result,
            worker,
            measured: ResourceUsage::default(),
            stdout: CapturedStream::default(),
            stderr: CapturedStream::default(),
            outputs: Vec::new(),
            dropped_files: ThinVec::new(),
            lower_limits: ThinVec::new(),
            interruption: None,
            site: None,
            basis: Basis::default(),
            ran_in_bash: false,
            killed_processes: ThinVec::new(),
            moves: 0,
            kind_works_here: false,
            failed_in_user_namespace: false,
            has_lost_output: false,
            output_modes: OutputModes::default(),
            stored_at: Default::default(),
        }
    }

    /// Returns the checkpoint that the attempt saved, if any.
    #[inline]
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.interruption.as_ref()?.checkpoint.as_ref()
    }

    /// Returns the run time saved in the checkpoint, or zero if there is none.
    pub fn saved_time(&self) -> Span {
        self.checkpoint().map_or(Span::ZERO, |checkpoint| checkpoint.run_time)
    }

    /// Returns whether two attempts may have run in the user's directory at once. Such a result
    /// must reach the master even if the attempt is cancelled.
    pub fn has_overlapped(&self) -> bool {
        self.result == Err(Failure::Overlapped)
    }

    /// Whether the attempt asks to be continued or was stopped. Only tasks with checkpoints are
    /// continued.
    #[inline]
    pub fn is_interrupted(&self) -> bool {
        matches!(
            self.result,
            Err(Failure::Exit(crate::task::EXIT_CODE_RESTART) | Failure::Cancelled)
        )
    }

    #[inline]
    fn has_no_files(&self) -> bool {
        self.outputs.is_empty()
            && self.interruption.is_none()
            && self.stdout.file.is_none()
            && self.stderr.file.is_none()
    }

    /// Returns the names of the returned and the dropped files.
    pub fn file_names(&self) -> impl Iterator<Item = &RelPath> {
        let dropped = self.dropped_files.iter().map(|file| &file.name);
        self.outputs.iter().map(|output| &output.name).chain(dropped)
    }

    /// Returns the names of the files that were dropped for `reason`.
    pub fn dropped_names(&self, reason: DropReason) -> impl Iterator<Item = &RelPath> {
        let dropped = self.dropped_files.iter().filter(move |file| file.reason == reason);
        dropped.map(|file| &file.name)
    }

    /// Returns the number of outputs, dropped files and lower limits. Together they must not exceed
    /// `limits::FILES_PER_TASK_MAX`.
    pub fn listed_count(&self) -> usize {
        self.outputs.len() + self.dropped_files.len() + self.lower_limits.len()
    }

    /// Returns a cheap upper bound on the encoded size in bytes, which is used to split batches.
    pub fn weight(&self) -> usize {
        let limits = self.lower_limits.iter().map(|limit| output_list::limit_name(&limit.kind));
        let names = self.file_names().map(RelPath::as_str).chain(limits);
        // The constants here and below allow for fixed-size fields and length prefixes.
        let outputs: usize = names.map(|name| name.len() + 64).sum();
        let failure = match &self.result {
            Err(
                Failure::InputMissing(name)
                | Failure::OutputMissing(name)
                | Failure::OutputUnchanged(name)
                | Failure::WroteOutside(name)
                | Failure::NoCheckpoint(name)
                | Failure::OutputGone(_, name),
            ) => name.as_str().len(),
            Err(Failure::NoInterpreter(name) | Failure::Denied(name)) => name.len(),
            Err(Failure::NotStored(destination, _)) => {
                destination.site.len() + destination.path.as_str().len()
            }
            Ok(()) | Err(_) => 0,
        };
        self.worker.len()
            + self.stdout.tail.len()
            + self.stderr.tail.len()
            + outputs
            + self.checkpoint().map_or(0, Checkpoint::weight)
            + failure
            + SiteDestination::weight_of(&self.stored_at)
            + self.killed_processes.len() * (NAME_BYTES_MAX + 2)
            + 320
    }

    /// Returns all stored files that the result refers to: outputs, long streams and the
    /// checkpoint.
    #[inline]
    pub fn files(&self) -> impl Iterator<Item = FileRef> + use<> {
        self.files_at(|_| true)
    }

    /// Returns the files that must travel to the master before it accepts the result: all files
    /// except the outputs that stay at the site.
    #[inline]
    pub fn travelling(&self) -> impl Iterator<Item = FileRef> + use<> {
        self.files_at(|location| !location.is_at_site())
    }

    /// Returns the outputs that stay in the site's cache, except for those that were already
    /// written to a destination in `stored_at`.
    pub fn staying(&self) -> impl Iterator<Item = FileRef> {
        let site_outputs = self.outputs.iter().filter(|output| output.location.is_at_site());
        let site_outputs = site_outputs
            .filter(|file| !self.stored_at.iter().any(|destination| destination.covers(file)));
        site_outputs.map(|output| output.file)
    }

    #[inline]
    fn files_at(&self, is_wanted: fn(OutputLocation) -> bool) -> std::vec::IntoIter<FileRef> {
        if self.has_no_files() {
            return Vec::new().into_iter();
        }
        let outputs = self.outputs.iter().filter(|output| is_wanted(output.location));
        // Outputs that were written directly to a shared directory are not in any store.
        let outputs = outputs.filter(|output| output.direct_number.is_none());
        let mut files: Vec<FileRef> = outputs.map(|output| output.file).collect();
        for CapturedStream { bytes, file, .. } in [&self.stdout, &self.stderr] {
            files.extend(file.map(|digest| FileRef { digest, bytes: *bytes }));
        }
        let checkpoint_files = self.checkpoint().into_iter().flat_map(Checkpoint::all_files);
        files.extend(checkpoint_files.map(|input| input.file));
        files.into_iter()
    }
}

/// The resources that an attempt used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// The wall-clock run time.
    pub wall: Span,
    /// CPU time, user and system.
    pub cpu: Span,
    /// The measured peak memory of all the attempt's processes together.
    pub rss_bytes_max: u64,
    /// Bytes read from files, pipes and sockets.
    pub read_bytes: u64,
    /// Bytes written to files, pipes and sockets.
    pub written_bytes: u64,
    /// The peak disk use, excluding inputs; 0 if not measured.
    pub disk_bytes: u64,
    /// The worker's x86-64 microarchitecture level, from 1 to 4. 0 if unknown or not applicable.
    pub processor_level: u8,
    /// The cores allocated to the attempt, in thousandths. Set only if the task's core count was
    /// changed while the attempt ran; otherwise 0.
    pub cores_milli: u32,
    /// When the attempt ended by the worker's clock, in milliseconds since 1970; 0 if unknown.
    pub ended_ms: u64,
}

tagged_fields!(ResourceUsage {
    fixed: [wall, cpu, rss_bytes_max, read_bytes, written_bytes, disk_bytes, processor_level],
    required: [],
    ignorable: [ended_ms, cores_milli],
});

/// The contents of a standard stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapturedStream {
    /// The total length of the stream.
    pub bytes: u64,
    /// The end of the stream, at most `limits::TAIL_BYTES_MAX` bytes.
    pub tail: Vec<u8>,
    /// The stored file with the whole stream, if the stream is longer than `tail`.
    pub file: Option<Digest>,
}

/// Stands for the failed task itself in [`Failure::OutputGone`]. No task has this number, and every
/// release can decode it, unlike a new kind of failure.
pub const OWN_OUTPUT: TaskId = TaskId(0);

/// The reason why an attempt that ran did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Failure {
    /// The program exited with this nonzero status.
    Exit(i32),
    /// The program was killed by this signal.
    Signal(i32),
    /// The attempt exceeded its time limit.
    TimeLimit,
    /// There is no such program at the worker.
    NotFound,
    /// The program exists but cannot be executed.
    NotExecutable,
    /// The program could not be started. The value is the `errno`.
    CannotStart(i32),
    /// The named input is missing.
    InputMissing(RelPath),
    /// The named required output is missing or is not a regular file.
    OutputMissing(RelPath),
    /// Streams or outputs exceeded their limit.
    TooMuchOutput,
    /// Too many attempts were lost: see `limits::LOSSES_PER_TASK_MAX`.
    LostTooOften,
    /// The attempt exceeded its limit for a resource.
    Exhausted { resource: Resource, measured: u64, limit: u64 },
    /// An input archive cannot be unpacked.
    BadArchive { name: RelPath, fault: ArchiveFault },
    /// The named required output already existed, and the task did not write it.
    OutputUnchanged(RelPath),
    /// The interpreter in the program's shebang line does not exist. The value is that line,
    /// without control characters.
    NoInterpreter(String),
    /// The attempt was cancelled while it ran, and told to exit.
    Cancelled,
    /// This predecessor did not end in the way that the dependency requires.
    Dependency(TaskId),
    /// The task repeatedly asked to be continued without changing the checkpoint files that match
    /// this pattern.
    NoCheckpoint(RelPath),
    /// The master does not have the required output of this predecessor. With [`OWN_OUTPUT`] in
    /// place of a predecessor, the task succeeded, but its output was lost before the delivery.
    OutputGone(TaskId, RelPath),
    /// The task's files did not fit on any worker or site that it tried. The value is a lower bound
    /// on their size in bytes.
    NoRoom(u64),
    /// The task ran in the user's directory, whose disk or quota was full when the task ended.
    DirectoryFull,
    /// The task has twice used up the time or the memory of a whole batch job. The value describes
    /// the last job.
    OutlastsJobs(crate::wire::JobEnd),
    /// The program succeeded, but an output could not be written to this destination.
    NotStored(Box<DataPlace>, crate::wire::WriteFailure),
    /// Two attempts may have written to the user's directory at the same time.
    Overlapped,
    /// The task was to return all files that it writes, and wrote this one above its directory.
    WroteOutside(RelPath),
    /// The program exited with status 0, although its confinement denied it this existing path.
    Denied(String),
}

/// The reason why an archive is not unpacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ArchiveFault {
    /// The file is not a plain or gzipped tar archive, or is truncated or inconsistent.
    Malformed,
    /// A name or link in the archive points outside the target directory.
    LeadsOut,
    /// An entry is not a file, directory or link, or uses an unsupported feature of the tar format.
    Irregular,
}

/// A limited resource of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// Bytes on disk in the sandbox.
    Disk,
    /// Files and directories in the sandbox.
    Files,
    /// Bytes of memory of all the task's processes.
    Memory,
    /// Concurrent processes.
    Processes,
}

/// The reason why an attempt ended without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Loss {
    /// The worker was told to shut down, or returned the attempt before starting it.
    Evicted,
    /// The link to the worker or foreman was down for too long.
    LinkLost,
    /// The worker or foreman reconnected without the attempt in its inventory.
    Forgotten,
    /// The attempt ran much longer than others of its category and was aborted.
    FastAbort,
    /// A helper process of the worker died.
    WorkerFault,
    /// The worker's disk was full, possibly because of the task.
    NoSpace,
    /// An input did not arrive.
    NotStaged,
    /// The worker or site refused the task. For example, the worker is drained, has too little time
    /// left, does not serve the submitter, cannot access the task's directory, or cannot start the
    /// process that runs the task's function call.
    #[serde(rename = "NoDirectory")]
    NotServed,
    /// The worker's host could not run any task.
    HostFault,
    /// The worker's disk was full, and not because of the task.
    DiskFull,
    /// The site or worker gave the lease back, for example for a task that was leased ahead, or
    /// because the worker's disk has stalled.
    Returned,
}

impl Loss {
    /// Every loss with its name in status and reports, in the order of the variants.
    pub const ALL: [(Loss, &'static str); 11] = [
        (Loss::Evicted, "evicted"),
        (Loss::LinkLost, "link"),
        (Loss::Forgotten, "forgotten"),
        (Loss::FastAbort, "fast_abort"),
        (Loss::WorkerFault, "worker_fault"),
        (Loss::NoSpace, "no_space"),
        (Loss::NotStaged, "not_staged"),
        (Loss::NotServed, "no_directory"),
        (Loss::HostFault, "host_fault"),
        // Shares the name of `NoSpace`, because scripts expect that name for every full disk.
        (Loss::DiskFull, "no_space"),
        (Loss::Returned, "evicted"),
    ];

    /// Returns whether this loss is charged against the task's loss limit, because the task may
    /// have caused it.
    ///
    /// `FastAbort` is not charged: a slow task gets more time with each abort, so the aborts
    /// eventually stop.
    pub fn is_charged(self) -> bool {
        match self {
            Loss::LinkLost
            | Loss::Forgotten
            | Loss::WorkerFault
            | Loss::NoSpace
            | Loss::NotStaged => true,
            Loss::Evicted
            | Loss::FastAbort
            | Loss::NotServed
            | Loss::HostFault
            | Loss::DiskFull
            | Loss::Returned => false,
        }
    }

    /// Sums loss counts by display name.
    pub fn count_by_name(losses: &BTreeMap<Loss, u64>) -> Vec<(String, u64)> {
        let mut counts: Vec<(String, u64)> = Vec::new();
        for (loss, count) in losses {
            match counts.iter_mut().find(|(name, _)| name == loss.as_str()) {
                Some((_, total)) => *total += count,
                None => counts.push((loss.as_str().to_owned(), *count)),
            }
        }
        counts
    }

    /// Returns the name shown in status and reports.
    pub fn as_str(self) -> &'static str {
        Loss::ALL[self as usize].1
    }
}

/// The label in status output and reports for attempts whose task was moved to another host.
pub const MOVED: &str = "moved";

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(crate::text::explanation_text::describe_loss(*self))
    }
}

/// The final record of a task; there is exactly one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub task: TaskId,
    pub kind: OutcomeKind,
    /// The number of attempts since the master last started.
    pub attempts: u32,
    /// The site of the accepted attempt; empty if there is none.
    pub site: Arc<str>,
    /// The directory for the outputs, if the submit named one.
    pub output_dir: Option<Arc<OutputDir>>,
    /// Set if an input was recomputed, and other tasks have read a different version of it.
    pub mixed_input: Option<Box<MixedInput>>,
}

/// Reports that a lost output was recomputed with different contents after a task had read it
/// (guarantee M10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MixedInput {
    /// The task that produced the outputs.
    pub producer: TaskId,
    /// The first task that read the output before it was lost.
    ///
    /// If no task read the lost output, this equals `producer`. The report then means that the
    /// producer has several outputs, some from its earlier attempt and some from the recomputation.
    pub earlier_reader: TaskId,
}

impl fmt::Display for MixedInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MixedInput { producer, earlier_reader } = self;
        write!(f, "an output of {producer} was lost and recomputed with different contents; ")?;
        if earlier_reader == producer {
            f.write_str("its other outputs come from the earlier attempt")
        } else {
            write!(f, "{earlier_reader} has read the earlier contents")
        }
    }
}

tagged_fields!(Outcome {
    fixed: [task, kind as "verdict", attempts, site],
    required: [],
    ignorable: [output_dir, mixed_input],
});

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutcomeKind {
    /// The master accepted the result of an attempt, which may be a success or a failure.
    Ran {
        #[serde(rename = "round")]
        attempt_no: AttemptNo,
        ran: Arc<RunResult>,
    },
    /// The task failed without an accepted result.
    GivenUp(Failure),
    Cancelled,
}

impl AttemptReport {
    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        match &self.end {
            AttemptEnd::Ran(ran) => ran.weight() + 32,
            AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => 32,
        }
    }
}

impl Outcome {
    /// Returns the accepted result, unless the task was given up or cancelled without one.
    pub fn run_result(&self) -> Option<&RunResult> {
        match &self.kind {
            OutcomeKind::Ran { ran, .. } => Some(ran),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
        }
    }

    /// Returns whether Bash ran the task's shell command in place of the default shell. For a task
    /// that has not started, returns `prefers_bash`.
    pub fn is_in_bash(&self, prefers_bash: bool) -> bool {
        match &self.kind {
            OutcomeKind::Ran { ran, .. } if ran.measured.wall.0 > 0 => ran.ran_in_bash,
            OutcomeKind::Ran { .. } | OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => {
                prefers_bash
            }
        }
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        let kind = match &self.kind {
            OutcomeKind::Ran { ran, .. } => ran.weight(),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => crate::limits::PATH_BYTES_MAX,
        };
        kind + self.site.len() + self.output_dir.as_ref().map_or(0, |dir| dir.weight()) + 96
    }

    /// Whether a user cancelled the task, before or while it ran.
    pub fn is_cancelled(&self) -> bool {
        match &self.kind {
            OutcomeKind::Cancelled => true,
            OutcomeKind::Ran { ran, .. } => ran.result == Err(Failure::Cancelled),
            OutcomeKind::GivenUp(_) => false,
        }
    }

    /// Whether the task is done, which means that it succeeded.
    pub fn is_done(&self) -> bool {
        matches!(&self.kind, OutcomeKind::Ran { ran, .. } if ran.result.is_ok())
    }
}

//! Results and outcomes. An attempt either produces a result or is lost, and a task has exactly one
//! outcome.

mod files;
mod lower_limit;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use files::{DropReason, DroppedFile, Packing, ReturnedFile};
pub use lower_limit::{LowerLimit, ProcessLimit};

use crate::digest::Digest;
use crate::ids::{AttemptNo, TaskId};
use crate::legacy::outputs::{self as output_list, ListLayout};
use crate::limits::NAME_BYTES_MAX;
use crate::path::RelPath;
use crate::submit::OutputDir;
use crate::tagged_fields;
use crate::task::{
    Basis, Checkpoint, DataPlace, FileRef, OutputLocation, SiteDestination, ThinVec,
};
use crate::time::Span;

/// The report of the end of an attempt, sent from child to parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptReport {
    /// The task, of the master that the frame names.
    pub task: TaskId,
    /// The number of the attempt.
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
    /// Its end.
    pub end: AttemptEnd,
}

/// The end of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptEnd {
    /// The command was run, or could not be started for a reason that repeating does not change.
    Ran(Arc<RunResult>),
    /// The attempt was lost without a result. The task needs another one.
    Lost(Loss),
    /// The attempt was lost because its files do not fit on the child's disk, even without other
    /// tasks. The value is a lower bound on their size in bytes.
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
/// In this and related identifiers, "run" means the execution of an attempt, not an invocation of
/// `muster run`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunResult {
    /// Success, or what failed.
    pub result: Result<(), Failure>,
    /// The name of the worker that ran it.
    pub worker: String,
    /// The resources that it used.
    pub measured: ResourceUsage,
    /// Its standard output.
    pub stdout: CapturedStream,
    /// Its standard error.
    pub stderr: CapturedStream,
    /// The returned outputs.
    pub outputs: Vec<ReturnedFile>,
    /// Some of what it has written and is not returned.
    pub dropped_files: ThinVec<DroppedFile>,
    /// The limits of the worker that are lower than the user's, if it ran in the user's directory.
    pub lower_limits: ThinVec<LowerLimit>,
    /// Lets a decoded result be encoded to the same bytes. The default for a new one.
    pub list_layout: ListLayout,
    /// What it leaves for the next attempt, if its task has checkpoints and it was interrupted.
    pub interruption: Option<Box<Interruption>>,
    /// The worker's site, if its foreman is below another.
    pub site: Option<Box<str>>,
    /// The results of predecessors that it has followed, if its task was leased ahead.
    pub basis: Basis,
    /// Whether its template prefers bash, and its line ran there. Earlier releases use `sh`.
    pub ran_in_bash: bool,
    /// The names of some processes that still ran when the task ended, and were killed.
    pub killed_processes: ThinVec<String>,
    /// The number of times that its task was moved from a host that could not run it.
    pub moves: u8,
    /// Whether it has failed at a host where tasks of its kind work.
    pub kind_works_here: bool,
    /// Whether it has failed in a user namespace that it had only for an overlay of its inputs.
    pub failed_in_user_namespace: bool,
    /// The destinations to which its outputs have been written. The master sets it.
    pub stored_at: ThinVec<SiteDestination>,
    /// Checksums of the worker's venv, conda environment and modules. Each is 0 if it has none.
    pub environment: [u16; 3],
}

/// The end of an attempt that was stopped, reached its time limit, or asked to be continued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    /// The new snapshot; none if the previous one stays.
    pub checkpoint: Option<Checkpoint>,
}

tagged_fields!(RunResult {
    fixed: [
        result, worker, measured, stdout, stderr,
        outputs + [dropped_files, lower_limits, list_layout] via output_list
    ],
    required: [interruption],
    ignorable: [
        site, basis, ran_in_bash, killed_processes, moves, kind_works_here,
        failed_in_user_namespace, stored_at, environment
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
            list_layout: ListLayout::default(),
            interruption: None,
            site: None,
            basis: Basis::default(),
            ran_in_bash: false,
            killed_processes: ThinVec::new(),
            moves: 0,
            kind_works_here: false,
            failed_in_user_namespace: false,
            environment: [0; 3],
            stored_at: Default::default(),
        }
    }

    /// Returns the snapshot that the attempt has made.
    #[inline]
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.interruption.as_ref()?.checkpoint.as_ref()
    }

    /// Whether this is the report of an overlap, which must reach the master even if its attempt is cancelled.
    pub fn has_overlapped(&self) -> bool {
        self.result == Err(Failure::Overlapped)
    }

    /// Whether the attempt asks to be continued or was stopped. Only tasks with checkpoints go on.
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
        let dropped = self.dropped_files.iter().map(|it| &it.name);
        self.outputs.iter().map(|it| &it.name).chain(dropped)
    }

    /// Returns the names of the files that were dropped for `reason`.
    pub fn dropped_names(&self, reason: DropReason) -> impl Iterator<Item = &RelPath> {
        let dropped = self
            .dropped_files
            .iter()
            .filter(move |it| it.reason == reason);
        dropped.map(|it| &it.name)
    }

    /// Returns the number of files and limits, which share `limits::FILES_PER_TASK_MAX`.
    pub fn listed_count(&self) -> usize {
        self.outputs.len() + self.dropped_files.len() + self.lower_limits.len()
    }

    /// Returns a cheap upper bound on the encoded size in bytes, which is used to split batches.
    pub fn weight(&self) -> usize {
        let limits = self
            .lower_limits
            .iter()
            .map(|it| output_list::limit_name(&it.kind));
        let names = self.file_names().map(RelPath::as_str).chain(limits);
        let outputs: usize = names.map(|name| name.len() + 64).sum();
        let failure = match &self.result {
            Err(
                Failure::InputMissing(name)
                | Failure::OutputMissing(name)
                | Failure::OutputUnchanged(name)
                | Failure::NoCheckpoint(name)
                | Failure::OutputGone(_, name),
            ) => name.as_str().len(),
            Err(Failure::NoInterpreter(name)) => name.len(),
            Err(Failure::NotStored(place, _)) => place.site.len() + place.path.as_str().len(),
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

    /// Every file of the result that is in a store: outputs, long streams and the checkpoint.
    #[inline]
    pub fn files(&self) -> impl Iterator<Item = FileRef> + use<> {
        self.files_at(|_| true)
    }

    /// Returns the files that a master downloads before it accepts the result, which excludes
    /// outputs that stay at the site.
    #[inline]
    pub fn travelling(&self) -> impl Iterator<Item = FileRef> + use<> {
        self.files_at(|location| !location.is_at_site())
    }

    /// Outputs that stay in the cache of their site, because they are in no storage.
    pub fn staying(&self) -> impl Iterator<Item = FileRef> {
        let staying = self.outputs.iter().filter(|it| it.location.is_at_site());
        let staying = staying.filter(|file| !self.stored_at.iter().any(|it| it.covers(file)));
        staying.map(|output| output.file)
    }

    #[inline]
    fn files_at(&self, is_wanted: fn(OutputLocation) -> bool) -> std::vec::IntoIter<FileRef> {
        if self.has_no_files() {
            return Vec::new().into_iter();
        }
        let outputs = self.outputs.iter().filter(|it| is_wanted(it.location));
        let outputs = outputs.filter(|it| it.direct_number.is_none());
        let mut files: Vec<FileRef> = outputs.map(|output| output.file).collect();
        for CapturedStream { bytes, file, .. } in [&self.stdout, &self.stderr] {
            files.extend(file.map(|digest| FileRef {
                digest,
                bytes: *bytes,
            }));
        }
        let saved = self
            .checkpoint()
            .into_iter()
            .flat_map(Checkpoint::all_files);
        files.extend(saved.map(|input| input.file));
        files.into_iter()
    }
}

/// The resources that an attempt used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// From start to end.
    pub wall: Span,
    /// CPU time, user and system.
    pub cpu: Span,
    /// The most memory that its processes had together, as far as it was measured, in bytes.
    pub rss_bytes_max: u64,
    /// Bytes that its processes have read, from files, pipes and sockets.
    pub read_bytes: u64,
    /// Bytes that they have written.
    pub written_bytes: u64,
    /// The most disk space that it had, without its inputs; 0 if it was not measured.
    pub disk_bytes: u64,
    /// The level of the worker's CPU, from 1 to 4 on x86-64; 0 if it has none or is not known.
    pub processor_level: u8,
    /// The attempt's cores in thousandths, if an update changed the task's cores while it ran; otherwise 0.
    pub cores_milli: u32,
    /// Its end by the worker's clock, in milliseconds since 1970; 0 if it is not known.
    pub ended_ms: u64,
}

tagged_fields!(ResourceUsage {
    fixed: [
        wall,
        cpu,
        rss_bytes_max,
        read_bytes,
        written_bytes,
        disk_bytes,
        processor_level
    ],
    required: [],
    ignorable: [ended_ms, cores_milli],
    json: crate::legacy::outcome::Measured,
});

/// The contents of a standard stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapturedStream {
    /// Bytes written in all.
    pub bytes: u64,
    /// The last of them, at most `limits::TAIL_BYTES_MAX`.
    pub tail: Vec<u8>,
    /// All of them, if they are more than the tail.
    pub file: Option<Digest>,
}

/// The reason why an attempt that ran did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Failure {
    /// It ended with this code, not 0.
    Exit(i32),
    /// A signal ended it.
    Signal(i32),
    /// It ran longer than its limit.
    TimeLimit,
    /// There is no such program at the worker.
    NotFound,
    /// The program is there but cannot be executed.
    NotExecutable,
    /// The program could not be started, for the system's error number given.
    CannotStart(i32),
    /// An input is missing: its name.
    InputMissing(RelPath),
    /// A required output was not there or is no regular file: its name.
    OutputMissing(RelPath),
    /// Streams or outputs exceeded their limit.
    TooMuchOutput,
    /// It was lost too often: see `limits::LOSSES_PER_TASK_MAX`.
    LostTooOften,
    /// It occupied more of a resource than it may.
    Exhausted {
        /// The resource.
        resource: Resource,
        /// The measured amount.
        measured: u64,
        /// The limit.
        limit: u64,
    },
    /// An input that is to be unpacked cannot be.
    BadArchive {
        /// Its name.
        name: RelPath,
        /// The error.
        fault: ArchiveFault,
    },
    /// It did not write a required output, which was there before: its name.
    OutputUnchanged(RelPath),
    /// The interpreter that the program's first line names does not exist: that line, without control characters.
    NoInterpreter(String),
    /// It was cancelled while it ran, and told to exit.
    Cancelled,
    /// It was to run after this task, which did not do what was needed.
    Dependency(TaskId),
    /// It asked to be continued again and again, and did not change the files of this pattern.
    NoCheckpoint(RelPath),
    /// It needs this output of this task, which the master does not have.
    OutputGone(TaskId, RelPath),
    /// The task's files did not fit on any worker or site that it tried. The value is a lower bound
    /// on their size in bytes.
    NoRoom(u64),
    /// It ran in the user's directory, whose disk or quota was full at its end.
    DirectoryFull,
    /// It has twice used up the time or the memory of a whole batch job. This is the last of them.
    OutlastsJobs(crate::wire::JobEnd),
    /// It has succeeded, but an output could not be written to this place.
    NotStored(Box<DataPlace>, crate::wire::WriteFailure),
    /// Two attempts may have written to the user's directory at the same time.
    Overlapped,
}

/// The reason why an archive is not unpacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ArchiveFault {
    /// It is not a tar archive, compressed by gzip or not, or is cut short, or contradicts itself.
    Malformed,
    /// A name or a link in it leads out of the directory it is unpacked in.
    LeadsOut,
    /// It has an entry that is neither file, directory nor link, or a file that is not stored as a whole.
    Irregular,
}

/// A limited resource of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// Bytes on the disk, in its sandbox.
    Disk,
    /// Files and directories in its sandbox.
    Files,
    /// Bytes of memory, of all its processes.
    Memory,
    /// Processes at once.
    Processes,
}

/// The reason why an attempt brought no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Loss {
    /// The worker was told to leave, or has returned it before it began.
    Evicted,
    /// The link to its worker or foreman was lost for too long.
    LinkLost,
    /// Its worker or foreman reconnected without it.
    Forgotten,
    /// It ran much longer than others of its category and was aborted.
    FastAbort,
    /// A helper process of the worker died.
    WorkerFault,
    /// The worker's disk was full.
    NoSpace,
    /// An input did not arrive.
    NotStaged,
    /// The worker or site does not run such tasks: it does not see their directory, does not serve who submitted them,
    /// cannot run their server, is drained, or ends before they would.
    #[serde(rename = "NoDirectory")]
    NotServed,
    /// The worker's host could not run any task.
    HostFault,
    /// The worker's disk was full, and not because of the task.
    DiskFull,
    /// It was leased ahead, and its site has returned it before it began.
    Returned,
}

impl Loss {
    /// Every loss with its name in status and reports.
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
        // The name of `NoSpace`, which programs read for every full disk.
        (Loss::DiskFull, "no_space"),
        (Loss::Returned, "evicted"),
    ];

    /// Whether the task may have caused this loss. A task is given up after too many such losses.
    ///
    /// A straggler gets more time with each abort, so aborts come to an end by themselves.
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

    /// Returns the numbers of losses by name.
    pub fn count_by_name(losses: &BTreeMap<Loss, u64>) -> Vec<(String, u64)> {
        let mut counts: Vec<(String, u64)> = Vec::new();
        for (loss, count) in losses {
            match counts.iter_mut().find(|(name, _)| name == loss.as_str()) {
                Some((_, known)) => *known += count,
                None => counts.push((loss.as_str().to_owned(), *count)),
            }
        }
        counts
    }

    /// Its name in status and reports.
    pub fn as_str(self) -> &'static str {
        Loss::ALL[self as usize].1
    }
}

/// The name, in status and reports, of attempts whose task has moved to another host.
pub const MOVED: &str = "moved";

/// Displays the reason as a text.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(crate::text::explanation_text::describe_loss(*self))
    }
}

/// The final record of a task; there is exactly one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The task.
    pub task: TaskId,
    /// The result.
    pub kind: OutcomeKind,
    /// The number of attempts that were made in this epoch.
    pub attempts: u32,
    /// The site of the attempt that counted; empty if none did.
    pub site: Arc<str>,
    /// The directory for its outputs, if its submit has named one.
    pub output_dir: Option<Arc<OutputDir>>,
    /// An input of which other tasks have read other bytes.
    pub mixed_input: Option<Box<MixedInput>>,
}

/// Outputs that were lost and computed again with other bytes, after a task had read them (M10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MixedInput {
    /// The task that made them.
    pub producer: TaskId,
    /// The first task that has read the earlier bytes; the producer if only its own other outputs rest on them.
    pub earlier_reader: TaskId,
}

impl fmt::Display for MixedInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MixedInput {
            producer,
            earlier_reader,
        } = self;
        write!(
            f,
            "an output of {producer} was lost and recomputed with different contents; "
        )?;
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

/// The result of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutcomeKind {
    /// An attempt ran and counts, successful or not.
    Ran {
        /// The number of the attempt.
        #[serde(rename = "round")]
        attempt_no: AttemptNo,
        /// Its results.
        ran: Arc<RunResult>,
    },
    /// It failed without a run that counts.
    GivenUp(Failure),
    /// It was cancelled.
    Cancelled,
}

impl AttemptReport {
    /// An upper bound of its bytes on the wire.
    pub fn weight(&self) -> usize {
        match &self.end {
            AttemptEnd::Ran(ran) => ran.weight() + 32,
            AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => 32,
        }
    }
}

impl Outcome {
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

    /// An upper bound of its bytes on the wire.
    pub fn weight(&self) -> usize {
        let kind = match &self.kind {
            OutcomeKind::Ran { ran, .. } => ran.weight(),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => crate::limits::PATH_BYTES_MAX,
        };
        kind + self.site.len() + self.output_dir.as_ref().map_or(0, |dir| dir.weight()) + 96
    }

    /// Whether a user cancelled the task, before it ran or meanwhile.
    pub fn is_cancelled(&self) -> bool {
        match &self.kind {
            OutcomeKind::Cancelled => true,
            OutcomeKind::Ran { ran, .. } => ran.result == Err(Failure::Cancelled),
            OutcomeKind::GivenUp(_) => false,
        }
    }

    /// Whether the task succeeded.
    pub fn is_done(&self) -> bool {
        matches!(&self.kind, OutcomeKind::Ran { ran, .. } if ran.result.is_ok())
    }
}

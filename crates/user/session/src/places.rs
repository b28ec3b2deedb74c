//! Chooses the file names for downloaded results, so that they do not overwrite the user's edits or
//! other results.
//!
//! The downloader calls `ResultPlaces::choose` for each file, for commands, libraries and workflows
//! alike. If the name is taken, `choose` finds out which tasks have returned that path, and the
//! `replacement` module decides which of the two files keeps the name. The other file gets its task
//! number as a suffix, for example `result.txt.t2`.

pub mod origin;
mod renamed;
mod replacement;
pub(crate) mod temporary_files;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use muster_host::clock::wall_ms;
use muster_proto::outcome::OutputModes;
use muster_proto::sync::Locked as _;
use muster_proto::task::{FileAttributes, FileRef};
use muster_proto::task_set::TaskRange;
use muster_proto::{Digest, RelPath, TaskId};
use muster_study::digest::truncate_digest;
use muster_study::dirs;
use muster_study::file_time::{FileTime, file_system_time};
use muster_study::records::deliveries::{Delivery, DeliveryFinder};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};

use origin::{FileAtSubmit, TaskOrigin};
pub use renamed::{RenameReason, RenamedResult, display_path};
use replacement::{Collision, Verdict};

/// Tracks the results that a command or queue has written, and the results that it could not write
/// to the requested paths.
///
/// A file of a task without an origin, such as its standard output, overwrites any existing file.
#[derive(Debug, Default)]
pub struct ResultPlaces {
    /// The file system's time when the command started, for tasks whose submit time is unknown.
    started_at: FileTime,
    /// Whether a failed transfer is an error. If not, it fails only the affected task.
    pub(crate) stops_at_errors: bool,
    /// The directory in which local workers leave direct outputs.
    direct_dir: Option<PathBuf>,
    inner: Mutex<PlacementState>,
}

#[derive(Debug, Default)]
struct PlacementState {
    /// The tasks of the current batch of downloads.
    origins: HashMap<TaskId, Arc<TaskOrigin>>,
    /// The direct predecessors of the latest tasks that have any.
    predecessors: BTreeMap<TaskId, Vec<TaskRange>>,
    /// Finds the deliveries of other commands. Loaded lazily.
    deliveries: Option<DeliveryFinder>,
    /// Whether `deliveries` was created before the current batch, and so may lack some.
    has_old_deliveries: bool,
    /// The most recently written results.
    recent_results: HashMap<FileKey, WrittenResults>,
    /// The contents of `recent_results` when it was last full. Even older results are forgotten,
    /// but still protected: they are found in the records, or else count as the user's edits.
    older_results: HashMap<FileKey, WrittenResults>,
    /// The directories from which leftover temporary files have been removed.
    cleaned_dirs: HashSet<(u64, u64)>,
    /// The files written for each task, until `take_files` removes them.
    files: HashMap<TaskId, TaskFiles>,
    notes: ResultNotes,
}

/// What the delivery of one task has written.
#[derive(Debug, Default)]
pub struct TaskFiles {
    pub placed: Vec<PlacedFile>,
    /// The results that have got another name: the task's own, and those that have made way for it.
    pub renamed: Vec<RenamedResult>,
}

/// A result file to write, with its metadata.
#[derive(Clone, Debug)]
pub struct ResultFile {
    pub target: DownloadTarget,
    /// The task that produced the file.
    pub task: TaskId,
    /// The file's permissions and time, or `None` to use the defaults for a new file.
    pub attributes: Option<FileAttributes>,
    pub modes: OutputModes,
    /// The local path, if the file is a direct output: a local worker left it on this host instead
    /// of sending it to the master.
    pub direct_path: Option<PathBuf>,
}

/// A file to download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DownloadTarget {
    /// The path relative to the target directory.
    pub name: RelPath,
    pub file: FileRef,
    pub executable: bool,
}

/// A result that was written.
#[derive(Clone, Debug)]
pub struct PlacedFile {
    pub path: PathBuf,
    /// The first 64 bits of the file's digest; 0 for a directory.
    pub digest: u64,
    /// The length of a regular file that has its final name. `None` for a directory, a symbolic
    /// link, or a file that could not be renamed.
    pub bytes: Option<u64>,
    /// The requested path, if the result was renamed although it stands for that path in a resume.
    pub requested_path: Option<PathBuf>,
}

/// The last results that this process has delivered for one path.
#[derive(Clone, Debug, Default)]
struct WrittenResults {
    placed: Option<Delivery>,
    renamed: Option<Delivery>,
}

/// A result that is about to get its name.
struct Incoming<'a> {
    dir: BorrowedFd<'a>,
    name: &'a [u8],
    path: &'a Path,
    origin: &'a TaskOrigin,
    digest: u64,
}

/// A directory's device and inode, and a name in it.
type FileKey = (u64, u64, Vec<u8>);

/// Maximum number of entries in each table of `PlacementState` (about 50 MB in all).
const RECENT_RESULTS_MAX: usize = 100_000;

/// Notes about results for the user.
#[derive(Clone, Debug, Default)]
pub struct ResultNotes {
    /// Results that could not be written.
    pub unplaced: Vec<UnplacedResult>,
    /// Outputs that were left out: sockets, pipes, devices, and symbolic links that point outside
    /// a task's directory.
    pub left_out: Vec<String>,
    /// The limits that were lower for an `--in-place` task than they are in this process.
    pub lower_limits: BTreeSet<WorkerUlimit>,
}

/// A resource limit (`ulimit`) on a worker's host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkerUlimit {
    pub worker: String,
    /// The name of the limit, for example "open files".
    pub limit: String,
    pub value: u64,
}

/// A result that could not be written.
#[derive(Clone, Debug)]
pub struct UnplacedResult {
    pub task: TaskId,
    /// The requested path.
    pub path: PathBuf,
    pub file: ResultFile,
    /// The error message.
    pub error: String,
    pub cause: UnplacedCause,
}

/// The reason why a result was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnplacedCause {
    /// The file could not be transferred, or written on this host.
    NotWritten,
    /// The master cannot read the file for now.
    Unreadable,
    /// The master has lost the file, so the task counts as failed.
    Lost,
}

impl ResultPlaces {
    /// Creates the tracker for a command that downloads results into `dir`.
    pub fn begin(dir: &Path) -> ResultPlaces {
        ResultPlaces { started_at: file_system_time(dir), ..ResultPlaces::default() }
    }

    /// Sets the directory in which local workers leave direct outputs.
    #[must_use]
    pub fn with_direct_dir(self, direct_dir: Option<PathBuf>) -> ResultPlaces {
        ResultPlaces { direct_dir, ..self }
    }

    /// Returns the path of a direct output.
    pub(crate) fn direct_path(&self, number: u64) -> Option<PathBuf> {
        let dir = self.direct_dir.as_deref()?;
        Some(muster_proto::task::direct_output_path(dir, number))
    }

    /// Sets the origins of the tasks in the next batch of downloads.
    pub fn set_origins(&self, origins: HashMap<TaskId, Arc<TaskOrigin>>) {
        let mut state = self.inner.locked();
        for (task, origin) in origins.iter().filter(|(_, one)| !one.source.predecessors.is_empty())
        {
            state.predecessors.insert(*task, origin.source.predecessors.clone());
            if state.predecessors.len() > RECENT_RESULTS_MAX {
                state.predecessors.pop_first();
            }
        }
        state.has_old_deliveries = state.deliveries.is_some();
        state.origins = origins;
    }

    /// Removes and returns the paths of a task's results.
    pub fn take_files(&self, task: TaskId) -> TaskFiles {
        self.inner.locked().files.remove(&task).unwrap_or_default()
    }

    /// Records a directory that a task has returned.
    pub(crate) fn add_directory(&self, task: TaskId, path: PathBuf) {
        let file = PlacedFile { path, digest: 0, bytes: None, requested_path: None };
        self.inner.locked().files.entry(task).or_default().placed.push(file);
    }

    /// Records the length of the regular file that has just been renamed to the name that
    /// [`ResultPlaces::choose`] last returned for `task`.
    pub(crate) fn set_last_file_bytes(&self, task: TaskId, bytes: u64) {
        let mut state = self.inner.locked();
        if let Some(file) = state.files.get_mut(&task).and_then(|files| files.placed.last_mut()) {
            file.bytes = Some(bytes);
        }
    }

    /// Updates the notes for the user.
    pub fn note(&self, change: impl FnOnce(&mut ResultNotes)) {
        change(&mut self.inner.locked().notes);
    }

    /// Removes and returns the results that could not be written.
    pub fn take_unplaced(&self) -> Vec<UnplacedResult> {
        std::mem::take(&mut self.inner.locked().notes.unplaced)
    }

    /// Returns a copy of the notes collected so far.
    pub fn notes(&self) -> ResultNotes {
        self.inner.locked().notes.clone()
    }

    /// Chooses the name in `dir` for a result whose requested name is `name`. `path` is the full
    /// path, for messages and records.
    pub(crate) fn choose(
        &self,
        dir: BorrowedFd<'_>,
        name: &[u8],
        path: &Path,
        task: TaskId,
        digest: Digest,
    ) -> io::Result<Vec<u8>> {
        let mut state = self.inner.locked();
        let Some(origin) = state.origins.get(&task).cloned() else {
            return Ok(name.to_vec());
        };
        // Identify the directory by device and inode, because symbolic links can give it several
        // paths.
        let (device, inode) = muster_store::publish::device_and_inode(dir)?;
        if state.cleaned_dirs.insert((device, inode)) {
            temporary_files::remove_leftovers(dir, |task| state.origins.contains_key(&task));
        }
        let key = (device, inode, name.to_vec());
        let mut written = state.take_written(&key);
        let incoming =
            Incoming { dir, name, path, origin: &origin, digest: truncate_digest(digest) };
        let verdict = state.judge(&incoming, &written, self.started_at);
        let delivery = Some(Delivery {
            source: Arc::clone(&origin.source),
            digest: incoming.digest,
            at_ms: wall_ms(),
            sibling_files: Arc::default(),
        });
        match verdict {
            Verdict::Keep(_) => written.renamed = delivery,
            // The file stays a successful result if an unsuccessful task returns the same contents.
            Verdict::Replace
                if !origin.source.has_succeeded
                    && written.placed.as_ref().is_some_and(|old| old.digest == incoming.digest) => {
            }
            Verdict::Replace | Verdict::MoveAside(_) => written.placed = delivery,
        }
        state.recent_results.insert(key, written);
        state.apply(verdict, &incoming)
    }
}

impl PlacementState {
    /// Removes and returns what this process has written to a path, and keeps the tables bounded.
    fn take_written(&mut self, key: &FileKey) -> WrittenResults {
        if self.recent_results.len() >= RECENT_RESULTS_MAX {
            self.older_results = std::mem::take(&mut self.recent_results);
            self.cleaned_dirs.clear();
        }
        let recent = self.recent_results.remove(key);
        recent.or_else(|| self.older_results.remove(key)).unwrap_or_default()
    }

    /// Decides what happens to the file that has the result's name.
    fn judge(
        &mut self,
        incoming: &Incoming<'_>,
        written: &WrittenResults,
        started_at: FileTime,
    ) -> Verdict {
        let mut found = stat(incoming.dir, incoming.name);
        while let Some(before) = found.filter(|_| !incoming.origin.is_watched(incoming.path)) {
            let is_changed = incoming.origin.has_changed(incoming.path, &before, started_at);
            let verdict = self.judge_existing(incoming, written, &before, is_changed);
            if verdict == Verdict::Keep(RenameReason::Edited) && self.has_old_deliveries {
                // Another command may have delivered the file since the records were read.
                self.has_old_deliveries = false;
                self.deliveries = None;
                continue;
            }
            // Reading the file and the records takes time, in which the file may change again.
            found = stat(incoming.dir, incoming.name);
            if matches!(verdict, Verdict::Keep(_))
                || found.as_ref().map(FileAtSubmit::of) == Some(FileAtSubmit::of(&before))
            {
                return verdict;
            }
        }
        Verdict::Replace
    }

    fn judge_existing(
        &mut self,
        incoming: &Incoming<'_>,
        written: &WrittenResults,
        stat: &Stat,
        is_changed: bool,
    ) -> Verdict {
        let Incoming { origin, digest, .. } = *incoming;
        let source = &origin.source;
        // In the usual rerun, only a result of this run or a later one could be worth keeping.
        let is_plain_rerun = !is_changed && source.has_succeeded && !origin.is_from_elsewhere;
        if is_plain_rerun && source.row.is_none() {
            return Verdict::Replace;
        }
        let first_run = if is_plain_rerun { source.run() } else { 0 };
        let path = std::path::absolute(incoming.path).unwrap_or_default();
        if self.deliveries.is_none() {
            self.deliveries = dirs::state().ok().map(|state| DeliveryFinder::new(&state));
        }
        // Ignore unreadable records, because files are then still protected by their change times.
        let recorded = (self.deliveries.as_mut())
            .and_then(|finder| finder.read(path.parent()?, first_run).ok());
        let recorded = recorded.into_iter().flat_map(|recorded| recorded.versions_of(&path));
        let versions = written.placed.iter().chain(&written.renamed).chain(recorded);
        let versions = Vec::from_iter(versions.filter(|version| version.source.run() >= first_run));
        if is_plain_rerun && versions.is_empty() {
            return Verdict::Replace;
        }
        Collision {
            path: &path,
            origin,
            digest,
            contents: read_digest(incoming.dir, incoming.name, stat),
            is_changed,
            versions: &versions,
            predecessors: &self.predecessors,
        }
        .decide()
    }

    /// Records the result, renames the existing file if necessary, and returns the result's name.
    fn apply(&mut self, verdict: Verdict, incoming: &Incoming<'_>) -> io::Result<Vec<u8>> {
        let Incoming { dir, path, digest, .. } = *incoming;
        let task = incoming.origin.source.task;
        let mut name = incoming.name.to_vec();
        let mut file = PlacedFile { path: path.into(), digest, bytes: None, requested_path: None };
        match verdict {
            Verdict::Replace => {}
            Verdict::Keep(reason) => {
                let renamed;
                (name, renamed) = incoming.rename(task, Some(digest), reason);
                file.path.clone_from(&renamed.path);
                if !matches!(reason, RenameReason::Conflict(_) | RenameReason::Unsuccessful) {
                    file.requested_path = Some(path.into());
                }
                self.files.entry(task).or_default().renamed.push(renamed);
            }
            Verdict::MoveAside(other) => {
                let (new_name, renamed) = incoming.rename(other, None, RenameReason::LaterTask);
                rustix::fs::renameat(dir, incoming.name, dir, &*new_name)?;
                // If the other task is in this batch, its record and its result get the new path.
                let others =
                    self.files.get_mut(&other).into_iter().flat_map(|files| &mut files.placed);
                let mut reporter = task;
                for moved in others.filter(|moved| moved.path == path) {
                    moved.requested_path =
                        Some(std::mem::replace(&mut moved.path, renamed.path.clone()));
                    reporter = other;
                }
                self.files.entry(reporter).or_default().renamed.push(renamed);
            }
        }
        self.files.entry(task).or_default().placed.push(file);
        Ok(name)
    }
}

impl Incoming<'_> {
    /// Finds another name for a file of `task`. The name is free, or has the contents `digest`
    /// already. Task numbers repeat between masters, so `out.t1` may be followed by `out.t1.2`.
    fn rename(
        &self,
        task: TaskId,
        digest: Option<u64>,
        reason: RenameReason,
    ) -> (Vec<u8>, RenamedResult) {
        let mut name = [self.name, format!(".{task}").as_bytes()].concat();
        let mut count = 1;
        while let Some(taken) = stat(self.dir, &name)
            && (digest.is_none() || read_digest(self.dir, &name, &taken) != digest)
        {
            count += 1;
            name = [self.name, format!(".{task}.{count}").as_bytes()].concat();
        }
        // If the path is a symbolic link of the user's, the file is beside the link's target.
        let is_followed = stat(self.dir, self.name).is_some_and(|existing| !is_link(&existing));
        let target = (is_followed && self.path.is_symlink()).then(|| self.path.canonicalize().ok());
        let beside = target.flatten().unwrap_or_else(|| self.path.into());
        let path = beside.with_file_name(OsStr::from_bytes(&name));
        (name, RenamedResult { task, requested_path: self.path.into(), path, reason })
    }
}

fn stat(dir: BorrowedFd<'_>, name: &[u8]) -> Option<Stat> {
    rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()
}

fn is_link(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_symlink()
}

/// Returns the truncated digest of a regular file's contents, or of a symbolic link's target.
fn read_digest(dir: BorrowedFd<'_>, name: &[u8], stat: &Stat) -> Option<u64> {
    let hash = if is_link(stat) {
        blake3::hash(rustix::fs::readlinkat(dir, name, Vec::new()).ok()?.as_bytes())
    } else if FileType::from_raw_mode(stat.st_mode).is_file() {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(dir, name, flags, Mode::empty()).ok()?);
        blake3::Hasher::new().update_reader(file).ok()?.finalize()
    } else {
        return None;
    };
    Some(truncate_digest(Digest(*hash.as_bytes())))
}

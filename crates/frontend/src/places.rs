//! Chooses the file names for downloaded results, so that they do not overwrite the user's edits or
//! other results.
//!
//! The downloader calls `ResultPlaces::choose` for each file. If the name is taken, `choose` finds
//! out which task wrote the existing file, and the `replacement` module decides which of the two
//! files keeps the name. The other file gets its task number as a suffix, for example
//! `result.txt.t2`, and the user gets a note.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_history::digest::truncate_digest;
use muster_history::dirs;
use muster_history::file_time::{FileTime, change_time, end_of_ms, file_system_time, is_after};
use muster_history::records::deliveries::{Delivery, DeliveryFinder, ResultSource};
use muster_proto::outcome::OutputModes;
use muster_proto::task::{FileAttributes, FileRef};
use muster_proto::{Digest, RelPath, TaskId};
use muster_transport::clock::wall_ms;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};

use crate::places::replacement::{ExistingFile, Provenance, TaskOrigin, Verdict, decide, is_later};

/// Tracks the results that a command has written, and the results that it could not write to the
/// requested paths.
///
/// With `default`, results always overwrite existing files.
#[derive(Debug, Default)]
pub struct ResultPlaces {
    /// The file system's time when the command started. Files that changed later count as edited by
    /// the user.
    started_at: Option<FileTime>,
    /// Whether existing files are protected. If not, a conflict is only noted.
    pub(crate) protects_files: bool,
    /// Whether a failed transfer is an error. If not, it fails only the affected task.
    pub(crate) stops_at_errors: bool,
    /// The directory in which local workers leave direct outputs.
    direct_dir: Option<PathBuf>,
    inner: Mutex<PlacementState>,
}

#[derive(Debug, Default)]
struct PlacementState {
    /// When and where each task of the current batch of downloads was submitted.
    origins: HashMap<TaskId, TaskOrigin>,
    /// Finds the deliveries of earlier runs. Loaded lazily.
    deliveries: Option<DeliveryFinder>,
    /// The most recently written results.
    recent_results: HashMap<FileKey, WrittenResult>,
    /// The contents of `recent_results` when it was last full. Even older results are forgotten,
    /// but still protected: they were written after `started_at`, so they count as user edits.
    older_results: HashMap<FileKey, WrittenResult>,
    /// The files written for each task, until `take_files` removes them.
    files: HashMap<TaskId, Vec<PlacedFile>>,
    notes: ResultNotes,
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
    /// The requested path, if the result was renamed to protect a file that this command did not
    /// write.
    pub requested_path: Option<PathBuf>,
    /// What the result has overwritten, if that would otherwise have been protected.
    pub overwritten: Option<Overwritten>,
}

/// A file that a result has overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwritten {
    /// A file that was changed after the task had been submitted.
    Edit,
    /// The result of a concurrent task, with its [`TaskOrigin::label`].
    ResultOf(u64),
}

#[derive(Clone, Copy, Debug)]
struct WrittenResult {
    task: TaskId,
    digest: Digest,
    source: Option<ResultSource>,
    provenance: Provenance,
    label: u64,
    written_at: FileTime,
    /// Whether a conflict between two tasks has already been noted for this file.
    has_conflict: bool,
}

/// A directory's device and inode, and a name in it.
type FileKey = (u64, u64, Vec<u8>);

/// Maximum number of overwritten files that a note lists.
const REPLACED_NAMES_MAX: usize = 5;
/// Maximum number of entries in `recent_results` (about 20 MB).
const RECENT_RESULTS_MAX: usize = 100_000;

/// Notes about results for the user.
#[derive(Clone, Debug, Default)]
pub struct ResultNotes {
    /// Results that were renamed because their name was taken.
    pub renamed: Vec<RenamedResult>,
    /// How many files were overwritten, and the first few paths. Counts only overwrites by tasks
    /// that were submitted through a library or from another computer.
    pub replaced: (usize, Vec<PathBuf>),
    /// How many results `set_aside` has moved to another directory, and the first of them.
    pub set_aside: Option<(u64, RenamedResult)>,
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

/// A result that was saved under a different name.
#[derive(Clone, Debug)]
pub struct RenamedResult {
    pub task: TaskId,
    pub requested_path: PathBuf,
    /// The actual path.
    pub path: PathBuf,
    pub reason: RenameReason,
}

/// The reason why a result was saved under a different name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameReason {
    /// The given task has returned a file with the same name.
    SameName(TaskId),
    /// The user has changed the existing file since the command started or the task was submitted.
    ChangedMeanwhile,
    /// The existing file is the result of a later run.
    LaterRun,
    /// The task was submitted from another directory, and the existing file did not come from
    /// there.
    OtherDirectory,
    /// The task was submitted through a library or from another computer, so it is unknown which
    /// of the two files is the better result.
    UnknownOrigin,
    /// The task was interrupted, and the existing file is a complete result.
    Interrupted,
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
        ResultPlaces {
            started_at: Some(file_system_time(dir)),
            protects_files: true,
            stops_at_errors: true,
            ..ResultPlaces::default()
        }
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
    pub fn set_origins(&self, origins: HashMap<TaskId, TaskOrigin>) {
        self.lock().origins = origins;
    }

    /// Removes and returns the paths of a task's results.
    pub fn take_files(&self, task: TaskId) -> Vec<PlacedFile> {
        self.lock().files.remove(&task).unwrap_or_default()
    }

    /// Moves into `dir` the results of `task` that collided with another task's. With `--output .`
    /// these are mostly by-products, such as `Rplots.pdf`. A file that cannot be moved stays where
    /// it is.
    pub(crate) fn set_aside(&self, task: TaskId, dir: &Path) {
        let PlacementState { notes, files, .. } = &mut *self.lock();
        notes.renamed.retain(|result| {
            if result.task != task || !matches!(result.reason, RenameReason::SameName(_)) {
                return true;
            }
            let names =
                result.path.components().filter(|part| matches!(part, Component::Normal(_)));
            let path = dir.join(PathBuf::from_iter(names));
            if move_file(&result.path, &path).is_err() {
                return true;
            }
            files.entry(task).or_default().retain(|file| file.path != result.path);
            notes
                .set_aside
                .get_or_insert_with(|| (0, RenamedResult { path, ..result.clone() }))
                .0 += 1;
            false
        });
    }

    /// Records a directory that a task has returned.
    pub(crate) fn add_directory(&self, task: TaskId, path: PathBuf) {
        self.add_file(task, path, 0);
    }

    fn add_file(&self, task: TaskId, path: PathBuf, digest: u64) {
        self.lock().files.entry(task).or_default().push(PlacedFile {
            path,
            digest,
            bytes: None,
            requested_path: None,
            overwritten: None,
        });
    }

    /// Records the length of the regular file that has just been renamed to the name that
    /// [`ResultPlaces::choose`] last returned for `task`.
    pub(crate) fn set_last_file_bytes(&self, task: TaskId, bytes: u64) {
        let mut state = self.lock();
        if let Some(file) = state.files.get_mut(&task).and_then(|files| files.last_mut()) {
            file.bytes = Some(bytes);
        }
    }

    /// Updates the notes for the user.
    pub fn note(&self, change: impl FnOnce(&mut ResultNotes)) {
        change(&mut self.lock().notes);
    }

    /// Removes and returns the results that could not be written.
    pub fn take_unplaced(&self) -> Vec<UnplacedResult> {
        std::mem::take(&mut self.lock().notes.unplaced)
    }

    /// Returns a copy of the notes collected so far.
    pub fn notes(&self) -> ResultNotes {
        self.lock().notes.clone()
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
        if !self.protects_files && !self.lock().origins.contains_key(&task) {
            self.add_file(task, path.to_owned(), truncate_digest(digest));
            return Ok(name.to_vec());
        }
        // Identify the directory by device and inode, because symbolic links can give it several
        // paths.
        let (device, inode) = muster_store::publish::device_and_inode(dir)?;
        let key = |name: &[u8]| (device, inode, name.to_vec());
        let mut state = self.lock();
        // Rotate the two maps to bound the memory, however many results a command receives.
        if state.recent_results.len() >= RECENT_RESULTS_MAX {
            state.older_results = std::mem::take(&mut state.recent_results);
        }
        let mut origin = state.origins.get(&task).copied().unwrap_or_default();
        // Protect changes made since the submit or the command's start, whichever is earlier.
        origin.submitted = origin.submitted.into_iter().chain(self.started_at).min();
        let source = origin.recorded;
        let file_key = key(name);
        let other = state.recent_results.get(&file_key);
        let other = other.or_else(|| state.older_results.get(&file_key)).copied();
        let mut result = WrittenResult {
            task,
            digest,
            source,
            provenance: origin.provenance,
            label: origin.label,
            written_at: end_of_ms(wall_ms()),
            has_conflict: other.is_some_and(|other| other.has_conflict),
        };
        let overwritten = origin.submitted.filter(|_| !self.protects_files);
        let overwritten = overwritten.and_then(|since| result.overwrites(dir, name, other, since));
        let existing = match other {
            _ if !self.protects_files => None,
            // A repeated download, or equal contents: replacing the file loses nothing.
            Some(other) if other.task == task || other.digest == digest => None,
            // What was just placed may equal a later run's result, and then counts as that result.
            Some(other) => state
                .classify_existing(dir, name, path, origin, digest)
                .filter(|file| file.is_later_than(origin))
                .or(Some(ExistingFile::JustPlaced(other.task, other.source, other.provenance))),
            None => state.classify_existing(dir, name, path, origin, digest),
        };
        let mut reason = None;
        match existing.map_or(Verdict::Replace, |file| decide(task, origin, file)) {
            Verdict::Keep(rename_reason) => reason = Some(rename_reason),
            Verdict::MoveAside(outdated) => state.rename_outdated(dir, name, path, outdated)?,
            Verdict::ReplaceAndName => {
                let (count, first_paths) = &mut state.notes.replaced;
                first_paths
                    .extend((first_paths.len() < REPLACED_NAMES_MAX).then(|| path.to_owned()));
                *count += 1;
            }
            Verdict::Replace => {}
        }
        let mut chosen_name = name.to_vec();
        let mut chosen_path = path.to_owned();
        if reason.is_some() {
            chosen_name = name_with_task_suffix(name, task);
            chosen_path.set_file_name(OsStr::from_bytes(&chosen_name));
        }
        let previous = state.recent_results.insert(key(&chosen_name), result);
        if let Some(reason) = reason.filter(|_| previous.is_none()) {
            state.notes.renamed.push(RenamedResult {
                task,
                requested_path: path.to_owned(),
                path: chosen_path.clone(),
                reason,
            });
        }
        let is_displaced =
            !matches!(reason, None | Some(RenameReason::SameName(_) | RenameReason::Interrupted));
        state.files.entry(task).or_default().push(PlacedFile {
            path: chosen_path,
            digest: truncate_digest(digest),
            bytes: None,
            requested_path: is_displaced.then(|| path.to_owned()),
            overwritten,
        });
        Ok(chosen_name)
    }

    fn lock(&self) -> MutexGuard<'_, PlacementState> {
        // Each change is complete when the lock is released, so a poisoned lock is still consistent.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WrittenResult {
    /// Returns what is lost if this result overwrites `name`. `other` is the last result that was
    /// written there, and `submitted` is when this result's task was submitted.
    fn overwrites(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &[u8],
        other: Option<WrittenResult>,
        submitted: FileTime,
    ) -> Option<Overwritten> {
        if let Some(other) =
            other.filter(|other| other.task != self.task && other.written_at > submitted)
        {
            let is_new = !std::mem::replace(&mut self.has_conflict, true);
            return is_new.then_some(Overwritten::ResultOf(other.label));
        }
        let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let contents =
            (change_time(&stat) > submitted).then(|| read_digest(dir, name, &stat))??;
        let is_result =
            contents == self.digest || other.is_some_and(|other| other.digest == contents);
        (!is_result).then_some(Overwritten::Edit)
    }
}

impl PlacementState {
    /// Renames the outdated result of `task` by appending its task id.
    fn rename_outdated(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &[u8],
        path: &Path,
        task: TaskId,
    ) -> io::Result<()> {
        let new_name = name_with_task_suffix(name, task);
        match rustix::fs::renameat(dir, name, dir, &*new_name) {
            Ok(()) => self.notes.renamed.push(RenamedResult {
                task,
                requested_path: path.to_owned(),
                path: path.with_file_name(OsStr::from_bytes(&new_name)),
                reason: RenameReason::LaterRun,
            }),
            Err(rustix::io::Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Classifies an existing file that this command did not write. Returns `None` if there is no
    /// file, or if it is safe to overwrite.
    fn classify_existing(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &[u8],
        path: &Path,
        origin: TaskOrigin,
        digest: Digest,
    ) -> Option<ExistingFile> {
        let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let is_changed = origin.submitted.is_some_and(|since| change_time(&stat) > since);
        // Fast path: an unchanged file needs protection only if a later run delivered it. If there
        // is no such delivery, `?` returns `None` (safe to overwrite) without reading the file.
        if !is_changed && !origin.is_interrupted && origin.provenance == Provenance::Here {
            let incoming = origin.recorded?;
            self.deliveries_to(path, incoming.run)
                .iter()
                .find(|delivery| is_later(delivery.source, incoming))?;
        }
        let contents = read_digest(dir, name, &stat);
        if contents == Some(digest) {
            return None;
        }
        // Search the deliveries of all runs, from run 0. Match them by contents, so that `chmod` or
        // `touch` does not make a file count as edited.
        let delivery = self
            .deliveries_to(path, 0)
            .iter()
            .rfind(|delivery| contents.map(truncate_digest) == Some(delivery.digest));
        Some(delivery.map_or(ExistingFile::Unknown { is_since_submit: is_changed }, |delivery| {
            ExistingFile::Delivered {
                source: delivery.source,
                is_since_submit: is_changed
                    && origin.submitted.is_some_and(|since| !is_after(since, delivery.at_ms)),
            }
        }))
    }

    /// Returns the recorded downloads to `path`. Runs before `first_run` may be missing. Ignores
    /// unreadable records, because files are then still protected by their change times.
    fn deliveries_to(&mut self, path: &Path, first_run: u64) -> &[Delivery] {
        let (Ok(state), Ok(path)) = (dirs::state(), std::path::absolute(path)) else {
            return &[];
        };
        let finder = self.deliveries.get_or_insert_with(|| DeliveryFinder::new(&state));
        finder
            .read(path.parent().unwrap_or(&path), first_run)
            .map_or(&[], |deliveries| deliveries.to(&path))
    }
}

/// Moves a file, copying it if it cannot be renamed, as across file systems.
fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to.parent().unwrap_or(to))?;
    std::fs::rename(from, to).or_else(|_| {
        std::fs::copy(from, to)?;
        File::open(to)?.sync_all()?;
        std::fs::remove_file(from)
    })
}

fn name_with_task_suffix(name: &[u8], task: TaskId) -> Vec<u8> {
    [name, format!(".{task}").as_bytes()].concat()
}

/// Returns the digest of `name`, if that is a regular file which can be read.
fn read_digest(dir: BorrowedFd<'_>, name: &[u8], stat: &Stat) -> Option<Digest> {
    let hash = || -> io::Result<Digest> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(dir, name, flags, Mode::empty())?);
        let hash = blake3::Hasher::new().update_reader(file)?.finalize();
        Ok(Digest(*hash.as_bytes()))
    };
    FileType::from_raw_mode(stat.st_mode).is_file().then(hash)?.ok()
}

pub mod replacement;

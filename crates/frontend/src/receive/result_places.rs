//! Where the results of one command go. No result overwrites another, nor what the user has changed meanwhile.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_proto::{Digest, TaskId};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Stat};

use crate::ResultFile;

/// The results that a command has placed so far, and those that it could not place as asked.
#[derive(Debug, Default)]
pub struct ResultPlaces {
    /// The time of the file system when the command began: seconds and nanoseconds. Files that changed later are the
    /// user's.
    since: Option<FileTime>,
    inner: Mutex<Placed>,
}

/// A time as file systems record it: seconds and nanoseconds since 1970.
pub type FileTime = (i64, i64);

#[derive(Debug, Default)]
struct Placed {
    /// When the tasks whose results come next were submitted, if that was before the command.
    submit_times: HashMap<TaskId, FileTime>,
    /// The results that were placed or met last.
    written: HashMap<PlaceKey, (TaskId, Digest)>,
    /// The generation before `written`. Files of still older ones are protected by their times.
    older: HashMap<PlaceKey, (TaskId, Digest)>,
    notes: ResultNotes,
}

/// A directory's device and inode, and a name in it.
type PlaceKey = (u64, u64, Vec<u8>);

/// Results in one generation of [`Placed`]: about 20 MB.
const GENERATION_RESULTS_MAX: usize = 100_000;

/// Notes about results for the user.
#[derive(Clone, Debug, Default)]
pub struct ResultNotes {
    /// Results beside a file of the same name, and why.
    pub apart: Vec<(PathBuf, ApartReason)>,
    /// Results that could not be placed.
    pub unplaced: Vec<UnplacedResult>,
    /// Sockets, pipes, devices, and links that lead out of a task's directory.
    pub left_out: Vec<String>,
    /// Limits that are lower where tasks ran in the user's directory than here: worker, name, value.
    pub lower_limits: BTreeSet<(String, String, u64)>,
}

/// The reason why a result has another name than its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApartReason {
    /// Another task has returned a file of this name.
    SameName,
    /// The user has changed the file of this name since the command began, or since the submit.
    ChangedMeanwhile,
}

/// A result that could not be placed.
#[derive(Clone, Debug)]
pub struct UnplacedResult {
    /// Its task.
    pub task: TaskId,
    /// The wanted path.
    pub path: PathBuf,
    /// Its contents.
    pub file: ResultFile,
    /// The system's error.
    pub error: String,
}

impl ResultPlaces {
    /// Begins a command that returns results to `dir`, or below it.
    pub fn begin(dir: &Path) -> ResultPlaces {
        ResultPlaces {
            since: file_system_time(dir).ok(),
            inner: Mutex::default(),
        }
    }

    /// Sets when the tasks whose results come next were submitted. A result replaces no file that
    /// has changed since the submit of its task.
    pub fn set_submit_times(&self, times: HashMap<TaskId, FileTime>) {
        self.lock().submit_times = times;
    }

    /// Changes what the user is told.
    pub fn note(&self, change: impl FnOnce(&mut ResultNotes)) {
        change(&mut self.lock().notes);
    }

    /// Returns what the user is told so far.
    pub fn notes(&self) -> ResultNotes {
        self.lock().notes.clone()
    }

    /// Chooses the name under which a result is placed in `dir`, where it should be `name`. `path` is for people.
    pub(crate) fn choose(
        &self,
        (dir, name): (BorrowedFd<'_>, &[u8]),
        path: &Path,
        (task, digest): (TaskId, Digest),
    ) -> io::Result<Vec<u8>> {
        let found = rustix::fs::fstat(dir)?;
        let key = |name: &[u8]| (found.st_dev, found.st_ino, name.to_vec());
        let mut placed = self.lock();
        if self.since.is_some() && placed.written.len() >= GENERATION_RESULTS_MAX {
            placed.older = std::mem::take(&mut placed.written);
        }
        let own = key(name);
        let reason = match placed.written.get(&own).or_else(|| placed.older.get(&own)) {
            Some((other, same)) if *other == task || *same == digest => None,
            Some(_) => Some(ApartReason::SameName),
            None => {
                let there = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW);
                let submitted = placed.submit_times.get(&task).copied();
                let since = submitted.into_iter().chain(self.since).min();
                let is_changed = there.is_ok_and(|there| {
                    since.is_some_and(|since| change_time(&there) > since)
                        && !has_contents((dir, name), &there, digest)
                });
                is_changed.then_some(ApartReason::ChangedMeanwhile)
            }
        };
        let Some(reason) = reason else {
            placed.written.insert(own, (task, digest));
            return Ok(name.to_vec());
        };
        let beside = [name, b".", task.to_string().as_bytes()].concat();
        let is_new = placed
            .written
            .insert(key(&beside), (task, digest))
            .is_none();
        let path = path.with_file_name(OsStr::from_bytes(&beside));
        if is_new {
            placed.notes.apart.push((path, reason));
        }
        Ok(beside)
    }

    fn lock(&self) -> MutexGuard<'_, Placed> {
        // Each change is complete when the lock is released, so a poisoned lock is still consistent.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the present time as the file system of `dir` sees it, from a file without a name.
///
/// # Errors
/// Such a file cannot be created there.
pub fn file_system_time(dir: &Path) -> io::Result<FileTime> {
    let existing = dir.ancestors().find(|dir| dir.is_dir());
    let existing = existing.filter(|dir| !dir.as_os_str().is_empty());
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    let file = rustix::fs::openat(CWD, existing.unwrap_or(Path::new(".")), flags, mode)?;
    Ok(change_time(&rustix::fs::fstat(file.as_fd())?))
}

fn change_time(found: &Stat) -> FileTime {
    (found.st_ctime, found.st_ctime_nsec as i64)
}

/// Whether `name` is a regular file with these contents, such as a result that comes again.
fn has_contents((dir, name): (BorrowedFd<'_>, &[u8]), found: &Stat, digest: Digest) -> bool {
    let hash = || -> io::Result<Digest> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(dir, name, flags, Mode::empty())?);
        let hash = blake3::Hasher::new().update_reader(file)?.finalize();
        Ok(Digest(*hash.as_bytes()))
    };
    FileType::from_raw_mode(found.st_mode).is_file() && hash().is_ok_and(|it| it == digest)
}

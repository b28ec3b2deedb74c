//! Direct inputs: a shortcut for runs whose workers are all on this host.
//!
//! An input that only one task reads is copied to a staging directory, and the worker moves the
//! copy into the task's sandbox. All other inputs go through the file stores of the master and the
//! worker.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use muster_host::clock::wall_ms;
use muster_proto::sync::Locked as _;
use muster_proto::task::DirectInput;
use muster_proto::{HERE, RelPath, os_text};
use muster_store::FileSystem;
use muster_store::direct_copy::{changed_ns, copy_input};

use super::Ensemble;
use super::directory_files::attributes_of;
use super::sandbox_files::SandboxFiles;

impl Ensemble {
    /// Creates the staging directory `dir` and returns its absolute path. All workers must belong
    /// to this command and run on this host.
    ///
    /// Returns `None` if the disk is remote or nearly full, or if the tasks run in the user's
    /// directory, use checkpoints or have dependencies.
    pub fn use_direct_files(&mut self, dir: &Path) -> Option<PathBuf> {
        let settings = &self.settings;
        if settings.in_place.is_some() || settings.checkpoint || !self.dependencies.is_empty() {
            return None;
        }
        let staging = DirectInputs::create(dir)?;
        let dir = staging.dir.clone();
        self.settings.direct_dir = Some(os_text::encode(dir.as_os_str().as_bytes()).into_owned());
        // The first attempt consumes the staged copy. A second attempt would need the same
        // contents, but the user may have changed the original file by then. Therefore stage inputs
        // only if tasks are neither retried nor aborted and rerun for being slow (fast abort).
        let policy = &self.settings.policy;
        if policy.retries == 0 && policy.fast_abort_percent.is_none() {
            self.direct_inputs = Some(Mutex::new(staging));
        }
        Some(dir)
    }

    /// Stages the eligible inputs in `files`, removes them from `files`, and returns them.
    pub(super) fn take_direct_inputs(&self, files: &mut SandboxFiles) -> Vec<DirectInput> {
        let Some(staging) = &self.direct_inputs else {
            return Vec::new();
        };
        let mut staging = staging.locked();
        let shared = self.shared_inputs.lock();
        let shared = shared.unwrap_or_else(PoisonError::into_inner);
        // With several argument lists, as in `::: a.dat b.dat ::: 1 2`, later tasks name the same
        // file again. It is then uploaded anyway, so stage only small files.
        let bytes_max = match self.sources.width() {
            1 => u64::MAX,
            _ => REUSED_FILE_BYTES_MAX,
        };
        let mut candidates = files.standalone_files();
        candidates.retain(|(name, _)| !shared.iter().any(|input| is_within(name, &input.name)));
        let inputs =
            candidates.iter().filter_map(|(name, path)| staging.add(name, path, bytes_max));
        let inputs = Vec::from_iter(inputs);
        inputs.iter().for_each(|input| files.remove_file(&input.name));
        inputs
    }
}

/// Whether `name` is `root` or lies below it.
pub(super) fn is_within(name: &RelPath, root: &RelPath) -> bool {
    root.as_str() == HERE || name.below(root).is_some()
}

/// The input copies that a command has staged for its local workers.
#[derive(Debug)]
pub(super) struct DirectInputs {
    dir: PathBuf,
    /// The working directory of the command.
    working_dir: PathBuf,
    /// Hashes of the paths that earlier tasks have named.
    seen_paths: HashSet<u64>,
    hasher: RandomState,
    /// The copies that a worker may not have taken yet, oldest first.
    waiting_copies: VecDeque<WaitingCopy>,
    waiting_bytes: u64,
    waiting_bytes_max: u64,
    next_number: u64,
}

/// A copy of an input that waits for a worker.
#[derive(Debug)]
struct WaitingCopy {
    /// Identifies the copy's file in the directory of copies.
    number: u64,
    disk_bytes: u64,
}

impl DirectInputs {
    /// Creates the directory `dir`. Returns `None` if its disk is remote or nearly full. Unlike the
    /// file stores, staging cannot wait for free space.
    fn create(dir: &Path) -> Option<DirectInputs> {
        let dir = std::path::absolute(dir).ok()?;
        fs::create_dir(&dir).ok()?;
        let dir_handle = fs::File::open(&dir).ok()?;
        let disk = rustix::fs::fstatvfs(&dir_handle).ok()?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let is_remote = FileSystem::of(dir_handle).ok()?.is_remote();
        (!is_remote && free_bytes >= FREE_BYTES_MIN).then_some(DirectInputs {
            dir,
            working_dir: std::env::current_dir().ok()?,
            seen_paths: HashSet::new(),
            hasher: RandomState::new(),
            waiting_copies: VecDeque::new(),
            waiting_bytes: 0,
            waiting_bytes_max: (free_bytes / 4).min(WAITING_BYTES_MAX),
            next_number: 0,
        })
    }

    /// Stages a copy of `path`. Returns `None` if the file must be uploaded instead, for example
    /// because it exceeds `bytes_max` or an earlier task named it.
    fn add(&mut self, name: &RelPath, path: &Path, bytes_max: u64) -> Option<DirectInput> {
        if self.seen_paths.len() >= SEEN_MAX {
            self.seen_paths.clear();
        }
        let is_new = self.seen_paths.insert(self.hasher.hash_one(path));
        let metadata = is_new.then(|| fs::metadata(path).ok())??;
        // Later edits are detected by the file's change time. That fails for a file that changed
        // just now, because a second write in the same clock tick leaves the time as it is.
        let is_old_enough = changed_ns(&metadata) / 1_000_000 + TICK_MS < wall_ms() as i64;
        if !metadata.is_file()
            || !is_old_enough
            || metadata.len() > bytes_max
            || !self.has_space_for(metadata.len())
        {
            return None;
        }
        let input = DirectInput {
            name: name.clone(),
            number: self.next_number,
            source: os_text::encode(self.working_dir.join(path).as_os_str().as_bytes())
                .into_owned(),
            bytes: metadata.len(),
            attributes: attributes_of(&metadata),
            changed_ns: changed_ns(&metadata),
        };
        let copy_result = copy_input(path, &input, &DirectInput::path(&self.dir, input.number));
        copy_result.inspect_err(|error| self.discard_copies_if_full(error)).ok()?;
        self.next_number += 1;
        self.waiting_copies
            .push_back(WaitingCopy { number: input.number, disk_bytes: disk_bytes(input.bytes) });
        self.waiting_bytes += disk_bytes(input.bytes);
        Some(input)
    }

    /// Returns whether another copy fits within `waiting_bytes_max`. If necessary, first stops
    /// counting the oldest copies that workers have taken.
    fn has_space_for(&mut self, bytes: u64) -> bool {
        while self.waiting_bytes + disk_bytes(bytes) > self.waiting_bytes_max {
            let is_taken =
                |copy: &&WaitingCopy| !DirectInput::path(&self.dir, copy.number).exists();
            let Some(taken) = self.waiting_copies.front().filter(is_taken) else {
                return false;
            };
            self.waiting_bytes -= taken.disk_bytes;
            self.waiting_copies.pop_front();
        }
        true
    }

    /// Removes all staged copies if the disk or quota is full. The affected tasks then copy the
    /// user's original files.
    fn discard_copies_if_full(&mut self, error: &io::Error) {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        if matches!(error.kind(), StorageFull | QuotaExceeded) {
            for WaitingCopy { number, .. } in self.waiting_copies.drain(..) {
                // Ignore errors, because a worker may already have taken the copy.
                fs::remove_file(DirectInput::path(&self.dir, number)).ok();
            }
            (self.waiting_bytes, self.waiting_bytes_max) = (0, 0);
        }
    }
}

fn disk_bytes(bytes: u64) -> u64 {
    bytes.max(1).next_multiple_of(muster_proto::limits::DISK_BLOCK_BYTES)
}

/// The free space below which all files go through the stores.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// Maximum total size of the staged copies that wait for their tasks.
const WAITING_BYTES_MAX: u64 = 8 << 30;
/// Maximum size of a staged file if later tasks may name it too.
const REUSED_FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of paths in `seen_paths`. Forgetting a path costs one extra copy.
const SEEN_MAX: usize = 1 << 20;
/// How far file timestamps may lag behind the clock.
const TICK_MS: i64 = 20;

//! Stages inputs that only one task reads in a directory from which a local worker can move them.
//! All other inputs go through the master's store.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use muster_proto::task::DirectInput;
use muster_proto::{HERE, RelPath, os_text};
use muster_store::FileSystem;
use muster_store::direct_copy::{changed_ns, copy_input};
use muster_transport::clock::wall_ms;

use super::Ensemble;
use super::directory_files::attributes_of;
use super::sandbox_files::SandboxFiles;

impl Ensemble {
    /// Lets files bypass the stores, through the new directory `dir`, and returns its absolute path.
    /// All workers must belong to this command and run on this host. Returns none if the disk does
    /// not suit, or if the tasks share their files with others.
    pub fn use_direct_files(&mut self, dir: &Path) -> Option<PathBuf> {
        let settings = &self.settings;
        if settings.in_place.is_some() || settings.checkpoint || !self.dependencies.is_empty() {
            return None;
        }
        let direct = DirectInputs::create(dir)?;
        let dir = direct.dir.clone();
        self.settings.direct_dir = Some(os_text::encode(dir.as_os_str().as_bytes()).into_owned());
        // A second attempt must find the input as it was, whatever the user has done to the file.
        let policy = &self.settings.policy;
        if policy.retries == 0 && policy.fast_abort_percent.is_none() {
            self.direct_inputs = Some(Mutex::new(direct));
        }
        Some(dir)
    }

    /// Takes the files out of a task's inputs that can bypass the stores, and copies them.
    pub(super) fn take_direct_inputs(&self, files: &mut SandboxFiles) -> Vec<DirectInput> {
        let Some(direct) = &self.direct_inputs else {
            return Vec::new();
        };
        let mut direct = direct.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = self.shared_inputs.lock();
        let shared = shared.unwrap_or_else(PoisonError::into_inner);
        // In a table or a product, later tasks may name a large file again.
        let bytes_max = match self.sources.width() {
            1 => u64::MAX,
            _ => REPEATABLE_BYTES_MAX,
        };
        let mut single = files.single_files();
        single.retain(|(name, _)| !shared.iter().any(|input| is_within(name, &input.name)));
        let inputs = single
            .iter()
            .filter_map(|(name, path)| direct.add(name, path, bytes_max));
        let inputs = Vec::from_iter(inputs);
        inputs
            .iter()
            .for_each(|input| files.remove_file(&input.name));
        inputs
    }
}

/// Whether `name` is `top` or lies below it.
pub(super) fn is_within(name: &RelPath, top: &RelPath) -> bool {
    top.as_str() == HERE || name.below(top).is_some()
}

/// The input copies that a command has staged for its local workers.
#[derive(Debug)]
pub(super) struct DirectInputs {
    dir: PathBuf,
    /// The working directory of the command.
    here: PathBuf,
    /// Hashes of the paths that earlier tasks have named.
    seen: HashSet<u64>,
    hasher: RandomState,
    /// The number and size of each copy that a worker may not have taken yet, oldest first.
    waiting: VecDeque<(u64, u64)>,
    waiting_bytes: u64,
    waiting_bytes_max: u64,
    next_number: u64,
}

impl DirectInputs {
    /// Creates the directory `dir`. Returns `None` if its disk is remote or nearly full, because
    /// only the stores can wait for free space.
    fn create(dir: &Path) -> Option<DirectInputs> {
        let dir = std::path::absolute(dir).ok()?;
        fs::create_dir(&dir).ok()?;
        let opened = fs::File::open(&dir).ok()?;
        let disk = rustix::fs::fstatvfs(&opened).ok()?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let is_remote = FileSystem::of(opened).ok()?.is_remote();
        (!is_remote && free_bytes >= FREE_BYTES_MIN).then_some(DirectInputs {
            dir,
            here: std::env::current_dir().ok()?,
            seen: HashSet::new(),
            hasher: RandomState::new(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            waiting_bytes_max: (free_bytes / 4).min(WAITING_BYTES_MAX),
            next_number: 0,
        })
    }

    /// Copies the file `path` of at most `bytes_max`, unless an earlier task has named it.
    fn add(&mut self, name: &RelPath, path: &Path, bytes_max: u64) -> Option<DirectInput> {
        if self.seen.len() >= SEEN_MAX {
            self.seen.clear();
        }
        let is_new = self.seen.insert(self.hasher.hash_one(path));
        let found = is_new.then(|| fs::metadata(path).ok())??;
        // A write within the same tick of the clock would leave the same change time.
        let is_settled = changed_ns(&found) / 1_000_000 + TICK_MS < wall_ms() as i64;
        if !found.is_file() || !is_settled || found.len() > bytes_max || !self.has_room(found.len())
        {
            return None;
        }
        let input = DirectInput {
            name: name.clone(),
            number: self.next_number,
            source: os_text::encode(self.here.join(path).as_os_str().as_bytes()).into_owned(),
            bytes: found.len(),
            attributes: attributes_of(&found),
            changed_ns: changed_ns(&found),
        };
        let copied = copy_input(path, &input, &DirectInput::path(&self.dir, input.number));
        copied
            .inspect_err(|error| self.discard_copies_if_full(error))
            .ok()?;
        self.next_number += 1;
        self.waiting
            .push_back((input.number, disk_bytes(input.bytes)));
        self.waiting_bytes += disk_bytes(input.bytes);
        Some(input)
    }

    fn has_room(&mut self, bytes: u64) -> bool {
        while self.waiting_bytes + disk_bytes(bytes) > self.waiting_bytes_max {
            let is_taken = |copy: &&(u64, u64)| !DirectInput::path(&self.dir, copy.0).exists();
            let Some(&(_, taken)) = self.waiting.front().filter(is_taken) else {
                return false;
            };
            self.waiting.pop_front();
            self.waiting_bytes -= taken;
        }
        true
    }

    /// Removes all staged copies if the disk or quota is full. The affected tasks then copy the
    /// user's original files.
    fn discard_copies_if_full(&mut self, error: &io::Error) {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        if matches!(error.kind(), StorageFull | QuotaExceeded) {
            for (number, _) in self.waiting.drain(..) {
                // A worker may already have taken the copy.
                fs::remove_file(DirectInput::path(&self.dir, number)).ok();
            }
            (self.waiting_bytes, self.waiting_bytes_max) = (0, 0);
        }
    }
}

fn disk_bytes(bytes: u64) -> u64 {
    bytes
        .max(1)
        .next_multiple_of(muster_proto::limits::DISK_BLOCK_BYTES)
}

/// The free space below which all files go through the stores.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// The most bytes of staged copies that may wait for their tasks.
const WAITING_BYTES_MAX: u64 = 8 << 30;
/// The largest file that is copied for its first task although others may name it too.
const REPEATABLE_BYTES_MAX: u64 = 16 << 20;
/// The most paths to remember. Forgetting a path costs one extra copy.
const SEEN_MAX: usize = 1 << 20;
/// The lag of file times behind the clock, in milliseconds.
const TICK_MS: i64 = 20;

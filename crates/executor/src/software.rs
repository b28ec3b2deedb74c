//! Software that is shipped with tasks: packed conda or venv environments, and Apptainer images.
//!
//! A packed environment is unpacked once for each worker, into a directory beside the slots. Tasks
//! start in it as if it had been activated. An image is used as it is.
//!
//! ```text
//! software/DIGEST/          the environment
//!          DIGEST.lock      locked shared by the slots that use it, exclusively to remove it
//!          DIGEST.unpack    locked exclusively by the slot that unpacks it
//!          DIGEST.log       standard error of `conda-unpack`
//!          DIGEST.complete  exists while the environment is usable
//! ```
//!
//! Locks are never upgraded or waited for. A slot that cannot get one lock releases the other and
//! retries later, so slots cannot deadlock. The kernel releases the locks of a slot that dies.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use muster_proto::task::{Argv, InputFile};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::content::ContentStore;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::Pid;

use super::file_access::{Access, FileAccess, Restriction};
use super::message::{ExitReason, RunSpec};
use super::place_inputs::{staging_failure, unpacking_failure};
use super::remove_tree::remove_tree;
use super::unpack::Unpacker;

/// The software of a worker, as one of its slots uses it.
#[derive(Debug)]
pub(super) struct SoftwareDir {
    path: PathBuf,
    slot: u32,
    /// The software of the last run, and its lock.
    current: Option<(Digest, Software, Option<File>)>,
}

/// Software that is ready for use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Software {
    /// A directory with the programs of an environment in `bin`.
    Environment(PathBuf),
    /// An Apptainer image.
    Image(PathBuf),
}

/// The result of [`SoftwareDir::prepare`].
pub(super) enum Preparation {
    /// The software can be used.
    Ready(Software),
    /// Another slot is unpacking or removing the software.
    Busy,
    /// This slot has unpacked the environment, and must now complete it.
    Unpacked(UnpackedEnvironment),
}

/// A newly unpacked environment that other slots wait for. It is deleted on drop unless marked
/// complete.
pub(super) struct UnpackedEnvironment {
    place: PathBuf,
    _locks: [File; 2],
}

impl SoftwareDir {
    /// The software of the worker that has the slot in `slot_dir`.
    pub fn new(slot_dir: &Path, slot: u32) -> SoftwareDir {
        let worker = slot_dir.parent().and_then(Path::parent);
        SoftwareDir {
            path: worker.unwrap_or(slot_dir).join("software"),
            slot,
            current: None,
        }
    }

    /// Unpacks the software in `input`, unless that was done before. Call it until it is ready.
    pub fn prepare(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<Preparation, ExitReason> {
        let digest = input.file.digest;
        if let Some((known, software, _)) = &self.current
            && *known == digest
        {
            return Ok(Preparation::Ready(software.clone()));
        }
        self.current = None;
        let failed = |error: &dyn ToString| ExitReason::StagingFailed {
            name: input.name.clone(),
            reason: error.to_string(),
        };
        let object = store.open_object(digest).map_err(|error| failed(&error))?;
        if !is_image(object).map_err(|error| failed(&error))? {
            return self.prepare_environment(store, input);
        }
        let software = Software::Image(
            store
                .separate_path(digest)
                .map_err(|error| failed(&error))?,
        );
        self.current = Some((digest, software.clone(), None));
        Ok(Preparation::Ready(software))
    }

    fn prepare_environment(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<Preparation, ExitReason> {
        let digest = input.file.digest;
        let failed = |error| staging_failure(&input.name, &error);
        fs::create_dir_all(&self.path).map_err(failed)?;
        let mut place = self.path.join(digest.to_string());
        let use_lock = open_lock(&place, USE_LOCK).map_err(failed)?;
        match flock(&use_lock, FlockOperation::NonBlockingLockShared) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => return Ok(Preparation::Busy),
            // The file system has no locks. Each slot has its own copy, which is never removed.
            Err(_) => place.set_file_name(format!("{digest}-{}", self.slot)),
        }
        if is_complete(&place) {
            let software = Software::Environment(place);
            self.current = Some((digest, software.clone(), Some(use_lock)));
            return Ok(Preparation::Ready(software));
        }
        let unpack_lock = open_lock(&place, UNPACK_LOCK).map_err(failed)?;
        let locked = flock(&unpack_lock, FlockOperation::NonBlockingLockExclusive);
        if locked == Err(Errno::WOULDBLOCK) || is_complete(&place) {
            return Ok(Preparation::Busy);
        }
        self.remove_unused();
        remove_tree(&place)
            .and_then(|()| fs::create_dir(&place))
            .map_err(failed)?;
        let environment = UnpackedEnvironment {
            place,
            _locks: [unpack_lock, use_lock],
        };
        unpack_into(&environment.place, store, input)?;
        Ok(Preparation::Unpacked(environment))
    }

    /// Removes the oldest unused environments so that one more can be added.
    fn remove_unused(&self) {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let marks = entries.map(|entry| entry.path());
        let marks = marks.filter(|path| path.extension() == Some(OsStr::new(COMPLETE)));
        let time = |path: &PathBuf| fs::metadata(path).and_then(|found| found.modified()).ok();
        let mut marks: Vec<(Option<SystemTime>, PathBuf)> =
            marks.map(|path| (time(&path), path)).collect();
        marks.sort();
        let surplus = marks.len().saturating_sub(KEPT_MAX - 1);
        for (_, mark) in marks.into_iter().take(surplus) {
            // The lock is held until the last file is removed.
            if let Ok(lock) = open_lock(&mark, USE_LOCK)
                && flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok()
                && fs::remove_file(&mark).is_ok()
            {
                // Any leftovers are removed before the environment is unpacked again.
                let _ = remove_tree(&mark.with_extension(""));
            }
        }
    }
}

impl UnpackedEnvironment {
    /// Returns whether this is a conda-pack environment, whose paths `conda-unpack` must rewrite.
    pub fn needs_relocation(&self) -> bool {
        self.place.join(CONDA_UNPACK).exists()
    }

    /// Returns the Python for `conda-unpack`: that of the environment, or else one in the search path.
    pub fn find_python(&self, search_path: &str) -> Option<PathBuf> {
        let dirs = [self.place.join("bin")]
            .into_iter()
            .chain(std::env::split_paths(search_path).filter(|dir| dir.is_absolute()));
        dirs.flat_map(|dir| ["python", "python3"].map(|name| dir.join(name)))
            .find(|path| path.is_file())
    }

    /// Starts `conda-unpack`. The process leads a group, and the caller reaps it.
    pub fn start_relocation(
        &self,
        python: &Path,
        search_path: &str,
        rules: Option<&FileAccess>,
        slot_dir: &Path,
    ) -> io::Result<Pid> {
        let mut command = Command::new(python);
        // `python` may be a wrapper script that looks up the real interpreter.
        command.env("PATH", search_path);
        if let Some(rules) = rules {
            // The submitter supplied this program, so it is restricted like a task.
            let own = [&self.place, slot_dir].map(|path| (path.to_owned(), Access::Write));
            let restriction = Restriction::new(rules, own.into(), self.place.clone());
            // SAFETY: a supervisor has no other thread, so its copy may allocate.
            unsafe { command.pre_exec(move || restriction.apply()) };
        }
        let child = command
            .arg(self.place.join(CONDA_UNPACK))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.place.with_extension(LOG))?)
            .process_group(0)
            .spawn()?;
        Ok(Pid::from_child(&child))
    }

    /// Returns the last message of a `conda-unpack` that has failed.
    pub fn read_relocation_error(&self) -> io::Error {
        let errors = fs::read(self.place.with_extension(LOG)).unwrap_or_default();
        let errors = String::from_utf8_lossy(&errors);
        let last = errors.trim().lines().next_back().unwrap_or_default();
        io::Error::other(format!("conda-unpack failed: {last}"))
    }

    /// Makes the environment available to all slots.
    pub fn mark_complete(self) -> io::Result<()> {
        fs::write(self.place.with_extension(COMPLETE), "")
    }
}

impl Drop for UnpackedEnvironment {
    fn drop(&mut self) {
        if !is_complete(&self.place) {
            // Any leftovers are removed before the environment is unpacked again.
            let _ = remove_tree(&self.place);
        }
    }
}

impl Software {
    /// Returns the command that runs `words` with this software.
    pub fn command<'a>(&'a self, words: Vec<Cow<'a, [u8]>>) -> Vec<Cow<'a, [u8]>> {
        let (shell, script, path) = match self {
            // Some activation scripts require bash.
            Software::Environment(path) if Path::new(BASH).exists() => (BASH, ACTIVATE, path),
            Software::Environment(path) => (SHELL, ACTIVATE, path),
            Software::Image(path) => (SHELL, EXECUTE, path),
        };
        let start = [
            shell.as_bytes(),
            b"-c",
            script.as_bytes(),
            path.as_os_str().as_bytes(),
        ];
        start.into_iter().map(Cow::Borrowed).chain(words).collect()
    }
}

fn unpack_into(place: &Path, store: &ContentStore, input: &InputFile) -> Result<(), ExitReason> {
    let digest = input.file.digest;
    let failed = |error: &dyn ToString| ExitReason::StagingFailed {
        name: input.name.clone(),
        reason: error.to_string(),
    };
    let directory = File::open(place).map_err(|error| failed(&error))?;
    let contents = store.open_object(digest).map_err(|error| failed(&error))?;
    let top = RelPath::new(HERE).map_err(|error| failed(&error))?;
    let limits = RunSpec {
        files_max: u64::MAX,
        ..RunSpec::new(0, Argv::default())
    };
    let unpacker = Unpacker::new(directory.as_fd(), &top, &limits);
    let unpacked = unpacker.unpack(contents, digest);
    let unpacked = unpacked.map_err(|error| unpacking_failure(store, input, error))?;
    for directory_attributes in unpacked.directories.iter().rev() {
        let applied = directory_attributes.apply(directory.as_fd());
        applied.map_err(|error| failed(&error))?;
    }
    Ok(())
}

fn is_complete(place: &Path) -> bool {
    place.with_extension(COMPLETE).exists()
}

/// Opens a lock file for reading and writing, which NFS needs for shared and exclusive locks.
fn open_lock(place: &Path, extension: &str) -> io::Result<File> {
    let path = place.with_extension(extension);
    File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(path)
}

/// Returns whether a file is an Apptainer or Singularity image rather than an archive.
fn is_image(file: File) -> io::Result<bool> {
    let mut start = Vec::new();
    file.take(64).read_to_end(&mut start)?;
    let has_magic = start.windows(SIF_MAGIC.len()).any(|part| part == SIF_MAGIC);
    Ok(has_magic || start.starts_with(SQUASHFS_MAGIC))
}

const CONDA_UNPACK: &str = "bin/conda-unpack";
const SHELL: &str = "/bin/sh";
const BASH: &str = "/bin/bash";
/// Activates the environment `$0` and becomes the program. The script of a virtual environment
/// that was packed by `tar` names the directory in which it was created; that is corrected.
const ACTIVATE: &str = r#"if [ -f "$0/bin/activate" ]; then . "$0/bin/activate"; else PATH=$0/bin:$PATH; fi
if [ -f "$0/pyvenv.cfg" ] && [ "$VIRTUAL_ENV" != "$0" ]; then PATH=$0/bin:${PATH#"$VIRTUAL_ENV/bin:"}; export VIRTUAL_ENV="$0"; fi
export PATH; exec "$@""#;
/// Runs the program in the image `$0`, which sees the whole sandbox (with inputs such as `../ref`),
/// `TMPDIR`, and the driver of the task's GPUs.
const EXECUTE: &str = r#"hint=
if [ "$(head -c 4 "$0" | tr -d '\0')" = hsqs ]; then
  hint="; a squashfs of conda-pack is no image: pack the environment as tar.gz"
  if unsquashfs -l "$0" conda-meta 2> /dev/null | grep -q /conda-meta; then echo "--software cannot be used$hint" >&2; exit 126; fi
fi
run=$(command -v apptainer || command -v singularity) || { echo "this worker has neither apptainer nor singularity, which the image of --software needs$hint" >&2; exit 127; }
driver=
if [ "${GPUS:-0}" != 0 ]; then
  driver=--nv
  if [ -n "${ROCR_VISIBLE_DEVICES-}" ] && { [ -z "${CUDA_VISIBLE_DEVICES-}" ] || [ -e /dev/kfd ]; }; then driver=--rocm; fi
fi
top=$PWD
while [ "${top##*/}" = here ]; do top=${top%/*}; done
[ ! -d "${TMPDIR-}" ] || top=$top,$TMPDIR
exec "$run" exec $driver --bind "$top" --pwd "$PWD" "$0" "$@""#;
const SIF_MAGIC: &[u8] = b"SIF_MAGIC";
const SQUASHFS_MAGIC: &[u8] = b"hsqs";
/// The maximum number of unused environments to keep.
const KEPT_MAX: usize = 4;
/// Extensions of the files beside an unpacked environment.
const USE_LOCK: &str = "lock";
const UNPACK_LOCK: &str = "unpack";
const LOG: &str = "log";
const COMPLETE: &str = "complete";

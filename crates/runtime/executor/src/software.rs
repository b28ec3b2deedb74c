//! Software that is shipped with tasks: packed conda or venv environments, and Apptainer images.
//!
//! A packed environment is unpacked once per worker, and is activated for each task. An image is
//! used without unpacking. The worker's slots share the unpacked environments and coordinate
//! through these files:
//!
//! ```text
//! software/DIGEST/          the environment
//!          DIGEST.lock      locked shared to use the environment, and exclusively to remove it
//!          DIGEST.unpack    locked exclusively to unpack the environment
//!          DIGEST.log       standard error of `conda-unpack`
//!          DIGEST.complete  exists while the environment is usable
//! ```
//!
//! A slot never upgrades a lock or blocks on one. Unpacking needs both the `.lock` and the
//! `.unpack` lock. A slot that cannot get both releases what it holds and retries later, so slots
//! cannot deadlock. The kernel releases the locks of a slot that dies.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use muster_proto::task::{Argv, InputFile};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::content::ContentStore;
use muster_store::is_image;
use muster_store::remove_tree::remove_tree;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::Pid;

use super::file_access::{Access, AllowedPaths, FileAccess, Restriction};
use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::{staging_failure, unpacking_failure};
use super::unpack::Unpacker;

/// One slot's handle to the worker's `software/` directory.
#[derive(Debug)]
pub(super) struct SoftwareDir {
    path: PathBuf,
    slot: u32,
    /// The software that the last execution used.
    current: Option<SoftwareInUse>,
}

/// Software that a slot has prepared and keeps for its next execution.
#[derive(Debug)]
struct SoftwareInUse {
    digest: Digest,
    software: Software,
    /// The lock that prevents the removal of an unpacked environment.
    _use_lock: Option<File>,
}

/// Software that is ready for use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Software {
    /// An unpacked environment, with its programs in `bin`.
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
    /// This slot has unpacked the environment. The caller must run `conda-unpack` if necessary, and
    /// mark the environment as complete.
    Unpacked(UnpackedEnvironment),
}

/// A newly unpacked environment that other slots wait for. It is deleted on drop unless marked
/// complete.
pub(super) struct UnpackedEnvironment {
    dir: PathBuf,
    /// The `.unpack` and `.lock` files, which stay locked until this value is dropped.
    _locks: [File; 2],
}

impl SoftwareDir {
    /// Creates the handle for the slot in `slot_dir`.
    pub fn new(slot_dir: &Path, slot: u32) -> SoftwareDir {
        let state_dir = slot_dir.parent().and_then(Path::parent);
        SoftwareDir { path: state_dir.unwrap_or(slot_dir).join("software"), slot, current: None }
    }

    /// Unpacks the software in `input`, unless it is already unpacked. Call this repeatedly until
    /// it returns `Preparation::Ready`.
    pub fn prepare(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<Preparation, ExitReason> {
        let digest = input.file.digest;
        if let Some(current) = &self.current
            && current.digest == digest
        {
            return Ok(Preparation::Ready(current.software.clone()));
        }
        self.current = None;
        let to_exit_reason = |error: &dyn ToString| ExitReason::StagingFailed {
            name: input.name.clone(),
            reason: error.to_string(),
        };
        let object = store.open_object(digest).map_err(|error| to_exit_reason(&error))?;
        if !is_image(object).map_err(|error| to_exit_reason(&error))? {
            return self.prepare_environment(store, input);
        }
        let software =
            Software::Image(store.separate_path(digest).map_err(|error| to_exit_reason(&error))?);
        self.current = Some(SoftwareInUse { digest, software: software.clone(), _use_lock: None });
        Ok(Preparation::Ready(software))
    }

    fn prepare_environment(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<Preparation, ExitReason> {
        let digest = input.file.digest;
        let to_exit_reason = |error| staging_failure(&input.name, &error);
        fs::create_dir_all(&self.path).map_err(to_exit_reason)?;
        let mut environment_dir = self.path.join(digest.to_string());
        let use_lock = open_lock(&environment_dir, USE_LOCK).map_err(to_exit_reason)?;
        match flock(&use_lock, FlockOperation::NonBlockingLockShared) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => return Ok(Preparation::Busy),
            // The file system has no locks, so give each slot its own copy, which is never removed.
            Err(_) => environment_dir.set_file_name(format!("{digest}-{}", self.slot)),
        }
        if is_complete(&environment_dir) {
            let software = Software::Environment(environment_dir);
            self.current = Some(SoftwareInUse {
                digest,
                software: software.clone(),
                _use_lock: Some(use_lock),
            });
            return Ok(Preparation::Ready(software));
        }
        let unpack_lock = open_lock(&environment_dir, UNPACK_LOCK).map_err(to_exit_reason)?;
        let lock_result = flock(&unpack_lock, FlockOperation::NonBlockingLockExclusive);
        // Another slot may be unpacking, or may have just finished. The caller then tries again.
        if lock_result == Err(Errno::WOULDBLOCK) || is_complete(&environment_dir) {
            return Ok(Preparation::Busy);
        }
        self.remove_unused();
        remove_tree(&environment_dir)
            .and_then(|()| fs::create_dir(&environment_dir))
            .map_err(to_exit_reason)?;
        let environment =
            UnpackedEnvironment { dir: environment_dir, _locks: [unpack_lock, use_lock] };
        unpack_into(&environment.dir, store, input)?;
        Ok(Preparation::Unpacked(environment))
    }

    /// Removes the oldest unused environments so that one more can be added.
    fn remove_unused(&self) {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let complete_files = entries.map(|entry| entry.path());
        let complete_files =
            complete_files.filter(|path| path.extension() == Some(OsStr::new(COMPLETE)));
        let modified_time =
            |path: &PathBuf| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        let mut complete_files: Vec<(Option<SystemTime>, PathBuf)> =
            complete_files.map(|path| (modified_time(&path), path)).collect();
        complete_files.sort();
        let surplus = complete_files.len().saturating_sub(KEPT_MAX - 1);
        for (_, complete_file) in complete_files.into_iter().take(surplus) {
            // Hold the lock until the whole environment is removed.
            if let Ok(lock) = open_lock(&complete_file, USE_LOCK)
                && flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok()
                && fs::remove_file(&complete_file).is_ok()
            {
                // Ignore errors, because leftovers are removed before the environment is unpacked
                // again.
                let _ = remove_tree(&complete_file.with_extension(""));
            }
        }
    }
}

impl UnpackedEnvironment {
    /// Returns whether this is a conda-pack environment, whose paths `conda-unpack` must rewrite.
    pub fn needs_relocation(&self) -> bool {
        self.dir.join(CONDA_UNPACK).exists()
    }

    /// Finds a Python interpreter for `conda-unpack`, first in the environment and then in
    /// `search_path`.
    pub fn find_python(&self, search_path: &str) -> Option<PathBuf> {
        let dirs = [self.dir.join("bin")]
            .into_iter()
            .chain(std::env::split_paths(search_path).filter(|dir| dir.is_absolute()));
        dirs.flat_map(|dir| ["python", "python3"].map(|name| dir.join(name)))
            .find(|path| path.is_file())
    }

    /// Starts `conda-unpack` in its own process group. The caller must reap it.
    pub fn start_relocation(
        &self,
        python: &Path,
        search_path: &str,
        rules: Option<&FileAccess>,
        slot_dir: &Path,
    ) -> io::Result<Pid> {
        let mut command = Command::new(python);
        // Set `PATH`, because `python` may be a wrapper script that looks up the real interpreter.
        command.env("PATH", search_path);
        if let Some(rules) = rules {
            // The submitter supplied this program, so it is restricted like a task.
            let writable_paths = [&self.dir, slot_dir].map(|path| (path.to_owned(), Access::Write));
            let restriction = Restriction::new(AllowedPaths::new(rules, &writable_paths))?;
            let dir = self.dir.clone();
            // SAFETY: the supervisor is single-threaded, so the forked child may allocate.
            unsafe { command.pre_exec(move || restriction.apply(&dir)) };
        }
        let child = command
            .arg(self.dir.join(CONDA_UNPACK))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.dir.with_extension(LOG))?)
            .process_group(0)
            .spawn()?;
        Ok(Pid::from_child(&child))
    }

    /// Builds an error from the last line that `conda-unpack` wrote to standard error.
    pub fn read_relocation_error(&self) -> io::Error {
        let errors = fs::read(self.dir.with_extension(LOG)).unwrap_or_default();
        let errors = String::from_utf8_lossy(&errors);
        let last_line = errors.trim().lines().next_back().unwrap_or_default();
        io::Error::other(format!("conda-unpack failed: {last_line}"))
    }

    /// Makes the environment available to all slots.
    pub fn mark_complete(self) -> io::Result<()> {
        fs::write(self.dir.with_extension(COMPLETE), "")
    }
}

impl Drop for UnpackedEnvironment {
    fn drop(&mut self) {
        if !is_complete(&self.dir) {
            // Ignore errors, because leftovers are removed before the environment is unpacked
            // again.
            let _ = remove_tree(&self.dir);
        }
    }
}

impl Software {
    /// Wraps the command `args` so that it runs in this software.
    pub fn command<'a>(&'a self, args: Vec<Cow<'a, [u8]>>) -> Vec<Cow<'a, [u8]>> {
        let (shell, script, path) = match self {
            // Prefer bash, because some activation scripts require it.
            Software::Environment(path) if Path::new(BASH).exists() => {
                (BASH, ACTIVATE_SCRIPT, path)
            }
            Software::Environment(path) => (SHELL, ACTIVATE_SCRIPT, path),
            Software::Image(path) => (SHELL, RUN_IN_IMAGE_SCRIPT, path),
        };
        let wrapper = [shell.as_bytes(), b"-c", script.as_bytes(), path.as_os_str().as_bytes()];
        wrapper.into_iter().map(Cow::Borrowed).chain(args).collect()
    }
}

fn unpack_into(
    environment_dir: &Path,
    store: &ContentStore,
    input: &InputFile,
) -> Result<(), ExitReason> {
    let digest = input.file.digest;
    let to_exit_reason = |error: &dyn ToString| ExitReason::StagingFailed {
        name: input.name.clone(),
        reason: error.to_string(),
    };
    let directory = File::open(environment_dir).map_err(|error| to_exit_reason(&error))?;
    let contents = store.open_object(digest).map_err(|error| to_exit_reason(&error))?;
    let current_dir = RelPath::new(HERE).map_err(|error| to_exit_reason(&error))?;
    let unlimited_spec =
        ExecutionSpec { files_max: u64::MAX, ..ExecutionSpec::new(0, Argv::default()) };
    let unpacker = Unpacker::new(directory.as_fd(), &current_dir, &unlimited_spec);
    let unpacked = unpacker.unpack(contents, digest);
    let unpacked = unpacked.map_err(|error| unpacking_failure(store, input, error))?;
    for directory_attributes in unpacked.directories.iter().rev() {
        let result = directory_attributes.apply(directory.as_fd());
        result.map_err(|error| to_exit_reason(&error))?;
    }
    Ok(())
}

fn is_complete(environment_dir: &Path) -> bool {
    environment_dir.with_extension(COMPLETE).exists()
}

/// Opens a lock file for reading and writing, which NFS needs for shared and exclusive locks.
fn open_lock(environment_dir: &Path, extension: &str) -> io::Result<File> {
    let path = environment_dir.with_extension(extension);
    File::options().read(true).append(true).create(true).open(path)
}

/// Returns the environment in which Apptainer starts, given the task's `variables`.
///
/// Apptainer drops `PATH`, `LD_LIBRARY_PATH` and `HOME`, and the image overrides other variables.
/// So the user's variables are repeated under the names that Apptainer always applies. Apptainer
/// itself runs with the worker's search paths.
pub(super) fn image_environment(
    execution: &ExecutionSpec,
    variables: &[(&str, &str)],
) -> Vec<(String, String)> {
    let mut environment = BTreeMap::from_iter(
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
    );
    for (name, value) in execution.user_variables() {
        let worker_variable = execution.variables().filter(|(other, _)| other == name).last();
        let worker_value = worker_variable.map(|(_, value)| value.clone());
        if ["PATH", "LD_LIBRARY_PATH", "HOME"].contains(&name.as_str()) {
            environment.remove(name);
            environment.extend(worker_value.map(|value| (name.clone(), value)));
            environment.insert(format!("MUSTER_USER_{name}"), value.clone());
        }
        if name != "HOME" && !RUNTIMES.iter().any(|runtime| name.starts_with(runtime)) {
            environment
                .extend(RUNTIMES.map(|runtime| (format!("{runtime}ENV_{name}"), value.clone())));
        }
    }
    // Without this setting, Apptainer expands `$` and backticks in the values.
    for runtime in RUNTIMES {
        environment.entry(format!("{runtime}_NO_EVAL")).or_insert_with(|| "1".to_owned());
    }
    environment.into_iter().collect()
}

/// The prefixes of the variables that Apptainer and its predecessor read.
const RUNTIMES: [&str; 2] = ["APPTAINER", "SINGULARITY"];
const CONDA_UNPACK: &str = "bin/conda-unpack";
const SHELL: &str = "/bin/sh";
const BASH: &str = "/bin/bash";
/// A script that activates the environment in `$0` and executes its arguments. It also corrects
/// `PATH` and `VIRTUAL_ENV`, because the `activate` script of a venv packed with `tar` still names
/// the original directory.
const ACTIVATE_SCRIPT: &str = r#"if [ -f "$0/bin/activate" ]; then . "$0/bin/activate"; else PATH=$0/bin:$PATH; fi
if [ -f "$0/pyvenv.cfg" ] && [ "$VIRTUAL_ENV" != "$0" ]; then PATH=$0/bin:${PATH#"$VIRTUAL_ENV/bin:"}; export VIRTUAL_ENV="$0"; fi
export PATH; exec "$@""#;
/// A script that runs its arguments in the image `$0`. It first rejects a squashfs file (magic
/// `hsqs`) that holds a conda environment instead of an image.
///
/// The container gets `TMPDIR`, the driver for the task's GPUs, and the whole sandbox, including
/// inputs such as `../ref`. To make room for such inputs, the working directory may be nested, as
/// in `SANDBOX/here/here`. The script strips each `here` to find the sandbox root, `$top`.
/// `TMPDIR` may be a symbolic link, so its target is bound too.
const RUN_IN_IMAGE_SCRIPT: &str = r#"hint=
if [ "$(head -c 4 "$0" | tr -d '\0')" = hsqs ]; then
  hint="; a squashfs of conda-pack is no image: pack the environment as tar.gz"
  if unsquashfs -l "$0" conda-meta 2> /dev/null | grep -q /conda-meta; then echo "--software cannot be used$hint" >&2; exit 126; fi
fi
run=$(PATH=$PATH${MUSTER_USER_PATH:+:$MUSTER_USER_PATH}; command -v apptainer || command -v singularity) || { echo "this worker has neither apptainer nor singularity, which the image of --software needs$hint" >&2; exit 127; }
driver=
if [ "${GPUS:-0}" != 0 ]; then
  driver=--nv
  if [ -n "${ROCR_VISIBLE_DEVICES-}" ] && { [ -z "${CUDA_VISIBLE_DEVICES-}" ] || [ -e /dev/kfd ]; }; then driver=--rocm; fi
fi
top=$PWD
while [ "${top##*/}" = here ]; do top=${top%/*}; done
[ ! -d "${TMPDIR-}" ] || top=$top,$(cd "$TMPDIR" && pwd -P),$TMPDIR
set -- --pwd "$PWD" "$0" "$@"
if [ "${MUSTER_USER_HOME:-${HOME-}}" != "${HOME-}" ]; then
  set -- --no-home --home "$MUSTER_USER_HOME" "$@"
  [ ! -d "${HOME-}" ] || top=$top,$HOME
fi
exec "$run" exec $driver --bind "$top" "$@""#;
/// The number of environments to keep. Older environments are removed unless they are in use.
const KEPT_MAX: usize = 4;
/// Extensions of the files beside an unpacked environment.
const USE_LOCK: &str = "lock";
const UNPACK_LOCK: &str = "unpack";
const LOG: &str = "log";
const COMPLETE: &str = "complete";

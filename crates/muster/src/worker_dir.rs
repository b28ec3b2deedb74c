//! Chooses where a worker keeps its cache and sandboxes when `--state-dir` is not given.

use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_deploy::task_protection::batch_job_state_dir;
use muster_host::machine::host_name;
use muster_node::host;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_session::scratch::{Cleanup, Scratch};
use muster_store::{DirLock, FileError, claim_private};
use muster_study::dirs;

/// The temporary directory of a worker in a batch job. The directory is deleted on drop. If the
/// worker is killed, the next worker on the host deletes the directory.
pub struct JobDir {
    scratch: Scratch,
    /// Declared last, so that `scratch` is removed first.
    _parent: SharedParent,
}

/// The parent of all `JobDir`s on a host. The last worker to exit removes it.
struct SharedParent(PathBuf);

impl JobDir {
    /// Creates the directory below `MUSTER_SCRATCH`, or else on the node's disk, or else in the
    /// state directory.
    pub fn create() -> Result<JobDir, CommandError> {
        if let Some(base) = dirs::scratch_from_env() {
            match JobDir::below(&base) {
                Ok(dir) => return Ok(dir),
                Err(error) => tracing::warn!(
                    "{error}; this worker ignores MUSTER_SCRATCH and uses another directory"
                ),
            }
        }
        if let Some(dir) = host::job_scratch_dirs().iter().find_map(|base| JobDir::below(base).ok())
        {
            return Ok(dir);
        }
        let base = dirs::state()?;
        tracing::warn!(
            "this node has no disk with free space for temporary files, so the worker uses {}; name \
             another directory with `pool add --scratch` or MUSTER_SCRATCH",
            base.display()
        );
        dirs::create_private(&base).map_err(|source| FileError::new(&base, source))?;
        Ok(JobDir::below(&base)?)
    }

    /// Creates the directory below `base`, which other users and hosts may share.
    pub fn below(base: &Path) -> Result<JobDir, FileError> {
        let parent = batch_job_state_dir(base);
        let create =
            || claim_private(&parent).and_then(|()| Scratch::create(&parent, Cleanup::Remove));
        // Retry once, because an exiting worker may remove the parent between the two steps.
        let created = create().or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound { create() } else { Err(error) }
        });
        let scratch = created.map_err(|source| FileError::new(&parent, source))?;
        Ok(JobDir { scratch, _parent: SharedParent(parent) })
    }

    /// Returns the state directory of the worker.
    pub fn state_dir(&self) -> PathBuf {
        self.scratch.path().join("worker")
    }
}

impl Drop for SharedParent {
    fn drop(&mut self) {
        // Ignore the error that occurs while other workers still have directories there.
        fs::remove_dir(&self.0).ok();
    }
}

/// Locks the first of this user's worker directories that is not in use, so that its cache is
/// reused.
///
/// The path includes the host name, because hosts may share a home directory in which locks do not
/// work across hosts.
pub fn lock_unused_state_dir() -> Result<(PathBuf, DirLock), CommandError> {
    let workers = dirs::data()?.join("workers");
    let host = host_name();
    for n in 1..=WORKERS_PER_HOST_MAX {
        let dir = workers.join(format!("{host}-{n}"));
        muster_migrate::account::reuse_worker_dir(&dir, n);
        dirs::create_private(&dir).map_err(|source| FileError::new(&dir, source))?;
        if let Ok(lock) = DirLock::acquire(&dir) {
            return Ok((dir, lock));
        }
    }
    Err(TooManyWorkers.into())
}

/// All default state directories are in use.
#[derive(Debug, thiserror::Error)]
#[error("too many workers of yours run on this host; give this worker a --state-dir")]
struct TooManyWorkers;

impl Diagnostic for TooManyWorkers {
    fn code(&self) -> &'static str {
        "MU0201"
    }
}

/// Maximum number of workers per user and host that can run without `--state-dir`.
const WORKERS_PER_HOST_MAX: u32 = 1_024;

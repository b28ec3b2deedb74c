//! The spool: files through which an emulated Slurm job and commands such as `squeue` and `scancel`
//! communicate. It holds the job's script, state, steps and pending requests.
//!
//! Each `sbatch` call gets its own spool directory on the shared file system. Only the user can
//! read it, and every worker that can run the job sees it. Scripts and environments therefore need
//! not be sent to the master.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use muster_proto::os_text::local_path;
use muster_proto::task::InPlace;
use muster_store::publish::{Durability, write_bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::host::now_s;

/// The arguments, environment and working directory of a job's script.
#[derive(Debug, Serialize, Deserialize)]
pub struct Launch {
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub place: InPlace,
}

/// The state of a job's latest run, also called an attempt. Requeuing starts a new attempt.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Run {
    pub host: String,
    pub start_s: u64,
    pub restarts: u32,
    pub is_running: bool,
}

/// A step that `srun` has started.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct JobStep {
    pub name: String,
    pub cores: u32,
    pub start_s: u64,
    /// The process groups of the step's tasks.
    pub groups: Vec<u32>,
    /// The step's end time in Unix seconds, and its raw `wait` status.
    pub end: Option<(u64, i32)>,
}

/// A request that `scancel` or `scontrol` sends to a running job. Each `i32` is a signal number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlRequest {
    Requeue,
    /// Signals only the script's process.
    SignalScript(i32),
    /// Signals the script, its children and all steps.
    SignalAll(i32),
    /// Signals the given step, or all steps if `None`.
    SignalSteps(i32, Option<u32>),
}

/// The spool files of one job. All jobs of an array share the `spool` directory, and each has its
/// own subdirectory, `job_dir`.
#[derive(Debug)]
pub struct SpooledJob {
    spool: PathBuf,
    job_dir: PathBuf,
}

/// Saves a script in a new directory under `base`. The directory is deleted on drop unless the
/// caller keeps it.
pub fn save(base: &Path, script: &[u8], launch: &Launch) -> io::Result<TempDir> {
    muster_study::dirs::create_private(base)?;
    let spool = tempfile::Builder::new().prefix("job-").tempdir_in(base)?;
    for (name, bytes) in [(SCRIPT, script), (LAUNCH, &serde_json::to_vec(launch)?)] {
        let mut file = File::options()
            .create_new(true)
            .write(true)
            .mode(0o700)
            .open(spool.path().join(name))?;
        file.write_all(bytes)?;
        file.sync_all()?;
    }
    File::open(spool.path())?.sync_all()?;
    Ok(spool)
}

/// Returns the directories below `base` that have not changed since `since_s`. Scans at most once a
/// day, and returns nothing in between.
pub fn find_unchanged(base: &Path, since_s: u64) -> Vec<PathBuf> {
    let is_newer = |path: &Path, at_s: u64| {
        path.metadata().is_ok_and(|file| file.mtime() >= at_s.cast_signed())
    };
    let last_scan_file = base.join("cleaned");
    if is_newer(&last_scan_file, now_s() - 86_400) || fs::write(&last_scan_file, "\n").is_err() {
        return Vec::new();
    }
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| !is_newer(path, since_s)).collect()
}

impl SpooledJob {
    pub fn new(spool: &str, number: u64) -> SpooledJob {
        let spool = local_path(spool);
        SpooledJob { job_dir: spool.join(number.to_string()), spool }
    }

    /// Returns the directory that holds the files of the job's current attempt.
    pub fn directory(&self) -> &Path {
        &self.job_dir
    }

    pub fn script(&self) -> PathBuf {
        self.spool.join(SCRIPT)
    }

    pub fn read_launch(&self) -> io::Result<Launch> {
        read_json(&self.spool.join(LAUNCH))
    }

    pub fn read_attempt(&self) -> Option<Run> {
        read_json(&self.job_dir.join(ATTEMPT)).ok()
    }

    /// Removes the steps and requests of the previous attempt.
    pub fn clear(&self) -> io::Result<()> {
        fs::create_dir_all(&self.job_dir)?;
        fs::read_dir(&self.job_dir)?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
        // Create the empty request file now. An NFS client caches a failed lookup, so the job could
        // overlook a file that is created later.
        fs::write(self.job_dir.join(REQUESTS), "")
    }

    pub fn write_attempt(&self, attempt: &Run) -> io::Result<()> {
        write_json_atomically(&self.job_dir.join(ATTEMPT), attempt)
    }

    /// Returns the steps with their numbers.
    pub fn steps(&self) -> impl Iterator<Item = (u32, JobStep)> {
        let numbers = (0..).take_while(|number| self.step_path(*number).exists());
        numbers.filter_map(|number| Some((number, read_json(&self.step_path(number)).ok()?)))
    }

    /// Allocates the next step number, by appending one byte to a counter file.
    pub fn reserve_step(&self) -> io::Result<u32> {
        let mut counter =
            File::options().create(true).append(true).open(self.job_dir.join("steps"))?;
        counter.write_all(b".")?;
        let number = io::Seek::stream_position(&mut counter)? as u32 - 1;
        File::create(self.step_path(number))?;
        Ok(number)
    }

    pub fn write_step(&self, number: u32, step: &JobStep) -> io::Result<()> {
        write_json_atomically(&self.step_path(number), step)
    }

    pub fn add_request(&self, request: ControlRequest) -> io::Result<()> {
        let line = serde_json::to_string(&request)? + "\n";
        File::options().append(true).open(self.job_dir.join(REQUESTS))?.write_all(line.as_bytes())
    }

    /// Returns all requests for the current attempt, oldest first.
    pub fn requests(&self) -> Vec<ControlRequest> {
        let lines = fs::read_to_string(self.job_dir.join(REQUESTS)).unwrap_or_default();
        lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn step_path(&self, number: u32) -> PathBuf {
        self.job_dir.join(format!("step-{number}"))
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn write_json_atomically(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write_bytes(path, Durability::Unsynced, serde_json::to_vec(value)?)
}

const SCRIPT: &str = "slurm_script";
const LAUNCH: &str = "launch";
const ATTEMPT: &str = "run";
const REQUESTS: &str = "requests";

//! The on-disk layout of a pool.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use muster_migrate::settings;
use muster_pool::{Definition, Desired, ENDED_MAX, JobEvent, Pool};
use muster_store::publish::{Durability, write_bytes};
use muster_store::{FileError, create_private};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// A pool's directory. It holds the pool's definition (edited by users), its state (updated by the
/// foreman), and a subdirectory for each job.
#[derive(Clone, Debug)]
pub struct PoolDir(PathBuf);

impl PoolDir {
    /// Returns the directory for the pool `name` below `pools`.
    pub fn new(pools: &Path, name: &str) -> PoolDir {
        PoolDir(pools.join(name))
    }

    /// Returns all pools below `pools`, sorted by name.
    pub fn all(pools: &Path) -> Vec<PoolDir> {
        let entries = fs::read_dir(pools).into_iter().flatten().flatten();
        let dirs = entries.map(|entry| PoolDir(entry.path()));
        let mut dirs: Vec<PoolDir> = dirs.filter(PoolDir::exists).collect();
        dirs.sort_by(|a, b| a.0.cmp(&b.0));
        dirs
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns whether the pool exists.
    pub fn exists(&self) -> bool {
        self.0.join(DEFINITION).exists()
    }

    /// Returns when the definition was last written.
    pub(super) fn defined_at(&self) -> Option<std::time::SystemTime> {
        fs::File::open(self.0.join(DEFINITION)).ok()?.metadata().ok()?.modified().ok()
    }

    /// Reads the pool's definition.
    pub fn definition(&self) -> Result<Definition, FileError> {
        let mut definition: Definition = read(&self.0.join(DEFINITION), |_| {})?;
        settings::convert_options(&mut definition.worker_options);
        Ok(definition)
    }

    /// Writes the pool's definition.
    pub fn save_definition(&self, definition: &Definition) -> Result<(), FileError> {
        let result = create_private(&self.0);
        result.map_err(|source| FileError::new(&self.0, source))?;
        write(&self.0.join(DEFINITION), definition)
    }

    /// Pauses a running pool until [`PoolDir::resume_after_upgrade`]. The definition is edited as
    /// plain JSON, so that it keeps the format that the running foreman reads.
    pub fn pause_for_upgrade(&self) -> Result<(), FileError> {
        let mut definition: Value = read(&self.0.join(DEFINITION), |_| {})?;
        if definition["desired"] != json!(Desired::Running) {
            return Ok(());
        }
        write(&self.0.join(UPGRADE_FILE), &true)?;
        definition["desired"] = json!(Desired::Paused);
        write(&self.0.join(DEFINITION), &definition)
    }

    /// Resumes the pool if [`PoolDir::pause_for_upgrade`] has paused it.
    pub fn resume_after_upgrade(&self) -> Result<(), FileError> {
        let marker = self.0.join(UPGRADE_FILE);
        if !marker.exists() {
            return Ok(());
        }
        let mut definition: Value = read(&self.0.join(DEFINITION), |_| {})?;
        if definition["desired"] == json!(Desired::Paused) {
            definition["desired"] = json!(Desired::Running);
            // Make the pool forget that jobs were cancelled before their workers connected.
            definition["resumed"] = json!(definition["resumed"].as_u64().unwrap_or_default() + 1);
            write(&self.0.join(DEFINITION), &definition)?;
        }
        fs::remove_file(&marker).map_err(|source| FileError::new(&marker, source))
    }

    /// Returns whether a trial (a test submission) has shown that the batch system accepts the
    /// pool's jobs.
    pub fn has_passed_trial(&self) -> bool {
        self.0.join(TRIAL_PASSED_FILE).exists()
    }

    /// Records that the batch system would accept the pool's jobs.
    pub fn mark_trial_passed(&self) {
        // Ignore errors, because the only consequence is another test submission.
        fs::write(self.0.join(TRIAL_PASSED_FILE), "").ok();
    }

    /// Reads the pool's state, or returns an initial state if none is stored.
    pub fn state(&self) -> Result<Pool, FileError> {
        let path = self.0.join(STATE);
        if path.exists() { read(&path, settings::convert_pool_state) } else { Ok(Pool::default()) }
    }

    /// Writes the pool's state, and removes the files of all but the last `ENDED_MAX` finished
    /// jobs.
    pub fn save_state(&self, definition: &Definition, pool: &Pool) -> Result<(), FileError> {
        write(&self.0.join(STATE), pool)?;
        let jobs = fs::read_dir(self.job_files_dir(definition).join(JOBS)).into_iter().flatten();
        let mut ended = Vec::new();
        for entry in jobs.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            match definition.job_number(&name) {
                Some(number) if pool.jobs.contains_key(&number) => {}
                number => ended.push((number, entry.path())),
            }
        }
        ended.sort();
        let excess = ended.len().saturating_sub(ENDED_MAX);
        for (_, path) in ended.drain(..excess) {
            // Ignore errors, because the next call tries again.
            fs::remove_dir_all(path).ok();
        }
        Ok(())
    }

    /// Appends to the pool's event log. The log is rotated at a size limit, and the previous file
    /// is kept.
    pub fn log(&self, definition: &Definition, events: &[JobEvent]) -> Result<(), FileError> {
        if events.is_empty() {
            return Ok(());
        }
        let path = self.0.join(EVENTS);
        let mut lines = String::new();
        for event in events {
            let mut line = json!(event);
            line["job"] = definition.job_name(event.job).into();
            // Writing to a String cannot fail.
            let _written = writeln!(lines, "{line}");
        }
        let result = match fs::metadata(&path) {
            Ok(file) if file.len() > EVENTS_BYTES_MAX => fs::rename(&path, self.0.join(OLD_EVENTS)),
            Ok(_) | Err(_) => Ok(()),
        };
        let result = result.and_then(|()| {
            let mut file = File::options().create(true).append(true).open(&path)?;
            file.write_all(lines.as_bytes())
        });
        result.map_err(|source| FileError::new(&path, source))
    }

    /// Reads the event log.
    pub fn events(&self) -> String {
        let read_log = |name: &str| fs::read_to_string(self.0.join(name)).unwrap_or_default();
        read_log(OLD_EVENTS) + &read_log(EVENTS)
    }

    /// Returns the directory below which the jobs' scripts and output are stored. This is the
    /// pool's own directory, unless the definition sets `job_dir`.
    pub fn job_files_dir(&self, definition: &Definition) -> PathBuf {
        match &definition.job_dir {
            Some(dir) => Path::new(dir).join(definition.job_prefix().trim_end_matches('-')),
            None => self.0.clone(),
        }
    }

    /// Returns the directory for the job `name`.
    pub fn job_dir_of(&self, definition: &Definition, name: &str) -> PathBuf {
        self.job_files_dir(definition).join(JOBS).join(name)
    }

    /// Removes the pool and its files.
    pub fn delete(&self, definition: &Definition) -> Result<(), FileError> {
        // Remove the definition first, because a directory without it is no longer a pool.
        let result = fs::remove_file(self.0.join(DEFINITION));
        result.map_err(|source| FileError::new(&self.0, source))?;
        self.discard(definition)
    }

    /// Removes the remaining files of a pool that has no definition file.
    pub fn discard(&self, definition: &Definition) -> Result<(), FileError> {
        for path in [self.job_files_dir(definition), self.0.clone()] {
            if path.exists() {
                fs::remove_dir_all(&path).map_err(|source| FileError::new(&path, source))?;
            }
        }
        Ok(())
    }
}

fn read<T: DeserializeOwned>(path: &Path, convert: fn(&mut Value)) -> Result<T, FileError> {
    let value = fs::read(path).and_then(|text| {
        let mut value = serde_json::from_slice(&text)?;
        convert(&mut value);
        Ok(serde_json::from_value(value)?)
    });
    value.map_err(|source| FileError::new(path, source))
}

/// Writes a JSON file atomically, so that a crash leaves no partial file.
fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), FileError> {
    let text = serde_json::to_vec_pretty(value).map_err(io::Error::from);
    let result = text.and_then(|text| write_bytes(path, Durability::Synced, text));
    result.map_err(|source| FileError::new(path, source))
}

const DEFINITION: &str = "pool.json";
const STATE: &str = "state.json";
/// The event log, with one line for each change in a job's state.
const EVENTS: &str = "events.jsonl";
const OLD_EVENTS: &str = "events.old.jsonl";
/// Size at which the event log is rotated: about a month for 500 workers that are replaced every
/// four hours.
const EVENTS_BYTES_MAX: u64 = 64 << 20;
const JOBS: &str = "jobs";
const UPGRADE_FILE: &str = "paused-for-upgrade";
const TRIAL_PASSED_FILE: &str = "tried";

/// Returns the directory that holds a foreman's pools.
pub fn pools_of(state_dir: &Path) -> PathBuf {
    state_dir.join("pools")
}

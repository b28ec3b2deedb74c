//! A foreman's audit log, which records who ran which task at the site, and when. The JSON Lines
//! files are rotated when full and kept for 90 days.

use std::fs::{self, File};
use std::io::{self, Write};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;

use muster_host::clock::wall_ms;
use muster_proto::logs::site_task::SiteTask;
use tokio::sync::mpsc::{self, Receiver, Sender};

/// Handle to the thread that writes the log.
#[derive(Debug)]
pub(super) struct TaskLog {
    tasks: Sender<SiteTask>,
    site: String,
}

impl TaskLog {
    /// Starts the writer thread for the log in `dir`. The thread exits when the `TaskLog` is
    /// dropped.
    pub(super) fn start(dir: &Path, site: String) -> io::Result<TaskLog> {
        let (tasks, receiver) = mpsc::channel(QUEUED_MAX);
        let path = dir.join(TASK_LOG);
        let thread = thread::Builder::new().name("task log".to_owned());
        thread.spawn(move || run_writer(&path, receiver))?;
        Ok(TaskLog { tasks, site })
    }

    /// Adds a task that has just ended.
    pub(super) fn add(&self, task: SiteTask) {
        let ended_ms = wall_ms();
        let site = self.site.clone();
        if self.tasks.try_send(SiteTask { ended_ms, site, ..task }).is_err() {
            tracing::warn!("the task log is too far behind; some tasks will be missing from it");
        }
    }

    /// Returns whether the writer thread's queue is more than a quarter full. The site should then
    /// start no more tasks, so that no log entries are dropped.
    pub(super) fn is_behind(&self) -> bool {
        self.tasks.capacity() < QUEUED_MAX / 4 * 3
    }
}

/// Returns the paths of the current and rotated log files in `dir`.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn task_log_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if name.to_str().is_some_and(|name| name.starts_with("tasks.") && name.ends_with(".jsonl"))
        {
            files.push(dir.join(name));
        }
    }
    Ok(files)
}

/// Reads one log file. Skips invalid lines, because a crash may have truncated a line.
///
/// # Errors
/// Fails if the file cannot be opened. A file that has just been rotated counts as empty.
pub fn read_task_log(
    path: &Path,
) -> io::Result<impl Iterator<Item = io::Result<SiteTask>> + use<>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        opened => Some(opened?),
    };
    let lines = file.into_iter().flat_map(|file| BufReader::new(file).split(b'\n'));
    Ok(lines.filter_map(|line| line.map(|line| serde_json::from_slice(&line).ok()).transpose()))
}

/// Renames the full file at `path`. Then deletes rotated files that are too old or exceed the file
/// limit.
fn rotate(path: &Path, now_ms: u64) -> io::Result<()> {
    fs::rename(path, path.with_extension(format!("{now_ms}.jsonl")))?;
    let mut files = Vec::new();
    for file in task_log_files(path.parent().unwrap_or(path))? {
        files.push((u64::try_from(file.metadata()?.mtime()).unwrap_or(0), file));
    }
    files.sort();
    for (newer_count, (modified_s, file)) in files.iter().rev().enumerate() {
        if newer_count >= ROTATED_FILES_MAX || modified_s + AGE_MAX_S < now_ms / 1_000 {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

fn run_writer(path: &Path, mut tasks: Receiver<SiteTask>) {
    let mut is_failing = false;
    let mut batch = Vec::new();
    while tasks.blocking_recv_many(&mut batch, BATCH_MAX) > 0 {
        let mut lines = Vec::new();
        for task in batch.drain(..) {
            // Serialising plain data cannot fail.
            serde_json::to_writer(&mut lines, &task).ok();
            lines.push(b'\n');
        }
        let result = append(path, &lines);
        if let Err(error) = &result
            && !is_failing
        {
            tracing::warn!(%error, "cannot write the task log; some tasks will be missing from it");
        }
        is_failing = result.is_err();
    }
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    if file.metadata()?.len() > BYTES_MAX {
        rotate(path, wall_ms())?;
        file = File::options().create(true).append(true).open(path)?;
    }
    file.write_all(lines)
}

/// The name of the log in a foreman's state directory.
const TASK_LOG: &str = "tasks.jsonl";
/// Size at which a file is rotated: about 250,000 tasks.
const BYTES_MAX: u64 = 64 << 20;
/// Maximum number of rotated files, 4 GiB in total.
const ROTATED_FILES_MAX: usize = 64;
/// How long a rotated file is kept.
const AGE_MAX_S: u64 = 90 * 24 * 60 * 60;
/// Maximum number of tasks per write.
const BATCH_MAX: usize = 1_000;

/// Maximum number of tasks waiting to be written.
const QUEUED_MAX: usize = 1 << 18;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_files_are_kept_for_ninety_days() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(TASK_LOG);
        let files_after = |days: u64| {
            append(&path, b"{}\n").expect("the log file is writable");
            rotate(&path, wall_ms() + days * 86_400_000).expect("the log file is writable");
            task_log_files(dir.path()).expect("a directory").len()
        };
        // Each call writes a file today and rotates it as if `days` had passed. Up to day 89 the
        // files accumulate. On day 91 they are all too old.
        assert_eq!([0, 1, 89, 91].map(files_after), [1, 2, 3, 0]);
    }
}

//! Indexes run records by working directory, so that a command need not open all of the user's
//! records.
//!
//! Each run has an empty file `records/index/DIGEST/RUN`. `RUN` is the run's number, and `DIGEST`
//! is the hash of a *key*, which is normally the run's working directory. A run that writes results
//! outside that directory is also listed under the special key `OUTSIDE_KEY`.
//!
//! Creating a file needs no lock, so several login nodes can share the index on NFS. The index can
//! be deleted at any time, because the next reader adds the missing runs. The reader likewise adds
//! the runs of earlier Muster releases, which write no index.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use muster_proto::os_text::text_of;
use muster_store::FileError;

use super::run_record::{RECORDS_DIR, RunEntry, RunRecord, numbered_entries, run_numbers};
use crate::digest::short_digest;
use crate::dirs;

/// The index of one state directory.
#[derive(Debug)]
pub struct RunIndex {
    state: PathBuf,
    /// False if the index cannot be written. Every query then returns all runs.
    is_complete: bool,
}

impl RunIndex {
    /// Opens the index, and adds any missing runs.
    pub fn open(state: &Path) -> RunIndex {
        let is_complete = catch_up(state)
            .inspect_err(|error| tracing::debug!(%error, "the index of runs is incomplete"))
            .is_ok();
        RunIndex { state: state.to_owned(), is_complete }
    }

    /// Opens the records of the runs that were started in `directory`, oldest first.
    pub fn records_in(
        &self,
        directory: &str,
    ) -> impl DoubleEndedIterator<Item = Result<RunRecord, FileError>> {
        let records = self
            .runs_of(directory)
            .into_iter()
            .filter_map(|run| RunRecord::open(&self.state, run).transpose());
        records.filter(
            move |record| !matches!(record, Ok(record) if record.start.directory != directory),
        )
    }

    /// Returns the runs that may have written to `directory`. These are the runs started in
    /// `directory` or an ancestor, and the runs listed under `OUTSIDE_KEY`.
    ///
    /// `searched` has the directories that earlier calls looked up. They are skipped, and this call
    /// adds its own.
    pub fn runs_writing_to(&self, directory: &Path, searched: &mut BTreeSet<String>) -> Vec<u64> {
        let keys = directory.ancestors().map(text_of).chain([OUTSIDE_KEY.to_owned()]);
        keys.filter(|key| searched.insert(key.clone())).flat_map(|key| self.runs_of(&key)).collect()
    }

    /// Opens the record of a run that may belong to another directory. Returns `None` if it is
    /// unreadable, because that must not stop the work in this directory.
    pub fn record(&self, run: u64) -> Result<Option<RunRecord>, FileError> {
        Ok(RunRecord::open(&self.state, run).unwrap_or(None))
    }

    /// Returns the runs that may have been started in the directory `key`.
    pub fn runs_of(&self, key: &str) -> Vec<u64> {
        if self.is_complete {
            numbered_entries(&key_dir(&self.state, key))
        } else {
            run_numbers(&self.state)
        }
    }
}

/// Adds a run under its directory, or under [`OUTSIDE_KEY`].
pub(super) fn add(state: &Path, key: &str, run: u64) -> Result<(), FileError> {
    let dir = key_dir(state, key);
    let create = || File::create(dir.join(run.to_string()));
    let result = create().or_else(|_| dirs::create_private(&dir).and_then(|()| create()));
    result.map(drop).map_err(|source| FileError::new(&dir, source))
}

/// Removes an expired run. Ignores errors, because an index entry without a record is harmless.
pub(super) fn remove(state: &Path, directory: &str, run: u64) {
    for dir in [directory, OUTSIDE_KEY].map(|key| key_dir(state, key)) {
        fs::remove_file(dir.join(run.to_string())).and_then(|()| fs::remove_dir(dir)).ok();
    }
}

/// Returns whether an entry of a run's record has results outside the run's directory.
pub(super) fn reaches_outside(entry: &RunEntry) -> bool {
    let RunEntry::Task(task_entry) = entry else {
        return false;
    };
    let touched = task_entry.touched.iter().map(|file| &file.path);
    touched
        .chain(task_entry.delivered.iter().map(|(path, _)| path))
        .any(|path| path.starts_with('/'))
}

/// Indexes the runs after the *high-water mark*, the run number up to which the index is complete.
/// The mark is stored in the file `complete`.
fn catch_up(state: &Path) -> Result<(), FileError> {
    let mark_path = index_dir(state).join("complete");
    let last_indexed = fs::read_to_string(&mark_path).ok().and_then(|text| text.parse().ok());
    let mut new_runs = run_numbers(state);
    new_runs.retain(|run| Some(*run) > last_indexed);
    let mut may_become_readable = false;
    for &run in &new_runs {
        // An unreadable record fails only the commands that find it in the index.
        let record = RunRecord::open(state, run).unwrap_or_else(|error| {
            may_become_readable |= error.source.kind() != io::ErrorKind::InvalidData;
            None
        });
        if let Some(mut record) = record
            && !key_dir(state, &record.start.directory).join(run.to_string()).exists()
        {
            let mut is_outside = false;
            record.read_entries(&mut |_, entry| is_outside |= reaches_outside(&entry)).ok();
            if is_outside {
                add(state, OUTSIDE_KEY, run)?;
            }
            add(state, &record.start.directory, run)?;
        }
    }
    if may_become_readable {
        return Ok(());
    }
    // Keep the mark below the newest run, because its record may still be discarded and its number
    // reused. If a run reuses the number without writing an index entry, this function
    // finds that run only if it is above the mark.
    let [.., second_newest, _] = new_runs[..] else {
        return Ok(());
    };
    write_mark(&mark_path, second_newest).map_err(|source| FileError::new(&mark_path, source))
}

/// Writes the high-water mark in place with a fixed width, so that a reader never sees an empty
/// file.
fn write_mark(path: &Path, run: u64) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    std::os::unix::fs::FileExt::write_all_at(&file, format!("{run:020}").as_bytes(), 0)
}

fn key_dir(state: &Path, key: &str) -> PathBuf {
    index_dir(state).join(format!("{:016x}", short_digest(&key)))
}

fn index_dir(state: &Path) -> PathBuf {
    state.join(RECORDS_DIR).join("index")
}

/// The key of the runs with results outside their own directories, as with `--output-dir /data`.
pub(super) const OUTSIDE_KEY: &str = "outside";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::run_record::{RecordWriter, RunStart, TaskEntry};

    #[test]
    fn the_index_finds_the_runs_of_a_directory_and_is_rebuilt() {
        let state = tempfile::tempdir().unwrap();
        let state = state.path();
        // These become runs 1 to 5. Run 4 writes its result outside its own directory.
        for (directory, result) in
            [("/a", "x"), ("/b", "x"), ("/a/sub", "x"), ("/c", "/a/x"), ("/a", "x")]
        {
            let start = RunStart { directory: directory.to_owned(), ..RunStart::default() };
            let task_entry =
                TaskEntry { delivered: vec![(result.to_owned(), 7)], ..TaskEntry::default() };
            RecordWriter::create(state, &start)
                .unwrap()
                .add(&[RunEntry::Task(task_entry)])
                .unwrap();
        }
        // Simulate a run that has a record but no index entry.
        fs::write(state.join("records/6"), "{\"directory\":\"/a\"}\n").unwrap();

        for _ in ["as written", "rebuilt"] {
            let index = RunIndex::open(state);
            let runs = index.records_in("/a").map(|record| record.unwrap().number);
            assert_eq!(Vec::from_iter(runs), [1, 5, 6]);
            assert_eq!(
                index.runs_writing_to("/a/out".as_ref(), &mut BTreeSet::new()),
                [1, 5, 6, 4]
            );
            fs::remove_dir_all(index_dir(state)).unwrap();
        }
    }
}

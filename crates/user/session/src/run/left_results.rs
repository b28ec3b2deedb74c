//! Finds results that a killed `muster run` had not delivered, so that `--resume` does not run
//! their tasks again.
//!
//! The results are in the directories of the run's workers until a later command cleans them up.
//! The resuming run recognises the killed run by its job log, the file that lists finished tasks.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::Ensemble;
use muster_proto::os_text::local_path;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::task::{Argv, direct_output_path};
use muster_proto::{AttemptNo, Digest, Epoch, TaskId};
use muster_store::content::{SmallFiles, hash_open_file};
use muster_store::{ContentStore, DirLock};
use muster_study::dirs;

use crate::scratch::Scratch;

/// The results of killed runs that wrote the same job log.
#[derive(Debug, Default)]
pub struct UndeliveredResults {
    results: Vec<(Argv, Arc<RunResult>)>,
    stores: Vec<ContentStore>,
    /// For each killed run, the directory in which its local workers left direct outputs.
    direct_dirs: Vec<PathBuf>,
    /// Locks that keep other commands from removing the files.
    _locks: Vec<DirLock>,
}

/// Reads the results that a worker has saved in its state directory, each with its command line.
pub type ReadResults = fn(&Path) -> Vec<(Argv, Arc<RunResult>)>;

/// The recovered results as `(task number, result)`, and their files as `(digest, path)`.
type MatchedResults = (Vec<(u64, RunResult)>, Vec<(Digest, PathBuf)>);

/// Stores the path of the run's job log in its scratch directory. `UndeliveredResults::find` needs
/// it to recognise the run.
pub fn note_job_log(scratch: &Scratch, job_log: &Path) {
    let write_path = |job_log: PathBuf| {
        let path = scratch.path().join(JOB_LOG_FILE);
        fs::write(path, job_log.as_os_str().as_bytes())
    };
    if let Err(error) = std::path::absolute(job_log).and_then(write_path) {
        tracing::debug!(%error, "cannot record the path of this run's job log");
    }
}

impl UndeliveredResults {
    /// Finds the results of killed runs that wrote `job_log`.
    pub fn find(job_log: &Path, read_results: ReadResults) -> UndeliveredResults {
        let mut undelivered = UndeliveredResults::default();
        let Ok(job_log) = std::path::absolute(job_log) else {
            return undelivered;
        };
        for run in dirs::command_dirs() {
            let has_same_job_log = fs::read(run.join(JOB_LOG_FILE))
                .is_ok_and(|path| OsStr::from_bytes(&path) == job_log.as_os_str());
            // Skip runs that are still alive, which hold the lock.
            if has_same_job_log && let Ok(lock) = DirLock::acquire(&run) {
                undelivered.add_run(&run, read_results);
                undelivered._locks.push(lock);
            }
        }
        undelivered
    }

    fn add_run(&mut self, run: &Path, read_results: ReadResults) {
        self.direct_dirs.push(run.join(DIRECT_DIR));
        let processes = fs::read_dir(run.join("federation")).into_iter().flatten();
        for process in processes.flatten().map(|entry| entry.path()) {
            self.results.extend(read_results(&process));
            let store = Some(process.join("files")).filter(|files| files.is_dir());
            self.stores.extend(store.and_then(|files| {
                Some(ContentStore::open(&files).ok()?.into_owned(SmallFiles::Separate))
            }));
        }
    }

    /// Returns the results of the tasks with these `numbers`.
    ///
    /// Omits failed tasks, because killing the run may have caused the failure, and tasks whose
    /// files are missing. The omitted tasks run again.
    pub fn match_tasks(
        &self,
        ensemble: &Ensemble,
        output_dir: &PlaceholderText,
        numbers: &BTreeSet<u64>,
    ) -> MatchedResults {
        let mut positions_by_command: HashMap<String, Vec<u64>> = HashMap::new();
        if !self.results.is_empty() {
            for position in numbers.iter().rev().filter_map(|number| ensemble.position_of(*number))
            {
                let command = ensemble.command_of(position);
                // Results are matched by command line, which is ambiguous if file arguments were
                // renamed for the sandbox: `wc /a/x` and `wc /b/x` both run as `wc x`. Skip these.
                if command == ensemble.given_command_of(position)
                    && let Ok(argv) = Argv::new(&command)
                {
                    positions_by_command
                        .entry(argv.as_str().to_owned())
                        .or_default()
                        .push(position);
                }
            }
        }
        let mut results = Vec::new();
        let mut files = Vec::new();
        for (argv, run_result) in &self.results {
            let candidates =
                positions_by_command.get_mut(argv.as_str()).filter(|_| run_result.result.is_ok());
            let Some((position, positions)) =
                candidates.and_then(|positions| Some((*positions.last()?, positions)))
            else {
                continue;
            };
            let output_dir = local_path(ensemble.fill(output_dir, position));
            let stored = run_result.files().map(|file| self.find_file(file.digest));
            let direct = run_result.outputs.iter().filter(|output| output.direct_number.is_some());
            let direct = direct.map(|output| self.find_direct(output, &output_dir));
            if let Some(result_files) = stored.chain(direct).collect::<Option<Vec<_>>>() {
                positions.pop();
                files.extend(result_files);
                results.push((ensemble.number_of(position), RunResult::clone(run_result)));
            }
        }
        (results, files)
    }

    /// Finds a direct output. The killed command may already have moved the file to `output_dir`.
    fn find_direct(&self, output: &ReturnedFile, output_dir: &Path) -> Option<(Digest, PathBuf)> {
        let number = output.direct_number?.get();
        let paths = self.direct_dirs.iter().map(|dir| direct_output_path(dir, number));
        let mut paths = paths.chain([output_dir.join(local_path(output.name.as_str()))]);
        let has_contents = |path: &PathBuf| {
            let opened =
                Some(path).filter(|path| path.is_file()).and_then(|path| File::open(path).ok());
            let hashed = opened.and_then(|file| hash_open_file(file).ok());
            hashed.is_some_and(|(digest, _)| digest == output.file.digest)
        };
        Some((output.file.digest, paths.find(has_contents)?))
    }

    fn find_file(&self, digest: Digest) -> Option<(Digest, PathBuf)> {
        let mut paths = self.stores.iter().flat_map(|store| store.separate_path(digest));
        Some((digest, paths.find(|path| path.is_file())?))
    }
}

/// Builds an outcome for the `n`th recovered result, with a task id that no master issues.
pub fn recovered_outcome(n: u64, mut run_result: RunResult) -> Outcome {
    let attempt_no = AttemptNo { epoch: Epoch(1), n: 1 };
    // No output is direct any more, because all recovered files are uploaded to the new master.
    run_result.outputs.iter_mut().for_each(|output| output.direct_number = None);
    Outcome {
        task: TaskId(FIRST_RECOVERED_ID + n),
        kind: OutcomeKind::Ran { attempt_no, ran: Arc::new(run_result) },
        attempts: 1,
        site: Arc::default(),
        output_dir: None,
        mixed_input: None,
    }
}

/// The subdirectory in which a run exchanges files directly with its local workers.
pub const DIRECT_DIR: &str = "direct";
/// The file that holds the path of a run's job log.
const JOB_LOG_FILE: &str = "job-log";
/// The first id for recovered results, greater than any real task id.
const FIRST_RECOVERED_ID: u64 = 1 << 62;

//! Chooses the entries of the user's directory that sandboxed tasks see without naming them.
//!
//! Tasks share one copy of these entries. The files that a task names are not among them, because
//! each task gets those separately.

use std::collections::{HashMap, HashSet};
use std::fs::{self, Metadata};
use std::path::Path;
use std::sync::Arc;

use muster_proto::limits::BATCH_MAX;
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::task::OutputLocation;
use muster_store::FileError;
use muster_store::glob::{ExcludedPaths, is_tool_directory};
use muster_study::fingerprint::{self, Listing, join};
use muster_study::paths::normalize;
use muster_study::records::output_claims;
use muster_study::records::run_index::RunIndex;
use muster_study::records::run_record::{EarlierSteps, RunEntry, RunRecord, RunStart};
use muster_study::records::snapshots;
use muster_study::records::submitted_tasks::RunPart;
use muster_study::{dirs, sent_files::SentFiles};
use rustix::fs::Access;

use super::directory_files::stays_inside;
use super::{CHECKED_ROWS_MAX, Ensemble, EnsembleError, EnsembleSpec, TaskIdentities};
use crate::arguments::Row;
use crate::command_files::DirectorySize;
use crate::parallel_files;

/// The entries of the current directory that all tasks of an ensemble get.
#[derive(Debug, Default)]
pub(super) struct SeenDirectory {
    /// The size and modification time of each file, as a [`snapshots::stamp`].
    pub stamps: Listing,
    /// The entries that are left out, or `None` if all are.
    left_out: Option<HashSet<String>>,
    /// The left-out results of this step and later steps, each with the digest of its command.
    results: HashMap<String, u64>,
}

impl SeenDirectory {
    /// Returns `excluded` together with the entries that are left out, or `None` if all are.
    pub fn filter(&self, excluded: &ExcludedPaths) -> Option<Arc<ExcludedPaths>> {
        Some(Arc::new(excluded.with_paths(self.left_out.clone()?)))
    }

    /// Includes the results of the steps that the tasks wait for. In a loop of rounds, such a step
    /// is also a later step of the previous round.
    pub fn include_results_of(&mut self, steps: &EarlierSteps) {
        if let Some(left_out) = &mut self.left_out {
            let is_awaited = |command: &u64| steps.commands.contains(command);
            left_out.retain(|path| !self.results.get(path).is_some_and(is_awaited));
        }
    }

    /// Walks the directory, and leaves out the entries for which `is_left_out` returns true.
    /// Returns `None` if the other entries exceed the size limit.
    fn list(is_left_out: impl Fn(&str) -> bool) -> Option<SeenDirectory> {
        let mut size = DirectorySize::default();
        let mut stamps = Listing::new();
        let mut left_out = HashSet::new();
        let mut pending = vec![String::new()];
        while let Some(dir) = pending.pop() {
            let entries = fs::read_dir(Path::new(".").join(local_path(&dir)));
            for entry in entries.into_iter().flatten().flatten() {
                let name = text_of(entry.file_name());
                let path = join(&dir, &name);
                let is_hidden = name.starts_with('.') && !SEEN_DOT_FILES.contains(&&*name);
                let is_wanted = !is_hidden && !is_tool_directory(&name) && !is_left_out(&path);
                let Some(metadata) = is_wanted.then(|| usable_metadata(&path)).flatten() else {
                    left_out.insert(path);
                    continue;
                };
                if !size.add(metadata.is_file().then_some(metadata.len())) {
                    return None;
                }
                if metadata.is_dir() {
                    pending.push(path);
                } else if metadata.is_file() {
                    stamps.insert(path, snapshots::stamp(&metadata));
                }
            }
        }
        let left_out = (!size.is_empty()).then_some(left_out);
        Some(SeenDirectory { stamps, left_out, results: HashMap::new() })
    }
}

/// Returns the metadata of the entry as it is uploaded, or `None` if it cannot be read or is a
/// software environment, which works only at its own path.
fn usable_metadata(path: &str) -> Option<Metadata> {
    let local = local_path(path);
    let name = local.as_os_str().as_encoded_bytes();
    let is_inner_link = fs::read_link(&local)
        .is_ok_and(|target| stays_inside(name, target.as_os_str().as_encoded_bytes()));
    if is_inner_link {
        return fs::symlink_metadata(&local).ok();
    }
    let metadata = fs::metadata(&local).ok()?;
    let mut access = Access::READ_OK;
    if metadata.is_dir() {
        access |= Access::EXEC_OK;
        if ["pyvenv.cfg", "conda-meta"].iter().any(|marker| local.join(marker).exists()) {
            return None;
        }
    }
    rustix::fs::access(&local, access).is_ok().then_some(metadata)
}

impl Ensemble {
    /// Chooses the entries that the tasks see. They see none if the directory is the home directory
    /// or above it, or is too large.
    ///
    /// # Errors
    /// Fails if the tasks see nothing for one of these reasons, but name a file in the directory.
    pub(super) fn choose_directory(
        &self,
        spec: &EnsembleSpec,
    ) -> Result<SeenDirectory, EnsembleError> {
        let start = RunStart { command: self.command_digest(), ..RunStart::here() };
        let is_home = std::env::home_dir()
            .and_then(|home| home.canonicalize().ok())
            .is_some_and(|home| home.starts_with(start.locate("")));
        let named = self.inputs_of_all_tasks();
        let reason = if is_home {
            "is your home directory or above it".to_owned()
        } else if let Some(directory) = self.list_unnamed(spec, &start, &named) {
            return Ok(directory);
        } else {
            format!("has {} besides the files that the command names", DirectorySize::limit())
        };
        match self.first_named_path(&start) {
            Some(path) => {
                Err(EnsembleError::DirectoryNotSent { path, reason, syntax: self.syntax })
            }
            None => Ok(SeenDirectory::default()),
        }
    }

    /// Lists the entries that are neither `named`, nor results, nor Muster's own files.
    fn list_unnamed(
        &self,
        spec: &EnsembleSpec,
        start: &RunStart,
        named: &SentFiles,
    ) -> Option<SeenDirectory> {
        // Without readable records, earlier results are sent like any other file.
        let results = self.recorded_results(spec, start).unwrap_or_default();
        let muster_dirs = dirs::keys().into_iter().chain(dirs::data()).chain(dirs::command_dirs());
        let own_files = muster_dirs.chain(spec.own_files.iter().cloned());
        let mut others = HashSet::<String>::from_iter(
            own_files.map(|path| start.recorded_path(&path)).chain(start.own_files.iter().cloned()),
        );
        others.extend(named.paths().map(|path| start.recorded_text(path)));
        let outputs = self.outputs_of_rows(spec, start);
        let list_without = |mut results: HashMap<String, u64>| {
            results.retain(|path, _| !others.contains(path));
            let directory = SeenDirectory::list(|path| {
                others.contains(path)
                    || results.contains_key(path)
                    || outputs.contains(path) && !local_path(path).is_dir()
                    || self.excluded_paths.covers(path)
            })?;
            Some(SeenDirectory { results, ..directory })
        };
        // A new round may continue from the files of the last one, or append to them. It goes
        // without them only if they make the directory too large.
        let mut of_later_steps = results.clone();
        of_later_steps.retain(|_, command| *command != start.command);
        let follows_round = !spec.is_resumed && of_later_steps.len() < results.len();
        let with_last_round = follows_round.then(|| list_without(of_later_steps)).flatten();
        with_last_round.or_else(|| list_without(results))
    }

    /// Returns the destinations of the declared outputs that differ from task to task. An output
    /// with a fixed name may be the user's own file, which the program updates.
    fn outputs_of_rows(&self, spec: &EnsembleSpec, start: &RunStart) -> HashSet<String> {
        let dir = self.parse_placeholders(spec.result_paths.first().map_or(".", String::as_str));
        let outputs = Vec::from_iter(self.outputs.iter().filter(|output| {
            output.location == OutputLocation::Master
                && (output.name.has_placeholders() || dir.has_placeholders())
        }));
        let mut paths = HashSet::new();
        for row in self.first_rows().take_while(|_| !outputs.is_empty()) {
            let sandbox_row = self.renamed_row(&row);
            let dir = self.fill_path(&dir, &row, &sandbox_row);
            let names = outputs.iter().map(|output| output.name.fill(&sandbox_row));
            paths.extend(names.map(|name| start.recorded_text(&join(&dir, &name))));
        }
        paths
    }

    /// Returns the unedited files that earlier tries of these tasks have created, or steps that
    /// depend on them. Each has the digest of its command.
    fn recorded_results(
        &self,
        spec: &EnsembleSpec,
        start: &RunStart,
    ) -> Result<HashMap<String, u64>, FileError> {
        let Ok(state) = dirs::state() else {
            return Ok(HashMap::new());
        };
        let identities = std::cell::LazyCell::new(|| {
            let mut identities = TaskIdentities::new(spec, self);
            let numbers = 1..=self.task_count().min(CHECKED_ROWS_MAX);
            HashSet::<u64>::from_iter(numbers.map(|number| identities.of(self, number)))
        });
        // The command and the last fingerprint of each created file.
        let mut created = HashMap::<String, (u64, u64)>::new();
        let runs = match &spec.related_runs {
            Some(runs) => runs.clone(),
            // The claims lack the runs of earlier releases.
            None if spec.is_resumed => RunIndex::open(&state).runs_of(&start.directory),
            None => Vec::from_iter(output_claims::find(
                &state,
                start,
                &&HashSet::from([start.command]),
            )?),
        };
        for run in runs {
            let record = RunRecord::open(&state, run)?;
            let Some(mut record) =
                record.filter(|record| record.start.directory == start.directory)
            else {
                continue;
            };
            let command = record.start.command;
            let is_later_step = command != start.command && record.start.depends_on(start);
            if command != start.command && !is_later_step {
                continue;
            }
            let part = RunPart { run: record.number, read_at: None };
            let seen = snapshots::read_start(&state, part)?.unwrap_or_default();
            record.read_entries(&mut |_, entry| {
                if let RunEntry::Task(task) = entry
                    && (is_later_step || self.step.is_some() || identities.contains(&task.identity))
                {
                    for file in task.touched {
                        if seen.contains_key(&file.path) {
                            created.remove(&file.path);
                        } else {
                            created.insert(file.path, (command, file.fingerprint));
                        }
                    }
                }
            })?;
        }
        let unedited = created.into_iter().filter(|(path, (_, recorded))| {
            *recorded != fingerprint::UNCOMPARED
                && fingerprint::of_path(&local_path(path)) == *recorded
        });
        Ok(unedited.map(|(path, (command, _))| (path, command)).collect())
    }

    /// Returns a path in the current directory that the command names, if there is one.
    fn first_named_path(&self, start: &RunStart) -> Option<String> {
        let words = self.command_pattern.shared_words().into_iter();
        let whole = words.map(|word| word.text).filter(|text| matches!(&**text, "." | "./" | "*"));
        let shared = self.command_files.iter().map(|file| file.path.clone());
        let of_row = |row: Row| self.named_files(&row).into_iter().map(|file| file.path);
        let mut paths = shared.chain(whole).chain(self.first_rows().flat_map(of_row));
        paths.find(|path| {
            let path = start.recorded_text(path);
            !path.starts_with('/') && path.split('/').next() != Some("..")
        })
    }

    /// Returns the names and sources of the inputs. Covers at most `CHECKED_ROWS_MAX` tasks.
    fn inputs_of_all_tasks(&self) -> SentFiles {
        let mut rows = self.first_rows();
        let batches = std::iter::repeat_with(|| Vec::from_iter(rows.by_ref().take(BATCH_MAX)))
            .take_while(|batch| !batch.is_empty());
        let row_inputs = batches
            .flat_map(|batch| parallel_files::map_rows(&batch, |row| self.row_plan(row)))
            .flatten();
        let inputs = row_inputs.chain(self.shared_plan());
        inputs.flat_map(|input| [normalize(&input.name), input.source]).collect()
    }
}

/// Hidden files that change what a program computes, and that by convention hold no secrets: R's
/// start-up file, and the metadata of Zarr arrays.
const SEEN_DOT_FILES: [&str; 5] = [".Rprofile", ".zarray", ".zattrs", ".zgroup", ".zmetadata"];

//! Finds the files that an ended task has *touched*: created, modified or deleted.
//!
//! A sandboxed task returns the files that it wrote. An in-place task runs in the user's directory,
//! so its files must be inferred. A file counts if the command names it, and it was modified
//! between the task's submission and the task's end. A later edit is therefore never attributed to
//! the task, however late the result is received.
//!
//! In `sort {} -o {}.out 2>> log`, each task has its *own* input and output, but `log` is *shared*
//! by all tasks of the run. `add_task_files` checks the own files, and `find_shared` the rest.

use std::collections::{BTreeSet, HashMap};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use muster_plan::command_files::Listings;
use muster_store::glob::is_pattern;
use muster_study::digest::short_digest;
use muster_study::file_time::{FileTime, is_after};
use muster_study::fingerprint;
use muster_study::fingerprint::{FileSet, InputsByPath, MISSING, Touch, TouchedFile, UNCOMPARED};
use muster_study::records::recorded_tasks::TaskInRun;
use muster_study::records::run_record::TaskEntry;

use crate::places::PlacedFile;

/// Finds and fingerprints the files that finished tasks have written.
#[derive(Default)]
pub(super) struct TouchFinder {
    /// The `ctime` that each file had when it was last recorded, keyed by a digest of its run and
    /// path.
    recorded_ctimes: HashMap<u64, FileTime>,
    /// Cached directory listings for matching patterns in the current batch of results.
    listings: Option<Listings>,
}

/// The shared files that a search covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedFiles {
    /// Only individually named files, which is cheap enough for each batch of results.
    Single,
    /// Also the files in named directories, and the matches of patterns.
    InDirectories,
}

/// The state of one search, for a task's own files or for the files that all tasks share.
struct Search<'a> {
    task: TaskInRun<'a>,
    task_inputs: InputsByPath,
    /// When the task ended, by the file system's clock.
    until_ms: u64,
    walks_directories: bool,
    touched: Vec<TouchedFile>,
}

impl TouchFinder {
    /// Starts a new batch of results from one run, and discards the cached listings.
    pub fn begin_batch(&mut self) {
        self.listings = None;
    }

    /// Adds a task's downloaded outputs (`downloaded`) and the files that it wrote in place to its
    /// `entry`.
    pub fn add_task_files(
        &mut self,
        task: TaskInRun<'_>,
        downloaded: &[PlacedFile],
        entry: &mut TaskEntry,
    ) {
        let start = &task.run.start;
        let own_files = task.planned.and_then(|planned| planned.files.as_ref());
        let mut search = Search::new(task, own_files, entry.ended_ms);
        // If the run has only one task, the shared files count as that task's own.
        let shared = task.run.files.shared.get(&task.read_at).filter(|_| start.is_single);
        for files in own_files.into_iter().chain(shared.map(|(files, _)| files)) {
            self.search_set(&mut search, files, true);
        }
        let results = search.touched.iter().filter(|file| file.touch == Touch::Written);
        entry.delivered.extend(results.map(|file| (file.path.clone(), file.fingerprint)));
        for name in
            task.planned.iter().filter(|_| start.is_in_place).flat_map(|planned| &planned.outputs)
        {
            // The search has covered the task's own files. A declared output that exists but was
            // not found is therefore shared by all tasks, so record only that it exists.
            let path = start.recorded_text(name);
            if search.touched.iter().all(|file| file.path != path) && start.locate(&path).exists() {
                search.touched.push(TouchedFile {
                    path,
                    fingerprint: UNCOMPARED,
                    touch: Touch::Written,
                });
            }
        }
        for file in downloaded {
            let path = start.recorded_path(file.requested_path.as_ref().unwrap_or(&file.path));
            let fingerprint = fingerprint_result(file);
            let touch = if search.original_fingerprint(&path) == Some(fingerprint) {
                Touch::Same
            } else {
                Touch::Written
            };
            search.touched.push(TouchedFile { path, fingerprint, touch });
        }
        entry.touched = search.touched;
    }

    /// Returns the shared files of a task's run that were written up to `ended_ms` and are not
    /// recorded yet.
    pub fn find_shared(
        &mut self,
        task: TaskInRun<'_>,
        ended_ms: u64,
        scope: SharedFiles,
    ) -> Vec<TouchedFile> {
        let mut search = Search::new(task, None, ended_ms);
        search.walks_directories = scope == SharedFiles::InDirectories;
        if let Some((files, _)) =
            task.run.files.shared.get(&task.read_at).filter(|_| !task.run.start.is_single)
        {
            self.search_set(&mut search, files, false);
        }
        search.touched
    }

    /// Adds the written files among `files` to `search`. `is_task_specific` is true for one task's
    /// own files, and false for the files that all tasks share.
    fn search_set(&mut self, search: &mut Search<'_>, files: &FileSet, is_task_specific: bool) {
        let run = search.task.run;
        let start = &search.task.run.start;
        let inputs = files
            .inputs
            .values()
            .filter(|input| input.is_in_place && input.fingerprint != UNCOMPARED);
        let mut paths = BTreeSet::from_iter(inputs.map(|input| input.path.clone()));
        for name in &files.named {
            if is_pattern(name) && search.walks_directories {
                paths.extend(
                    self.listings
                        .get_or_insert_with(|| Listings::below(&start.directory))
                        .matches(name),
                );
            } else {
                paths.insert(start.recorded_text(name));
            }
        }
        for path in paths {
            match start.locate(&path).metadata() {
                Ok(metadata) if metadata.is_dir() && !search.walks_directories => {}
                Ok(metadata) if metadata.is_dir() => {
                    let dir_files =
                        fingerprint::files_below(&start.locate(&path), usize::MAX, &|_| false)
                            .files;
                    if is_task_specific {
                        search.add_if_cleared(&path, &metadata, &dir_files);
                    }
                    for (name, metadata) in dir_files {
                        self.add_once(search, fingerprint::join(&path, &name), &metadata);
                    }
                    // Find deleted files, using the directory's listing from submit time.
                    let listing_at_submit = search
                        .original_fingerprint(&path)
                        .filter(|_| is_task_specific)
                        .and_then(|dir_fingerprint| run.files.directories.get(&dir_fingerprint));
                    for name in listing_at_submit.iter().flat_map(|listing| listing.keys()) {
                        search.add_if_removed(fingerprint::join(&path, name));
                    }
                }
                Ok(metadata) if is_task_specific => drop(search.add(path, &metadata, true)),
                Ok(metadata) => self.add_once(search, path, &metadata),
                // The task has deleted its input, as `gzip` does.
                Err(_) if search.task_inputs.find(&run.files.directories, &path).is_some() => {
                    search.touched.push(TouchedFile {
                        path,
                        fingerprint: MISSING,
                        touch: Touch::Written,
                    });
                }
                Err(_) => {}
            }
        }
    }

    /// Adds a file that several tasks may see, unless it is unchanged since it was last recorded.
    fn add_once(&mut self, search: &mut Search<'_>, path: String, metadata: &Metadata) {
        let key = short_digest(&(search.task.run.number, search.task.read_at, &path));
        let changed_at = (metadata.ctime(), metadata.ctime_nsec());
        if self.recorded_ctimes.get(&key) != Some(&changed_at) && search.add(path, metadata, false)
        {
            self.recorded_ctimes.insert(key, changed_at);
        }
    }
}

impl<'a> Search<'a> {
    fn new(task: TaskInRun<'a>, task_files: Option<&FileSet>, ended_ms: u64) -> Search<'a> {
        Search {
            task,
            task_inputs: task_files.map(InputsByPath::of).unwrap_or_default(),
            until_ms: task.run.start.to_file_clock(ended_ms),
            walks_directories: true,
            touched: Vec::new(),
        }
    }

    /// Returns the fingerprint that an input had at submit time.
    fn original_fingerprint(&self, path: &str) -> Option<u64> {
        let run = self.task.run;
        self.task_inputs.find(&run.files.directories, path).or_else(|| {
            run.files.shared.get(&self.task.read_at)?.1.find(&run.files.directories, path)
        })
    }

    /// Returns whether `time` lies between the task's submission (or retry) and its end.
    fn is_during_task(&self, time: FileTime) -> bool {
        time > self.task.read_at.unwrap_or(self.task.run.start.file_time)
            && !is_after(time, self.until_ms)
    }

    /// Adds a file if it was written while the task ran. Returns whether the file was added.
    ///
    /// `is_named` means that the command names the file as one of this task's own files. Unless it
    /// is an input, a named file is added whatever its timestamps.
    fn add(&mut self, path: String, metadata: &Metadata, is_named: bool) -> bool {
        let original = self.original_fingerprint(&path);
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        // Use the change time for new files, because `cp -p` and `tar` give them old modification
        // times.
        let is_new = original.is_none()
            && (is_named || self.is_during_task((metadata.ctime(), metadata.ctime_nsec())));
        if !is_new && !self.is_during_task(modified) {
            return false;
        }
        let mut fingerprint =
            fingerprint::of_file(&self.task.run.start.locate(&path), metadata, None);
        if is_named && is_after(modified, self.until_ms + CLOCK_SKEW_MS) {
            // The file was edited after the task ended, so record a fingerprint that cannot match.
            fingerprint = !fingerprint;
        }
        let touch = original.map_or(Touch::Written, |original| {
            if original == fingerprint { Touch::Same } else { Touch::Changed }
        });
        self.touched.push(TouchedFile { path, fingerprint, touch });
        true
    }

    /// Records a directory as a lost result if the task's files in it were deleted before they
    /// could be recorded, for example by `rm out/*` before `muster wait`. This is assumed if the
    /// directory changed after the task ended, but contains no file newer than the submit.
    fn add_if_cleared(&mut self, path: &str, directory: &Metadata, files: &[(String, Metadata)]) {
        let submitted_at = self.task.read_at.unwrap_or(self.task.run.start.file_time);
        if is_after((directory.mtime(), directory.mtime_nsec()), self.until_ms + CLOCK_SKEW_MS)
            && files.iter().all(|(_, file)| (file.ctime(), file.ctime_nsec()) <= submitted_at)
        {
            self.touched.push(TouchedFile {
                path: path.to_owned(),
                fingerprint: MISSING,
                touch: Touch::Written,
            });
        }
    }

    /// Adds a file that was deleted while the task ran, judging by the modification time of the
    /// nearest directory that still exists.
    fn add_if_removed(&mut self, path: String) {
        let file = self.task.run.start.locate(&path);
        let mut ancestors = file.ancestors().flat_map(std::fs::metadata);
        if !file.exists()
            && ancestors.next().is_some_and(|metadata| {
                self.is_during_task((metadata.mtime(), metadata.mtime_nsec()))
            })
        {
            self.touched.push(TouchedFile { path, fingerprint: MISSING, touch: Touch::Changed });
        }
    }
}

/// Returns the fingerprint of a downloaded result, without a system call for a small regular file.
fn fingerprint_result(file: &PlacedFile) -> u64 {
    if file.bytes.is_some_and(|bytes| bytes <= fingerprint::CONTENTS_BYTES_MAX) {
        return file.digest;
    }
    let metadata = file.path.metadata().ok().filter(|_| file.digest != UNCOMPARED);
    // Do not reuse the digest of a symbolic link, which covers the link's text and not its target's
    // contents.
    let contents = (!file.path.is_symlink()).then_some(file.digest);
    metadata.map_or(UNCOMPARED, |metadata| fingerprint::of_file(&file.path, &metadata, contents))
}

/// The tolerated difference between the clocks of a worker and a file server.
pub(super) const CLOCK_SKEW_MS: u64 = 20;

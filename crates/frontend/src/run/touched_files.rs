//! Finds the files that an ended task has written.
//!
//! A sandboxed task returns the files that it wrote. For an in-place task, they are the named files
//! and directories that were modified between its submission and its end. A later edit is therefore
//! never attributed to the task, however late the result is received.

use std::collections::{BTreeSet, HashMap};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use crate::describe::command_files::Listings;
use crate::describe::ensemble::short_digest;
use crate::describe::sandbox_path::is_pattern;
use crate::receive::result_places::{FileTime, PlacedFile, is_after};
use crate::records::fingerprint::{
    self, FileSet, InputsByPath, MISSING, Touch, TouchedFile, UNCOMPARED,
};
use crate::records::recorded_tasks::TaskInRun;
use crate::records::run_record::TaskEntry;

/// Looks at the files of ended tasks.
#[derive(Default)]
pub(super) struct TouchFinder {
    /// The change time with which a file was last recorded, by a digest of its run and path.
    recorded: HashMap<u64, FileTime>,
    /// The directories that patterns were matched in, during this batch.
    listings: Option<Listings>,
}

/// The shared files that a search covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedFiles {
    /// Files that are named one by one, which is cheap enough for each batch of results.
    Single,
    /// Also the files in named directories, and the matches of patterns.
    InDirectories,
}

/// The search for one task, or for what all tasks share.
struct Search<'a> {
    task: TaskInRun<'a>,
    own: InputsByPath,
    until_ms: u64,
    walks_directories: bool,
    found: Vec<TouchedFile>,
}

impl TouchFinder {
    /// Starts a new batch of tasks from one run, and discards the cached listings.
    pub fn begin_batch(&mut self) {
        self.listings = None;
    }

    /// Adds the `placed` outputs of a task to its `entry`, and the files that it has written in place.
    pub fn add_own(&mut self, task: TaskInRun<'_>, placed: &[PlacedFile], entry: &mut TaskEntry) {
        let (start, files) = (
            &task.run.start,
            task.planned.and_then(|planned| planned.files.as_ref()),
        );
        let mut search = Search::new(task, files, entry.ended_ms);
        let shared = task
            .run
            .shared
            .get(&task.read_at)
            .filter(|_| start.is_single);
        for files in files.into_iter().chain(shared.map(|(files, _)| files)) {
            self.search_set(&mut search, files, true);
        }
        let results = search
            .found
            .iter()
            .filter(|file| file.touch == Touch::Written);
        entry
            .delivered
            .extend(results.map(|file| (file.path.clone(), file.fingerprint)));
        for name in task
            .planned
            .iter()
            .filter(|_| start.is_in_place)
            .flat_map(|planned| &planned.outputs)
        {
            // An output that all tasks share only has to exist.
            let path = start.recorded_text(name);
            if search.found.iter().all(|file| file.path != path) && start.locate(&path).exists() {
                search.found.push(TouchedFile {
                    path,
                    fingerprint: UNCOMPARED,
                    touch: Touch::Written,
                });
            }
        }
        for file in placed {
            let path = start.recorded_path(file.wanted.as_ref().unwrap_or(&file.path));
            let found = file
                .path
                .metadata()
                .ok()
                .filter(|_| file.digest != UNCOMPARED);
            // A returned link has the digest of its text, and not that of the file.
            let contents = (!file.path.is_symlink()).then_some(file.digest);
            let fingerprint = found.map_or(UNCOMPARED, |found| {
                fingerprint::of_file(&file.path, &found, contents)
            });
            let touch = if search.before(&path) == Some(fingerprint) {
                Touch::Same
            } else {
                Touch::Written
            };
            search.found.push(TouchedFile {
                path,
                fingerprint,
                touch,
            });
        }
        entry.touched = search.found;
    }

    /// Returns the shared files of a task's run that were written until `ended_ms`, and are not
    /// recorded yet.
    pub fn find_shared(
        &mut self,
        task: TaskInRun<'_>,
        ended_ms: u64,
        scope: SharedFiles,
    ) -> Vec<TouchedFile> {
        let mut search = Search::new(task, None, ended_ms);
        search.walks_directories = scope == SharedFiles::InDirectories;
        if let Some((files, _)) = task
            .run
            .shared
            .get(&task.read_at)
            .filter(|_| !task.run.start.is_single)
        {
            self.search_set(&mut search, files, false);
        }
        search.found
    }

    fn search_set(&mut self, search: &mut Search<'_>, files: &FileSet, is_own: bool) {
        let (run, start) = (search.task.run, &search.task.run.start);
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
                Ok(found) if found.is_dir() && !search.walks_directories => {}
                Ok(found) if found.is_dir() => {
                    let files =
                        fingerprint::files_below(&start.locate(&path), usize::MAX, &|_| false)
                            .files;
                    if is_own {
                        search.add_if_cleared(&path, &found, &files);
                    }
                    for (name, found) in files {
                        self.add_once(search, fingerprint::join(&path, &name), &found);
                    }
                    let listing = search
                        .before(&path)
                        .filter(|_| is_own)
                        .and_then(|known| run.directories.get(&known));
                    for name in listing.iter().flat_map(|listing| listing.keys()) {
                        search.add_if_removed(fingerprint::join(&path, name));
                    }
                }
                Ok(found) if is_own => drop(search.add(path, &found, true)),
                Ok(found) => self.add_once(search, path, &found),
                // The task has consumed its argument, as `gzip` does.
                Err(_) if search.own.find(&run.directories, &path).is_some() => {
                    search.found.push(TouchedFile {
                        path,
                        fingerprint: MISSING,
                        touch: Touch::Written,
                    });
                }
                Err(_) => {}
            }
        }
    }

    /// Adds a file that several tasks may see, unless it was recorded as it is.
    fn add_once(&mut self, search: &mut Search<'_>, path: String, found: &Metadata) {
        let (key, changed) = (
            short_digest(&(search.task.run.number, search.task.read_at, &path)),
            (found.ctime(), found.ctime_nsec()),
        );
        if self.recorded.get(&key) != Some(&changed) && search.add(path, found, false) {
            self.recorded.insert(key, changed);
        }
    }
}

impl<'a> Search<'a> {
    fn new(task: TaskInRun<'a>, own: Option<&FileSet>, ended_ms: u64) -> Search<'a> {
        Search {
            task,
            own: own.map(InputsByPath::of).unwrap_or_default(),
            until_ms: task.run.start.by_file_clock(ended_ms),
            walks_directories: true,
            found: Vec::new(),
        }
    }

    /// Returns the fingerprint that an input had at the submit.
    fn before(&self, path: &str) -> Option<u64> {
        let run = self.task.run;
        self.own.find(&run.directories, path).or_else(|| {
            run.shared
                .get(&self.task.read_at)?
                .1
                .find(&run.directories, path)
        })
    }

    fn is_during(&self, time: FileTime) -> bool {
        time > self.task.read_at.unwrap_or(self.task.run.start.file_time)
            && !is_after(time, self.until_ms)
    }

    /// Adds a file if it was written while the task ran, and returns whether it was. A new file that
    /// the task itself names is its result in any case.
    fn add(&mut self, path: String, found: &Metadata, is_named: bool) -> bool {
        let (before, modified) = (self.before(&path), (found.mtime(), found.mtime_nsec()));
        // `cp -p` and `tar` give new files old modification times.
        let is_new =
            before.is_none() && (is_named || self.is_during((found.ctime(), found.ctime_nsec())));
        if !is_new && !self.is_during(modified) {
            return false;
        }
        let mut fingerprint = fingerprint::of_file(&self.task.run.start.locate(&path), found, None);
        if is_named && is_after(modified, self.until_ms + CLOCK_SKEW_MS) {
            // The file was edited before the result was received, so record a mismatch.
            fingerprint = !fingerprint;
        }
        let touch = before.map_or(Touch::Written, |before| {
            if before == fingerprint {
                Touch::Same
            } else {
                Touch::Changed
            }
        });
        self.found.push(TouchedFile {
            path,
            fingerprint,
            touch,
        });
        true
    }

    /// Records a directory as a lost result if it has changed after the task's end and has no file
    /// that is newer than the submit. The results were then deleted before they could be recorded.
    fn add_if_cleared(&mut self, path: &str, directory: &Metadata, files: &[(String, Metadata)]) {
        let submitted = self.task.read_at.unwrap_or(self.task.run.start.file_time);
        if is_after(
            (directory.mtime(), directory.mtime_nsec()),
            self.until_ms + CLOCK_SKEW_MS,
        ) && files
            .iter()
            .all(|(_, file)| (file.ctime(), file.ctime_nsec()) <= submitted)
        {
            self.found.push(TouchedFile {
                path: path.to_owned(),
                fingerprint: MISSING,
                touch: Touch::Written,
            });
        }
    }

    fn add_if_removed(&mut self, path: String) {
        let file = self.task.run.start.locate(&path);
        let mut above = file.ancestors().flat_map(std::fs::metadata);
        if !file.exists()
            && above
                .next()
                .is_some_and(|found| self.is_during((found.mtime(), found.mtime_nsec())))
        {
            self.found.push(TouchedFile {
                path,
                fingerprint: MISSING,
                touch: Touch::Changed,
            });
        }
    }
}

/// The tolerated difference between the clocks of a worker and a file server.
pub(super) const CLOCK_SKEW_MS: u64 = 20;

//! Tracks the files that each rule created, and deletes them before the rule runs again.
//!
//! A directory that a rule created may now contain unrelated files. These files are moved aside
//! while the rule runs, so that its `mkdir` succeeds, and are restored afterwards.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use muster_frontend::FileError;
use muster_frontend::describe::sandbox_path::local_path;
use muster_workflow::makeflow::directories::{directories_above, plain_name};
use muster_workflow::makeflow::log::{Owned, name_hash};
use muster_workflow::makeflow::up_to_date::SLACK_US;
use muster_workflow::makeflow::{Graph, Makeflow, Schedule};

use super::clean::make_writable;
use super::host_files::{entries_below, modified_us, state_of};

/// What the rules of a workflow have made.
pub struct Outputs<'a> {
    makeflow: &'a Makeflow,
    graph: &'a Graph,
    /// The files that belong to each output, keyed by the hash of the output's name.
    pub owned: BTreeMap<u64, Owned>,
    /// The rule that produces each output. Built lazily, because only directories need it.
    makers: OnceCell<BTreeMap<&'a str, u32>>,
}

impl<'a> Outputs<'a> {
    pub fn new(
        makeflow: &'a Makeflow,
        graph: &'a Graph,
        owned: BTreeMap<u64, Owned>,
    ) -> Outputs<'a> {
        Outputs {
            makeflow,
            graph,
            owned,
            makers: OnceCell::new(),
        }
    }

    /// Returns the outputs of a rule.
    pub fn names(&self, rule: u32) -> impl Iterator<Item = &'a str> + use<'a> {
        let makeflow = self.makeflow;
        makeflow.rules[rule as usize]
            .outputs
            .iter()
            .map(|output| plain_name(makeflow.name(output)))
    }

    /// Takes ownership of the outputs of a rule that Makeflow or an earlier release ran. In a
    /// directory, the rule owns the files written within `period_us`. Returns lines for the log.
    pub fn inherit(&mut self, rule: u32, period_us: [u64; 2]) -> String {
        let is_within = |found: &Metadata| {
            let created = found
                .created()
                .ok()
                .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            let created_us = created.and_then(|at| u64::try_from(at.as_micros()).ok());
            let is_late = |at: u64| at > period_us[1].saturating_add(SLACK_US);
            let is_early = |at: u64| at + SLACK_US < period_us[0];
            // Programs such as `tar` give old times to new files.
            let is_created = created_us.is_some_and(|at| !is_early(at) && !is_late(at));
            !created_us.is_some_and(is_early)
                && modified_us(found).is_some_and(|at| {
                    (is_created || !is_early(at)) && (found.is_dir() || !is_late(at))
                })
        };
        let mut lines = String::new();
        for name in self.names(rule) {
            let Ok(found) = fs::symlink_metadata(local_path(name)) else {
                continue;
            };
            let owned = if found.is_file() || found.is_symlink() && is_within(&found) {
                Owned::file()
            } else {
                let entries = self
                    .entries(rule, name)
                    .into_iter()
                    .chain([(name.to_owned(), found)]);
                let names =
                    entries.filter(|(_, found)| is_within(found) && !contains_current_dir(name));
                Owned::only(0, names.map(|(path, _)| name_hash(&path)).collect())
            };
            lines += &self.note(name, owned);
        }
        lines
    }

    /// Removes the files that a rule created. Returns an example of an unrelated file that remains
    /// in one of the rule's directories.
    pub fn remove(&self, rule: u32, schedule: &Schedule) -> Result<Option<String>, FileError> {
        let mut other = None;
        for name in self.names(rule) {
            self.remove_former_file_above(name)?;
            let Some(owned) = self.owned.get(&name_hash(name)) else {
                self.remove_former_outputs(rule, name)?;
                continue;
            };
            let top = top_of(name, owned);
            let path = local_path(top);
            let failed = |source| FileError::new(&path, source);
            let Ok(found) = fs::symlink_metadata(&path) else {
                continue;
            };
            if is_own_file(top, &found, owned) {
                fs::remove_file(&path).map_err(failed)?;
            } else if path.is_dir() {
                let left = self.remove_directory(rule, top, owned, schedule);
                other = other.or(left.map_err(failed)?);
            }
        }
        Ok(other)
    }

    /// Removes a former output that is a file where the directory of an output has to be.
    fn remove_former_file_above(&self, name: &str) -> Result<(), FileError> {
        for above in directories_above(name) {
            let path = local_path(above);
            let is_former = self
                .owned
                .get(&name_hash(above))
                .is_some_and(|owned| owned.is_file)
                && self.makeflow.files.find(above).is_none();
            if is_former && path.is_file() {
                fs::remove_file(&path).map_err(|source| FileError::new(&path, source))?;
            }
        }
        Ok(())
    }

    /// Removes the files at the place of a new output that a rule has made under another name: as
    /// part of a directory above it, or as an output below it.
    fn remove_former_outputs(&self, rule: u32, name: &str) -> Result<(), FileError> {
        let Ok(found) = fs::symlink_metadata(local_path(name)) else {
            return Ok(());
        };
        let is_former = |path: &str| {
            let mut former = directories_above(path)
                .chain([path])
                .filter(|ancestor| !self.makers().contains_key(ancestor));
            former.any(|output| {
                let owned = self.owned.get(&name_hash(output));
                owned.is_some_and(|owned| {
                    owned.is_file && output == path || owned.is_listed && owned.has(path)
                })
            })
        };
        let mut entries = self.entries(rule, name);
        entries.insert(0, (name.to_owned(), found));
        entries.retain(|(path, _)| is_former(path) && !self.is_source(path));
        let has_any = !entries.is_empty() && !contains_current_dir(name);
        for (path, found) in entries.iter().rev().filter(|_| has_any) {
            let path = local_path(path);
            if found.is_dir() {
                // Fails harmlessly if the directory contains other files.
                fs::remove_dir(&path).ok();
            } else {
                fs::remove_file(&path).map_err(|source| FileError::new(&path, source))?;
            }
        }
        if has_any {
            let above = directories_above(name)
                .rev()
                .take_while(|directory| is_former(directory));
            for directory in [name].into_iter().chain(above) {
                fs::remove_dir(local_path(directory)).ok();
            }
        }
        Ok(())
    }

    fn remove_directory(
        &self,
        rule: u32,
        top: &str,
        owned: &Owned,
        schedule: &Schedule,
    ) -> io::Result<Option<String>> {
        let mut is_in_use = false;
        let mut is_of_other = |path: &str| {
            let (other, is_source) = (self.other_maker(rule, path), self.is_source(path));
            is_in_use |= is_source || other.is_some_and(|other| !schedule.is_waiting(other));
            is_source || other.is_some()
        };
        let entries = entries_below(top, |path| !is_of_other(path));
        let directories = entries.iter().filter(|(_, found)| found.is_dir());
        for path in directories.map(|(path, _)| path.as_str()).chain([top]) {
            if owned.has(path) {
                make_writable(&local_path(path));
            }
        }
        let (command, mut other) = (self.makeflow.rules[rule as usize].command(), None);
        for (path, found) in entries.into_iter().rev() {
            if owned.has(&path) && found.is_dir() {
                // Fails harmlessly if the directory contains other files.
                fs::remove_dir(local_path(&path)).ok();
            } else if owned.has(&path) {
                fs::remove_file(local_path(&path))?;
            } else if !found.is_dir() {
                is_in_use |= command.contains(&path);
                other = Some(path);
            }
        }
        let path = local_path(top);
        move_back(&aside(&path), &path);
        let is_own = owned.has(top) && !path.is_symlink();
        if is_own && fs::remove_dir(&path).is_err() && !is_in_use && !aside(&path).exists() {
            fs::rename(&path, aside(&path))?;
        }
        Ok(other.filter(|_| is_own))
    }

    /// Records that a rule is starting, and returns the lines to log.
    ///
    /// `own_directory` returns the ancestor directory of an output that the rule creates itself.
    /// With `is_again`, the lines cover all outputs. Otherwise they cover only the outputs that
    /// `# BEGIN` does not describe.
    pub fn begin(
        &mut self,
        rule: u32,
        is_again: bool,
        own_directory: impl Fn(&'a str) -> Option<&'a str>,
    ) -> String {
        let (mut lines, mut tops) = (String::new(), BTreeSet::new());
        for name in self.names(rule) {
            let mut owned = Owned::default();
            match fs::symlink_metadata(local_path(name)) {
                Ok(found) if found.is_file() => {
                    owned.names.insert(state_of(&found).hashes(name)[0]);
                }
                Ok(_) if contains_current_dir(name) => owned.is_listed = true,
                Ok(found) => {
                    let paths = self
                        .entries(rule, name)
                        .into_iter()
                        .map(|(path, _)| name_hash(&path));
                    let was_own = self
                        .owned
                        .get(&name_hash(name))
                        .is_some_and(|previous| previous.has(name) && found.is_dir());
                    owned.names = paths.chain((!was_own).then(|| name_hash(name))).collect();
                }
                Err(_) => {
                    let top = own_directory(name).filter(|top| tops.insert(*top));
                    owned.levels = top.map_or(0, |top| name[top.len()..].matches('/').count());
                }
            }
            let is_usual = owned == Owned::default() && !is_again;
            let line = self.note(name, owned);
            lines += if is_usual { "" } else { &line };
        }
        lines
    }

    /// Records the files that a finished rule created, so that later files are not attributed to
    /// it. Returns lines for the log.
    pub fn end(&mut self, rule: u32, has_succeeded: bool) -> String {
        let mut lines = String::new();
        for name in self.names(rule) {
            let Some(owned) = self
                .owned
                .get(&name_hash(name))
                .filter(|owned| !owned.is_listed)
            else {
                continue;
            };
            let top = top_of(name, owned);
            let path = local_path(top);
            let made = match fs::symlink_metadata(&path) {
                Ok(found) if owned.levels == 0 && is_own_file(top, &found, owned) => Owned::file(),
                Ok(found) if found.is_file() => Owned::only(owned.levels, BTreeSet::new()),
                Ok(_) => {
                    let entries = self.entries(rule, top).into_iter().map(|(path, _)| path);
                    let paths = entries
                        .chain([top.to_owned()])
                        .filter(|entry| owned.has(entry));
                    Owned::only(owned.levels, paths.map(|entry| name_hash(&entry)).collect())
                }
                // On a shared file system, the output may become visible later.
                Err(_) if has_succeeded => continue,
                // Files that were moved aside are restored in a directory that belongs to the rule.
                Err(_) => {
                    let names = aside(&path).exists().then(|| name_hash(top));
                    Owned::only(owned.levels, BTreeSet::from_iter(names))
                }
            };
            lines += &self.note(name, made);
        }
        lines
    }

    /// Returns the lines for the log that say what a rule has made.
    pub fn lines(&self, rule: u32) -> String {
        let line = |name| Some(self.owned.get(&name_hash(name))?.line(name));
        self.names(rule).filter_map(line).collect()
    }

    /// Moves back what was set aside for a rule. The log must have the lines of [`Outputs::end`].
    pub fn restore(&self, rule: u32) {
        for name in self.names(rule) {
            if let Some(owned) = self
                .owned
                .get(&name_hash(name))
                .filter(|owned| owned.is_listed)
            {
                let path = local_path(top_of(name, owned));
                move_back(&aside(&path), &path);
            }
        }
    }

    /// Whether everything at an output's path, now or later, comes from this run of its rule.
    pub fn is_all_own(&self, rule: u32, name: &str) -> bool {
        let mut below = self
            .makers()
            .range(name..)
            .take_while(|(other, _)| other.starts_with(name));
        let is_own = |owned: &Owned| match fs::symlink_metadata(local_path(name)) {
            Ok(found) if found.is_file() => !is_untouched(name, &found, owned),
            Ok(_) | Err(_) => owned.names.is_empty(),
        };
        self.owned
            .get(&name_hash(name))
            .is_some_and(|owned| !owned.is_listed && is_own(owned))
            && below.all(|(other, maker)| *maker == rule || !other[name.len()..].starts_with('/'))
    }

    /// Whether a file is, or has below it, something that no rule is known to have made.
    pub fn has_other_files(&self, name: &str) -> bool {
        let name = plain_name(name);
        let mut outputs = directories_above(name).chain([name]).rev();
        let output = outputs.find(|path| self.makers().contains_key(path));
        let Some(owned) = output.and_then(|output| self.owned.get(&name_hash(output))) else {
            return output != Some(name);
        };
        let entries = entries_below(name, |path| !self.makers().contains_key(path));
        output != Some(name) && !owned.has(name) || entries.iter().any(|(path, _)| !owned.has(path))
    }

    /// Returns the directory above an output that its rule made the last time.
    pub fn made_directory<'n>(&self, name: &'n str) -> Option<&'n str> {
        self.owned
            .get(&name_hash(name))
            .filter(|owned| owned.levels > 0)
            .map(|owned| top_of(name, owned))
    }

    fn note(&mut self, name: &str, owned: Owned) -> String {
        let line = owned.line(name);
        self.owned.insert(name_hash(name), owned);
        line
    }

    /// Returns what is below a directory, except the outputs of other rules.
    fn entries(&self, rule: u32, directory: &str) -> Vec<(String, Metadata)> {
        entries_below(directory, |path| self.other_maker(rule, path).is_none())
    }

    /// Whether `path` is an input that no rule produces.
    fn is_source(&self, path: &str) -> bool {
        let file = self.makeflow.files.find(path);
        file.is_some_and(|file| self.graph.maker_of(self.makeflow, file).is_none())
    }

    fn other_maker(&self, rule: u32, path: &str) -> Option<u32> {
        self.makers()
            .get(path)
            .copied()
            .filter(|maker| *maker != rule)
    }

    fn makers(&self) -> &BTreeMap<&'a str, u32> {
        self.makers.get_or_init(|| {
            let rules = 0..u32::try_from(self.makeflow.rules.len()).unwrap_or(u32::MAX);
            rules
                .flat_map(|rule| self.names(rule).map(move |name| (name, rule)))
                .collect()
        })
    }
}

/// Whether an output is a file or symbolic link that its rule created.
fn is_own_file(name: &str, found: &Metadata, owned: &Owned) -> bool {
    let is_open = !owned.is_listed && owned.has(name) && !is_untouched(name, found, owned);
    (found.is_file() || found.is_symlink()) && (owned.is_file || is_open)
}

/// Whether a file was there before its rule began, and has not changed.
fn is_untouched(name: &str, found: &Metadata, owned: &Owned) -> bool {
    owned.names.contains(&state_of(found).hashes(name)[0])
}

/// Returns the output, or the directory above it that its rule makes.
fn top_of<'n>(name: &'n str, owned: &Owned) -> &'n str {
    let above = owned
        .levels
        .checked_sub(1)
        .and_then(|more| directories_above(name).nth_back(more));
    above.unwrap_or(name)
}

/// Whether a directory is the current one, or above it.
fn contains_current_dir(name: &str) -> bool {
    let both = fs::canonicalize(local_path(name))
        .ok()
        .zip(std::env::current_dir().ok());
    both.is_some_and(|(directory, here)| here.starts_with(directory))
}

/// Returns where the other files of a directory are while its rule runs.
fn aside(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(".makeflow-kept");
    name.into()
}

/// Restores files that were moved aside, skipping any whose name is now taken.
fn move_back(from: &Path, to: &Path) {
    let is_directory = |path: &Path| fs::symlink_metadata(path).is_ok_and(|found| found.is_dir());
    if fs::symlink_metadata(to).is_err() {
        fs::rename(from, to).ok();
    } else if is_directory(from) && is_directory(to) {
        for entry in fs::read_dir(from).into_iter().flatten().flatten() {
            move_back(&entry.path(), &to.join(entry.file_name()));
        }
        fs::remove_dir(from).ok();
    }
}

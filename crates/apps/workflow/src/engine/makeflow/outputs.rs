//! Tracks the files that each Makeflow rule created, and deletes them before the rule runs again. A
//! rule is said to own those files. Ownership is recorded in the workflow's log.
//!
//! Each output has an `Owned` record, whose `owns` method says whether the rule owns a path.
//! Suppose that the output directory `out` contains `out/old`, and the rule writes `out/new`:
//!
//! - While the rule runs, it owns everything except the record's `names`, here `out` and `out/old`.
//! - Once the rule has ended, it owns only `names`, now `out/new`, and `owns_only_names` is set.
//!
//! An output's *root* is the topmost path that the rule creates for it. If the rule for `a/b/out`
//! also creates `a/b`, the root is `a/b` and `parent_dir_count` is 1.
//!
//! A directory that a rule created may since have gained unrelated files. These files are moved
//! aside while the rule runs again, so that the rule's `mkdir` succeeds, and are restored
//! afterwards.
//!
//! A file that has changed since its rule ended is *edited*. It is never deleted. Before the rule
//! runs again, it is moved to `makeflow.edited`.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use crate::makeflow::directories::{directories_above, plain_name};
use crate::makeflow::log::{Logged, Owned, name_hash};
use crate::makeflow::up_to_date::SLACK_US;
use crate::makeflow::{Graph, Makeflow, Schedule};
use muster_proto::os_text::local_path;
use muster_session::FileError;

use super::clean::make_writable;
use super::host_files::{entries_below, modified_us, state_of};

/// The files that each rule owns.
pub struct Outputs<'a> {
    makeflow: &'a Makeflow,
    graph: &'a Graph,
    /// The files that belong to each output, keyed by the hash of the output's name.
    pub owned: BTreeMap<u64, Owned>,
    /// When the earlier runs ended, for the files whose states the log does not have.
    logged_until_us: u64,
    /// The rule that produces each output. Built lazily, because only directories need it.
    producers: OnceCell<BTreeMap<&'a str, u32>>,
}

impl<'a> Outputs<'a> {
    pub fn new(makeflow: &'a Makeflow, graph: &'a Graph, logged: &mut Logged) -> Outputs<'a> {
        Outputs {
            makeflow,
            graph,
            owned: std::mem::take(&mut logged.owned),
            logged_until_us: logged.last_change_us,
            producers: OnceCell::new(),
        }
    }

    /// Returns the names of a rule's outputs.
    pub fn names(&self, rule: u32) -> impl Iterator<Item = &'a str> + use<'a> {
        let makeflow = self.makeflow;
        makeflow.rules[rule as usize].outputs.iter().map(|output| plain_name(makeflow.name(output)))
    }

    /// Infers which files a rule owns if the log does not say, as in logs from Makeflow.
    /// Within a directory, the rule owns the files written during `period_us`,
    /// which is `[start, end]`. Returns lines for the log.
    pub fn infer_ownership(&mut self, rule: u32, period_us: [u64; 2]) -> String {
        let is_written_in_period = |metadata: &Metadata| {
            let created =
                metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let created_us = created.and_then(|time| u64::try_from(time.as_micros()).ok());
            let is_after_end = |time: u64| time > period_us[1].saturating_add(SLACK_US);
            let is_before_start = |time: u64| time + SLACK_US < period_us[0];
            // Also consider the creation time, because programs such as `tar` give new files old
            // modification times.
            let is_created =
                created_us.is_some_and(|time| !is_before_start(time) && !is_after_end(time));
            !created_us.is_some_and(is_before_start)
                && modified_us(metadata).is_some_and(|time| {
                    (is_created || !is_before_start(time))
                        && (metadata.is_dir() || !is_after_end(time))
                })
        };
        let mut lines = String::new();
        for name in self.names(rule) {
            let Ok(metadata) = fs::symlink_metadata(local_path(name)) else {
                continue;
            };
            let owned =
                if metadata.is_file() || metadata.is_symlink() && is_written_in_period(&metadata) {
                    Owned::file()
                } else {
                    let entries =
                        self.entries(rule, name).into_iter().chain([(name.to_owned(), metadata)]);
                    let names = entries.filter(|(_, metadata)| {
                        is_written_in_period(metadata) && !contains_current_dir(name)
                    });
                    Owned::only(0, names.map(|(path, _)| name_hash(&path)).collect())
                };
            lines += &self.record_ownership(name, owned);
        }
        lines
    }

    /// Returns the edited files at the paths of a rule's outputs. They include the outputs of an
    /// earlier workflow version, which [`Outputs::remove`] would delete.
    pub fn find_edited(&self, rule: u32) -> BTreeSet<String> {
        let mut edited = BTreeSet::new();
        for name in self.names(rule) {
            let root =
                self.owned.get(&name_hash(name)).map_or(name, |owned| owned_root(name, owned));
            let blocking = directories_above(name).filter(|above| local_path(above).is_file());
            let files = blocking.chain([root]).flat_map(|path| self.files_at(rule, path));
            let files = files.filter(|(path, metadata)| {
                let former = directories_above(path).chain([path.as_str()]);
                let mut outputs =
                    former.filter(|other| !self.producers().contains_key(other)).chain([name]);
                !self.is_source(path)
                    && outputs.any(|output| self.is_edited(output, path, metadata))
            });
            edited.extend(files.map(|(path, _)| path));
        }
        edited
    }

    /// Removes the unchanged files that `rule` has created at its output `name`. Returns whether
    /// there were any, and the edited files.
    pub fn clean(&self, rule: u32, name: &str) -> Result<(bool, Vec<String>), FileError> {
        let mut has_removed = false;
        let mut edited = Vec::new();
        let mut files = self.files_at(rule, name);
        files.retain(|(path, metadata)| {
            self.is_created(name, path, metadata) && !self.is_source(path)
        });
        files.iter().for_each(|(path, _)| make_writable(&local_path(path)));
        for (path, metadata) in files.into_iter().rev() {
            let local = local_path(&path);
            if self.is_edited(name, &path, &metadata) {
                edited.push(path);
            } else if metadata.is_dir() {
                // Fails harmlessly if the directory contains other files.
                has_removed |= fs::remove_dir(local).is_ok();
            } else {
                fs::remove_file(&local).map_err(|source| FileError::new(&local, source))?;
                has_removed = true;
            }
        }
        Ok((has_removed, edited))
    }

    /// Returns whether the rule of `output` has created the file or directory `path`.
    fn is_created(&self, output: &str, path: &str, metadata: &Metadata) -> bool {
        self.owned.get(&name_hash(output)).is_some_and(|owned| {
            if path == output && is_owned_file(path, metadata, owned) {
                return true;
            }
            owned.owns(path) && (path != output || metadata.is_dir())
        })
    }

    /// Returns whether the rule of `output` has created `path`, and the file has changed since the
    /// rule ended.
    fn is_edited(&self, output: &str, path: &str, metadata: &Metadata) -> bool {
        let has_changed = |owned: &Owned| {
            if owned.names.contains(&Owned::HAS_STATES) {
                !owned.names.contains(&state_of(metadata).hashes(path)[0])
            } else {
                !state_of(metadata).is_older_than(self.logged_until_us)
            }
        };
        let owned = self.owned.get(&name_hash(output)).filter(|owned| owned.owns_only_names);
        metadata.is_file()
            && self.is_created(output, path, metadata)
            && owned.is_some_and(has_changed)
    }

    /// Lists `path` and everything below it, except the outputs of other rules.
    fn files_at(&self, rule: u32, path: &str) -> Vec<(String, Metadata)> {
        let Ok(metadata) = fs::symlink_metadata(local_path(path)) else {
            return Vec::new();
        };
        let below = if metadata.is_file() { Vec::new() } else { self.entries(rule, path) };
        [(path.to_owned(), metadata)].into_iter().chain(below).collect()
    }

    /// Removes the files that a rule created. If unrelated files remain in a directory that the
    /// rule created, returns the path of one of them, for a warning.
    pub fn remove(&self, rule: u32, schedule: &Schedule) -> Result<Option<String>, FileError> {
        let mut unrelated = None;
        for name in self.names(rule) {
            self.remove_former_file_above(name)?;
            let Some(owned) = self.owned.get(&name_hash(name)) else {
                self.remove_former_outputs(rule, name)?;
                continue;
            };
            let root = owned_root(name, owned);
            let path = local_path(root);
            let to_error = |source| FileError::new(&path, source);
            let Ok(metadata) = fs::symlink_metadata(&path) else {
                continue;
            };
            if is_owned_file(root, &metadata, owned) {
                fs::remove_file(&path).map_err(to_error)?;
            } else if path.is_dir() {
                let leftover = self.remove_directory(rule, root, owned, schedule);
                unrelated = unrelated.or(leftover.map_err(to_error)?);
            }
        }
        Ok(unrelated)
    }

    /// Removes an output file of an earlier workflow version if the file blocks a parent directory
    /// of `name`. For example, the old output `a` blocks the new output `a/b`.
    fn remove_former_file_above(&self, name: &str) -> Result<(), FileError> {
        for ancestor in directories_above(name) {
            let path = local_path(ancestor);
            let is_former = self.owned.get(&name_hash(ancestor)).is_some_and(|owned| owned.is_file)
                && self.makeflow.files.find(ancestor).is_none();
            if is_former && path.is_file() {
                fs::remove_file(&path).map_err(|source| FileError::new(&path, source))?;
            }
        }
        Ok(())
    }

    /// Removes what an earlier workflow version generated at the path of the new output `name`. For
    /// example, if the new output is `a/b`, the old output may have been `a` or `a/b/c`.
    fn remove_former_outputs(&self, rule: u32, name: &str) -> Result<(), FileError> {
        let Ok(metadata) = fs::symlink_metadata(local_path(name)) else {
            return Ok(());
        };
        let is_former = |path: &str| {
            let mut former = directories_above(path)
                .chain([path])
                .filter(|ancestor| !self.producers().contains_key(ancestor));
            former.any(|output| {
                let owned = self.owned.get(&name_hash(output));
                owned.is_some_and(|owned| {
                    owned.is_file && output == path || owned.owns_only_names && owned.owns(path)
                })
            })
        };
        let mut entries = self.entries(rule, name);
        entries.insert(0, (name.to_owned(), metadata));
        entries.retain(|(path, _)| is_former(path) && !self.is_source(path));
        let should_remove = !entries.is_empty() && !contains_current_dir(name);
        for (path, metadata) in entries.iter().rev().filter(|_| should_remove) {
            let path = local_path(path);
            if metadata.is_dir() {
                // Fails harmlessly if the directory contains other files.
                fs::remove_dir(&path).ok();
            } else {
                fs::remove_file(&path).map_err(|source| FileError::new(&path, source))?;
            }
        }
        if should_remove {
            let above = directories_above(name).rev().take_while(|directory| is_former(directory));
            for directory in [name].into_iter().chain(above) {
                fs::remove_dir(local_path(directory)).ok();
            }
        }
        Ok(())
    }

    /// Removes the files that `rule` owns under `root`.
    ///
    /// If the rule also owns `root` itself, unrelated files may prevent its removal. `root` is then
    /// moved aside, unless it is in use. In both cases, the path of one unrelated file is returned,
    /// for a warning.
    fn remove_directory(
        &self,
        rule: u32,
        root: &str,
        owned: &Owned,
        schedule: &Schedule,
    ) -> io::Result<Option<String>> {
        // The directory must not be moved aside if it holds a source file, an output of a rule that
        // has already started, or a file that this rule's command mentions.
        let mut is_in_use = false;
        let mut is_source_or_other_output = |path: &str| {
            let other = self.other_producer(rule, path);
            let is_source = self.is_source(path);
            is_in_use |= is_source || other.is_some_and(|other| !schedule.is_waiting(other));
            is_source || other.is_some()
        };
        let entries = entries_below(root, |path| !is_source_or_other_output(path));
        let directories = entries.iter().filter(|(_, metadata)| metadata.is_dir());
        for path in directories.map(|(path, _)| path.as_str()).chain([root]) {
            if owned.owns(path) {
                make_writable(&local_path(path));
            }
        }
        let command = self.makeflow.rules[rule as usize].command();
        let mut unrelated = None;
        for (path, metadata) in entries.into_iter().rev() {
            if owned.owns(&path) && metadata.is_dir() {
                // Fails harmlessly if the directory contains other files.
                fs::remove_dir(local_path(&path)).ok();
            } else if owned.owns(&path) {
                fs::remove_file(local_path(&path))?;
            } else if !metadata.is_dir() {
                is_in_use |= command.contains(&path);
                unrelated = Some(path);
            }
        }
        let path = local_path(root);
        move_back(&aside_path(&path), &path);
        let is_owned = owned.owns(root) && !path.is_symlink();
        if is_owned && fs::remove_dir(&path).is_err() && !is_in_use && !aside_path(&path).exists() {
            fs::rename(&path, aside_path(&path))?;
        }
        Ok(unrelated.filter(|_| is_owned))
    }

    /// Records that a rule is starting, and returns the lines to log.
    ///
    /// Given an output, `rule_created_parent` returns the parent directory that the rule's own
    /// command will create, if any.
    ///
    /// To keep the log short, an output gets no line if its record is `Owned::default()`, as for a
    /// new file. The rule's `# BEGIN` line in the log implies that record. A rule that only
    /// recreates garbage-collected files (`is_recreating`) has no `# BEGIN` line, so all of its
    /// outputs get a line.
    pub fn begin(
        &mut self,
        rule: u32,
        is_recreating: bool,
        rule_created_parent: impl Fn(&'a str) -> Option<&'a str>,
    ) -> String {
        let mut lines = String::new();
        let mut roots = BTreeSet::new();
        for name in self.names(rule) {
            let mut owned = Owned::default();
            match fs::symlink_metadata(local_path(name)) {
                Ok(metadata) if metadata.is_file() => {
                    // For an existing file, store a hash of its size and exact modification time.
                    // `is_untouched` uses it to tell whether the rule rewrote the file.
                    owned.names.insert(state_of(&metadata).hashes(name)[0]);
                }
                // The rule owns nothing in an output such as `.` or `..`.
                Ok(_) if contains_current_dir(name) => owned.owns_only_names = true,
                Ok(metadata) => {
                    let paths =
                        self.entries(rule, name).into_iter().map(|(path, _)| name_hash(&path));
                    let was_owned = self
                        .owned
                        .get(&name_hash(name))
                        .is_some_and(|previous| previous.owns(name) && metadata.is_dir());
                    owned.names = paths.chain((!was_owned).then(|| name_hash(name))).collect();
                }
                Err(_) => {
                    let root = rule_created_parent(name).filter(|root| roots.insert(*root));
                    owned.parent_dir_count =
                        root.map_or(0, |root| name[root.len()..].matches('/').count());
                }
            }
            let is_default = owned == Owned::default() && !is_recreating;
            let line = self.record_ownership(name, owned);
            lines += if is_default { "" } else { &line };
        }
        lines
    }

    /// Records the files that a finished rule created, so that the rule does not own files that
    /// appear later. Returns lines for the log.
    pub fn end(&mut self, rule: u32, has_succeeded: bool) -> String {
        let mut lines = String::new();
        for name in self.names(rule) {
            let Some(owned) =
                self.owned.get(&name_hash(name)).filter(|owned| !owned.owns_only_names)
            else {
                continue;
            };
            let root = owned_root(name, owned);
            let path = local_path(root);
            let mut created = match fs::symlink_metadata(&path) {
                Ok(metadata)
                    if owned.parent_dir_count == 0 && is_owned_file(root, &metadata, owned) =>
                {
                    Owned::file()
                }
                Ok(metadata) if metadata.is_file() => {
                    Owned::only(owned.parent_dir_count, BTreeSet::new())
                }
                Ok(_) => {
                    let entries = self.entries(rule, root).into_iter().map(|(path, _)| path);
                    let paths = entries.chain([root.to_owned()]).filter(|entry| owned.owns(entry));
                    Owned::only(
                        owned.parent_dir_count,
                        paths.map(|entry| name_hash(&entry)).collect(),
                    )
                }
                // Leave the ownership unchanged, because on a shared file system the output may
                // become visible later.
                Err(_) if has_succeeded => continue,
                // Restoring the files that were moved aside will recreate the directory, so record
                // that the rule owns it.
                Err(_) => {
                    let names = aside_path(&path).exists().then(|| name_hash(root));
                    Owned::only(owned.parent_dir_count, BTreeSet::from_iter(names))
                }
            };
            let files = self.files_at(rule, root).into_iter().filter(|(path, metadata)| {
                metadata.is_file() && (created.is_file || created.owns(path))
            });
            let states =
                Vec::from_iter(files.flat_map(|(path, file)| state_of(&file).hashes(&path)));
            created.names.extend(states.into_iter().chain([Owned::HAS_STATES]));
            lines += &self.record_ownership(name, created);
        }
        lines
    }

    /// Returns the log lines that record which files a rule owns.
    pub fn lines(&self, rule: u32) -> String {
        let line = |name| Some(self.owned.get(&name_hash(name))?.line(name));
        self.names(rule).filter_map(line).collect()
    }

    /// Restores the files that were moved aside for a rule. Write the lines from [`Outputs::end`]
    /// to the log first.
    pub fn restore(&self, rule: u32) {
        for name in self.names(rule) {
            if let Some(owned) =
                self.owned.get(&name_hash(name)).filter(|owned| owned.owns_only_names)
            {
                let path = local_path(owned_root(name, owned));
                move_back(&aside_path(&path), &path);
            }
        }
    }

    /// Returns whether everything at or under the output `name` comes from the current execution of
    /// `rule`. This is false if files were there beforehand, or if another rule writes there.
    pub fn owns_everything_at(&self, rule: u32, name: &str) -> bool {
        let mut below =
            self.producers().range(name..).take_while(|(other, _)| other.starts_with(name));
        let is_owned = |owned: &Owned| match fs::symlink_metadata(local_path(name)) {
            Ok(metadata) if metadata.is_file() => !is_untouched(name, &metadata, owned),
            Ok(_) | Err(_) => owned.names.is_empty(),
        };
        self.owned
            .get(&name_hash(name))
            .is_some_and(|owned| !owned.owns_only_names && is_owned(owned))
            && below
                .all(|(other, producer)| *producer == rule || !other[name.len()..].starts_with('/'))
    }

    /// Returns whether `name` is, or contains, a file that is edited, or that no rule is known to own.
    pub fn has_unowned_files(&self, name: &str) -> bool {
        let name = plain_name(name);
        let mut outputs = directories_above(name).chain([name]).rev();
        let output = outputs.find(|path| self.producers().contains_key(path));
        let Some((output, owned)) =
            output.and_then(|path| Some((path, self.owned.get(&name_hash(path))?)))
        else {
            return output != Some(name);
        };
        let entries = entries_below(name, |path| !self.producers().contains_key(path));
        output != name && !owned.owns(name)
            || fs::symlink_metadata(local_path(name))
                .is_ok_and(|file| self.is_edited(output, name, &file))
            || entries
                .iter()
                .any(|(path, file)| !owned.owns(path) || self.is_edited(output, path, file))
    }

    /// Returns the parent directory of the output `name` that the rule created when it last ran, if
    /// any.
    pub fn created_parent<'n>(&self, name: &'n str) -> Option<&'n str> {
        self.owned
            .get(&name_hash(name))
            .filter(|owned| owned.parent_dir_count > 0)
            .map(|owned| owned_root(name, owned))
    }

    fn record_ownership(&mut self, name: &str, owned: Owned) -> String {
        let line = owned.line(name);
        self.owned.insert(name_hash(name), owned);
        line
    }

    /// Lists a directory recursively, skipping the outputs of other rules.
    fn entries(&self, rule: u32, directory: &str) -> Vec<(String, Metadata)> {
        entries_below(directory, |path| self.other_producer(rule, path).is_none())
    }

    /// Returns whether `path` is an input that no rule produces.
    fn is_source(&self, path: &str) -> bool {
        let file = self.makeflow.files.find(path);
        file.is_some_and(|file| self.graph.producer_of(self.makeflow, file).is_none())
    }

    fn other_producer(&self, rule: u32, path: &str) -> Option<u32> {
        self.producers().get(path).copied().filter(|producer| *producer != rule)
    }

    fn producers(&self) -> &BTreeMap<&'a str, u32> {
        self.producers.get_or_init(|| {
            let rules = 0..u32::try_from(self.makeflow.rules.len()).unwrap_or(u32::MAX);
            rules.flat_map(|rule| self.names(rule).map(move |name| (name, rule))).collect()
        })
    }
}

/// Returns whether an output is a file or symbolic link that its rule created.
fn is_owned_file(name: &str, metadata: &Metadata, owned: &Owned) -> bool {
    let is_newly_written =
        !owned.owns_only_names && owned.owns(name) && !is_untouched(name, metadata, owned);
    (metadata.is_file() || metadata.is_symlink()) && (owned.is_file || is_newly_written)
}

/// Returns whether a file existed before its rule started and is unchanged.
fn is_untouched(name: &str, metadata: &Metadata, owned: &Owned) -> bool {
    owned.names.contains(&state_of(metadata).hashes(name)[0])
}

/// Returns the topmost path that the rule creates for an output: the output itself or one of its
/// ancestors.
fn owned_root<'n>(name: &'n str, owned: &Owned) -> &'n str {
    let above = owned
        .parent_dir_count
        .checked_sub(1)
        .and_then(|extra_levels| directories_above(name).nth_back(extra_levels));
    above.unwrap_or(name)
}

/// Returns whether `name` is the current directory or one of its ancestors.
fn contains_current_dir(name: &str) -> bool {
    let both = fs::canonicalize(local_path(name)).ok().zip(std::env::current_dir().ok());
    both.is_some_and(|(directory, current_dir)| current_dir.starts_with(directory))
}

/// Returns the path to which a directory's unrelated files are moved while its rule runs.
fn aside_path(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(".makeflow-kept");
    name.into()
}

/// Restores files that were moved aside, skipping any whose name is now taken.
fn move_back(from: &Path, to: &Path) {
    let is_directory =
        |path: &Path| fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir());
    if fs::symlink_metadata(to).is_err() {
        fs::rename(from, to).ok();
    } else if is_directory(from) && is_directory(to) {
        for entry in fs::read_dir(from).into_iter().flatten().flatten() {
            move_back(&entry.path(), &to.join(entry.file_name()));
        }
        fs::remove_dir(from).ok();
    }
}

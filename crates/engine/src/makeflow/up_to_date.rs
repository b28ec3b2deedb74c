//! Decides which rules need not run again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use muster_client::sandbox_path::local_path;
use muster_workflow::makeflow::log::{Logged, SourceStamp, fingerprint};
use muster_workflow::makeflow::{Graph, Makeflow, Rule};

use super::file_log::now_us;

/// The time of the last change of a file in microseconds since 1970.
pub fn changed_us(name: &str) -> Option<u64> {
    modified_us(&fs::metadata(local_path(name)).ok()?)
}

fn modified_us(found: &Metadata) -> Option<u64> {
    let micros = i128::from(found.mtime()) * 1_000_000 + i128::from(found.mtime_nsec()) / 1_000;
    u64::try_from(micros).ok()
}

/// Returns which rules are up to date. A rule is if the log says that the same rule has succeeded,
/// the rules that it needs are up to date, and its outputs, variables and source files are unchanged.
pub fn complete_rules(
    makeflow: &Makeflow,
    graph: &Graph,
    logged: &Logged,
    log: &Path,
) -> Vec<bool> {
    let mut complete = vec![false; makeflow.rules.len()];
    if logged.complete.is_empty() {
        return complete;
    }
    let mut changed: Vec<Option<Option<u64>>> = vec![None; makeflow.files.len()];
    // The time of each file is read once.
    let mut changed = |file: u32| {
        *changed[file as usize].get_or_insert_with(|| changed_us(makeflow.files.name(file)))
    };
    let (mut directories, mut read_us) = (None, vec![0; makeflow.rules.len()]);
    let mut is_read_as_now = |rule: &Rule, stamp: &SourceStamp| {
        let is_unchanged = |file: u32| {
            let name = makeflow.files.name(file);
            !local_path(name).is_dir() || {
                let times = directories.get_or_insert_with(|| DirectoryTimes::new(makeflow, log));
                times.last_change_us(file, name) <= stamp.read_us + SLACK_US
            }
        };
        [stamp.exact, stamp.coarse].contains(&source_stamp(makeflow, graph, rule).exact)
            && sources(makeflow, graph, rule).all(is_unchanged)
    };
    for number in graph.order() {
        let rule = &makeflow.rules[number as usize];
        let done = match logged.done.is_empty() {
            true => logged.complete.get(&number),
            false => logged.done.get(&fingerprint(makeflow, rule)),
        };
        let needed = &graph.needed[number as usize];
        // A run may have ended after it had repeated one of those, and before it repeated this one.
        let is_made_before = |done: u64| {
            needed
                .iter()
                .all(|it| complete[*it as usize] && read_us[*it as usize] <= done)
        };
        let Some(done) = done.filter(|done| is_made_before(**done)) else {
            continue;
        };
        let done = done + SLACK_US;
        let is_removed = |file: u32| logged.removed.contains(makeflow.files.name(file));
        let mut is_same = |file: u32, may_be_removed: bool| match changed(file) {
            Some(at) => at <= done,
            None => may_be_removed && is_removed(file),
        };
        let outputs = rule.outputs.iter().all(|output| is_same(output.file, true));
        // Inputs that rules have made were compared with those.
        let inputs = sources(makeflow, graph, rule).all(|file| is_same(file, false));
        let stamp = logged.sources.get(&fingerprint(makeflow, rule));
        read_us[number as usize] = stamp.map_or(0, |it| it.read_us);
        complete[number as usize] =
            outputs && inputs && stamp.is_none_or(|it| is_read_as_now(rule, it));
    }
    make_removed_again(makeflow, graph, &mut complete);
    complete
}

/// Runs rules again whose files were removed when none needed them, and are needed now.
fn make_removed_again(makeflow: &Makeflow, graph: &Graph, complete: &mut [bool]) {
    for number in graph.order().into_iter().rev() {
        let is_needed = graph.followers[number as usize]
            .iter()
            .any(|follower| !complete[*follower as usize]);
        let mut outputs = makeflow.rules[number as usize].outputs.iter();
        let is_there = |name: &str| local_path(name).exists();
        if complete[number as usize]
            && is_needed
            && !outputs.all(|output| is_there(makeflow.name(output)))
        {
            complete[number as usize] = false;
        }
    }
}

/// Returns the present state of a rule's variables and source files.
pub fn source_stamp(makeflow: &Makeflow, graph: &Graph, rule: &Rule) -> SourceStamp {
    let read_us = now_us();
    let mut exact = blake3::Hasher::new();
    for (name, value) in rule.environment.iter() {
        exact.update(format!("{name}={value}\0").as_bytes());
    }
    let mut coarse = exact.clone();
    for file in sources(makeflow, graph, rule) {
        let found = fs::metadata(local_path(makeflow.files.name(file))).ok();
        let found = found.filter(Metadata::is_file);
        let (bytes, secs, nanos) =
            found.map_or((0, 0, 0), |it| (it.len(), it.mtime(), it.mtime_nsec()));
        exact.update(format!("{bytes} {secs} {nanos}\0").as_bytes());
        coarse.update(format!("{bytes} {secs} 0\0").as_bytes());
    }
    let short = |hasher: blake3::Hasher| {
        let mut bytes = [0; 8];
        hasher.finalize_xof().fill(&mut bytes);
        u64::from_le_bytes(bytes)
    };
    SourceStamp {
        exact: short(exact),
        coarse: short(coarse),
        read_us,
    }
}

/// Returns the inputs of a rule that no rule makes.
fn sources(makeflow: &Makeflow, graph: &Graph, rule: &Rule) -> impl Iterator<Item = u32> {
    let inputs = rule.inputs.iter().map(|input| input.file);
    inputs.filter(|file| graph.maker_of(makeflow, *file).is_none())
}

/// Finds the last change inside source directories. Each is read once.
struct DirectoryTimes {
    /// The device and inode of what the workflow itself writes.
    own: BTreeSet<(u64, u64)>,
    known: BTreeMap<u32, u64>,
}

impl DirectoryTimes {
    fn new(makeflow: &Makeflow, log: &Path) -> DirectoryTimes {
        let outputs = makeflow.rules.iter().flat_map(|rule| &rule.outputs);
        let paths = outputs
            .map(|it| local_path(makeflow.name(it)))
            .chain([log.to_owned()]);
        let own = paths.filter_map(|it| fs::metadata(it).ok());
        DirectoryTimes {
            own: own.map(|it| (it.dev(), it.ino())).collect(),
            known: BTreeMap::new(),
        }
    }

    fn last_change_us(&mut self, file: u32, name: &str) -> u64 {
        if let Some(known) = self.known.get(&file) {
            return *known;
        }
        let (mut last_us, mut seen, mut open) = (0, BTreeSet::new(), vec![local_path(name)]);
        while let Some(directory) = open.pop() {
            let mut has_own = false;
            for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
                let Ok(found) = fs::metadata(entry.path()) else {
                    continue;
                };
                let inode = (found.dev(), found.ino());
                if self.own.contains(&inode) {
                    has_own = true;
                } else if !found.is_dir() {
                    last_us = last_us.max(modified_us(&found).unwrap_or(0));
                } else if seen.insert(inode) {
                    open.push(entry.path());
                }
            }
            // The time of a directory shows that a file is gone, unless rules write there.
            let found = fs::metadata(&directory).ok().filter(|_| !has_own);
            last_us = last_us.max(found.as_ref().and_then(modified_us).unwrap_or(0));
        }
        self.known.insert(file, last_us);
        last_us
    }
}

/// Files have the time of a coarser clock.
const SLACK_US: u64 = 10_000;

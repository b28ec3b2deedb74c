//! Decides which Makeflow rules are up to date and need not run again.
//!
//! When a rule succeeds, the log stores a stamp: hashes of the sizes and modification times of its
//! files. This module computes stamps and compares them with the logged stamps.
//!
//! Copying a workflow may truncate its file times: `tar` restores 12.7 s as 12.0 s. That should not
//! rerun any rule, so hashes come in pairs (`[u64; 2]`): `[0]` uses exact times, and `[1]` (the
//! *coarse* hash) uses whole seconds. Files count as unchanged if their current exact hash equals
//! either logged hash.

use std::collections::BTreeMap;

use super::log::{Logged, Owned, Success, TextHash, fingerprint, name_hash};
use super::schedule::uses_of_files;
use super::{Action, BATCH_OPTIONS, Graph, Makeflow, Rule, RuleResources};

/// Read access to the file system on the user's host.
pub trait Files {
    /// Returns the state of a file, or `None` if it does not exist.
    fn state(&mut self, name: &str) -> Option<FileState>;

    /// Returns the state of a directory tree, excluding the files that the workflow writes.
    fn directory_state(&mut self, directory: &str) -> DirectoryState;

    /// Returns the paths below a directory, in order, with their states.
    fn entries(&mut self, directory: &str) -> Vec<(String, FileState)>;
}

/// The attributes used to detect that a file has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileState {
    pub bytes: u64,
    /// The modification time, in nanoseconds since 1970.
    pub modified_ns: i128,
    /// For a directory, the size and time are ignored.
    pub is_directory: bool,
}

/// The attributes used to detect a change anywhere inside a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectoryState {
    /// The sums of [`FileState::hashes`] of its files.
    pub hashes: [u64; 2],
    /// The latest modification time, in microseconds since 1970.
    pub modified_us: u64,
    /// The latest inode change time, which programs cannot backdate. `None` if rules write into the
    /// directory, in which case only `hashes` can show that it is unchanged.
    pub changed_us: Option<u64>,
}

/// Whether a rule has to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleStatus {
    UpToDate,
    /// The rule has to run only to recreate a garbage-collected output that another rule needs.
    Collected,
    /// The rule has never succeeded, or may give a different result now.
    Outdated,
}

/// Returns the status of each rule. A rule is up to date if all of this holds:
///
/// 1. The log records a success for a rule with the same command, inputs and outputs.
/// 2. The rules that produce its inputs are up to date.
/// 3. Since that success, no rule that produces one of its inputs or outputs has started.
/// 4. Its variables, arguments and [context](super::RuleContext) are unchanged. Variables that only
///    affect resources or placement are ignored.
/// 5. Its source files have the same sizes and times as when it started. For a source directory,
///    either that holds for every file in it, or no inode in it has changed since the rule read it.
/// 6. Its outputs have the same sizes and times as when it ended, or were garbage-collected and are
///    not final outputs. In an output directory, only the files that the rule created are compared.
///
/// The log may also have entries from the original Makeflow tool or from earlier Muster releases.
/// These have no stamps, so conditions 4 to 6 are replaced by a check that none of the rule's files
/// is newer than the success. The original Makeflow's entries have no commands to compare either.
pub fn up_to_date(
    makeflow: &Makeflow,
    graph: &Graph,
    logged: &Logged,
    files: &mut dyn Files,
) -> Vec<RuleStatus> {
    let mut statuses = vec![RuleStatus::Outdated; makeflow.rules.len()];
    // For each rule, the log line at which it last started. Older logs do not record starts, so the
    // line of its success is used.
    let mut started_at_line = vec![0; makeflow.rules.len()];
    let order = graph.order();
    // The number of readers of each intermediate file. Final outputs have `None`.
    let uses = uses_of_files(makeflow, graph);
    for &number in &order {
        let rule = &makeflow.rules[number as usize];
        let Some(success) = last_success(makeflow, logged, number) else {
            continue;
        };
        let start_line = rule
            .outputs
            .iter()
            .filter_map(|output| logged.start_lines.get(&name_hash(makeflow.name(output))));
        let start_line = start_line.copied().max();
        started_at_line[number as usize] =
            start_line.unwrap_or(if success.stamp.is_some() { 0 } else { success.line });
        let is_producer_current = |producer: &u32| {
            statuses[*producer as usize] == RuleStatus::UpToDate
                && started_at_line[*producer as usize] < success.line
        };
        let mut final_outputs =
            rule.outputs.iter().filter(|output| uses[output.file as usize].is_none());
        // Check conditions 2 to 6. `has_same_outputs` tolerates any garbage-collected output, so
        // check here that no final output is missing for that reason.
        if start_line < Some(success.line)
            && final_outputs.all(|output| {
                !logged.removed.contains(&name_hash(makeflow.name(output)))
                    || files.state(makeflow.name(output)).is_some()
            })
            && graph.predecessors[number as usize].iter().all(is_producer_current)
            && has_same_inputs(makeflow, graph, number, &success, files)
            && has_same_outputs(makeflow, logged, rule, &success, files)
        {
            statuses[number as usize] = RuleStatus::UpToDate;
        }
    }
    // Going backwards, find the rules whose garbage-collected outputs are needed by a rule that
    // will run.
    for number in order.into_iter().rev().map(|number| number as usize) {
        let is_needed = graph.successors[number]
            .iter()
            .any(|successor| statuses[*successor as usize] != RuleStatus::UpToDate);
        let mut outputs = makeflow.rules[number].outputs.iter();
        if statuses[number] == RuleStatus::UpToDate
            && is_needed
            && outputs.any(|output| files.state(makeflow.name(output)).is_none())
        {
            statuses[number] = RuleStatus::Collected;
        }
    }
    statuses
}

/// Returns a rule's last success, whether Muster or the original Makeflow logged it.
pub fn last_success(makeflow: &Makeflow, logged: &Logged, number: u32) -> Option<Success> {
    let rule = &makeflow.rules[number as usize];
    let inherited = &logged.inherited;
    // Rule numbers shift when rules are added, so match by output name if the log has names.
    let from_makeflow = if inherited.files.is_empty() || rule.outputs.is_empty() {
        inherited.complete.get(&number).copied()
    } else {
        let successes = rule
            .outputs
            .iter()
            .map(|output| *inherited.files.get(&name_hash(makeflow.name(output)))?);
        successes
            .collect::<Option<Vec<_>>>()
            .and_then(|successes| successes.into_iter().max_by_key(|success| success.line))
    };
    let from_muster = logged.done.get(&fingerprint(makeflow, rule)).copied();
    from_muster.into_iter().chain(from_makeflow).max_by_key(|success| success.line)
}

fn has_same_inputs(
    makeflow: &Makeflow,
    graph: &Graph,
    number: u32,
    success: &Success,
    files: &mut dyn Files,
) -> bool {
    let rule = &makeflow.rules[number as usize];
    let directories = directory_states(makeflow, graph, rule, files);
    let Some(stamp) = success.stamp else {
        let mut states = rule.inputs.iter().filter_map(|input| files.state(makeflow.name(input)));
        return states.all(|state| state.is_directory || state.is_older_than(success.at_us))
            && directories.iter().all(|state| state.modified_us <= success.at_us + SLACK_US);
    };
    let is_untouched = |state: &DirectoryState| {
        state.changed_us.is_some_and(|changed_us| changed_us <= stamp.read_us)
    };
    stamp.inputs.contains(&stamp_of_inputs(makeflow, graph, number, files)[0])
        && (stamp.directories.contains(&stamp_of_directories(makeflow, graph, rule, files)[0])
            || directories.iter().all(is_untouched))
}

fn has_same_outputs(
    makeflow: &Makeflow,
    logged: &Logged,
    rule: &Rule,
    success: &Success,
    files: &mut dyn Files,
) -> bool {
    let mut has_removed = false;
    let mut are_older = true;
    for name in rule.outputs.iter().map(|output| makeflow.name(output)) {
        match files.state(name) {
            Some(state) => are_older &= state.is_directory || state.is_older_than(success.at_us),
            None if logged.removed.contains(&name_hash(name)) => has_removed = true,
            None => return false,
        }
    }
    // The stamp covers all outputs, so it cannot match after one was garbage-collected. In that
    // case, check that the remaining outputs are older than the success.
    let stamp = success.stamp.filter(|_| !has_removed);
    stamp.map_or(are_older, |stamp| {
        stamp.outputs.contains(&stamp_of_outputs(makeflow, rule, &logged.owned, files)[0])
    })
}

/// Returns the hashes of a rule's variables, context, arguments and source files.
pub fn stamp_of_inputs(
    makeflow: &Makeflow,
    graph: &Graph,
    number: u32,
    files: &mut dyn Files,
) -> [u64; 2] {
    let rule = &makeflow.rules[number as usize];
    let mut hashes = hashes_of_context(makeflow, graph, number, files);
    if let Action::Workflow { file, directory, arguments } = &rule.action {
        for hash in &mut hashes {
            hash.add(arguments.as_deref().unwrap_or_default());
        }
        let path = directory
            .as_ref()
            .filter(|_| !file.starts_with('/'))
            .map_or(file.clone(), |parent| format!("{parent}/{file}"));
        if !is_generated(makeflow, graph, file) {
            add_state(&mut hashes, files.state(&path));
        }
    }
    for name in sources(makeflow, graph, rule) {
        add_state(&mut hashes, files.state(name));
    }
    hashes.map(|hash| hash.0)
}

/// Returns a hash of a rule's variables and context, or `None` if it has neither. A nested workflow
/// that the rule starts includes this hash in its own context.
pub fn nested_context_hash(
    makeflow: &Makeflow,
    graph: &Graph,
    number: u32,
    files: &mut dyn Files,
) -> Option<u64> {
    let [_, coarse] = hashes_of_context(makeflow, graph, number, files);
    Some(coarse.0).filter(|hash| *hash != TextHash::default().0)
}

fn hashes_of_context(
    makeflow: &Makeflow,
    graph: &Graph,
    number: u32,
    files: &mut dyn Files,
) -> [TextHash; 2] {
    let mut hash = TextHash::default();
    let is_scheduling_variable = |name: &str| {
        RuleResources::NAMES.contains(&name) || ["CATEGORY", BATCH_OPTIONS].contains(&name)
    };
    let variables = makeflow.rules[number as usize].environment.iter();
    for (name, value) in variables.filter(|(name, _)| !is_scheduling_variable(name)) {
        hash.add(&format!("{name}={value}"));
    }
    for text in &makeflow.context.texts {
        hash.add(text);
    }
    let mut hashes = [hash; 2];
    for name in &makeflow.context.files {
        // `%%` stands for the rule's number.
        let name = name.replace("%%", &number.to_string());
        if !is_generated(makeflow, graph, &name) {
            add_state(&mut hashes, files.state(&name));
        }
    }
    hashes
}

fn is_generated(makeflow: &Makeflow, graph: &Graph, name: &str) -> bool {
    let file = makeflow.files.find(name);
    file.is_some_and(|file| graph.producer_of(makeflow, file).is_some())
}

/// Returns the hashes of the files in a rule's source directories.
pub fn stamp_of_directories(
    makeflow: &Makeflow,
    graph: &Graph,
    rule: &Rule,
    files: &mut dyn Files,
) -> [u64; 2] {
    let states = directory_states(makeflow, graph, rule, files);
    [0, 1]
        .map(|index| states.iter().fold(0, |sum: u64, state| sum.wrapping_add(state.hashes[index])))
}

fn directory_states(
    makeflow: &Makeflow,
    graph: &Graph,
    rule: &Rule,
    files: &mut dyn Files,
) -> Vec<DirectoryState> {
    let state = |name| {
        let is_directory = files.state(name)?.is_directory;
        is_directory.then(|| files.directory_state(name))
    };
    sources(makeflow, graph, rule).filter_map(state).collect()
}

/// Returns the hashes of a rule's outputs. `owned` says which files in each output directory the
/// rule created, and is keyed by the hash of the output's name.
pub fn stamp_of_outputs(
    makeflow: &Makeflow,
    rule: &Rule,
    owned: &BTreeMap<u64, Owned>,
    files: &mut dyn Files,
) -> [u64; 2] {
    let mut hashes = [TextHash::default(); 2];
    for name in rule.outputs.iter().map(|output| makeflow.name(output)) {
        let state = files.state(name);
        add_state(&mut hashes, state);
        let owned = owned
            .get(&name_hash(name))
            .filter(|owned| owned.owns_only_names && state.is_some_and(|file| file.is_directory));
        if let Some(owned) = owned {
            for (_, state) in files.entries(name).into_iter().filter(|(path, _)| owned.owns(path)) {
                add_state(&mut hashes, Some(state));
            }
        }
    }
    hashes.map(|hash| hash.0)
}

fn add_state([exact, coarse]: &mut [TextHash; 2], state: Option<FileState>) {
    let (bytes, time) = state
        .filter(|state| !state.is_directory)
        .map_or((0, 0), |state| (state.bytes, state.modified_ns));
    exact.add(&format!("{bytes} {time}"));
    coarse.add(&format!("{bytes} {}", time - time.rem_euclid(1_000_000_000)));
}

/// Returns the rule's inputs that no rule produces.
fn sources<'a>(
    makeflow: &'a Makeflow,
    graph: &'a Graph,
    rule: &'a Rule,
) -> impl Iterator<Item = &'a str> {
    let inputs =
        rule.inputs.iter().filter(|input| graph.producer_of(makeflow, input.file).is_none());
    inputs.map(|input| makeflow.name(input))
}

impl FileState {
    /// Returns two hashes of the file's state and name: one with the exact time, and one with whole
    /// seconds.
    pub fn hashes(self, name: &str) -> [u64; 2] {
        let mut hash = TextHash::default();
        hash.add(name);
        let mut hashes = [hash; 2];
        add_state(&mut hashes, Some(self));
        hashes.map(|hash| hash.0)
    }

    /// Returns whether the file is unchanged since `at_us`, in microseconds since 1970.
    pub fn is_older_than(&self, at_us: u64) -> bool {
        self.modified_ns / 1_000 <= i128::from(at_us) + i128::from(SLACK_US)
    }
}

/// The tolerance for timestamp comparisons, because file times come from a coarser clock.
pub const SLACK_US: u64 = 10_000;

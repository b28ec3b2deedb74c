//! Reads and writes a workflow's progress log, in the format of the original Makeflow. Each change
//! of a rule's state is one line:
//!
//! ```text
//! <µs since 1970> <rule> <state> <job> <waiting> <running> <complete> <failed> <aborted> <all>
//! ```
//!
//! Muster adds the following lines, which the original Makeflow ignores. Their numbers are
//! hexadecimal, except times, rule numbers and task IDs. A file's `name` is its [`name_hash`]. A
//! rule's `fingerprint` is a hash of its command and file names, which identifies the rule even if
//! rules are reordered.
//!
//! - `# MUSTER <decimals>`: a run begins. Earlier entries of the original Makeflow have been
//!   converted to Muster's lines or no longer count. `decimals` is the format of floating-point
//!   numbers.
//! - `# BEGIN <name>...`: a rule starts to create these outputs. Earlier successes of the rules
//!   that write or read these files no longer count.
//! - `# OWN <name> <levels> only|except|file <name>...`: the files that a rule created at an
//!   output's path, and how many levels of parent directories it created. See [`Owned`].
//! - `# DONE <rule> <fingerprint>`: the rule has succeeded, and had this fingerprint.
//! - `# STAMP <fingerprint> <inputs> <coarse> <outputs> <coarse> <directories> <coarse> <time>`:
//!   follows `# DONE`, with hashes of the rule's files. Each `coarse` field is the preceding hash,
//!   computed with file times in whole seconds. See [`RuleStamp`].
//! - `# TASK <fingerprint> <task> <incarnation> <key>`: the rule was submitted as this task to a
//!   separate master. `incarnation` identifies the master instance that issued the task ID, and
//!   `key` is a digest of the task's command, variables and source files.
//! - `# SITE <fingerprint> <task> <incarnation> <checksum>`: follows `# STAMP`. The task's outputs
//!   have this checksum, and stayed at its site instead of being downloaded.
//! - `# FORGET TASKS`: cancels all earlier `# TASK` lines.

use std::collections::{BTreeMap, BTreeSet};

use super::directories::plain_name;
use super::jx::Decimals;
use super::{Makeflow, Rule};

/// The state of a rule. The discriminant is its code in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleState {
    Waiting = 0,
    Running = 1,
    Complete = 2,
    Failed = 3,
    Aborted = 4,
}

/// The parsed contents of a log. Files are identified by their [`name_hash`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Logged {
    /// The last success of each rule, by its fingerprint.
    pub done: BTreeMap<u64, Success>,
    /// For each output, the number of the log line at which its rule last started.
    pub start_lines: BTreeMap<u64, u64>,
    /// The files that each rule created, by output.
    pub owned: BTreeMap<u64, Owned>,
    /// The entries that the original Makeflow or an earlier Muster release wrote after the last
    /// `# MUSTER` line.
    pub inherited: Inherited,
    /// The job or process ID of each rule that was still running when the log ended.
    pub running: BTreeMap<u32, u64>,
    /// The tasks submitted to a separate master, by rule fingerprint. They may still be running.
    pub tasks: BTreeMap<u64, RuleTask>,
    /// The tasks whose outputs were kept at a site instead of being downloaded, by rule
    /// fingerprint.
    pub site_tasks: BTreeMap<u64, RuleAtSite>,
    /// The fingerprints of rules that have succeeded after their last `# TASK` line.
    pub finished_tasks: BTreeSet<u64>,
    /// The time of the last rule state change, in microseconds since 1970.
    pub last_change_us: u64,
    /// Files that were removed because no rule needed them any more.
    pub removed: BTreeSet<u64>,
}

/// Log entries from the original Makeflow or an earlier Muster release. Those programs do not write
/// lines such as `# BEGIN` and `# STAMP`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// The start time of the first run, in microseconds since 1970.
    pub since_us: Option<u64>,
    /// The time of the last rule state change.
    pub until_us: u64,
    /// Whether the log has a `# MUSTER` line. If so, the `# BEGIN` lines record which rules have
    /// started.
    pub has_muster_line: bool,
    /// The numbers of rules that have run.
    pub rules: BTreeSet<u32>,
    /// The rules that Makeflow completed, by rule number.
    pub complete: BTreeMap<u32, Success>,
    /// The outputs that Makeflow logged. The value is `None` if the output's rule has not succeeded
    /// since it last started.
    pub files: BTreeMap<u64, Option<Success>>,
}

/// The log entry for a rule that succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Success {
    /// Microseconds since 1970.
    pub at_us: u64,
    /// The line number in the log, which orders events even if the clock jumps.
    pub line: u64,
    /// The state of the rule's files. `None` if the log lacks it, as Makeflow's does.
    pub stamp: Option<RuleStamp>,
}

/// Hashes of the state of a rule's inputs and outputs, used to detect changes. In each pair, the
/// first hash uses exact times. The second uses whole seconds, which is all that `tar` and `scp -p`
/// preserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleStamp {
    /// Covers the rule's variables and arguments, and the sizes and times of its source files.
    pub inputs: [u64; 2],
    /// Covers the sizes and times of the outputs.
    pub outputs: [u64; 2],
    /// Covers the names, sizes and times of the files in source directories.
    pub directories: [u64; 2],
    /// When the rule read its source directories. Changes after this time make the rule outdated.
    pub read_us: u64,
}

/// The files that a rule created at an output's path. Only these files are deleted before the rule
/// runs again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owned {
    /// How many ancestor directories of the output the rule also created.
    pub parent_dir_count: usize,
    /// If true, the rule created only `names`. If false, it created everything except `names`.
    pub owns_only_names: bool,
    /// Whether the output is a file or symbolic link. A directory that replaces it is not owned.
    pub is_file: bool,
    /// The `name_hash` of each listed path.
    ///
    /// There is one special case. If the output file existed before the rule ran, it is listed as
    /// not owned, by a hash of its size and time. While the file is unchanged, the hash
    /// matches and the file is not the rule's. Once the rule overwrites the file, the hash no
    /// longer matches, so the file counts as created by the rule.
    ///
    /// Once the rule has ended, the set also has [`Owned::HAS_STATES`], and the hashes of the sizes
    /// and times of the rule's files. A file with another hash has been edited.
    pub names: BTreeSet<u64>,
}

impl RuleStamp {
    fn parse(hashes: &[&str], read_us: &str) -> Option<RuleStamp> {
        let hashes: [u64; 6] = parse_hex(hashes)?.try_into().ok()?;
        Some(RuleStamp {
            inputs: [hashes[0], hashes[1]],
            outputs: [hashes[2], hashes[3]],
            directories: [hashes[4], hashes[5]],
            read_us: read_us.parse().ok()?,
        })
    }

    /// Returns the `# DONE` and `# STAMP` lines for a successful rule.
    pub fn lines(&self, rule: u32, fingerprint: u64) -> String {
        let hashes =
            format_hex([self.inputs, self.outputs, self.directories].into_iter().flatten());
        format!("# DONE {rule} {fingerprint:x}\n# STAMP {fingerprint:x}{hashes} {}\n", self.read_us)
    }
}

impl Owned {
    /// Marks `names` that include the states of the files.
    pub const HAS_STATES: u64 = 0;

    /// Returns the entry for a rule that created only these paths.
    pub fn only(levels: usize, names: BTreeSet<u64>) -> Owned {
        Owned { parent_dir_count: levels, owns_only_names: true, is_file: false, names }
    }

    /// Returns the entry for a rule that created a file or symbolic link.
    pub fn file() -> Owned {
        Owned { is_file: true, ..Owned::only(0, BTreeSet::new()) }
    }

    /// Returns whether the rule created `path`.
    pub fn owns(&self, path: &str) -> bool {
        self.names.contains(&name_hash(path)) == self.owns_only_names
    }

    /// Returns the log line for this output.
    pub fn line(&self, output: &str) -> String {
        let kind = if self.is_file {
            "file"
        } else if self.owns_only_names {
            "only"
        } else {
            "except"
        };
        format!(
            "# OWN {:x} {:x} {kind}{}\n",
            name_hash(output),
            self.parent_dir_count,
            format_hex(self.names.iter().copied())
        )
    }
}

/// Returns the `# BEGIN` line for a rule that is starting.
pub fn begin_line(makeflow: &Makeflow, rule: &Rule) -> String {
    let names = rule.outputs.iter().map(|output| name_hash(makeflow.name(output)));
    format!("# BEGIN{}\n", format_hex(names))
}

/// Returns the `# MUSTER` line that starts a run.
pub fn run_start_line(decimals: Decimals) -> &'static str {
    match decimals {
        Decimals::AsMakeflow => "# MUSTER makeflow\n",
        Decimals::AsJson => "# MUSTER json\n",
    }
}

/// Returns the format of floating-point numbers for the workflow with this log. A workflow keeps
/// the format of its first run.
pub fn decimals(text: &str) -> Decimals {
    let recorded_format = text.lines().find_map(|line| line.strip_prefix("# MUSTER "));
    if recorded_format
        .map_or_else(|| muster_migrate::logs::has_json_decimals(text), |field| field == "json")
    {
        Decimals::AsJson
    } else {
        Decimals::AsMakeflow
    }
}

fn format_hex(numbers: impl Iterator<Item = u64>) -> String {
    Vec::from_iter(numbers.map(|number| format!(" {number:x}"))).concat()
}

fn parse_hex(fields: &[&str]) -> Option<Vec<u64>> {
    fields.iter().map(|field| u64::from_str_radix(field, 16).ok()).collect()
}

/// Identifies the task that runs a rule, if the workflow uses a separately running master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleTask {
    /// The task ID at the master.
    pub task: u64,
    /// The incarnation that issued the task ID. Entries without a `key` hold the master's ID
    /// instead.
    pub incarnation: String,
    /// The digest of the task's command, variables and source files. A line may have none.
    pub key: Option<String>,
    /// The time of the last rule state change logged before this entry.
    pub at_us: u64,
}

impl RuleTask {
    /// Returns the log line for the rule with this fingerprint.
    pub fn line(&self, fingerprint: u64) -> String {
        let key = self.key.as_deref().unwrap_or_default();
        format!("# TASK {fingerprint:x} {} {} {key}\n", self.task, self.incarnation)
    }
}

/// The successful task of a rule whose outputs stayed at a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleAtSite {
    /// The task, with the checksum of its outputs as `key`.
    pub task: RuleTask,
    /// Whether a run has verified that these outputs are the versions that its rules have read. A
    /// run does that before it logs `# COMPLETED`. From then on, the master does not recompute the
    /// outputs.
    pub is_checked: bool,
}

impl RuleAtSite {
    /// Returns the log line for the rule with this fingerprint.
    pub fn line(&self, fingerprint: u64) -> String {
        self.task.line(fingerprint).replacen("TASK", "SITE", 1)
    }
}

/// The numbers of rules in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleCounts {
    pub waiting: usize,
    pub running: usize,
    pub complete: usize,
    pub failed: usize,
}

/// The line that cancels all earlier `# TASK` lines.
pub const FORGET_TASKS: &str = "# FORGET TASKS\n";

/// Appended to a truncated last line, so that readers keep ignoring it.
pub const TRUNCATION_MARKER: &str = " (this line was cut)\n";

/// Returns whether `text` looks like a log: it has a recognised line, or no complete line.
pub fn is_log(text: &str) -> bool {
    let is_known = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        line.starts_with("# ")
            || fields.clone().count() == 10 && fields.all(|field| field.parse::<u64>().is_ok())
    };
    let mut lines = complete_lines(text).peekable();
    lines.peek().is_none() || lines.any(is_known)
}

fn complete_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive('\n')
        .filter(|line| line.ends_with('\n') && !line.ends_with(TRUNCATION_MARKER))
}

/// Parses a log, skipping truncated and unknown lines.
pub fn read(text: &str) -> Logged {
    let mut reader = Reader::default();
    for line in complete_lines(text) {
        reader.line += 1;
        // Malformed lines are ignored.
        let _parsed = reader.read_line(line.trim_end_matches(['\r', '\n']));
    }
    reader.logged
}

#[derive(Default)]
struct Reader {
    logged: Logged,
    line: u64,
    /// Fingerprints of the rules with a `# SITE` line since the last completed run.
    unchecked: Vec<u64>,
}

impl Reader {
    fn read_line(&mut self, line: &str) -> Option<()> {
        let fields = Vec::from_iter(line.split_ascii_whitespace());
        let logged = &mut self.logged;
        match fields[..] {
            ["#", "MUSTER", _] => {
                logged.inherited = Inherited { has_muster_line: true, ..Inherited::default() }
            }
            ["#", "STARTED", time] => {
                logged.inherited.since_us.get_or_insert(time.parse().ok()?);
            }
            ["#", "BEGIN", ref names @ ..] => {
                for name in parse_hex(names)? {
                    logged.start_lines.insert(name, self.line);
                    logged.owned.insert(name, Owned::default());
                    logged.removed.remove(&name);
                }
            }
            ["#", "OWN", name, levels, kind, ref names @ ..] => {
                let name_and_levels = parse_hex(&[name, levels])?;
                let names = parse_hex(names)?.into_iter().collect();
                let owned = Owned {
                    parent_dir_count: name_and_levels[1].try_into().ok()?,
                    owns_only_names: kind != "except",
                    is_file: kind == "file",
                    names,
                };
                logged.owned.insert(name_and_levels[0], owned);
            }
            ["#", "DONE", rule, fingerprint] => {
                let rule = rule.parse().ok()?;
                let fingerprint = parse_hex(&[fingerprint])?[0];
                logged.done.insert(fingerprint, logged.inherited.complete.remove(&rule)?);
                logged.finished_tasks.insert(fingerprint);
                logged.site_tasks.remove(&fingerprint);
            }
            ["#", "STAMP", fingerprint, ref hashes @ .., read_us] => {
                let stamp = RuleStamp::parse(hashes, read_us)?;
                logged.done.get_mut(&parse_hex(&[fingerprint])?[0])?.stamp = Some(stamp);
            }
            ["#", "FORGET", "TASKS"] => logged.tasks.clear(),
            ["#", "TASK" | "SITE", rule, task, incarnation, ref key @ ..] => {
                let task = RuleTask {
                    task: task.parse().ok()?,
                    incarnation: incarnation.to_owned(),
                    key: key.first().map(ToString::to_string),
                    at_us: logged.last_change_us,
                };
                self.read_task(fields[1], parse_hex(&[rule])?[0], task);
            }
            ["#", "COMPLETED", _] => self.mark_checked(),
            ["#", "FILE", time, .., state, _] => {
                // The name may contain spaces, so strip three fields before it and two after it.
                let name = line.splitn(4, ' ').nth(3)?.rsplitn(3, ' ').nth(2)?;
                self.read_file_state(name_hash(name), time.parse().ok()?, state);
            }
            [time, rule, state, job, _, _, _, _, _, _] => {
                self.read_rule_state(time.parse().ok()?, rule.parse().ok()?, state, job)?;
            }
            _ => {}
        }
        Some(())
    }

    /// Handles `# COMPLETED` by marking all earlier `# SITE` entries as checked. Before a workflow
    /// completes, it verifies that the outputs kept at sites are the versions that its rules read.
    fn mark_checked(&mut self) {
        for fingerprint in std::mem::take(&mut self.unchecked) {
            let task = self.logged.site_tasks.entry(fingerprint);
            task.and_modify(|entry| entry.is_checked = true);
        }
    }

    fn read_task(&mut self, kind: &str, fingerprint: u64, task: RuleTask) {
        if kind == "SITE" {
            let is_checked = false;
            self.logged.site_tasks.insert(fingerprint, RuleAtSite { task, is_checked });
            self.unchecked.push(fingerprint);
        } else {
            self.logged.finished_tasks.remove(&fingerprint);
            self.logged.tasks.insert(fingerprint, task);
        }
    }

    fn read_rule_state(&mut self, at_us: u64, rule: u32, state: &str, job: &str) -> Option<()> {
        let logged = &mut self.logged;
        logged.last_change_us = at_us;
        logged.inherited.until_us = at_us;
        logged.running.remove(&rule);
        logged.inherited.complete.remove(&rule);
        // The codes are those of `RuleState`: 1 is running, and 2 is complete.
        if state == "1" {
            logged.running.insert(rule, job.parse().ok()?);
        } else if state == "2" {
            // The success counts as inherited until a `# DONE` line moves it to `done`.
            logged.inherited.complete.insert(rule, Success { at_us, line: self.line, stamp: None });
        }
        logged.inherited.rules.insert(rule);
        Some(())
    }

    /// Reads one of Makeflow's file states: 1 expected, 2 present, 3 no longer needed, 4 removed.
    fn read_file_state(&mut self, name: u64, at_us: u64, state: &str) {
        let logged = &mut self.logged;
        let success = Success { at_us, line: self.line, stamp: None };
        match state {
            "1" => {
                logged.start_lines.insert(name, self.line);
                logged.inherited.files.insert(name, None);
            }
            "2" => drop(logged.inherited.files.insert(name, Some(success))),
            _ => {}
        }
        if state == "4" {
            logged.removed.insert(name);
        } else {
            logged.removed.remove(&name);
        }
    }
}

/// Returns the log line with a rule's run time on a worker. The time in the "running" state is
/// longer, because it includes queueing.
pub fn run_time_line(rule: u32, us: u64) -> String {
    format!("# RAN {rule} {us}\n")
}

/// Returns the run time of each successful rule, in microseconds.
pub fn run_times(text: &str) -> BTreeMap<u32, u64> {
    let mut started = BTreeMap::new();
    let mut times = BTreeMap::new();
    for line in text.lines() {
        if let Some((rule, us)) = line.strip_prefix("# RAN ").and_then(|rest| rest.split_once(' '))
            && let (Ok(rule), Ok(us)) = (rule.parse::<u32>(), us.parse::<u64>())
        {
            started.remove(&rule);
            times.insert(rule, us);
        }
        let mut fields = line.split(' ').map_while(|field| field.parse::<u64>().ok());
        let (Some(time), Some(rule), Some(state)) = (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let rule = u32::try_from(rule).unwrap_or(u32::MAX);
        match state {
            // The codes are those of `RuleState`: 1 is running, and 2 is complete.
            1 => drop(started.insert(rule, time)),
            2 => {
                let start_us = started.remove(&rule);
                times.extend(start_us.map(|start_us| (rule, time.saturating_sub(start_us))));
            }
            _ => {}
        }
    }
    times
}

/// Returns the log line for a rule's state change. `counts` holds the numbers of waiting, running,
/// complete, failed and aborted rules.
pub fn line(now_us: u64, rule: u32, state: RuleState, job: u64, counts: RuleCounts) -> String {
    let RuleCounts { waiting, running, complete, failed } = counts;
    let total = waiting + running + complete + failed;
    // The format has a column for aborted rules, which Muster does not have.
    format!(
        "{now_us} {rule} {} {job} {waiting} {running} {complete} {failed} 0 {total}\n",
        state as u8
    )
}

/// Returns a hash of a rule's command, inputs and outputs.
pub fn fingerprint(makeflow: &Makeflow, rule: &Rule) -> u64 {
    let mut hash = TextHash::default();
    hash.add(&rule.command());
    for (kind, files) in [("inputs", &rule.inputs), ("outputs", &rule.outputs)] {
        hash.add(kind);
        for file in files {
            hash.add(makeflow.name(file));
            hash.add(file.sandbox_name.as_deref().unwrap_or_default());
        }
    }
    hash.0
}

/// Returns the hash that identifies a file in the log.
pub fn name_hash(name: &str) -> u64 {
    let mut hash = TextHash::default();
    hash.add(plain_name(name));
    hash.0
}

/// An FNV-1a hash of a sequence of strings. It must be stable across releases, because it is stored
/// in logs.
#[derive(Clone, Copy)]
pub(super) struct TextHash(pub u64);

impl Default for TextHash {
    fn default() -> TextHash {
        TextHash(0xcbf2_9ce4_8422_2325)
    }
}

impl TextHash {
    pub fn add(&mut self, text: &str) {
        for byte in text.bytes().chain([0]) {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

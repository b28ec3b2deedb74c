//! The log of a workflow, in Makeflow's format: one line for each change of a rule.
//!
//! ```text
//! <µs since 1970> <rule> <state> <job> <waiting> <running> <complete> <failed> <aborted> <all>
//! ```
//!
//! Other lines begin with `#`. `# DONE <rule> <fingerprint>` says what the rule was when it succeeded, so that a workflow which was edited
//! since goes on as well. `# TASK <fingerprint> <task> <incarnation> <key>` says which task a rule is at a running master. The key
//! is a digest of all that the task was made from. `# FORGET TASKS` voids the `# TASK` lines before it.
//! `# SOURCES <fingerprint> <exact> <coarse> <µs since 1970>` follows `# DONE`: see [`SourceStamp`].

use std::collections::{BTreeMap, BTreeSet};

use super::{Makeflow, Rule};

/// A state of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleState {
    /// It waits.
    Waiting = 0,
    /// It runs.
    Running = 1,
    /// It has succeeded.
    Complete = 2,
    /// It has failed.
    Failed = 3,
    /// It was ended.
    Aborted = 4,
}

/// What a log says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Logged {
    /// The fingerprints of rules that have succeeded, and when.
    pub done: BTreeMap<u64, u64>,
    /// What those rules have read, by fingerprint. Earlier releases did not log it.
    pub sources: BTreeMap<u64, SourceStamp>,
    /// The numbers of rules that have succeeded, and when. Logs of the original have no fingerprints.
    pub complete: BTreeMap<u32, u64>,
    /// Jobs that ran when the log ended, by their rules.
    pub running: BTreeMap<u32, u64>,
    /// Tasks at the master of a project, by the fingerprints of their rules. They may go on without the command.
    pub tasks: BTreeMap<u64, LoggedTask>,
    /// The fingerprints of rules that have succeeded after their last `# TASK` line.
    pub finished: BTreeSet<u64>,
    /// Files that were removed because no rule needed them any more.
    pub removed: BTreeSet<String>,
}

/// The state of what a rule has read, except the files of other rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceStamp {
    /// A hash of its variables, and of the sizes and times of its files.
    pub exact: u64,
    /// The same with times in whole seconds, which is all that `tar` and `scp -p` keep.
    pub coarse: u64,
    /// The rule has not seen later changes in its directories.
    pub read_us: u64,
}

impl SourceStamp {
    fn parse([fingerprint, exact, coarse, read_us]: [&str; 4]) -> Option<(u64, SourceStamp)> {
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let stamp = SourceStamp {
            exact: hex(exact)?,
            coarse: hex(coarse)?,
            read_us: read_us.parse().ok()?,
        };
        Some((hex(fingerprint)?, stamp))
    }

    /// Returns its line, for the rule with this fingerprint.
    pub fn line(&self, fingerprint: u64) -> String {
        let SourceStamp {
            exact,
            coarse,
            read_us,
        } = self;
        format!("# SOURCES {fingerprint:x} {exact:x} {coarse:x} {read_us}\n")
    }
}

/// The task of a rule at a running master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedTask {
    /// Its number.
    pub task: u64,
    /// The incarnation that issued the number; in logs without keys, the master's id.
    pub incarnation: String,
    /// The digest of its command, variables and source files. Earlier releases wrote none.
    pub key: Option<String>,
    /// The time of the last change of a rule before its line.
    pub at_us: u64,
}

impl LoggedTask {
    /// Returns its line, for the rule with this fingerprint.
    pub fn line(&self, fingerprint: u64) -> String {
        let key = self.key.as_deref().unwrap_or_default();
        format!(
            "# TASK {fingerprint:x} {} {} {key}\n",
            self.task, self.incarnation
        )
    }
}

/// The line that voids the tasks before it.
pub const FORGET_TASKS: &str = "# FORGET TASKS\n";

/// Reads a log. A line that is cut or unknown is passed over.
pub fn read(text: &str) -> Logged {
    let (mut logged, mut at_us) = (Logged::default(), 0);
    for line in text.lines() {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        match words[..] {
            ["#", "DONE", rule, fingerprint] => {
                let rule: Option<u32> = rule.parse().ok();
                let at = rule.and_then(|rule| logged.complete.get(&rule));
                if let (Some(at), Ok(done)) = (at, u64::from_str_radix(fingerprint, 16)) {
                    logged.done.insert(done, *at);
                    logged.sources.remove(&done);
                    logged.finished.insert(done);
                }
            }
            ["#", "SOURCES", fingerprint, exact, coarse, read_us] => {
                logged
                    .sources
                    .extend(SourceStamp::parse([fingerprint, exact, coarse, read_us]));
            }
            ["#", "FORGET", "TASKS"] => logged.tasks.clear(),
            ["#", "TASK", fingerprint, task, incarnation, ref key @ ..] => {
                if let (Ok(rule), Ok(task)) = (u64::from_str_radix(fingerprint, 16), task.parse()) {
                    let (incarnation, key) =
                        (incarnation.to_owned(), key.first().map(ToString::to_string));
                    logged.finished.remove(&rule);
                    logged.tasks.insert(
                        rule,
                        LoggedTask {
                            task,
                            incarnation,
                            key,
                            at_us,
                        },
                    );
                }
            }
            ["#", "FILE", _, .., state, _] => {
                let name = line.splitn(4, ' ').nth(3);
                let name = name.and_then(|rest| rest.rsplitn(3, ' ').nth(2));
                let name = name.unwrap_or_default().to_owned();
                match state {
                    "4" => drop(logged.removed.insert(name)),
                    _ => drop(logged.removed.remove(&name)),
                }
            }
            [at, rule, state, job, _, _, _, _, _, _] => {
                let (Ok(at), Ok(rule)) = (at.parse(), rule.parse()) else {
                    continue;
                };
                at_us = at;
                logged.running.remove(&rule);
                logged.complete.remove(&rule);
                match state {
                    "1" => logged
                        .running
                        .extend(job.parse().ok().map(|job| (rule, job))),
                    "2" => drop(logged.complete.insert(rule, at)),
                    _ => {}
                }
            }
            _ => {}
        }
    }
    logged
}

/// Returns how long each rule ran that has succeeded, in microseconds.
pub fn run_times(text: &str) -> BTreeMap<u32, u64> {
    let (mut started, mut times) = (BTreeMap::new(), BTreeMap::new());
    for line in text.lines() {
        let mut words = line.split(' ').map_while(|word| word.parse::<u64>().ok());
        let (Some(at), Some(rule), Some(state)) = (words.next(), words.next(), words.next()) else {
            continue;
        };
        let rule = u32::try_from(rule).unwrap_or(u32::MAX);
        match state {
            1 => drop(started.insert(rule, at)),
            2 => {
                let began = started.remove(&rule);
                times.extend(began.map(|began| (rule, at.saturating_sub(began))));
            }
            _ => {}
        }
    }
    times
}

/// Returns a line for a change of a rule, whose job has this number. `counts` are the rules that wait, run, are complete, have failed
/// and were ended.
pub fn line(now_us: u64, rule: u32, state: RuleState, job: u64, counts: [usize; 5]) -> String {
    let [waiting, running, complete, failed, aborted] = counts;
    let all: usize = counts.iter().sum();
    format!(
        "{now_us} {rule} {} {job} {waiting} {running} {complete} {failed} {aborted} {all}\n",
        state as u8
    )
}

/// Returns a number that another command, other inputs or other outputs change.
pub fn fingerprint(makeflow: &Makeflow, rule: &Rule) -> u64 {
    // FNV-1a: it has the same value in every release.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut add = |text: &str| {
        for byte in text.bytes().chain([0]) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    };
    add(&rule.command());
    for (kind, files) in [("inputs", &rule.inputs), ("outputs", &rule.outputs)] {
        add(kind);
        for file in files {
            add(makeflow.name(file));
            add(file.name_there.as_deref().unwrap_or_default());
        }
    }
    hash
}

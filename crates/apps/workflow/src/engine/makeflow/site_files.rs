//! Keeps a workflow's intermediate files at the sites (clusters) that produced them. These "site
//! files" are not downloaded, because garbage collection (`--gc`) would delete them anyway. The
//! rules that read a file are its consumers.
//!
//! Site files do not exist locally, so the workflow's log records them as removed. The master keeps
//! the producing rule's result until all consumers have succeeded, so that a resumed workflow can
//! reuse the result.
//!
//! If a site loses a file, the master recomputes the file. If the new contents differ, the
//! producing rule and all dependent rules run again in another pass over the workflow.

use std::collections::{BTreeMap, BTreeSet};

use crate::makeflow::log::{RuleAtSite, begin_line, fingerprint};
use crate::makeflow::up_to_date::RuleStatus;
use crate::makeflow::{Collection, RuleFile};
use muster_node::runtime::runtime;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::limits::OUTCOMES_OUT_MAX;
use muster_proto::numbering::TaskIdentity;
use muster_proto::os_text::local_path;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::ChangedOutputs;
use muster_session::FileError;

use super::adoption::{identify, logged_task};
use super::engine::Engine;
use super::file_log::FileLog;
use crate::engine::jobs::JobEnd;

/// The state of a run's site files. Each `u32` is a rule's number.
#[derive(Debug, Default)]
pub struct SiteFiles {
    /// Whether the rules are submitted to a project's master, which supports site files.
    pub is_supported: bool,
    /// The task of each submitted rule that has not succeeded yet.
    pub unfinished_tasks: BTreeMap<u32, TaskIdentity>,
    /// The tasks that left files at a site, by rule fingerprint.
    pub tasks_with_site_files: BTreeMap<u64, RuleAtSite>,
    /// Rules that have too many output files to keep them at a site.
    pub rules_with_too_many_files: BTreeSet<u32>,
    /// Rules that were rerun because their files were permanently lost. A rule is rerun only once.
    pub rerun_after_loss: BTreeSet<u32>,
    /// Rules whose garbage-collected files were recomputed with different contents, in any pass.
    nondeterministic: BTreeSet<u32>,
    /// Whether a rule in `nondeterministic` has produced different contents a second time. All of
    /// those rules are then rerun in the same pass.
    ///
    /// This breaks a cycle. Suppose that C reads the random outputs of A and B. Rerunning A and C
    /// requires recreating B's file, which differs. So B and C are rerun, which requires recreating
    /// A's file, and so on.
    has_varied_again: bool,
    /// Rules whose tasks were submitted by an earlier run and are reused.
    pub adopted: BTreeSet<u32>,
    /// The results that the master must keep for now. Maps a rule to its task and its number of
    /// unfinished consumers.
    held_results: BTreeMap<u32, (TaskId, usize)>,
    /// Rules whose results are invalid, each with the reason.
    invalid_rules: BTreeMap<u32, &'static str>,
    /// Whether another pass is needed.
    pub needs_pass: bool,
}

impl SiteFiles {
    /// Returns the state that carries over to the next pass.
    pub fn for_next_pass(self) -> SiteFiles {
        SiteFiles {
            rules_with_too_many_files: self.rules_with_too_many_files,
            rerun_after_loss: self.rerun_after_loss,
            nondeterministic: self.nondeterministic,
            ..SiteFiles::default()
        }
    }
}

impl Engine<'_> {
    /// Returns the outputs of a rule that can stay at the site. Such an output would be
    /// garbage-collected anyway, and every consumer is either complete or submitted to the same
    /// master.
    pub fn outputs_to_keep_at_site(&self, number: u32) -> Vec<&RuleFile> {
        let is_done_or_submitted = |rule: &u32| {
            self.is_submitted_to_project[*rule as usize] || self.schedule.is_complete(*rule)
        };
        let may_stay = self.site_files.is_supported
            && !self.has_side_effects(number)
            && self.options.collection != Collection::None
            && self.shared_directory.is_none()
            && !self.site_files.rules_with_too_many_files.contains(&number)
            && self.graph.successors[number as usize].iter().all(is_done_or_submitted);
        let outputs = self.makeflow.rules[number as usize].outputs.iter();
        // Download an output that already exists locally, because the old file would be mistaken
        // for the new output.
        let is_absent =
            |output: &RuleFile| local_path(self.makeflow.name(output)).symlink_metadata().is_err();
        let site_outputs = outputs.filter(|output| {
            may_stay && self.schedule.is_collectable(output.file) && is_absent(output)
        });
        site_outputs.collect()
    }

    /// Records the files that a successful rule left at its site. Returns lines for the log.
    pub fn record_site_files(&mut self, number: u32, end: &JobEnd) -> String {
        let rule = &self.makeflow.rules[number as usize];
        let rule_hash = fingerprint(self.makeflow, rule);
        let previous = self.site_files.tasks_with_site_files.remove(&rule_hash);
        let used_old_contents = |rule: &u32| {
            self.statuses[*rule as usize] == RuleStatus::UpToDate
                || self.site_files.adopted.contains(rule)
        };
        // A `Collected` rule runs again only to recreate its garbage-collected files. If their
        // checksum differs from the old one in `task.key`, any consumer that has used the old
        // contents is out of date. The rule is then invalidated, which reruns its consumers.
        let is_changed = self.statuses[number as usize] == RuleStatus::Collected
            && previous.is_some_and(|previous| previous.task.key != end.site_checksum)
            && self.graph.successors[number as usize].iter().any(used_old_contents);
        if is_changed {
            self.site_files.has_varied_again |= !self.site_files.nondeterministic.insert(number);
            self.site_files.invalid_rules.insert(number, CHANGED_CONTENTS_REASON);
        }
        let task = self.site_files.unfinished_tasks.remove(&number);
        let Some((task, checksum)) = task.zip(end.site_checksum.clone()) else {
            return String::new();
        };
        let task = RuleAtSite { task: logged_task(task, checksum), is_checked: false };
        let mut lines = task.line(rule_hash);
        self.site_files.tasks_with_site_files.insert(rule_hash, task);
        let names = rule.outputs.iter().map(|output| self.makeflow.name(output));
        for name in names.filter(|name| local_path(name).symlink_metadata().is_err()) {
            lines += &FileLog::removal_line(name);
        }
        lines
    }

    /// Acknowledges a finished rule's result, so that the master may discard the result. The
    /// acknowledgement is postponed while consumers still need the rule's site files, and is sent
    /// when the last consumer succeeds.
    pub fn acknowledge_result(&mut self, number: u32, task: Option<TaskId>) {
        let Some(master_queue) = &self.master_queue else {
            return;
        };
        let held = &mut self.site_files.held_results;
        if !self.schedule.is_complete(number) {
            return master_queue.acknowledge(task);
        }
        for producer in &self.graph.predecessors[number as usize] {
            if let Some((task, consumer_count)) = held.get_mut(producer) {
                *consumer_count -= 1;
                if *consumer_count == 0 {
                    master_queue.acknowledge(Some(*task));
                    held.remove(producer);
                }
            }
        }
        let rule_hash = fingerprint(self.makeflow, &self.makeflow.rules[number as usize]);
        let consumers = self.graph.successors[number as usize].iter();
        let consumer_count =
            consumers.filter(|consumer| !self.schedule.is_complete(**consumer)).count();
        let is_held = consumer_count > 0
            && held.len() < HELD_RESULTS_MAX
            && self.site_files.tasks_with_site_files.contains_key(&rule_hash);
        match task.filter(|_| is_held) {
            Some(task) => drop(held.insert(number, (task, consumer_count))),
            None => master_queue.acknowledge(task),
        }
    }

    /// Handles a job that failed because a site file was lost and the master could not recompute
    /// it. Invalidates the rules that may have produced the file. Returns whether the job should
    /// run again in the next pass.
    pub fn invalidate_lost_rules(&mut self, number: u32, end: &JobEnd) -> Result<bool, FileError> {
        let this_rule = end.lacks_output.then_some(&number);
        let producers = self.graph.predecessors[number as usize].iter();
        let suspects = producers.filter(|_| end.lacks_input).chain(this_rule);
        let files = &mut self.site_files;
        let mut has_lost = false;
        for &rule in suspects {
            let rule_hash = fingerprint(self.makeflow, &self.makeflow.rules[rule as usize]);
            if files.tasks_with_site_files.contains_key(&rule_hash)
                && files.rerun_after_loss.insert(rule)
            {
                files.invalid_rules.insert(rule, "was lost at its site");
            }
            has_lost |= files.rerun_after_loss.contains(&rule);
        }
        self.invalidate_rules()?;
        Ok(has_lost && self.site_files.needs_pass)
    }

    /// Invalidates the rules whose files were recomputed with different contents after being used.
    /// Returns whether another pass is needed.
    pub fn invalidate_changed_rules(&mut self) -> Result<bool, CommandError> {
        let recomputed = self.recomputed_rules()?;
        for (number, change) in &recomputed {
            let mut outputs = self.makeflow.rules[*number as usize].outputs.iter();
            let has_downloaded_output =
                outputs.any(|output| !self.schedule.is_collectable(output.file));
            // If the only consumer was recomputed too, it has already used the new contents.
            let is_consumer_recomputed = matches!(self.graph.successors[*number as usize][..], [only] if recomputed.contains_key(&only));
            // Rerun the rule if something still reflects its old contents: an output that was
            // downloaded, or the result of a consumer that read the old file
            // (`ChangedOutputs::Read`).
            if has_downloaded_output || *change == ChangedOutputs::Read && !is_consumer_recomputed {
                self.site_files.invalid_rules.insert(*number, CHANGED_CONTENTS_REASON);
            }
        }
        let files = &mut self.site_files;
        for number in files.nondeterministic.iter().filter(|_| files.has_varied_again) {
            let rule_hash = fingerprint(self.makeflow, &self.makeflow.rules[*number as usize]);
            if files.tasks_with_site_files.contains_key(&rule_hash) {
                files.invalid_rules.insert(*number, CHANGED_CONTENTS_REASON);
            }
        }
        self.invalidate_rules()?;
        Ok(self.site_files.needs_pass)
    }

    /// Logs the rules in `invalid_rules` as invalid, so that the next pass reruns them and their
    /// consumers.
    pub fn invalidate_rules(&mut self) -> Result<(), FileError> {
        for (number, reason) in std::mem::take(&mut self.site_files.invalid_rules) {
            self.reporter.message(&format!(
                "an output of {} {reason}; running that rule and the rules that depend on it again",
                self.describe(number)
            ));
            let rule = &self.makeflow.rules[number as usize];
            let mut lines = begin_line(self.makeflow, rule) + &self.outputs.lines(number);
            let rule_hash = fingerprint(self.makeflow, rule);
            if let Some(previous) = self.site_files.tasks_with_site_files.remove(&rule_hash) {
                // Keep the next pass from reusing this task. A task is reused only if its logged
                // key equals the hash of its inputs. This line logs the checksum of its outputs as
                // the key, which does not match.
                lines += &previous.task.line(rule_hash);
            }
            self.log.write(&lines)?;
            self.site_files.needs_pass = true;
        }
        Ok(())
    }

    /// Returns the complete rules whose lost files the master recomputed with different contents.
    fn recomputed_rules(&self) -> Result<BTreeMap<u32, ChangedOutputs>, CommandError> {
        // A task is marked as checked once a workflow run completes. After that, the master does
        // not recompute its outputs.
        let rules = (0..).zip(&self.makeflow.rules);
        let unchecked = rules.filter_map(|(number, rule)| {
            let site_task =
                self.site_files.tasks_with_site_files.get(&fingerprint(self.makeflow, rule))?;
            (!site_task.is_checked && self.schedule.is_complete(number))
                .then_some((number, &site_task.task))
        });
        let has_unchecked =
            self.site_files.tasks_with_site_files.values().any(|task| !task.is_checked);
        let Some(master) = self.options.place.master().filter(|_| has_unchecked) else {
            return Ok(BTreeMap::new());
        };
        runtime()?.block_on(async {
            let client = crate::engine::takeover::connect(&master).await?;
            let numbering = client.numbering().await?;
            let rules: BTreeMap<TaskId, u32> = unchecked
                .filter_map(|(number, task)| Some((identify(task, &numbering)?.task, number)))
                .collect();
            let tasks: TaskSet = rules.keys().map(|task| (*task, *task)).collect();
            let states = client.task_states(&tasks).await?;
            client.close().await;
            let changed = states.iter().filter(|state| state.changed != ChangedOutputs::None);
            let changed =
                changed.flat_map(|state| tasks_of(state.range).map(|task| (task, state.changed)));
            Ok(changed.filter_map(|(task, change)| Some((*rules.get(&task)?, change))).collect())
        })
    }
}

const CHANGED_CONTENTS_REASON: &str = "was recomputed with different contents";
/// The maximum number of results held at the master for their consumers. The master stops sending
/// outcomes while too many are unacknowledged.
const HELD_RESULTS_MAX: usize = OUTCOMES_OUT_MAX / 4;

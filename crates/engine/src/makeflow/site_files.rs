//! Intermediate files that stay at the sites of a project, because `--gc` would remove them.
//!
//! The log records these files as removed. The master keeps the producing rule's result until all
//! readers have succeeded, so that a later run can adopt it. If a file is recomputed with different
//! contents, its rule and all dependent rules run again in another pass.

use std::collections::{BTreeMap, BTreeSet};

use muster_frontend::FileError;
use muster_frontend::describe::sandbox_path::local_path;
use muster_node::runtime::runtime;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::limits::OUTCOMES_OUT_MAX;
use muster_proto::numbering::TaskIdentity;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::ChangedOutputs;
use muster_workflow::makeflow::log::{RuleAtSite, begin_line, fingerprint};
use muster_workflow::makeflow::up_to_date::RuleStatus;
use muster_workflow::makeflow::{Collection, RuleFile};

use super::adoption::{identify, logged_task};
use super::engine::Engine;
use super::file_log::FileLog;
use crate::jobs::JobEnd;

/// The files of a run that stay at sites.
#[derive(Debug, Default)]
pub struct SiteFiles {
    /// Whether there is a project whose master can keep such files.
    pub is_supported: bool,
    /// The task of each rule at the project, until it has succeeded.
    pub identities: BTreeMap<u32, TaskIdentity>,
    /// The tasks that left files at a site, by rule fingerprint.
    pub tasks: BTreeMap<u64, RuleAtSite>,
    /// Rules whose outputs are too many to stay at a site.
    pub too_many: BTreeSet<u32>,
    /// Rules that were rerun because their files were permanently lost. A rule is rerun only once.
    pub lost: BTreeSet<u32>,
    /// Rules whose garbage-collected files were recomputed with different contents, in any pass.
    varying: BTreeSet<u32>,
    /// Whether a rule in `varying` changed a second time. Those rules then share consumers, and
    /// would keep invalidating each other unless they run in the same pass.
    has_varied_again: bool,
    /// Rules whose tasks an earlier run has submitted.
    pub adopted: BTreeSet<u32>,
    /// The results that the master keeps, each with the number of readers that are not complete.
    held: BTreeMap<u32, (TaskId, usize)>,
    /// Rules whose results are invalid, each with the reason.
    changed: BTreeMap<u32, &'static str>,
    /// Whether rules are left for another pass.
    pub needs_pass: bool,
}

impl SiteFiles {
    /// Returns what the next pass has to know.
    pub fn for_next_pass(self) -> SiteFiles {
        SiteFiles {
            too_many: self.too_many,
            lost: self.lost,
            varying: self.varying,
            ..SiteFiles::default()
        }
    }
}

impl Engine<'_> {
    /// Returns the outputs that need no download, because they would be garbage-collected and all
    /// their consumers get them from the rule's task.
    pub fn staying_outputs(&self, number: u32) -> Vec<&RuleFile> {
        let is_served =
            |rule: &u32| self.is_at_project[*rule as usize] || self.schedule.is_complete(*rule);
        let may_stay = self.site_files.is_supported
            && !self.has_side_effects(number)
            && self.options.collection != Collection::None
            && self.shared.is_none()
            && !self.site_files.too_many.contains(&number)
            && self.graph.followers[number as usize].iter().all(is_served);
        let outputs = self.makeflow.rules[number as usize].outputs.iter();
        // An existing local file would be mistaken for the new output.
        let is_absent = |output: &RuleFile| {
            local_path(self.makeflow.name(output))
                .symlink_metadata()
                .is_err()
        };
        let staying = outputs.filter(|output| {
            may_stay && self.schedule.is_collected(output.file) && is_absent(output)
        });
        staying.collect()
    }

    /// Records the files that a successful rule left at its site. Returns lines for the log.
    pub fn note_site_files(&mut self, number: u32, end: &JobEnd) -> String {
        let rule = &self.makeflow.rules[number as usize];
        let key = fingerprint(self.makeflow, rule);
        let earlier = self.site_files.tasks.remove(&key);
        let has_read = |rule: &u32| {
            self.statuses[*rule as usize] == RuleStatus::UpToDate
                || self.site_files.adopted.contains(rule)
        };
        let is_changed = self.statuses[number as usize] == RuleStatus::Collected
            && earlier.is_some_and(|earlier| earlier.task.key != end.site_checksum)
            && self.graph.followers[number as usize].iter().any(has_read);
        if is_changed {
            self.site_files.has_varied_again |= !self.site_files.varying.insert(number);
            self.site_files.changed.insert(number, OTHER_BYTES);
        }
        let task = self.site_files.identities.remove(&number);
        let Some((task, checksum)) = task.zip(end.site_checksum.clone()) else {
            return String::new();
        };
        let task = RuleAtSite {
            task: logged_task(task, checksum),
            is_checked: false,
        };
        let mut lines = task.line(key);
        self.site_files.tasks.insert(key, task);
        let names = rule.outputs.iter().map(|output| self.makeflow.name(output));
        for name in names.filter(|name| local_path(name).symlink_metadata().is_err()) {
            lines += &FileLog::removal_line(name);
        }
        lines
    }

    /// Lets the master forget the result of a rule that has ended, unless readers need its files.
    /// A success also releases the results that only this rule still needed.
    pub fn accept_result(&mut self, number: u32, task: Option<TaskId>) {
        let Some(manager) = &self.manager else {
            return;
        };
        let held = &mut self.site_files.held;
        if !self.schedule.is_complete(number) {
            return manager.accept(task);
        }
        for maker in &self.graph.needed[number as usize] {
            if let Some((task, readers)) = held.get_mut(maker) {
                *readers -= 1;
                if *readers == 0 {
                    manager.accept(Some(*task));
                    held.remove(maker);
                }
            }
        }
        let key = fingerprint(self.makeflow, &self.makeflow.rules[number as usize]);
        let followers = self.graph.followers[number as usize].iter();
        let readers = followers
            .filter(|follower| !self.schedule.is_complete(**follower))
            .count();
        let is_held =
            readers > 0 && held.len() < HELD_MAX && self.site_files.tasks.contains_key(&key);
        match task.filter(|_| is_held) {
            Some(task) => drop(held.insert(number, (task, readers))),
            None => manager.accept(task),
        }
    }

    /// Invalidates the rules whose site files a job could not get and the master could not
    /// recompute. Returns whether the job is left for another pass.
    pub fn void_lost_rules(&mut self, number: u32, end: &JobEnd) -> Result<bool, FileError> {
        let own = end.lacks_output.then_some(&number);
        let makers = self.graph.needed[number as usize].iter();
        let suspects = makers.filter(|_| end.lacks_input).chain(own);
        let files = &mut self.site_files;
        let mut has_lost = false;
        for &rule in suspects {
            let key = fingerprint(self.makeflow, &self.makeflow.rules[rule as usize]);
            if files.tasks.contains_key(&key) && files.lost.insert(rule) {
                files.changed.insert(rule, "was lost at its site");
            }
            has_lost |= files.lost.contains(&rule);
        }
        self.invalidate_rules()?;
        Ok(has_lost && self.site_files.needs_pass)
    }

    /// Invalidates the rules whose files were recomputed with different contents after being used.
    /// Returns whether another pass is needed.
    pub fn void_changed_rules(&mut self) -> Result<bool, CommandError> {
        let recomputed = self.recomputed_rules()?;
        for (number, how) in &recomputed {
            let mut outputs = self.makeflow.rules[*number as usize].outputs.iter();
            let has_kept = outputs.any(|output| !self.schedule.is_collected(output.file));
            // A lost chain is made again as a whole.
            let is_reader_new = matches!(self.graph.followers[*number as usize][..], [only] if recomputed.contains_key(&only));
            if has_kept || *how == ChangedOutputs::Read && !is_reader_new {
                self.site_files.changed.insert(*number, OTHER_BYTES);
            }
        }
        let files = &mut self.site_files;
        for number in files.varying.iter().filter(|_| files.has_varied_again) {
            let key = fingerprint(self.makeflow, &self.makeflow.rules[*number as usize]);
            if files.tasks.contains_key(&key) {
                files.changed.insert(*number, OTHER_BYTES);
            }
        }
        self.invalidate_rules()?;
        Ok(self.site_files.needs_pass)
    }

    /// Logs that the results of the changed rules, and of their readers, are void.
    pub fn invalidate_rules(&mut self) -> Result<(), FileError> {
        for (number, reason) in std::mem::take(&mut self.site_files.changed) {
            self.reporter.message(&format!(
                "an output of {} {reason}; running that rule and the rules that depend on it again",
                self.describe(number)
            ));
            let rule = &self.makeflow.rules[number as usize];
            let mut lines = begin_line(self.makeflow, rule) + &self.outputs.lines(number);
            let key = fingerprint(self.makeflow, rule);
            if let Some(earlier) = self.site_files.tasks.remove(&key) {
                // Logging the checksum as the task's key prevents its adoption.
                lines += &earlier.task.line(key);
            }
            self.log.write(&lines)?;
            self.site_files.needs_pass = true;
        }
        Ok(())
    }

    /// Returns the complete rules whose lost files the master recomputed with different contents.
    fn recomputed_rules(&self) -> Result<BTreeMap<u32, ChangedOutputs>, CommandError> {
        let rules = (0..).zip(&self.makeflow.rules);
        let unchecked = rules.filter_map(|(number, rule)| {
            let found = self
                .site_files
                .tasks
                .get(&fingerprint(self.makeflow, rule))?;
            (!found.is_checked && self.schedule.is_complete(number))
                .then_some((number, &found.task))
        });
        let has_any = self.site_files.tasks.values().any(|task| !task.is_checked);
        let Some(master) = self.options.place.master().filter(|_| has_any) else {
            return Ok(BTreeMap::new());
        };
        runtime()?.block_on(async {
            let client = crate::takeover::connect(&master).await?;
            let numbering = client.numbering().await?;
            let rules: BTreeMap<TaskId, u32> = unchecked
                .filter_map(|(number, task)| Some((identify(task, &numbering)?.task, number)))
                .collect();
            let tasks: TaskSet = rules.keys().map(|task| (*task, *task)).collect();
            let states = client.durable_states(&tasks).await?.unwrap_or_default();
            client.close().await;
            let changed = states
                .iter()
                .filter(|state| state.changed != ChangedOutputs::None);
            let changed =
                changed.flat_map(|state| tasks_of(state.range).map(|task| (task, state.changed)));
            Ok(changed
                .filter_map(|(task, how)| Some((*rules.get(&task)?, how)))
                .collect())
        })
    }
}

const OTHER_BYTES: &str = "was recomputed with different contents";
/// The maximum number of results held at the master for their consumers. The master stops sending
/// outcomes while too many are unacknowledged.
const HELD_MAX: usize = OUTCOMES_OUT_MAX / 4;

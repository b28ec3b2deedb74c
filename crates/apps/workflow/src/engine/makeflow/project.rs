//! Submits Makeflow rules to a project, whose master runs separately from this command.
//!
//! A rule is submitted "early": as soon as the rules that produce its inputs have been submitted,
//! without waiting for them to finish. The master then has the whole graph and continues even if
//! this command exits. The log maps rules to tasks, so that a later run of the workflow can reuse
//! the tasks.

use crate::makeflow::log::fingerprint;
use crate::makeflow::{Action, RuleFile};
use muster_proto::diagnostic::CommandError;
use muster_proto::limits::LISTED_FILES_MAX;
use muster_proto::os_text::local_path;

use super::adoption::logged_task;
use super::engine::Engine;
use crate::engine::jobs::{JobSource, Skipped};

impl Engine<'_> {
    /// Returns whether rules are submitted to a project.
    pub fn has_project(&self) -> bool {
        self.options.place.project().is_some()
    }

    /// Marks and returns the rules that can be submitted now, because their inputs exist or will be
    /// produced by other tasks at the master.
    pub fn plan_submissions(&mut self) -> Vec<u32> {
        let mut planned = self.schedule.order().to_vec();
        planned.retain(|number| self.has_project() && self.mark_for_submission(*number));
        planned
    }

    /// Submits the rules that [`Engine::plan_submissions`] returned.
    pub fn submit_planned(&mut self, planned: Vec<u32>) -> Result<(), CommandError> {
        planned.into_iter().try_for_each(|rule| self.start(rule))?;
        self.log_task_ids()
    }

    /// Starts a ready rule. With a project, also submits the dependent rules whose inputs will all
    /// be available at the master.
    pub fn start_with_dependents(&mut self, number: u32) -> Result<(), CommandError> {
        let mut planned = vec![number];
        let may_submit_dependents = self.has_project() && self.options.place.max_remote.is_none();
        // Search breadth-first for dependent rules, with `planned[next..]` as the queue. If
        // dependents cannot be submitted early, `next` starts at 1, so the queue is empty.
        let mut next = usize::from(!(may_submit_dependents && self.mark_for_submission(number)));
        while let Some(&rule) = planned.get(next) {
            for &dependent in &self.graph.successors[rule as usize] {
                let inputs = &self.makeflow.rules[dependent as usize].inputs;
                if inputs.len() <= DEPENDENT_INPUTS_MAX && self.mark_for_submission(dependent) {
                    planned.push(dependent);
                }
            }
            next += 1;
        }
        planned.into_iter().try_for_each(|rule| self.start(rule))
    }

    /// Marks a rule for submission to the project, if possible. Returns whether it was newly
    /// marked.
    fn mark_for_submission(&mut self, number: u32) -> bool {
        let rule = &self.makeflow.rules[number as usize];
        let is_nested = matches!(rule.action, Action::Workflow { .. });
        let mut inputs = rule.inputs.iter();
        // A rule with too many inputs is not submitted early. Its inputs are first downloaded, and
        // then uploaded again in archives.
        let can_submit_early = inputs.len() <= EARLY_SUBMIT_INPUTS_MAX;
        let can_submit = self.schedule.is_waiting(number)
            && !self.is_submitted_to_project[number as usize]
            && !rule.is_local
            && !is_nested
            && inputs.all(|input| {
                self.is_already_produced(input)
                    || can_submit_early && self.will_be_produced_at_master(input)
            });
        self.is_submitted_to_project[number as usize] |= can_submit;
        can_submit
    }

    /// Logs each rule's task ID as soon as the master assigns it, because a rule may complete
    /// before the last rule is submitted.
    pub fn log_task_ids(&mut self) -> Result<(), CommandError> {
        let Some(master_queue) = self.master_queue.as_ref().filter(|_| !self.task_keys.is_empty())
        else {
            return Ok(());
        };
        master_queue.wait_for_task_ids(|new_ids| {
            let mut lines = String::new();
            for (job, task) in new_ids {
                let Some((number, key)) =
                    u32::try_from(job).ok().and_then(|rule| self.task_keys.remove_entry(&rule))
                else {
                    continue;
                };
                let rule = &self.makeflow.rules[number as usize];
                self.site_files.unfinished_tasks.insert(number, task);
                lines += &logged_task(task, key).line(fingerprint(self.makeflow, rule));
            }
            Ok(self.log.write(&lines)?)
        })?;
        // `task_keys` holds the rules that await a task ID. The master rejected any that remain.
        self.task_keys.clear();
        Ok(())
    }

    /// Returns the rule that produces `input`, unless that rule is complete.
    fn unfinished_producer(&self, input: &RuleFile) -> Option<u32> {
        let producer = self.graph.producer_of(self.makeflow, input.file);
        producer.filter(|producer| !self.schedule.is_complete(*producer))
    }

    fn is_already_produced(&self, input: &RuleFile) -> bool {
        self.unfinished_producer(input).is_none()
    }

    /// Returns whether a submitted task will produce `input`, and the master can pass the file on.
    /// Both rules must use the same sandbox name for the file.
    fn will_be_produced_at_master(&self, input: &RuleFile) -> bool {
        let is_transferred = self.shared_directory.is_none()
            && (input.sandbox_name.is_some() || !self.makeflow.name(input).starts_with('/'));
        let producer = self
            .unfinished_producer(input)
            .filter(|producer| is_transferred && self.is_submitted_to_project[*producer as usize]);
        let outputs = producer.map(|producer| &self.makeflow.rules[producer as usize].outputs);
        let mut outputs = outputs.into_iter().flatten();
        outputs.any(|output| output.file == input.file && output.sandbox_name == input.sandbox_name)
    }

    /// Returns the job at the master that will produce `input`, if any.
    pub fn producing_job(&self, input: &RuleFile) -> Option<JobSource> {
        let producer =
            self.unfinished_producer(input).filter(|_| self.will_be_produced_at_master(input))?;
        Some(JobSource::OutputOf(u64::from(producer)))
    }

    /// Handles a rule whose job ended without a result. The rule is either retried at once, or goes
    /// back to waiting for its inputs.
    pub fn skip(&mut self, number: u32, skipped: Skipped) {
        self.is_submitted_to_project[number as usize] = false;
        let mut producers = self.graph.predecessors[number as usize].iter();
        // `Delivered` asks for an immediate retry. It usually means that the master gave the result
        // to an earlier run of the workflow, and the outputs have since been deleted or modified.
        let is_ready =
            skipped == Skipped::Delivered && producers.all(|rule| self.schedule.is_complete(*rule));
        let mut inputs = self.makeflow.rules[number as usize].inputs.iter();
        let is_missing =
            |input: &RuleFile| local_path(self.makeflow.name(input)).symlink_metadata().is_err();
        // An input that was kept at a site does not exist locally. Request another pass over the
        // workflow to recreate that input.
        let lacks_input = is_ready && self.site_files.is_supported && inputs.any(is_missing);
        self.site_files.needs_pass |= lacks_input;
        if is_ready && !lacks_input {
            self.schedule.retry(number);
        } else {
            self.schedule.hold(number);
        }
    }
}

/// The most inputs that a dependent rule may have for `start_with_dependents` to submit it. The
/// limit avoids quadratic time: with 1,000 inputs from 1,000 rules, the start of each of those
/// rules would check all 1,000 inputs.
const DEPENDENT_INPUTS_MAX: usize = 64;
/// The maximum number of inputs of a rule that is submitted before its inputs exist. The master
/// adds each input's name and digest to the task, and the task must fit in one network frame.
const EARLY_SUBMIT_INPUTS_MAX: usize = LISTED_FILES_MAX;

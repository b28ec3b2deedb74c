//! Reuses ("adopts") the tasks of an interrupted workflow run. A separately running master keeps
//! such tasks, so their rules need not be submitted again.
//!
//! The workflow's log lists each submitted task with its key: a hash of its command, variables and
//! source files. A task is adopted only if its key is unchanged and none of the rules that produce
//! its other inputs must run again.
//!
//! Tasks that are not adopted are removed from the log before any rule starts. To see why, suppose
//! that B reads A's output, and this run redoes A and is then interrupted. If B's old task were
//! still in the log, the next run would find A complete and B's key unchanged. It would adopt a
//! result that was computed from A's old output.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::makeflow::log::{FORGET_TASKS, RuleTask, fingerprint};
use crate::makeflow::up_to_date::RuleStatus;
use crate::makeflow::{Rule, RuleFile};
use muster_node::runtime::runtime;
use muster_plan::sandbox_path::parse_sandbox_path;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::os_text::local_path;
use muster_proto::task::InputFile;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::QueueSize;
use muster_proto::{RelPath, TaskId};
use muster_session::Client;

use super::engine::Engine;
use super::host_files::file_modified_us;
use crate::engine::jobs::WorkflowJob;

/// A task from an earlier run that this run reuses.
struct AdoptedTask {
    task: TaskIdentity,
    key: String,
}

impl Engine<'_> {
    /// Adopts the reusable tasks of an earlier run, and cancels the others. Only tasks whose
    /// outputs have not been downloaded yet are considered.
    ///
    /// Then submits the remaining rules without waiting for their inputs, if the master can track
    /// their dependencies. Fails if the workflow has more tasks than the master can accept.
    pub fn adopt_rules(&mut self) -> Result<(), CommandError> {
        let logged = self.log.take_tasks();
        let Some(master) = self.options.place.master() else {
            return self.replace_logged_tasks(&logged, &BTreeMap::new());
        };
        let adopted = runtime()?.block_on(async {
            let client = crate::engine::takeover::connect(&master).await?;
            let adopted = self.reconcile(&client, &logged).await;
            client.close().await;
            adopted
        })?;
        for number in adopted.keys() {
            self.is_submitted_to_project[*number as usize] = true;
        }
        self.site_files.adopted = adopted.keys().copied().collect();
        self.site_files.unfinished_tasks =
            adopted.iter().map(|(rule, entry)| (*rule, entry.task)).collect();
        self.skip_unneeded_rules();
        // Plan the submissions first. Whether an output stays at the worker's site depends on where
        // the rules that read it will run.
        let planned = self.plan_submissions();
        let jobs = adopted.iter().map(|(number, adopted)| {
            let mut job = WorkflowJob { number: u64::from(*number), ..WorkflowJob::default() };
            if !self.place_of(*number).is_in_place {
                job.outputs = self.job_files(&self.makeflow.rules[*number as usize].outputs, false);
                job.outputs_kept_at_site = self.site_output_names(*number);
            }
            (job, adopted.task.task)
        });
        if let Some(master_queue) = &self.master_queue {
            master_queue.start_recording_ids();
            if !adopted.is_empty() {
                master_queue.adopt(jobs.collect())?;
            }
        }
        for number in adopted.keys() {
            self.schedule.start(*number);
            let running = self.observe_start(*number);
            self.running.insert(*number, running);
        }
        self.remote_job_count += adopted.len();
        self.submit_planned(planned)
    }

    /// Skips rules whose outputs were garbage-collected and are not needed again. An output is not
    /// needed if every rule that reads it is complete or adopted.
    fn skip_unneeded_rules(&mut self) {
        for number in self.graph.order().into_iter().rev() {
            let is_done_or_adopted = |rule: &u32| {
                self.is_submitted_to_project[*rule as usize] || self.schedule.is_complete(*rule)
            };
            if self.statuses[number as usize] == RuleStatus::Collected
                && !self.is_submitted_to_project[number as usize]
                && self.graph.successors[number as usize].iter().all(is_done_or_adopted)
            {
                self.schedule.skip_as_complete(self.makeflow, self.graph, number);
                self.statuses[number as usize] = RuleStatus::UpToDate;
            }
        }
    }

    /// Returns a task's key: a hash of its command, variables and inputs. Inputs that other rules
    /// produce are left out.
    pub fn task_key(&self, rule: &Rule, job: &WorkflowJob, inputs: &[InputFile]) -> String {
        let (sources, generated): (Vec<&RuleFile>, _) =
            rule.inputs.iter().partition(|input| self.is_source(input));
        let generated = generated.iter().map(|input| self.sandbox_name_of(input));
        let generated: BTreeSet<RelPath> =
            generated.filter_map(|name| parse_sandbox_path(name).ok()).collect();
        let generated: BTreeSet<&str> = generated.iter().map(RelPath::as_str).collect();
        let mut hasher = blake3::Hasher::new();
        let mut add = |text: &str| {
            hasher.update(&(text.len() as u64).to_le_bytes());
            hasher.update(text.as_bytes());
        };
        add(&job.command);
        for (name, value) in job.environment.iter() {
            add(&format!("{name}={value}"));
        }
        for input in inputs {
            let name = input.name.as_str();
            let mut parents = name.match_indices('/').map(|(end, _)| &name[..end]);
            if !generated.contains(name) && !parents.any(|parent| generated.contains(parent)) {
                add(&format!("{name} {}", input.file.digest));
            }
        }
        // Workers read these files from a shared file system, so they have no digest. Use their
        // size and modification time.
        let shared = sources.iter().map(|input| self.sandbox_name_of(input));
        for name in shared.filter(|name| name.starts_with('/') || job.in_place.is_some()) {
            let bytes = fs::metadata(local_path(name)).map_or(0, |metadata| metadata.len());
            add(&format!("{name} {bytes} {}", file_modified_us(name).unwrap_or(0)));
        }
        hasher.finalize().to_hex()[..KEY_DIGITS].to_owned()
    }

    /// Chooses the tasks to adopt and discards the others at the master. Returns the adopted tasks
    /// by rule number.
    ///
    /// `logged` holds the tasks in the log, keyed by the rule's fingerprint.
    async fn reconcile(
        &mut self,
        client: &Client,
        logged: &BTreeMap<u64, RuleTask>,
    ) -> Result<BTreeMap<u32, AdoptedTask>, CommandError> {
        let numbering = client.numbering().await?;
        let logged_ids = logged.values().filter_map(|task| identify(task, &numbering));
        let logged_ids: TaskSet =
            logged_ids.map(|identity| (identity.task, identity.task)).collect();
        // From now on, calls fail if the master loses any of these tasks.
        client.rely_on(&logged_ids);
        // Ask which of the logged tasks still have an outcome to deliver.
        let pending = client.pending(&logged_ids).await?;
        let adopted = self.choose_tasks_to_adopt(logged, &numbering, &pending)?;
        self.replace_logged_tasks(logged, &adopted)?;
        let adopted_ids: TaskSet =
            adopted.values().map(|entry| (entry.task.task, entry.task.task)).collect();
        let outdated = pending.ranges().flat_map(|range| adopted_ids.absent_in(range));
        client.discard(&outdated.collect()).await?;
        let remote = (0..).zip(&self.makeflow.rules).filter(|(_, rule)| !rule.is_local);
        let waiting = remote.filter(|(number, _)| self.schedule.is_waiting(*number));
        let new_count = waiting.count().saturating_sub(adopted.len());
        client.check_room(QueueSize::of(new_count as u64, 0)).await?;
        self.site_files.is_supported = true;
        Ok(adopted)
    }

    fn choose_tasks_to_adopt(
        &self,
        logged: &BTreeMap<u64, RuleTask>,
        numbering: &Numbering,
        pending: &TaskSet,
    ) -> Result<BTreeMap<u32, AdoptedTask>, CommandError> {
        let mut adopted = BTreeMap::new();
        let last_task_in_backup = numbering.last_before_restore();
        for number in self.graph.order() {
            let rule = &self.makeflow.rules[number as usize];
            let Some(entry) = logged.get(&fingerprint(self.makeflow, rule)) else {
                continue;
            };
            let Some(task) =
                identify(entry, numbering).filter(|identity| pending.contains(identity.task))
            else {
                continue;
            };
            // If the master restored this task from a backup, adopt it only if the producers of its
            // inputs are adopted too. Otherwise the master might rerun a producer whose output the
            // user has already downloaded, and the task would read a different file than the user
            // has.
            let is_from_backup = Some(task.task) <= last_task_in_backup;
            let is_producer_unchanged = |producer: &u32| {
                let has_run = self.statuses[*producer as usize] != RuleStatus::Outdated;
                adopted.contains_key(producer) || !is_from_backup && has_run
            };
            if self.schedule.is_waiting(number)
                && !rule.is_local
                && self.graph.predecessors[number as usize].iter().all(is_producer_unchanged)
                && let Some(key) = self.unchanged_key(number, entry)?
            {
                adopted.insert(number, AdoptedTask { task, key });
            }
        }
        Ok(adopted)
    }

    /// Returns a rule's current key, or `None` if the rule has changed since its task was logged.
    fn unchanged_key(&self, number: u32, entry: &RuleTask) -> Result<Option<String>, CommandError> {
        let (rule, Some(master_queue)) =
            (&self.makeflow.rules[number as usize], &self.master_queue)
        else {
            return Ok(None);
        };
        let sources = rule.inputs.iter().filter(|input| self.is_source(input));
        let sources: Vec<RuleFile> = sources.cloned().collect();
        let mut job = self.build_job(number, rule, &self.place_of(number))?;
        if job.in_place.is_none() {
            // Of the rule's own inputs, hash only the sources, because the others may not exist
            // yet.
            let rule_inputs = self.job_files(&rule.inputs, false);
            job.inputs.retain(|input| {
                rule_inputs.iter().all(|file| file.sandbox_name != input.sandbox_name)
            });
            job.inputs.splice(0..0, self.job_files(&sources, false));
        }
        let key = self.task_key(rule, &job, &master_queue.hash_inputs(&job)?);
        let predates_task = |input| {
            file_modified_us(self.makeflow.name(input))
                .is_some_and(|modified_us| modified_us <= entry.at_us)
        };
        let is_unchanged = match &entry.key {
            Some(logged) => *logged == key,
            // The entry has no key, so fall back to comparing modification times.
            None => sources.iter().all(predates_task),
        };
        Ok(is_unchanged.then_some(key))
    }

    /// Updates the log so that it lists only the adopted tasks.
    fn replace_logged_tasks(
        &mut self,
        logged: &BTreeMap<u64, RuleTask>,
        adopted: &BTreeMap<u32, AdoptedTask>,
    ) -> Result<(), CommandError> {
        if logged.len() == adopted.len() {
            return Ok(());
        }
        let mut lines = FORGET_TASKS.to_owned();
        for (number, AdoptedTask { task, key }) in adopted {
            let rule = fingerprint(self.makeflow, &self.makeflow.rules[*number as usize]);
            lines += &logged_task(*task, key.clone()).line(rule);
        }
        Ok(self.log.write(&lines)?)
    }

    fn is_source(&self, input: &RuleFile) -> bool {
        self.graph.producer_of(self.makeflow, input.file).is_none()
    }

    /// Returns a file's name in the job's sandbox.
    pub fn sandbox_name_of<'a>(&'a self, input: &'a RuleFile) -> &'a str {
        let renamed = input.sandbox_name.as_deref();
        renamed.unwrap_or_else(|| self.makeflow.name(input))
    }
}

/// Builds the log entry for a task.
pub fn logged_task(task: TaskIdentity, key: String) -> RuleTask {
    RuleTask {
        task: task.task.0,
        incarnation: format!("m{}", task.incarnation.0),
        key: Some(key),
        at_us: 0,
    }
}

/// Returns a logged task's identity, or `None` if its ID now refers to a different task.
///
/// A master reuses IDs after its state is deleted or restored from a backup. So the log also
/// records the "incarnation", which identifies the run of the master that assigned the ID.
/// `numbering` gives the incarnation that each ID belongs to now.
pub fn identify(logged: &RuleTask, numbering: &Numbering) -> Option<TaskIdentity> {
    let identity = numbering.identify(TaskId(logged.task))?;
    (logged_task(identity, String::new()).incarnation == logged.incarnation).then_some(identity)
}

/// Length of a key in hexadecimal digits (128 bits).
const KEY_DIGITS: usize = 32;

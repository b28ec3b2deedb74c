//! Starts Makeflow rules: records the state of their inputs, prepares their output directories, and
//! runs or submits their jobs.

use std::fs;

use crate::makeflow::directories::{created_directory, directories_above};
use crate::makeflow::log::{RuleState, begin_line};
use crate::makeflow::up_to_date::{RuleStatus, stamp_of_directories, stamp_of_inputs};
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::text::escape::escape_control;
use muster_session::FileError;

use super::engine::Engine;
use super::file_log::now_us;

/// The state recorded when a rule starts.
#[derive(Debug, Default)]
pub struct RunningRule<'a> {
    /// Hashes of the sizes and modification times of the rule's inputs, by which a later run
    /// detects changes. One hash uses exact times, and the other whole seconds.
    pub inputs: [u64; 2],
    /// The corresponding hashes for the rule's input directories.
    pub directories: [u64; 2],
    /// When the hashes were taken, in microseconds since 1970.
    pub read_us: u64,
    /// Whether a worker runs the rule in the user's directory.
    pub is_in_place: bool,
    pub has_sandbox: bool,
    /// The parent directories of the rule's outputs that Muster created, outermost first.
    pub created_dirs: Vec<&'a str>,
    /// The parent directories that the rule's command is expected to create itself.
    pub dirs_left_to_rule: Vec<&'a str>,
}

impl<'a> Engine<'a> {
    /// Starts as many ready rules as the limits allow.
    pub fn start_ready(&mut self) -> Result<(), CommandError> {
        let remote_max = self.options.place.max_remote.unwrap_or(REMOTE_MAX);
        loop {
            let has_local_slot = self.local_jobs.has_room();
            let has_remote_slot = self.remote_job_count < remote_max;
            let fits = |number: &u32| {
                let rule = &self.makeflow.rules[*number as usize];
                if self.is_local(*number) {
                    has_local_slot && self.load.has_room(&self.makeflow.resources(rule))
                } else {
                    has_remote_slot
                        && self.master_queue.as_ref().is_some_and(|master_queue| {
                            master_queue.has_room_for(self.batch_options(rule).as_deref())
                        })
                }
            };
            // Limit the search, because scanning all ready rules would be slow when many are
            // waiting for a slot.
            let Some(rule) = self.schedule.ready().take(SEARCHED_RULES_MAX).find(fits) else {
                return Ok(());
            };
            self.start_with_dependents(rule)?;
        }
    }

    /// Starts a rule, after recording in the workflow's log that its earlier results are invalid.
    pub fn start(&mut self, number: u32) -> Result<(), CommandError> {
        self.schedule.start(number);
        let rule = &self.makeflow.rules[number as usize];
        let is_local = self.is_local(number);
        let mut running = self.observe_start(number);
        self.prepare_outputs(number, &mut running)?;
        let mut job = self.build_job(number, rule, &running)?;
        let command = self.guarded_command(number, &job.command, &running);
        let unwrapped_command = std::mem::replace(&mut job.command, command);
        // The job's ID in the log: the PID of a local job, or else the rule's number counted from
        // 1.
        let mut held = None;
        let job_id = if is_local {
            self.load.add(&self.makeflow.resources(rule));
            u64::from(held.insert(self.local_jobs.start(job).map_err(SystemError)?).process)
        } else {
            if let Some(master_queue) = &mut self.master_queue {
                let inputs = master_queue.submit(&job)?;
                if self.has_project() {
                    // The task key is a hash by which a later run recognises an unchanged task. It
                    // covers the command without the setup and checks that `guarded_command` adds.
                    job.command = unwrapped_command;
                    self.task_keys.insert(number, self.task_key(rule, &job, &inputs));
                }
            }
            self.remote_job_count += 1;
            self.is_submitted_to_project[number as usize] = self.has_project();
            u64::from(number) + 1
        };
        self.running.insert(number, running);
        let counts = self.counts();
        self.log.add(number, RuleState::Running, job_id, counts, "")?;
        if let Some(job) = held {
            job.release();
        }
        Ok(())
    }

    /// Records the current state of a rule's inputs, and where the rule will run.
    pub fn observe_start(&mut self, number: u32) -> RunningRule<'a> {
        let rule = &self.makeflow.rules[number as usize];
        RunningRule {
            read_us: now_us(),
            inputs: stamp_of_inputs(self.makeflow, self.graph, number, &mut self.files),
            directories: stamp_of_directories(self.makeflow, self.graph, rule, &mut self.files),
            ..self.place_of(number)
        }
    }

    /// Decides whether a rule runs in a sandbox or in the user's directory. Only `is_in_place` and
    /// `has_sandbox` are set in the result.
    pub fn place_of(&self, number: u32) -> RunningRule<'a> {
        let renames_files = self.makeflow.rules[number as usize].has_renamed_files();
        let is_local = self.is_local(number);
        let is_in_place = !is_local
            && !renames_files
            && self.shared_directory.as_ref().is_some_and(|shared| !shared.is_missing_on_worker);
        let has_sandbox =
            if is_local { renames_files || self.options.sandbox } else { !is_in_place };
        RunningRule { is_in_place, has_sandbox, ..RunningRule::default() }
    }

    /// Deletes a rule's previous outputs, and creates the parent directories that its command does
    /// not create itself.
    fn prepare_outputs(
        &mut self,
        number: u32,
        running: &mut RunningRule<'a>,
    ) -> Result<(), FileError> {
        let rule = &self.makeflow.rules[number as usize];
        for edited in self.outputs.find_edited(number) {
            self.keep_edited(&local_path(&edited))?;
        }
        if let Some(unrelated) = self.outputs.remove(number, &self.schedule)? {
            self.reporter.message(&format!(
                "warning: {} runs again; {} is not deleted first, because the rule did not create it",
                self.describe(number),
                escape_control(&unrelated)
            ));
        }
        let command = rule.command();
        let is_mkdir_retry = self.mkdir_retried.contains(&number);
        let is_missing = |directory: &&str| {
            running.has_sandbox && !directory.starts_with('/') || !local_path(directory).exists()
        };
        let names = Vec::from_iter(self.outputs.names(number));
        // For an output such as `out/a.txt`, some commands run `mkdir out` and fail if it exists,
        // while others expect it to exist. Guess which directory the command creates itself, from
        // the rule's last run or from the command's text.
        let guess_rule_dir = |name: &'a str| {
            self.outputs
                .created_parent(name)
                .or_else(|| created_directory(&command, name))
                .filter(is_missing)
        };
        // Consider only the outputs whose parent directory is missing. Most rules have none.
        let outputs_without_parent = || {
            names.iter().copied().filter(|name| {
                directories_above(name).next_back().is_some_and(|parent| is_missing(&parent))
            })
        };
        let mut dirs_left_to_rule =
            Vec::from_iter(outputs_without_parent().filter_map(guess_rule_dir));
        // Invert the guess if it made the previous attempt fail. If directories were left to the
        // rule, Muster now creates them. Otherwise the rule must now create them.
        if is_mkdir_retry {
            let outermost = outputs_without_parent()
                .filter_map(|name| directories_above(name).find(is_missing));
            dirs_left_to_rule = Vec::from_iter(outermost.filter(|_| dirs_left_to_rule.is_empty()));
        }
        dirs_left_to_rule.dedup();
        let find_rule_dir = |name: &'a str| {
            directories_above(name)
                .find(|directory| !running.has_sandbox && dirs_left_to_rule.contains(directory))
        };
        let mut created = Vec::new();
        for name in outputs_without_parent() {
            let rule_dir = find_rule_dir(name);
            for directory in directories_above(name)
                .take_while(|directory| Some(*directory) != rule_dir)
                .filter(is_missing)
            {
                let path = local_path(directory);
                fs::create_dir_all(&path).map_err(|source| FileError::new(&path, source))?;
                created.push(directory);
            }
        }
        // The `# BEGIN` log line invalidates the rule's earlier results. Omit it if the rule only
        // recreates garbage-collected files, so that dependent rules stay up to date.
        let is_recreating = self.statuses[number as usize] == RuleStatus::Collected;
        let begin = if is_recreating { String::new() } else { begin_line(self.makeflow, rule) };
        self.log.write(&(begin + &self.outputs.begin(number, is_recreating, find_rule_dir)))?;
        (running.created_dirs, running.dirs_left_to_rule) = (created, dirs_left_to_rule);
        Ok(())
    }
}

/// The default limit on rules submitted to workers at once.
const REMOTE_MAX: usize = 10_000;
/// How many ready rules are searched for a rule that fits the free resources.
const SEARCHED_RULES_MAX: usize = 100;

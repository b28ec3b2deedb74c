//! Starts rules.

use std::fs;

use muster_frontend::FileError;
use muster_frontend::describe::sandbox_path::local_path;
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::escape::escape_control;
use muster_workflow::makeflow::directories::{directories_above, made_directory};
use muster_workflow::makeflow::log::{RuleState, begin_line};
use muster_workflow::makeflow::up_to_date::{RuleStatus, stamp_of_directories, stamp_of_inputs};

use super::engine::Engine;
use super::file_log::now_us;

/// The state recorded when a rule starts.
#[derive(Debug, Default)]
pub struct RunningRule<'a> {
    /// The stamp of the rule's inputs, taken at `read_us`.
    pub inputs: [u64; 2],
    pub directories: [u64; 2],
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
            let (has_local, has_remote) = (self.local.has_room(), self.at_workers < remote_max);
            let fits = |number: &u32| {
                let rule = &self.makeflow.rules[*number as usize];
                if self.is_local(*number) {
                    has_local && self.load.has_room(&self.makeflow.resources(rule))
                } else {
                    has_remote
                        && self.manager.as_ref().is_some_and(|manager| {
                            manager.has_room_for(self.batch_options(rule).as_deref())
                        })
                }
            };
            // Looking further would take long if many wait for a slot.
            let Some(rule) = self.schedule.ready().take(LOOK_AHEAD).find(fits) else {
                return Ok(());
            };
            self.start_with_followers(rule)?;
        }
    }

    /// Logs that a rule's earlier results are invalid, then starts the rule.
    pub fn start(&mut self, number: u32) -> Result<(), CommandError> {
        self.schedule.start(number);
        let (rule, is_local) = (&self.makeflow.rules[number as usize], self.is_local(number));
        let mut running = self.observe_start(number);
        self.prepare_outputs(number, &mut running)?;
        let mut job = self.job(number, rule, &running)?;
        let command = self.guarded_command(number, &job.command, &running);
        let own_command = std::mem::replace(&mut job.command, command);
        let process = if is_local {
            self.load.add(&self.makeflow.resources(rule));
            u64::from(self.local.start(job).map_err(SystemError)?)
        } else {
            if let Some(manager) = &mut self.manager {
                let inputs = manager.submit(&job)?;
                if self.has_project() {
                    job.command = own_command;
                    self.task_keys
                        .insert(number, self.task_key(rule, &job, &inputs));
                }
            }
            self.at_workers += 1;
            self.is_at_project[number as usize] = self.has_project();
            u64::from(number) + 1
        };
        self.running.insert(number, running);
        let counts = self.counts();
        Ok(self
            .log
            .add(number, RuleState::Running, process, counts, "")?)
    }

    /// Returns what a rule reads, and where it runs, if it starts now.
    pub fn observe_start(&mut self, number: u32) -> RunningRule<'a> {
        let rule = &self.makeflow.rules[number as usize];
        RunningRule {
            read_us: now_us(),
            inputs: stamp_of_inputs(self.makeflow, self.graph, number, &mut self.files),
            directories: stamp_of_directories(self.makeflow, self.graph, rule, &mut self.files),
            ..self.place_of(number)
        }
    }

    /// Returns where a rule runs.
    pub fn place_of(&self, number: u32) -> RunningRule<'a> {
        let (renames, is_local) = (
            self.makeflow.rules[number as usize].renames(),
            self.is_local(number),
        );
        let is_in_place =
            !is_local && !renames && self.shared.as_ref().is_some_and(|shared| !shared.is_unseen);
        let has_sandbox = if is_local {
            renames || self.options.sandbox
        } else {
            !is_in_place
        };
        RunningRule {
            is_in_place,
            has_sandbox,
            ..RunningRule::default()
        }
    }

    /// Removes what a rule has made before, and makes the directories that it does not make itself.
    fn prepare_outputs(
        &mut self,
        number: u32,
        running: &mut RunningRule<'a>,
    ) -> Result<(), FileError> {
        let rule = &self.makeflow.rules[number as usize];
        if let Some(other) = self.outputs.remove(number, &self.schedule)? {
            self.reporter.message(&format!(
                "warning: {} runs again; {} is not deleted first, because the rule did not create it",
                self.describe(number),
                escape_control(&other)
            ));
        }
        let (command, is_mkdir_retry) = (rule.command(), self.mkdir_retried.contains(&number));
        let is_missing = |directory: &&str| {
            running.has_sandbox && !directory.starts_with('/') || !local_path(directory).exists()
        };
        let names = Vec::from_iter(self.outputs.names(number));
        let guess = |name: &'a str| {
            self.outputs
                .made_directory(name)
                .or_else(|| made_directory(&command, name))
                .filter(is_missing)
        };
        // Most rules have their outputs in directories that are there.
        let in_missing = || {
            names.iter().copied().filter(|name| {
                directories_above(name)
                    .next_back()
                    .is_some_and(|parent| is_missing(&parent))
            })
        };
        let mut left = Vec::from_iter(in_missing().filter_map(guess));
        if is_mkdir_retry {
            let outermost =
                in_missing().filter_map(|name| directories_above(name).find(is_missing));
            left = Vec::from_iter(outermost.filter(|_| left.is_empty()));
        }
        left.dedup();
        let own_directory = |name: &'a str| {
            directories_above(name)
                .find(|directory| !running.has_sandbox && left.contains(directory))
        };
        let mut made = Vec::new();
        for name in in_missing() {
            let own = own_directory(name);
            for directory in directories_above(name)
                .take_while(|directory| Some(*directory) != own)
                .filter(is_missing)
            {
                let path = local_path(directory);
                fs::create_dir_all(&path).map_err(|source| FileError::new(&path, source))?;
                made.push(directory);
            }
        }
        // Successors stay up to date if the rule only recreates garbage-collected files.
        let is_again = self.statuses[number as usize] == RuleStatus::Collected;
        let begin = if is_again {
            String::new()
        } else {
            begin_line(self.makeflow, rule)
        };
        self.log
            .write(&(begin + &self.outputs.begin(number, is_again, own_directory)))?;
        (running.created_dirs, running.dirs_left_to_rule) = (made, left);
        Ok(())
    }
}

/// The default limit on rules submitted to workers at once.
const REMOTE_MAX: usize = 10_000;
/// How many ready rules are searched for a rule that fits the free resources.
const LOOK_AHEAD: usize = 100;

//! The durable table of idempotency keys. Submitting a key again returns the existing task, so that
//! one key gives one result even across restarts (U3 in `docs/reference/guarantees.md`). Each
//! person has their own keys.
//!
//! A key is kept after its task's outcome is delivered. The table then holds a successful outcome
//! with its files, so that an application that has crashed gets the result again.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::outcome::Outcome;
use muster_proto::task::{Command, InputFile, MadeInput, TaskBody, Template};
use muster_proto::wire::{KnownState, WorkKey};
use muster_proto::{TaskId, tagged};
use serde::{Deserialize, Serialize};

use crate::DurableState;
use crate::durable::state::for_each_file;

/// A task's key and what is kept for it. This is part of the journal format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEntry {
    /// The invited person who submitted the task, or `None` for the project's owner.
    pub person: Option<String>,
    /// The key under which the task was submitted.
    pub key: WorkKey,
    /// The digest of the inputs with which the task has succeeded.
    pub inputs: Option<u64>,
    /// The outcome that is held for a repeated submit, once the task has succeeded and the outcome
    /// has been delivered.
    pub held: Option<Outcome>,
}

/// The tasks that have keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyTable {
    entries: BTreeMap<TaskId, KeyEntry>,
    /// Maps `(WorkKey::name, person)` to the tasks with that key. There can be several tasks, one
    /// for each directory from which the person submitted the key.
    by_name: BTreeMap<([u8; 16], Option<String>), Vec<TaskId>>,
    /// The digest of each task's submit directory, if the client sent the directory.
    pub directories: BTreeMap<TaskId, u64>,
}

impl KeyTable {
    /// Returns the tasks that `person` submitted under `key`.
    pub fn find(&self, person: Option<&str>, key: &WorkKey) -> &[TaskId] {
        self.by_name.get(&(key.name, person.map(str::to_owned))).map_or(&[], Vec::as_slice)
    }

    /// Returns the existing task that is replaced when `key` is submitted again from `directory`.
    /// An unknown directory matches every directory.
    pub fn find_replaced(
        &self,
        person: Option<&str>,
        key: &WorkKey,
        directory: Option<u64>,
    ) -> Option<TaskId> {
        let has_same_directory = |task: &TaskId| {
            self.directories
                .get(task)
                .zip(directory)
                .is_none_or(|(task_directory, other)| *task_directory == other)
        };
        self.find(person, key).iter().copied().find(has_same_directory)
    }

    pub fn get(&self, task: TaskId) -> Option<&KeyEntry> {
        self.entries.get(&task)
    }

    /// Makes a repeated submit run the task again, as after a failure.
    pub fn forget_success(&mut self, task: TaskId) {
        self.entries.entry(task).and_modify(|entry| entry.inputs = None);
    }

    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &KeyEntry)> {
        self.entries.iter().map(|(task, entry)| (*task, entry))
    }
}

/// Returns the digest of the directory from which the tasks of a template were submitted.
pub(crate) fn directory_of(template: &Template) -> Option<u64> {
    let hash = blake3::hash(template.output_dir.as_ref()?.base.as_bytes());
    hash.as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}

/// Returns `template` reduced to the options that a user cannot change after submission. Inputs and
/// submitter details are cleared too.
fn fixed_options(template: &Template) -> Template {
    let is_call = matches!(template.command, Command::Call(_));
    Template {
        // A call's server may name a temporary file of its script.
        command: if is_call { Command::Noop } else { template.command.clone() },
        environment: Vec::new(),
        exported: muster_proto::task::ExportedVariables::default(),
        inputs: Vec::new(),
        in_place: None,
        private_variables: None,
        software: None,
        has_image: false,
        prefers_bash: false,
        umask: None,
        submit: None,
        submitter: None,
        output_dir: None,
        ..template.without_changeable_options()
    }
}

impl DurableState {
    /// Adds a task's key, and references the files of the outcome that it holds, if any.
    pub(crate) fn bind_key(&mut self, task: TaskId, entry: KeyEntry) {
        if let Some(outcome) = &entry.held {
            for_each_file(outcome, |digest| self.add_reference(digest));
        }
        let name = (entry.key.name, entry.person.clone());
        self.keys.by_name.entry(name).or_default().push(task);
        self.keys.entries.insert(task, entry);
    }

    /// Removes the key of a task, with the outcome that it holds.
    pub(crate) fn release_key(&mut self, task: TaskId) -> Option<KeyEntry> {
        let mut entry = self.keys.entries.remove(&task)?;
        let name = (entry.key.name, entry.person.clone());
        let mut others = self.keys.by_name.remove(&name).unwrap_or_default();
        others.retain(|other| *other != task);
        self.keys.by_name.extend((!others.is_empty()).then_some((name, others)));
        self.keys.directories.remove(&task);
        if let Some(outcome) = entry.held.take() {
            for_each_file(&outcome, |digest| self.remove_reference(digest));
        }
        self.release_pack(task);
        Some(entry)
    }

    /// Records the digest of a keyed task's inputs when it succeeds.
    pub(crate) fn note_key_inputs(&mut self, task: TaskId) {
        if self.keys.get(task).is_none() {
            return;
        }
        let with_template = self.task_with_template(task);
        let inputs = with_template
            .map(|(template, open_task)| self.inputs_digest(template, &open_task.body));
        self.keys.entries.entry(task).and_modify(|entry| entry.inputs = inputs);
    }

    /// Keeps a delivered outcome if the task succeeded and has a key.
    pub(crate) fn hold_for_key(&mut self, outcome: &Outcome) {
        if let Some(entry) = self.keys.entries.get_mut(&outcome.task)
            && outcome.is_done()
        {
            entry.held = Some(outcome.clone());
            for_each_file(outcome, |digest| self.add_reference(digest));
        }
    }

    /// Moves the outcome that a key holds back to the undelivered outcomes.
    pub(crate) fn reclaim_key(&mut self, task: TaskId) {
        let entry = self.keys.entries.get_mut(&task);
        if let Some(outcome) = entry.and_then(|entry| entry.held.take()) {
            self.delivered -= 1;
            self.keep_outcome(outcome.clone());
            self.drop_outputs(task);
            for_each_file(&outcome, |digest| self.remove_reference(digest));
        }
    }

    /// Returns whether a task has finished and its outcome has been delivered.
    pub(crate) fn is_delivered(&self, task: TaskId) -> bool {
        !self.open.contains_key(&task) && !self.undelivered.contains_key(&task)
    }

    /// Returns whether `earlier`, the existing task for a key, can provide the result for a newly
    /// submitted task.
    pub(crate) fn can_reuse_for_key(
        &self,
        earlier: TaskId,
        key: &WorkKey,
        template: &Template,
        body: &TaskBody,
    ) -> bool {
        let Some(entry) = self.keys.get(earlier) else {
            return false;
        };
        // Find the digest of the earlier task's inputs. `None` rules out reuse, and has two causes:
        // the earlier task ended without success, or it is unfinished and differs from the new task
        // in an option that cannot be changed.
        let earlier_inputs = match self.task_with_template(earlier) {
            Some((earlier_template, open_task)) => (entry.key.options == key.options
                || fixed_options(earlier_template) == fixed_options(template))
            .then(|| self.inputs_digest(earlier_template, &open_task.body)),
            None => entry.inputs,
        };
        // The input digest does not cover dependencies that pass no file. `earlier` is outdated if
        // such a dependency has a higher task number. For example, if `earlier` is task 5 and the
        // new task depends on task 9, then `earlier` cannot have waited for that dependency.
        let mut ordering_only =
            body.dependencies.iter().filter(|dependency| dependency.output().is_none());
        let is_up_to_date = ordering_only.all(|dependency| dependency.last < earlier)
            && earlier_inputs == Some(self.inputs_digest(template, body));
        // With another identity, the command, variables, outputs or software differ.
        entry.key.identity == key.identity && is_up_to_date
    }

    /// Returns a digest of the names and contents of a task's inputs. Another task's output is
    /// identified by its contents if they are known, and otherwise by its producer.
    fn inputs_digest(&self, template: &Template, body: &TaskBody) -> u64 {
        let mut received = body.made_inputs().to_vec();
        let mut unknown_outputs = BTreeSet::new();
        for dependency in &body.dependencies {
            let Some((output, name)) = dependency.output().zip(dependency.input_name()) else {
                continue;
            };
            let producer = self.latest_retry(dependency.last);
            let is_done =
                !self.open.contains_key(&producer) && self.end_state(producer) == KnownState::Done;
            match self.made_input(dependency) {
                Ok(parts) if is_done => received.extend(parts),
                Ok(_) | Err(_) => drop(unknown_outputs.insert((producer, output, name))),
            }
        }
        let files = template.inputs.iter().chain(&body.inputs);
        let files = files.chain(received.iter().flat_map(MadeInput::all_files));
        // The key of a function call covers its pickles, whose bytes differ between processes.
        let is_call = matches!(template.command, Command::Call(_));
        let files = files.filter(|input| !(is_call && input.name.as_str().starts_with(".muster-")));
        let files =
            BTreeSet::from_iter(files.map(|input: &InputFile| (&input.name, input.file.digest)));
        let mut bytes = Vec::new();
        let mut digest = [0; 8];
        tagged::append(&(files, unknown_outputs), &mut bytes);
        digest.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..8]);
        u64::from_le_bytes(digest)
    }
}

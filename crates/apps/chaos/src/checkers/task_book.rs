//! The checkers' shared record of all tasks: what users submitted, and what masters have
//! journalled.
//!
//! Commands and inputs are taken from the users' frames, so the other checkers need not trust a
//! master's copy. Restoring a master from a backup also rolls back its records here.
//!
//! A retry of a failed task, or a recomputation of a lost output, gets a new task ID. It keeps the
//! `task_uid`, a number that the test puts in the task's arguments. Tasks with the same `task_uid`
//! form a "family".
//!
//! The book also reports inconsistent journal records, such as a second outcome for a task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_master::{MasterEvent, RECOMPUTE_SESSION, Submitted};
use muster_proto::outcome::Outcome;
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{Frame, Submit};
use muster_proto::{AttemptNo, Digest, MasterId, TaskId, TaskKey, Time};

use crate::checkers::{ActorsByRole, Findings};
use muster_sim::actor::{Observation, OperatorAction};
use muster_sim::scripted_task::ScriptedTask;

/// All tasks of all masters.
#[derive(Debug, Default)]
pub struct TaskBook {
    /// The submitted tasks, by `ScriptedTask::task_uid`.
    submitted: BTreeMap<u64, Arc<TaskDescription>>,
    queues: BTreeMap<MasterId, Queue>,
    /// Each master's queue at the time of its last backup.
    backups: BTreeMap<MasterId, Queue>,
    /// Masters that were restored from a backup.
    restored: BTreeSet<MasterId>,
    /// Masters that were moved: restarted from an up-to-date copy of their state.
    moved: BTreeSet<MasterId>,
    /// Task outputs that other tasks have received as inputs.
    pub outputs_used_as_inputs: BTreeSet<Digest>,
    /// The files that a fault has deleted from a master's store, or damaged.
    pub destroyed_files: BTreeSet<Digest>,
}

/// A task as its user submitted it.
#[derive(Debug)]
pub struct TaskDescription {
    pub template: Arc<Template>,
    pub body: TaskBody,
    pub program: ScriptedTask,
    /// The submitter's name, if the submitter is an invited person.
    pub submitter: Option<String>,
}

/// All tasks that one master has accepted.
#[derive(Clone, Debug, Default)]
struct Queue {
    tasks: BTreeMap<TaskId, BookedTask>,
    /// Each submitted task with its retries and recomputations, by `ScriptedTask::task_uid`.
    families: BTreeMap<u64, Vec<TaskId>>,
}

/// The recorded state of a task that a master has accepted.
#[derive(Clone, Debug)]
pub struct BookedTask {
    /// The task as its user submitted it.
    pub description: Arc<TaskDescription>,
    pub origin: Origin,
    /// The outcome, and when it became durable.
    pub outcome: Option<(Outcome, Time)>,
    /// The files of the outcome that the master has recorded as lost.
    pub lost_files: Vec<Digest>,
    /// The attempts that count against the task's retries.
    pub failures: Vec<AttemptNo>,
    /// Whether the task's inputs were replaced by recomputed files.
    pub has_new_inputs: bool,
    /// Whether the task's dependencies are met.
    is_ready: bool,
    pub is_delivered: bool,
    /// Whether the task's outputs were evicted from the master's cache.
    pub is_evicted: bool,
    is_retried: bool,
}

/// The reason why a task exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Submit,
    Retry,
    Recomputation,
}

impl BookedTask {
    /// Returns the `task_uid` encoded in the task's arguments.
    pub fn uid(&self) -> u64 {
        self.description.program.task_uid
    }

    /// Returns whether the outcome is "done" (success), or `None` if there is no outcome yet.
    pub fn is_done(&self) -> Option<bool> {
        self.outcome.as_ref().map(|(outcome, _)| outcome.is_done())
    }
}

impl TaskBook {
    /// Returns a task whose record is durable.
    pub fn get(&self, key: TaskKey) -> Option<&BookedTask> {
        self.queues.get(&key.master)?.tasks.get(&key.task)
    }

    /// Returns all tasks of a master.
    pub fn tasks_of(&self, master: MasterId) -> impl Iterator<Item = (TaskKey, &BookedTask)> {
        let tasks = self.queues.get(&master).into_iter().flat_map(|queue| &queue.tasks);
        tasks.map(move |(task, entry)| (TaskKey { master, task: *task }, entry))
    }

    /// Returns a task with its retries and recomputations, oldest first.
    pub fn family(&self, master: MasterId, task: TaskId) -> impl Iterator<Item = &BookedTask> {
        self.queues.get(&master).into_iter().flat_map(move |queue| {
            let family = queue.tasks.get(&task).and_then(|entry| queue.families.get(&entry.uid()));
            family.into_iter().flatten().map(|task| &queue.tasks[task])
        })
    }

    /// Returns the task that was submitted with this `task_uid`.
    pub fn description(&self, uid: u64) -> Option<&TaskDescription> {
        self.submitted.get(&uid).map(Arc::as_ref)
    }

    /// Returns whether a master was restored from a backup, and so has lost part of its history.
    pub fn is_restored(&self, master: MasterId) -> bool {
        self.restored.contains(&master)
    }

    /// Returns whether a master was restarted from an up-to-date copy of its state.
    pub fn is_moved(&self, master: MasterId) -> bool {
        self.moved.contains(&master)
    }

    pub(super) fn observe(&mut self, actors: &ActorsByRole, observation: &Observation<'_>) {
        match observation {
            Observation::FrameSent { from, frame: Frame::Submit(submit), .. } => {
                self.record_submit(submit, actors.submitters.get(from))
            }
            Observation::FilesDestroyed { digests, .. } => self.destroyed_files.extend(*digests),
            Observation::Operated { actor, action } => {
                match (actors.master_id_of(*actor), action) {
                    (Some(master), OperatorAction::BackUp) => {
                        self.backups.insert(master, self.queues.entry(master).or_default().clone());
                    }
                    (Some(master), OperatorAction::Move) => {
                        self.moved.insert(master);
                    }
                    (Some(master), OperatorAction::Restore) => {
                        self.queues.insert(master, self.backups[&master].clone());
                        self.restored.insert(master);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    pub(super) fn record(
        &mut self,
        master: MasterId,
        event: &MasterEvent,
        findings: &mut Findings<'_>,
    ) {
        let now = findings.now;
        let queue = self.queues.entry(master).or_default();
        let mut add_violation = |task, problem: &str| {
            let key = TaskKey { master, task };
            findings.add("ledger", format!("{key} {problem}"), vec![key]);
        };
        match event {
            MasterEvent::Submitted(submitted) => queue.submit(submitted, &self.submitted),
            MasterEvent::Retried(tasks) => {
                for (task, new) in tasks {
                    if !queue.retry(*task, *new) {
                        add_violation(*task, "is retried twice, or has not failed");
                    }
                }
            }
            MasterEvent::Accounted(outcomes) => {
                for outcome in outcomes {
                    let entry = queue.tasks.get_mut(&outcome.task);
                    if entry
                        .is_none_or(|entry| entry.outcome.replace((outcome.clone(), now)).is_some())
                    {
                        add_violation(outcome.task, "is accounted twice, or was never submitted");
                    }
                }
            }
            MasterEvent::AttemptFailed(task, attempt_no) => queue.change([*task], |entry| {
                let is_repeated = entry.failures.contains(attempt_no);
                entry.failures.push(*attempt_no);
                if is_repeated
                    || entry.failures.len() > entry.description.template.policy.retries.into()
                {
                    add_violation(*task, "is charged twice for an attempt, or beyond its retries");
                }
            }),
            MasterEvent::Received(task, inputs) => {
                self.outputs_used_as_inputs.extend(
                    inputs
                        .iter()
                        .flat_map(|input| input.all_files())
                        .map(|input| input.file.digest),
                );
                // A ready task already had all its inputs, so these must be replacements.
                queue.change([*task], |entry| entry.has_new_inputs |= entry.is_ready);
            }
            MasterEvent::Ready(tasks) => queue.change(tasks.clone(), |entry| entry.is_ready = true),
            MasterEvent::OutputsLost(files) => {
                for (task, digest) in files {
                    queue.change([*task], |entry| {
                        entry.lost_files.push(*digest);
                        if !self.destroyed_files.contains(digest) {
                            add_violation(*task, "is said to have lost a file that is intact");
                        }
                    });
                }
            }
            MasterEvent::Delivered(tasks) => {
                queue.change(tasks.clone(), |entry| entry.is_delivered = true)
            }
            MasterEvent::OutputsDropped(tasks) => {
                queue.change(tasks.clone(), |entry| entry.is_evicted = true)
            }
            _ => {}
        }
    }

    fn record_submit(&mut self, submit: &Submit, submitter: Option<&String>) {
        for body in &submit.tasks {
            let program = ScriptedTask::from_argv(&body.argv);
            let description = TaskDescription {
                template: Arc::clone(&submit.template),
                body: body.clone(),
                program,
                submitter: submitter.cloned(),
            };
            self.submitted.insert(program.task_uid, Arc::new(description));
        }
    }
}

impl Queue {
    fn submit(&mut self, submitted: &Submitted, sent: &BTreeMap<u64, Arc<TaskDescription>>) {
        // To recompute a lost output, the master submits a task to itself in a special session.
        // `sequence` then holds the ID of the original task.
        if submitted.session == RECOMPUTE_SESSION {
            if let Some(producer) = self.tasks.get(&TaskId(submitted.sequence)) {
                self.add(submitted.first, Arc::clone(&producer.description), Origin::Recomputation);
            }
            return;
        }
        for (task, body) in (submitted.first.0..).zip(&submitted.tasks) {
            if let Some(description) = sent.get(&ScriptedTask::from_argv(&body.argv).task_uid) {
                self.add(TaskId(task), Arc::clone(description), Origin::Submit);
            }
        }
    }

    /// Adds `new` as the retry of `task`. Returns whether the retry is valid: `task` has failed and
    /// was not retried before.
    fn retry(&mut self, task: TaskId, new: TaskId) -> bool {
        let Some(failed) = self.tasks.get_mut(&task) else {
            return false;
        };
        let is_valid = (failed.is_done() == Some(false) || !failed.lost_files.is_empty())
            && !std::mem::replace(&mut failed.is_retried, true);
        let description = Arc::clone(&failed.description);
        self.add(new, description, Origin::Retry);
        is_valid
    }

    fn add(&mut self, task: TaskId, description: Arc<TaskDescription>, origin: Origin) {
        let entry = BookedTask {
            description,
            origin,
            outcome: None,
            lost_files: Vec::new(),
            failures: Vec::new(),
            has_new_inputs: false,
            is_ready: origin != Origin::Submit,
            is_delivered: false,
            is_evicted: false,
            is_retried: false,
        };
        self.families.entry(entry.uid()).or_default().push(task);
        self.tasks.insert(task, entry);
    }

    fn change(
        &mut self,
        tasks: impl IntoIterator<Item = TaskId>,
        mut change: impl FnMut(&mut BookedTask),
    ) {
        for task in tasks {
            self.tasks.get_mut(&task).into_iter().for_each(&mut change);
        }
    }
}

//! Checks that foremen and workers keep every file that a lease or result needs. Also finds the
//! unneeded files, because their total size must stay within the cache limit.
//!
//! For example, a worker that has been assigned a task holds a *lease* on it, and must keep the
//! task's inputs until the lease ends.
//!
//! The checker only observes events, so it cannot always tell whether a lease still exists. For
//! example, a worker may or may not have dropped a recalled task. Such a lease is *uncertain*: its
//! inputs may be either kept or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_foreman::{ReserveEvent, SiteRules, SpoolEvent};
use muster_proto::features::suffice;
use muster_proto::machine::{FetchResult, Record};
use muster_proto::outcome::{AttemptEnd, Loss, RunResult};
use muster_proto::task::Template;
use muster_proto::wire::{Assign, Frame, Recall, Stop, Vacate};
use muster_proto::{
    AttemptId, AttemptNo, Digest, Epoch, MasterId, Span, TaskId, TaskKey, TemplateId,
};

use crate::checkers::{ActorsByRole, Findings};
use muster_sim::actor::{ActorId, Observation, OperatorAction};

/// The files that foremen and workers need, according to the frames that they received.
///
/// In each key, the first `ActorId` is the foreman or worker that holds the files.
#[derive(Debug)]
pub struct CacheChecker {
    foremen: BTreeSet<ActorId>,
    workers: BTreeSet<ActorId>,
    /// The templates that each actor has received.
    templates: BTreeMap<(ActorId, MasterId, TemplateId), Arc<Template>>,
    /// The highest epoch that each actor has seen from each master. A master's epoch grows with
    /// every restart, and assignments from older epochs are ignored.
    epochs: BTreeMap<(ActorId, MasterId), Epoch>,
    leases: BTreeMap<(ActorId, TaskKey), Lease>,
    /// Actors whose disk has been full. They may delete the inputs of waiting leases and fetch them
    /// again later.
    actors_with_full_disk: BTreeSet<ActorId>,
    /// Actors that return new leases immediately, because they are shutting down or restricted by
    /// site rules.
    refusing_actors: BTreeSet<ActorId>,
    /// Actors that are shutting down, and so keep refusing leases even if their rules change.
    terminating_actors: BTreeSet<ActorId>,
    /// A foreman's previous lease for a task, kept here after a later attempt of the task was
    /// assigned.
    replaced_leases: BTreeMap<(ActorId, TaskKey), Lease>,
    /// `(foreman, task)` for each task that a reconnecting child has reported as still running. The
    /// foreman may keep (adopt) the running attempt. It would then refuse a new lease for the task.
    reported_running: BTreeSet<(ActorId, TaskKey)>,
    /// The attempts assigned to each foreman.
    assigned_attempts: BTreeSet<(ActorId, AttemptId)>,
    /// The inputs and checkpoints of the attempts that a foreman may restart without its master.
    restart_files: BTreeMap<(ActorId, TaskKey), Vec<Digest>>,
    /// The labels that each worker advertises, and that tasks can require.
    worker_labels: BTreeMap<ActorId, BTreeSet<String>>,
    /// Files of results that no parent has acknowledged.
    unacknowledged_results: BTreeMap<(ActorId, AttemptId), Vec<Digest>>,
    /// The result files that each actor has held, by task. A leased task may need the files of its
    /// predecessors.
    outputs: BTreeMap<(ActorId, TaskKey), BTreeSet<Digest>>,
    /// Outputs that are retained at foremen, and the master that they are retained for.
    site_outputs: BTreeSet<RetainedOutput>,
    /// The files that a foreman was asked to write to its site's storage, until it answers. Keyed
    /// by `(foreman, parent, request ID)`. If a request arrives twice, its file is listed twice.
    pending_writes: BTreeMap<(ActorId, ActorId, u64), Vec<Digest>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RetainedOutput {
    holder: ActorId,
    master: MasterId,
    digest: Digest,
}

#[derive(Debug)]
struct Lease {
    attempt_no: AttemptNo,
    inputs: BTreeSet<Digest>,
    /// The tasks that this task waits for at its site.
    predecessors: Vec<TaskKey>,
    certainty: Certainty,
    has_started: bool,
}

/// Whether a lease is known to be active. Deleting an input is a violation only for a `Certain`
/// lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certainty {
    /// The lease is active.
    Certain,
    /// The lease may have ended.
    Uncertain,
}

impl CacheChecker {
    pub(super) fn new(actors: &ActorsByRole) -> Self {
        Self {
            foremen: actors.foremen.iter().copied().collect(),
            workers: actors.workers.iter().map(|(worker, _)| *worker).collect(),
            templates: BTreeMap::new(),
            epochs: BTreeMap::new(),
            leases: BTreeMap::new(),
            actors_with_full_disk: BTreeSet::new(),
            refusing_actors: BTreeSet::new(),
            terminating_actors: BTreeSet::new(),
            replaced_leases: BTreeMap::new(),
            reported_running: BTreeSet::new(),
            assigned_attempts: BTreeSet::new(),
            restart_files: BTreeMap::new(),
            worker_labels: actors.features.clone(),
            unacknowledged_results: BTreeMap::new(),
            outputs: BTreeMap::new(),
            site_outputs: BTreeSet::new(),
            pending_writes: BTreeMap::new(),
        }
    }

    /// Returns the files of `held` that nothing at `actor` can need, with their sizes.
    pub fn unneeded_files(
        &self,
        actor: ActorId,
        held: &BTreeMap<Digest, u64>,
    ) -> BTreeMap<Digest, u64> {
        // The smallest possible key, at which the entries of `actor` begin.
        let first_task = TaskKey { master: MasterId(0), task: TaskId(0) };
        let leases = self.leases.range((actor, first_task)..);
        let inputs =
            leases.take_while(|((holder, _), _)| *holder == actor).flat_map(|(_, lease)| {
                let predecessor_outputs = lease.predecessors.iter();
                let predecessor_outputs =
                    predecessor_outputs.filter_map(|key| self.outputs.get(&(actor, *key)));
                lease.inputs.iter().chain(predecessor_outputs.flatten())
            });
        let first_attempt =
            AttemptId { key: first_task, attempt_no: AttemptNo { epoch: Epoch(0), n: 0 } };
        let results = self.unacknowledged_results.range((actor, first_attempt)..);
        let outputs =
            results.take_while(|((holder, _), _)| *holder == actor).flat_map(|(_, files)| files);
        let site_outputs = self.site_outputs.iter();
        let site_outputs =
            site_outputs.filter_map(|output| (output.holder == actor).then_some(&output.digest));
        let actor_writes = self.pending_writes.iter().filter(|(key, _)| key.0 == actor);
        let outputs = outputs.chain(actor_writes.flat_map(|(_, files)| files));
        let actor_restart_files = self.restart_files.iter().filter(|(key, _)| key.0 == actor);
        let inputs = inputs.chain(actor_restart_files.flat_map(|(_, files)| files));
        let needed: BTreeSet<&Digest> = inputs.chain(outputs).chain(site_outputs).collect();
        held.iter()
            .filter(|(digest, _)| !needed.contains(digest))
            .map(|(digest, bytes)| (*digest, *bytes))
            .collect()
    }

    pub(super) fn observe_writes(&mut self, observation: &Observation<'_>) {
        match observation {
            Observation::FrameReceived { from, to, frame: Frame::WriteData(request), .. } => {
                let files = self.pending_writes.entry((*to, *from, request.ask)).or_default();
                files.extend(request.write.iter().map(|write| write.version.file.digest));
            }
            Observation::FrameSent { from, to, frame: Frame::DataWritten(answer), .. } => {
                self.pending_writes.get_mut(&(*from, *to, answer.ask)).and_then(Vec::pop);
            }
            _ => {}
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        match observation {
            Observation::FrameReceived { to, frame, .. } => self.frame_received(*to, frame),
            Observation::FrameSent { from, frame: Frame::Reports(reports), .. } => {
                for report in &reports.reports {
                    let key = TaskKey { master: reports.master, task: report.task };
                    self.lease_ended(*from, key, report.attempt_no);
                }
            }
            Observation::RunEnded { actor, attempt, result: ran } => {
                self.lease_ended(*actor, attempt.key, attempt.attempt_no);
                self.result_held(*actor, *attempt, ran);
            }
            Observation::RunKilled { actor, attempt, loss } => {
                self.run_killed(*actor, *attempt, *loss)
            }
            Observation::FetchEnded { actor, result: FetchResult::DiskFull, .. } => {
                self.actors_with_full_disk.insert(*actor);
            }
            Observation::FetchEnded { actor, digest, result, .. }
                if *result != FetchResult::Stored =>
            {
                self.mark_uncertain(*actor, |lease| lease.inputs.contains(digest));
            }
            Observation::LinkDown { actor, .. } if self.foremen.contains(actor) => {
                self.mark_uncertain(*actor, |_| true);
            }
            Observation::RunStarted { actor, run } => self.run_started(*actor, run.attempt),
            Observation::DiskStalled { actor } => self.disk_stalled(*actor),
            Observation::Operated { actor, action } => self.on_operator_action(*actor, action),
            Observation::ProcessKilled { actor } => self.on_process_killed(actor),
            Observation::RecordDurable { actor, record } if self.foremen.contains(actor) => {
                self.record_durable(*actor, record);
            }
            Observation::DiskLost { actor } => {
                self.unacknowledged_results.retain(|(holder, _), _| holder != actor);
                self.site_outputs.retain(|output| output.holder != *actor);
            }
            Observation::ContentDeleted { actor, digest } => {
                self.check_deletion(*actor, *digest, findings)
            }
            _ => {}
        }
    }

    fn run_started(&mut self, actor: ActorId, attempt: AttemptId) {
        if let Some(lease) = self.leases.get_mut(&(actor, attempt.key)) {
            lease.has_started |= lease.attempt_no == attempt.attempt_no;
        }
    }

    /// Marks a worker's unstarted leases as uncertain after a disk stall. The worker drops these
    /// leases, but if its link is down the checker sees no report of that.
    fn disk_stalled(&mut self, actor: ActorId) {
        if self.workers.contains(&actor) {
            self.mark_uncertain(actor, |lease| !lease.has_started);
        }
    }

    fn on_process_killed(&mut self, actor: &ActorId) {
        self.actors_with_full_disk.remove(actor);
        self.terminating_actors.remove(actor);
        if self.workers.contains(actor) {
            self.refusing_actors.remove(actor);
        }
        self.leases.retain(|(holder, _), _| holder != actor);
        self.epochs.retain(|(holder, _), _| holder != actor);
        if self.workers.contains(actor) {
            self.unacknowledged_results.retain(|(holder, _), _| holder != actor);
        }
    }

    fn on_operator_action(&mut self, actor: ActorId, action: &OperatorAction) {
        if matches!(action, OperatorAction::Terminate) {
            self.terminating_actors.insert(actor);
        }
        match action {
            // The default rules lift all restrictions. Ignore `reserve`, which only says how much
            // work the site holds in case its master becomes unreachable.
            OperatorAction::SetRules(rules)
                if **rules == (SiteRules { reserve: rules.reserve, ..SiteRules::default() }) =>
            {
                self.refusing_actors.remove(&actor);
            }
            OperatorAction::SetRules(_) | OperatorAction::Terminate => {
                self.refusing_actors.insert(actor);
                self.mark_uncertain(actor, |_| true);
            }
            _ => {}
        }
    }

    /// Handles a killed or lost run. The lease is kept as uncertain, because a run that found the
    /// disk full may start again.
    fn run_killed(&mut self, actor: ActorId, attempt: AttemptId, loss: Option<Loss>) {
        if loss == Some(Loss::DiskFull) {
            self.actors_with_full_disk.insert(actor);
        }
        let lease = self.leases.get_mut(&(actor, attempt.key));
        if let Some(lease) = lease.filter(|lease| lease.attempt_no == attempt.attempt_no) {
            lease.certainty = Certainty::Uncertain;
        }
    }

    /// Applies a record of a foreman's journal. `Spooled` and `Released` add and remove results;
    /// `Kept` and `Freed` add and remove outputs that stay at the site.
    fn record_durable(&mut self, actor: ActorId, record: &[u8]) {
        match SpoolEvent::decode(record) {
            Ok(SpoolEvent::Released(attempts)) => {
                for attempt in attempts {
                    self.unacknowledged_results.remove(&(actor, attempt));
                }
            }
            Ok(SpoolEvent::Kept(master, files)) => {
                let files = files.iter().map(|file| RetainedOutput {
                    holder: actor,
                    master,
                    digest: file.digest,
                });
                self.site_outputs.extend(files);
            }
            Ok(SpoolEvent::Freed(master, files)) => {
                for digest in files {
                    self.site_outputs.remove(&RetainedOutput { holder: actor, master, digest });
                }
            }
            // `frame_received` has already added these results, but a late `Released` record may
            // have removed them again. That happens if the foreman releases a result, and a child
            // reports it a second time before the `Released` record is durable.
            Ok(SpoolEvent::Spooled(results)) => {
                for result in results {
                    self.result_held(actor, result.attempt, &result.ran);
                    self.restart_files.remove(&(actor, result.attempt.key));
                }
            }
            Ok(SpoolEvent::Reserve(master, event)) => {
                self.track_restart_files(actor, master, event)
            }
            Ok(
                SpoolEvent::Met(..)
                | SpoolEvent::Process(..)
                | SpoolEvent::Project(_)
                | SpoolEvent::Used(_)
                | SpoolEvent::Leased(_)
                | SpoolEvent::Cleared(_),
            )
            | Err(_) => {}
        }
    }

    /// Records the inputs and checkpoints of a foreman's reserve.
    fn track_restart_files(&mut self, actor: ActorId, master: MasterId, event: ReserveEvent) {
        if let ReserveEvent::Added(batch) = event {
            for task in &batch.tasks {
                let attempt = AttemptId::new(master, task.task, task.attempt_no);
                if self.assigned_attempts.contains(&(actor, attempt)) {
                    let inputs = batch.templates[&task.template].files().chain(task.body.files());
                    self.restart_files
                        .entry((actor, attempt.key))
                        .or_default()
                        .extend(inputs.map(|input| input.file.digest));
                }
            }
        } else if let ReserveEvent::Saved(task, _, saved) = event {
            let files = self.restart_files.entry((actor, TaskKey { master, task })).or_default();
            files.extend(saved.ran.files().map(|file| file.digest));
        }
    }

    fn frame_received(&mut self, to: ActorId, frame: &Frame) {
        if !self.foremen.contains(&to) && !self.workers.contains(&to) {
            return;
        }
        match frame {
            Frame::Assign(assign) => self.tasks_assigned(to, assign),
            Frame::Revise(revise) => self.tasks_revised(to, revise),
            Frame::Inventory(inventory) => {
                let running = inventory.held.iter().filter(|held| held.run_time > Span::ZERO);
                self.reported_running.extend(running.map(|held| (to, held.attempt.key)));
            }
            Frame::Cancel(cancel) => {
                for (task, attempt_no) in &cancel.attempts {
                    let key = TaskKey { master: cancel.master, task: *task };
                    self.lease_ended(to, key, *attempt_no);
                    self.result_acknowledged(to, AttemptId { key, attempt_no: *attempt_no });
                }
            }
            // Mark these leases as uncertain: a waiting attempt ends immediately, but a running
            // attempt only when its process exits.
            Frame::Vacate(Vacate { master, attempts })
            | Frame::Stop(Stop { master, attempts })
            | Frame::Recall(Recall { master, attempts }) => {
                for (task, _) in attempts {
                    let master = *master;
                    let task = *task;
                    let lease = self.leases.get_mut(&(to, TaskKey { master, task }));
                    lease.into_iter().for_each(|lease| lease.certainty = Certainty::Uncertain);
                }
            }
            Frame::Ack(ack) => {
                for (task, attempt_no) in &ack.attempts {
                    let key = TaskKey { master: ack.master, task: *task };
                    self.result_acknowledged(to, AttemptId { key, attempt_no: *attempt_no });
                }
            }
            Frame::Reports(reports) => {
                for report in &reports.reports {
                    let key = TaskKey { master: reports.master, task: report.task };
                    if let AttemptEnd::Ran(ran) = &report.end {
                        let attempt_no = report.attempt_no;
                        self.result_held(to, AttemptId { key, attempt_no }, ran);
                    }
                }
            }
            _ => {}
        }
    }

    /// Handles tasks whose options were revised. Their unstarted leases become uncertain, because
    /// the foreman or worker drops them at once but reports that only later.
    fn tasks_revised(&mut self, to: ActorId, revise: &muster_proto::wire::Revise) {
        for &(task, attempt_no) in &revise.attempts {
            let key = TaskKey { master: revise.master, task };
            if let Some(lease) = self.leases.get_mut(&(to, key))
                && lease.attempt_no == attempt_no
                && !lease.has_started
            {
                lease.certainty = Certainty::Uncertain;
            }
        }
    }

    fn tasks_assigned(&mut self, to: ActorId, assign: &Assign) {
        let epoch = self.epochs.entry((to, assign.master)).or_default();
        if assign.epoch < *epoch {
            return;
        }
        *epoch = assign.epoch;
        for (id, template) in &assign.templates {
            self.templates.insert((to, assign.master, *id), template.clone());
        }
        for task in &assign.tasks {
            let key = TaskKey { master: assign.master, task: task.task };
            if self.foremen.contains(&to) {
                self.assigned_attempts.insert((to, AttemptId { key, attempt_no: task.attempt_no }));
            }
            let existing = self.leases.get(&(to, key));
            if existing.is_some_and(|existing| existing.attempt_no >= task.attempt_no) {
                continue;
            }
            let Some(template) = self.templates.get(&(to, assign.master, task.template)) else {
                continue;
            };
            // The receiver may refuse the lease if a child already runs the task, if the receiver
            // accepts no work, or if it lacks a label that the task requires.
            let may_be_refused = self.reported_running.remove(&(to, key))
                || self.refusing_actors.contains(&to)
                || self.terminating_actors.contains(&to)
                || self.worker_labels.get(&to).is_some_and(|features| !suffice(features, template));
            let inputs = template.files().chain(task.body.files());
            let dependencies = task.body.dependencies.iter();
            let lease = Lease {
                has_started: false,
                attempt_no: task.attempt_no,
                inputs: inputs.map(|input| input.file.digest).collect(),
                predecessors: dependencies
                    .map(|dependency| TaskKey { task: dependency.last, ..key })
                    .collect(),
                // A task that waits for predecessors may lose its lease when one of them ends.
                certainty: if may_be_refused || !task.body.dependencies.is_empty() {
                    Certainty::Uncertain
                } else {
                    Certainty::Certain
                },
            };
            if let Some(previous) = self.leases.insert((to, key), lease)
                && self.foremen.contains(&to)
            {
                // Track both leases, because a foreman keeps the earlier attempt if it has made
                // much progress.
                self.replaced_leases.insert((to, key), previous);
                self.leases
                    .entry((to, key))
                    .and_modify(|lease| lease.certainty = Certainty::Uncertain);
            }
        }
    }

    /// Handles the acknowledgement or cancellation of a result. A worker drops the result
    /// immediately. A foreman's result is tracked until its release is journaled, because the
    /// foreman would still have the result after a crash.
    fn result_acknowledged(&mut self, holder: ActorId, attempt: AttemptId) {
        if self.workers.contains(&holder) {
            self.unacknowledged_results.remove(&(holder, attempt));
        }
    }

    fn result_held(&mut self, actor: ActorId, attempt: AttemptId, ran: &RunResult) {
        let files: Vec<Digest> = ran.files().map(|file| file.digest).collect();
        if !files.is_empty() {
            self.outputs.entry((actor, attempt.key)).or_default().extend(&files);
            self.unacknowledged_results.insert((actor, attempt), files);
        }
    }

    /// Removes a lease. If it had replaced an earlier lease, restores that lease as uncertain.
    fn lease_ended(&mut self, holder: ActorId, key: TaskKey, attempt_no: AttemptNo) {
        let lease_key = (holder, key);
        let lease = self.leases.get(&lease_key);
        if lease.is_some_and(|lease| lease.attempt_no == attempt_no) {
            self.leases.remove(&lease_key);
            self.leases.extend(
                self.replaced_leases
                    .remove(&lease_key)
                    .map(|lease| (lease_key, Lease { certainty: Certainty::Uncertain, ..lease })),
            );
        } else if self
            .replaced_leases
            .get(&lease_key)
            .is_some_and(|lease| lease.attempt_no == attempt_no)
        {
            self.replaced_leases.remove(&lease_key);
        }
    }

    fn mark_uncertain(&mut self, actor: ActorId, predicate: impl Fn(&Lease) -> bool) {
        for ((holder, _), lease) in &mut self.leases {
            if *holder == actor && predicate(lease) {
                lease.certainty = Certainty::Uncertain;
            }
        }
    }

    fn check_deletion(&self, actor: ActorId, digest: Digest, findings: &mut Findings<'_>) {
        let dependent_lease = self.leases.iter().find(|((holder, _), lease)| {
            let may_evict_inputs = self.actors_with_full_disk.contains(&actor);
            *holder == actor
                && !may_evict_inputs
                && lease.certainty == Certainty::Certain
                && lease.inputs.contains(&digest)
        });
        if let Some(((_, key), _)) = dependent_lease {
            let description = format!("actor {} gives {digest:?} up, which {key} needs", actor.0);
            findings.add("cache", description, vec![*key]);
        }
        let is_this_file =
            |output: &&RetainedOutput| output.holder == actor && output.digest == digest;
        if let Some(RetainedOutput { master, .. }) = self.site_outputs.iter().find(is_this_file) {
            let description =
                format!("actor {} gives {digest:?} up, which stays for {master}", actor.0);
            findings.add("cache", description, Vec::new());
        }
    }
}

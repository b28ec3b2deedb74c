//! The durable state of a master, built by applying the events of its journal in order.
//!
//! [`DurableState::apply`] is the only way to change it. It depends on nothing but the state and
//! the event, so the state after a crash equals the state before it.
//!
//! Input files and templates are reference-counted, and are released when nothing refers to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::limits::SESSIONS_MAX;
use muster_proto::numbering::Numbering;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{FileRef, InputFile, TaskBody, Template};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{DrainWindow, KnownState, QueueSize};
use muster_proto::{
    AttemptId, AttemptNo, Digest, Epoch, MasterId, Peer, RelPath, Span, TaskId, TaskKey, TemplateId,
};
use muster_sched::SeqMap;
use serde::{Deserialize, Serialize};

use crate::chains::recompute::RECOMPUTE_SESSION;
use crate::durable::event::{MasterEvent, Submitted};
use crate::durable::failed_tasks::FailedTasks;
use crate::durable::fan_in::FanIns;
use crate::durable::identity::StartHistory;
use crate::durable::key_table::{KeyEntry, KeyTable};
use crate::durable::lineage::Lineage;
use crate::durable::open_destinations::OpenDestinations;
use crate::durable::progress::without_attempts;
use crate::durable::recomputed::RecomputedOutputs;
use crate::durable::undelivered::UndeliveredOutcomes;
use crate::durable::unsuccessful_tasks::UnsuccessfulTasks;
use crate::files::output_cache::OutputCache;
use crate::users::ownership::Submitters;
use crate::users::submit_table::Submits;
use crate::views::task_states::state_of;

/// The durable state of a master.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DurableState {
    /// The master's id, chosen at random when the journal was created.
    pub master: MasterId,
    /// The number of the master's last start.
    pub epoch: Epoch,
    /// The task numbers that were issued.
    pub numbering: Numbering,
    pub(crate) starts: StartHistory,
    /// Tasks whose inputs could still change when the master was started from a copy of its state,
    /// such as a backup.
    pub(crate) dependent_in_copy: TaskSet,
    pub(crate) unsuccessful: UnsuccessfulTasks,
    /// Tasks without an outcome.
    pub open: SeqMap<TaskId, OpenTask>,
    /// Outcomes that have not been delivered to their user.
    pub undelivered: UndeliveredOutcomes,
    /// The templates of open tasks and of connected sessions.
    pub templates: BTreeMap<TemplateId, SharedTemplate>,
    /// The last submit of each recent session, so that a resent submit is not applied twice.
    pub sessions: BTreeMap<u64, Session>,
    /// The disconnected sessions, which no longer hold a reference to a template.
    pub(crate) ended_sessions: BTreeSet<u64>,
    /// The workers and foremen that may hold leases.
    pub lessees: BTreeSet<Peer>,
    /// The waiting tasks that each site may start while the master is unreachable.
    pub(crate) reserves: super::reserves::ReserveTable,
    /// Files that stay at a site instead of being sent to the master. These are task outputs, and
    /// also files that a site has read from its data directories.
    pub site_outputs: BTreeMap<Digest, SiteOutput>,
    /// Redundant copies of site outputs. Their holder is told to delete them when it connects.
    pub surplus_copies: BTreeSet<(Peer, Digest)>,
    /// The tasks that made the site outputs.
    pub lineage: Lineage,
    pub(crate) recomputed: RecomputedOutputs,
    /// Successful tasks whose files may be corrupt, because two attempts ran in the same directory
    /// at once.
    pub(crate) overlapped: BTreeSet<TaskId>,
    /// The open tasks that a user has put on hold.
    pub held: TaskSet,
    /// The updates that also apply to tasks that have not been submitted yet, by session.
    pub(crate) later_tasks: BTreeMap<u64, crate::LaterTasks>,
    pub(crate) failure_counts: super::failure_counts::FailureCounts,
    /// The project's core time, on the master's own workers and at its sites.
    pub usage: muster_proto::usage::UsageTable,
    /// For each open task with recomputed inputs, the last attempt that used the lost inputs.
    pub(crate) outdated: BTreeMap<TaskId, AttemptNo>,
    /// Pairs `(A, B)`, where B depends on the open task A and has already been leased to A's site.
    pub(crate) successors: BTreeSet<(TaskId, TaskId)>,
    /// For each of the `site_outputs` that came from a data directory, its path there.
    pub(crate) data_paths: BTreeMap<Digest, RelPath>,
    /// The site that a path in `data_paths` belongs to. Only recorded if it differs from the site
    /// of the file's holder, which can happen with nested foremen.
    pub(crate) data_sites: BTreeMap<Digest, String>,
    /// The paths in site storage that open tasks will write to.
    pub(crate) destinations: OpenDestinations,
    /// The outputs of delivered tasks, which later tasks may still read.
    pub(crate) output_cache: OutputCache,
    /// Indexes for the tasks that wait for the outputs of many other tasks.
    pub(crate) fan_ins: FanIns,
    /// Failed tasks, which can run again.
    pub failed: FailedTasks,
    /// The submitter of each task that did not come from the project's owner.
    pub submitters: Submitters,
    /// Which tasks were submitted together.
    pub(crate) submits: Submits,
    /// The idempotency keys, with which resubmitting a task returns the existing task.
    pub(crate) keys: KeyTable,
    /// For each outcome whose stdout and stderr were moved out of memory, the file that holds them.
    pub(crate) packed_streams: BTreeMap<TaskId, Digest>,
    /// The time windows in which hosts are drained.
    pub drains: Vec<DrainWindow>,
    /// The sites that have connected at some time, unless a user has removed them.
    pub known_sites: BTreeSet<String>,
    /// Tasks accepted since the journal began.
    pub submitted: u64,
    /// The number of delivered outcomes.
    pub delivered: u64,
    /// The last template number that was used or skipped.
    pub template_count: u32,
    /// The estimated size of the open tasks and the templates, in bytes.
    pub(crate) open_weight: usize,
    /// The number of references to each file by open tasks, templates and undelivered outcomes.
    references: BTreeMap<Digest, u32>,
    /// Files that lost their last reference since the last `take_unreferenced`.
    unreferenced: Vec<Digest>,
    /// Templates that lost their last reference since the last `take_unused_templates`.
    unused_templates: Vec<TemplateId>,
}

/// A task without an outcome. This is part of the journal format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTask {
    /// The template that the task shares with other tasks.
    pub template: TemplateId,
    /// The task-specific part of the description.
    pub body: TaskBody,
}

/// A template, and how many tasks and sessions use it.
#[derive(Debug, PartialEq, Eq)]
pub struct SharedTemplate {
    /// The settings that the tasks share.
    pub template: Arc<Template>,
    ref_count: u64,
}

/// An output that stays at its site. This is part of the journal format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteOutput {
    /// The foreman that keeps the file. If the master keeps the file itself, this is the master or
    /// the worker that produced the file.
    pub holder: Peer,
    /// The file size.
    pub bytes: u64,
}

/// The last submit of a client session. This is part of the journal format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The submit's sequence number within the session.
    pub sequence: u64,
    /// The number of the submit's first task.
    pub first: TaskId,
    /// How many tasks the submit had.
    pub count: u32,
    /// The submit's template, which is kept for the next submit until the session ends.
    pub template: TemplateId,
    /// The total count of submitted tasks when the session was last used, for LRU eviction.
    pub last_used: u64,
}

/// When `submitters` has this many task ranges, the ranges that are no longer needed are pruned.
const SUBMITTERS_MAX: usize = 1_024;

impl DurableState {
    /// Builds the state by applying `events` in order.
    pub fn of(events: &[MasterEvent]) -> DurableState {
        let mut state = DurableState::default();
        events.iter().for_each(|event| state.apply(event));
        state
    }

    /// Applies an event. This is deterministic, so replaying the journal rebuilds the same state.
    pub fn apply(&mut self, event: &MasterEvent) {
        match event {
            MasterEvent::Opened(opened) => self.begin_epoch(*opened),
            MasterEvent::NewIncarnation(new) => self.begin_incarnation(*new),
            MasterEvent::EpochRaised(epoch) => self.advance_epoch(*epoch, 0),
            MasterEvent::TemplatesNumbered(count) => self.template_count = *count,
            MasterEvent::SessionsEnded(ended) => ended.iter().for_each(|id| self.end_session(*id)),
            MasterEvent::Submitted(submitted) => self.submit(submitted),
            MasterEvent::Accounted(outcomes) => {
                outcomes.iter().for_each(|outcome| self.apply_outcome(outcome));
            }
            MasterEvent::Delivered(tasks) => tasks.iter().for_each(|task| self.deliver(*task)),
            MasterEvent::Leased(peer) => drop(self.lessees.insert(peer.clone())),
            MasterEvent::Cleared(peer) => drop(self.lessees.remove(peer)),
            MasterEvent::Reserved(peer, attempts) => self.reserves.add(peer, attempts),
            MasterEvent::Unreserved(tasks) => self.reserves.remove(tasks),
            MasterEvent::Kept(peer, files) => self.keep_at_site(peer, files),
            MasterEvent::Freed(files) => files.iter().for_each(|digest| {
                self.site_outputs.remove(digest);
                self.data_paths.remove(digest);
                self.data_sites.remove(digest);
                self.lineage.free(*digest);
            }),
            MasterEvent::Restored(part) => self.restore(part),
            MasterEvent::SubmittedBy(first, last, name) => self.add_submitter(*first, *last, name),
            MasterEvent::StreamsPacked(digest, tasks) => self.strip_streams(*digest, tasks),
            MasterEvent::SiteLinked(site) => drop(self.known_sites.insert(site.clone())),
            MasterEvent::Updated(moved) => self.move_tasks(moved),
            MasterEvent::Held(ranges) => self.held.extend(ranges.iter().copied()),
            MasterEvent::LaterTasksUpdated(session, later) => {
                self.later_tasks.insert(*session, later.clone());
            }
            MasterEvent::Released(ranges) => self.release_holds(ranges),
            MasterEvent::Used(rows) => self.usage.apply(rows),
            MasterEvent::Overlapped(task) => self.add_overlapped(*task),
            MasterEvent::OutputsLost(files) => {
                files.iter().for_each(|(task, digest)| self.lose_output(*task, *digest));
            }
            MasterEvent::SiteForgotten(site) => drop(self.known_sites.remove(site)),
            MasterEvent::Drained(windows) => self.drains.clone_from(windows),
            MasterEvent::Received(task, received) => self.receive_inputs(*task, received),
            MasterEvent::LeasedAhead(leased) => self.lease_ahead(leased),
            MasterEvent::Checkpointed(task, checkpoint) => self.set_checkpoint(*task, checkpoint),
            MasterEvent::AttemptFailed(task, attempt_no) => self.count_failure(*task, *attempt_no),
            MasterEvent::Outdated(task, last) => drop(self.outdated.insert(*task, *last)),
            MasterEvent::Amended(amended) => self.amend(amended),
            MasterEvent::OutputsDropped(tasks) => {
                tasks.iter().for_each(|task| self.drop_outputs(*task))
            }
            MasterEvent::KeysReclaimed(tasks) => {
                tasks.iter().for_each(|task| self.reclaim_key(*task))
            }
            MasterEvent::KeysReleased(tasks) => {
                tasks.iter().for_each(|task| drop(self.release_key(*task)))
            }
            MasterEvent::DataRead(digest, path) => {
                drop(self.data_paths.insert(*digest, path.clone()))
            }
            MasterEvent::DataSite(file, site) => drop(self.data_sites.insert(*file, site.clone())),
            MasterEvent::Ready(tasks) => tasks.iter().for_each(|task| self.make_ready(*task)),
            MasterEvent::Retried(tasks) => {
                tasks.iter().for_each(|(task, new)| self.retry(*task, *new));
            }
            MasterEvent::Dropped(tasks) => {
                for task in tasks {
                    let dropped = self.failed.take(*task, None);
                    dropped.iter().for_each(|task| self.release_failed(task));
                }
            }
        }
    }

    /// Returns the number of tasks that have an outcome.
    pub fn accounted(&self) -> u64 {
        self.delivered + self.undelivered.len() as u64
    }

    /// Returns the names of the sites that hold tasks to start while the master is unreachable.
    pub fn sites_with_reserve(&self) -> BTreeSet<String> {
        self.reserves.iter().map(|(_, entry)| entry.holder.site.clone()).collect()
    }

    /// Returns the number and the estimated memory use of the open tasks.
    pub fn open_size(&self) -> QueueSize {
        QueueSize::of(self.open.len() as u64, self.open_weight as u64)
    }

    /// Returns a task's identifier across all masters. This is unrelated to idempotency keys.
    pub(crate) fn key(&self, task: TaskId) -> TaskKey {
        TaskKey { master: self.master, task }
    }

    pub(crate) fn attempt(&self, task: TaskId, attempt_no: AttemptNo) -> AttemptId {
        AttemptId { key: self.key(task), attempt_no }
    }

    /// Returns an open task with its template.
    pub(crate) fn task_with_template(&self, task: TaskId) -> Option<(&Template, &OpenTask)> {
        let open = self.open.get(&task)?;
        Some((&self.templates.get(&open.template)?.template, open))
    }

    /// Returns the run time saved in an open task's checkpoint.
    pub(crate) fn saved_time(&self, task: TaskId) -> Span {
        let open = self.open.get(&task);
        open.map_or(Span::ZERO, |open| open.body.saved_time())
    }

    /// Returns the inputs of an open task, including its template's inputs.
    pub fn inputs(&self, task: TaskId) -> impl Iterator<Item = &InputFile> {
        let open = self.open.get(&task);
        let shared = open.and_then(|open| self.templates.get(&open.template));
        let shared = shared.into_iter().flat_map(|shared| shared.template.files());
        shared.chain(open.into_iter().flat_map(|open| open.body.files()))
    }

    /// Returns whether a file is needed by an open or failed task, a template, an undelivered
    /// outcome, or a task that may be rerun to recompute its outputs.
    pub fn is_referenced(&self, digest: Digest) -> bool {
        self.references.contains_key(&digest) || self.lineage.needs(digest)
    }

    /// Returns the number of references to a file by open tasks, templates and undelivered outcomes.
    pub fn reference_count(&self, digest: Digest) -> u32 {
        self.references.get(&digest).copied().unwrap_or_default()
    }

    /// Takes the files that have lost their last reference; each is returned once.
    pub fn take_unreferenced(&mut self) -> Vec<Digest> {
        let references = &self.references;
        let mut unreferenced = std::mem::take(&mut self.unreferenced);
        // Skip files that a later event has referenced again.
        unreferenced.retain(|digest| !references.contains_key(digest));
        unreferenced
    }

    /// Takes the templates that have lost their last reference; each is returned once.
    pub fn take_unused_templates(&mut self) -> Vec<TemplateId> {
        std::mem::take(&mut self.unused_templates)
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check(&self) {
        let accounted = self.accounted();
        assert_eq!(
            self.submitted,
            self.open.len() as u64 + accounted,
            "submitted = open + accounted"
        );
        for task in self.open.values() {
            assert!(self.templates.contains_key(&task.template), "an open task's template is kept");
        }
        assert!(
            self.open.keys().all(|task| !self.undelivered.contains_key(&task)),
            "an open task has no outcome"
        );
    }

    fn submit(&mut self, submitted: &Submitted) {
        let Submitted { session, sequence, template, contents, first, tasks, part, keys } =
            submitted;
        if let Some(contents) = contents {
            self.template_count = template.0;
            self.add_template(*template, contents);
        }
        for (task, body) in (first.0..).map(TaskId).zip(tasks) {
            let template = *template;
            let body = body.clone();
            self.add_task(task, OpenTask { template, body });
        }
        self.count_new_tasks(tasks.len() as u64);
        if let Some(part) = part {
            self.add_to_submit(*template, *first, tasks.len() as u64, part);
        }
        for (task, key) in (first.0..).map(TaskId).zip(keys) {
            let entry = KeyEntry {
                person: self.submitters.of(task).map(str::to_owned),
                key: *key,
                inputs: None,
                held: None,
            };
            let directory = self
                .task_with_template(task)
                .and_then(|(template, _)| super::key_table::directory_of(template));
            if let Some(earlier) = self.keys.find_replaced(entry.person.as_deref(), key, directory)
            {
                self.release_key(earlier);
            }
            self.keys.directories.extend(directory.map(|directory| (task, directory)));
            self.bind_key(task, entry);
        }
        // The master submitted this task itself, to recompute lost outputs. `sequence` then holds
        // the number of the task that is rerun.
        if *session == RECOMPUTE_SESSION {
            self.add_template_refs(*template, tasks.len() as u64);
            return self.lineage.begin_recomputation(*first, TaskId(*sequence), tasks);
        }
        // The `+ 1` is the session's own reference. Add it before releasing the session's previous
        // submit, which may hold the only other reference to the same template.
        self.add_template_refs(*template, tasks.len() as u64 + 1);
        let update = self.update_of_new_tasks(*session, &self.templates[template].template);
        if update.is_some_and(|later| later.is_held) && !tasks.is_empty() {
            self.held.insert_range((*first, TaskId(first.0 + tasks.len() as u64 - 1)));
        }
        // One submit may span several records, so merge those with the same sequence number.
        let same_submit =
            self.sessions.get(session).filter(|previous| previous.sequence == *sequence);
        let count = u32::try_from(tasks.len()).unwrap_or(u32::MAX);
        let last_submit = Session {
            sequence: *sequence,
            first: same_submit.map_or(*first, |previous| previous.first),
            count: same_submit.map_or(count, |previous| previous.count.saturating_add(count)),
            template: *template,
            last_used: self.submitted,
        };
        self.remove_session(*session);
        self.sessions.insert(*session, last_submit);
        if self.sessions.len() > SESSIONS_MAX {
            self.drop_oldest_session();
        }
    }

    fn add_submitter(&mut self, first: TaskId, last: TaskId, name: &str) {
        if self.submitters.len() >= SUBMITTERS_MAX {
            let open = self.open.keys().next();
            let failed = self.failed.iter().next().map(|(task, _)| task);
            // Later tasks may read cached outputs and site outputs, so their submitters are kept
            // too.
            let cached = self.output_cache.first_task();
            let first_producer = self.lineage.first_maker();
            let oldest =
                [open, self.undelivered.by_task().keys().next(), failed, cached, first_producer];
            let oldest = oldest.into_iter().flatten().min();
            self.submitters.forget_before(oldest.unwrap_or(first));
        }
        self.submitters.add(first, last, name);
    }

    fn keep_at_site(&mut self, peer: &Peer, files: &[FileRef]) {
        for file in files {
            let output = SiteOutput { holder: peer.clone(), bytes: file.bytes };
            self.lineage.note_kept(file.digest);
            let replaced = self.site_outputs.insert(file.digest, output);
            // Record the previous holder's copy as redundant. Skip this if the file moved to the
            // master, because the site is then connected and is told immediately.
            let surplus_copy = replaced
                .filter(|_| peer.role != muster_proto::peer::Role::Master)
                .map(|output| (output.holder, file.digest));
            self.surplus_copies.extend(surplus_copy);
            self.surplus_copies.remove(&(peer.clone(), file.digest));
        }
    }

    fn count_new_tasks(&mut self, count: u64) {
        self.submitted += count;
        let last = TaskId(self.numbering.last_used.0 + count);
        self.numbering.issue_up_to(last, self.epoch);
    }

    /// Releases the template of a session, unless the session has already ended.
    fn end_session(&mut self, id: u64) {
        if let Some(session) = self.sessions.get(&id)
            && self.ended_sessions.insert(id)
        {
            self.remove_template_ref(session.template);
        }
    }

    fn remove_session(&mut self, id: u64) {
        self.end_session(id);
        self.ended_sessions.remove(&id);
        self.sessions.remove(&id);
    }

    /// Adds a template with a reference count of zero.
    pub(crate) fn add_template(&mut self, id: TemplateId, template: &Arc<Template>) {
        self.add_references(template.files());
        self.open_weight += template.weight();
        self.failure_counts.add_template(template);
        let template = Arc::clone(template);
        self.templates.insert(id, SharedTemplate { template, ref_count: 0 });
    }

    /// Adds an open task. The caller counts the task's reference to its template.
    pub(crate) fn add_task(&mut self, task: TaskId, open: OpenTask) {
        self.add_references(open.body.files());
        self.open_weight += open.body.weight();
        self.destinations.add(&open.body);
        if let Some(lease) = open.body.lease_ahead() {
            self.successors.extend(lease.awaited.iter().map(|awaited| (*awaited, task)));
        }
        self.open.insert(task, open);
    }

    fn drop_oldest_session(&mut self) {
        let oldest =
            self.sessions.iter().min_by_key(|(_, session)| session.last_used).map(|(id, _)| *id);
        if let Some(oldest) = oldest {
            self.remove_session(oldest);
            self.later_tasks.remove(&oldest);
        }
    }

    fn apply_outcome(&mut self, outcome: &Outcome) {
        if outcome.is_done() {
            self.note_key_inputs(outcome.task);
        }
        self.fan_ins.forget(outcome.task);
        let Some(open_task) = self.open.remove(&outcome.task) else {
            return;
        };
        self.open_weight -= open_task.body.weight();
        self.destinations.remove(&open_task.body);
        self.outdated.remove(&outcome.task);
        self.held.remove(outcome.task);
        self.reserves.remove(&[outcome.task]);
        if !self.successors.is_empty() {
            self.forget_predecessors(outcome.task, open_task.body.lease_ahead());
            self.update_successor_bases(outcome);
        }
        let is_failed = !outcome.is_done() && !outcome.is_cancelled();
        let retryable = task_to_retry(&open_task, outcome);
        self.remove_references(open_task.body.files());
        let shared = &self.templates[&open_task.template];
        let output_dir =
            open_task.body.output_dir.as_ref().or(shared.template.output_dir.as_ref()).cloned();
        if let Some(mixed) = &outcome.mixed_input {
            self.recomputed.add_reader(**mixed);
        }
        // If this task is a recomputation, `producer` is the user's task that it reruns.
        let producer = open_task.body.progress.as_ref().and_then(|progress| progress.recomputes);
        if is_failed && producer.is_none() {
            self.failure_counts.add_failure(&shared.template);
        }
        let is_batch_job = shared.template.batch_job.is_some();
        let mut body = without_attempts(open_task.body);
        // Drop the destinations, so that a recomputation does not overwrite files in site storage.
        body.destinations.clear();
        let is_kept = |digest: &Digest| self.site_outputs.contains_key(digest);
        // The lineage returns `Some` only for a recomputation.
        if let Some(changed) = self.lineage.record_outcome(outcome, &shared.template, body, is_kept)
        {
            self.abandon_lost_outputs(producer, changed);
            // Count a recomputation as delivered, because no user is waiting for it.
            self.delivered += 1;
        } else {
            self.keep_outcome(Outcome { output_dir, ..outcome.clone() });
            if let Some(retryable) = retryable {
                self.keep_failed(outcome.task, retryable);
            }
            // No user collects the outcome of an `sbatch` job. Mark it as delivered in this same
            // event, because a crash could lose a separate delivery record.
            if is_batch_job {
                self.deliver(outcome.task);
            }
        }
        // Release the template last, because `keep_failed` above may still need it.
        self.remove_template_ref(open_task.template);
    }

    fn add_overlapped(&mut self, task: TaskId) {
        self.overlapped.insert(task);
        if self.overlapped.len() > muster_proto::limits::OVERLAPPED_TASKS_MAX {
            self.overlapped.pop_first();
        }
    }

    /// Gives up the lost outputs that a recomputation did not reproduce. A site that reconnects
    /// with these outputs deletes them.
    fn abandon_lost_outputs(&mut self, producer: Option<TaskId>, changed: crate::Recomputed) {
        for digest in &changed.lost {
            let copy = self.site_outputs.remove(digest).map(|output| (output.holder, *digest));
            self.surplus_copies.extend(copy);
        }
        if let Some(producer) = producer.filter(|_| !changed.lost.is_empty()) {
            self.recomputed.add(producer, changed);
        }
    }

    /// Keeps an outcome and its files until it is delivered.
    pub(crate) fn keep_outcome(&mut self, outcome: Outcome) {
        for_each_file(&outcome, |digest| self.add_reference(digest));
        self.unsuccessful.add((outcome.task, outcome.task), state_of(&outcome));
        self.undelivered.insert(outcome);
    }

    /// Keeps a failed task and its inputs, so that it can run again.
    pub(crate) fn keep_failed(&mut self, task: TaskId, failed: OpenTask) {
        self.add_references(failed.body.files());
        self.add_template_refs(failed.template, 1);
        if self.end_state(task) != KnownState::Cancelled {
            self.unsuccessful.add((task, task), KnownState::Failed);
        }
        let dropped = self.failed.add(task, failed);
        dropped.iter().for_each(|task| self.release_failed(task));
    }

    /// Reopens a failed task under the number `new`. If `new` is already in use, a user has
    /// submitted that task as the replacement, and the failed task is only released.
    fn retry(&mut self, task: TaskId, new: TaskId) {
        self.overlapped.remove(&task);
        match self.failed.take(task, Some(new)) {
            // The new task takes over the references of the failed one.
            Some(failed) if new > self.numbering.last_used => {
                if let Some(name) = self.submitters.of(task).map(str::to_owned) {
                    self.submitters.add(new, new, &name);
                }
                self.count_new_tasks(1);
                self.submits.add_retry(task, new);
                self.failure_counts.reset(&self.templates[&failed.template].template);
                self.open_weight += failed.body.weight();
                self.destinations.add(&failed.body);
                self.open.insert(new, failed);
                self.drop_checkpoint(new);
                if let Some(entry) = self.release_key(task) {
                    self.bind_key(new, entry);
                }
                self.wait_for_retries(task, new);
            }
            Some(failed) => self.release_failed(&failed),
            None => {}
        }
    }

    /// Releases a failed task's template and inputs when it is no longer kept for a retry.
    pub(crate) fn release_failed(&mut self, task: &OpenTask) {
        self.remove_references(task.body.files());
        self.remove_template_ref(task.template);
    }

    fn deliver(&mut self, task: TaskId) {
        if let Some(outcome) = self.undelivered.remove(&task) {
            self.delivered += 1;
            if let OutcomeKind::Ran { ran, .. } = &outcome.kind
                && !ran.outputs.is_empty()
                && ran.result.is_ok()
            {
                self.cache_outputs(task, &ran.outputs);
            }
            self.hold_for_key(&outcome);
            self.release_pack(task);
            for_each_file(&outcome, |digest| self.remove_reference(digest));
        }
    }

    pub(crate) fn add_template_refs(&mut self, template: TemplateId, count: u64) {
        if let Some(shared) = self.templates.get_mut(&template) {
            shared.ref_count += count;
        }
    }

    pub(super) fn remove_template_ref(&mut self, template: TemplateId) {
        let Some(shared) = self.templates.get_mut(&template) else {
            return;
        };
        shared.ref_count -= 1;
        if shared.ref_count == 0
            && let Some(shared) = self.templates.remove(&template)
        {
            self.remove_references(shared.template.files());
            self.open_weight -= shared.template.weight();
            self.unused_templates.push(template);
            self.failure_counts.remove_template(&shared.template);
        }
    }

    pub(crate) fn add_references<'a>(&mut self, inputs: impl IntoIterator<Item = &'a InputFile>) {
        for input in inputs {
            self.add_reference(input.file.digest);
        }
    }

    pub(crate) fn remove_references<'a>(
        &mut self,
        inputs: impl IntoIterator<Item = &'a InputFile>,
    ) {
        for input in inputs {
            self.remove_reference(input.file.digest);
        }
    }

    pub(crate) fn add_reference(&mut self, digest: Digest) {
        *self.references.entry(digest).or_default() += 1;
    }

    pub(crate) fn remove_reference(&mut self, digest: Digest) {
        if let Some(count) = self.references.get_mut(&digest) {
            *count -= 1;
            if *count == 0 {
                self.references.remove(&digest);
                self.unreferenced.push(digest);
            }
        }
    }
}

/// Returns what a retry would run, if the task has failed or was cancelled with a checkpoint.
fn task_to_retry(task: &OpenTask, outcome: &Outcome) -> Option<OpenTask> {
    let saved = task.body.checkpoint().filter(|saved| saved.is_final);
    if outcome.is_done() || outcome.is_cancelled() && saved.is_none() {
        return None;
    }
    let mut body = without_attempts(task.body.clone());
    if let Some(progress) = &mut body.progress {
        progress.checkpoint = saved.cloned();
    }
    Some(OpenTask { template: task.template, body })
}

/// Visits the files of an outcome.
pub(crate) fn for_each_file(outcome: &Outcome, visit: impl FnMut(Digest)) {
    if let Some(ran) = outcome.run_result() {
        ran.files().map(|file| file.digest).for_each(visit);
    }
}

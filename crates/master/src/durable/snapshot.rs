//! Encodes the durable state as a few records, which replace the journal during compaction.
//!
//! Derived data, such as the reference counts of files, is not written. Long lists are split into
//! records of bounded size with `cut`, which takes each item's weight.

use std::borrow::Cow;
use std::sync::Arc;

use muster_proto::batch::{cut, cut_lazily};
use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::machine::RecordedState;
use muster_proto::numbering::Numbering;
use muster_proto::outcome::{Outcome, ReturnedFile};
use muster_proto::task::Template;
use muster_proto::task_set::TaskRange;
use muster_proto::usage::UsageRow;
use muster_proto::wire::KnownState;
use muster_proto::{Digest, Epoch, MasterId, Peer, TaskId, TemplateId};
use serde::{Deserialize, Serialize};

use crate::durable::key_table::KeyEntry;
use crate::durable::lineage::MadeOutputs;
use crate::users::submit_table::SavedSubmit;
use crate::{DurableState, MasterEvent, OpenTask, Recomputed, Session, SiteOutput, StartHistory};

/// One record of a snapshot. Applying all parts in order to an empty state restores the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatePart {
    /// The first part: the master's identity and its task counts.
    Counters(Counters),
    /// The templates that later parts refer to.
    Templates(Vec<(TemplateId, Arc<Template>)>),
    /// Tasks without an outcome.
    Open(Vec<(TaskId, OpenTask)>),
    /// Outcomes that have not been delivered.
    Undelivered(Vec<Outcome>),
    /// Failed tasks that can run again.
    Failed(Vec<(TaskId, OpenTask)>),
    /// The `(old, new)` numbers of failed tasks that were retried.
    Retried(Vec<(TaskId, TaskId)>),
    /// The last submit of each recent client session, by session id.
    Sessions(Vec<(u64, Session)>),
    /// Site outputs.
    SiteOutputs(Vec<(Digest, SiteOutput)>),
    /// Redundant copies of site outputs, which their holders must delete.
    SurplusCopies(Vec<(Peer, Digest)>),
    /// The tasks that made site outputs, grouped by template.
    Makers(Arc<Template>, Vec<(TaskId, MadeOutputs)>),
    /// Recomputing tasks, each with the outputs that it recomputes.
    Recomputing(Vec<(TaskId, Vec<Digest>)>),
    /// Keeps the numbers of the later variants, which the encoding derives from their positions.
    Unused(Never),
    /// The task numbers that have been issued, and the history of the master's starts. If this part
    /// is absent, task numbers are consecutive.
    Identity(Numbering, StartHistory),
    /// Tasks whose inputs could still change when the master was started from a copy of its state,
    /// such as a backup.
    DependentInCopy(Vec<TaskRange>),
    /// Ended tasks that are not known to have succeeded.
    Ends(Vec<(TaskRange, KnownState)>),
    /// A group of tasks that were submitted together. A large group takes several parts.
    Submit(SavedSubmit),
    /// The outputs of delivered tasks.
    CachedOutputs(Vec<(TaskId, Vec<ReturnedFile>)>),
    /// The first task that read each site output.
    Readers(Vec<(Digest, TaskId)>),
    /// Outputs that were recomputed with different contents.
    Recomputed(TaskId, Recomputed),
    /// The idempotency keys of tasks.
    Keys(Vec<(TaskId, KeyEntry)>),
    /// For each task with a key, a hash of the directory from which it was submitted.
    KeyDirectories(Vec<(TaskId, u64)>),
    /// A successful task whose files may be corrupt, because two of its attempts ran in the same
    /// directory at once.
    Overlapped(TaskId),
    /// A command's `--max-fails` limit, and how many of the command's tasks have failed.
    Failures(muster_proto::task::FailureLimit, u64),
}

/// A type without values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Never {}

/// The counters of a durable state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The master's id.
    pub master: MasterId,
    /// The number of the master's last start.
    pub epoch: Epoch,
    /// The number of accepted tasks.
    pub submitted: u64,
    /// The number of delivered outcomes.
    pub delivered: u64,
    /// The last template number that was used or skipped.
    pub template_count: u32,
}

impl RecordedState for DurableState {
    type Record = MasterEvent;

    fn apply(&mut self, event: &MasterEvent) {
        DurableState::apply(self, event);
    }

    fn to_records(&self) -> Vec<MasterEvent> {
        self.snapshot_records().collect()
    }

    fn visit_records(&self, visit: impl FnMut(MasterEvent)) {
        self.snapshot_records().for_each(visit);
    }
}

impl DurableState {
    /// Returns the records of the whole state, in the order in which they must be applied.
    fn snapshot_records(&self) -> impl Iterator<Item = MasterEvent> {
        // The order is `first_parts`, the tasks, `last_parts`. The tasks are in neither list,
        // because that would copy all of them at once.
        let mut first_parts = vec![StatePart::Counters(Counters {
            master: self.master,
            epoch: self.epoch,
            submitted: self.submitted,
            delivered: self.delivered,
            template_count: self.template_count,
        })];
        first_parts.push(StatePart::Identity(self.numbering.clone(), self.starts.clone()));
        let batches = cut(self.dependent_in_copy.ranges(), |_| ITEM_BYTES).into_iter();
        first_parts.extend(batches.map(StatePart::DependentInCopy));
        let ends = self.unsuccessful.parts_of((TaskId(1), TaskId(u64::MAX)));
        first_parts.extend(cut(ends, |_| ITEM_BYTES).into_iter().map(StatePart::Ends));
        let templates = self.templates.iter();
        let templates = templates.map(|(id, shared)| (*id, Arc::clone(&shared.template)));
        let batches = cut(templates, |(_, template)| template.weight() + ITEM_BYTES);
        first_parts.extend(batches.into_iter().map(StatePart::Templates));
        let mut last_parts = Vec::new();
        let batches = cut(self.failed.retried(), |_| ITEM_BYTES).into_iter();
        last_parts.extend(batches.map(StatePart::Retried));
        let sessions = self.sessions.iter().map(|(id, session)| (*id, *session));
        let batches = cut(sessions, |_| ITEM_BYTES).into_iter();
        last_parts.extend(batches.map(StatePart::Sessions));
        let outputs = self.site_outputs.iter();
        let outputs = outputs.map(|(digest, output)| (*digest, output.clone()));
        let batches = cut(outputs, |_| OUTPUT_BYTES).into_iter();
        last_parts.extend(batches.map(StatePart::SiteOutputs));
        let batches = cut(self.surplus_copies.iter().cloned(), |_| OUTPUT_BYTES).into_iter();
        last_parts.extend(batches.map(StatePart::SurplusCopies));
        self.lineage.add_to_snapshot(&mut last_parts);
        last_parts.extend(self.submits.save().map(StatePart::Submit));
        self.add_output_parts(&mut last_parts);
        let submitters = { self.submitters.iter() }
            .map(|range| MasterEvent::SubmittedBy(range.first, range.last, range.submitter));
        let drained = (!self.drains.is_empty()).then(|| MasterEvent::Drained(self.drains.clone()));
        let ended_sessions = cut(self.ended_sessions.iter().copied(), |_| ITEM_BYTES).into_iter();
        let lease_holders = self.lessees.iter().cloned().map(MasterEvent::Leased);
        let parts = first_parts.into_iter().chain(self.task_parts());
        parts
            .chain(last_parts)
            .map(MasterEvent::Restored)
            .chain(self.control_records().chain(submitters))
            .chain(ended_sessions.map(MasterEvent::SessionsEnded))
            .chain(self.data_records().chain(self.pack_records()))
            .chain(self.outdated.iter().map(|(task, last)| MasterEvent::Outdated(*task, *last)))
            .chain(drained)
            .chain(self.known_sites.iter().cloned().map(MasterEvent::SiteLinked))
            .chain(lease_holders.chain(self.reserves.to_records()))
    }

    /// Returns the tasks and outcomes. They are most of the state, so only one batch of them is
    /// copied at a time.
    fn task_parts(&self) -> impl Iterator<Item = StatePart> {
        let task_weight = |(_, task): &(TaskId, OpenTask)| task.body.weight() + ITEM_BYTES;
        let open = self.open.iter().map(|(task, open)| (task, open.clone()));
        let failed = self.failed.iter().map(|(task, open)| (task, open.clone()));
        let outcomes = self.undelivered.values().map(Cow::into_owned);
        // The outcomes in `packed_streams`, whose stdout and stderr were moved to a file, are kept
        // encoded in memory. Copying one into a batch decodes it, which makes it several times
        // larger. So raise their weight until at most 512 fit in a batch.
        let outcome_weight = |outcome: &Outcome| {
            if self.packed_streams.contains_key(&outcome.task) {
                outcome.weight().max(BODY_BYTES_MAX / 512)
            } else {
                outcome.weight()
            }
        };
        cut_lazily(open, task_weight)
            .map(StatePart::Open)
            .chain(cut_lazily(failed, task_weight).map(StatePart::Failed))
            .chain(cut_lazily(outcomes, outcome_weight).map(StatePart::Undelivered))
    }

    /// Returns the records of the failure counts, the tasks on hold, and the CPU usage.
    fn control_records(&self) -> impl Iterator<Item = MasterEvent> {
        let failures = self
            .failure_counts
            .failed
            .iter()
            .map(|(limit, count)| MasterEvent::Restored(StatePart::Failures(*limit, *count)));
        let held = cut(self.held.ranges(), |_| ITEM_BYTES).into_iter().map(MasterEvent::Held);
        let later_tasks = (self.later_tasks.iter())
            .map(|(session, later)| MasterEvent::LaterTasksUpdated(*session, later.clone()));
        failures
            .chain(held)
            .chain(later_tasks)
            .chain(UsageRow::cut(self.usage.rows()).into_iter().map(MasterEvent::Used))
    }

    /// Returns the records of the files that sites have read from their data directories.
    fn data_records(&self) -> impl Iterator<Item = MasterEvent> {
        let paths = self.data_paths.iter();
        let sites = self.data_sites.iter();
        let paths = paths.map(|(digest, path)| MasterEvent::DataRead(*digest, path.clone()));
        paths.chain(sites.map(|(digest, site)| MasterEvent::DataSite(*digest, site.clone())))
    }

    /// Restores one part of a snapshot.
    pub(crate) fn restore(&mut self, part: &StatePart) {
        match part {
            StatePart::Counters(counters) => self.restore_counters(*counters),
            StatePart::Identity(numbering, starts) => {
                (self.numbering, self.starts) = (numbering.clone(), starts.clone());
            }
            StatePart::CachedOutputs(tasks) => {
                tasks.iter().for_each(|(task, outputs)| self.cache_outputs(*task, outputs))
            }
            StatePart::Readers(readers) => self.lineage.first_readers.extend(readers.clone()),
            StatePart::Failures(limit, count) => self.failure_counts.restore(*limit, *count),
            StatePart::Overlapped(task) => drop(self.overlapped.insert(*task)),
            StatePart::Recomputed(task, changed) => self.recomputed.add(*task, changed.clone()),
            StatePart::Keys(keys) => {
                keys.iter().for_each(|(task, entry)| self.bind_key(*task, entry.clone()))
            }
            StatePart::KeyDirectories(tasks) => self.keys.directories.extend(tasks.iter().copied()),
            StatePart::Submit(saved) => self.submits.restore(saved),
            StatePart::DependentInCopy(tasks) => self.dependent_in_copy.extend(tasks.clone()),
            StatePart::Ends(ends) => {
                for (range, state) in ends {
                    self.unsuccessful.add(*range, *state);
                }
            }
            StatePart::Templates(templates) => {
                for (id, template) in templates {
                    self.add_template(*id, template);
                }
            }
            StatePart::Open(tasks) => {
                for (task, open) in tasks {
                    // Count the task's reference to its template.
                    self.add_template_refs(open.template, 1);
                    self.add_task(*task, open.clone());
                }
            }
            StatePart::Failed(tasks) => {
                for (task, failed) in tasks {
                    self.keep_failed(*task, failed.clone());
                }
            }
            StatePart::Undelivered(outcomes) => {
                outcomes.iter().for_each(|outcome| self.keep_outcome(outcome.clone()));
            }
            StatePart::Retried(tasks) => {
                for (task, new) in tasks {
                    self.failed.take(*task, Some(*new));
                }
            }
            StatePart::Sessions(sessions) => {
                for (id, session) in sessions {
                    self.add_template_refs(session.template, 1);
                    self.sessions.insert(*id, *session);
                }
            }
            StatePart::SiteOutputs(outputs) => self.site_outputs.extend(outputs.iter().cloned()),
            StatePart::SurplusCopies(copies) => self.surplus_copies.extend(copies.iter().cloned()),
            StatePart::Makers(template, makers) => self.restore_makers(template, makers),
            StatePart::Unused(never) => match *never {},
            StatePart::Recomputing(tasks) => {
                for (task, outputs) in tasks {
                    self.lineage.restore_recomputing(*task, outputs);
                }
            }
        }
    }

    /// Appends the delivered outputs, the keys and the recomputed outputs to a snapshot.
    fn add_output_parts(&self, parts: &mut Vec<StatePart>) {
        let cached = self.output_cache.iter().map(|(task, outputs)| (task, outputs.to_vec()));
        let batches = cut(cached, |(_, outputs)| {
            outputs.iter().map(|output| output.name.as_str().len() + 2 * ITEM_BYTES).sum()
        });
        parts.extend(batches.into_iter().map(StatePart::CachedOutputs));
        let keys = self.keys.iter().map(|(task, entry)| (task, entry.clone()));
        let weight = |(_, entry): &(TaskId, KeyEntry)| {
            entry.held.as_ref().map_or(0, Outcome::weight) + OUTPUT_BYTES
        };
        parts.extend(cut(keys, weight).into_iter().map(StatePart::Keys));
        let directories = self.keys.directories.iter().map(|(task, directory)| (*task, *directory));
        parts.extend(cut(directories, |_| ITEM_BYTES).into_iter().map(StatePart::KeyDirectories));
        parts.extend(self.overlapped.iter().copied().map(StatePart::Overlapped));
        parts.extend(
            self.recomputed
                .0
                .iter()
                .map(|(task, changed)| StatePart::Recomputed(*task, changed.clone())),
        );
    }

    fn restore_makers(&mut self, template: &Arc<Template>, makers: &[(TaskId, MadeOutputs)]) {
        for (task, maker) in makers {
            self.lineage.restore_maker(*task, template, maker);
            let is_kept = |digest: &&Digest| self.site_outputs.contains_key(digest);
            for digest in maker.outputs.iter().filter(|digest| !is_kept(digest)) {
                self.lineage.restore_freed(*digest);
            }
        }
    }

    fn restore_counters(&mut self, counters: Counters) {
        (self.master, self.epoch) = (counters.master, counters.epoch);
        (self.submitted, self.delivered) = (counters.submitted, counters.delivered);
        self.template_count = counters.template_count;
        self.numbering = Numbering::consecutive(counters.master, counters.submitted);
    }
}

/// An upper bound on the encoded size of a small entry, such as a task number with a digest.
pub(crate) const ITEM_BYTES: usize = 64;
/// An upper bound on the encoded size of a site output with its holder.
const OUTPUT_BYTES: usize = 256;

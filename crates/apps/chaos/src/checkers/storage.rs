//! Checks outputs that tasks write to a site's storage. The file must be in the storage when its
//! task succeeds, and must not be overwritten afterwards by the same task or an earlier one.

use std::collections::BTreeMap;

use muster_proto::TaskKey;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{DataPlace, FileRef};

use super::{Facts, Findings};
use muster_sim::actor::Observation;
use muster_sim::scripted_task::storage_key;

#[derive(Debug, Default)]
pub(super) struct StorageChecker {
    /// The file that was last written to each place (a path in a site's storage).
    files: BTreeMap<DataPlace, FileRef>,
    /// For each place, the successful task whose output must be there.
    successful_writers: BTreeMap<DataPlace, TaskKey>,
}

impl StorageChecker {
    /// Records a write, and reports it if it wrongly overwrites a successful task's output.
    pub fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        let Observation::DataWritten { place, file, writer } = observation else {
            return;
        };
        let has_changed = self.files.insert((*place).clone(), *file) != Some(*file);
        // Two overwrites are allowed: by a later task (one with a higher ID), or after the master
        // was restored from a backup and so may have forgotten the outcome.
        if let Some(key) = self.successful_writers.get(place)
            && has_changed
            && *writer <= key.task
            && !facts.book.is_restored(key.master)
        {
            findings.add(
                "storage",
                format!("{place} has changed after the outcome of {key}"),
                vec![*key],
            );
        }
    }

    /// Checks that a successful task's outputs are in the storage.
    pub fn check(
        &mut self,
        facts: Facts<'_>,
        key: TaskKey,
        outcome: &Outcome,
        findings: &mut Findings<'_>,
    ) {
        let (OutcomeKind::Ran { ran, .. }, Some(task)) = (&outcome.kind, facts.book.get(key))
        else {
            return;
        };
        // Skip a task that only runs again to recompute a lost output.
        let is_original = task.origin != super::task_book::Origin::Recomputation;
        for destination in
            task.description.body.destinations.iter().filter(|_| ran.result.is_ok() && is_original)
        {
            let place = storage_key(&destination.place);
            let output = ran.outputs.iter().find(|output| output.name == destination.name);
            if !ran.stored_at.contains(destination)
                || self.files.get(&place) != output.map(|output| &output.file)
            {
                findings.add(
                    "storage",
                    format!("{key} has succeeded, and {place} lacks its output"),
                    vec![key],
                );
            }
            self.successful_writers.insert(place, key);
        }
    }
}

//! Handles files of the master's own store that are lost, or cannot be read for now. Only the store
//! can tell the two cases apart, so the master asks it before it gives up a file.

use std::collections::BTreeSet;

use muster_proto::limits::BATCH_MAX;
use muster_proto::machine::{Output, StoreRequest};
use muster_proto::{Digest, TaskId, Time};

use crate::files::site_outputs::is_in_master_store;
use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Asks the store whether it has lost files that users have yet to download, or that keys hold.
    pub(super) fn check_undelivered_files(&self, out: &mut Vec<Effect>) {
        let files = self.state().undelivered_files().chain(self.state().files_of_keys());
        let files = Vec::from_iter(files.map(|(_, digest)| digest));
        if !files.is_empty() {
            out.push(Output::Store(StoreRequest::FindLost(files)));
        }
    }

    /// Handles a request for a file that the store has not found.
    pub(super) fn handle_missed(&mut self, digest: Digest, out: &mut Vec<Effect>) {
        let state = self.journal.state();
        let is_kept_here = is_in_master_store(state, digest);
        if !is_kept_here {
            self.attempts.leases.sites().fetch_output(state, digest, out);
        }
        // An output that stays at a site is not expected in the store. A user may be waiting for
        // another output with the same contents, but that one has a further reference.
        let references_at_site = u32::from(state.site_outputs.contains_key(&digest));
        if is_kept_here || state.reference_count(digest) > references_at_site {
            out.push(Output::Store(StoreRequest::FindLost(vec![digest])));
        }
    }

    /// Records the loss of undelivered outputs, and recomputes those that were kept for other tasks.
    /// A task with a lost input fails when it is started.
    pub(super) fn handle_lost(&mut self, now: Time, digests: Vec<Digest>, out: &mut Vec<Effect>) {
        if digests.is_empty() {
            return;
        }
        let digests = BTreeSet::from_iter(digests);
        let files = self.state().undelivered_files().filter(|(_, digest)| digests.contains(digest));
        for files in Vec::from_iter(files).chunks(BATCH_MAX) {
            self.journal.record(MasterEvent::OutputsLost(files.to_vec()), out);
        }
        // These tasks were delivered, and stay done. A repeated submit runs them again.
        let held = self.state().files_of_keys().filter(|(_, digest)| digests.contains(digest));
        for tasks in
            Vec::from_iter(BTreeSet::from_iter(held.map(|(task, _)| task))).chunks(BATCH_MAX)
        {
            self.journal.record(MasterEvent::KeysReleased(tasks.to_vec()), out);
        }
        for digest in digests {
            if is_in_master_store(self.state(), digest) {
                self.replace_lost_output(now, digest, out);
            }
        }
    }

    /// Withholds the tasks with an input among `digests`, so that they occupy no slots, and releases
    /// the tasks whose inputs can be read again.
    pub(super) fn set_unreadable(&mut self, digests: Vec<Digest>) {
        let state = self.journal.state();
        let is_expected_here = |digest: &Digest| {
            !state.site_outputs.contains_key(digest) || is_in_master_store(state, *digest)
        };
        let unreadable = digests.into_iter().filter(is_expected_here).collect();
        let previous = std::mem::replace(&mut self.attempts.leases.unreadable, unreadable);
        let changed = &previous ^ &self.attempts.leases.unreadable;
        let is_affected =
            |task: &TaskId| state.inputs(*task).any(|input| changed.contains(&input.file.digest));
        for task in state.open.keys().filter(is_affected) {
            self.attempts.apply_task_update(state, task);
        }
        self.attempts.leases.reserves.request_plan();
    }
}

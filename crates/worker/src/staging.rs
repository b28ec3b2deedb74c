//! Staging: fetching an attempt's inputs. While the disk is full, an attempt is parked instead.
//!
//! Usually a new attempt requests its inputs immediately, so that they arrive while other attempts
//! run. On a full disk, attempts that each hold part of their inputs would deadlock.
//! `park_all_but_first` therefore releases the inputs of all but one, and `admit_parked` resumes
//! the others as [`muster_bookkeeping::Admission`] finds space.

use muster_proto::TaskKey;

use crate::attempts::{AttemptStage, StartPosition};
use crate::{Effect, Worker, delete_file};

impl Worker {
    /// Requests the inputs of a new attempt, or parks it while the disk is full.
    pub(crate) fn stage_or_park(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        if !self.admission.is_limited() {
            return self.stage(key, out);
        }
        // Park the attempt even if its inputs would fit, so that it cannot overtake earlier parked
        // attempts.
        self.park(key);
        self.admit_parked(out);
    }

    /// Stages parked attempts in start order, for as long as their inputs fit.
    pub(crate) fn admit_parked(&mut self, out: &mut Vec<Effect>) {
        loop {
            let cache = &self.cache;
            let attempts = &self.attempts;
            let missing_bytes = |position: StartPosition| {
                let attempt = attempts.get(&position.key);
                attempt.map_or(0, |attempt| cache.unpinned_bytes(&attempt.template, &attempt.body))
            };
            let admitted = self.admission.admit_next(cache.bytes_needed(), missing_bytes);
            let Some(position) = admitted else { return };
            self.stage(position.key, out);
        }
    }

    /// Requests an attempt's inputs. Staging finishes immediately if they are all cached.
    fn stage(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        let link = self.link();
        let Some(attempt) = self.attempts.get_mut(&key) else {
            return;
        };
        let template = &attempt.template;
        let body = &attempt.body;
        let missing = self.cache.request_inputs(key, template, body, link, out);
        attempt.stage = AttemptStage::Staging { missing };
        if missing == 0 {
            self.finish_staging(key);
        }
    }

    /// Parks every staging attempt except the first, to free disk space. Returns whether space was
    /// freed or may become free later.
    pub(crate) fn park_all_but_first(&mut self, out: &mut Vec<Effect>) -> bool {
        let mut staging = self.positions(|stage| matches!(stage, AttemptStage::Staging { .. }));
        staging.sort();
        // The first attempt keeps its inputs, so that at least one attempt can make progress.
        let others = staging.split_off(staging.len().min(1));
        let has_freed = self.free_space(&others, out);
        // Space may become free later, when a task ends or the parent acknowledges a result.
        let may_free =
            !self.slots.is_empty() || !self.waiting.is_empty() || !self.results.is_empty();
        has_freed || may_free
    }

    /// Handles a task that found the disk full although no other task was running. Parks all
    /// unstarted attempts except the task `key` itself. Returns whether to retry that task.
    pub(crate) fn park_all_but(&mut self, key: TaskKey, out: &mut Vec<Effect>) -> bool {
        let mut others = self.positions(|stage| {
            matches!(stage, AttemptStage::Staging { .. } | AttemptStage::Waiting)
        });
        others.retain(|position| position.key != key);
        self.free_space(&others, out);
        // The counter wraps to 0 after the last try, which ends the retries.
        self.full_disk_retries = (self.full_disk_retries + 1) % FULL_DISK_RETRIES_MAX;
        self.full_disk_retries > 0
    }

    /// Parks the given attempts, and deletes all files that are then unused. Returns whether that
    /// freed anything.
    fn free_space(&mut self, to_park: &[StartPosition], out: &mut Vec<Effect>) -> bool {
        for position in to_park {
            let key = position.key;
            self.waiting.remove(position);
            if let Some(attempt) = self.attempts.get(&key) {
                let template = &attempt.template;
                let body = &attempt.body;
                let mut unneeded = self.cache.release_inputs(key, template, body);
                // Delete partial downloads. The files are requested again when the attempt is
                // resumed.
                unneeded.retain(|digest| !self.cache.is_stored(*digest));
                out.extend(unneeded.into_iter().map(delete_file));
            }
            self.park(key);
        }
        // Only the inputs that are still needed now are known to fit. Make their total size the
        // limit for admitting parked attempts.
        self.admission.limit(self.cache.bytes_needed());
        self.delete_idle_files(out) || !to_park.is_empty()
    }

    fn park(&mut self, key: TaskKey) {
        if let Some(attempt) = self.attempts.get_mut(&key) {
            attempt.stage = AttemptStage::Parked;
            self.admission.park(attempt.position(key));
        }
    }

    /// Returns the attempts whose stage matches `predicate`, as their positions in the start order.
    fn positions(&self, predicate: impl Fn(&AttemptStage) -> bool) -> Vec<StartPosition> {
        let attempts = self.attempts.iter();
        attempts
            .filter(|(_, attempt)| predicate(&attempt.stage))
            .map(|(key, attempt)| attempt.position(*key))
            .collect()
    }
}

/// How many times a task is tried if it finds the disk full while no other task runs. Several tries
/// are needed because deleting files does not free their space immediately.
const FULL_DISK_RETRIES_MAX: u32 = 3;

//! Staging: requests the inputs of attempts, or parks attempts while the disk is full.
//!
//! Usually a new attempt requests its inputs at once, so that they arrive while other attempts run.
//! When the disk is full, attempts that each hold a part of their inputs would wait for each other
//! for ever. Then `park_all_but_first` releases the inputs of all but one, and `admit_parked` lets
//! the others in again as [`muster_sched::Admission`] finds space.

use muster_proto::TaskKey;

use crate::attempts::{AttemptStage, StartPosition};
use crate::{Effect, Worker, forget};

impl Worker {
    /// Requests the inputs of a new attempt, or parks it while the disk is full.
    pub(crate) fn stage_or_park(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        if !self.admission.is_limited() {
            return self.stage(key, out);
        }
        // Even if it fits, it must not overtake parked attempts that start before it.
        self.park(key);
        self.admit_parked(out);
    }

    /// Requests the inputs of parked attempts, in the order in which they start, as far as there is space.
    pub(crate) fn admit_parked(&mut self, out: &mut Vec<Effect>) {
        loop {
            let (cache, attempts) = (&self.cache, &self.attempts);
            let missing_of = |position: StartPosition| {
                let attempt = attempts.get(&position.key);
                attempt.map_or(0, |attempt| {
                    cache.unpinned_bytes(&attempt.template, &attempt.body)
                })
            };
            let admitted = self.admission.admit_next(cache.bytes_needed(), missing_of);
            let Some(position) = admitted else { return };
            self.stage(position.key, out);
        }
    }

    /// Requests the inputs of an attempt. It is staged if all are here.
    fn stage(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        let link = self.link();
        let Some(attempt) = self.attempts.get_mut(&key) else {
            return;
        };
        let (template, body) = (&attempt.template, &attempt.body);
        let missing = self.cache.request_inputs(key, template, body, link, out);
        attempt.stage = AttemptStage::Staging { missing };
        if missing == 0 {
            self.finish_staging(key);
        }
    }

    /// Parks all attempts that wait for inputs but the first, because the disk is full. Returns whether there may be space
    /// now or later.
    pub(crate) fn park_all_but_first(&mut self, out: &mut Vec<Effect>) -> bool {
        let mut staging = self.positions(|stage| matches!(stage, AttemptStage::Staging { .. }));
        staging.sort();
        // The attempt that starts first keeps what it has, so that one can complete.
        let others = staging.split_off(staging.len().min(1));
        let has_freed = self.free_space(&others, out);
        // Runs free space when they end, and results when they are acknowledged.
        let may_free =
            !self.slots.is_empty() || !self.waiting.is_empty() || !self.results.is_empty();
        has_freed || may_free
    }

    /// Parks every attempt that does not run, for a run that found the disk full although no other was running. Returns
    /// whether the run is worth another try.
    pub(crate) fn park_all_but(&mut self, key: TaskKey, out: &mut Vec<Effect>) -> bool {
        let mut others = self.positions(|stage| {
            matches!(stage, AttemptStage::Staging { .. } | AttemptStage::Waiting)
        });
        others.retain(|position| position.key != key);
        self.free_space(&others, out);
        self.full_disk_retries = (self.full_disk_retries + 1) % FULL_DISK_RETRIES_MAX;
        self.full_disk_retries > 0
    }

    /// Parks attempts, and deletes all files that are not needed then. Returns whether that freed anything.
    fn free_space(&mut self, parked: &[StartPosition], out: &mut Vec<Effect>) -> bool {
        for position in parked {
            let key = position.key;
            self.waiting.remove(position);
            if let Some(attempt) = self.attempts.get(&key) {
                let (template, body) = (&attempt.template, &attempt.body);
                let mut unneeded = self.cache.release_inputs(key, template, body);
                // Parts of files that were arriving are deleted. The files are requested again when the attempt is admitted.
                unneeded.retain(|digest| !self.cache.is_stored(*digest));
                out.extend(unneeded.into_iter().map(forget));
            }
            self.park(key);
        }
        // After the release: what is still needed now is all that is known to fit.
        self.admission.limit(self.cache.bytes_needed());
        self.delete_idle_files(out) || !parked.is_empty()
    }

    fn park(&mut self, key: TaskKey) {
        if let Some(attempt) = self.attempts.get_mut(&key) {
            attempt.stage = AttemptStage::Parked;
            self.admission.park(attempt.position(key));
        }
    }

    fn positions(&self, is_wanted: impl Fn(&AttemptStage) -> bool) -> Vec<StartPosition> {
        let attempts = self.attempts.iter();
        attempts
            .filter(|(_, attempt)| is_wanted(&attempt.stage))
            .map(|(key, attempt)| attempt.position(*key))
            .collect()
    }
}

/// The number of times that a run is tried on a full disk while no other is running: deleted files do not free their space at once.
const FULL_DISK_RETRIES_MAX: u32 = 3;

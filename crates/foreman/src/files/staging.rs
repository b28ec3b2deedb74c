//! Staging: requests the inputs of leases, or parks leases while the disk is full.

use std::collections::BTreeSet;

use muster_proto::TaskKey;
use muster_sched::QueueEnd;

use crate::attempts::leases::{Lease, LeaseStage};
use crate::{Effect, Foreman};

impl Foreman {
    /// Requests the inputs of a new lease, or parks it while the disk is full.
    pub(crate) fn stage_or_park(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        if !self.admission.is_limited() {
            return self.stage(key, out);
        }
        self.admission.park(key);
        self.admit_parked(out);
    }

    /// Requests the inputs of parked leases, in order, as far as there is space.
    pub(crate) fn admit_parked(&mut self, out: &mut Vec<Effect>) {
        loop {
            let (cache, leases) = (&self.cache, &self.leases);
            let missing_of = |key: TaskKey| {
                let task = leases.get(&key).and_then(Lease::assigned);
                task.map_or(0, |task| cache.unpinned_bytes(&task.template, &task.body))
            };
            // Results go first: they leave the disk by themselves, and free the disks of workers.
            if self.disk.has_refused_results
                && self
                    .admission
                    .first()
                    .is_some_and(|key| missing_of(key) > 0)
            {
                return;
            }
            let admitted = self.admission.admit_next(cache.bytes_needed(), missing_of);
            let Some(key) = admitted else { return };
            self.stage(key, out);
        }
    }

    /// Requests the inputs of a lease. It is ready if all are here.
    pub(crate) fn stage(&mut self, key: TaskKey, out: &mut Vec<Effect>) {
        let link = self.parents.link_to(key.master);
        let Some(lease) = self.leases.get_mut(&key) else {
            return;
        };
        let Some(task) = lease.assigned() else { return };
        let (template, body) = (&task.template, &task.body);
        let missing = self.cache.request_inputs(key, template, body, link, out);
        lease.stage = LeaseStage::Staging { missing };
        lease.pins_inputs = true;
        if missing == 0 {
            self.enqueue(key, QueueEnd::Back, None);
        }
    }

    /// Parks all leases that wait for inputs but the first, because the disk is full.
    pub(crate) fn park_all_but_first(&mut self) {
        self.return_all_waiting();
        let is_staging = |lease: &Lease| matches!(lease.stage, LeaseStage::Staging { .. });
        let staging = self.leases.iter().filter(|(_, lease)| is_staging(lease));
        let staging: BTreeSet<TaskKey> = staging.map(|(key, _)| *key).collect();
        staging.into_iter().skip(1).for_each(|key| self.park(key));
        self.admission.limit(self.cache.bytes_needed());
    }

    /// Makes a lease that no child holds wait for space, without its inputs.
    pub(crate) fn park(&mut self, key: TaskKey) {
        self.unpin_inputs(key);
        self.sched.remove(key);
        if let Some(lease) = self.leases.get_mut(&key) {
            lease.stage = LeaseStage::Parked;
            self.admission.park(key);
        }
    }

    /// Lets the cache evict the inputs of a lease. Its parent still has them.
    pub(crate) fn unpin_inputs(&mut self, key: TaskKey) {
        if let Some(lease) = self.leases.get_mut(&key)
            && std::mem::take(&mut lease.pins_inputs)
            && let Some(task) = lease.assigned()
        {
            self.cache.release_inputs(key, &task.template, &task.body);
        }
    }
}
